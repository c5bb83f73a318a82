"""How namespaces share the workers of the Helm controller."""

import asyncio

from wherry.addons.helm import master


def test_hanging_charts_of_one_namespace_leave_workers_to_the_others(monkeypatch):
    started = []

    async def hang(_api, namespace, _name):
        started.append(namespace)
        await asyncio.Event().wait()

    async def story():
        controller = master.Controller(None, None, None)
        keys = [*(f"ann/{number}" for number in range(7)), "bob/web"]
        runs = [(await controller.reconcile(key, None)).actions[0] for key in keys]
        tasks = [asyncio.create_task(run.work()) for run in runs]
        await asyncio.sleep(0)
        for task in tasks:
            task.cancel()

    monkeypatch.setattr(master, "read_helm_chart", hang)
    asyncio.run(story())
    assert started == ["ann"] * master.NAMESPACE_WORKERS + ["bob"]
