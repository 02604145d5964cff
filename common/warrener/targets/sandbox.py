"""The sandbox in which a worker with the setting `sandbox` runs its users' code.

A sandbox starts empty. It gets the system's software, its project's staging roots, and the directories of its own
attempt. Bubblewrap follows links in the source of a mount, so no source may be below a directory that a job can write.
Bubblewrap itself runs outside, so it must never be started with a job's variables, such as `LD_PRELOAD`.
"""

from __future__ import annotations

import os
import re
import shutil
import site
import subprocess
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path
from urllib.parse import urlsplit

from warrener.config.config_file import (
    CONFIG_FILE,
    SECRET_SETTINGS,
    get_user_config_path,
    list_search_directories,
    load_configuration,
)
from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError
from warrener.files.local_access import LocalAccess, get_fixed_part

_OPTIONS = (
    "--unshare-user", "--unshare-pid", "--unshare-ipc", "--cap-drop", "ALL", "--new-session", "--die-with-parent",
    "--proc", "/proc", "--dev", "/dev",
)  # fmt: skip
_SYSTEM_PATHS = (
    "/usr", "/bin", "/sbin", "/lib", "/lib32", "/lib64", "/etc", "/opt", "/sys", "/nix/store", "/var/cache/fontconfig",
    "/var/lib/texmf", "/var/lib/sss/pipes/nss",
)  # fmt: skip
_DEVICE_PREFIXES = ("nvidia", "dri", "kfd", "dxg", "accel", "infiniband")
_HOME = "/run/home"
_TEMP_DIRS = {"tmp": "/tmp", "var-tmp": "/var/tmp", "home": _HOME}  # noqa: S108 - these are inside the sandbox
_JOB_VARIABLES = re.compile(r"PATH|LANG|MODULEPATH|MODULESHOME")
_INSTALLER_VARIABLES = re.compile(r"(PIP|UV|CONDA|SSL_CERT)_\w+|CONDARC|\w+_CA_BUNDLE|LD_LIBRARY_PATH|(?i:\w+_proxy)")
_CREDENTIAL_FILE_VARIABLES = re.compile(r"(WARRENER|AWS)_\w+_FILE|KUBECONFIG|DOCKER_CONFIG|CREDENTIALS_DIRECTORY")
_SEARCH_SCRIPT = """
find -H "$@" -type f -readable 2>/dev/null
grep -rlsF -D skip -f - /etc /proc/[0-9]*/environ /proc/[0-9]*/cmdline
exit 0
"""


