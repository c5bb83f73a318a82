"""The store's quota, and a member's behaviour when space runs out."""
