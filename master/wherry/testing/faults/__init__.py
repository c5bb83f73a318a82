"""API fault injection, and the sweep that tries a fault at each operator write (ADR 117).

    the test's process                          the cluster's process
    plugin.py         pytest's options               schedule.py   which request gets which fault
    sweep.py          pytest's runs of one test      verbs.py      what happens to that request
    runs.py           a sweep, without pytest        watch.py      watches that are held or ended
    controls.py       `cluster.faults` --channel-->  injector.py   what a test can ask for
    plan.py           which faults are tried         operators.py  kills, restarts, who is at work
    verdict.py        what fails a run               rival_client.py  another client's writes
    end_state.py      how end states differ
    shared_values.py  random values that must agree

No route of the API server leads to these controls, and no other program of Wherry imports them.
"""
