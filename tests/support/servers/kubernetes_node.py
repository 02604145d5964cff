"""Process 1 of the private Kubernetes cluster: it isolates the node, and keeps the cluster's daemons running.

A kubelet assumes that it owns the machine. It changes kernel settings, creates control groups at the root, and writes
to /run and /var. So the whole cluster gets its own network, mount, PID, UTS, IPC and cgroup namespaces, and:

- Its root control group is a child of the caller's, so the caller's limits also apply to Pods.
- Ordinary files cover the kernel settings that no namespace separates.
- Its network has no route to the outside. Connections in both directions are relayed through Unix sockets.

When this process ends, the kernel removes every Pod, mount, interface and firewall rule. Only `kubernetes.py` runs it.
"""

from __future__ import annotations

import ctypes
import json
import os
import signal
import socket
import ssl
import struct
import subprocess
import sys
import threading
import time
from contextlib import closing, suppress
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any

NODE_NAME = "node-1"
NODE_ADDRESS = "10.88.0.1"
API_SERVICE_ADDRESS = "10.96.0.1"
API_PORT = 6443
PAUSE_IMAGE = "localhost/pause:local"
CGROUP_ROOT = Path("/sys/fs/cgroup")
CNI_PLUGINS = Path("/usr/lib/cni")
_POD_NETWORK = "10.88.0.0/16"
_SERVICE_NETWORK = "10.96.0.0/16"
_CLONE_NEWCGROUP = 0x02000000
_GLOBAL_SYSCTLS = (
    "kernel.keys.root_maxbytes",
    "kernel.keys.root_maxkeys",
    "kernel.panic",
    "kernel.panic_on_oops",
    "vm.overcommit_memory",
    "vm.panic_on_oom",
)
# The other controllers would only use CPU time.
_CONTROLLERS = (
    "deployment,disruption,endpointslice,garbagecollector,job,namespace,nodelifecycle,persistentvolume-binder,podgc,"
    "pv-protection,pvc-protection,replicaset,resourcequota,root-ca-cert-publisher,serviceaccount,serviceaccount-token,"
    "statefulset,taint-eviction-controller,ttl-after-finished"
)


def list_own_cgroups() -> dict[str, Path]:
    """Return the directory of this process in each cgroup v1 hierarchy, by the hierarchy's controllers."""
    entries = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    groups = {names: CGROUP_ROOT / (names.removeprefix("name=") or "unified") / path[1:] for _, names, path in entries}
    return {names: path for names, path in groups.items() if names or path.exists()}


def _run(*command: object) -> None:
    subprocess.run(list(map(str, command)), check=True)


def _isolate_cgroups(name: str) -> None:
    parents = list_own_cgroups()
    for controllers, parent in parents.items():
        (group := parent / name).mkdir()
        if "cpuset" in controllers:  # A new cpuset is empty, and accepts no process.
            for file in ("cpuset.cpus", "cpuset.mems"):
                (group / file).write_text((parent / file).read_text())
        if "cpu" in controllers.split(","):  # By default, all daemons and Pods together would count as one process.
            (group / "cpu.shares").write_text("4096")
        (group / "cgroup.procs").write_text("0")
    if ctypes.CDLL(None, use_errno=True).unshare(_CLONE_NEWCGROUP):  # `os.unshare` needs Python 3.12.
        raise OSError(ctypes.get_errno(), "cannot create a cgroup namespace")
    _run("umount", "--recursive", "/sys")
    _run("mount", "--types=sysfs", "none", "/sys")
    _run("mount", "--types=tmpfs", "none", CGROUP_ROOT)
    for controllers in filter(None, parents):
        (target := CGROUP_ROOT / controllers.removeprefix("name=")).mkdir()
        options = f"none,{controllers}" if controllers.startswith("name=") else controllers
        _run("mount", "--types=cgroup", "--options", options, "cgroup", target)


def _isolate_files() -> None:
    for directory in ("/run", "/var/lib", "/var/log"):
        _run("mount", "--types=tmpfs", "none", directory)
    for name in _GLOBAL_SYSCTLS:
        real, copy = Path("/proc/sys", *name.split(".")), Path("/run", name)
        copy.write_text(real.read_text())
        _run("mount", "--bind", copy, real)
    _run("mount", "--make-rshared", "/")  # `unshare` has made the mounts private, so nothing propagates to the host.


