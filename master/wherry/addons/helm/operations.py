"""Runs helm's install, upgrade, rollback and uninstall on a release, with their preparations."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from typing import Any

from wherry.addons.helm import inputs, release, server
from wherry.addons.helm.account import Account
from wherry.addons.helm.inputs import Inputs
from wherry.addons.helm.program import KUBECONFIG, Helm, HelmError, confined
from wherry.addons.helm.release import Record
from wherry.addons.helm.views import BlockedError, Spec
from wherry.api.kinds import CONFIG_MAP, SECRET


def deadline_s(spec: Spec) -> float:
    """Return the seconds after which helm is killed: ten times `spec.timeout`, plus 300.

    helm's own timeout starts anew for each hook.
    """
    return 10 * inputs.timeout_s(spec) + 300


@dataclass(frozen=True, slots=True)
class Operations:
    """helm's operations on one release.

    Each method raises `HelmError` if helm fails, and `BlockedError` if it was not run or ended.
    """

    helm: Helm
    account: Account
    records: Sequence[Record]

    async def prepare(self, given: Inputs) -> str:
        """Fetch the chart, apply its CRDs (helm never upgrades them), and return its path."""
        self.helm.give(given.files)
        try:
            archive = inputs.INLINE if inputs.INLINE in given.files else await self._download()
            definitions = await self._definitions("show", "crds", archive)
        except HelmError as error:
            raise BlockedError("ChartUnavailable", str(error)) from error
        if definitions:
            # `show` includes subcharts that the values switch off, and `template` does not. But that
            # fails for a chart which needs the cluster to render; then all definitions are applied.
            with contextlib.suppress(HelmError):
                name = self.account.chart.metadata.name
                used = await self._definitions(
                    "template", name, archive, "--include-crds", *given.values
                )
                definitions = {key: used[key] for key in definitions if key in used}
            await self.account.define(definitions)
        return archive

    async def install(self, given: Inputs, archive: str) -> None:
        """Run `helm install --replace`, which adopts the objects of earlier failed attempts.

        `helm upgrade` would run the upgrade hooks instead of the install hooks.
        """
        for record in self.records[:-1]:  # `helm install` has no --history-max
            await self.account.forget(record)
        create = ["--create-namespace"] if self.account.chart.spec.create_namespace else []
        await self._deploy("install", given, archive, "--replace", *create)

    async def upgrade(self, given: Inputs, archive: str) -> None:
        """Run `helm upgrade --reset-values`, first protecting the release's PVCs from deletion."""
        await self._protect()
        await self._deploy("upgrade", given, archive, "--reset-values")

    async def rollback(self, given: Inputs, number: int) -> None:
        """Run `helm rollback` to revision `number`, without waiting for its pods."""
        await self._protect()
        for record in self.records:
            if record.revision.number == number:
                await self.account.keep_sizes(record)
        await self._run("rollback", str(number), *given.apply)

    async def uninstall(self) -> None:
        """Run `helm uninstall`, but keep the release's PVCs, PersistentVolumes and Namespaces."""
        last = self.records[-1]
        if last.kept():
            await self.account.change(last, last.without_kept())
        await self._run("uninstall", *(["--wait"] if inputs.waits(self.account.chart) else []))

    async def _definitions(self, *arguments: str) -> dict[str, dict[str, Any]]:
        # Megabytes of YAML must not delay the renewal of the Lease.
        return await asyncio.to_thread(release.definitions, await self.helm.run(*arguments))

    async def _download(self) -> str:
        spec, required = self.account.chart.spec, self.account.required
        authorities = await required(CONFIG_MAP, spec.repo_ca_config_map.name, "repoCAConfigMap")
        download = inputs.download(
            spec,
            await required(SECRET, spec.auth_secret.name, "authSecret"),
            await required(SECRET, spec.docker_registry_secret.name, "dockerRegistrySecret"),
            [text.decode() for text in authorities.values()],
        )
        self.helm.give(download.files)
        if download.add:
            await self.helm.run(*download.add, stdin=download.password)
        return await self.helm.pull(download.pull)

    async def _protect(self) -> None:
        for record in self.records:
            if record is self.records[-1] or record.revision.status == "deployed":
                await self.account.protect(record)

    async def _deploy(self, verb: str, given: Inputs, archive: str, *flags: str) -> None:
        chart = self.account.chart
        labels = f"{release.DIGEST}={given.digest},{release.OWNER}={chart.metadata.namespace}"
        arguments = [*flags, *given.values, *given.apply, f"--labels={labels}"]
        if chart.spec.take_ownership:
            arguments.append("--take-ownership")
        if inputs.waits(chart):
            arguments.append("--wait")
        await self._run(verb, archive, *arguments)

    async def _run(self, verb: str, *arguments: str) -> None:
        chart = self.account.chart
        timeout = f"--timeout={inputs.timeout_s(chart.spec):f}s"
        run = self.helm.run(
            verb, chart.metadata.name, *arguments, timeout, deadline_s=deadline_s(chart.spec)
        )
        await server.while_ready(self.account.api, run)


@contextlib.asynccontextmanager
async def operations(account: Account, records: Sequence[Record]) -> AsyncIterator[Operations]:
    """Yield `Operations` for the HelmChart's release, with a confined helm and a kubeconfig."""
    with confined(driver=account.chart.spec.driver, direct=account.address) as helm:
        await helm.check_version()
        helm.give({KUBECONFIG: account.kubeconfig, inputs.AUTHORITIES: b""})
        yield Operations(helm, account, records)
