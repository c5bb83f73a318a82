"""KubeSchedulerConfiguration: profiles and the arguments of plugins.

Begin with `configuration.py`, which describes the file and shows an example. `profiles.py` decides
from it which plugins run at each extension point of a profile. It creates the plugins that take
arguments with `arguments.py`.
"""
