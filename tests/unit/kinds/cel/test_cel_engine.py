"""What the adapter makes of the CEL library's errors."""

from unittest.mock import Mock

import pytest

from wherry.kinds.cel.engine import evaluate
from wherry.kinds.cel.errors import CostError


def test_out_of_memory_evaluation_raises_a_cost_error():
    program = Mock(**{"eval.side_effect": MemoryError("std::bad_alloc")})
    with pytest.raises(CostError):
        evaluate(program, None)
