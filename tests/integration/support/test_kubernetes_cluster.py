"""The test cluster must isolate Pods from this machine, and confine a worker's credentials to one namespace."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest

from tests.support.servers.kubernetes import BUSYBOX_IMAGE, Namespace
from tests.support.servers.process import HOST, ServerError, run_command


def test_kubeconfig_has_only_the_role(kubernetes_namespace: Namespace) -> None:
    arguments = (f"--kubeconfig={kubernetes_namespace.kubeconfig}", "get", "jobs")
    kubernetes_namespace.cluster.kubectl(*arguments)
    with pytest.raises(ServerError, match="Forbidden"):
        kubernetes_namespace.cluster.kubectl(*arguments, "--namespace=default")


def test_pod_reaches_services_and_forwarded_ports_on_an_isolated_node(kubernetes_namespace: Namespace) -> None:
    cluster = kubernetes_namespace.cluster
    with socket.create_server((HOST, 0)) as server, cluster.forward_to_host(server.getsockname()[1]) as address:
        script = f"(nc kubernetes.default 443 </dev/null; echo $?) 2>&1 | nc {address.replace(':', ' ')}"
        kubernetes_namespace.kubectl("create", "job", "probe", f"--image={BUSYBOX_IMAGE}", "--", "sh", "-c", script)
        server.settimeout(120)
        with server.accept()[0] as connection:
            assert connection.recv(1000) == b"0\n"

    node = Path("/proc", (cluster.directory / "node.pid").read_text())
    for name in ("cgroup", "ipc", "mnt", "net", "pid", "uts"):
        assert (node / "ns" / name).readlink() != Path("/proc/self/ns", name).readlink()
    assert "default" not in run_command(["nsenter", f"--net={node}/ns/net", "ip", "route"], description="ip")
    assert str(cluster.directory) not in Path("/proc/self/mounts").read_text()
