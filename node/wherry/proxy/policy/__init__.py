"""Enforces NetworkPolicies for the pods of one node, in an nftables table of its own.

Begin with `isolation.py`, which decides what each pod may do, and go on to `enforcer.py`, which
keeps the table up to date. A change passes through these modules, from top to bottom:

    policy_informers     watches policies, fences, and what their rules need
    views                holds the fields of them that matter
    isolation            finds the isolated pods, and resolves their policies to addresses and ports
    fence                finds the fenced pods, and what they may reach
    render, allow_chain  render the result as an nftables table
    enforcer             writes the table to the kernel
    open_connections     finds the connections that began while the table was missing

`addresses.py` holds sets of IP addresses as ranges. The agent reports each new sandbox through
`sandbox_socket.py`, and waits until its policies are enforced. `component.py` assembles these parts
as a task of `wherry proxy`.
"""
