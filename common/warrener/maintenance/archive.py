"""Archives of finished runs: compressed lines of JSON, files for each day and scheduler.

A line is a row of the store: `{"table": "tasks", "run": …, "n": …, …}`. Every `append` adds a whole gzip member, so
`zcat` reads a file from its beginning to its end. A row never leaves a file again. If a file does not end with a whole
member, because the power or the disk failed, its writer goes on in a new one (`<day>.<writer>.2.jsonl.gz`). Readers
skip damaged parts, and name them. A row may be there twice, if the power failed between the archive and the store;
readers take the later one.

Files of gzip members (RFC 1952).

Some members may be damaged.

A member carries a checksum of its content, and so is whole or worthless. Behind a damaged one, reading goes on at the
next header of a whole member.
"""

from __future__ import annotations

import fcntl
import gzip
import itertools
import json
import os
import zlib
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from io import FileIO
from pathlib import Path
from typing import IO, Any, BinaryIO, NamedTuple

from warrener.core.errors import InvalidWorkflow, Refused, in_short
from warrener.core.field_types import EARLIEST
from warrener.core.ids import RunId, is_name, is_project_name, is_run_id
from warrener.core.kinds import Kind
from warrener.core.validation import not_json
from warrener.db.rows.retention import PastRow
from warrener.fs.safe_io import MAX_INPUT_BYTES, disk_time_s, read_lines
from warrener.workflow.planning.definition import Definition
from warrener.workflow.planning.submission import definition_row
from warrener.workflow.spec.policy import policy_of

_HEADER = b"\x1f\x8b\x08"
_GZIP = 16 + zlib.MAX_WBITS
_PIECE_BYTES = 1 << 14
_MAX_CONTENT_BYTES = 1 << 30
"""A member that expands to more counts as damaged: a small file could otherwise fill the memory."""


class GzipMember(NamedTuple):
    """A whole member: its place in the file, and its content."""

    begin: int
    end: int
    content: bytes


def whole_members(file: BinaryIO, begin: int = 0) -> Iterator[GzipMember]:
    """Yield the whole members from a position on; the bytes between two of them are damaged."""
    while (header := _next_header(file, begin)) is not None:
        member = _member_at(file, header)
        begin = header + 1
        if member is not None:
            yield member
            begin = member.end


def whole_until(file: BinaryIO, begin: int = 0) -> int:
    """Return the end of the whole members that follow a position without a gap."""
    for member in whole_members(file, begin):
        if member.begin > begin:
            break
        begin = member.end
    return begin


def _next_header(file: BinaryIO, at: int) -> int | None:
    file.seek(at)
    kept = b""
    while piece := file.read(_PIECE_BYTES):
        kept += piece
        found = kept.find(_HEADER)
        if found >= 0:
            return at + found
        at += max(len(kept) - len(_HEADER) + 1, 0)
        kept = kept[-len(_HEADER) + 1 :]
    return None


def _member_at(file: BinaryIO, begin: int) -> GzipMember | None:
    """Read the member that begins at a position; None if it is damaged, or ends too early."""
    file.seek(begin)
    member = zlib.decompressobj(_GZIP)
    content: list[bytes] = []
    end, size_bytes = begin, 0
    while piece := file.read(_PIECE_BYTES):
        end += len(piece)
        try:
            content.append(member.decompress(piece))
        except zlib.error:
            return None
        if (size_bytes := size_bytes + len(content[-1])) > _MAX_CONTENT_BYTES:
            return None
        if member.eof:
            return GzipMember(begin, end - len(member.unused_data), b"".join(content))
    return None


_SUFFIX = ".jsonl.gz"
_FULL_BYTES = 1 << 28
"""A file of this size gets no more rows; a new one follows."""
MAX_EXPORT_BYTES = 1 << 30
"""The largest export that is imported at once: all of its rows are kept in memory."""
_MAX_ROW_BYTES = 3 * MAX_INPUT_BYTES
"""The largest row has a definition, whose text is escaped again."""
_FILES_KNOWN = 64
_PIECE_BYTES_ARCHIVE = 1 << 20


