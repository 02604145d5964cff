"""Identifies this installation of Warrener, and puts the same one on an SSH host.

The host needs only a Python. The client downloads the dependencies' wheels for the host's platform, and sends them
unpacked, together with its own copy of Warrener. So it does not matter whether the host can reach a package index.
"""

from __future__ import annotations

import hashlib
import io
import json
import os
import subprocess
import sys
import tarfile
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache
from importlib import metadata
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any, NamedTuple

from warrener.client.remote.protocol import GREETING, AgentUnavailableError, read_greeting
from warrener.client.transfer_progress import TransferProgress
from warrener.core.errors import InvalidSettingsError
from warrener.formats.sizes import format_size
from warrener.fs.cancellation import raise_if_cancelled
from warrener.fs.threads import run_in_thread

if TYPE_CHECKING:
    from warrener.ssh.startup import RemotePython

INSTALLATIONS_DIR = "~/.local/share/warrener"
"""The directory on the host with a virtual environment for each installation. It is renamed there when complete."""
PYTHON_VERSIONS = range(11, 16)
"""The minor versions of Python 3 that Warrener supports."""
_PACKAGES = ("warrener", "warrener_services", "warrener_plugins")
_EXTRAS = {"conda": "rattler", "s3": "obstore"}
"""The extras that a project's server may need, each with a module that shows whether the client has it."""
_GLIBC_MINORS = (17, 28, *range(31, 41))
"""The versions of glibc 2 that uv knows as platforms."""
_SEND_BYTES = 1024 * 1024

DESCRIBE_HOST_SCRIPT = """
import json, platform, sys
host = [list(sys.version_info[:2]), sys.platform, platform.machine(), list(platform.libc_ver())]
"""
"""Sets `host` to the fields of a `HostPlatform`. It works with any Python 3."""

_INSTALL_SCRIPT = """
import os, shutil, sys, sysconfig, tarfile, tempfile, venv
final = os.path.expanduser(directory)
new = None
try:
    os.makedirs(os.path.dirname(final), 0o700, exist_ok=True)
    new = tempfile.mkdtemp(prefix=".new-", dir=os.path.dirname(final))
    venv.create(new, symlinks=True)
    places = {"bin": new + "/bin", "lib": sysconfig.get_path("purelib", "venv", {"base": new})}
    for member in (archive := tarfile.open(fileobj=sys.stdin.buffer, mode="r|gz")):
        place, _, name = member.name.partition("/")
        path = os.path.join(places[place], name)
        os.makedirs(os.path.dirname(path), exist_ok=True)
        with open(path, "wb") as file:
            if member.name == "bin/warrener":
                file.write(b"#!" + os.fsencode(final) + b"/bin/python\\n")
            shutil.copyfileobj(archive.extractfile(member), file)
        os.chmod(path, member.mode)
    os.stat(new + "/bin/warrener")  # This is the last member.
    if not os.path.exists(final + "/bin/python"):  # Another command may have been faster.
        shutil.rmtree(final, ignore_errors=True)  # Its Python has been removed.
        os.rename(new, final)
    link = os.path.expanduser("~/.local/bin/warrener")
    os.makedirs(os.path.dirname(link), exist_ok=True)
    if os.path.islink(link) and os.readlink(link).startswith(os.path.dirname(final)):
        os.unlink(link)
    if not os.path.lexists(link):
        os.symlink(final + "/bin/warrener", link)
    problem = ""
except OSError as error:
    problem = error.strerror or str(error)
finally:
    if new:
        shutil.rmtree(new, ignore_errors=True)
sys.stdout.buffer.write(greeting + problem.encode() + b"\\n")
"""
_COMMAND_SCRIPT = b"from warrener_services.cli.launch.entry_point import main\n\nmain()\n"


class HostPlatform(NamedTuple):
    """What decides which wheels a host can use. The fields have the values of the modules `sys` and `platform`."""

    python: list[int]
    system: str
    machine: str
    libc: list[str]

    @property
    def python_version(self) -> str:
        return ".".join(map(str, self.python))

    @property
    def uv_name(self) -> str:
        """The name of the platform for uv."""
        machine = "aarch64" if self.machine == "arm64" else self.machine
        if self.system == "darwin":
            return f"{machine}-apple-darwin"
        if self.libc[0] != "glibc":
            return f"{machine}-unknown-linux-musl"
        minor = int(self.libc[1].split(".")[1])
        return f"{machine}-manylinux_2_{max((known for known in _GLIBC_MINORS if known <= minor), default=minor)}"


@cache
def get_installation_name() -> str:
    """Return the version with a digest of the code and the extras, because two checkouts of one version may differ."""
    digest = hashlib.sha256(repr(_list_extras()).encode())
    for name, path in _iter_own_files():
        digest.update(name.encode() + b"\0" + path.read_bytes())
    return f"{metadata.version('warrener')}-{digest.hexdigest()[:12]}"


def _list_extras() -> list[str]:
    return [extra for extra, module in _EXTRAS.items() if find_spec(module) is not None]


def _iter_own_files() -> Iterator[tuple[str, Path]]:
    for package in _PACKAGES:
        spec = find_spec(package)
        assert spec is not None and spec.origin is not None  # noqa: PT018
        yield from _iter_files(Path(spec.origin).parent, package)


def _iter_files(directory: Path, name: str) -> Iterator[tuple[str, Path]]:
    """Yield the files below a directory, other than bytecode, with their paths if the directory had a name."""
    for entry in sorted(os.scandir(directory), key=lambda entry: entry.name):
        if entry.is_file():
            yield f"{name}/{entry.name}", Path(entry.path)
        elif entry.name != "__pycache__":
            yield from _iter_files(Path(entry.path), f"{name}/{entry.name}")


