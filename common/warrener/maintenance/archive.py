"""Archives of finished runs, stored as gzip-compressed JSON Lines with separate files per day and scheduler.

Each line is one database row, such as `{"table": "tasks", "run": …, "n": …, …}`. Files are append-only. Every `append`
adds a complete gzip member (RFC 1952), so `zcat` can read a whole file.

Each member has a checksum, so it is either intact or unusable. If a power or disk failure leaves a file with an
incomplete last member, the writer continues in a new file (`<day>.<writer>.2.jsonl.gz`). Readers report a damaged part,
skip it, and continue at the next intact member.

A row can appear twice if the power failed after it was archived but before it was deleted from the database. Readers
use the later copy.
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

from cachetools import FIFOCache

from warrener.core.errors import InvalidRequestError, InvalidWorkflowError, describe_error
from warrener.core.ids import RunId, is_project_name, is_run_id, is_valid_name
from warrener.core.task_kinds import TaskKind
from warrener.core.timezones import MIN_DATETIME
from warrener.core.validation_messages import find_non_json
from warrener.db.rows.retention import ArchiveRow
from warrener.fs.safe_io import MAX_INPUT_BYTES, get_filesystem_time_s, read_lines_limited
from warrener.scheduling.task_policy import parse_policy
from warrener.scheduling.wait_state import parse_wait_state
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.run_admission import build_definition_row
from warrener.workflows.spec.placement import validate_stored_policy

_GZIP_HEADER = b"\x1f\x8b\x08"
_GZIP_WBITS = 16 + zlib.MAX_WBITS
_GZIP_CHUNK_BYTES = 1 << 14
_MAX_MEMBER_BYTES = 1 << 30
"""A member that expands beyond this size counts as damaged. Otherwise a small file could exhaust the memory."""


class GzipMember(NamedTuple):
    """An intact gzip member: its byte range in the file and its decompressed content."""

    start: int
    end: int
    content: bytes


def iter_intact_members(file: BinaryIO, start: int = 0) -> Iterator[GzipMember]:
    """Yield the undamaged members of a gzip file from the offset `start` onwards, skipping any damaged bytes."""
    while (header := _find_next_header(file, start)) is not None:
        member = _read_member(file, header)
        start = header + 1
        if member is not None:
            yield member
            start = member.end


def find_intact_end(file: BinaryIO, start: int = 0) -> int:
    """Return the offset at which a gzip file's undamaged data ends, reading consecutive members from `start`."""
    for member in iter_intact_members(file, start):
        if member.start > start:
            break
        start = member.end
    return start


def _find_next_header(file: BinaryIO, offset: int) -> int | None:
    file.seek(offset)
    buffer = b""
    while chunk := file.read(_GZIP_CHUNK_BYTES):
        buffer += chunk
        found = buffer.find(_GZIP_HEADER)
        if found >= 0:
            return offset + found
        offset += max(len(buffer) - len(_GZIP_HEADER) + 1, 0)
        buffer = buffer[-len(_GZIP_HEADER) + 1 :]
    return None


def _read_member(file: BinaryIO, start: int) -> GzipMember | None:
    """Read the member at an offset, or return `None` if it is damaged or truncated."""
    file.seek(start)
    decompressor = zlib.decompressobj(_GZIP_WBITS)
    content: list[bytes] = []
    end, size_bytes = start, 0
    while chunk := file.read(_GZIP_CHUNK_BYTES):
        end += len(chunk)
        try:
            content.append(decompressor.decompress(chunk))
        except zlib.error:
            return None
        if (size_bytes := size_bytes + len(content[-1])) > _MAX_MEMBER_BYTES:
            return None
        if decompressor.eof:
            return GzipMember(start, end - len(decompressor.unused_data), b"".join(content))
    return None


_SUFFIX = ".jsonl.gz"
_MAX_FILE_BYTES = 1 << 28
"""When a file reaches this size, the writer starts a new file."""
MAX_EXPORT_BYTES = 1 << 30
"""The maximum size of an export that can be imported, because all of its rows are held in memory."""
_MAX_ROW_BYTES = 3 * MAX_INPUT_BYTES
"""The maximum size of a row. The largest rows hold a definition, whose JSON text is escaped a second time."""
_MAX_TRACKED_FILES = 64
_COPY_CHUNK_BYTES = 1 << 20


