"""`scripts/mutate`: mutation tests of the pure modules. tests/mutations.md describes the command.

Begin with `mutants.py`, which says what a mutant is. A run passes these modules from top to bottom:

    mutants   finds the conditions of a module, and the ways to change each
    sample    picks the mutants of a seed, and knows the critical areas
    switch    compiles modules so that each mutant can be switched on; no file is changed
    session   a pytest process that has collected the tests, and forks for each run
    trial     the control run, and the choice of tests for one mutant
    report    survivors, scores and the exit code
"""
