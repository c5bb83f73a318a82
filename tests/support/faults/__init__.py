"""An operator with planted bugs, and its test suite, for the tests of the sweep."""
