"""The process of an add-on on a master: runs `lead` of its `master.py` while it holds the Lease.

An add-on that works on every master has `serve` instead (`wherry.process.addon`).
"""

import importlib
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import grpc

from wherry.api.clock import Clock
from wherry.api.families import join_host_port
from wherry.client.credentials import StaticCredentials
from wherry.client.election import LeaderElector
from wherry.client.kubeconfig import ClientConfig
from wherry.machine.addons import package_of
from wherry.machine.pki_layout import addon_identity
from wherry.machine.process_plan import PORTS
from wherry.pki.tls import TlsFiles
from wherry.process.addon import MasterContext
from wherry.process.api_client_flags import ClientFlags, default_identity
from wherry.process.command import process_command
from wherry.process.flags import DIRECTORY, FILE
from wherry.process.inherited_lock import inherited_lock_id
from wherry.process.run import ProcessOptions, ProcessRuntime, run
from wherry.store.rpc.cluster_pin import pin_file, read_pin


@dataclass(frozen=True, slots=True, kw_only=True)
class AddonProcessFlags:
    """The command-line flags of an add-on's process, as `wherry up` passes them."""

    name: Annotated[str, "The add-on."]
    client: ClientFlags
    bind_address: Annotated[str, "Where the add-on listens, if it does."] = "127.0.0.1"
    tls_cert_file: Annotated[Path | None, FILE, "The certificate that it serves."] = None
    tls_private_key_file: Annotated[Path | None, FILE, "The key of that certificate."] = None
    master_name: Annotated[str, "The name of this master."] = ""
    data_dir: Annotated[Path, DIRECTORY, "Its data directory."] = Path()
    masters: Annotated[Path | None, FILE, "The names of all masters, for the election."] = None
    leader_elect_lock_dir: Annotated[
        Path | None, DIRECTORY, "The directory whose lock it inherits, for the election."
    ] = None
    leader_elect_store_address: Annotated[
        str, "This machine's address, if it runs a store, for the election."
    ] = ""
    secure_port: Annotated[int, "The REST port of its API server."] = PORTS["secure"]

    def rest_config(self) -> ClientConfig:
        """Return the REST client config for this master's API server, as the add-on's user."""
        own = StaticCredentials(certificate=self.client.cert_file, key=self.client.key_file)
        server = f"https://{join_host_port(self.bind_address, self.secure_port)}"
        return ClientConfig(server, ca=self.client.ca_file, credentials=own)

    def grpc_credentials(self) -> grpc.ServerCredentials:
        """Return the TLS credentials for the add-on's gRPC server.

        Few add-ons have a server, so the import is late.
        """
        from wherry.store.rpc.certificate_reload import server_credentials

        cert = self.tls_cert_file or self.client.cert_file
        key = self.tls_private_key_file or self.client.key_file
        return server_credentials(TlsFiles(cert, key, self.client.ca_file))


async def _status_report(directory: Path, clock: Clock) -> dict[str, Any]:
    """Return this master's `wherry status` report as a JSON dict.

    Few add-ons ask for it, so the imports are late.
    """
    from wherry.machine.status.gather import gather_facts
    from wherry.machine.status.report import as_json, status_rows

    facts = await gather_facts(directory, clock.now())
    return as_json(str(directory), status_rows(facts), facts)


async def _send_backup_archive(
    directory: Path, clock: Clock, send: Callable[[Path], Awaitable[str]]
) -> None:
    """Write this master's backup archive, and pass its path to `send`.

    The import is late, since only the add-on `backup` needs it.
    """
    from wherry.machine.recovery.master_archive_hook import send_master_archive

    await send_master_archive(directory, clock, send)


@process_command("addon")
def command(process: ProcessOptions, flags: AddonProcessFlags) -> None:
    """Run an add-on's controllers; 'wherry up --enable NAME' starts this on each master."""
    name = addon_identity(flags.name)
    addon = importlib.import_module(f"{package_of(flags.name)}.master")

    async def main(runtime: ProcessRuntime) -> None:
        clock = runtime.clock
        rng = runtime.rng
        api = flags.client.connect(rng)
        elector = LeaderElector(
            api,
            clock,
            rng=rng,
            name=name,
            identity=default_identity(),
            masters=flags.masters,
            lock_id=inherited_lock_id(
                flags.leader_elect_lock_dir,
                masters=flags.masters,
                store_address=flags.leader_elect_store_address,
            ),
        )
        runtime.health.mark_started()
        try:
            if hasattr(addon, "serve"):
                master = MasterContext(
                    host=flags.bind_address,
                    credentials=flags.grpc_credentials,
                    elect=elector.run,
                    name=flags.master_name,
                    directory=flags.data_dir,
                    rest=flags.rest_config(),
                    health=runtime.health,
                    status=partial(_status_report, flags.data_dir, clock),
                    archive=partial(_send_backup_archive, flags.data_dir, clock),
                    store_id=partial(read_pin, pin_file(flags.data_dir / "store.sock")),
                )
                await addon.serve(api, clock, rng, master)
            else:
                await elector.run(lambda: addon.lead(api, clock, rng))
        finally:
            await api.close()

    run(main, replace(process, name=name))


if __name__ == "__main__":
    command()
