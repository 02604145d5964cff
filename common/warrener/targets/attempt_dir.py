"""The folder of an attempt: its files before the start of a runner, and after.

A job is told only where its output goes, and that is another folder. But the job runs as the same user and may find
this folder. So all files here are opened as `warrener.fs.safe_io` says, and damaged ones count as missing.

The files that a job brings along, written below the run's folder before anything runs.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import hashlib
import json
import os
import re
import secrets
import shutil
import signal
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import structlog

from warrener.core.errors import Cause, Fenced, TaskFailed
from warrener.core.ids import AttemptRef, RunId
from warrener.fs.job_files import parent
from warrener.fs.removal import empty_aside, set_aside
from warrener.fs.safe_io import (
    append_regular,
    disk_time_s,
    entered,
    open_folder,
    open_regular,
    read_regular,
    replace_regular,
    sync_disk,
)
from warrener.targets.base import Ended, Job, Lost, PartEnd, Started, Used
from warrener.targets.failover import KeeperFolder
from warrener.targets.processes import NOBODY, Process, boot, end_leftovers, lives, tell, works_in

CHECKPOINT = "WARRENER_CHECKPOINT"


def with_state(job: Job) -> Job:
    """Create the checkpoint directory of a job, and tell the job if it holds a saved state.

    The directory is named after the first attempt of the job's current work. Directories with lower numbers belong
    to earlier work of the same task, and are removed.

    Raises:
        OSError: The directory cannot be created or read.
    """
    if job.checkpoint is None or CHECKPOINT not in job.env:
        return job
    state = Path(job.env[CHECKPOINT])
    state.mkdir(parents=True, exist_ok=True)
    for other in state.parent.iterdir() if state.name.isdecimal() else ():
        if other.name.isdecimal() and int(other.name) < int(state.name):
            set_aside(state.parent, other.name)
    empty_aside(state.parent, lambda: None)
    return replace(job, env={**job.env, "WARRENER_RESUME": "1"}) if any(state.iterdir()) else job


def write_files(folder: Path, files: Mapping[str, str]) -> None:
    """Make the run's folder and write the job's files below it, through no symbolic link; raises TaskFailed.

    Each file appears whole: other tasks of the run may bring the same one, and use it, at the same time.
    """
    try:
        folder.mkdir(parents=True, exist_ok=True)
        with entered(folder) as top:
            for name, text in files.items():
                _write_below(top, name, text)
    except OSError as error:
        raise TaskFailed(Cause.ERROR, f"the run's folder {folder} cannot be prepared: {error}") from error


def create_directories(folder: Path, names: Iterable[str]) -> None:
    """Create directories below a job's working directory, without following symbolic links.

    If an input file or a link already has one of the names, it is left alone: the job may intend to replace it.

    Args:
        folder: The working directory of the job.
        names: Relative paths of the directories.

    Raises:
        TaskFailed: A directory cannot be created.
    """
    for name in names:
        try:
            with parent(folder, f"{name}/*", create=True):
                pass
        except OSError as error:
            if error.errno not in (errno.ENOTDIR, errno.ELOOP):
                raise TaskFailed(Cause.ERROR, f"the output directory {name} cannot be created: {error}") from error


def _write_below(top: int, name: str, text: str) -> None:
    parts = [part for part in name.split("/") if part not in ("", ".")]
    if name.startswith("/") or ".." in parts or not parts:
        raise TaskFailed(Cause.REFUSED, f"files: {name[:80]!r} must be a path below the run's folder")
    mode = 0o777 if text.startswith("#!") else 0o666  # a script can be started by its name
    folder = os.dup(top)
    try:
        for part in parts[:-1]:
            above, folder = folder, _made(folder, part)
            os.close(above)
        replace_regular(folder, parts[-1], text.encode("utf-8", "surrogateescape"), mode=mode)
    except OSError as error:
        raise TaskFailed(
            Cause.REFUSED, f"files: {name[:80]!r} cannot be written below the run's folder: {error.strerror}"
        ) from error
    finally:
        os.close(folder)


def _made(folder: int, part: str) -> int:
    """Return the descriptor of a folder below another one; it is made if it is missing."""
    with contextlib.suppress(FileExistsError):
        os.mkdir(part, dir_fd=folder)
    return open_folder(part, below=folder)


_OUTPUT = "output.json"
_PROGRESS = "progress"
_UNSTARTED = "unstarted"
_PROGRESS_BYTES = 4096
_FOLDER = re.compile(r"([0-9a-z]{16})-(\d{1,9})-(\d{1,9})")
_SMALL_BYTES = 64 * 1024
_NOTE_BYTES = 16 * 1024 * 1024
_ROOM_BYTES = 64 * 1024
"""With less free space than this, a disk counts as full."""
_LARGEST_PID = 2**22
LARGEST_CODE = 255
_LONGEST_S = 1e9
_MOST_BYTES = 2**62
_SILENT_S = 900.0
"""A runner of another host without a sign of life for this long is gone."""
_FEW = 10
_UNFINISHED_S = 3600.0
"""A folder that has been in the making or removal for this long belongs to a worker that died over it."""

log = structlog.get_logger(__name__)


# ── before the start ─────────────────────────────────────────────────────────────────────────────────────────────


def record_intent(
    folder: Path, job: Job, note: str, groups: Sequence[Path] = (), *, heeds_s: float | None = None,
    news: Path | None = None, keeper: KeeperFolder | None = None, sync: bool = True,
) -> bool:  # fmt: skip
    """Write the job's files, then let the attempt's folder appear, whole and on disk; return whether it was missing.

    `groups`: the control groups that hold the job to its resources. Without them, each of its processes has limits.
    `heeds_s`: how often the runner looks whether its job is to end; None: a signal tells it. `news`: the file that it
    makes after the end, if any. Without `sync`, the files are on disk only after `bring_to_disk`. Raises Fenced if
    another worker is the `keeper`. An earlier intent that no runner has taken is written anew, without the job's files.
    """
    output = output_of(folder)
    said = _spec(with_state(job), output, groups) + as_records([*_looks(heeds_s, news, keeper), f"note={note}"])
    if folder.exists():
        if not has_runner(folder):  # the earlier intent may be damaged
            if keeper is not None:
                keeper.check()
            output.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            _write(folder, "spec", said, sync=True)
        return False  # the job may have changed its files since
    write_files(Path(job.folder), job.files)
    create_directories(Path(job.folder), job.directories)
    new = folder.with_name(f".new-{secrets.token_hex(8)}")
    for made in (output.parent, new):
        if not made.parent.exists():
            made.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        made.mkdir(mode=0o700, exist_ok=True)
    try:
        with entered(new) as inside:
            replace_regular(inside, "lease", _lease(job.lease_until_s))  # it ends with this boot of the host
            os.close(append_regular(_UNSTARTED, folder=inside))
            replace_regular(inside, "spec", said, sync=sync)  # one file, as each sync takes long
            if sync:
                os.fsync(inside)
        if keeper is not None:
            keeper.check()
        new.rename(folder)  # fails if the folder is there by now: it is not empty
        if sync:
            with entered(folder.parent) as above:
                os.fsync(above)
    except (Fenced, OSError) as error:
        shutil.rmtree(new, ignore_errors=True)
        if isinstance(error, Fenced) or not folder.exists():
            raise
        return False
    return True


def _looks(heeds_s: float | None, news: Path | None, keeper: KeeperFolder | None) -> list[str]:
    """Return what a runner needs whose worker cannot signal it: where to look, how often, and where to tell its end."""
    said = [] if heeds_s is None else [f"heeds_s={heeds_s}"]
    if keeper is not None and keeper.orphan_after_s is not None:
        said += [f"keeper={keeper.alive}", f"orphan_after_s={keeper.orphan_after_s}"]
    return said + ([] if news is None else [f"news={news}"])


def bring_to_disk(folders: Sequence[Path]) -> None:
    """Wait until the intents of some attempts are on disk; raises OSError.

    A few are written each by itself. For many, the whole file system is: that is one wait instead of thousands.
    """
    with entered(folders[0].parent) as above:
        if len(folders) > _FEW:
            sync_disk(above)
            return
        for folder in folders:
            with entered(folder) as inside:
                with open_regular("spec", folder=inside) as file:
                    os.fsync(file.fileno())
                os.fsync(inside)
        os.fsync(above)


def output_of(folder: Path) -> Path:
    """Return the file for the output of an attempt's job."""
    return folder.parent.with_name("out") / folder.name / _OUTPUT


