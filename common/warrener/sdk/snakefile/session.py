"""What one Snakemake process keeps in `.snakemake/warrener/sessions`, and the recovery after it was killed.

A session whose lock nobody holds is abandoned. Closing it waits for its running jobs, and keeps the others from
starting. Only then are its Snakemake's locks removed. Those of any other Snakemake are left alone.
"""

from __future__ import annotations

import fcntl
import json
import os
import secrets
import shutil
import stat
import sys
import zipfile
from collections.abc import Container, Iterable
from contextlib import suppress
from pathlib import Path

from warrener.sdk.snakefile.job_wrapper import JOBS_LOCK, OPEN_MARKER, RECORD_SUFFIX, SCRIPT_SUFFIX, read_stamp

STATE_DIR = Path(".snakemake/warrener")
WRAPPER = "wrapper.zip"
_SESSIONS_DIR = STATE_DIR / "sessions"
_RECORDS_DIR = STATE_DIR / "finished"
"""The records of the jobs that have succeeded without their Snakemake."""
_INTERRUPTED_MARKER = STATE_DIR / "interrupted"
"""Says that files which Snakemake has marked as incomplete are those of jobs that no longer run."""
_SESSION_LOCK = "session.lock"
_SNAKEMAKE_LOCKS = "snakemake-locks.json"
_UNPROTECTED_FILE = "unprotected.jsonl"
"""Has the outputs of finished jobs that are writable only until Snakemake has handed their jobs to the executor."""
_WRAPPER_MODULES = ("encoding.py", "redaction.py", "snakefile/envvars.py")


def was_interrupted() -> bool:
    """Return whether a Snakemake of Warrener's may have left incomplete files."""
    return _INTERRUPTED_MARKER.exists()


def close_abandoned_sessions(owner: str) -> None:
    """Close the sessions of killed Snakemakes. Wait for those of `owner`, whose Snakemake is about to die."""
    for directory in sorted(_SESSIONS_DIR.glob("[!.]*")):
        with suppress(BlockingIOError, FileNotFoundError), (directory / _SESSION_LOCK).open("r+") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX | (0 if directory.name.startswith(f"{owner}-") else fcntl.LOCK_NB))
            _close(directory, is_interrupted=True)


class Session:
    """A new session of the `Conversation` with the name `owner`.

    Attributes:
        directory: Its absolute path.
        lock: The descriptor of its lock.
    """

    def __init__(self, owner: str) -> None:
        name = f"{owner}-{secrets.token_hex(4)}"
        draft = _SESSIONS_DIR / f".{name}"
        draft.mkdir(0o700, parents=True)  # A job script lists the job's `params`, which may be secrets.
        self.lock = os.open(draft / _SESSION_LOCK, os.O_RDWR | os.O_CREAT, 0o600)
        fcntl.flock(self.lock, fcntl.LOCK_EX)
        for marker in (JOBS_LOCK, OPEN_MARKER):
            (draft / marker).touch()
        _write_wrapper(draft / WRAPPER)
        self.directory = draft.rename(_SESSIONS_DIR / name).absolute()
        self._workdir = os.getcwd()
        self._foreign_locks = self._own_locks = _list_snakemake_locks(self._workdir)

    @property
    def has_foreign_locks(self) -> bool:
        """Whether another Snakemake had locked some files when the session began."""
        return bool(self._foreign_locks)

    def take_finished_jobs(self) -> list[str]:
        """Take the records of jobs that Snakemake has not seen end, and return their outputs, as it names them."""
        names = []
        for record in sorted(_RECORDS_DIR.glob(f"*{RECORD_SUFFIX}")):
            with suppress(FileNotFoundError):  # Another session has taken it.
                taken = record.rename(self.directory / record.name)
                outputs = json.loads(taken.read_bytes())
                if all(read_stamp(path) == stamp for _, path, stamp in outputs):
                    names += [name for name, _, _ in outputs[:1]]
                    self._unprotect(path for _, path, _ in outputs)
                else:
                    taken.unlink()
        return names

    def _unprotect(self, paths: Iterable[str]) -> None:
        """Make some outputs writable, because Snakemake refuses to force the job of a `protected` one."""
        for path in paths:
            if not (mode := os.lstat(path).st_mode) & stat.S_IWUSR:
                with (self.directory / _UNPROTECTED_FILE).open("a") as file:
                    print(json.dumps(path), file=file)
                os.chmod(path, mode | stat.S_IWUSR)

    def forget_finished_jobs(self) -> None:
        """Delete the records that Snakemake has had no use for."""
        for record in self.directory.glob(f"*{RECORD_SUFFIX}"):
            record.unlink()

    def note_snakemake_locks(self, workdir: str | None = None) -> None:
        """Record the lock files that have appeared while Snakemake was starting. `workdir` is where it has gone."""
        self._workdir = workdir or self._workdir
        found = _list_snakemake_locks(self._workdir)
        if found != self._own_locks:
            self._own_locks = found
            new = {path: stamp for path, stamp in found.items() if self._foreign_locks.get(path) != stamp}
            (self.directory / "locks.new").write_text(json.dumps(new))
            (self.directory / "locks.new").replace(self.directory / _SNAKEMAKE_LOCKS)

    def close(self, *, is_interrupted: bool) -> None:
        """Close the session, after its Snakemake has ended."""
        try:
            _close(self.directory, is_interrupted=is_interrupted)
        finally:
            os.close(self.lock)

    def note_success(self) -> None:
        """Stop answering for incomplete files, if there are no more."""
        if not any(Path(self._workdir, ".snakemake/incomplete").glob("*")):
            _INTERRUPTED_MARKER.unlink(missing_ok=True)


