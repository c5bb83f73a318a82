"""Failure injection: breaks one part of a running lab under load, and reports what was lost.

The failure contract, by what dies:

    any one master of three     everything goes on; writes resume, p50 < 1 s, worst < 2 s,
                                and every watcher sees later changes within 45 s
    every master                pods, Services and DNS go on; only changes wait
    agent, containerd           pods and traffic go on; the restarted process adopts the pods
    a node                      the others go on; the node's pods leave their Services

and in each case no acknowledged write is lost.
"""
