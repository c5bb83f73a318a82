"""Below every layer that does I/O: tuning of malloc, random names, and text files."""
