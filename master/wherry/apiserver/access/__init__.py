"""Authentication and authorization of API requests: who the user is, and what the user may do."""
