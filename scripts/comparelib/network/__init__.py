"""What `scripts/compare proxy` and `dns` share: an API server, and the count of differences."""
