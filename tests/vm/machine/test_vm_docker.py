"""`wherry install` and `wherry uninstall --purge` on a machine that runs Docker."""

from support.clusters.vm_install import NODE, fetch, join, purge_leaves_no_trace, run_and_print
from vmlib import bare, checks, traces
from vmlib.checks import NAMESPACE
from vmlib.layout import REGISTRY, Layout


def test_docker_and_the_owners_containerd_are_left_alone(layout: Layout) -> None:
    owner = f"""
        apt-get -qq install --yes --no-install-recommends docker.io
        mkdir -p /etc/docker /etc/containerd/certs.d/registry.example
        echo '{{"insecure-registries": ["{REGISTRY}"]}}' > /etc/docker/daemon.json
        printf 'version = 2\\nroot = "/srv/containerd"\\ndisabled_plugins = ["io.containerd.grpc.v1.cri"]\\n' \\
            > /etc/containerd/config.toml
        echo "a key of the owner" > /etc/containerd/certs.d/registry.example/client.key
    """  # noqa: E501
    machine = bare.start(layout, NODE, "bookworm", owner)
    run_and_print(
        machine, "docker", "run", "-d", "--name=own", "-p8080:80", f"{REGISTRY}/library/nginx"
    )

    def docker() -> str:
        """Check both directions of the container's network; return all that must stay the same."""
        fetch(layout, f"http://{NODE.address}:8080/")
        machine.run("docker", "exec", "own", "wget", "-q", "-T60", "-O/dev/null", bare.SERVER)
        same = """
            docker inspect -f '{{.State.Pid}} {{.State.StartedAt}} {{.NetworkSettings.IPAddress}}' own
            systemctl show -p MainPID,UnitFileState docker containerd
            find /etc/docker /etc/containerd -type f | sort | xargs sha256sum
            dpkg --verify docker.io containerd runc
            iptables-save | grep -i docker | sed 's/ \\[.*//'
            for table in filter mangle security; do iptables -t $table -S | grep '^-P FORWARD'; done
        """  # noqa: E501
        return machine.run("sh", "-ec", same)

    docker_before = docker()
    before = traces.snapshot(machine)
    on = join(layout, machine)
    checks.pods_run_on_every_node(on)
    # Docker sets the policy of forwarded packets to DROP; those of pods must still pass.
    on.kubectl("expose", "pod", "web-node", "-n", NAMESPACE, "--port=80", "--type=NodePort")
    port = on.kubectl("get", "svc/web-node", "-n", NAMESPACE, "-ojsonpath={..nodePort}")
    assert fetch(layout, f"http://{NODE.address}:{port}/") == "node\n"
    checks.inside(on, "web-node", "wget", "-q", "-T60", "-O/dev/null", bare.SERVER)
    assert docker() == docker_before

    purge_leaves_no_trace(machine, before)
    assert docker() == docker_before
