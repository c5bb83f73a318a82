"""`scripts/test`: which tests to run, in which stages, and what they cost."""
