"""Records which calls of a chain of runs have written which files.

In the project, a path is only a name: Warrener keeps no copy of what a call has written there. It keeps the file's
*stamp* instead, which changes with every write. That answers three questions:

- Has the run itself changed an input of a finished call, or has somebody else? Only the latter repeats the call.
- Are the files of a finished call still as the run has left them?
- Would code that is executed again destroy what a call has made? See `warrener.sdk.watching.side_effects`.

The write log is a directory at the site. While an attempt runs, it has a file there with the paths that it may write,
each with its stamp before. The worker lists the paths that the job names, and a function adds those that Python is
seen to use. When the attempt has ended, however that happened, the worker moves the paths that have changed to the file
`writes`. This also finds what SQLite, a compiled library or a child process has written to a named path.

A stamp does not say who has changed a file, and a person may edit an input at any time before the worker sees the end
of the attempt. A change is the attempt's own if Python has seen the write, or if the file is known as a result. Any
other change is *unclear*: an unfinished call is then repeated, and a person decides about one that has succeeded.
"""

from __future__ import annotations

import binascii
import json
import os
import stat
import time
from collections.abc import Container, Iterable, Iterator
from contextlib import suppress
from fnmatch import fnmatchcase
from json.encoder import encode_basestring_ascii as _quote
from typing import Any, NamedTuple

Stamp = Any
"""The inode, size and modification time of a file as a list, only the inode for a directory, or None for neither."""

FUNCTION = "workflow"
"""The writer of what the workflow function or the top level of a module has written."""
STILL_OPEN = "open"
"""Takes the place of the stamp of a file that may still be written to."""

# How an attempt uses a path. If it does so in several ways, the latest in this order counts.
NAMED = "named"
READ = "read"
"""In the notes of an attempt, a declared input, which it must not change."""
RESULT = "result"
"""Named as a result, which a library or a program may write."""
CREATED = "created"
UPDATED = "updated"
"""Changed in place, like a database."""
APPENDED = "appended"
REPLACED = "replaced"
"""Overwritten or deleted."""
_USES = (NAMED, READ, RESULT, CREATED, UPDATED, APPENDED, REPLACED)
SPAWNED = "spawned"
RETURNED = "returned"
IMPORTED = "imported"
"""Written by the top level of a module, which every job executes."""

UNCLEAR = "unclear"
"""Takes the place of the use of an input that either the attempt or somebody else has changed."""

PATTERN = "pattern"
"""The attempt may write any file at or below a glob pattern, which is too costly to list for each attempt."""

CALLS_FILE = "calls"
"""See `warrener.sdk.workflow_function.omitted_calls`."""

_SQLITE_HEADER = b"SQLite format 3\0"
_TAIL_BYTES = 4096
_WRITES_FILE = "writes"
_READS_FILE = "reads"
_PERIODS_FILE = "periods"
_EDITS_FILE = "edits"
"""Has the inputs that somebody else has changed during an attempt, each with its new stamp and the attempt."""
_CLOCK_SLACK_NS = 50_000_000
"""How far the timestamps of files may lag behind the clock."""
_ATTEMPT_PREFIX = "attempt-"


class Write(NamedTuple):
    """One change to a path.

    Attributes:
        writer: The signature of the call, or `FUNCTION`.
        use: How the path was written.
        stamp: The stamp afterwards, or `STILL_OPEN`.
        attempt: The attempt of the call, whose name starts with its run.
        is_unclear: Whether somebody else may have made the change instead.
    """

    writer: str
    use: str
    stamp: Stamp
    attempt: str = ""
    is_unclear: bool = False


