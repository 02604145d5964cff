"""A private image registry and Docker daemon, images made of this machine's programs, and settings for each engine."""

from __future__ import annotations

import gzip
import hashlib
import io
import json
import os
import platform
import re
import shutil
import signal
import subprocess
import tarfile
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import httpx

from tests.support.servers.process import HOST, ManagedProcess, find_free_port, find_program, run_command

TOOLS = Path(__file__).parents[3] / ".warrener/containers"
"""Where `scripts/setup containers` installs the programs from conda-forge."""
ENGINES = ("docker", "podman", "apptainer")
_MEDIA_TYPE = "application/vnd.oci.image"


class Registry:
    """A registry without TLS on 127.0.0.1."""

    def __init__(self, directory: Path) -> None:
        self._directory, self._port = directory, find_free_port()
        self.address = f"localhost:{self._port}"
        self.log = directory / "registry.log"
        self._server: ManagedProcess | None = None

    def start(self) -> None:
        self._directory.mkdir(parents=True, exist_ok=True)
        storage = {"filesystem": {"rootdirectory": str(self._directory / "data")}}
        config = self._directory / "config.json"
        config.write_text(json.dumps({"version": "0.1", "storage": storage, "http": {"addr": f"{HOST}:{self._port}"}}))
        program = find_program("docker-registry", package="docker-registry")
        self._server = ManagedProcess.start("registry", [program, "serve", config], log=self.log)
        self._server.wait_until(lambda: "listening on" in self.log.read_text())

    def stop(self) -> None:
        if self._server is not None:
            self._server.kill()

    def count_layer_downloads(self) -> int:
        """Return how often a blob of at least 100 kB was downloaded."""
        return len(re.findall(r'"GET \S+/blobs/[^"]+" 200 \d{6}', self.log.read_text()))

    def push(self, name: str, layer: bytes) -> str:
        """Publish an image as `NAME:TAG`, and return its full name. Its entry point and user would break a job."""
        repository, _, tag = name.partition(":")
        config = {
            "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
            "os": "linux",
            "config": {"Entrypoint": ["false"], "User": "4321", "Env": ["PATH=/usr/bin:/bin", "FROM_IMAGE=yes"]},
            "rootfs": {"type": "layers", "diff_ids": [_compute_digest(layer)]},
        }
        with httpx.Client(base_url=f"http://{HOST}:{self._port}/v2/{repository}/", trust_env=False, timeout=60) as http:

            def upload(kind: str, data: bytes) -> dict[str, object]:
                location, digest = http.post("blobs/uploads/").headers["location"], _compute_digest(data)
                http.put(f"{location}&digest={digest}", content=data).raise_for_status()
                return {"mediaType": f"{_MEDIA_TYPE}.{kind}", "digest": digest, "size": len(data)}

            media_type = f"{_MEDIA_TYPE}.manifest.v1+json"
            manifest = {
                "schemaVersion": 2,
                "mediaType": media_type,
                "config": upload("config.v1+json", json.dumps(config).encode()),
                "layers": [upload("layer.v1.tar+gzip", gzip.compress(layer, 1, mtime=0))],
            }
            http.put(f"manifests/{tag}", json=manifest, headers={"content-type": media_type}).raise_for_status()
        return f"{self.address}/{name}"