class ArchiveWriter:
    """Writes and expires one scheduler's files in an archive directory."""

    def __init__(self, directory: Path, writer: str) -> None:
        self._directory, self._writer = directory, writer
        # The size up to which each recently used file is known to be intact.
        self._intact_sizes: FIFOCache[Path, int] = FIFOCache(_MAX_TRACKED_FILES)

    def append(self, rows: Sequence[ArchiveRow]) -> None:
        """Append rows to the file for the day on which their run finished, and return when they are on disk.

        Raises:
            OSError: If a write fails. The partly written member is removed from its file.
        """
        by_day: dict[str, list[ArchiveRow]] = {}
        for row in rows:
            by_day.setdefault(row.finished_at.date().isoformat(), []).append(row)
        for day, day_rows in by_day.items():
            lines = "".join(
                json.dumps({"table": row.table, **row.fields}, ensure_ascii=False) + "\n" for row in day_rows
            )
            member = gzip.compress(lines.encode(errors="replace"))
            self._directory.mkdir(parents=True, exist_ok=True)
            next(path for path in self._iter_paths(day) if self._try_append(path, member))

    def delete_expired(self, now: datetime, retention: timedelta) -> list[Path]:
        """Delete this writer's files that have not been modified for longer than `retention`, and return their paths.

        A file is named after the day on which its runs finished, but a run can be added much later. The file is then
        kept for the full retention period from that time.

        Raises:
            OSError: If a file cannot be deleted.
        """
        day = (now - retention).date().isoformat()
        old = [
            path
            for path in self._directory.glob(f"*.{self._writer}*{_SUFFIX}")
            if _parse_file_name(path)[:2] < (day, "")
        ]
        own = [path for path in sorted(old) if _parse_file_name(path)[1] == self._writer]
        expired = [
            path
            for path in own
            if get_filesystem_time_s(self._directory) - path.stat().st_mtime > retention.total_seconds()
        ]
        for path in expired:
            path.unlink()
        return expired

    def _iter_paths(self, day: str) -> Iterator[Path]:
        """Yield the path of the day's latest file, followed by the paths for new files."""
        existing = [_parse_file_name(path) for path in self._directory.glob(f"{day}.{self._writer}*{_SUFFIX}")]
        last = max((number for _, writer, number in existing if writer == self._writer), default=1)
        for number in itertools.count(last):
            yield self._directory / f"{day}.{self._writer}{f'.{number}' if number > 1 else ''}{_SUFFIX}"

    def _try_append(self, path: Path, member: bytes) -> bool:
        """Append a gzip member to an archive file and return `True`, unless the file is full or its end is damaged."""
        with path.open("ab", buffering=0) as file, _lock_exclusively(file):
            size = file.seek(0, os.SEEK_END)
            if size >= _MAX_FILE_BYTES or not self._is_intact(path, size):
                return False
            try:
                _write_all(file, member)
                os.fsync(file.fileno())
            except OSError:
                file.truncate(size)
                raise
        if not size:
            fsync_path(self._directory)
        self._intact_sizes[path] = size + len(member)
        return True

    def _is_intact(self, path: Path, size: int) -> bool:
        known = self._intact_sizes.get(path, 0)
        if known == size:
            return True
        with path.open("rb") as file:
            return find_intact_end(file, known if known < size else 0) == size


@dataclass(frozen=True, slots=True)
class ArchiveCorruption:
    """A part of an archive file that cannot be read."""

    path: Path
    description: str

    def __str__(self) -> str:
        return f"{self.path}: {self.description}"


