"""Objects with extreme numbers, lengths and counts, and a run that sends them to a cluster."""
