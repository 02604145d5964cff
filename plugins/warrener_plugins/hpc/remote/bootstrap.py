"""Packages the remote helper with all the modules that it needs, and starts it on the remote host.

Each version of the helper is uploaded once, and is stored in the target's directory under its digest. The host needs
only Python 3.11 or newer. Every module is verified at every start, because clusters purge old files from their scratch
disks.
"""

from __future__ import annotations

import gzip
import io
import tarfile
from collections.abc import Mapping
from functools import cache
from hashlib import sha256
from importlib.util import find_spec
from pathlib import Path
from typing import NamedTuple

from warrener_plugins.hpc.remote.codec import HANDSHAKE_MARKER

_SHIPPED_MODULES = {
    "structlog": ("*.py",),
    "warrener": (
        "__init__.py",
        "core/__init__.py",
        "core/closeable.py",
        "core/concurrency.py",
        "core/errors.py",
        "core/doctor_findings.py",
        "core/shared_lookups.py",
        "core/shell_and_paths.py",
        "core/system/*.py",
        "formats/__init__.py",
        "formats/names.py",
        "formats/redaction.py",
        "formats/sizes.py",
        "formats/text.py",
        "model/__init__.py",
        "model/ids.py",
        "model/pilots.py",
        "targets/environments/__init__.py",
        "targets/environments/agent.py",
        "targets/environments/images.py",
        "targets/environments/lifecycle.py",
        "files/*.py",
        "fs/*.py",
        "maintenance/__init__.py",
        "maintenance/site_cleanup.py",
        "runner/*.py",
        "sdk/__init__.py",
        "sdk/credentials.py",
        "sdk/encoding.py",
        "sdk/watching/__init__.py",
        "sdk/watching/path_marks.py",
        "targets/*.py",
        "workflows/__init__.py",
        "workflows/command_words.py",
        "workflows/job_inputs.py",
        "workflows/listed_files.py",
        "workflows/script_names.py",
        "workflows/script_uses.py",
    ),
    "warrener_plugins": (
        "__init__.py",
        "hpc/__init__.py",
        "hpc/batch/*.py",
        "hpc/remote/__init__.py",
        "hpc/remote/*_server.py",
        "hpc/remote/codec.py",
        "hpc/remote/diagnostics.py",
    ),
}
"""The files of each package that are sent to the host. The helpers may import only these and the standard library."""

BOOTSTRAP_SCRIPT = f"""
import hashlib, importlib, io, json, os, pathlib, sys, tarfile
stdin, stdout = sys.stdin.buffer, sys.stdout.buffer
def send_status(status):
    stdout.write({HANDSHAKE_MARKER!r} + status + b"\\n"); stdout.flush()
def is_intact(file, digest):
    return file.is_file() and hashlib.sha256(file.read_bytes()).hexdigest() == digest
options = json.loads(stdin.readline().decode())
if sys.version_info < (3, 11):
    send_status(b"unsupported-python %d.%d" % sys.version_info[:2]); sys.exit(1)
options["root"] = os.path.abspath(os.path.expanduser(options["root"]))
root = pathlib.Path(options["root"])
install_dir = root / "bin" / options["digest"]
try:
    if options.get("root_must_exist"):
        root.stat()
    missing = [name for name, digest in options["modules"].items() if not is_intact(install_dir / name, digest)]
    if missing:
        send_status(b"send-archive")
        archive = tarfile.open(fileobj=io.BytesIO(stdin.read(int(stdin.readline()))))
        for directory in (root, install_dir):
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        for name in missing:
            (install_dir / name).parent.mkdir(parents=True, exist_ok=True)
            temp_file = install_dir / (".new-" + os.urandom(8).hex())
            try:
                temp_file.write_bytes(archive.extractfile(name).read())
                temp_file.replace(install_dir / name)
            finally:
                temp_file.unlink(missing_ok=True)
except OSError as error:
    send_status(b"error " + str(error).encode()); sys.exit(1)
send_status(b"ready")
sys.path.insert(0, str(install_dir))
importlib.import_module(options.get("module", "warrener_plugins.hpc.remote.target_server")).main(options)
"""
"""The script that the remote Python runs. It installs any missing or damaged modules, and then runs the helper.

It reads everything that was sent before it fails, because otherwise the sender would see a broken pipe instead of the
error message.
"""


class RemoteHelperArchive(NamedTuple):
    """The code to upload to an SSH host, as a tar.gz archive, with its digest and the digest of each module by path."""

    tar: bytes
    digest: str
    modules: Mapping[str, str]


@cache
def build_helper_archive() -> RemoteHelperArchive:
    """Build the tar archive of the Python modules that the helper process on an SSH host needs."""
    buffer = io.BytesIO()
    modules = {}
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for package, patterns in _SHIPPED_MODULES.items():
            root = _find_package_dir(package)
            for path in sorted(path for pattern in patterns for path in root.glob(pattern)):
                data = path.read_bytes()
                entry = tarfile.TarInfo(str(path.relative_to(root.parent)))
                entry.size = len(data)
                entry.mode = 0o600
                tar.addfile(entry, io.BytesIO(data))
                modules[entry.name] = sha256(data).hexdigest()
    return RemoteHelperArchive(gzip.compress(buffer.getvalue(), 4), sha256(buffer.getvalue()).hexdigest()[:32], modules)


def _find_package_dir(package: str) -> Path:
    spec = find_spec(package)
    assert spec is not None
    assert spec.origin is not None
    return Path(spec.origin).parent
