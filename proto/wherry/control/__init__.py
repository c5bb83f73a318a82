"""The control loop, for any process: a controller decides, the driver performs its actions."""
