"""Code that several controllers of pods share; no controller imports another."""
