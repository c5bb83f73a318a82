"""`scripts/test`: which tests to run, in which stages, and what they cost.

Begin with `__main__.py`, the command, and go on to `stages.py`, which divides the tests among
pytest processes.

Choosing the tests:

    layout             where tests lie, by tier and package
    default_run        which tests a plain `scripts/test` runs
    changes, imports   which tests a change touches, and the import graph that helps to tell
    privileges         whether this process can run the tests that make hosts and containers

Running them:

    runner, progress   run the stages side by side, and print their progress
    stage_plugin       picks a stage's tests inside pytest, and reports each result
    reaper, costs      count the CPU time of each test, with that of the processes that it starts
    budgets, summary   what a test may cost, and the last lines of a run

The long suites:

    suites, long_runs  list them, and run those that have not passed on this revision
    record             remembers which suite has passed on which code
"""