class Archive:
    """The files of one writer below a folder."""

    def __init__(self, folder: Path, writer: str) -> None:
        self._folder, self._writer = folder, writer
        self._whole: dict[Path, int] = {}  # up to where files are known to be whole, the latest ones

    def append(self, rows: Sequence[PastRow]) -> None:
        """Write rows to the files of the days on which their runs finished; return when they are on the disk.

        Raises OSError, and then leaves no part of the failed piece in its file.
        """
        by_day: dict[str, list[PastRow]] = {}
        for row in rows:
            by_day.setdefault(row.finished_at.date().isoformat(), []).append(row)
        for day, some in by_day.items():
            lines = "".join(json.dumps({"table": row.table, **row.fields}, ensure_ascii=False) + "\n" for row in some)
            member = gzip.compress(lines.encode(errors="replace"))
            self._folder.mkdir(parents=True, exist_ok=True)
            next(path for path in self._files(day) if self._added(path, member))

    def forget(self, now: datetime, kept: timedelta) -> list[Path]:
        """Remove this writer's files that are unchanged for longer than `kept`; return them. Raises OSError.

        The day of a file is that of its runs' ends. A run may come into it long after that: the file stays with it.
        """
        day = (now - kept).date().isoformat()
        old = [path for path in self._folder.glob(f"*.{self._writer}*{_SUFFIX}") if _place(path)[:2] < (day, "")]
        own = [path for path in sorted(old) if _place(path)[1] == self._writer]
        gone = [path for path in own if disk_time_s(self._folder) - path.stat().st_mtime > kept.total_seconds()]
        for path in gone:
            path.unlink()
        return gone

    def _files(self, day: str) -> Iterator[Path]:
        """Yield the latest file of a day, and then names of new ones."""
        begun = [_place(path) for path in self._folder.glob(f"{day}.{self._writer}*{_SUFFIX}")]
        last = max((number for _, writer, number in begun if writer == self._writer), default=1)
        for number in itertools.count(last):
            yield self._folder / f"{day}.{self._writer}{f'.{number}' if number > 1 else ''}{_SUFFIX}"

    def _added(self, path: Path, member: bytes) -> bool:
        """Add a member to a file, unless the file is full or does not end with a whole one."""
        with path.open("ab", buffering=0) as file, _locked(file):
            size = file.seek(0, os.SEEK_END)
            if size >= _FULL_BYTES or not self._is_whole(path, size):
                return False
            try:
                _write(file, member)
                os.fsync(file.fileno())
            except OSError:
                file.truncate(size)
                raise
        if not size:
            sync(self._folder)
        self._whole.pop(path, None)
        self._whole[path] = size + len(member)
        if len(self._whole) > _FILES_KNOWN:
            del self._whole[next(iter(self._whole))]
        return True

    def _is_whole(self, path: Path, size: int) -> bool:
        known = self._whole.get(path, 0)
        if known == size:
            return True
        with path.open("rb") as file:
            return whole_until(file, known if known < size else 0) == size


@dataclass(frozen=True, slots=True)
class Damage:
    """A place in a file that cannot be read."""

    path: Path
    what: str

    def __str__(self) -> str:
        return f"{self.path}: {self.what}"


