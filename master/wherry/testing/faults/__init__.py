"""API fault injection, and the sweep that tries a fault at each operator write (ADR 117).

    the test's process                          the cluster's process
    plugin.py         pytest's options            active_faults.py      which request gets which fault
    sweep_plugin.py   pytest's runs of one test   faulty_verbs.py       what happens to that request
    runs.py           a sweep, without pytest     watch.py              watches that are held or ended
    injection_api.py  `cluster.faults` -------->  injector.py           what a test can ask for
    plan.py           which faults are tried      operator_restarts.py  kills, restarts, who works
    verdict.py        what fails a run            rival_client.py       another client's writes
    end_state.py      how end states differ
    generated_values_check.py  random values that must agree

No route of the API server leads to these controls, and no other program of Wherry imports them.
"""