class Period(NamedTuple):
    """The time during which an attempt may have written the files of a `PATTERN`.

    With `is_guess`, it may just as well have read them. That is too little to excuse a change to somebody's input.
    """

    pattern: str
    start_ns: int
    end_ns: int
    attempt: str
    is_guess: bool = False

    def has(self, path: str, changed_ns: int) -> bool:
        """Return whether the attempt may have made a change to a file."""
        if not self.start_ns <= changed_ns <= self.end_ns:
            return False
        pattern = self.pattern.replace("/**/", "/*")
        return path.startswith(f"{self.pattern}/") or fnmatchcase(path, pattern) or fnmatchcase(path, f"{pattern}/*")


def exists(path: str) -> bool:
    """Return what `os.path.lexists` does, but sooner for a new file, because no exception is involved."""
    return "\0" not in path and os.access(path, os.F_OK, follow_symlinks=False)


def get_stamp(path: str) -> Stamp:
    """Return the stamp of a path, without following a symbolic link."""
    try:
        stats = os.lstat(path)
    except (OSError, ValueError):
        return None
    if stat.S_ISDIR(stats.st_mode):
        return [stats.st_ino]
    return [stats.st_ino, stats.st_size, stats.st_mtime_ns]


def is_file(stamp: Stamp) -> bool:
    """Return whether a stamp is that of something other than a directory."""
    return stamp is not None and len(stamp) > 1


def iter_tree(path: str) -> Iterator[str]:
    """Yield a path and everything below it."""
    yield path
    for parent, directories, files in os.walk(path):
        for name in (*directories, *files):
            yield os.path.join(parent, name)


def append_lines(path: str, lines: Iterable[Any]) -> None:
    """Append JSON lines to a private file in one write, so that those of other processes cannot come between them."""
    if text := "".join(f"\n{json.dumps(line)}" for line in lines):  # The break ends a line that a crash has cut short.
        _append(path, text)


def _append(path: str, text: str) -> None:
    flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT
    try:
        descriptor = os.open(path, flags, 0o600)
    except FileNotFoundError:
        os.makedirs(os.path.dirname(path), mode=0o700, exist_ok=True)
        descriptor = os.open(path, flags, 0o600)
    try:
        os.write(descriptor, text.encode())
    finally:
        os.close(descriptor)


def read_lines(path: str) -> list[Any]:
    """Return the complete lines of a file of `append_lines`, or nothing if it does not exist."""
    lines = []
    with suppress(FileNotFoundError), open(path, "rb") as file:
        for line in file:
            with suppress(ValueError):
                lines.append(json.loads(line))
    return lines


