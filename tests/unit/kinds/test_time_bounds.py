"""Times at the end of the calendar."""

import pytest

from wherry.kinds.schema import scalar


@pytest.mark.parametrize("normalize", [scalar.normalize_time, scalar.normalize_micro_time])
def test_a_time_beyond_the_year_9999_is_invalid(normalize):
    assert normalize("9999-12-31T23:59:59+01:00").startswith("9999-12-31T22:59:59")
    with pytest.raises(ValueError, match="year out of range"):
        normalize("9999-12-31T23:59:59-01:00")
