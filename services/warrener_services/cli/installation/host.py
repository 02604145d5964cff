"""Compares files and systemd units with those of this host, and changes what differs.

A digest of a unit's files is recorded only after the unit has been restarted with them. Repeating an interrupted
command therefore restarts the units whose files it had already written.
"""

from __future__ import annotations

import difflib
import grp
import hashlib
import os
import pwd
import shlex
import shutil
import socket
import stat
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from importlib.metadata import version
from pathlib import Path
from typing import Any, Literal
from urllib.parse import urlsplit

import psutil

from warrener.api.admin import ObjectChange
from warrener.core.errors import InvalidRequestError, UnavailableError
from warrener.core.tls import create_system_tls_context
from warrener.fs.locks import hold_lock
from warrener.fs.safe_io import open_atomic_writer, open_directory
from warrener_services.cli.installation import units as layout
from warrener_services.cli.installation.units import HostFile, JoinDefinition, Unit

WORKER_PACKAGES = {"serf": "serf", "bwrap": "bubblewrap"}
"""The Debian package of each program that every host needs."""
_START_TIMEOUT_S = 180
_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


class UnitStartError(UnavailableError):
    """Units were set up, but have not started. `reasons` describes each failure."""

    def __init__(self, reasons: Sequence[str]) -> None:
        super().__init__(" ".join([*reasons, "Fix this, and repeat the command"]))
        self.reasons = reasons


def run(*command: object, user: str | None = None, accepted: Sequence[int] = (0,), **options: Any) -> str:
    """Run a program, and return its output. Raise `UnavailableError` if its exit code is not `accepted`."""
    words = [*map(str, command)]
    if user is not None:
        group = pwd.getpwnam(user).pw_gid
        groups = os.getgrouplist(user, group)
        options |= {"user": user, "group": group, "extra_groups": groups, "start_new_session": True}
    options = {"stdout": subprocess.PIPE, "stdin": None if "input" in options else subprocess.DEVNULL} | options
    env = {"PATH": _PATH, "LANG": "C.UTF-8"} | options.pop("env", {})
    done = subprocess.run(words, stderr=subprocess.PIPE, text=True, cwd="/", env=env, check=False, **options)  # noqa: S603
    if done.returncode not in accepted:
        reason = " ".join((done.stderr or done.stdout or "").split())[-1000:].rstrip(".")
        raise UnavailableError(f"`{' '.join(words)}` failed: {reason}. Fix this, and repeat the command")
    return done.stdout or ""


@contextmanager
def lock_host(packages: Mapping[str, str]) -> Iterator[None]:
    """Check that this host can run the services, and keep other commands from changing it during the block."""
    if os.geteuid() != 0 or not Path("/run/systemd/system").is_dir():
        raise InvalidRequestError(
            "this sets up the host that you are on, which needs root and systemd. "
            "To apply only a file's objects to a running server, set WARRENER_GATEWAY"
        )
    if missing := [package for program, package in packages.items() if not shutil.which(program, path=_PATH)]:
        raise InvalidRequestError(f"programs are missing; on Debian, run: apt-get install {' '.join(missing)}")
    try:
        run(layout.PROGRAM, "--version", user="nobody")
    except (OSError, UnavailableError):
        raise InvalidRequestError(
            f"other users cannot run {layout.PROGRAM}; install Warrener where they can, such as in /opt/warrener"
        ) from None
    umask = os.umask(0o022)
    try:
        with (
            os.fdopen(os.open("/run/warrener.lock", os.O_WRONLY | os.O_CREAT, 0o600), "w") as lock,
            hold_lock(lock.fileno()),
        ):
            yield
    except OSError as error:
        raise UnavailableError(f"cannot change this host: {error}. Fix this, and repeat the command") from error
    finally:
        os.umask(umask)


