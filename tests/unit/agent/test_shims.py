"""Which shims the agent ends; shells with a shim's command line stand in for them."""

import contextlib
import signal
import subprocess

from wherry.agent.runtime.cri.leaked_shim_cleanup import LeakedShimCleaner


def test_only_idle_shims_of_removed_sandboxes_are_killed(tmp_path):
    socket = f"{tmp_path}/containerd.sock"
    with contextlib.ExitStack() as stack:

        def shim(sandbox, namespace="k8s.io", address=socket, script="echo; read x"):
            flags = ("-namespace", namespace, "-id", sandbox, "-address", address)
            command = ["containerd-shim-runc-v2", "-c", f"{script}; exit 0", *flags]
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
            process = stack.enter_context(subprocess.Popen(command, executable="sh", **pipes))
            process.stdout.readline()
            return process

        forgotten = shim("gone")
        others = [
            shim("known"),
            shim("starting"),
            shim("gone", namespace="moby"),
            shim("gone", address=f"{socket}.other"),
            shim("gone", script="(echo; read x)"),
        ]
        shims = LeakedShimCleaner(f"unix://{socket}")
        shims.sweep({"known"})
        shims.sweep({"known", "starting"})
    assert forgotten.returncode == -signal.SIGKILL
    assert [process.returncode for process in others] == [0] * 5
