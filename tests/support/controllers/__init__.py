"""Controllers on registries and on unreliable APIs."""
