"""Builds virtual environments with uv, or with pip on a host that has no uv.

A host needs only a Python. The worker sends its own copy of pip, which runs from a zip file on any platform, because
many hosts have neither pip nor `ensurepip`. Both installers use the package indexes of the host's pip configuration.
"""

from __future__ import annotations

import asyncio
import io
import json
import re
import shlex
import tomllib
from base64 import b64decode
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cache, partial
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Literal, NamedTuple, Self
from urllib.parse import unquote

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.targets.environments.base import (
    ACTIVATION_SCRIPT,
    EnvironmentBuilder,
    EnvironmentBuildPlan,
    EnvironmentRequest,
)
from warrener.targets.environments.brought_wheels import list_accepted_minors, locate_requirements, read_required_python
from warrener.targets.environments.host import EnvironmentBuildContext, EnvironmentHost
from warrener.workflows.spec.software import is_pylock

if TYPE_CHECKING:
    from warrener.config.settings import SiteSettings

_REQUIREMENT_PATTERN = re.compile(
    r"""
    [A-Za-z0-9][A-Za-z0-9._-]*+(?<![._-]) (?:\s*+\[[\w.,\s-]*+\])?      # a name, and its extras
    (?:\s*+@\s*+\S.*+
      | \s*+\(? (?:\s*+(?:[<>=!~]=|===|[<>])\s*+[\w.*+!-]++\s*+,?)* \)?  # a URL, or versions
    ) \s*+(?:;.++)?                                                   # an environment marker
    """,
    re.VERBOSE | re.ASCII,
)
_PIP_OPTION_PATTERN = re.compile(r"[\x00-\x08\n-\x1f\x85\u2028\u2029]|\s-|\\\Z")
"""Matches what pip could read as an option in a requirements file: a new line, a dash or a line continuation."""
_EXCLUDED_ENV_PREFIXES = ("WARRENER_", "PYTHON", "VIRTUAL_ENV", "CONDA", "__PYVENV")
"""Prefixes of the variables that are hidden from installers.

Building a source distribution runs third-party code, which must not see the broker password.
"""

_EXCLUDED_ENV_VARS = frozenset(
    {
        "PIP_PREFIX",
        "PIP_REQUIRE_VIRTUALENV",
        "PIP_ROOT",
        "PIP_TARGET",
        "PIP_USER",
        "UV_PROJECT_ENVIRONMENT",
        "UV_PYTHON",
        "UV_SYSTEM_PYTHON",
    }
)


def build_installer_env(environ: Mapping[str, str]) -> dict[str, str | None]:
    """Return the environment variables for the installer, with `None` for those that it must not see."""
    clean = {
        name: None if name.startswith(_EXCLUDED_ENV_PREFIXES) or name in _EXCLUDED_ENV_VARS else value
        for name, value in environ.items()
    }
    defaults = {
        "UV_SYSTEM_CERTS": "1",  # For networks with a private certificate authority. pip does this by default.
        "UV_LINK_MODE": "copy",  # A job that edits its packages must not modify the shared uv cache.
        "UV_NO_PROGRESS": "1",
        "PIP_DISABLE_PIP_VERSION_CHECK": "1",
        "PIP_PROGRESS_BAR": "off",
        "PIP_ROOT_USER_ACTION": "ignore",
    }
    forced = {
        "UV_PYTHON_DOWNLOADS": "never",
        "PIP_NO_INPUT": "1",
        "PYTHONUNBUFFERED": "1",
        "PYTHONNOUSERSITE": "1",
    }
    return {**defaults, **clean, **forced}


InstallerChoice = Literal["auto", "uv", "pip"]

