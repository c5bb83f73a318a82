"""Slow links and slow disks, for the lab, its experiments and the benchmarks.

Begin with `link.py`, which puts a slow link between a host and its bridge. On a kernel without
netem it starts `delay_line.py` for delay and loss. `disk.py` stands alone: it runs a program whose
fsync calls are slow.
"""
