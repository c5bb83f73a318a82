"""What the adapter makes of the CEL library's errors."""

from unittest.mock import Mock

import pytest

from wherry.kinds.cel.engine import evaluate
from wherry.kinds.cel.errors import CostError


def test_an_evaluation_that_runs_out_of_memory_is_too_expensive():
    program = Mock(**{"eval.side_effect": MemoryError("std::bad_alloc")})
    with pytest.raises(CostError):
        evaluate(program, None)
