"""kubectl and the Python libraries."""