_PROBE_TIMEOUT_S = 60.0
_PROBE_SCRIPT = """
import json, os, platform, sys, sysconfig
version = platform.python_version() + ("t" if sysconfig.get_config_var("Py_GIL_DISABLED") else "")
print(json.dumps([os.path.realpath(sys.executable), version, sys.implementation.name, sysconfig.get_platform()]))
"""
_LIST_SCRIPT = """
import hashlib, importlib.metadata, os, re, sys
for dist in importlib.metadata.distributions():
    line = re.sub(r"[-_.]+", "-", dist.metadata["Name"] or "").lower() + "==" + dist.version
    if (sys.argv[1:] or dist.read_text("direct_url.json")) and (dist.read_text("INSTALLER") or "").strip() != "conda":
        # The version does not identify a package that comes from a URL, a repository or a local directory.
        files = sorted((str(file), hashlib.sha256(file.read_binary()).hexdigest()) for file in dist.files or ()
                       if not file.parts[0].endswith((".dist-info", "..")) and file.suffix != ".pyc"
                       and os.path.isfile(file.locate()))
        line += " (" + hashlib.sha256(repr(files).encode()).hexdigest()[:12] + ")"
    print(line)
"""
_LOCAL_PATH_PATTERN = re.compile(
    r"""
      (?<![\w+]) file: (?://[\w.-]*+)? (?P<url> [/$] [^\s"'\#]*+ )
    | (?: ^ | (?<![^\w\s\]]) @ | ^[^\S\n]*+ (?:-f|--find-links) =? ) [ \t]*+ (?P<path> [/$] [^\s;\[]*+ )
    | \bpath \s*+ = \s*+ ["'] (?P<locked> / [^"']*+ )      # in a pylock.toml
    """,
    re.VERBOSE | re.MULTILINE,
)
_HASH_SCRIPT = """
import hashlib, json, os, sys
def hash_file(path):
    digest = hashlib.sha256()
    with open(path, "rb") as file:
        for block in iter(lambda: file.read(1 << 20), b""):
            digest.update(block)
    return digest.hexdigest()
def list_files(root):
    if not {"pyproject.toml", "setup.py"} & set(os.listdir(root)):  # Installers search only its top level.
        yield from (os.path.join(root, name) for name in os.listdir(root) if name.endswith((".whl", ".tar.gz", ".zip")))
        return
    for parent, directories, names in os.walk(root, followlinks=True):
        # Building a package writes to these directories.
        ignored = ("__pycache__", "build", "dist") if parent == root else ("__pycache__",)
        directories[:] = [name for name in directories
                          if name not in ignored and name[0] != "." and not name.endswith(".egg-info")]
        yield from (os.path.join(parent, name) for name in names)
found = []
for path in map(os.path.expandvars, sys.argv[1:]):
    if os.path.isfile(path):
        found.append(hash_file(path))
    elif os.path.isdir(path):
        readable = (file for file in list_files(path) if os.path.isfile(file) and os.access(file, os.R_OK))
        files = sorted((os.path.relpath(file, path), hash_file(file)) for file in readable)
        found.append(hashlib.sha256(json.dumps(files).encode()).hexdigest())
print(json.dumps(found))
"""
_ADVICE = "Check the names and versions in `pip`, and that they exist for this host's Python and platform."


class _Python(NamedTuple):
    executable: str
    version: str
    implementation: str
    platform: str

    @property
    def suffix(self) -> str:
        """`t` for a free-threaded build, whose `version` ends with it."""
        return "t" if self.version.endswith("t") else ""


