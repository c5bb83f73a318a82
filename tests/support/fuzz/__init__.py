"""Generated requests and values."""