class RunArchiveReader:
    """Reads runs from an archive. `corruptions` collects the unreadable parts encountered so far."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.corruptions: list[ArchiveCorruption] = []

    def read_run(self, run: str) -> list[Mapping[str, Any]]:
        """Return a run's archived rows, including its definition, or an empty list if the run is not in the archive."""
        return group_rows_by_run(self._iter_rows(f'"{run}"', '{"table": "workflows"'), {run}).get(run, [])

    def read_runs(self, runs: Collection[str]) -> dict[str, list[Mapping[str, Any]]]:
        """Return the archived rows of several runs, like `read_run`, in a single pass over the files."""
        return group_rows_by_run(self._iter_rows('"'), runs)

    def iter_runs(self) -> Iterator[tuple[RunId, Mapping[str, Any]]]:
        """Yield the ID and row of each archived run, oldest day first. A run may appear twice."""
        for row in self._iter_rows('{"table": "runs"'):
            yield RunId(str(row.get("id"))), row

    def _iter_rows(self, *parts: str) -> Iterator[Mapping[str, Any]]:
        """Yield the rows whose lines contain at least one of the given substrings."""
        for path in sorted(self._directory.glob(f"*{_SUFFIX}"), key=_parse_file_name):
            for lines in self._iter_members(path):
                yield from self._parse_rows(path, lines, parts)

    def _parse_rows(self, path: Path, lines: str, parts: tuple[str, ...]) -> Iterator[Mapping[str, Any]]:
        invalid_count = 0
        for line in lines.split("\n"):  # Not splitlines(), because a row's text may contain other line separators.
            if line.startswith('{"table": "'):
                if any(part in line for part in parts):
                    try:
                        yield json.loads(line)
                    except ValueError:
                        invalid_count += 1
            elif line:
                invalid_count += 1
        if invalid_count:
            self.corruptions.append(ArchiveCorruption(path, f"{invalid_count:,} lines are not valid database rows"))

    def _iter_members(self, path: Path) -> Iterator[str]:
        end = 0
        try:
            with path.open("rb") as file:
                for should_wait in (False, True):
                    if should_wait:
                        _wait_for_writer(file.fileno())
                    for member in iter_intact_members(file, end):
                        self._record_corruption(path, end, member.start)
                        end = member.end
                        yield member.content.decode(errors="replace")
                self._record_corruption(path, end, file.seek(0, os.SEEK_END))
        except OSError as error:
            self.corruptions.append(ArchiveCorruption(path, f"it cannot be read: {error.strerror}"))

    def _record_corruption(self, path: Path, start: int, end: int) -> None:
        if start < end:
            self.corruptions.append(
                ArchiveCorruption(path, f"{end - start:,} bytes starting at byte {start:,} are damaged")
            )


