"""Reads the journal of a list whose runner or worker has died. See `warrener.runner.list_journal`.

A job that has ended gets the attempt directory that it would have had on its own, so that nothing else has to know
about lists. A job that was running has one already. All functions block on disk I/O.
"""

from __future__ import annotations

import secrets
import signal
import time
from collections.abc import Callable, Container, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from warrener.core.system.host import BOOT_ID
from warrener.fs.safe_io import open_for_append, read_regular_file, write_new_file
from warrener.runner import list_journal
from warrener.runner.files import write_all
from warrener.runner.list_journal import format_line, split_line
from warrener.targets import attempt_dir
from warrener.targets.attempt_creation import OUTPUT_FILE, get_output_dir
from warrener.targets.base import JobHandle
from warrener.targets.processes import ProcessIdentity, is_alive, send_signal

_MAX_JOURNAL_BYTES = 64 * 1024 * 1024
_CLOSING_TIMEOUT_S = 3.0
"""A runner notices within a moment that its worker is gone. One that takes this long is killed."""
_POLL_INTERVAL_S = 0.02


@dataclass(slots=True)
class Journal:
    """What a journal says. Jobs are given by their numbers.

    Attributes:
        runner: The runner, unless the journal is missing or damaged.
        jobs: The name, the spec and the lease of each job.
        started: The jobs that may have started.
        ended: The exit report, the result and the log of those that have no directory.
        forgotten: The jobs with which the worker has dealt.
    """

    runner: ProcessIdentity | None = None
    jobs: list[tuple[str, bytes, bytes]] = field(default_factory=list)
    started: set[int] = field(default_factory=set)
    ended: dict[int, tuple[bytes, bytes, bytes]] = field(default_factory=dict)
    forgotten: set[int] = field(default_factory=set)
    is_closed: bool = False

    def list_unstarted(self) -> list[int]:
        """Return the jobs that are known never to have started."""
        if self.runner is None or self.runner.boot_id != BOOT_ID:
            return []
        return [number for number in range(len(self.jobs)) if number not in self.started | self.forgotten]


def read_journal(path: Path) -> Journal:
    """Return the content of a journal. A damaged one says nothing, so that all of its jobs count as started."""
    try:
        first, *lines = read_regular_file(path, _MAX_JOURNAL_BYTES).splitlines(keepends=True)
        journal = Journal(attempt_dir.parse_runner_record(first))
        for line in lines:
            _apply_line(journal, split_line(line))
    except (OSError, ValueError):
        return Journal()
    return journal


def _apply_line(journal: Journal, fields: list[bytes]) -> None:
    match fields:
        case [list_journal.JOB, name, spec, lease] if attempt_dir.parse_name(name.decode()):
            journal.jobs.append((name.decode(), bytes.fromhex(spec.decode()), bytes.fromhex(lease.decode())))
        case [list_journal.START, number]:
            journal.started.add(int(number))
        case [list_journal.END, number, report, result, log, _]:
            journal.ended[int(number)] = report, bytes.fromhex(result.decode()), bytes.fromhex(log.decode())
        case [list_journal.FORGET, number]:
            journal.forgotten.add(int(number))
        case [list_journal.CLOSED]:
            journal.is_closed = True
        case [b""]:  # The runner was killed while it wrote the last line, and so has not acted on it.
            pass
        case _:
            raise ValueError("the journal is damaged")


def settle_journal(path: Path, known: Container[int] = ()) -> Journal:
    """Wait until a list starts no further job, and give directories to those ended jobs that are not `known`."""
    journal = _read_closed(path)
    for number, (name, spec, lease) in enumerate(journal.jobs):
        if number in journal.ended and number not in journal.forgotten and number not in known:
            with suppress(OSError):  # The job then counts as lost.
                _restore_directory(path.with_name(name), spec, lease, *journal.ended[number])
    return journal


def _read_closed(path: Path) -> Journal:
    until_s = time.monotonic() + _CLOSING_TIMEOUT_S
    journal = read_journal(path)
    while journal.runner is not None and not journal.is_closed:
        was_alive = is_alive(journal.runner)
        if was_alive and time.monotonic() > until_s:
            send_signal(journal.runner, signal.SIGKILL)
            was_alive = False
        time.sleep(_POLL_INTERVAL_S)
        journal = read_journal(path)
        if not was_alive:
            break
    return journal


def _restore_directory(directory: Path, spec: bytes, lease: bytes, report: bytes, result: bytes, log: bytes) -> None:  # noqa: PLR0917 - its files
    new = directory.with_name(f".new-{secrets.token_hex(8)}")
    new.mkdir(0o700)
    Path(get_output_dir(new)).mkdir(0o700)
    files = {"spec": spec, "lease": lease, "log.0": b"0 0\n" + log, "exit.json": report}
    for name, data in files.items():
        write_new_file(f"{new}/{name}", data)
    if result:
        write_new_file(f"{get_output_dir(new)}/{OUTPUT_FILE}", result)
    attempt_dir.remove_attempt_dir(directory)  # The runner may have died before it took the directory back.
    new.rename(directory)


def recover_lists(attempts: Path, is_own: Callable[[JobHandle], bool]) -> list[JobHandle]:
    """Settle the lists of a worker that has ended, and return their jobs that have never started."""
    unstarted = []
    for path, handles in _list_journals(attempts, is_own):
        unstarted += [handles[number] for number in settle_journal(path).list_unstarted()]
        path.unlink(missing_ok=True)
    return [handle for handle in unstarted if not (attempts / handle.ref.file_name).exists()]


def wait_for_lists(attempts: Path, is_own: Callable[[JobHandle], bool]) -> None:
    """Wait until the lists of a worker that has ended start no further job."""
    for path, _ in _list_journals(attempts, is_own):
        _read_closed(path)


def _list_journals(attempts: Path, is_own: Callable[[JobHandle], bool]) -> list[tuple[Path, list[JobHandle]]]:
    found = []
    for path in attempts.glob(f"{list_journal.PREFIX}*"):
        handles = [attempt_dir.build_handle(name, spec) for name, spec, _ in read_journal(path).jobs]
        if handles and is_own(handles[0]):
            found.append((path, handles))
    return found


def update_journals(forgotten: Mapping[Path, Iterable[int] | None]) -> None:
    """Record the jobs with which the worker has dealt. `None` stands for all of them, and removes the journal."""
    for path, numbers in forgotten.items():
        with suppress(OSError):  # At worst, a later worker reports them again, and is ignored.
            if numbers is None:
                path.unlink()
            elif path.exists():
                with open_for_append(path) as file:
                    write_all(file, b"".join(format_line(list_journal.FORGET, number) for number in numbers))