class PipBuilder(EnvironmentBuilder):
    """Builds Python virtual environments. With the installer `auto`, it uses uv on the hosts that have it."""

    def __init__(self, installer: InstallerChoice = "auto") -> None:
        self._installer = installer

    @classmethod
    def from_settings(cls, settings: SiteSettings) -> Self:
        return cls(settings.venv_installer)

    @classmethod
    def validate_requirement(cls, requirement: str) -> None:
        if not requirement or requirement.startswith("-") or _PIP_OPTION_PATTERN.search(requirement):
            raise ValueError(
                f"{requirement[:80]!r} is not a requirement such as numpy==2.1.3; options do not belong here"
            )
        if not _REQUIREMENT_PATTERN.fullmatch(requirement):
            raise ValueError(f"{requirement[:80]!r} is not a requirement such as numpy==2.1.3")

    async def plan(self, request: EnvironmentRequest, host: EnvironmentHost) -> EnvironmentBuildPlan:
        python = await _find_python(request, host)
        # Packages that are built from source link against the libraries of the loaded modules.
        local = await hash_local_packages(request, host)
        platform = json.dumps([python, host.platform, host.environ.get("LOADEDMODULES", ""), *local])
        details = {"site_packages": f"lib/python{python.version.rpartition('.')[0]}{python.suffix}/site-packages"}
        return EnvironmentBuildPlan(platform, partial(self._install, request, python), "bin/python", details)

    def pin(self, request: EnvironmentRequest, packages: Sequence[str]) -> EnvironmentRequest:
        if "--hash" in request.text or is_pylock(request.text):
            return request
        return replace(request, constraints="".join(f"{one.split()[0]}\n" for one in packages if "==" in one))

    async def _install(self, request: EnvironmentRequest, python: _Python, build: EnvironmentBuildContext) -> list[str]:
        host = build.host
        directory = str(build.directory)
        tool = "uv" if await self._find_uv(host) else "pip"
        host.log("stdout", f"building {build.directory.name} for Python {python.version} with {tool}\n")
        await build.run([python.executable, "-I", "-m", "venv", "--without-pip", directory])
        await build.write_file(ACTIVATION_SCRIPT, f"export VIRTUAL_ENV={shlex.quote(directory)}\n")
        await self.install_packages(request, build)
        interpreter = f"{python.implementation} {python.version} ({python.platform})"
        return [interpreter, *await list_python_packages(request, build)]

    async def install_packages(self, request: EnvironmentRequest, build: EnvironmentBuildContext) -> None:
        """Install the requested packages into an environment that has `bin/python` and an activation script.

        Raises:
            TaskFailedError: If the installer fails. The cause is `ENV`.
        """
        wheels = {name: await build.write_file(name, b64decode(content)) for name, content in request.wheels.items()}
        locked = _list_locked_wheels(request.text) if wheels else {}
        if text := "\n".join((*request.requirements, request.text)).strip():
            name = "pylock.toml" if is_pylock(text) else "requirements.txt"
            options = ["--requirement", await build.write_file(name, text + "\n")]
            options += ["--require-hashes"] if "--hash=" in text else []
            if request.constraints:
                options += ["--constraint", await build.write_file("constraints.txt", request.constraints)]
            brought = locate_requirements(text, request.python)
            if not build.host.is_remote and is_pylock(text) and brought.exists():
                options = [
                    "--no-index",
                    "--no-deps",
                    "--find-links",
                    str(brought.parent),
                    "--requirement",
                    str(brought),
                    *(f"{wheels[name]}{marker}" for name, marker in locked.items() if name in wheels),
                ]
            await self._run_installer(request, build, options)
        if own := [path for name, path in wheels.items() if name not in locked]:
            await self._run_installer(request, build, ["--no-deps", *own])

    async def _run_installer(
        self, request: EnvironmentRequest, build: EnvironmentBuildContext, options: list[str]
    ) -> None:
        python = str(build.directory / "bin/python")
        if uv := await self._find_uv(build.host):
            # Compile bytecode now, because many jobs start at the same time and may not write to the environment.
            installer = ["-c", _read_uv_launcher(), uv, "pip", "install", "--python", python, "--compile-bytecode"]
        else:
            archive = await build.write_file(".pip.zip", await asyncio.to_thread(_build_pip_archive))
            installer = [f"{archive}/pip", "install", "--no-warn-script-location"]
        if _list_local_paths(request):  # The installers' caches do not notice every change to a local package.
            options.append("--refresh" if uv else "--no-cache-dir")
        # A package that is built from source may need the compilers of a conda environment.
        activated = ["bash", "-c", f'. ./{ACTIVATION_SCRIPT}; exec "$@"', "bash", python, "-I", "-u"]
        environ = build_installer_env(build.host.environ)
        await build.run([*activated, *installer, *options], environ, advice=_ADVICE, tool="uv" if uv else "pip")

    async def _find_uv(self, host: EnvironmentHost) -> str | None:
        if self._installer == "pip":
            return None
        if not host.is_remote:
            with suppress(ImportError, FileNotFoundError):
                from uv import find_uv_bin

                return str(find_uv_bin())
        if (found := await host.which("uv")) is None and self._installer == "uv":
            message = "WARRENER_VENV_INSTALLER is uv, but the host has no uv; install it, or change the setting to auto"
            raise TaskFailedError(FailureCause.ENV, message)
        return found