def _spec(job: Job, output: Path, groups: Sequence[Path]) -> bytes:
    env = {**job.env, "WARRENER_OUTPUT": str(output), "WARRENER_PROGRESS": str(output.with_name(_PROGRESS))}
    records = [
        *(f"argv={word}" for word in job.argv),
        *(f"env={name}={value}" for name, value in env.items()),
        f"cwd={Path(job.folder).absolute()}",
        f"keep_bytes={job.keep_bytes}",
        f"grace_s={job.grace_s}",
        f"mark={_process_mark(output)}",
    ]
    if job.timeout_s is not None:
        records.append(f"timeout_s={job.timeout_s}")
    if job.before is not None:
        records += [f"before={word}" for word in job.before.argv]
        records += [] if job.before.skip_exit is None else [f"skip_exit={job.before.skip_exit}"]
    if job.checkpoint is not None:
        records.append(f"checkpoint={' '.join(str(one) for one in job.checkpoint if one is not None)}")
    if job.after is not None:
        records += [*(f"after={word}" for word in job.after.argv), f"after_s={job.after.timeout_s}"]
        records += ["after_always="] if job.after.always else []
    records += [f"group={group}" for group in groups]
    if job.resources.memory_bytes is not None and not groups:
        records.append(f"data_bytes={job.resources.memory_bytes}")
    if job.resources.disk_bytes is not None:
        records.append(f"file_bytes={job.resources.disk_bytes}")
    return as_records(records)


