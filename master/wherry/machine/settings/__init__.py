"""A machine's settings: the flags of `wherry up`, and the files that hold them (ADR 156).

`wherry up` reads DATA-DIR/machine.yaml, then the file of `--config`, then its command line, and the
later one wins. A machine has one file to edit: /etc/wherry/config.yaml if it is installed, and
machine.yaml otherwise. An installation leaves only the identity of a joined machine in
machine.yaml.

flag_merging.py      flags as a file has them, and how two sets are merged
flags.py             `MachineSettings`, the typed value, and the one function that builds it
machine_config.py    what the settings mean for this machine's processes
files.py             reads the files for a start, and edits them for an installation, join or restore
install_settings.py  what an installation takes from them, and adds
last_start.py        the record of the last start, for commands that run beside it
"""
