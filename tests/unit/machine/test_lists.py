"""The files from which a machine's processes read the masters' addresses."""

from wherry.machine.layout import Host
from wherry.machine.masters.lists import write_lists
from wherry.machine.plan import PORTS, Machine


def test_a_single_master_has_an_empty_list_of_other_stores(tmp_path) -> None:
    host = Host("one", "192.0.2.1")
    machine = Machine(host, tmp_path, dict(PORTS), frozenset({"master"}), masters=(host,))
    write_lists(machine)
    assert machine.stores_file.read_bytes() == b""
