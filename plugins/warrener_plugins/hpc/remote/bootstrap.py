"""Packages the remote helper with all the modules that it needs, and starts it on the remote host.

Each version of the helper is uploaded once, and is stored in the target's directory under its digest. The host needs
only Python 3.11 or newer. Every module is verified at every start, because clusters purge old files from their scratch
disks.
"""

from __future__ import annotations

import io
import tarfile
from collections.abc import Mapping
from functools import cache
from hashlib import sha256
from importlib.util import find_spec
from pathlib import Path
from typing import NamedTuple

from warrener_plugins.hpc.remote.codec import HANDSHAKE_MARKER

_SHIPPED_MODULES = (
    "__init__.py",
    "core/__init__.py",
    "core/errors.py",
    "core/ids.py",
    "core/sizes.py",
    "environments/__init__.py",
    "environments/lifecycle.py",
    "fs/*.py",
    "maintenance/__init__.py",
    "maintenance/remote_cleanup_server.py",
    "maintenance/site_cleanup.py",
    "targets/*.py",
    "targets/batch/*.py",
    "targets/remote/__init__.py",
    "targets/remote/codec.py",
    "targets/remote/diagnostics.py",
    "targets/remote/file_cache.py",
    "targets/remote/rpc_server.py",
    "targets/remote/run_dir_server.py",
    "targets/remote/target_server.py",
)

BOOTSTRAP_SCRIPT = f"""
import hashlib, importlib, io, json, os, pathlib, sys, tarfile
asked, answer = sys.stdin.buffer, sys.stdout.buffer
def say(word):
    answer.write({HANDSHAKE_MARKER!r} + word + b"\\n"); answer.flush()
def is_whole(file, digest):
    return file.is_file() and hashlib.sha256(file.read_bytes()).hexdigest() == digest
said = json.loads(asked.readline().decode())
if sys.version_info < (3, 11):
    say(b"old %d.%d" % sys.version_info[:2]); sys.exit(1)
root = pathlib.Path(said["root"])
place = root / "bin" / said["digest"]
try:
    if said.get("is_there"):
        root.stat()
    wrong = [name for name, digest in said["modules"].items() if not is_whole(place / name, digest)]
    if wrong:
        say(b"send")
        packed = tarfile.open(fileobj=io.BytesIO(asked.read(int(asked.readline()))))
        for folder in (root, place):
            folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        for name in wrong:
            (place / name).parent.mkdir(parents=True, exist_ok=True)
            new = place / (".new-" + os.urandom(8).hex())
            try:
                new.write_bytes(packed.extractfile(name).read())
                new.replace(place / name)
            finally:
                new.unlink(missing_ok=True)
except OSError as error:
    say(b"broken " + str(error).encode()); sys.exit(1)
say(b"ready")
sys.path.insert(0, str(place))
importlib.import_module(said.get("program", "warrener_plugins.hpc.remote.target_server")).main(said)
"""
"""The script that the remote Python runs. It installs any missing or damaged modules, and then runs the helper.

It reads everything that was sent before it fails, because otherwise the sender would see a broken pipe instead of the
error message.
"""


class HelperArchive(NamedTuple):
    """The helper as a tar archive, with the archive's digest and the digest of each module by path."""

    tar: bytes
    digest: str
    modules: Mapping[str, str]


@cache
def build_helper_archive() -> HelperArchive:
    """Build the archive of the helper's modules."""
    buffer, modules = io.BytesIO(), {}
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        warrener_dir, structlog_dir = _find_package_dir("warrener"), _find_package_dir("structlog")
        files = [(warrener_dir, path) for pattern in _SHIPPED_MODULES for path in sorted(warrener_dir.glob(pattern))]
        files += [(structlog_dir, path) for path in sorted(structlog_dir.glob("*.py"))]
        for root, path in files:
            data = path.read_bytes()
            entry = tarfile.TarInfo(str(path.relative_to(root.parent)))
            entry.size, entry.mode = len(data), 0o600
            tar.addfile(entry, io.BytesIO(data))
            modules[entry.name] = sha256(data).hexdigest()
    return HelperArchive(buffer.getvalue(), sha256(buffer.getvalue()).hexdigest()[:32], modules)


def _find_package_dir(package: str) -> Path:
    spec = find_spec(package)
    assert spec is not None
    assert spec.origin is not None
    return Path(spec.origin).parent
