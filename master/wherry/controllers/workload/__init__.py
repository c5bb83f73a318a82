"""What the controllers of pods share: adoption, history and disruption."""