class Writes:
    """What a write log said at one moment. All paths are real and absolute."""

    def __init__(
        self, by_path: dict[str, list[Write]], periods: Iterable[Period] = (), edits: dict[str, Stamp] | None = None
    ) -> None:
        self.by_path = by_path
        self._periods = [*periods]
        self._edits = edits or {}

    def without_results_of(self, run: str) -> Writes:
        """Leave out the files that the calls of a linked run have made again. Their readers may have to run again."""

        def is_result(write: Write) -> bool:
            return write.attempt.startswith(run) and write.use in (CREATED, REPLACED) and is_file(write.stamp)

        by_path = {path: [one for one in writes if not is_result(one)] for path, writes in self.by_path.items()}
        periods = (period for period in self._periods if not period.attempt.startswith(run))
        return Writes(by_path, periods, self._edits)

    def list_calls(self, path: str) -> set[str]:
        """Return the calls that have written a path."""
        return {write.writer for write in self.by_path.get(path, ())} - {FUNCTION}

    def is_made_by_calls(self, path: str, stamp: Stamp) -> bool:
        """Return whether a version of a file is certainly the work of the chain's calls."""
        return any(write.stamp == stamp and not write.is_unclear for write in self._list_call_writes(path))

    def is_left_by_function(self, path: str) -> bool:
        """Return whether a path is as the workflow function has left it."""
        stamps = (get_stamp(path), STILL_OPEN)
        return any(write.writer == FUNCTION and write.stamp in stamps for write in self.by_path.get(path, ()))

    def is_left_by_calls(self, path: str) -> bool:
        """Return whether a path is as the chain's calls have left it.

        A file to which they only append, or which they update in place, holds state that other runs add to as well. It
        counts as long as it is the same file, and still has room for what they have appended.
        """
        now = get_stamp(path)
        writes = self._list_call_writes(path)
        if now is None:
            ended = [write for write in writes if write.stamp != STILL_OPEN]
            if ended and ended[-1].stamp is None:
                return True
            parent = os.path.dirname(path)  # A call may have moved the whole directory.
            return get_stamp(parent) is None and self.is_left_by_calls(parent)
        if any(write.stamp in (now, STILL_OPEN) for write in writes) or self.is_in_period(path):
            return True
        uses = {write.use for write in writes}
        is_state = REPLACED not in uses and not uses.isdisjoint({UPDATED, APPENDED})
        if not is_state or (last := writes[-1].stamp) is None or last[0] != now[0]:
            return False
        return UPDATED in uses or now[1:2] >= last[1:2]

    def find_undone_calls(self, needed_logs: Container[str] = ()) -> dict[str, str]:
        """Return the calls whose files have been changed or deleted since, each with one of these files.

        People rotate and delete logs, so a file to which calls have only appended counts only among `needed_logs`.
        """
        undone = {}
        for path in self.by_path:
            writes = self._list_call_writes(path)
            is_log = all(write.use == APPENDED for write in writes)
            if (not is_log or path in needed_logs) and not self.is_left_by_calls(path):
                undone.update(dict.fromkeys(self.list_calls(path), path))
        return undone

    def is_in_period(self, path: str, *, with_guesses: bool = False) -> bool:
        """Return whether a file was last changed while an attempt with a matching `PATTERN` ran."""
        if path in self._edits and self._edits[path] == get_stamp(path):
            return False
        with suppress(OSError):
            changed_ns = os.lstat(path).st_ctime_ns
            return any(one.has(path, changed_ns) for one in self._periods if with_guesses or not one.is_guess)
        return False

    def _list_call_writes(self, path: str) -> list[Write]:
        return [write for write in self.by_path.get(path, ()) if write.writer != FUNCTION]


class _Notes:
    """The lines of one attempt's file, by path."""

    def __init__(self, lines: Iterable[Any]) -> None:
        self.before: dict[str, Stamp] = {}
        self.uses: dict[str, str] = {}
        self.returned: set[str] = set()
        self.has_patterns = False
        self._tails: dict[str, int | None] = {}
        for path, _, use, stamp, tail in lines:
            if use == RETURNED:
                self.returned.add(path)
            elif use == PATTERN:
                self.has_patterns = True
            elif use in _USES:
                self.before.setdefault(path, stamp)
                self._tails.setdefault(path, tail)
                self.uses[path] = max(use, self.uses.get(path, NAMED), key=_USES.index)

    def find_use(self, path: str) -> str:
        """Return how a path that has changed was written."""
        use = self.uses[path]
        if use in (NAMED, READ, RESULT):
            use = _infer_use(path, self.before[path], self._tails.get(path))
        is_product = use == APPENDED and path in self.returned  # A log would not be returned.
        return REPLACED if is_product else use

    def is_result(self, path: str) -> bool:
        """Return whether a change to a path is the attempt's own. A new file cannot have been its input."""
        return self.uses[path] not in (NAMED, READ) or path in self.returned or not is_file(self.before[path])


