"""API Priority and Fairness: `schemas` chooses a request's priority level, `seats` lets it run."""