async def install(python: RemotePython, platform: HostPlatform, notify: Callable[[str], None]) -> None:
    """Install this version of Warrener on a host, below `INSTALLATIONS_DIR`.

    Raises:
        InvalidSettingsError: If the host has no suitable Python or no space, or the wheels cannot be downloaded.
        UnavailableError: If the connection fails.
    """
    host = python.host[0]
    if platform.python[1] not in PYTHON_VERSIONS:
        raise InvalidSettingsError(
            f"{host} has Python {platform.python_version}, but Warrener needs one from 3.{PYTHON_VERSIONS[0]} to "
            f"3.{PYTHON_VERSIONS[-1]}. Name it with the setting `target_python`, or load it with "
            '`target_init = ["module load python"]`'
        )
    directory = f"{INSTALLATIONS_DIR}/{get_installation_name()}"
    notify(f"Installing Warrener in {directory} on {host}. This is needed once for each version.")
    with TemporaryDirectory(prefix="warrener-installation-") as scratch:
        archive = Path(scratch, "installation.tar.gz")
        notify(f"Downloading its dependencies for Python {platform.python_version} on {platform.uv_name}.")
        await run_in_thread(_download_dependencies, platform, Path(scratch, "packages"))
        unpacked_bytes = await run_in_thread(_write_archive, Path(scratch, "packages"), archive)
        script = f"directory = {directory!r}\ngreeting = {GREETING!r}\n{_INSTALL_SCRIPT}"
        async with await python.start(script) as session:
            with suppress(ConnectionError):  # The reply says why the script has stopped reading.
                for part in _read_with_progress(archive, notify):
                    session.write(part)
                    await session.drain()
                session.write_eof()
            problem = await read_greeting(session.stdout)
            if problem is None:
                raise python.explain_exit(await session.wait(), session.error_output, AgentUnavailableError)
    if problem:
        raise InvalidSettingsError(
            f"Warrener cannot be installed in {INSTALLATIONS_DIR} on {host}: {problem}. It needs "
            f"{format_size(unpacked_bytes)}; free that much, or make the directory a symbolic link to another disk"
        )


def _read_with_progress(path: Path, notify: Callable[[str], None]) -> Iterator[bytes]:
    progress = TransferProgress("Uploading", [path.stat().st_size], 0, notify)
    with path.open("rb") as file:
        while part := file.read(_SEND_BYTES):
            yield part
            progress.add(len(part))


def _download_dependencies(platform: HostPlatform, target: Path) -> None:
    """Unpack the wheels for a platform into a directory, in the versions that the client has if they exist there."""
    from uv import find_uv_bin

    requirements = []
    for requirement in metadata.requires("warrener") or ():
        package, _, marker = requirement.partition("; extra == ")
        if "extra == " not in package and marker.strip("'\"") in ("", *_list_extras()):
            requirements.append(package)
    constraints = target.with_name("constraints.txt")
    constraints.write_text("".join(f"{one.name}=={one.version}\n" for one in metadata.distributions() if one.name))
    command = [find_uv_bin(), "pip", "install", "--python", sys.executable, "--target", str(target), *requirements]
    command += ["--python-version", platform.python_version, "--python-platform", platform.uv_name]
    command += ["--only-binary", ":all:", "--link-mode", "copy", "--quiet"]
    variables = {"UV_SYSTEM_CERTS": "1", **os.environ}
    for options in (["--constraint", str(constraints)], []):
        result = subprocess.run(  # noqa: S603 - the uv that comes with Warrener
            [*command, *options], cwd=target.parent, env=variables, capture_output=True, text=True, check=False
        )
        if result.returncode == 0:
            return
        raise_if_cancelled()
    raise InvalidSettingsError(
        f"cannot download Warrener's dependencies for {platform.uv_name}; this machine needs a package index for that, "
        f"which UV_DEFAULT_INDEX can name. uv says: {result.stderr.strip()}"
    )


def _write_archive(packages: Path, path: Path) -> int:
    """Write the files for `bin` and for `site-packages`, which is `lib` here. Return their size in bytes."""
    own = metadata.distribution("warrener")
    with tarfile.open(path, "w:gz", compresslevel=1, dereference=True) as archive:

        def add_bytes(name: str, content: bytes, mode: int = 0o644) -> None:
            member = tarfile.TarInfo(name)
            member.size = len(content)
            member.mode = mode
            archive.addfile(member, io.BytesIO(content))

        for name, file in _iter_files(packages, "lib"):
            raise_if_cancelled()
            if not name.startswith("lib/bin/"):
                archive.add(file, name)
            elif file.name == "uv":  # The other programs are scripts for the client's Python.
                archive.add(file, "bin/uv")
        for name, file in _iter_own_files():
            archive.add(file, f"lib/{name}")
        for name in ("METADATA", "entry_points.txt"):
            add_bytes(f"lib/warrener-{own.version}.dist-info/{name}", (own.read_text(name) or "").encode())
        add_bytes("bin/warrener", _COMMAND_SCRIPT, 0o755)
        return sum(member.size for member in archive.getmembers())


def parse_platform(text: str) -> HostPlatform:
    """Return the platform that `DESCRIBE_HOST_SCRIPT` has found, given as JSON."""
    fields: list[Any] = json.loads(text)
    return HostPlatform(*fields)