def _compute_digest(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


def build_layer(programs: Sequence[str] = (), texts: Mapping[str, str] | None = None) -> bytes:
    """Return a root file system as a tar archive: BusyBox, the named programs of `/usr/bin`, and text files by path."""
    busybox = find_program("busybox", package="busybox-static")
    files = {"/bin/busybox": busybox} | {f"/usr/bin/{name}": Path("/usr/bin", name) for name in programs}
    links = {f"bin/{name}": "busybox" for name in run_command([str(busybox), "--list"], description="busybox").split()}
    links.pop("bin/busybox", None)
    if "python3" in programs:
        library = Path("/usr/lib", files["/usr/bin/python3"].resolve().name)
        files |= {str(path): path for path in library.rglob("*") if path.suffix in (".py", ".so") and path.exists()}
        links["usr/bin/python"] = "python3"
    binaries = [path for path in files.values() if path.suffix != ".py"]
    needed = subprocess.run(["ldd", *binaries], capture_output=True, text=True, check=False).stdout
    files |= {path: Path(path) for path in re.findall(r"(/\S+) \(0x", needed)}
    if programs:  # The C library loads this one at run time.
        files |= {str(path): path for path in Path("/lib").glob("*/libgcc_s.so.1")}
    contents = {name: path.read_bytes() for name, path in files.items()}
    contents |= {name: text.encode() for name, text in {"/etc/passwd": "", "/etc/group": "", **(texts or {})}.items()}
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:

        def add(name: str, kind: bytes, data: bytes = b"", link: str = "") -> None:
            entry = tarfile.TarInfo(name.lstrip("/"))
            entry.type, entry.mode, entry.size, entry.linkname = kind, 0o755, len(data), link
            tar.addfile(entry, io.BytesIO(data))

        for directory in sorted({parent for name in contents for parent in Path(name).parents[:-1]}):
            add(str(directory), tarfile.DIRTYPE)
        for name, data in contents.items():
            add(name, tarfile.REGTYPE, data)
        for name, link in links.items():
            add(name, tarfile.SYMTYPE, link=link)
    return buffer.getvalue()


class DockerDaemon:
    """A Docker daemon that leaves the host's network alone. The members of `group` may use it."""

    def __init__(self, directory: Path, group: str = "root") -> None:
        self._directory, self._group = directory, group
        self.env = {"DOCKER_HOST": f"unix://{directory}/docker.sock"}
        self._daemon: ManagedProcess | None = None
        self._containerd: ManagedProcess | None = None

    def start(self) -> None:
        home, socket = self._directory, self._directory / "containerd.sock"
        home.mkdir(parents=True, exist_ok=True)
        if self._containerd is None:  # As under systemd, it outlives the daemon.
            (home / "containerd.toml").write_text('version = 2\ndisabled_plugins = ["io.containerd.grpc.v1.cri"]\n')
            options = [f"--config={home}/containerd.toml", f"--root={home}/root", f"--state={home}/state"]
            command = [find_program("containerd", package="docker.io"), f"--address={socket}", *options]
            self._containerd = ManagedProcess.start("containerd", command, log=home / "containerd.log")
            self._containerd.wait_until(socket.exists)
        (home / "pid").unlink(missing_ok=True)
        command = [
            find_program("dockerd", package="docker.io", search_dirs=[Path("/usr/sbin")]),
            f"--host={self.env['DOCKER_HOST']}", f"--group={self._group}", f"--containerd={socket}",
            f"--data-root={home}/data", f"--exec-root={home}/exec", f"--pidfile={home}/pid",
            "--bridge=none", "--iptables=false", "--ip-forward=false",
        ]  # fmt: skip
        # `--bridge=none` would delete the bridge of the system's own daemon.
        if Path("/sys/class/net/docker0").exists():
            command.remove("--bridge=none")
        self._daemon = ManagedProcess.start("dockerd", command, log=home / "dockerd.log")
        self._daemon.wait_until(lambda: self._run("version").returncode == 0, timeout_s=120)

    def kill(self) -> None:
        """Kill the daemon alone. Its containers keep running."""
        assert self._daemon is not None
        os.kill(self._daemon.pid, signal.SIGKILL)
        self._daemon.reap()

    def stop(self) -> None:
        for process in (self._daemon, self._containerd):
            if process is not None:
                process.stop()
        for line in reversed(Path("/proc/self/mounts").read_text().splitlines()):  # A killed daemon leaves mounts.
            if Path(mount := line.split()[1]).is_relative_to(self._directory):
                subprocess.run(["umount", "--lazy", mount], check=False)

    def list_containers(self) -> list[str]:
        """Return the names and states of all containers, including those that have stopped."""
        done = self._run("ps", "--all", "--format={{.Names}} {{.Status}}")
        done.check_returncode()
        return done.stdout.splitlines()

    def _run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = ["docker", *arguments]
        return subprocess.run(command, env=os.environ | self.env, capture_output=True, text=True, check=False)


def prepare_home(home: Path, engine: str) -> dict[str, str]:
    """Configure a home directory for an engine, and return variables with which only that engine works.

    Docker also needs `DockerDaemon.env`.
    """
    config = home / ".config/containers"
    for directory in (config, home / "run", home / "tmp"):
        directory.mkdir(parents=True)
    (config / "policy.json").write_text('{"default": [{"type": "insecureAcceptAnything"}]}')
    (config / "storage.conf").write_text(
        f'[storage]\ndriver = "vfs"\ngraphroot = "{home}/storage"\nrunroot = "{home}/run/storage"\n'
    )
    (config / "containers.conf").write_text(
        f'[containers]\nnetns = "none"\ndefault_ulimits = []\n[network]\nnetwork_config_dir = "{home}/networks"\n'
        f'[engine]\ncgroup_manager = "cgroupfs"\nevents_logger = "none"\nlock_type = "file"\n'
        f'tmp_dir = "{home}/run/tmp"\n'
    )
    for path in home.rglob("*"):
        shutil.chown(path, home.stat().st_uid, home.stat().st_gid)
    return {
        "HOME": str(home),
        "WARRENER_IDLE_TIMEOUT": "0",
        "TMPDIR": f"{home}/tmp",
        "XDG_RUNTIME_DIR": f"{home}/run",
        "PATH": f"{TOOLS}/{engine}/bin:/usr/bin:/bin:/usr/sbin",
        "DOCKER_HOST": f"unix://{home}/none.sock",
        "CONTAINERS_CONF": str(config / "containers.conf"),
        "CONTAINERS_STORAGE_CONF": str(config / "storage.conf"),
    }


def stop_podman(home: Path) -> None:
    """End the process with which rootless Podman keeps its namespaces."""
    for file in (home / "run").rglob("pause.pid"):
        with suppress(ProcessLookupError):
            os.kill(int(file.read_text()), signal.SIGKILL)


def find_processes(text: str) -> dict[int, str]:
    """Return the command lines that contain a text, by process ID. This includes the processes in containers."""
    found = {}
    for path in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if text in (command := (path / "cmdline").read_text(errors="replace").replace("\0", " ")):
                found[int(path.name)] = command
    return found
