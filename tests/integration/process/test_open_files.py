"""A process raises the limit of open files that systemd and login shells leave at 1,024."""

import subprocess
import sys

PROGRAM = """
import os, resource
from wherry.process.run import ProcessOptions, run

async def main(_):
    print(len([os.open(os.devnull, os.O_RDONLY) for _ in range(2000)]))

resource.setrlimit(resource.RLIMIT_NOFILE, (1024, 4096))
run(main, ProcessOptions("test"))
"""


def test_a_process_opens_more_files_than_its_soft_limit():
    assert (
        subprocess.check_output([sys.executable, "-c", PROGRAM], text=True, timeout=120) == "2000\n"
    )
