"""A stand-in for rsyslog's own image `rsyslog-collector`, from Debian's packages.

It has what the add-on `logging` uses of that image: bash, sed, find, and rsyslogd with
omelasticsearch.
"""

from typing import Final

from lablib.images.recipes import PATH, Recipe
from lablib.images.rootfs import Rootfs
from wherry.machine.addons import default_image

_REPOSITORY, _TAG = default_image("logging").removeprefix("docker.io/").split(":")


def _finish(tree: Rootfs) -> None:
    tree.directory("var/spool/rsyslog")


RECIPE: Final = Recipe(
    repository=_REPOSITORY,
    packages=("rsyslog", "rsyslog-elasticsearch"),
    version_of="",
    finish=_finish,
    config={"Cmd": ["rsyslogd", "-n", "-f", "/etc/rsyslog.conf"], "Env": [PATH]},
    tags=(_TAG,),
)
