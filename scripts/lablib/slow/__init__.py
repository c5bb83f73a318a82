"""Slow links and slow disks, for the lab, its experiments and the benchmarks."""