class Archived:
    """The readable runs of an archive; `damages` has the others, as far as it was read."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self.damages: list[Damage] = []

    def rows(self, run: str) -> list[Mapping[str, Any]]:
        """Return the archived rows of a run, with its definition; none if no file has it."""
        return gathered(self._rows(f'"{run}"', '{"table": "workflows"'), {run}).get(run, [])

    def rows_of(self, runs: Collection[str]) -> dict[str, list[Mapping[str, Any]]]:
        """Return the archived rows of each of these runs, as `rows` does, in one reading."""
        return gathered(self._rows('"'), runs)

    def runs(self) -> Iterator[tuple[RunId, Mapping[str, Any]]]:
        """Yield the archived runs, the oldest days first; a run may come twice."""
        for row in self._rows('{"table": "runs"'):
            yield RunId(str(row.get("id"))), row

    def _rows(self, *parts: str) -> Iterator[Mapping[str, Any]]:
        """Yield the rows whose lines have one of these parts."""
        for path in sorted(self._folder.glob(f"*{_SUFFIX}"), key=_place):
            for lines in self._members(path):
                yield from self._rows_of(path, lines, parts)

    def _rows_of(self, path: Path, lines: str, parts: tuple[str, ...]) -> Iterator[Mapping[str, Any]]:
        strange = 0
        for line in lines.split("\n"):  # other ends of a line may stand in the texts of a row
            if line.startswith('{"table": "'):
                if any(part in line for part in parts):
                    try:
                        yield json.loads(line)
                    except ValueError:
                        strange += 1
            elif line:
                strange += 1
        if strange:
            self.damages.append(Damage(path, f"{strange:,} lines are no rows of a store"))

    def _members(self, path: Path) -> Iterator[str]:
        end = 0
        try:
            with path.open("rb") as file:
                for waits in (False, True):
                    if waits:
                        _let_writer_end(file.fileno())
                    for member in whole_members(file, end):
                        self._skip(path, end, member.begin)
                        end = member.end
                        yield member.content.decode(errors="replace")
                self._skip(path, end, file.seek(0, os.SEEK_END))
        except OSError as error:
            self.damages.append(Damage(path, f"it cannot be read: {error.strerror}"))

    def _skip(self, path: Path, begin: int, end: int) -> None:
        if begin < end:
            self.damages.append(Damage(path, f"{end - begin:,} bytes from byte {begin:,} on are damaged"))


def gathered(
    rows: Iterable[Mapping[str, Any]], runs: Collection[str] | None = None
) -> dict[str, list[Mapping[str, Any]]]:
    """Sort archived rows by their run, each run with its definition; of two equal rows the later one counts.

    `runs`: only these; None: all.
    """
    found: dict[str, dict[tuple[object, ...], Mapping[str, Any]]] = {}
    definitions: dict[object, Mapping[str, Any]] = {}
    for row in rows:
        if row["table"] == "workflows":
            definitions[row.get("digest")] = row
            continue
        run = str(row.get("id" if row["table"] == "runs" else "run"))
        if runs is None or run in runs:
            key = ("id", "n", "upstream", "attempt", "stream", "start")
            found.setdefault(run, {})[(row["table"], *(row.get(name) for name in key))] = row
    return {run: [*own.values(), *_definitions(own.values(), definitions)] for run, own in found.items()}


def _definitions(
    rows: Iterable[Mapping[str, Any]], definitions: Mapping[object, Mapping[str, Any]]
) -> list[Mapping[str, Any]]:
    digests = {row.get("digest") for row in rows if row["table"] == "runs"}
    return [definitions[digest] for digest in digests if digest in definitions]


def read_export(stream: IO[bytes], name: str) -> list[Mapping[str, Any]]:
    """Read the rows that `warrener archive export` has written.

    Raises:
        Refused: A line is not a row, or the input is too large to be imported at once.
        OSError: The stream cannot be read, or a line is too long.
    """
    rows, size_bytes = list[Mapping[str, Any]](), 0
    for line in read_lines(stream, _MAX_ROW_BYTES):
        if (size_bytes := size_bytes + len(line)) > MAX_EXPORT_BYTES:
            says = "export fewer runs at a time, with --since and --until"
            raise Refused(f"{name} is longer than the limit of {MAX_EXPORT_BYTES:,} bytes; {says}")
        if line.strip():
            try:
                row = json.loads(line)
            except (ValueError, RecursionError) as error:
                raise Refused(f"{name} cannot be read as lines of JSON: {error}") from error
            is_row = isinstance(row, dict) and isinstance(row.get("table"), str)
            if not is_row or any(isinstance(value, list | dict) for value in row.values()):
                raise Refused(f"{name} has lines that `warrener archive export` did not write")
            rows.append(row)
    return rows


def verified(run: str, rows: Sequence[Mapping[str, Any]]) -> list[Mapping[str, Any]]:
    """Check the rows of an archived run as input from a stranger.

    Definitions are shared by digest between all runs, so each one passes the checks of a submission, and its row is
    rebuilt from its text. The store checks the types of the columns, and how the rows relate to what it already has.

    Returns:
        The rows to give to the store.

    Raises:
        Refused: A row is not one that Warrener could have written.
    """
    found: list[Mapping[str, Any]] = []
    for row in rows:
        try:
            found.append(_CHECKS.get(row["table"], dict)(row))
        except (InvalidWorkflow, ValueError, TypeError, KeyError, RecursionError) as error:
            raise Refused(f"run {run[:40]} has an invalid row in {row['table']}: {in_short(error)}") from error
    return found


def _verified_definition(row: Mapping[str, Any]) -> Mapping[str, Any]:
    definition = Definition.parse(json.loads(row["definition"]), converts=False)
    if definition.digest != row["digest"]:
        raise ValueError("the definition does not match its digest")
    kept = definition_row(definition, EARLIEST)
    return {**row, "name": kept.name, "version": kept.version, "definition": kept.definition, "pack": kept.pack}


def _verified_run(row: Mapping[str, Any]) -> Mapping[str, Any]:
    if not is_run_id(row["id"]) or not is_name(row["owner"]) or not is_project_name(row["project"]):
        raise ValueError("its id, owner or project is not valid")
    params = json.loads(row["params"])
    if not isinstance(params, dict) or any(not_json(params)):
        raise ValueError("its parameters are not a JSON object")
    return row


def _verified_task(row: Mapping[str, Any]) -> Mapping[str, Any]:
    policy_of(row["policy"])
    Kind(row["kind"])
    if not isinstance(json.loads(row["section"]), dict):  # a worker validates its fields, as it always does
        raise TypeError("its section is not a JSON object")
    if row.get("output") is not None:
        json.loads(row["output"])
    return row


_CHECKS: Mapping[str, Callable[[Mapping[str, Any]], Mapping[str, Any]]] = {
    "workflows": _verified_definition,
    "runs": _verified_run,
    "tasks": _verified_task,
}


def copy_archive(source: Path, target: Path) -> None:
    """Copy the files of an archive, each as its writer last left it.

    Raises OSError.

    A longer file at the target stays.
    """
    for path in sorted(source.glob(f"*{_SUFFIX}")):
        copy = target / path.name
        if path.is_file() and not (copy.exists() and copy.stat().st_size >= path.stat().st_size):
            target.mkdir(parents=True, exist_ok=True)
            with path.open("rb") as file:
                _let_writer_end(file.fileno())
                size = path.stat().st_size
                draft = copy.with_name(f".{copy.name}.unfinished")
                with draft.open("wb") as other:
                    while size and (piece := file.read(min(size, _PIECE_BYTES_ARCHIVE))):
                        size -= other.write(piece)
                    other.flush()
                    os.fsync(other.fileno())
                draft.replace(copy)


def _place(path: Path) -> tuple[str, str, int]:
    """Return day, writer and number of a file: the order in which files are read."""
    day, _, rest = path.name.removesuffix(_SUFFIX).partition(".")
    writer, _, number = rest.partition(".")
    return day, writer, int(number) if number.isascii() and number.isdigit() else 1


def _write(file: FileIO, content: bytes) -> None:
    """Write everything, without a buffer: that would try again after a failure."""
    left = memoryview(content)
    while left:
        left = left[file.write(left) or 0 :]


@contextmanager
def _locked(file: FileIO) -> Iterator[None]:
    """Lock a file for writing. The lock is released explicitly, because forks of a function have the descriptor too."""
    with suppress(OSError):  # some network file systems have no locks
        fcntl.flock(file, fcntl.LOCK_EX)
    try:
        yield
    finally:
        with suppress(OSError):
            fcntl.flock(file, fcntl.LOCK_UN)


def _let_writer_end(handle: int) -> None:
    """Wait while a member is being written."""
    with suppress(OSError):
        fcntl.flock(handle, fcntl.LOCK_SH)
        fcntl.flock(handle, fcntl.LOCK_UN)


def sync(path: Path) -> None:
    """Wait until a file, or the names in a folder, are on disk."""
    handle = os.open(path, os.O_RDONLY)
    try:
        os.fsync(handle)
    finally:
        os.close(handle)
