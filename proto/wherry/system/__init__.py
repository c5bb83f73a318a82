"""Below every layer that does I/O: tuning of malloc, random names, text files, and the release."""
