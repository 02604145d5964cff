"""Makes Warrener's image for the test cluster from the checkout, without Docker or a registry.

The image has the layout of services/Dockerfile, with this machine's Python and programs. Its tag is derived from its
content, so that several checkouts can share a cluster. The large layers are kept in the cluster's directory.
"""

from __future__ import annotations

import fcntl
import hashlib
import io
import os
import re
import shutil
import subprocess
import sys
import sysconfig
import tarfile
import tempfile
from collections.abc import Callable, Mapping
from importlib.metadata import Distribution, distribution
from importlib.util import cache_from_source
from pathlib import Path

from packaging.requirements import Requirement

from tests.support.servers.containers import build_layer
from tests.support.servers.kubernetes import KubernetesCluster
from warrener_plugins.kubernetes.protocol import IMAGE_RUNTIME_DIR
from warrener_plugins.kubernetes.runtime import build_runtime

_CHECKOUT = Path(__file__).parents[3]
_PROGRAMS = ("bash", "flock", "setsid", "seq", "sleep", "head", "tr", "sort", "env")
_SERVICE_PROGRAMS = ("serf", "setpriv", "tini")
_LIBRARY = f"/usr/local/lib/python{sysconfig.get_python_version()}"
_PACKAGES = f"{_LIBRARY}/site-packages"
_UNUSED_DIRS = {"site-packages", "dist-packages", "test", "idlelib", "tkinter", "lib2to3", "ensurepip"}
_UNUSED_PACKAGES = {"uv"}
_LAUNCHER = b"#!/usr/local/bin/python3\nfrom warrener_services.cli.__main__ import main\nraise SystemExit(main())\n"
_CONFIG = {
    "Env": ["PATH=/opt/warrener/bin:/usr/local/bin:/usr/bin:/bin", "HOME=/tmp", "WARRENER_STATE=/var/lib/warrener"],
    "User": "10001:10001",
    "WorkingDir": "/var/lib/warrener",
    "Entrypoint": ["warrener"],
}


def import_warrener_image(cluster: KubernetesCluster, *, with_services: bool = False) -> str:
    """Give the cluster an image with the Pod runtime, Python and Bash, and return its name.

    With `with_services`, it also has the `warrener` command and its dependencies, which takes longer.
    """
    layers: list[Path | bytes] = [
        _cache_layer(cluster, _PROGRAMS, lambda: build_layer(_PROGRAMS)),
        _cache_layer(cluster, sys.version, _build_python_layer),
        _pack({"/bin/sh": Path("/bin/sh").read_bytes()}),  # BusyBox's shell would ignore the GNU programs.
    ]
    if with_services:
        packages = _list_dependencies()
        versions = sorted((package.name, package.version) for package in packages)
        layers += [
            _cache_layer(cluster, (versions, _SERVICE_PROGRAMS), lambda: _build_package_layer(packages)),
            _build_source_layer(),
        ]
    with tempfile.TemporaryDirectory() as directory:
        build_runtime(Path(directory))
        layers.append(
            _pack({name: path.read_bytes() for name, path in _list_files(directory, IMAGE_RUNTIME_DIR).items()})
        )
    name = f"localhost/warrener:{hashlib.sha256(b''.join(map(bytes, layers))).hexdigest()[:16]}"
    return name if cluster.has_image(name) else cluster.import_image(name, layers, _CONFIG)


def _cache_layer(cluster: KubernetesCluster, key: object, build: Callable[[], bytes]) -> Path:
    path = cluster.directory / f"layer-{hashlib.sha256(repr(key).encode()).hexdigest()[:16]}.tar"
    with path.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not path.exists():
            path.with_suffix(".new").write_bytes(build())
            path.with_suffix(".new").rename(path)
    return path


def _list_files(source: Path | str, destination: str) -> dict[str, Path]:
    files: dict[str, Path] = {}
    for directory, children, names in os.walk(source):
        children[:] = {*children} - _UNUSED_DIRS - {"__pycache__"}
        files |= {f"{destination}/{Path(directory, n).relative_to(source)}": Path(directory, n) for n in names}
    return files


