"""The store's size quota, and a member's behaviour when space runs out."""