@dataclass(slots=True)
class HostUpdate:
    """One pass over the host. Each method records what differs, and changes it unless this is a dry run."""

    is_dry_run: bool = False
    changes: list[ObjectChange] = field(default_factory=list)

    def record(self, name: str, outcome: Literal["created", "changed", "deleted"], lines: Sequence[str] = ()) -> bool:
        """Record a change, and return whether the caller should make it."""
        change = ObjectChange(object=name, outcome=outcome, differences=[*lines], is_loss=outcome == "deleted")
        if change not in self.changes:
            self.changes.append(change)
        return not self.is_dry_run

    def update_files(self, files: Mapping[Path, HostFile], *notes: str) -> None:
        for path, file in files.items():
            if _compare_file(path, file) and self.record(str(path), "changed" if path.exists() else "created", notes):
                write_file(path, file)

    def create_user(self, user: str, state_dir: Path) -> None:
        try:
            pwd.getpwnam(user)
        except KeyError:
            if self.record(f"unix-user/{user}", "created"):
                run("useradd", "--system", "--user-group", "--home-dir", state_dir, "--shell=/usr/sbin/nologin", user)
        if not self.is_dry_run and not state_dir.exists():
            run("install", "--directory", "--mode=700", f"--owner={user}", f"--group={user}", state_dir)

    def update_units(self, units: Sequence[Unit]) -> None:
        """Write the units' files, and restart the units that do not run with them.

        Raises:
            UnitStartError: If some units do not start. The others are running.
        """
        outdated = {}
        for unit in units:
            if unit.user and unit.state_dir:
                self.create_user(unit.user, unit.state_dir)
            stamp = layout.UNITS_DIR / unit.name / "started"
            digest = HostFile(compute_digest(sorted(unit.files.items()), unit.user and version("warrener")), "root")
            lines = [line for path, file in unit.files.items() for line in _compare_file(path, file)]
            # A service's directory has copies of secrets, which must not outlive their settings.
            obsolete = sorted(set(stamp.parent.glob("*")) - {stamp, *unit.files}) if unit.user else []
            lines += (f"{path} is deleted" for path in obsolete)
            if not lines and get_unit_state(unit.name) != {"active", "enabled"}:
                lines = ["it is stopped or disabled"]
            if not lines and _compare_file(stamp, digest):
                lines = ["it runs with earlier files, or with another version"]
            is_new = not any(path.exists() for path in unit.files)
            if lines and self.record(f"unit/{unit.name}", "created" if is_new else "changed", () if is_new else lines):
                stamp.unlink(missing_ok=True)
                HostUpdate().update_files(unit.files)
                for path in obsolete:
                    path.unlink()
                outdated[stamp] = unit, digest
        if outdated:
            run("systemctl", "enable", *(unit.name for unit, _ in outdated.values()))  # This also reloads the files.
        for stamp, (unit, digest) in outdated.items():
            run("systemctl", unit.action, unit.name)
            write_file(stamp, digest)
        wait_for([unit.name for unit, _ in outdated.values() if unit.user], _is_listening)

    def disable_packaged_agent(self) -> None:
        """Debian's package starts an agent without encryption, which occupies the port."""
        is_enabled = get_unit_state("serf") & {"active", "enabled"}
        if is_enabled and self.record("unit/serf", "changed", ["disabled and stopped"]):
            run("systemctl", "disable", "--now", "serf")

    def update_pools(self, join: JoinDefinition) -> None:
        """Run the workers of these pools, and of no others."""
        wanted = layout.build_pool_units(join)
        for name in sorted(set(list_pool_units()) - {unit.name for unit in wanted}):
            if self.record(f"unit/{name}", "deleted", [f"its jobs are killed; its files stay in {layout.STATE_DIR}"]):
                file = layout.SYSTEMD_DIR / f"{name}.service"
                if file.exists():
                    run("systemctl", "disable", "--now", name)
                    run("systemctl", "kill", "--signal=KILL", name, accepted=(0, 1))
                    file.unlink()
                run("systemctl", "daemon-reload")
                shutil.rmtree(layout.UNITS_DIR / name)
        self.update_files(layout.build_pools_slice(join.host))
        self.update_units(wanted)

    def join(self, join: JoinDefinition) -> None:
        """Make this host a worker host of another server."""
        if layout.APPLIED_FILE.exists():
            raise InvalidRequestError(
                f"this host is the server, which `hosts` calls `server`; this join file is for {join.host}"
            )
        server = urlsplit(join.gateway).hostname or ""
        address = server, layout.BROKER_TLS_PORT
        try:
            with socket.create_connection(address, timeout=20) as connection:
                create_system_tls_context().wrap_socket(connection, server_hostname=server).close()
        except OSError as error:
            raise UnavailableError(
                f"cannot connect to the broker at {server}:{address[1]}: {error}. Open that port, and add a private "
                "certificate authority to this host's trust store"
            ) from error
        self.disable_packaged_agent()
        settings = {"seeds": server, "agent_profile": join.agent_profile}
        self.update_units([layout.build_agent_unit(join.host, join.keys, settings)])
        self.update_pools(join)


