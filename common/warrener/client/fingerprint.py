"""Summarizes what a server inherits from the command that starts it, so that later commands can tell if it is stale.

The server runs tools such as ssh, sbatch and pip, which may read any variable. All variables therefore count, except
those that are known to describe only a shell or a terminal. A needless difference merely costs a restart.
"""

from __future__ import annotations

import hashlib
import os
import re
import site
import stat
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path

from warrener.core.shared_lookups import share
from warrener.core.system.process_settings import read_process_context

_IGNORED_VARIABLES = re.compile(
    r"_|PWD|OLDPWD|SHLVL|COLUMNS|LINES|WINDOWID|TERM(_\w+)?|TMUX_PANE|\w+_TTY|SSH_CLIENT|SSH_CONNECTION|XDG_SESSION_ID"
    r"|ATUIN_\w+|STARSHIP_\w+|WARRENER_PROFILE"
    # Terminal emulators and multiplexers give each tab or pane an ID of its own.
    r"|(ALACRITTY|GNOME_TERMINAL|ITERM|KITTY|KONSOLE|TERMINATOR|TILIX|WEZTERM|ZELLIJ)_\w+"
    r"|SHELL_SESSION_ID|STY|TERMCAP|TMUX|VSCODE_IPC_HOOK_CLI|WINDOW|WT_SESSION"
)
_FILE_VARIABLES = ("WARRENER_", "AWS_", "SSL_CERT_FILE")
"""The prefixes of the variables that may name a file which the gateway reads only once."""
_CREDENTIAL_FILES = (".aws/config", ".aws/credentials")
_PACKAGES = ("warrener", "warrener_services", "warrener_plugins")


def compute_fingerprint(environment: Mapping[str, str], *arguments: object) -> str:
    """Return a digest of everything that would shape a server which this process starts with these arguments.

    Its part before the colon covers only what matters to a command that reads: software, settings and credentials.
    """
    variables = list_relevant_variables(environment)
    files = [value for name, value in variables if name.startswith(_FILE_VARIABLES)]
    files += [f"{environment.get('HOME')}/{name}" for name in _CREDENTIAL_FILES]
    versions = [*map(_get_file_version, files), *share("installation", list_installation_times)]
    settings = [item for item in variables if item[0].startswith((*_FILE_VARIABLES, "SSH_AUTH_SOCK"))]
    parts = (sys.executable, arguments, settings, versions), (variables, read_process_context())
    return ":".join(hashlib.sha256(ascii(part).encode()).hexdigest()[:32] for part in parts)


def list_relevant_variables(environment: Mapping[str, str]) -> list[tuple[str, str]]:
    """Return the sorted variables, without those that describe only a shell or a terminal."""
    return sorted(item for item in environment.items() if not _IGNORED_VARIABLES.fullmatch(item[0]))


def list_installation_times() -> list[int]:
    """Return timestamps that change when a package is installed or removed, or a checkout of Warrener is edited."""
    times = []
    directories = [*map(Path, (*site.getsitepackages(), site.getusersitepackages()))]
    for directory in directories:
        with suppress(OSError):
            times.append(directory.stat().st_mtime_ns)
    packages = [Path(spec.origin).parent for spec in map(find_spec, _PACKAGES) if spec and spec.origin]
    checkouts = [str(package) for package in packages if package.parent not in directories]
    return [*times, *(max(_iter_module_times(checkout), default=0) for checkout in checkouts)]


def _iter_module_times(directory: str) -> Iterator[int]:
    with suppress(OSError), os.scandir(directory) as entries:
        for entry in entries:
            if entry.name.endswith(".py"):
                yield entry.stat().st_ctime_ns
            elif entry.name != "__pycache__" and entry.is_dir():
                yield from _iter_module_times(entry.path)


def _get_file_version(path: str) -> int:
    try:
        status = Path(path).stat()
    except OSError:
        return 0
    return status.st_ctime_ns if stat.S_ISREG(status.st_mode) else 0