def _list_locked_wheels(text: str) -> dict[str, str]:
    """Return the paths of the archives in a `pylock.toml`, each with its marker as the end of a requirement."""
    packages = tomllib.loads(text).get("packages", ()) if is_pylock(text) else ()
    local = (package for package in packages if "path" in package.get("archive", {}))
    return {one["archive"]["path"]: f" ; {one['marker']}" if "marker" in one else "" for one in local}


def _list_local_paths(request: EnvironmentRequest) -> list[str]:
    found = _LOCAL_PATH_PATTERN.finditer("\n".join((*request.requirements, request.text, request.constraints)))
    return sorted({one["path"] or one["locked"] or unquote(one["url"].rstrip(";")) for one in found})


async def hash_local_packages(request: EnvironmentRequest, host: EnvironmentHost) -> list[str]:
    """Hash the files and directories on the host that a request names. The installer reports those that are missing."""
    if not (paths := _list_local_paths(request)):
        return []
    result = await host.run([host.python, "-I", "-S", "-c", _HASH_SCRIPT, *paths], tool="reading the local packages")
    return list(json.loads(result.stdout.splitlines()[-1]))


async def list_python_packages(request: EnvironmentRequest, build: EnvironmentBuildContext) -> list[str]:
    """Return the Python packages in an environment, as `name==version`.

    A digest of the installed files follows if the package may have come from a URL or a local path.
    """
    options = ["--hash-all"] if _list_local_paths(request) else []
    listing = await build.host.run([str(build.directory / "bin/python"), "-I", "-c", _LIST_SCRIPT, *options])
    return sorted({*listing.stdout.splitlines()})


async def _find_python(request: EnvironmentRequest, host: EnvironmentHost) -> _Python:
    """Find the requested Python, such as `3.11` or `3.14t`, or else the host's default. None is ever downloaded.

    If a lock file does not accept the default, the newest one that it accepts takes its place.
    """
    version = request.python or ""
    suffix = "t" if version.endswith("t") else ""
    numbers = version.removesuffix("t").split(".") if version else []
    required = read_required_python(request.text)
    names = [f"python{'.'.join(numbers[:length])}{suffix}" for length in range(len(numbers), 0, -1)]
    accepted = [f"3.{minor}" for minor in list_accepted_minors(required)] if required else []
    others = [] if "." in version else [f"python{one}" for one in accepted]
    for name in (*names, host.python, *others):
        if name in others and await host.which(name) is None:
            continue
        with suppress(TimeoutError):  # The shims of Python version managers sometimes fail or hang.
            probe = host.run([name, "-I", "-S", "-c", _PROBE_SCRIPT], check=not (version or required))
            result = await asyncio.wait_for(probe, _PROBE_TIMEOUT_S)
            if result.code == 0:
                found = _Python(*json.loads(result.stdout.splitlines()[-1]))
                release = found.version.rstrip("t+")
                if (
                    release.split(".")[: len(numbers)] == numbers
                    and suffix in ("", found.suffix)
                    and release in required
                ):
                    return found
    wanted = version or (accepted[-1] if accepted else "3")
    condition = f" that meets the lock file's requires-python, {required}" if required else ""
    package = f"python-freethreading={wanted[:-1]}" if suffix else f"python={wanted}"
    raise TaskFailedError(
        FailureCause.ENV,
        f"there is no Python {version or '3'} on this host{condition}: install python{wanted}, load it with `modules`, "
        f"or get it with `conda: [{package}]`, beside which a uv project needs `pip: uv.lock`",
    )


def _read_uv_launcher() -> str:
    return Path(__file__).with_name("pip_config.py").read_text(encoding="utf-8")


@cache
def _build_pip_archive() -> bytes:
    """Return the worker's copy of pip as a zip file."""
    import zipfile

    spec = find_spec("pip")
    buffer = io.BytesIO()
    assert spec is not None
    assert spec.origin is not None
    root = Path(spec.origin).parent
    with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED, strict_timestamps=False) as archive:
        for path in sorted(root.rglob("*")):
            if path.is_file() and path.suffix not in (".pyc", ".exe"):
                archive.write(path, path.relative_to(root.parent))
    return buffer.getvalue()