def _process_mark(output: Path) -> int:
    """Return the number that identifies the processes of the attempt with this output file."""
    return int.from_bytes(hashlib.sha256(os.fsencode(output)).digest()[:7], "big")


def as_records(records: Sequence[str]) -> bytes:
    """Write texts as the runner reads them; raises OSError for the character NUL."""
    if any("\0" in record for record in records):
        raise OSError("its command or environment contains the character NUL, which no process can be given")
    return b"".join(os.fsencode(record) + b"\0" for record in records)


@contextlib.contextmanager
def secrets_file(job: Job) -> Iterator[int]:
    """Lend a file that exists in memory only; without secrets, an empty one."""
    if job.secrets:
        file = os.memfd_create("secrets", os.MFD_CLOEXEC | os.MFD_ALLOW_SEALING)
    else:
        file = os.open(os.devnull, os.O_RDONLY)
    try:
        if job.secrets:
            with os.fdopen(file, "wb", closefd=False) as writer:
                writer.write(as_records([f"{name}={value}" for name, value in job.secrets.items()]))
            os.lseek(file, 0, os.SEEK_SET)
            fcntl.fcntl(file, fcntl.F_ADD_SEALS, fcntl.F_SEAL_WRITE | fcntl.F_SEAL_GROW | fcntl.F_SEAL_SHRINK)
        yield file
    finally:
        os.close(file)


# ── what is there ────────────────────────────────────────────────────────────────────────────────────────────────


def attempts_in(attempts: Path) -> Iterator[Started]:
    """List the attempts that were started and not forgotten; clear unfinished starts away."""
    if not attempts.is_dir():
        return
    for folder in sorted(attempts.iterdir()):
        match = _FOLDER.fullmatch(folder.name)
        if match is None:
            _remove_unfinished(folder)
        elif folder.is_dir():  # else it was forgotten meanwhile
            yield _found(AttemptRef(RunId(match[1]), int(match[2]), int(match[3])), folder)


def _found(ref: AttemptRef, folder: Path) -> Started:
    """Return an attempt from its folder: a damaged note as it is, a damaged lease as one that is over."""
    return Started(ref, _read_note(folder).decode(errors="replace"), _read_lease(folder))


def _read_note(folder: Path) -> bytes:
    """Return the last record of the spec."""
    return (_read(folder, "spec", _NOTE_BYTES) or b"").rpartition(b"\0note=")[2].rstrip(b"\0")


def _read_lease(folder: Path) -> float:
    try:
        until_s, counted_in = (_read(folder, "lease") or b"").decode().split()
        return float(until_s) if counted_in == boot() else 0.0  # that clock began anew
    except ValueError:
        log.warning("the lease of an attempt cannot be read; the next extension writes it anew", folder=str(folder))
        return 0.0


def write_lease(folder: Path, until_s: float) -> None:
    """Replace the lease; the runner looks at it when the one it knows runs out."""
    _write(folder, "lease", _lease(until_s))


def _lease(until_s: float) -> bytes:
    return f"{until_s:.3f} {boot()}\n".encode()