def _create_network() -> None:
    socket.sethostname(NODE_NAME)
    _run("ip", "link", "set", "lo", "up")
    # Without a fixed MAC address, the bridge would change its address as Pods come and go.
    _run("ip", "link", "add", "cni0", "address", "02:00:0a:58:00:01", "up", "type", "bridge")
    _run("ip", "address", "add", f"{NODE_ADDRESS}/16", "dev", "cni0")
    _run("ip", "route", "add", _SERVICE_NETWORK, "dev", "cni0")


def _write_configuration(directory: Path) -> None:
    bridge = {"type": "bridge", "isDefaultGateway": True, "hairpinMode": True}
    plugins = [bridge | {"ipam": {"type": "host-local", "subnet": _POD_NETWORK}}]
    Path("/run/net.d").mkdir()
    Path("/run/net.d/test.conflist").write_text(json.dumps({"cniVersion": "1.0.0", "name": "test", "plugins": plugins}))
    cri = 'plugins."io.containerd.grpc.v1.cri"'
    containerd = {
        "version": 2,
        "root": f"{directory}/containerd",
        "grpc.address": f"{directory}/containerd.sock",
        "disabled_plugins": ["io.containerd.internal.v1.opt"],  # It would write to /opt.
        f"{cri}.sandbox_image": PAUSE_IMAGE,
        f"{cri}.restrict_oom_score_adj": True,
        f"{cri}.cni.bin_dir": str(CNI_PLUGINS),
        f"{cri}.cni.conf_dir": "/run/net.d",
    }
    Path("/run/containerd.toml").write_text("".join(f"{key} = {json.dumps(containerd[key])}\n" for key in containerd))
    kubelet = {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "authentication": {"webhook": {"enabled": False}, "x509": {"clientCAFile": f"{directory}/ca.crt"}},
        "authorization": {"mode": "AlwaysAllow"},
        "clusterDNS": [NODE_ADDRESS],
        "clusterDomain": "cluster.local",
        "containerRuntimeEndpoint": f"unix://{directory}/containerd.sock",
        "evictionHard": {"memory.available": "100Mi", "nodefs.available": "200Mi"},
        "failCgroupV1": False,
        "failSwapOn": False,
        "featureGates": {"KubeletInUserNamespace": True},  # Tolerate resource limits that cannot be raised.
        "imageGCHighThresholdPercent": 100,  # There is no registry from which to pull a deleted image.
        "makeIPTablesUtilChains": False,
        "oomScoreAdj": 0,
        "resolvConf": "",
        "volumePluginDir": "/run/volume-plugins",
    }
    Path("/run/kubelet.json").write_text(json.dumps(kubelet))


def _list_daemons(directory: Path) -> dict[str, list[str]]:
    """Return the arguments of each program. Relative paths refer to the cluster's directory."""
    client = f"--kubeconfig={directory}/node.kubeconfig"
    controller = [client, "--leader-elect=false", "--secure-port=0"]
    etcd = "http://127.0.0.1:2379"
    return {
        "containerd": ["--config=/run/containerd.toml", "--log-level=warn"],
        "etcd": [
            "--data-dir=etcd",
            "--unsafe-no-fsync",
            f"--listen-client-urls={etcd}",
            f"--advertise-client-urls={etcd}",
            "--listen-peer-urls=http://127.0.0.1:2380",
        ],
        "kube-apiserver": [
            f"--advertise-address={NODE_ADDRESS}",
            "--authorization-mode=RBAC",
            "--client-ca-file=ca.crt",
            "--enable-priority-and-fairness=false",
            f"--etcd-servers={etcd}",
            "--kubelet-client-certificate=admin.crt",
            "--kubelet-client-key=admin.key",
            "--kubelet-preferred-address-types=InternalIP",
            f"--secure-port={API_PORT}",
            "--service-account-issuer=https://kubernetes.default.svc",
            "--service-account-key-file=server.crt",
            "--service-account-signing-key-file=server.key",
            f"--service-cluster-ip-range={_SERVICE_NETWORK}",
            "--tls-cert-file=server.crt",
            "--tls-private-key-file=server.key",
        ],
        "kube-controller-manager": [
            *controller,
            f"--controllers={_CONTROLLERS}",
            "--flex-volume-plugin-dir=/run/volume-plugins",
            "--node-monitor-grace-period=5m",  # A busy machine must not look like a lost node.
            "--root-ca-file=ca.crt",
            "--service-account-private-key-file=server.key",
        ],
        "kube-scheduler": controller,
        "kube-proxy": [
            client,
            "--conntrack-max-per-core=0",  # This limit belongs to the whole kernel.
            "--iptables-sync-period=5m",
            "--masquerade-all",  # Otherwise replies between Pods would need the kernel module br_netfilter.
            "--oom-score-adj=0",
        ],
        "kubelet": [
            client,
            "--config=/run/kubelet.json",
            "--housekeeping-interval=30s",
            f"--node-ip={NODE_ADDRESS}",
            f"--root-dir={directory}/kubelet",
        ],
    }


