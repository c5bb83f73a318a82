"""Startup, liveness and readiness probes, and the postStart and preStop hooks.

Begin with `prober.py`, which decides which probes of a pod run and holds their results.

    prober            the probes of one pod
    runner            runs a single probe: exec, HTTP, TCP or gRPC
    pause_gate        holds probes back while a backup or an export has paused their pod
    results           turns a series of results into a state, by the probe's thresholds
    hooks             runs postStart and preStop hooks, and shares the runner's HTTP code
    dial              opens the connections of probes and hooks, bypassing a service mesh sidecar
    netns_inspection  lists a pod's sockets and tests a connection from it, for `wherry why`
"""
