"""Keeps a test process, and everything that it starts, away from the developer's own servers, settings and runs.

A client looks for a server and for settings in the environment, in the home directory, and in or above its working
directory. The first two are replaced. The last is the checkout or a temporary directory, whose parents cannot be
replaced, so the tests refuse to run if they would find something there.
"""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.servers.reaper import HOME_VARIABLE, register_home
from warrener.config.config_file import CONFIG_FILE, SERVER_CONFIG_FILE, list_search_directories
from warrener.config.state_directory import find_project_state, get_default_state_dir

_CHECKOUT = Path(__file__).parents[2]
_KEPT_VARIABLES = ("WARRENER_LOAD_THROTTLE",)
_SHARED_WITH_REAL_HOME = (".cache", ".config/pip", ".docker", ".gitconfig", ".pip")
_SSH_WRAPPER_DIR = "isolated-ssh"


class IsolationError(Exception):
    """A file of the developer would affect the tests, or the tests have changed the developer's files."""


def isolate_process() -> None:
    """Give this process an empty home directory, state directory and ~/.ssh, and remove Warrener's variables.

    When the process has exited, the embedded servers that it has left behind are stopped, and the home is deleted.

    Raises:
        IsolationError: If the tests would find a `warrener.toml` or a project's state directory.
    """
    temporary = Path(tempfile.gettempdir())
    for directory in (*list_search_directories(temporary), *list_search_directories(_CHECKOUT), Path.cwd()):
        if (file := directory / CONFIG_FILE).exists():
            raise IsolationError(f"the tests would use the settings in {file}; rename that file while they run")
    if os.access(SERVER_CONFIG_FILE, os.R_OK):
        raise IsolationError(f"the tests would use the server in {SERVER_CONFIG_FILE}; run them as another user")
    # The checkout may be a project, because WARRENER_STATE hides it. Tests that unset it work in a temporary directory.
    if state := find_project_state(temporary):
        raise IsolationError(f"the tests would use the runs in {state}; delete it, or set TMPDIR to another directory")

    home = Path(tempfile.mkdtemp(prefix="warrener-home-"))
    register_home(home)
    (home / ".config").mkdir()
    for name in _SHARED_WITH_REAL_HOME:
        if os.path.exists(real := Path.home() / name):  # noqa: PTH110 - `Path.exists` raises without permission
            (home / name).symlink_to(real)
    for name in list(os.environ):
        if name.upper().startswith(("WARRENER_", "OTEL_", "AWS_")) and name not in _KEPT_VARIABLES:
            del os.environ[name]
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
    os.environ.pop("XDG_CONFIG_HOME", None)
    os.environ.pop("XDG_CACHE_HOME", None)
    os.environ["HOME"] = os.environ[HOME_VARIABLE] = str(home)
    os.environ["WARRENER_STATE"] = str(get_default_state_dir())
    os.environ["WARRENER_IDLE_TIMEOUT"] = "0"
    _isolate_ssh(home)


@contextmanager
def forbid_new_files(checkout: Path = _CHECKOUT) -> Iterator[None]:
    """Raise `IsolationError` on exit if the checkout has gained files that Git neither tracks nor ignores."""
    before = _list_untracked_files(checkout)
    yield
    if new := sorted(_list_untracked_files(checkout) - before):
        raise IsolationError(
            f"these files appeared in the checkout while the tests ran: {', '.join(new)}. "
            "Unless you created them, delete them, and make the test that wrote them use `tmp_path`"
        )


def _list_untracked_files(checkout: Path) -> set[str]:
    if not shutil.which("git"):
        return set()
    command = ["git", "ls-files", "--others", "--exclude-standard"]  # It prints nothing in an unpacked archive.
    return set(subprocess.run(command, cwd=checkout, capture_output=True, text=True, check=False).stdout.splitlines())


def find_system_ssh() -> str | None:
    """Return the path of the `ssh` that reads the account's real ~/.ssh, or `None` if it is not installed."""
    directories = [name for name in os.get_exec_path() if Path(name).name != _SSH_WRAPPER_DIR]
    return shutil.which("ssh", path=os.pathsep.join(directories))


def _isolate_ssh(home: Path) -> None:
    """Put a wrapper for `ssh` on PATH, because `ssh` finds ~/.ssh through the password database and ignores HOME."""
    for name in ("SSH_AUTH_SOCK", "SSH_ASKPASS", "SSH_ASKPASS_REQUIRE"):
        os.environ.pop(name, None)
    if (ssh := find_system_ssh()) is None:
        return
    (directory := home / _SSH_WRAPPER_DIR).mkdir()
    config, wrapper = directory / "config", directory / "ssh"
    config.write_text(f'IdentityFile "{home}/.ssh/id_ed25519"\nUserKnownHostsFile "{home}/.ssh/known_hosts"\n')
    wrapper.write_text(f'#!/bin/sh\nexec {shlex.join([ssh, "-F", str(config)])} "$@"\n')  # A later -F overrides this.
    wrapper.chmod(0o755)
    home.chmod(0o711)  # Processes of other accounts inherit PATH.
    os.environ["PATH"] = os.pathsep.join([str(directory), *os.get_exec_path()])
