"""The files from which a machine's processes read the masters' addresses."""

from wherry.machine.masters.address_files import write_address_files
from wherry.machine.pki_layout import ClusterHost
from wherry.machine.process_plan import PORTS, MachineConfig


def test_a_single_master_has_an_empty_list_of_other_stores(tmp_path) -> None:
    host = ClusterHost("one", "192.0.2.1")
    machine = MachineConfig(host, tmp_path, dict(PORTS), frozenset({"master"}), masters=(host,))
    write_address_files(machine)
    assert machine.stores_file.read_bytes() == b""
