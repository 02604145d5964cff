"""A private Kubernetes cluster with one node that runs Pods. It has Services and their DNS names, but no registry.

All processes of a pytest run share one cluster. To keep a cluster between runs, start it yourself, as root:

    python -m tests.support.servers.kubernetes /tmp/cluster    # runs until Ctrl-C or SIGTERM
    TEST_KUBERNETES_DIR=/tmp/cluster pytest -m kubernetes

The directory holds the logs and the administrator's `kubeconfig`, and is deleted when the cluster stops.
`kubernetes_node.py` explains how the machine is protected from the cluster. All methods block.
"""

from __future__ import annotations

import argparse
import base64
import fcntl
import hashlib
import io
import json
import os
import platform
import shutil
import signal
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from secrets import token_hex
from typing import Any

from tests.support.servers import kubernetes_node as node
from tests.support.servers.containers import build_layer
from tests.support.servers.kubernetes_node import NODE_ADDRESS, NODE_NAME
from tests.support.servers.process import (
    HOST,
    LOOPBACK,
    ManagedProcess,
    NetworkLocation,
    ServerError,
    find_free_port,
    install_cleanup_signal_handlers,
    list_descendants,
    run_command,
)
from tests.support.waiting import wait_until_sync
from warrener.core.system.processes import ProcessStatus

_CHECKOUT = Path(__file__).parents[3]
TOOLS = _CHECKOUT / ".warrener/kubernetes/bin"
"""Where `scripts/setup kubernetes` installs the programs from conda-forge."""
CLUSTER_VARIABLE = "TEST_KUBERNETES_DIR"
BUSYBOX_IMAGE = "localhost/busybox:local"
WORKER_RULES = (
    {"apiGroups": ["batch"], "resources": ["jobs"], "verbs": ["create", "delete", "get", "list", "patch", "watch"]},
    {"apiGroups": [""], "resources": ["pods"], "verbs": ["get", "list", "patch", "watch"]},
    {"apiGroups": [""], "resources": ["events"], "verbs": ["list"]},
    {"apiGroups": [""], "resources": ["pods/log"], "verbs": ["get"]},
    {"apiGroups": [""], "resources": ["secrets"], "verbs": ["create", "get"]},
)
"""The permissions of a worker with the Kubernetes target."""
_MEDIA_TYPE = "application/vnd.oci.image"
_TIMEOUT_S = 280
_MAX_DIRECTORY_LENGTH = 60


def get_skip_reason() -> str:
    """Return why this machine cannot run the cluster, or an empty string."""
    if not ((TOOLS / "kubelet").exists() and shutil.which("containerd") and (node.CNI_PLUGINS / "bridge").exists()):
        return "Kubernetes is not installed. Install micromamba, and run `scripts/setup kubernetes` as root."
    if (node.CGROUP_ROOT / "cgroup.controllers").exists():
        return "The Kubernetes test cluster needs a machine with cgroup v1."
    return "" if os.geteuid() == 0 else "The Kubernetes test cluster needs root. Run the tests with sudo."


