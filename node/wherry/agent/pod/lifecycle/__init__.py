"""The decisions about one pod: which containers start, restart, are resized and stop."""