class Sandbox:
    """Builds the sandboxes of one worker. The constructor and the methods block."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._access = LocalAccess.from_settings(settings)
        self._program = shutil.which("bwrap") or "/usr/bin/bwrap"
        python = (sys.prefix, sys.base_prefix, site.getusersitepackages(), str(Path(__file__).parents[1]))
        self._software = [*map(Path, (*_SYSTEM_PATHS, *python)), Path("/etc/resolv.conf").resolve()]
        variables = os.environ | load_configuration().variables
        private: tuple[Path | str, ...] = (
            *self._access.forbidden,
            "/etc/warrener",
            get_user_config_path().parent,
            *(directory / CONFIG_FILE for directory in list_search_directories(None)),
            *(Path.home() / name for name in (".ssh", ".aws", ".kube", ".docker", ".config", ".netrc")),
            *(path for name, path in variables.items() if path and _CREDENTIAL_FILE_VARIABLES.fullmatch(name)),
        )
        self._private = {Path(path).resolve() for path in private}

    def build_command(
        self, scratch: Path | None = None, readable: Iterable[Path] = (), writable: Iterable[Path] = ()
    ) -> list[str]:
        """Return Bubblewrap and its options for the current project. Further options and a command may follow.

        Args:
            scratch: Where to keep the temporary directories and the home directory. By default, they are in memory.
            readable: The directories of the site that the command may read, if they exist.
            writable: Those that it may also write.
        """
        roots = dict.fromkeys([*self._software, *self._access.list_roots()], "--ro-bind-try")
        roots |= dict.fromkeys(self._access.list_roots(writing=True), "--bind-try")
        mounts: dict[Path, list[Path | str]] = {
            path: [kind, root.resolve()] for root, kind in roots.items() for path in _list_names(root)
        }
        projects = {fixed.resolve() for root in self._access.readable if (fixed := get_fixed_part(root)) != root}
        hidden = [*filter(os.path.exists, self._private | projects)]
        for path, (_, source) in [*mounts.items()]:
            inner = {one for one in hidden if source in one.parents}
            for one in (one for one in inner if inner.isdisjoint(one.parents)):
                mounts[path / one.relative_to(source)] = ["--tmpfs"] if one.is_dir() else ["--ro-bind", os.devnull]
        for name, inside in _TEMP_DIRS.items():
            if scratch is not None:
                (scratch / name).mkdir(mode=0o700, parents=True, exist_ok=True)
            mounts[Path(inside)] = ["--tmpfs"] if scratch is None else ["--bind", scratch.absolute() / name]
        devices = [path for path in Path("/dev").iterdir() if path.name.startswith(_DEVICE_PREFIXES)]
        for kind, paths in (("--dev-bind-try", devices), ("--ro-bind-try", readable), ("--bind-try", writable)):
            mounts |= {name: [kind, name] for path in paths for name in _list_names(path)}
        options = (str(word) for path in sorted(mounts) for word in (*mounts[path], path))
        return [self._program, *_OPTIONS, *options, "--remount-ro", "/"]

    def select_env(self, *, is_installer: bool = False) -> dict[str, str]:
        """Return the variables that a command inherits. An installer also needs those that locate package indexes."""
        return {"PATH": os.defpath, "LANG": "C.UTF-8", "HOME": _HOME} | {
            name: value
            for name, value in os.environ.items()
            if _JOB_VARIABLES.fullmatch(name) or (is_installer and _INSTALLER_VARIABLES.fullmatch(name))
        }

    def wrap(self, argv: Sequence[str], **variables: str) -> list[str]:
        """Return a command that runs another one in a sandbox without an attempt, and passes on no other variables."""
        pairs = map("=".join, (self.select_env() | variables).items())
        return ["/usr/bin/env", "-i", *self.build_command(), "/usr/bin/env", *pairs, *argv]

    def verify(self) -> None:
        """Search a sandbox for the worker's credentials. Raise `InvalidSettingsError` unless it protects them."""
        if problem := self._find_conflict() or self._find_leak():
            raise InvalidSettingsError(f"WARRENER_SANDBOX is set, but {problem}")

    def _find_conflict(self) -> str:
        settings = self._settings
        roots = [root.resolve() for root in self._access.readable]
        if not settings.target_address.is_local:
            return f"the target {settings.target} starts jobs outside it; reach the cluster over SSH, or turn it off"
        for name in ("inherit_env", "trust_workflow_directories"):
            if getattr(settings, name):
                return f"WARRENER_{name.upper()} would give jobs what it hides; set that to false"
        self._access.validate_roots()
        used = {path.resolve() for path in (*self._private, *self._software, *map(Path, os.get_exec_path() + sys.path))}
        for root in map(Path.resolve, self._access.writable):
            inner = [path for path in used if path.is_relative_to(get_fixed_part(root))]
            if inner := inner or [path for path in roots if root in path.parents]:
                return (
                    f"jobs could replace {min(inner)}, on which the worker relies, through the staging root {root}; "
                    "separate the two, or make the root read-only with `ro:`"
                )
        return "" if os.getuid() else "jobs could read the system's private files as root; use an ordinary user"

    def _find_leak(self) -> str:
        if not os.access(self._program, os.X_OK):
            return "there is no bwrap on the PATH; install it, as in `apt install bubblewrap`. It needs Linux"
        values = (str(getattr(self._settings, name) or "") for name in SECRET_SETTINGS)
        secrets = [value for value in values if value and ("://" not in value or urlsplit(value).password)]
        private = [path for path in self._private if not any(path in one.parents for one in self._software)]
        command = self.wrap(["sh", "-c", _SEARCH_SCRIPT, "sh", *map(str, private)])
        done = subprocess.run(command, input="\n".join(secrets), capture_output=True, text=True, check=False)  # noqa: S603
        if done.returncode:
            return (
                f"this host cannot create a sandbox ({done.stderr.strip()}); allow unprivileged user namespaces, which "
                "containers, AppArmor and the sysctl user.max_user_namespaces can forbid"
            )
        found = done.stdout.partition("\n")[0]
        return found and f"a job could read the worker's credentials in {found}; move that file to /etc/warrener"


def _list_names(path: Path) -> set[Path]:
    """Return a path's real location, and the path itself unless the system's directories already have that link."""
    is_shown = any(str(parent) in _SYSTEM_PATHS for parent in path.parents)
    return {path.resolve()} if is_shown else {path.resolve(), path.absolute()}
