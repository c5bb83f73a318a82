"""The subresources of objects, a module for each; `actions` performs those that are created."""
