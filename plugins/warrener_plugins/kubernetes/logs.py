"""Copies a Pod's log to the worker while the Pod runs, because rotation and eviction delete it from the cluster."""

from __future__ import annotations

import struct
import tempfile
import threading
from array import array
from bisect import bisect_right
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final, Literal

from warrener.targets.base import JobOutputChunk
from warrener_plugins.kubernetes.api import KubernetesApi
from warrener_plugins.kubernetes.protocol import TASK_CONTAINER, LogRecord, PodReport, parse_log_line

_STREAMS: Final[tuple[Literal["stdout", "stderr"], ...]] = ("stdout", "stderr")
_HEADER: Final = struct.Struct("<BQH")
"""The stream of a block, its offset in that stream, and its length."""
_BLOCK_BYTES: Final = 4096
_MAX_MEMORY_BYTES: Final = 128 * 1024
_MAX_FILE_BYTES: Final = 256 * 1024 * 1024
_MAX_LINE_BYTES: Final = 8 * 1024 * 1024
_FOLLOW_TIMEOUT_S: Final = 300.0
_FETCH_TIMEOUT_S: Final = 30.0


class PodLog:
    """The output, progress and result of one attempt. The event loop writes it, and other threads read it."""

    def __init__(self) -> None:
        self.progress = ""
        self.report: PodReport | None = None
        self.logged_result: bytes | None = None
        self._file = tempfile.SpooledTemporaryFile(_MAX_MEMORY_BYTES)  # noqa: SIM115 - see `close`
        self._lock = threading.Lock()
        self._size = 0
        self._offsets = [0, 0]
        self._progress_offset = -1
        self._index_totals = array("Q", [0])
        self._index_positions = array("Q", [0])
        self._total = 0
        """For some blocks, the number of output bytes before them and their position in the file."""
        self._since = ""

    async def fetch(self, api: KubernetesApi, pod: str, *, follow: bool = False) -> None:
        """Copy the new part of a Pod's log. Raise `KubernetesError` on failure; the next call continues from there."""
        params: dict[str, Any] = {"container": TASK_CONTAINER, "timestamps": True, "follow": follow}
        if self._since:
            params["sinceTime"] = self._since
        timeout_s = _FOLLOW_TIMEOUT_S if follow else _FETCH_TIMEOUT_S
        rest = b""
        async with api.stream(f"pods/{pod}/log", params=params, read_timeout_s=timeout_s) as response:
            async for data in response.aiter_bytes():
                *lines, rest = (rest[-_MAX_LINE_BYTES:] + data).split(b"\n")
                for line in lines:
                    timestamp, _, text = line.partition(b" ")
                    if (record := parse_log_line(text)) is not None:
                        self._since = timestamp.decode(errors="replace")
                        self.add(record)

    def add(self, record: LogRecord) -> None:
        """Store a record, unless it has been stored before."""
        if record.kind == "result":
            self.logged_result = record.data
        elif record.kind == "progress":
            if record.offset > self._progress_offset:
                self._progress_offset = record.offset
                self.progress = record.data.decode(errors="replace")
        else:
            stream = _STREAMS.index(record.kind)
            for start in range(max(0, self._offsets[stream] - record.offset), len(record.data), _BLOCK_BYTES):
                if self._size < _MAX_FILE_BYTES:
                    self._append(stream, record.offset + start, record.data[start : start + _BLOCK_BYTES])

    def has_result(self, report: PodReport) -> bool:
        """Return whether the job's result is available, or is not supposed to be in the log."""
        return report.result_crc is None or self.logged_result is not None

    def is_complete(self, report: PodReport) -> bool:
        """Return whether the last record that the runner has written is here."""
        return tuple(self._offsets) == report.output_bytes and self.has_result(report)

    def finish(self, report: PodReport) -> None:
        """Record the runner's report, and mark the output that has not arrived as missing."""
        self.report = report
        self.progress = report.progress
        for stream, size in enumerate(report.output_bytes):
            if size > self._offsets[stream]:
                self._append(stream, size, b"")

    def read_block(self, position: int) -> tuple[int, int, bytes] | None:
        """Return the stream, offset and data of the block at a position of the file, or `None` at its end."""
        with self._lock, suppress(OSError):
            if position < self._size:
                self._file.seek(position)
                stream, offset, length = _HEADER.unpack(self._file.read(_HEADER.size))
                return stream, offset, self._file.read(length)
        return None

    def find_tail(self, tail_bytes: int) -> int:
        """Return the position of a block from which at least this much output remains, or 0."""
        with self._lock:
            return self._index_positions[bisect_right(self._index_totals, max(0, self._total - tail_bytes)) - 1]

    def close(self) -> None:
        """Discard the output."""
        with self._lock, suppress(OSError):
            self._size = 0
            self._file.close()

    def _append(self, stream: int, offset: int, data: bytes) -> None:
        with self._lock, suppress(OSError):  # On a full disk, the next block shows how much is missing.
            self._file.seek(self._size)
            written = self._file.write(_HEADER.pack(stream, offset, len(data)) + data)
            self._file.flush()
            if self._total - self._index_totals[-1] >= _BLOCK_BYTES:
                self._index_totals.append(self._total)
                self._index_positions.append(self._size)
            self._size = self._size + written
            self._total = self._total + len(data)
            self._offsets[stream] = offset + len(data)


class PodOutputReader:
    """A `JobOutputReader` for a `PodLog`."""

    def __init__(self, log: PodLog) -> None:
        self._log = log
        self._position = 0
        self._offsets = [0, 0]

    def read(self, max_bytes: int) -> Sequence[JobOutputChunk]:
        chunks = []
        while max_bytes > 0 and (block := self._log.read_block(self._position)) is not None:
            stream, offset, data = block
            start = max(0, self._offsets[stream] - offset)
            part = data[start : start + max_bytes]
            chunks.append(JobOutputChunk(_STREAMS[stream], part, max(0, offset - self._offsets[stream])))
            self._offsets[stream] = offset + start + len(part)
            max_bytes = max_bytes - len(part)
            if start + len(part) == len(data):
                self._position += _HEADER.size + len(data)
        return chunks

    def skip_to_tail(self, tail_bytes: int) -> None:
        self._position = max(self._position, self._log.find_tail(tail_bytes))

    def read_result(self, max_bytes: int) -> bytes | None:
        result = self._log.report.get_result(self._log.logged_result) if self._log.report else None
        return None if result is None else result[:max_bytes]

    def read_progress(self) -> str:
        return self._log.progress
