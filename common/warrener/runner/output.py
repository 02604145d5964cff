"""Records what a command prints, in a bounded amount of space."""

from __future__ import annotations

import os

from warrener.runner.files import create_file, remove_file, write_all

FILE_BYTES = 1024 * 1024  # The maximum amount of output in one log file.
MAX_BUFFERED_BYTES = 16 * 1024


def encode_chunk(stream: int, data: bytes) -> bytes:
    """Return some output as it stands in a log file."""
    return b"oe"[stream : stream + 1] + len(data).to_bytes(4, "big") + data


class JobOutputRecorder:
    """Writes the command's stdout and stderr, interleaved as they are read, to `log.0`, `log.1` and so on.

    Each file starts with a line that gives the number of stdout and stderr bytes before the file. Chunks follow, each
    consisting of `o` or `e` for the stream, a four-byte length, and the data. The number of files is limited: half of
    them hold the start of the output, and half hold the latest output. Disk and memory usage are therefore bounded
    however long the output is.
    """

    def __init__(self, max_log_bytes: int) -> None:
        self._max_file_bytes = max(1, min(FILE_BYTES, max_log_bytes // 8))
        self._max_files = max(4, max_log_bytes // self._max_file_bytes)
        self._file_numbers: list[int] = []
        self._next = 0
        self._file = -1
        self._size = 0  # Bytes written to the current file, including headers.
        self._text_bytes = 0  # Bytes of command output in the current file.
        self._stream_offsets = [0, 0]
        self._start()

    def _start(self) -> None:
        try:
            self._open_next_file()  # Create the file before the command can put something at its path.
        except OSError:
            pass  # A full disk must not stop the command.

    def append(self, stream: int, chunk: bytes) -> None:
        """Record a chunk of output. `stream` is 0 for stdout and 1 for stderr."""
        while chunk:
            try:
                if self._file < 0 or self._text_bytes >= self._max_file_bytes:
                    self._open_next_file()
                piece = chunk[: self._max_file_bytes - self._text_bytes]
                self._write(encode_chunk(stream, piece))
            except OSError:
                self.close()  # The header line of the next file shows how much was dropped.
                self._stream_offsets[stream] += len(chunk)
                return
            self._text_bytes += len(piece)
            self._stream_offsets[stream] += len(piece)
            chunk = chunk[len(piece) :]

    @property
    def is_empty(self) -> bool:
        """Whether the command has printed nothing."""
        return not any(self._stream_offsets)

    def free_space(self) -> None:
        """Delete the newer half of the files, to make space for the exit report on a full disk."""
        self.close()
        while len(self._file_numbers) > self._max_files // 2:
            remove_file(f"log.{self._file_numbers.pop()}")

    def _open_next_file(self) -> None:
        self.close()
        number, self._next = self._next, self._next + 1
        self._file = create_file(f"log.{number}")
        self._file_numbers.append(number)
        try:
            self._write(b"%d %d\n" % tuple(self._stream_offsets))
        except OSError:
            self.close()
            remove_file(f"log.{self._file_numbers.pop()}")
            raise
        if len(self._file_numbers) > self._max_files:
            remove_file(f"log.{self._file_numbers.pop(self._max_files // 2)}")

    def close(self) -> None:
        """Close the current file."""
        if self._file >= 0:
            os.close(self._file)
        self._file = -1
        self._size = 0
        self._text_bytes = 0

    def _write(self, data: bytes) -> None:
        """Write all of the data, or none of it if an error occurs."""
        try:
            write_all(self._file, data)
        except OSError:
            os.ftruncate(self._file, self._size)
            raise
        self._size += len(data)


class BufferedRecorder(JobOutputRecorder):
    """Keeps a short log in memory, until it grows or is told to write files.

    Attributes:
        is_in_memory: Whether it has no files.
    """

    def _start(self) -> None:
        self._chunks: list[tuple[int, bytes]] = []
        self._free_bytes = MAX_BUFFERED_BYTES
        self.is_in_memory = True

    def append(self, stream: int, chunk: bytes) -> None:
        self._free_bytes -= len(chunk)
        if self._free_bytes < 0:
            self.write_to_files()
        if not self.is_in_memory:
            super().append(stream, chunk)
        elif chunk:
            self._chunks.append((stream, chunk))

    def write_to_files(self) -> None:
        """Write the output so far, and all that follows, to files."""
        if self.is_in_memory:
            self.is_in_memory = False
            super()._start()
            for stream, chunk in self._chunks:
                super().append(stream, chunk)

    def encode(self) -> bytes:
        """Return the chunks that are in memory, as in a file without its first line."""
        return b"".join([encode_chunk(stream, chunk) for stream, chunk in self._chunks])
