"""The lab's images: what is in them and how they behave. Pure.

They behave like the well-known ones of the same names: nginx listens on port 80, serves
/usr/share/nginx/html and logs to its output; python starts an interpreter; busybox a shell.
"""

import struct
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final

from lablib.images.apt_index import IMAGES_RELEASE
from lablib.images.debian import upstream
from lablib.images.rootfs import Rootfs

PATH: Final = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

_USERS: Final = """\
root:x:0:0:root:/root:/bin/sh
daemon:x:1:1:daemon:/usr/sbin:/bin/false
www-data:x:33:33:www-data:/var/www:/bin/false
nginx:x:101:101:nginx:/nonexistent:/bin/false
nobody:x:65534:65534:nobody:/:/bin/false
"""
_GROUPS: Final = """\
root:x:0:
daemon:x:1:
adm:x:4:
tty:x:5:
www-data:x:33:
nginx:x:101:
nogroup:x:65534:
"""

_NGINX_CONF: Final = """\
user nginx;
worker_processes auto;
pid /run/nginx.pid;
error_log /var/log/nginx/error.log notice;

events {
    worker_connections 1024;
}

http {
    include /etc/nginx/mime.types;
    default_type application/octet-stream;
    access_log /var/log/nginx/access.log;
    sendfile on;
    keepalive_timeout 65;
    include /etc/nginx/conf.d/*.conf;
}
"""
_NGINX_SITE: Final = """\
server {
    listen 80;
    server_name localhost;

    location / {
        root /usr/share/nginx/html;
        index index.html index.htm;
    }
}
"""
_WGETRC: Final = """\
# Like busybox's wget: a server that does not answer is asked once, not twenty times.
tries = 1
"""
_RUN_ARGUMENTS: Final = '#!/bin/sh\nexec "$@"\n'


@dataclass(frozen=True, slots=True)
class Recipe:
    """One repository of the registry.

    Attributes:
        repository: Its name there; docker.io's own images are below library/.
        packages: The Debian packages of its layer, dependencies included.
        base: Whether the layer with libc, a shell and busybox lies below.
        version_of: The package whose upstream version gives the tags.
        finish: What is done to the tree after the packages are unpacked.
        config: The image configuration.
        tags: Fixed tags; None takes latest and every prefix of the version.
        release: Debian's release of `packages`. Its libraries replace those of the base layer.
    """

    repository: str
    packages: tuple[str, ...]
    version_of: str
    finish: Callable[[Rootfs], None]
    config: Mapping[str, Any]
    base: bool = True
    tags: tuple[str, ...] | None = None
    release: str = IMAGES_RELEASE

    def tags_for(self, versions: Mapping[str, str]) -> tuple[str, ...]:
        """Its tags: 1.22.1 gives latest, 1, 1.22 and 1.22.1."""
        if self.tags is not None:
            return self.tags
        parts = upstream(versions[self.version_of]).split(".")
        return ("latest", *(".".join(parts[: n + 1]) for n in range(len(parts))))


BASE: Final = (
    "base-files",
    "libc6",
    "libgcc-s1",
    "libcrypt1",
    "libtinfo6",
    "bash",
    "busybox-static",
    # GNU wget: Debian builds busybox without the timeouts that tutorials ask for
    # (`wget -qO- --timeout=2 http://web`), and it crashes at `-T 2`.
    "wget",
    "libffi8",
    "libgmp10",
    "libgnutls30",
    "libhogweed6",
    "libidn2-0",
    "libnettle8",
    "libp11-kit0",
    "libpcre2-8-0",
    "libpsl5",
    "libtasn1-6",
    "libunistring2",
    "libuuid1",
    "zlib1g",
)


def finish_base(tree: Rootfs) -> None:
    """The base layer: merged /usr, users, busybox's commands."""
    for name in ("bin", "lib", "lib64", "sbin"):
        tree.directory(f"usr/{name}")
        tree.link(name, f"usr/{name}")
    for name in ("dev", "proc", "sys", "root", "home", "mnt", "opt", "run", "srv", "usr/local/bin"):
        tree.directory(name)
    tree.directory("tmp", 0o1777)
    tree.directory("var/tmp", 0o1777)
    tree.link("var/run", "/run")
    # Debian's busybox, as a shell, runs its own commands whatever the PATH has: its wget, too.
    tree.link("usr/bin/sh", "bash")
    tree.file("etc/passwd", _USERS)
    tree.file("etc/group", _GROUPS)
    tree.file("etc/nsswitch.conf", "passwd: files\ngroup: files\nhosts: files dns\n")
    tree.file("etc/wgetrc", _WGETRC)


def busybox_commands(tree: Rootfs, applets: tuple[str, ...]) -> None:
    """A link for every command of busybox that no package has brought."""
    for applet in applets:
        for directory in ("usr/bin", "usr/sbin"):
            if f"{directory}/{applet}" in tree.entries:
                break
        else:
            tree.link(f"usr/bin/{applet}", "busybox")