def protect_again(session: Path, paths: Container[str] | None = None) -> None:
    """Take back the permission to write that a session has given for some absolute paths, by default for all."""
    with suppress(FileNotFoundError):
        for path in map(json.loads, (session / _UNPROTECTED_FILE).read_text().splitlines()):
            with suppress(FileNotFoundError):
                if paths is None or path in paths:
                    os.chmod(path, os.stat(path).st_mode & ~stat.S_IWUSR)


def _close(directory: Path, *, is_interrupted: bool) -> None:
    (directory / OPEN_MARKER).unlink(missing_ok=True)
    with (directory / JOBS_LOCK).open("a+") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            sys.stderr.write(f"Waiting for the jobs of run {directory.name.partition('-')[0]} to end.\n")
            fcntl.flock(lock, fcntl.LOCK_EX)
        if is_interrupted or any(directory.glob(f"*{SCRIPT_SUFFIX}")):
            _INTERRUPTED_MARKER.touch()
        protect_again(directory)
        for record in directory.glob(f"*{RECORD_SUFFIX}"):
            _RECORDS_DIR.mkdir(exist_ok=True)
            record.replace(_RECORDS_DIR / record.name)
        with suppress(FileNotFoundError):
            for path, stamp in json.loads((directory / _SNAKEMAKE_LOCKS).read_bytes()).items():
                if read_stamp(path) == stamp:
                    os.unlink(path)
        hidden = directory.rename(directory.with_name(f".{directory.name}"))
    shutil.rmtree(hidden, ignore_errors=True)


def _list_snakemake_locks(workdir: str) -> dict[str, list[int] | None]:
    return {str(path): read_stamp(str(path)) for path in Path(workdir, ".snakemake/locks").glob("*.lock")}


def _write_wrapper(path: Path) -> None:
    """Write `job_wrapper` as a program, because a job's host need not see this copy of Warrener."""
    here = Path(__file__).parent
    with zipfile.ZipFile(path, "w") as archive:
        archive.writestr("__main__.py", (here / "job_wrapper.py").read_bytes())
        for package in ("warrener", "warrener/sdk", "warrener/sdk/snakefile"):
            archive.writestr(f"{package}/__init__.py", "")
        for name in _WRAPPER_MODULES:
            archive.writestr(f"warrener/sdk/{name}", (here.parent / name).read_bytes())
