"""How containers without processes end."""

import pytest

from wherry.agent.runtime.hollow.simulated_exit import (
    EXIT_CODE,
    OOM,
    RUN_SECONDS,
    annotation_seconds,
    simulated_exit,
)
from wherry.agent.runtime.interface import RuntimeRefusedError

LIVES: list[tuple[dict[str, str], tuple[float, int, str] | None]] = [
    ({}, None),
    ({RUN_SECONDS: "2.5"}, (2.5, 0, "Completed")),
    ({EXIT_CODE: "0"}, (0.0, 0, "Completed")),
    ({EXIT_CODE: "255", RUN_SECONDS: "1"}, (1.0, 255, "Error")),
    ({OOM: "true", RUN_SECONDS: "1", EXIT_CODE: "3"}, (1.0, 137, "OOMKilled")),
    ({OOM: "false"}, (0.0, 0, "Completed")),
]


@pytest.mark.parametrize(("annotations", "life"), LIVES)
def test_annotations_set_run_time_exit_code_and_reason(
    annotations: dict[str, str], life: tuple[float, int, str] | None
) -> None:
    assert simulated_exit(annotations, init=False) == life
    assert simulated_exit(annotations, init=True) == (
        life if annotations else (0.0, 0, "Completed")
    )


@pytest.mark.parametrize("code", ["", "x", "-1", "256", "1.0", "\u0663"])
def test_invalid_exit_code_annotation_is_rejected(code: str) -> None:
    with pytest.raises(RuntimeRefusedError, match=r"hollow-exit-code: .* is not a number from 0"):
        simulated_exit({EXIT_CODE: code}, init=False)


@pytest.mark.parametrize("text", ["", "soon", "-1", "inf", "nan"])
def test_invalid_seconds_annotation_is_rejected(text: str) -> None:
    with pytest.raises(RuntimeRefusedError, match=f'"{text}" is not a number of seconds'):
        annotation_seconds({RUN_SECONDS: text}, RUN_SECONDS)
    with pytest.raises(RuntimeRefusedError):
        simulated_exit({RUN_SECONDS: text}, init=False)