def _finish_nginx(tree: Rootfs) -> None:
    tree.file("etc/nginx/nginx.conf", _NGINX_CONF)
    tree.file("etc/nginx/conf.d/default.conf", _NGINX_SITE)
    tree.file("docker-entrypoint.sh", _RUN_ARGUMENTS, 0o755)
    tree.directory("var/lib/nginx")
    tree.directory("var/log/nginx")
    tree.link("var/log/nginx/access.log", "/dev/stdout")
    tree.link("var/log/nginx/error.log", "/dev/stderr")


def _finish_python(tree: Rootfs) -> None:
    for name in ("python3.11", "python3", "python"):
        tree.link(f"usr/local/bin/{name}", "/usr/bin/python3.11")


def _finish_nothing(_tree: Rootfs) -> None:
    """The base layer is all that the image has."""


def _finish_pause(tree: Rootfs) -> None:
    tree.file("pause", pause_program(), 0o755)


_PAUSE_CODE: Final = """\
68 02400100        push 0x14002        ; the set SIGINT, SIGTERM, SIGCHLD
48 89e6            mov rsi, rsp
31 d2              xor edx, edx
31 ff              xor edi, edi        ; SIG_BLOCK
41 ba08000000      mov r10d, 8
b8 0e000000        mov eax, 14         ; rt_sigprocmask(SIG_BLOCK, set, NULL, 8)
0f 05              syscall
48 89e7      wait: mov rdi, rsp
31 f6              xor esi, esi
31 d2              xor edx, edx
41 ba08000000      mov r10d, 8
b8 80000000        mov eax, 128        ; rt_sigtimedwait(set, NULL, NULL, 8)
0f 05              syscall
83 f811            cmp eax, 17         ; SIGCHLD
74 0d              je reap
85 c0              test eax, eax
78 e3              js wait             ; interrupted
31 ff              xor edi, edi
b8 e7000000        mov eax, 231        ; exit_group(0)
0f 05              syscall
83 cfff      reap: or edi, -1
31 f6              xor esi, esi
ba 01000000        mov edx, 1          ; WNOHANG
45 31d2            xor r10d, r10d
b8 3d000000        mov eax, 61         ; wait4(-1, NULL, WNOHANG, NULL)
0f 05              syscall
85 c0              test eax, eax
7f e8              jg reap             ; until no child is left that has ended
eb c0              jmp wait
"""
_HEX_COLUMNS: Final = 13


def pause_program() -> bytes:
    """A static ELF program for x86_64 that holds a pod's namespaces.

    It does what Kubernetes' pause.c does: it ends at SIGTERM and SIGINT, and reaps the orphans of
    a PID namespace that the pod's containers share. The kernel drops a signal without a handler
    that is sent to process 1 of a PID namespace, but not a blocked one: so the program blocks
    the signals and waits for them.
    """
    code = bytes.fromhex("".join(line[:_HEX_COLUMNS] for line in _PAUSE_CODE.splitlines()))
    base = 0x400000
    header = 64
    program = 56
    entry = base + header + program
    size = header + program + len(code)
    ident = b"\x7fELF\x02\x01\x01" + bytes(9)
    elf = struct.pack("<HHIQQQIHHHHHH", 2, 62, 1, entry, header, 0, 0, header, program, 1, 0, 0, 0)
    segment = struct.pack("<IIQQQQQQ", 1, 5, 0, base, base, size, size, 0x1000)
    return ident + elf + segment + code


RECIPES: Final = (
    Recipe(
        repository="pause",
        packages=(),
        version_of="",
        finish=_finish_pause,
        config={"Entrypoint": ["/pause"]},
        base=False,
        tags=("3.9", "3.10", "latest"),
    ),
    Recipe(
        repository="library/busybox",
        packages=(),
        version_of="busybox-static",
        finish=_finish_nothing,
        config={"Cmd": ["sh"], "Env": [PATH]},
    ),
    Recipe(
        repository="library/nginx",
        packages=("libssl3", "nginx-common", "nginx"),
        version_of="nginx",
        finish=_finish_nginx,
        config={
            "Entrypoint": ["/docker-entrypoint.sh"],
            "Cmd": ["nginx", "-g", "daemon off;"],
            "Env": [PATH],
            "ExposedPorts": {"80/tcp": {}},
            "StopSignal": "SIGQUIT",
        },
    ),
    Recipe(
        repository="library/python",
        packages=(
            "libexpat1",
            "libssl3",
            "libbz2-1.0",
            "liblzma5",
            "libsqlite3-0",
            "libncursesw6",
            "libreadline8",
            "readline-common",
            "media-types",
            "libpython3.11-minimal",
            "libpython3.11-stdlib",
            "python3.11-minimal",
            "python3.11",
        ),
        version_of="python3.11",
        finish=_finish_python,
        config={"Cmd": ["python3"], "Env": [PATH, "LANG=C.UTF-8"]},
    ),
)
