"""The test kit: a whole cluster for each test."""
