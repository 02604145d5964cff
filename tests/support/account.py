"""An ordinary Unix account for tests of clusters, because root sees hidden partitions and is exempt from limits.

The account is created on first use and then kept, since several test processes may share it. It has no password and no
home directory, so only the private SSH servers of the tests accept it. `userdel warrener-test` removes it.
"""

from __future__ import annotations

import atexit
import fcntl
import os
import pwd
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from tests.support.servers.process import ServerError

_NAME = "warrener-test"


@dataclass(frozen=True)
class UnixAccount:
    """An account without privileges.

    Attributes:
        name: The user name.
        uid: The numeric user ID.
        gid: The numeric ID of its group.
        python: An interpreter that the account can run. It imports the packages of the tests' own environment, provided
            that the account can read the checkout.
        directory: The parent of the directories from `make_directory`.
    """

    name: str
    uid: int
    gid: int
    python: Path
    directory: Path

    def make_directory(self) -> Path:
        """Create a directory that the account owns until this process exits. The account cannot enter `tmp_path`."""
        directory = Path(tempfile.mkdtemp(dir=self.directory))
        os.chown(directory, self.uid, self.gid)
        return directory

    def wrap_command(self, *argv: object, extra_gid: int | None = None) -> list[str]:
        """Return a command line that runs `argv` as this account, with the caller's environment variables."""
        groups = "--clear-groups" if extra_gid is None else f"--groups={extra_gid}"
        return ["setpriv", f"--reuid={self.uid}", f"--regid={self.gid}", groups, *map(str, argv)]


@cache
def get_ordinary_account() -> UnixAccount:
    """Return the account, and create it if necessary. Raises `ServerError` without root or a usable Python."""
    if os.geteuid() != 0:
        raise ServerError("switching to another account needs root")
    with Path("/usr/sbin/useradd").open("rb") as useradd:
        fcntl.flock(useradd, fcntl.LOCK_EX)
        if _NAME not in {user.pw_name for user in pwd.getpwall()}:
            # No password matches `*`. With the default, `!`, sshd would consider the account locked.
            options = ["--no-create-home", "--home-dir=/", "--shell=/bin/bash", "--password=*", "--user-group"]
            subprocess.run([useradd.name, *options, _NAME], check=True)
    user, directory = pwd.getpwnam(_NAME), Path(tempfile.mkdtemp(prefix="warrener-account-"))
    atexit.register(shutil.rmtree, directory, ignore_errors=True)
    os.chown(directory, user.pw_uid, user.pw_gid)
    account = UnixAccount(_NAME, user.pw_uid, user.pw_gid, directory / "python/bin/python", directory)
    _create_python(account)
    return account


def _create_python(account: UnixAccount) -> None:
    """Create the account's virtual environment. The tests' own interpreter may be in root's home directory."""
    venv, name = account.python.parent.parent, f"python{sysconfig.get_python_version()}"
    for python in (f"/usr/bin/{name}", Path(sys.executable).resolve()):
        command = account.wrap_command("env", python, "-I", "-m", "venv", "--without-pip", venv)
        if subprocess.run(command, capture_output=True, check=False).returncode == 0:
            line = f"import site; site.addsitedir({sysconfig.get_path('purelib')!r})\n"
            (venv / "lib" / name / "site-packages/tests.pth").write_text(line)
            return
    raise ServerError(f"{account.name} can run neither {sys.executable} nor /usr/bin/{name}; install {name}")