def is_worker_host() -> bool:
    """Return whether the caller is root on a host that a join file has set up."""
    return os.geteuid() == 0 and bool(list_pool_units()) and not layout.APPLIED_FILE.exists()


def list_pool_units() -> list[str]:
    """Return the names of the units of this host's pools."""
    return sorted(path.name for path in layout.UNITS_DIR.glob("warrener-pool-*"))


def read_unit_account(unit: str) -> tuple[str, dict[str, str]]:
    """Return the Unix user and the variables of a unit, including the changes of `systemctl edit`."""
    user = run("systemctl", "show", "--value", "--property=User", unit).strip()
    assignments = shlex.split(run("systemctl", "show", "--value", "--property=Environment", unit))
    return user, dict(text.split("=", 1) for text in assignments)


def can_jobs_read(path: Path) -> bool:
    """Return whether the owner and the mode of a file let the Unix user of a present or future pool read it."""
    status = path.stat()
    accounts = [account for account in pwd.getpwall() if account.pw_name.startswith("warrener-")]
    groups = {number for account in accounts for number in os.getgrouplist(account.pw_name, account.pw_gid)}
    with suppress(KeyError):
        groups.add(grp.getgrnam(layout.SERVICE_USER).gr_gid)  # Each pool's unit adds this group.
    return bool(
        status.st_mode & stat.S_IROTH
        or (status.st_mode & stat.S_IRGRP and status.st_gid in groups)
        or any(account.pw_uid == status.st_uid for account in accounts)
    )


def wait_for(units: Sequence[str], is_ready: Callable[[str], object]) -> None:
    """Wait until units are ready. Raise `UnitStartError`, with their last log lines, if some fail or take too long."""
    deadline_s = time.monotonic() + _START_TIMEOUT_S
    reasons = []
    for unit in units:
        while not is_ready(unit):
            if "failed" in get_unit_state(unit) or time.monotonic() > deadline_s:
                log = run("journalctl", f"--unit={unit}", "--identifier=warrener", "--lines=1", "--output=cat").strip()
                reasons.append(f"{unit} has not started: {log}. See `journalctl -u {unit}`.")
                break
            time.sleep(0.5)
    if reasons:
        raise UnitStartError(reasons)


def compute_digest(*values: object) -> str:
    """Return a digest of values whose `repr` is stable."""
    return hashlib.sha256(repr(values).encode()).hexdigest()


def write_file(path: Path, file: HostFile) -> None:
    """Replace a file atomically. It never has wider permissions than its final ones."""
    path.parent.mkdir(parents=True, exist_ok=True)
    uid, mode = _get_permissions(file)
    with open_directory(path.parent.resolve()) as parent, open_atomic_writer(parent, path.name, mode=mode) as writer:
        os.fchown(writer.fileno(), uid, 0)
        writer.write(file.text.encode())
        writer.flush()
        os.fsync(writer.fileno())


def _get_permissions(file: HostFile) -> tuple[int, int]:
    return (pwd.getpwnam(file.owner).pw_uid, 0o600) if file.owner else (0, 0o644)


def _compare_file(path: Path, file: HostFile) -> list[str]:
    """Return lines that describe how a file must change. They contain nothing of a private file."""
    try:
        text = path.read_text(errors="replace")
        found = path.stat()
        permissions = _get_permissions(file)
    except (FileNotFoundError, KeyError):
        return [f"{path} is new"]
    if text == file.text:
        return [] if (found.st_uid, found.st_mode & 0o777) == permissions else [f"{path} has the wrong permissions"]
    lines = [] if file.owner else difflib.ndiff(text.splitlines(), file.text.splitlines())
    return [line for line in lines if line[0] in "+-"] or [f"{path} differs"]


def get_unit_state(unit: str) -> set[str]:
    """Return the words that describe a unit, such as `active` and `enabled`."""
    return set(run("systemctl", "show", "--value", "--property=ActiveState,UnitFileState", unit).split())


def _is_listening(unit: str) -> bool:
    """Return whether a service or its Serf agent listens, which shows that it has accepted its settings."""
    with suppress(psutil.Error):
        process = psutil.Process(int(run("systemctl", "show", "--value", "--property=MainPID", unit)))
        found = [item for member in (process, *process.children()) for item in member.net_connections("all")]
        return any(item.status == psutil.CONN_LISTEN or "health" in str(item.laddr) for item in found)
    return False
