"""`scripts/compare`: a real kube-apiserver as the oracle of Wherry's API server.

Begin with `api.py`, the command that runs this comparison. It uses these modules:

    inputs/             generates cases from a seed; a case is a few requests (`case.py`)
    servers             starts both servers on loopback, without controllers
    conversion_webhook  converts the generated custom kinds for both
    session             sends a case to both
    judge               lists the differences of two answers, one line each
    known               the lines that docs/differences.md explains
    shrink              makes a case smaller while it shows the same difference

Each subcommand compares another part, and has a package of its name: `cel/`, `controllers/`,
`dns/`, `pods/` and `proxy/`. `network/` has what the comparisons of DNS and the proxy share.
"""