@dataclass(frozen=True)
class KubernetesCluster:
    """A running cluster, which several processes may use at once."""

    directory: Path

    @property
    def kubeconfig(self) -> Path:
        """The administrator's configuration file."""
        return self.directory / "kubeconfig"

    @property
    def url(self) -> str:
        """The API server's address on 127.0.0.1."""
        return str(json.loads(self.kubeconfig.read_text())["clusters"][0]["cluster"]["server"])

    def kubectl(self, *arguments: object, stdin: str = "") -> str:
        """Run kubectl as the administrator, and return its output. Raise `ServerError` if it fails."""
        with _lock(self.directory, fcntl.LOCK_SH):
            return self._run("kubectl", *arguments, stdin=stdin)

    def helm(self, *arguments: object, stdin: str = "") -> str:
        """Run Helm as the administrator, and return its output. Raise `ServerError` if it fails."""
        with _lock(self.directory, fcntl.LOCK_SH):
            return self._run("helm", *arguments, stdin=stdin)

    def ctr(self, *arguments: object) -> str:
        """Run containerd's client, and return its output."""
        command = ["ctr", f"--address={self.directory}/containerd.sock", "--namespace=k8s.io", *map(str, arguments)]
        return run_command(command, description="ctr")

    def _run(self, program: str, *arguments: object, stdin: str = "") -> str:
        command = [str(TOOLS / program), *map(str, arguments)]
        env = {"HOME": str(self.directory), "KUBECONFIG": str(self.kubeconfig)}
        done = subprocess.run(command, input=stdin, env=env, capture_output=True, text=True, timeout=900, check=False)
        if done.returncode:
            raise ServerError(f"{program} {' '.join(command[1:])} failed: {done.stderr.strip()}\n{done.stdout}")
        return done.stdout

    @contextmanager
    def create_namespace(self, rules: Sequence[Mapping[str, Any]] = WORKER_RULES) -> Iterator[Namespace]:
        """Provide a new namespace whose service account `worker` has a Role with these rules, and then delete it."""
        name = f"test-{token_hex(4)}"
        namespace = Namespace(self, name, self.directory / f"{name}.kubeconfig")
        rbac = {"apiVersion": "rbac.authorization.k8s.io/v1", "metadata": {"name": "worker"}}
        binding = {
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "worker"},
            "subjects": [{"kind": "ServiceAccount", "name": "worker", "namespace": name}],
        }
        try:
            namespace.apply(
                {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}},
                # A controller would create the default account, but Pods are refused until it has.
                {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}},
                {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "worker"}},
                {**rbac, "kind": "Role", "rules": rules},
                {**rbac, "kind": "RoleBinding", **binding},
            )
            token = namespace.kubectl("create", "token", "worker", "--duration=24h").strip()
            _write_kubeconfig(namespace.kubeconfig, self.url, {"token": token}, name)
            yield namespace
        finally:
            self.kubectl("delete", "namespace,pv", f"--selector=kubernetes.io/metadata.name={name}", "--wait=false")

    def has_image(self, name: str) -> bool:
        """Return whether the node has an image with this full name."""
        return name in self.ctr("images", "list", "--quiet").split()

    def import_image(self, name: str, layers: Sequence[Path | bytes], config: Mapping[str, Any] | None = None) -> str:
        """Give the node an image, and return its name. Layers that the node already has are not copied again.

        Args:
            name: The full name, such as `localhost/tool:1`. Kubernetes would try to pull the tag `latest`.
            layers: Uncompressed tar archives, the lowest first.
            config: Fields of the OCI image configuration, such as `Env`, `Entrypoint` and `User`.
        """
        known = set(self.ctr("content", "list", "--quiet").split())
        with tempfile.NamedTemporaryFile(dir=self.directory) as file:
            with tarfile.open(file.name, "w") as archive:

                def add(content: Path | bytes | dict[str, Any], kind: str = "", path: str = "") -> dict[str, Any]:
                    data = json.dumps(content).encode() if isinstance(content, dict) else content
                    with data.open("rb") if isinstance(data, Path) else io.BytesIO(data) as source:
                        digest = f"sha256:{hashlib.file_digest(source, 'sha256').hexdigest()}"
                        member = tarfile.TarInfo(path or f"blobs/{digest.replace(':', '/')}")
                        member.size = source.seek(0, os.SEEK_END)
                        source.seek(0)
                        if path or digest not in known:
                            archive.addfile(member, source)
                    return {"mediaType": f"{_MEDIA_TYPE}.{kind}", "digest": digest, "size": member.size}

                added = [add(layer, "layer.v1.tar") for layer in layers]
                image = {
                    "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
                    "os": "linux",
                    "config": {"Env": ["PATH=/usr/local/bin:/usr/bin:/bin"], **(config or {})},
                    "rootfs": {"type": "layers", "diff_ids": [layer["digest"] for layer in added]},
                }
                manifest = {"schemaVersion": 2, "config": add(image, "config.v1+json"), "layers": added}
                entry = add(manifest, "manifest.v1+json") | {"annotations": {"io.containerd.image.name": name}}
                add({"schemaVersion": 2, "manifests": [entry]}, path="index.json")
                add({"imageLayoutVersion": "1.0.0"}, path="oci-layout")
            self.ctr("images", "import", file.name)
        return name

    @contextmanager
    def forward_to_host(self, port: int) -> Iterator[str]:
        """Let Pods reach a port of this machine's 127.0.0.1. Yield the `ADDRESS:PORT` that they must use."""
        node_port = find_free_port()
        with self._relay(self._network, node_port, LOOPBACK, f"{HOST}:{port}"):
            yield f"{NODE_ADDRESS}:{node_port}"

    @contextmanager
    def forward_registry(self, port: int) -> Iterator[None]:
        """Let the node pull from a registry at this machine's `localhost:PORT`, under the same name."""
        with self._relay(replace(self._network, address=HOST), port, LOOPBACK, f"{HOST}:{port}"):
            yield

    @contextmanager
    def forward_to_cluster(self, address: str, port: int) -> Iterator[str]:
        """Let this machine reach the IP address of a Pod or Service. Yield the `127.0.0.1:PORT` to use."""
        local_port = find_free_port()
        with self._relay(LOOPBACK, local_port, self._network, f"{address}:{port}"):
            yield f"{HOST}:{local_port}"

    @property
    def _network(self) -> NetworkLocation:
        pid = (self.directory / "node.pid").read_text()
        return NetworkLocation(NODE_ADDRESS, ("nsenter", "--net", "--target", pid))

    @contextmanager
    def _relay(self, source: NetworkLocation, port: int, target: NetworkLocation, address: str) -> Iterator[None]:
        path, options = self.directory / f"{token_hex(4)}.sock", "fork,backlog=256"
        with ExitStack() as stack:

            def start(location: NetworkLocation, *addresses: str) -> ManagedProcess:
                command = [TOOLS / "socat", "-b131072", *addresses]
                process = ManagedProcess.start("socat", command, log=self.directory / "socat.log", location=location)
                stack.callback(process.kill)
                return process

            start(target, f"UNIX-LISTEN:{path},{options}", f"TCP:{address},nodelay").wait_until(path.exists)
            front = start(
                source, f"TCP4-LISTEN:{port},bind={source.address},reuseaddr,nodelay,{options}", f"UNIX:{path}"
            )
            front.wait_until(lambda: f":{port:04X} 00000000:0000 0A" in Path(f"/proc/{front.pid}/net/tcp").read_text())
            yield

    @contextmanager
    def stopped(self, daemon: str) -> Iterator[None]:
        """Kill a daemon, such as `kubelet`, and start it again when the context exits."""
        up, down = self.directory / f"{daemon}.up", self.directory / f"{daemon}.down"
        down.touch()
        try:
            wait_until_sync(lambda: not up.exists())
            yield
        finally:
            down.unlink()
            wait_until_sync(up.exists)

    def restart_api_server(self) -> None:
        """Kill the API server, and wait until it is ready again. Other tests' `kubectl` and `helm` calls wait too."""
        with _lock(self.directory, fcntl.LOCK_EX):
            with self.stopped("kube-apiserver"):
                pass
            self._wait_for_output("ok", "get", "--raw=/readyz")

    def _wait_for_output(self, expected: str, *arguments: str) -> None:
        def poll() -> str:
            time.sleep(1)  # Each kubectl process takes CPU time from the servers that are starting.
            return self._run("kubectl", *arguments)

        wait_until_sync(poll, lambda output: output == expected, ignore=ServerError, timeout_s=_TIMEOUT_S)


