"""What tests share: simulators, rigs with real processes, and builders of objects."""