def _read_api(path: str) -> bytes:
    """Return the body of the API server's answer, which is empty for a missing object."""
    context = ssl.create_default_context(cafile="ca.crt")
    context.load_cert_chain("admin.crt", "admin.key")
    with closing(HTTPSConnection("127.0.0.1", API_PORT, context=context, timeout=10)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        if response.status not in (200, 404):
            raise HTTPException(response.status)
        return response.read() if response.status == 200 else b""


def _resolve(labels: list[str]) -> list[str]:
    """Return the addresses of `[HOST.]SERVICE.NAMESPACE.svc.cluster.local`."""
    if labels[-3:] != ["svc", "cluster", "local"] or len(labels) not in (5, 6):
        return []
    *host, name, namespace = labels[:-3]
    if not (service := _read_api(f"/api/v1/namespaces/{namespace}/services/{name}")):
        return []
    if (address := json.loads(service)["spec"].get("clusterIP", "None")) != "None":
        return [] if host else [address]
    path = f"/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices"
    slices: list[Any] = json.loads(_read_api(f"{path}?labelSelector=kubernetes.io/service-name%3D{name}"))["items"]
    return [
        endpoint["addresses"][0]
        for item in slices
        for endpoint in item["endpoints"] or ()
        if endpoint["conditions"]["ready"] and host in ([], [endpoint.get("hostname")])
    ]


def _serve_dns() -> None:
    """Answer queries for the A records of Services (RFC 1035, section 4.1). Debian 12 has no CoreDNS."""
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind((NODE_ADDRESS, 53))
        while True:
            with suppress(OSError, HTTPException, ValueError, IndexError):  # The client repeats its query.
                query, client = server.recvfrom(4096)
                labels, end = [], 12
                while length := query[end]:
                    labels.append(query[end + 1 : end + 1 + length].decode().lower())
                    end += 1 + length
                addresses = _resolve(labels)
                answers = addresses if query[end + 1 : end + 3] == b"\0\1" else []
                header = query[:2] + struct.pack("!5H", 0x8580 if addresses else 0x8583, 1, len(answers), 0, 0)
                records = [struct.pack("!3HIH", 0xC00C, 1, 1, 0, 4) + socket.inet_aton(item) for item in answers]
                server.sendto(b"".join([header, query[12 : end + 5], *records]), client)


def _is_api_ready() -> bool:
    try:
        return bool(_read_api("/readyz"))
    except (OSError, HTTPException):
        return False


def _supervise(daemons: dict[str, list[str]]) -> None:
    """Keep each daemon running unless the file `NAME.down` exists. The file `NAME.up` exists while it runs."""
    running: dict[int, str] = {}
    environment = {"PATH": os.environ["PATH"], "GOGC": "300"}  # Fewer garbage collections save CPU time.
    while True:
        for pid, name in running.items():
            if Path(f"{name}.down").exists():
                os.kill(pid, signal.SIGKILL)
        with suppress(ChildProcessError):
            while pid := os.waitpid(-1, os.WNOHANG)[0]:  # This also reaps the orphans that process 1 inherits.
                if pid in running:
                    Path(f"{running.pop(pid)}.up").unlink()
        for name, arguments in daemons.items():
            if name in running.values() or Path(f"{name}.down").exists():
                continue
            if arguments[0].startswith("--kubeconfig") and not _is_api_ready():
                break
            log = (os.POSIX_SPAWN_OPEN, 1, f"{name}.log", os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
            files = [log, (os.POSIX_SPAWN_DUP2, 1, 2)]
            running[os.posix_spawnp(name, [name, *arguments], environment, file_actions=files)] = name
            Path(f"{name}.up").touch()
        time.sleep(0.5)


def main() -> None:
    """Run the cluster in the working directory. The only argument is the name of its control group."""
    if os.getpid() != 1:
        sys.exit("This program must run in namespaces of its own. Use tests.support.servers.kubernetes.")
    _isolate_cgroups(sys.argv[1])
    _isolate_files()
    _create_network()
    _write_configuration(Path.cwd())
    threading.Thread(target=_serve_dns, daemon=True).start()
    _supervise(_list_daemons(Path.cwd()))


if __name__ == "__main__":
    main()