@dataclass(frozen=True)
class Namespace:
    """A test's namespace. The file `kubeconfig` selects it, and has only the permissions of its Role."""

    cluster: KubernetesCluster
    name: str
    kubeconfig: Path

    def kubectl(self, *arguments: object, stdin: str = "") -> str:
        """Run kubectl in this namespace as the administrator, and return its output."""
        return self.cluster.kubectl(f"--namespace={self.name}", *arguments, stdin=stdin)

    def apply(self, *objects: Mapping[str, Any]) -> None:
        """Create or update objects."""
        self.kubectl("apply", "--server-side", "--validate=false", "-f-", stdin="\n".join(map(json.dumps, objects)))

    def list_objects(self, kinds: str, *arguments: str) -> list[dict[str, Any]]:
        """Return the objects of some kinds, such as `jobs,pods`."""
        return list(json.loads(self.kubectl("get", kinds, *arguments, "--output=json"))["items"])

    def create_claim(self, directory: Path, name: str = "shared") -> str:
        """Offer a directory of this machine as a PersistentVolumeClaim, and return its name."""
        size, common = {"storage": "100Gi"}, {"accessModes": ["ReadWriteMany"], "storageClassName": ""}
        volume = {**common, "capacity": size, "hostPath": {"path": str(directory)}}
        volume_name = f"{self.name}-{name}"
        metadata = {"name": volume_name, "labels": {"kubernetes.io/metadata.name": self.name}}  # As on the namespace.
        claim = {**common, "resources": {"requests": size}, "volumeName": volume_name}
        self.apply(
            {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": volume},
            {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": claim},
        )
        return name


@contextmanager
def _lock(directory: Path, mode: int) -> Iterator[None]:
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, mode)
        yield
    finally:
        os.close(descriptor)


def _write_kubeconfig(path: Path, url: str, user: Mapping[str, str], namespace: str = "default") -> None:
    authority = base64.b64encode(path.with_name("ca.crt").read_bytes()).decode()
    sections = {
        "cluster": {"server": url, "certificate-authority-data": authority},
        "user": user,
        "context": {"cluster": "test", "user": "test", "namespace": namespace},
    }
    config = {f"{key}s": [{"name": "test", key: value}] for key, value in sections.items()}
    path.touch(0o600)
    path.write_text(json.dumps({"apiVersion": "v1", "kind": "Config", "current-context": "test", **config}))


def _create_certificates(directory: Path) -> None:
    names = f"DNS:kubernetes.default.svc,IP:{HOST},IP:{NODE_ADDRESS},IP:{node.API_SERVICE_ADDRESS}"
    signed = "-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE"
    for name, options in {
        "ca": "-subj /CN=ca -addext keyUsage=critical,keyCertSign",
        "server": f"-subj /CN=server {signed} -addext subjectAltName={names}",
        "admin": f"-subj /CN=admin/O=system:masters {signed}",
    }.items():
        arguments = f"req -x509 -noenc -newkey ec -pkeyopt group:P-256 -keyout {name}.key -out {name}.crt {options}"
        run_command([str(TOOLS / "openssl"), *arguments.split()], description="openssl", cwd=directory)


def _remove_cgroups(name: str) -> bool:
    for parent in node.list_own_cgroups().values():
        for group, _, _ in os.walk(parent / name, topdown=False):
            Path(group).rmdir()
    return True


@contextmanager
def run_cluster(directory: Path) -> Iterator[KubernetesCluster]:
    """Run a cluster in a new directory. Afterwards, remove its processes, its control groups and the directory."""
    if reason := get_skip_reason():
        raise ServerError(reason)
    if len(str(directory)) > _MAX_DIRECTORY_LENGTH:
        raise ServerError(f"{directory} is too long for Unix sockets; use at most {_MAX_DIRECTORY_LENGTH} characters")
    cluster, cgroup = KubernetesCluster(directory), f"warrener-kubernetes-{token_hex(4)}"
    with ExitStack() as stack:
        directory.mkdir(0o700)
        stack.callback(shutil.rmtree, directory)
        _create_certificates(directory)
        admin = {"client-certificate": f"{directory}/admin.crt", "client-key": f"{directory}/admin.key"}
        _write_kubeconfig(directory / "node.kubeconfig", f"https://{HOST}:{node.API_PORT}", admin)

        # A control group cannot be removed until its last process has ended.
        stack.callback(wait_until_sync, lambda: _remove_cgroups(cgroup), ignore=OSError, timeout_s=60)
        unshare = ["unshare", "--ipc", "--mount", "--net", "--pid", "--uts", "--mount-proc", "--kill-child"]
        process = ManagedProcess.start(
            "the Kubernetes node",
            [*unshare, sys.executable, "-I", node.__file__, cgroup],
            log=directory / "node.log",
            env={"PATH": f"{TOOLS.resolve()}:/usr/sbin:/usr/bin:/sbin:/bin:{os.environ['PATH']}"},
            cwd=directory,
        )
        stack.callback(process.kill)
        try:
            process.wait_until((directory / "containerd.sock").exists)
            (directory / "node.pid").write_text(str(list_descendants(process.pid)[-1]))
            address = stack.enter_context(cluster.forward_to_cluster(HOST, node.API_PORT))
            _write_kubeconfig(cluster.kubeconfig, f"https://{address}", admin)
            layers = [build_layer()]
            cluster.import_image(BUSYBOX_IMAGE, layers, {"Cmd": ["sh"]})
            cluster.import_image(node.PAUSE_IMAGE, layers, {"Cmd": ["sleep", "365d"], "User": "65535"})
            process.wait_until((directory / "kubelet.up").exists, timeout_s=_TIMEOUT_S)
            # A new node has a taint until the controllers have seen that it is ready.
            cluster._wait_for_output("", "get", "node", NODE_NAME, "--output=jsonpath={.spec.taints}")
        except (ServerError, TimeoutError) as error:
            logs = [f"{log.name}:\n{log.read_text(errors='replace')[-1000:]}" for log in directory.glob("*.log")]
            raise ServerError("\n".join([f"Kubernetes did not start: {error}", *logs])) from None
        (directory / "ready").touch()
        yield cluster


def get_shared_cluster(run_directory: Path, owner_pid: int) -> KubernetesCluster:
    """Return the cluster that `TEST_KUBERNETES_DIR` names, or else the one of this test run, starting it if needed.

    Args:
        run_directory: A directory that belongs to this run, and is the same for all of its processes.
        owner_pid: The process whose exit stops the cluster.
    """
    if given := os.environ.get(CLUSTER_VARIABLE):
        if not Path(given, "ready").exists():
            raise ServerError(f"no cluster runs in {given}; start one, or unset {CLUSTER_VARIABLE}")
        return KubernetesCluster(Path(given))
    link, log = run_directory / "kubernetes", run_directory / "kubernetes.log"
    with _lock(run_directory, fcntl.LOCK_EX):
        if not link.is_symlink():
            link.symlink_to(Path(tempfile.gettempdir(), f"warrener-kubernetes-{token_hex(4)}"))
            # This is no `ManagedProcess`, because it must outlive the xdist worker that starts it.
            command = [sys.executable, "-m", __name__, str(link.readlink()), f"--owner={owner_pid}"]
            files = [(os.POSIX_SPAWN_OPEN, 1, log, os.O_WRONLY | os.O_CREAT, 0o644), (os.POSIX_SPAWN_DUP2, 1, 2)]
            env = {**os.environ, "PYTHONPATH": str(_CHECKOUT)}
            pid = os.posix_spawn(sys.executable, command, env, file_actions=files, setpgroup=0)
            wait_until_sync(lambda: (link / "ready").exists() or os.waitpid(pid, os.WNOHANG)[0], timeout_s=_TIMEOUT_S)
    if not (link / "ready").exists():
        raise ServerError(f"the Kubernetes cluster is not running: {log.read_text()}")
    return KubernetesCluster(link.readlink())


def main() -> None:
    parser = argparse.ArgumentParser(description="Run a private Kubernetes cluster until Ctrl-C or SIGTERM.")
    parser.add_argument("directory", type=Path, help="a new directory, which is deleted at the end")
    parser.add_argument("--owner", type=int, metavar="PID", help="also stop when this process exits")
    arguments = parser.parse_args()
    owner = arguments.owner or os.getpid()
    install_cleanup_signal_handlers()
    with run_cluster(arguments.directory.resolve()) as cluster:
        print(f"export {CLUSTER_VARIABLE}={cluster.directory} KUBECONFIG={cluster.kubeconfig}", flush=True)
        try:
            while ProcessStatus(owner).is_running:
                time.sleep(0.5)
        except KeyboardInterrupt:
            signal.signal(signal.SIGINT, signal.SIG_IGN)  # A second signal must not interrupt the cleanup.


if __name__ == "__main__":
    main()
