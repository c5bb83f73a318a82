"""The process of an add-on on a master: runs `lead` of its `master.py` while it holds the Lease.

An add-on that works on every master has `serve` instead (`wherry.process.addon`).
"""

import importlib
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Annotated

import grpc

from wherry.client.election import LeaderElector
from wherry.machine.layout import addon_identity
from wherry.pki.tls import TlsFiles
from wherry.process.addon import Master
from wherry.process.client import ClientFlags, default_identity
from wherry.process.command import process_command
from wherry.process.flags import FILE, with_flags
from wherry.process.run import ProcessOptions, Runtime, run


@dataclass(frozen=True, slots=True, kw_only=True)
class Flags:
    """The flags that `wherry.machine.plan` gives."""

    name: Annotated[str, "The add-on."]
    client: ClientFlags
    bind_address: Annotated[str, "Where the add-on listens, if it does."] = "127.0.0.1"
    tls_cert_file: Annotated[Path | None, FILE, "The certificate that it then shows."] = None
    tls_private_key_file: Annotated[Path | None, FILE, "The key of that certificate."] = None

    def credentials(self) -> grpc.ServerCredentials:
        """Return those of a listener; few add-ons have one, so the import is late."""
        from wherry.store.rpc.renewal import server_credentials

        cert = self.tls_cert_file or self.client.cert_file
        key = self.tls_private_key_file or self.client.key_file
        return server_credentials(TlsFiles(cert, key, self.client.ca_file))


@process_command("addon")
@with_flags(Flags)
def command(process: ProcessOptions, flags: Flags) -> None:
    """Run an add-on's controllers; 'wherry up --enable NAME' starts this on each master."""
    name = addon_identity(flags.name)
    addon = importlib.import_module(f"wherry.addons.{flags.name}.master")

    async def main(runtime: Runtime) -> None:
        clock, rng = runtime.clock, runtime.rng
        api = flags.client.connect(rng)
        elector = LeaderElector(api, clock, rng=rng, name=name, identity=default_identity())
        try:
            if hasattr(addon, "serve"):
                master = Master(flags.bind_address, flags.credentials, elector.run)
                await addon.serve(api, clock, rng, master)
            else:
                await elector.run(lambda: addon.lead(api, clock, rng))
        finally:
            await api.close()

    run(main, replace(process, name=name))


if __name__ == "__main__":
    command()
