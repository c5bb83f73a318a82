"""The lab signals exactly the process that it started."""

import signal
import threading
from concurrent.futures import ThreadPoolExecutor

from lablib.processes import Identity, send


def test_process_whose_pid_a_thread_has_taken_is_gone():
    with ThreadPoolExecutor(1) as pool:
        thread_id = pool.submit(threading.get_native_id).result()
        assert not send(Identity(thread_id, 1), signal.SIGCONT)