def record_of(folder: Path) -> Process:
    """Return the attempt's runner. If it never had one, prevent any from starting."""
    record = _read_record(folder)
    if record is not None:
        return record
    with contextlib.suppress(FileExistsError, FileNotFoundError), entered(folder) as inside:
        nobody = f"nobody.{os.getpid()}"
        replace_regular(inside, nobody, f"{NOBODY.pid} - -\n".encode())
        try:
            os.link(nobody, "runner", src_dir_fd=inside, dst_dir_fd=inside)
        finally:
            os.unlink(nobody, dir_fd=inside)
    return _read_record(folder) or NOBODY


def read_record(text: bytes) -> Process | None:
    """Read a runner's record; None if it is damaged."""
    try:
        pid, start_time, counted_in = text.decode().split()
        return Process(int(pid), start_time, counted_in) if 0 <= int(pid) <= _LARGEST_PID else None
    except ValueError:
        return None


def _read_record(folder: Path) -> Process | None:
    """Return the attempt's runner if that works in its folder, or is gone."""
    record = read_record(_read(folder, "runner") or b"")
    return None if record is None or (lives(record) and not works_in(record, folder)) else record


def is_at_work(folder: Path) -> bool:
    """Tell whether a runner holds the attempt; signs of life show one on another host."""
    record = _read_record(folder)
    return record is not None and (lives(record) or (record.boot != boot() and _shows_life(folder)))


def _shows_life(folder: Path) -> bool:
    with contextlib.suppress(OSError), entered(folder.parent) as above:
        shown_s = disk_time_s(above) - (folder / "runner").lstat().st_mtime
        return shown_s < _SILENT_S and read_end(folder) is None
    return False


def has_runner(folder: Path) -> bool:
    """Return whether a runner has, or may have had, the attempt. A missing `runner` file alone proves nothing."""
    return os.path.lexists(folder / "runner") or _may_have_started(folder)


def _may_have_started(folder: Path) -> bool:
    # The directory is checked before and after, because it can appear or vanish as a whole at any moment.
    return os.path.lexists(folder) and not os.path.lexists(folder / _UNSTARTED) and os.path.lexists(folder)


# ── the end ──────────────────────────────────────────────────────────────────────────────────────────────────────


def read_end(folder: Path) -> Ended | None:
    """Return how an attempt ended; None if its runner has not said so, or another program has written there."""
    try:
        end = json.loads(_read(folder, "end.json") or b"")
        code, seconds, stopped, error = (end[name] for name in ("exit_code", "seconds", "stopped", "error"))
    except (ValueError, KeyError, TypeError, RecursionError):
        return None
    told = all(text is None or isinstance(text, str) for text in (stopped, error))
    possible = type(code) is int and abs(code) <= LARGEST_CODE and type(seconds) in (int, float)
    if not told or not possible or not 0 <= seconds < _LONGEST_S:
        return None
    return Ended(
        code, float(seconds), stopped, error, _read_parts(end.get("parts")),
        end.get("out_of_memory") is True, _read_used(end),
    )  # fmt: skip


def _read_parts(parts: object) -> tuple[PartEnd, ...]:
    """Read the ends of a job's parts; empty for a job without, or if another program has written there."""
    found = []
    for one in parts if isinstance(parts, list) else ():
        match one:
            case ["before" | "main" | "after" as part, int(code), str() | None as why] if abs(code) <= LARGEST_CODE:
                found.append(PartEnd(part, code, why))
            case _:
                return ()
    return tuple(found)


def _read_used(end: dict[str, Any]) -> Used | None:
    """Read what a job has used; None if the record is missing or damaged."""
    cpu_s = end.get("cpu_s")
    memory, read, written = sizes = [end.get(name) for name in ("memory_bytes", "read_bytes", "written_bytes")]
    if not isinstance(cpu_s, int | float) or not 0 <= cpu_s < _LONGEST_S:
        return None
    possible = all(type(size) is int and 0 <= size < _MOST_BYTES for size in sizes)
    return Used(memory, cpu_s, read, written) if possible else None


def settle(folder: Path, process: Process) -> Ended | Lost:
    """Return how an attempt ended whose runner is gone, once all of its processes are gone."""
    ended = read_end(folder)
    if ended is not None:
        return ended
    _end_leftovers(folder, process)
    if process.pid == 0 and _may_have_started(folder):
        return Lost("the record of its runner is missing or damaged, so its processes were killed")
    if process.pid == 0:
        return Lost("it was never started, and will not be")
    said = last_words(folder)
    why = f"the disk of {folder} is full" if _is_full(folder) else "killed, or the host restarted"
    gone = f"the runner died before the command ended ({why}); the command is gone too"
    return Lost(f"{gone}: {said}" if said else gone)


