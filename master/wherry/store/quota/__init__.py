"""The store's quota, and what a member does when space runs out."""