def group_rows_by_run(
    rows: Iterable[Mapping[str, Any]], runs: Collection[str] | None = None
) -> dict[str, list[Mapping[str, Any]]]:
    """Group archived rows by run, and add each run's definition. Of two copies of a row, the later one is used.

    If `runs` is given, only those runs are returned.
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
    return {
        run: [*run_rows.values(), *_select_definitions(run_rows.values(), definitions)]
        for run, run_rows in found.items()
    }


def _select_definitions(
    rows: Iterable[Mapping[str, Any]], definitions: Mapping[object, Mapping[str, Any]]
) -> list[Mapping[str, Any]]:
    digests = {row.get("digest") for row in rows if row["table"] == "runs"}
    return [definitions[digest] for digest in digests if digest in definitions]


def read_export(stream: IO[bytes], name: str) -> list[Mapping[str, Any]]:
    """Read the rows that `warrener admin archive export` has written.

    Raises:
        InvalidRequestError: If a line is not a row, or the input is too large to import in one step.
        OSError: If the stream cannot be read, or a line is too long.
    """
    rows, size_bytes = list[Mapping[str, Any]](), 0
    for line in read_lines_limited(stream, _MAX_ROW_BYTES):
        if (size_bytes := size_bytes + len(line)) > MAX_EXPORT_BYTES:
            message = "export fewer runs at a time, with --since and --until"
            raise InvalidRequestError(f"{name} is longer than the limit of {MAX_EXPORT_BYTES:,} bytes; {message}")
        if line.strip():
            try:
                row = json.loads(line)
            except (ValueError, RecursionError) as error:
                raise InvalidRequestError(f"{name} is not valid JSON Lines: {error}") from error
            is_row = isinstance(row, dict) and isinstance(row.get("table"), str)
            if not is_row or any(isinstance(value, list | dict) for value in row.values()):
                raise InvalidRequestError(f"{name} has lines that `warrener admin archive export` did not write")
            rows.append(row)
    return rows


def validate_archived_rows(run: str, rows: Sequence[Mapping[str, Any]]) -> list[Mapping[str, Any]]:
    """Validate the rows of an archived run as untrusted input.

    All runs share definitions by digest, so each definition must pass the same checks as a submission, and its row is
    rebuilt from its text. The database layer checks the column types, and how the rows relate to existing data.

    Returns:
        The rows to insert into the database.

    Raises:
        InvalidRequestError: If Warrener could not have written one of the rows.
    """
    found: list[Mapping[str, Any]] = []
    for row in rows:
        try:
            found.append(_ROW_VALIDATORS.get(row["table"], dict)(row))
        except (InvalidWorkflowError, ValueError, TypeError, KeyError, RecursionError) as error:
            raise InvalidRequestError(
                f"run {run[:40]} has an invalid row in {row['table']}: {describe_error(error)}"
            ) from error
    return found


def _validate_definition_row(row: Mapping[str, Any]) -> Mapping[str, Any]:
    definition = WorkflowDefinition.parse(json.loads(row["definition"]), add_converters=False)
    if definition.digest != row["digest"]:
        raise ValueError("the definition does not match its digest")
    rebuilt = build_definition_row(definition, MIN_DATETIME)
    return {
        **row,
        "name": rebuilt.name,
        "version": rebuilt.version,
        "definition": rebuilt.definition,
        "package": rebuilt.package,
        "plan": rebuilt.plan,
    }


def _validate_run_row(row: Mapping[str, Any]) -> Mapping[str, Any]:
    if not is_run_id(row["id"]) or not is_valid_name(row["owner"]) or not is_project_name(row["project"]):
        raise ValueError("its id, owner or project is not valid")
    params = json.loads(row["params"])
    if not isinstance(params, dict) or any(find_non_json(params)):
        raise ValueError("its parameters are not a JSON object")
    return row


def _validate_task_row(row: Mapping[str, Any]) -> Mapping[str, Any]:
    validate_stored_policy(parse_policy(row["policy"]))
    TaskKind(row["kind"])
    if row.get("wait_state") is not None:
        parse_wait_state(row["wait_state"])
    if not isinstance(json.loads(row["spec"]), dict):  # The worker validates the spec's fields, as it always does.
        raise TypeError("its task spec is not a JSON object")
    if row.get("output") is not None:
        json.loads(row["output"])
    return row


_ROW_VALIDATORS: Mapping[str, Callable[[Mapping[str, Any]], Mapping[str, Any]]] = {
    "workflows": _validate_definition_row,
    "runs": _validate_run_row,
    "tasks": _validate_task_row,
}


def copy_archive(source: Path, target: Path) -> None:
    """Copy an archive's files, each up to the end of its writer's last complete append.

    A file is skipped if the target already has a copy that is at least as long.

    Raises:
        OSError: If a file cannot be copied.
    """
    for path in sorted(source.glob(f"*{_SUFFIX}")):
        copy = target / path.name
        if path.is_file() and not (copy.exists() and copy.stat().st_size >= path.stat().st_size):
            target.mkdir(parents=True, exist_ok=True)
            with path.open("rb") as file:
                _wait_for_writer(file.fileno())
                size = path.stat().st_size
                temp_path = copy.with_name(f".{copy.name}.unfinished")
                with temp_path.open("wb") as temp_file:
                    while size and (chunk := file.read(min(size, _COPY_CHUNK_BYTES))):
                        size -= temp_file.write(chunk)
                    temp_file.flush()
                    os.fsync(temp_file.fileno())
                temp_path.replace(copy)


def _parse_file_name(path: Path) -> tuple[str, str, int]:
    """Return the day, writer and number from a file name. Files are read in the order of this tuple."""
    day, _, rest = path.name.removesuffix(_SUFFIX).partition(".")
    writer, _, number = rest.partition(".")
    return day, writer, int(number) if number.isascii() and number.isdigit() else 1


def _write_all(file: FileIO, content: bytes) -> None:
    """Write all of the content to an unbuffered file, continuing after partial writes.

    The file is unbuffered because a buffer would repeat a failed write later.
    """
    remaining = memoryview(content)
    while remaining:
        remaining = remaining[file.write(remaining) or 0 :]


@contextmanager
def _lock_exclusively(file: FileIO) -> Iterator[None]:
    """Lock a file for writing.

    The lock is released explicitly, because processes forked by a user's function inherit the file descriptor.
    """
    with suppress(OSError):  # Some network file systems do not support locks.
        fcntl.flock(file, fcntl.LOCK_EX)
    try:
        yield
    finally:
        with suppress(OSError):
            fcntl.flock(file, fcntl.LOCK_UN)


def _wait_for_writer(handle: int) -> None:
    """Wait until no writer is appending a member to the file."""
    with suppress(OSError):
        fcntl.flock(handle, fcntl.LOCK_SH)
        fcntl.flock(handle, fcntl.LOCK_UN)


def fsync_path(path: Path) -> None:
    """Flush a file, or a directory's entries, to disk."""
    handle = os.open(path, os.O_RDONLY)
    try:
        os.fsync(handle)
    finally:
        os.close(handle)
