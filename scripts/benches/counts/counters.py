"""The two ways to count a process's work: Python calls, and machine instructions."""

import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final, Protocol

_HERE: Final = Path(__file__).parent
_VALGRIND_FILES: Final = Path("/usr/libexec/valgrind")


class Counter(Protocol):
    unit: str
    wherry: Sequence[str]
    """The command that runs `wherry`, so that its processes are counted."""

    def read(self, pid: int) -> int:
        """Return the count of a running process."""
        ...


class CallCounter:
    unit = "calls"

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        script = _HERE / "count_calls.py"
        self.wherry: Sequence[str] = [sys.executable, "-P", str(script), str(folder)]

    def read(self, pid: int) -> int:
        return int.from_bytes((self._folder / str(pid)).read_bytes(), sys.byteorder)


class InstructionCounter:
    """Counts in user space, with a Valgrind tool that it compiles into `folder`."""

    unit = "instructions"

    def __init__(self, folder: Path) -> None:
        if not all(map(shutil.which, ("valgrind", "gcc", "nm", "pkg-config"))):
            raise SystemExit("--instructions needs Valgrind and gcc: sudo scripts/packages counts")
        self._address = _symbol_address(_compile_tool(folder), "executed")
        self.wherry: Sequence[str] = [
            *("env", f"VALGRIND_LIB={folder}", "valgrind", "--tool=instructions"),
            *("--quiet", "--vgdb=no", "--trace-children=yes", sys.executable, "-m", "wherry.cli"),
        ]

    def read(self, pid: int) -> int:
        with Path(f"/proc/{pid}/mem").open("rb", buffering=0) as memory:
            memory.seek(self._address)
            return int.from_bytes(memory.read(8), sys.byteorder)


def _compile_tool(folder: Path) -> Path:
    """Link the tool as Valgrind links its own: statically, without libc, at a fixed address."""
    (arch,) = _pkg_config("--variable=arch")
    (load_address,) = _pkg_config("--variable=valt_load_address")
    tool = folder / f"instructions-{arch}-linux"
    command = [
        *("gcc", "-O2", "-o", str(tool), str(_HERE / "count_instructions.c")),
        *(f"-DVGA_{arch}=1", "-DVGO_linux=1", f"-DVGP_{arch}_linux=1"),
        *("-static", "-nostdlib", "-fno-stack-protector", "-fno-pie", "-no-pie", "-u", "_start"),
        f"-Wl,-Ttext-segment={load_address}",
        *_pkg_config("--cflags", "--libs"),
        f"-lgcc-sup-{arch}-linux",
    ]
    subprocess.run(command, check=True)
    shutil.copy(_VALGRIND_FILES / f"vgpreload_core-{arch}-linux.so", folder)
    return tool


def _pkg_config(*options: str) -> list[str]:
    return subprocess.check_output(["pkg-config", *options, "valgrind"], text=True).split()


def _symbol_address(program: Path, name: str) -> int:
    table = subprocess.check_output(["nm", "--defined-only", program], text=True)
    addresses = {row[2]: row[0] for row in map(str.split, table.splitlines())}
    return int(addresses[name], 16)
