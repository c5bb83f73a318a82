"""Compares the clock with the dates in certificates, and names the remedy. Pure.

A certificate that is not valid now means that the clock is wrong, that it was wrong when the
certificate was issued, or that the certificate has expired. Only the administrator can tell which,
so each sentence has both times and both remedies.
"""

from collections.abc import Iterable
from typing import Final

from wherry.api.times import format_time
from wherry.pki.request import validity

REJOIN: Final = "run 'wherry join' again, with a token from 'wherry token create --node NAME'"
SET_CLOCK: Final = "if the clock is wrong, set it ('timedatectl')"


def validity_period(certificates: Iterable[bytes]) -> tuple[float, float]:
    """Return the period (begin, end) in epoch seconds in which all PEM certificates are valid.

    Certificates that cannot be parsed are ignored.
    """
    begin_s = float("-inf")
    end_s = float("inf")
    for certificate in certificates:
        try:
            first_s, last_s = validity(certificate)
        except ValueError:
            continue
        begin_s = max(begin_s, first_s)
        end_s = min(end_s, last_s)
    return begin_s, end_s


def validity_problem(certificates: Iterable[bytes], now_s: float, whose: str = "") -> str:
    """Return a message if `now_s` is outside the certificates' validity period, else "".

    Args:
        certificates: PEM.
        now_s: What the clock shows.
        whose: Follows "the certificates", as " of the API server at 10.0.0.1".
    """
    begin_s, end_s = validity_period(certificates)
    shows = f"the clock shows {format_time(now_s)}, the certificates{whose}"
    if now_s < begin_s:
        return f"{shows} begin at {format_time(begin_s)}"
    if now_s > end_s:
        return f"{shows} ended at {format_time(end_s)}"
    return ""
