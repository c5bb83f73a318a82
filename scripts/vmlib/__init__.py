"""Virtual machines with a real kernel and systemd: what scripts/vm does.

Begin with `layout.py`, which describes a set of machines, and go on to `bringup.py`, which makes
one. `cli.py` is the command line.

The machines:

    image, network   their disk, and the network between them
    box              that disk as a box for Vagrant
    machine          one machine: its power switch, and root by ssh
    qemu, monitor    QEMU's command line, and its monitor
    programs         runs programs on this machine, outside of the virtual ones
    cluster          the cluster on the machines, and kubectl against it
    teardown         removes the machines

The checks:

    release          `scripts/vm check`, which runs the checks
    checks, storage  what must hold on real machines, and for volumes that a lab cannot have
    bare             a machine without Wherry, on which to try `wherry install`
    traces           lists what is on a machine, to compare before and after an installation
"""
