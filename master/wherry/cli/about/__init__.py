"""What Wherry says about itself: its commands, their help, the manual and the version."""
