"""Takes away what macOS lacks, in every Python that has this directory in PYTHONPATH.

That is the names below, /proc and /sys, functions of glibc, abstract sockets, loopback addresses
other than 127.0.0.1, and netlink. Libraries in C keep their calls: they have builds for macOS.
"""

import errno
import importlib
import re
import sys
from typing import Any

NAMES = {
    "select": r"epoll|EPOLL.*|POLLRDHUP",  # first: `socket` imports `selectors`, which looks at it
    "os": r"fdatasync|posix_f.*|POSIX_FADV_.*|pidfd_open|P_PIDFD|waitid|pipe2|splice|sched_[gs]et.*"
    r"|O_(PATH|DIRECT|NOATIME|TMPFILE)|memfd_create|eventfd.*|copy_file_range|getrandom|.*xattr"
    r"|[gs]etres[ug]id|setns|unshare|timerfd_.*",
    "socket": r"TCP_(KEEPIDLE|USER_TIMEOUT|CORK|QUICKACK|INFO|DEFER_ACCEPT)|AF_(NETLINK|PACKET)"
    r"|SO_(PEERCRED|PASSCRED|MARK|BINDTODEVICE|DOMAIN|PROTOCOL)|SOCK_(CLOEXEC|NONBLOCK)|MSG_MORE",
    "fcntl": r"F_[GS]ETPIPE_SZ|F_OFD_.*|F_ADD_SEALS",
    "signal": r"pidfd_send_signal|sigwaitinfo|sigtimedwait|SIGRT.*|SIGPWR",
    "resource": r"prlimit|RUSAGE_THREAD",
    "time": r"CLOCK_(BOOTTIME|TAI)|pthread_getcpuclockid",
}
GLIBC = ("prctl", "malloc_trim", "mallopt", "setns", "unshare", "umount2")


def refuse(event: str, arguments: tuple[Any, ...]) -> None:
    if event in ("open", "os.listdir", "os.scandir"):
        if re.match(r"(b')?/(proc|sys)(/|$)", str(arguments[0])):
            raise FileNotFoundError(errno.ENOENT, "No such file or directory", arguments[0])
    elif event == "ctypes.dlsym" and arguments[1] in GLIBC:
        raise AttributeError(f"dlsym: symbol not found: {arguments[1]}")
    elif event == "socket.bind":
        address = arguments[1][0] if isinstance(arguments[1], tuple) else arguments[1]
        if isinstance(address, str) and re.match(r"\0|127\.(?!0\.0\.1$)", address):
            raise OSError(errno.EADDRNOTAVAIL, "Can't assign requested address")


for module_name, pattern in NAMES.items():
    module = importlib.import_module(module_name)
    for name in [each for each in vars(module) if re.fullmatch(pattern, each)]:
        delattr(module, name)
sys.modules["pyroute2"] = None  # type: ignore[assignment]
sys.addaudithook(refuse)