class WriteLog:
    """The write log of one chain of runs.

    Its directory is created by the first write. The methods block on disk I/O.
    """

    def __init__(self, directory: str) -> None:
        self.directory = directory

    def note(self, attempt: str, writer: str, paths: Iterable[str], use: str) -> None:
        """Record that an attempt is about to use some real, absolute paths."""
        lines = []
        for path in paths:
            stamp = get_stamp(path)
            tail = _hash_tail(path, stamp[1]) if use in (NAMED, RESULT) and is_file(stamp) else None
            lines.append([path, writer, use, stamp, tail])
        append_lines(self._locate(attempt), lines)

    def note_one(self, attempt: str, writer: str, path: str, use: str) -> None:
        """Do what `note` does for one path. A task may create thousands of files, so that case is made fast."""
        if exists(path):
            self.note(attempt, writer, [path], use)
        else:
            _append(self._locate(attempt), f'\n[{_quote(path)}, {_quote(writer)}, "{use}", null, null]')

    def note_patterns(self, attempt: str, writer: str, patterns: Iterable[str], *, is_guess: bool = False) -> None:
        """Record that an attempt may from now on write the files of some absolute glob patterns or directories."""
        start_ns = time.time_ns() - _CLOCK_SLACK_NS
        append_lines(self._locate(attempt), ([pattern, writer, PATTERN, start_ns, is_guess] for pattern in patterns))

    def list_periods(self, attempt: str) -> list[Period]:
        """Return what `note_patterns` has recorded for an attempt that is not closed, as if it ended now."""
        lines = read_lines(self._locate(attempt))
        end_ns = time.time_ns()
        return [Period(line[0], line[3], end_ns, attempt, bool(line[4])) for line in lines if line[2] == PATTERN]

    def add(self, writes: Iterable[tuple[str, Write]]) -> None:
        """Record changes to paths."""
        append_lines(os.path.join(self.directory, _WRITES_FILE), ([path, *write] for path, write in writes))

    def add_reads(self, reader: str, stamps: dict[str, Stamp]) -> None:
        """Record the files that a call has read, if its inputs are not recorded like those of a job."""
        append_lines(os.path.join(self.directory, _READS_FILE), ([reader, *item] for item in stamps.items()))

    def find_outdated_readers(self, writes: Writes) -> dict[str, str]:
        """Return the calls from `add_reads` with a file that somebody else has changed since, each with that file."""
        lines = read_lines(os.path.join(self.directory, _READS_FILE))
        latest = {(reader, path): stamp for reader, path, stamp in lines}
        return {
            reader: path
            for (reader, path), stamp in latest.items()
            if get_stamp(path) != stamp and not writes.is_left_by_calls(path)
        }

    def find_edited_input(self, attempt: str, writes: Writes) -> str:
        """Return a file that somebody else has changed since an attempt got it, or nothing."""
        notes = _Notes(read_lines(self._locate(attempt)))
        for path, stamp in notes.before.items():
            if not is_file(stamp) or get_stamp(path) == stamp:
                continue
            is_made = notes.uses[path] != READ and writes.is_made_by_calls(path, stamp)
            if not (notes.is_result(path) or is_made or writes.is_left_by_calls(path)):
                return path
        # The attempt may have been closed, while the scheduler has yet to learn that it has ended.
        edits = read_lines(os.path.join(self.directory, _EDITS_FILE))
        return next((path for path, _, name in edits if name == attempt and not writes.is_left_by_calls(path)), "")

    def close(
        self, attempt: str, writer: str, outputs: Iterable[str] = (), *, has_succeeded: bool = True
    ) -> dict[str, str]:
        """Record what an attempt that has ended has changed.

        Args:
            attempt: The name of the attempt.
            writer: The signature of its call.
            outputs: The paths that its declared outputs match.
            has_succeeded: Whether its result may be reused. Otherwise, an unclear change counts as somebody else's.

        Returns:
            The paths that it has changed or returned, each with its use, or with `UNCLEAR`.
        """
        notes = _Notes(read_lines(self._locate(attempt)))
        before = notes.before
        named = [path for path, use in notes.uses.items() if use in (NAMED, RESULT) and not is_file(before[path])]
        for path in (*_list_new_entries(named, before), *outputs):
            before.setdefault(path, None)
            notes.uses.setdefault(path, NAMED)
        changed = {path: after for path, stamp in before.items() if (after := get_stamp(path)) != stamp}
        earlier = Writes({}) if all(map(notes.is_result, changed)) else self.load()
        writes = {}
        edits = {}
        for path, after in changed.items():
            is_own = notes.is_result(path)
            if not is_own and earlier.is_left_by_calls(path):  # Another call has written it meanwhile.
                continue
            may_write = notes.uses[path] != READ
            is_own = is_own or (may_write and earlier.is_made_by_calls(path, before[path]))
            if is_own or (may_write and has_succeeded):
                writes[path] = Write(writer, notes.find_use(path), after, attempt, is_unclear=not is_own)
            else:
                edits[path] = after
        self.add(writes.items())
        append_lines(os.path.join(self.directory, _EDITS_FILE), ([*edit, attempt] for edit in edits.items()))
        if notes.has_patterns:
            append_lines(os.path.join(self.directory, _PERIODS_FILE), self.list_periods(attempt))
        with suppress(FileNotFoundError):
            os.unlink(self._locate(attempt))
        uses = {path: UNCLEAR if write.is_unclear else write.use for path, write in writes.items()}
        return uses | dict.fromkeys(notes.returned, RETURNED)

    def load(self) -> Writes:
        """Return what has been written so far, including what running attempts are known to be writing."""
        running = []
        with suppress(FileNotFoundError):  # These come first, because an attempt may end meanwhile.
            for name in os.listdir(self.directory):
                if name.startswith(_ATTEMPT_PREFIX):
                    running += read_lines(os.path.join(self.directory, name))
        by_path: dict[str, list[Write]] = {}
        for path, *fields in read_lines(os.path.join(self.directory, _WRITES_FILE)):
            by_path.setdefault(path, []).append(Write(*fields))
        for path, writer, use, *_ in running:
            if use in (CREATED, UPDATED, APPENDED, REPLACED):
                by_path.setdefault(path, []).append(Write(writer, use, STILL_OPEN))
        periods = [Period(*line) for line in read_lines(os.path.join(self.directory, _PERIODS_FILE))]
        edits = {path: stamp for path, stamp, _ in read_lines(os.path.join(self.directory, _EDITS_FILE))}
        return Writes(by_path, periods, edits)

    def _locate(self, attempt: str) -> str:
        return f"{self.directory}/{_ATTEMPT_PREFIX}{attempt}"


