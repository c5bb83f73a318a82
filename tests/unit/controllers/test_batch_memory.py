"""What the Job and CronJob controllers carry from one pass to the next. Time is virtual."""

import asyncio

import pytest

from support.apiserver.registry_world import World
from support.apiserver.widgets import make, patch
from support.controllers.late_cluster import LateApi, with_late_caches
from wherry.api import Json, kinds

JOB = {
    "template": {"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}}
}


def test_back_off_doubles_although_the_failed_pods_are_gone() -> None:
    async def story(w: World, _late: LateApi) -> None:
        await make(w, "backup", kinds.JOB, spec=JOB)
        for delay_s in (10, 20, 40):
            await asyncio.sleep(4)
            [pod] = await w.objects(kinds.POD, "default")
            await w.api.delete(kinds.POD, pod["metadata"]["name"], "default")
            await asyncio.sleep(delay_s - 2)
            assert not await w.objects(kinds.POD, "default")

    with_late_caches(story, "job")


@pytest.mark.parametrize(
    ("edit", "jobs"), [({"schedule": "*/5 * * * *"}, 0), ({"timeZone": "Asia/Tokyo"}, 0), ({}, 1)]
)
def test_cron_job_makes_up_for_no_time_before_an_edit_of_its_schedule(
    edit: Json, jobs: int
) -> None:
    async def story(w: World, _late: LateApi) -> None:
        spec = {"schedule": "*/10 * * * *", "suspend": True, "jobTemplate": {"spec": JOB}}
        await make(w, "purge", kinds.CRON_JOB, spec=spec)
        await asyncio.sleep(630)
        await patch(w, "purge", kinds.CRON_JOB, spec=edit | {"suspend": False})
        await asyncio.sleep(1)
        assert len(await w.objects(kinds.JOB, "default")) == jobs
        await asyncio.sleep(600)
        assert len(await w.objects(kinds.JOB, "default")) > jobs

    with_late_caches(story, "cronjob")
