"""Data in a hostPath volume is named everywhere, until the printed command accepts that."""

import json
import re
from pathlib import Path

from support import forks
from support.clusters.hollow import hollow_cluster
from support.clusters.kit import deployment
from support.clusters.undo import new_shop
from support.waiting import until


def test_written_host_path_is_in_the_status_in_why_and_in_backup_all(tmp_path: Path) -> None:
    with (
        hollow_cluster(tmp_path, "--enable=backup") as cluster,
        new_shop(cluster.kubeconfig, None) as shop,
    ):

        def status() -> str:
            return forks.run([*forks.WHERRY, "status", "--data-dir", cluster.directory]).stdout

        blog = deployment("blog", 1)
        spec = blog["spec"]["template"]["spec"]
        spec["volumes"] = [{"name": "db", "hostPath": {"path": "/srv/blog"}}]
        spec["containers"][0]["volumeMounts"] = [{"name": "db", "mountPath": "/db"}]
        shop.apply(blog)
        named = r"/srv/blog on node \S+ is in no backup.*'wherry (why pod/\S+) -n"
        why = until(lambda: re.search(named, status()), "the warning", timeout_s=60)[1]
        assert "/srv/blog" in shop.run("why", "-A").text

        # A location that takes no archive is enough: the warning does not depend on the outcome.
        settings = {"RESTIC_REPOSITORY": str(tmp_path / "none"), "RESTIC_PASSWORD": "p"}
        body = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "wherry-backup"}}
        shop.client.apply(body | {"stringData": settings}, namespace="kube-system")
        back_up = [*forks.WHERRY, *shop.words("volume", "backup", "--all")]
        until(lambda: re.search(named, forks.run(back_up).stderr), "the task", timeout_s=60)

        said = shop.run(*why.split()).text
        target, patch = re.search(r"(?s)patch (\S+) .*?-p\s+'(.*?)'", said).groups()
        shop.patch(target, json.loads(patch))
        until(lambda: "/srv/blog" not in status(), "the end of the warning")