def read_output(folder: Path, most: int) -> bytes | None:
    """Return the job's output, up to this many bytes; None without it. Raises OSError."""
    output = output_of(folder)
    try:
        with entered(output.parent) as inside, open_regular(output.name, folder=inside) as file:
            return file.read(most)
    except FileNotFoundError:
        return None


def read_progress(folder: Path) -> str:
    """Return the last whole line of the job's own file about its progress; empty if there is none, or a longer one."""
    try:
        with entered(output_of(folder).parent) as inside, open_regular(_PROGRESS, folder=inside) as file:
            start = file.seek(max(0, file.seek(0, os.SEEK_END) - _PROGRESS_BYTES))
            lines = file.read(_PROGRESS_BYTES).split(b"\n")[1 if start else 0 : -1]  # without those that are cut
    except OSError:
        return ""
    return lines[-1].decode(errors="replace") if lines else ""


def last_sign(folder: Path) -> int:
    """Return when the runner has shown life, by the clock of its own host; 0 before it began."""
    try:
        return (folder / "runner").stat(follow_symlinks=False).st_mtime_ns
    except OSError:
        return 0


def _end_leftovers(folder: Path, process: Process) -> None:
    """End the processes that a dead runner has left of its command."""
    output = output_of(folder)
    end_leftovers(process, {b"WARRENER_OUTPUT=" + os.fsencode(output)}, _process_mark(output))


def _is_full(folder: Path) -> bool:
    """Tell whether a runner could not write how its command ended."""
    try:
        disk = os.statvfs(folder)
    except OSError:
        return False  # the folder is gone
    return disk.f_bavail * disk.f_frsize < _ROOM_BYTES or (disk.f_files > 0 and disk.f_favail == 0)


def tell_to_stop(folder: Path, reason: str, process: Process | None) -> None:
    """Leave the reason for a stop, and wake the runner; with a full disk the job ends without a reason."""
    note_stop(folder, reason)
    record = process or _read_record(folder)
    if record is None:
        return  # a runner checks for `stop` before it starts the command
    tell(record, signal.SIGTERM)
    tell(record, signal.SIGCONT)  # the job may have frozen its runner


def note_stop(folder: Path, reason: str) -> None:
    """Leave the reason for a stop."""
    try:
        _write(folder, "stop", reason.encode())
    except OSError as error:
        log.warning("a job is stopped without its reason", folder=str(folder), error=str(error))


def remove(folder: Path) -> None:
    """Remove the files of an attempt; a half removed folder is not found again."""
    gone = folder.with_name(f".old-{folder.name}-{os.getpid()}")
    with contextlib.suppress(FileNotFoundError):
        folder.rename(gone)
    for left in (gone, output_of(folder).parent):
        try:
            _remove_files(left)
        except OSError:
            with contextlib.suppress(RecursionError):  # a job can nest folders as deep as it likes
                shutil.rmtree(left, ignore_errors=True)


def _remove_files(folder: Path) -> None:
    """Remove a folder that has only files, as most do, in half the time of `rmtree`; raises OSError for any other."""
    with entered(folder) as inside:
        for name in os.listdir(inside):  # noqa: PTH208 - it is a descriptor
            os.unlink(name, dir_fd=inside)
    folder.rmdir()


def _remove_unfinished(folder: Path) -> None:
    """Remove an old unfinished folder, its name first: a worker that has only slept must not publish half of it."""
    with contextlib.suppress(OSError, RecursionError), entered(folder.parent) as above:  # a job can nest without end
        if folder.name.startswith((".new-", ".old-")) and disk_time_s(above) - folder.stat().st_mtime > _UNFINISHED_S:
            shutil.rmtree(folder.rename(folder.with_name(folder.name.replace(".new-", ".old-"))), ignore_errors=True)


# ── files ────────────────────────────────────────────────────────────────────────────────────────────────────────


def _read(folder: Path, name: str, most: int = _SMALL_BYTES) -> bytes | None:
    """Return the content of a file in the folder; None if it is missing, or no regular file."""
    try:
        with entered(folder) as inside:
            return read_regular(name, most, folder=inside)
    except OSError:
        return None


def _write(folder: Path, name: str, data: bytes, *, sync: bool = False) -> None:
    with entered(folder) as inside:
        replace_regular(inside, name, data, sync=sync)


def last_words(folder: Path) -> str:
    """Return the last lines of the runner's own log."""
    return (_read(folder, "runner.log") or b"")[-500:].decode(errors="replace").strip()
