"""Normalises a plugin's scores to 0..MAX_NODE_SCORE."""

from collections.abc import Sequence

from wherry.scheduler.framework import MAX_NODE_SCORE


def normalize_scores(raw: Sequence[int], *, reverse: bool = False) -> list[int]:
    """Scale `raw` scores so that the largest becomes MAX_NODE_SCORE, or 0 with `reverse`.

    If all raw scores are 0, every result is 0, or MAX_NODE_SCORE with `reverse`.
    """
    most = max(raw, default=0)
    if most == 0:
        return [MAX_NODE_SCORE if reverse else 0] * len(raw)
    shares = [MAX_NODE_SCORE * value // most for value in raw]
    return [MAX_NODE_SCORE - share for share in shares] if reverse else shares