def _add_libraries(files: Mapping[str, Path]) -> dict[str, Path]:
    binaries = [path for name, path in files.items() if name.endswith(".so") or "/bin/" in name]
    output = subprocess.run(["ldd", *binaries], capture_output=True, text=True, check=False).stdout
    return {**files, **{f"/usr/lib/{Path(name).name}": Path(name) for name in re.findall(r"=> (/\S+)", output)}}


def _build_python_layer() -> bytes:
    files = _list_files(sysconfig.get_path("stdlib"), _LIBRARY)
    files = {name: path for name, path in files.items() if path.suffix in (".py", ".so") and path.exists()}
    files |= dict.fromkeys(("/usr/local/bin/python3", "/usr/local/bin/python"), Path(sys.executable).resolve())
    accounts = b"root:x:0:0::/root:/bin/sh\nwarrener:x:10001:10001::/var/lib/warrener:/bin/false\n"
    return _pack({**_add_libraries(files), "/etc/passwd": accounts}, "/tmp", "/var/lib/warrener")


def _list_dependencies() -> list[Distribution]:
    found, pending = {}, [Requirement("warrener[kubernetes,postgresql,s3]")]
    for wanted in pending:
        package = distribution(wanted.name)
        found[package.name] = package
        for needed in map(Requirement, package.requires or ()):
            applies = not needed.marker or any(needed.marker.evaluate({"extra": e}) for e in ("", *wanted.extras))
            if applies and needed not in pending and needed.name not in _UNUSED_PACKAGES:
                pending.append(needed)
    return [package for name, package in found.items() if name != "warrener"]


def _list_package_files(package: Distribution) -> dict[str, Path]:
    files = [file for file in package.files or () if file.parts[0] != ".." and file.suffix not in (".pth", ".pyc")]
    return {f"{_PACKAGES}/{file}": Path(file.locate()) for file in files}


def _build_package_layer(packages: list[Distribution]) -> bytes:
    files = {name: path for package in packages for name, path in _list_package_files(package).items()}
    files |= {f"/usr/bin/{name}": Path(path) for name in _SERVICE_PROGRAMS if (path := shutil.which(name))}
    return _pack(_add_libraries(files))


def _build_source_layer() -> bytes:
    files = _list_package_files(distribution("warrener"))
    for package in ("common/warrener", "services/warrener_services", "plugins/warrener_plugins"):
        files |= _list_files(_CHECKOUT / package, f"{_PACKAGES}/{Path(package).name}")
    return _pack({**files, "/opt/warrener/bin/warrener": _LAUNCHER})


def _pack(files: Mapping[str, Path | bytes], *writable_dirs: str) -> bytes:
    """Return a layer with files by their absolute paths, and with the bytecode that this machine has for them."""
    sources = {name: path for name, path in files.items() if isinstance(path, Path) and path.suffix == ".py"}
    bytecode = {cache_from_source(name): Path(cache_from_source(str(path))) for name, path in sources.items()}
    files = {**files, **{name: path for name, path in bytecode.items() if path.exists()}}
    parents = {str(parent) for name in (*files, *writable_dirs) for parent in Path(name).parents[:-1]}
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name in sorted({*parents, *writable_dirs, *files}):
            content = files.get(name, b"")
            data = content if isinstance(content, bytes) else content.read_bytes()
            entry = tarfile.TarInfo(name.lstrip("/"))
            entry.type, entry.size = tarfile.REGTYPE if name in files else tarfile.DIRTYPE, len(data)
            entry.mode = 0o1777 if name in writable_dirs else 0o755
            entry.mtime = int(sources[name].stat().st_mtime) if name in sources else 0  # Bytecode records this time.
            archive.addfile(entry, io.BytesIO(data))
    return buffer.getvalue()
