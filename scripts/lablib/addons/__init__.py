"""Add-ons in a lab. An add-on needs a module here only for an image, or to be waited for."""