def _list_new_entries(directories: Iterable[str], known: dict[str, Stamp]) -> list[str]:
    """Return what has appeared in some directories, all of whose earlier entries are `known`."""
    new: list[str] = []
    for directory in directories:
        with suppress(OSError):
            paths = (os.path.join(directory, name) for name in os.listdir(directory))
            new += (entry for path in paths if path not in known for entry in iter_tree(path))
    return new


def _infer_use(path: str, before: Stamp, tail: int | None) -> str:
    """Return how a program that Python does not see has written a path. `tail` is its earlier `_hash_tail`."""
    after = get_stamp(path)
    if before is None:
        return CREATED
    if not (is_file(before) and is_file(after) and before[0] == after[0]):
        return REPLACED
    if _read_part(path, 0, min(after[1], len(_SQLITE_HEADER))) == _SQLITE_HEADER:
        return UPDATED
    return APPENDED if after[1] > before[1] and _hash_tail(path, before[1]) == tail else REPLACED


def _hash_tail(path: str, end: int) -> int:
    """Return a checksum of the bytes of a file just before an offset."""
    start = max(0, end - _TAIL_BYTES)
    return binascii.crc32(_read_part(path, start, end - start))


def _read_part(path: str, start: int, size_bytes: int) -> bytes:
    if size_bytes:  # Opening a named pipe, which has no size, would disturb its writer.
        with suppress(OSError), open(path, "rb") as file:
            return os.pread(file.fileno(), size_bytes, start)
    return b""
