"""A file on its way to its name: written beside it, checked, and renamed into place when it is whole.

The sentence for a disk that is too small for what is to come.
"""

from __future__ import annotations

import errno
import fcntl
import hashlib
import os
import secrets
from contextlib import suppress
from typing import Final

from warrener.core.errors import Cause, TaskFailed
from warrener.core.sizes import binary_size_text
from warrener.fs.threads import held, in_thread
from warrener.transfers.base import Source, Transferred
from warrener.transfers.paths import Beneath, open_folder

PIECE_BYTES: Final = 4 * 1024 * 1024
LASTING_BYTES: Final = 4 * PIECE_BYTES
"""From this size on, a file whose checksum is known goes on where an earlier transfer has ended."""
_HOLE_BYTES: Final = 64 * 1024
_EMPTY: Final = bytes(_HOLE_BYTES)
_FULL: Final = frozenset({errno.ENOSPC, errno.EDQUOT})
_WRITE: Final = os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC


class Arrival:
    """A file being written below a root under a name that nobody looks for.

    Methods block: call them in a thread. They raise OSError as the system does; `receive` turns it into a sentence.

    A large file with a known checksum stays if its transfer is cut off, and the next one goes on with it. A `hidden`
    file has its own name from the beginning, for its folder does not have its own yet.
    """

    def __init__(self, source: Source, destination: Beneath, *, hidden: bool) -> None:
        self.destination = destination
        size_bytes, stored_bytes = source.size_bytes, source.stored_bytes
        self._has_holes = size_bytes is not None and stored_bytes is not None and stored_bytes < size_bytes
        self.size_bytes = 0
        self._digest = hashlib.sha256()
        self._is_hidden, self._changed_s = hidden, source.changed_s
        self._lasts = source.seeks and source.sha256 is not None and (size_bytes or 0) >= LASTING_BYTES
        self._is_finished = False
        with open_folder(destination, create=True) as folder:
            self._folder = os.dup(folder)
        try:
            self._name, self._file = self._opened(source)
            self._refuse_what_cannot_fit(stored_bytes if self._has_holes else size_bytes)
        except BaseException:
            os.close(self._folder)
            raise
        self._most_bytes = self._room_bytes() // 2 if size_bytes is None else None

    def _opened(self, source: Source) -> tuple[str, int]:
        """Open the file that an earlier transfer has left, or a new one."""
        if self._is_hidden:
            return self.destination.name, os.open(self.destination.name, _WRITE, source.mode, dir_fd=self._folder)
        if self._lasts:
            with suppress(OSError):  # another transfer writes it now, or a job has put something in its place
                return self._left_by_another(source)
            self._lasts = False
        name = f".{secrets.token_hex(8)}.part"  # this fits wherever the name itself does
        return name, os.open(name, _WRITE | os.O_EXCL, source.mode, dir_fd=self._folder)

    def _left_by_another(self, source: Source) -> tuple[str, int]:
        told = os.fsencode(f"{source.sha256} {self.destination.name}")
        name = f".{hashlib.sha256(told).hexdigest()[:16]}.part"
        file = os.open(name, _WRITE, source.mode, dir_fd=self._folder)
        try:
            os.ftruncate(file, os.fstat(file).st_size)  # which only a file allows
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BaseException:
            os.close(file)
            raise
        return name, file

    def resume(self) -> int:
        """Return how many bytes are there from an earlier transfer, and need not come again."""
        if not self._lasts:
            os.ftruncate(self._file, 0)
        while piece := os.read(self._file, PIECE_BYTES):
            self._digest.update(piece)
            self.size_bytes += len(piece)
        return self.size_bytes

    def restart(self) -> None:
        """Forget what is there: it was the beginning of something else."""
        os.ftruncate(self._file, 0)
        os.lseek(self._file, 0, os.SEEK_SET)
        self._digest, self.size_bytes = hashlib.sha256(), 0

    def write(self, piece: bytes) -> int:
        """Append a piece; return the bytes so far.

        A source of unknown size may never end: it gets half of the room that was there.
        """
        if self._most_bytes is not None and self.size_bytes + len(piece) > self._most_bytes:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        step_bytes = _HOLE_BYTES if self._has_holes else max(1, len(piece))
        for start in range(0, len(piece), step_bytes):
            self._store(piece[start : start + step_bytes])
        self._digest.update(piece)
        self.size_bytes += len(piece)
        return self.size_bytes

    def _store(self, block: bytes) -> None:
        if self._has_holes and block == _EMPTY[: len(block)]:
            os.lseek(self._file, len(block), os.SEEK_CUR)
            return
        rest = memoryview(block)
        while rest:
            rest = rest[os.write(self._file, rest) :]

    def finish(self) -> str:
        """Put the file in its place, durably; return its digest."""
        if self._has_holes:
            os.ftruncate(self._file, self.size_bytes)  # the file may end with a hole
        if self._is_hidden:  # its folder is synced as a whole
            changed_s = self._changed_s or 0
            os.utime(self._file, (changed_s, changed_s))
        else:
            os.fsync(self._file)
            os.rename(self._name, self.destination.name, src_dir_fd=self._folder, dst_dir_fd=self._folder)
            os.fsync(self._folder)
        self._is_finished = True
        return self.sha256

    @property
    def sha256(self) -> str:
        return self._digest.hexdigest()

    def check(self, source: Source) -> None:
        """Raise TaskFailed unless this is the file that was announced."""
        try:
            check(source, self.destination, self.size_bytes, self.sha256)
        except TaskFailed:
            self.spoil()
            raise

    def spoil(self) -> None:
        """Let nothing of it stay, for it is no good, or there is no room."""
        self._lasts = False

    def close(self) -> None:
        """Release the descriptors, and remove the file if nothing will come of it."""
        os.close(self._file)
        if not self._is_finished and not self._lasts:
            with suppress(FileNotFoundError):
                os.unlink(self._name, dir_fd=self._folder)
        os.close(self._folder)

    def _refuse_what_cannot_fit(self, size_bytes: int | None) -> None:
        """Raise OSError if the rest of the file does not fit."""
        there_bytes = os.fstat(self._file).st_blocks * 512
        if size_bytes is not None and size_bytes - there_bytes > self._room_bytes():
            self._lasts = False
            os.close(self._file)
            os.unlink(self._name, dir_fd=self._folder)
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    def _room_bytes(self) -> int:
        room = os.fstatvfs(self._folder)
        return room.f_bavail * room.f_frsize


async def receive(source: Source, destination: Beneath, *, hidden: bool = False) -> Transferred:
    """Write a source to its destination, as a whole and checked, or not at all; raises TaskFailed.

    `hidden`: its folder does not have its name yet.
    """
    written_bytes = 0
    try:
        async with held(lambda: Arrival(source, destination, hidden=hidden), Arrival.close) as arrival:
            start = await in_thread(arrival.resume)
            try:
                await _write(source, arrival, start)
                if start and arrival.sha256 != source.sha256:  # it began with something else
                    await in_thread(arrival.restart)
                    await _write(source, arrival, 0)
                arrival.check(source)
                digest = await in_thread(arrival.finish)
            except OSError as error:
                if error.errno in _FULL:
                    arrival.spoil()
                raise
            finally:
                written_bytes = arrival.size_bytes
            return Transferred(str(destination), arrival.size_bytes, digest)
    except OSError as error:
        raise failure(error, source.name, destination, source.size_bytes, written_bytes) from error


async def _write(source: Source, arrival: Arrival, start: int) -> None:
    async for piece in source.read(start):
        await in_thread(arrival.write, piece)


def check(source: Source, to: object, size_bytes: int, sha256: str) -> None:
    """Raise TaskFailed unless this is the file that was announced."""
    if source.size_bytes is not None and size_bytes != source.size_bytes:
        raise TaskFailed(
            Cause.STAGE,
            f"cannot stage {source.name} to {to}: {size_bytes} bytes came instead of the {source.size_bytes} announced;"
            " the source was cut off or changed meanwhile",
        )
    if source.sha256 is not None and sha256 != source.sha256:
        raise TaskFailed(
            Cause.STAGE,
            f"cannot stage {source.name} to {to}: its sha256 is {sha256}, but {source.sha256} was expected; the source"
            " is corrupt or has changed",
        )


def failure(
    error: OSError, source: str, destination: Beneath | None, size_bytes: int | None = None, written_bytes: int = 0
) -> TaskFailed:
    """Return the error of a transfer for a system error."""
    said = f"cannot stage {source}{f' to {destination}' if destination else ''}: "
    if error.errno in _FULL and destination is not None:
        return TaskFailed(Cause.STAGE, said + _full(error, destination, size_bytes, written_bytes))
    reasons: dict[int | None, str] = {
        errno.ENOENT: "there is no such file",
        errno.EISDIR: "it is a directory; to stage all of one, let both places end with /",
        errno.ENOTDIR: "a part of the path is a file, not a folder",
        errno.EACCES: "the worker's user may not",
        errno.ENAMETOOLONG: "the name is too long",
        errno.EROFS: "the file system is read-only",
    }
    reason = reasons.get(error.errno, error.strerror or str(error))
    at = f" ({error.filename})" if error.filename else ""
    return TaskFailed(Cause.STAGE, f"{said}{reason}{at}")


def _full(error: OSError, destination: Beneath, size_bytes: int | None, written_bytes: int) -> str:
    what = "the quota is used up" if error.errno == errno.EDQUOT else "the disk is full"
    if size_bytes is None:
        needed = f"it gave way after {written_bytes} bytes, of a size that the source does not announce"
    else:
        try:
            room = os.statvfs(destination.root)
            free_bytes = room.f_bavail * room.f_frsize
            needed = f"{size_bytes} bytes are needed, {free_bytes} are free"
        except OSError:
            needed = f"{size_bytes} bytes are needed"
    return f"{what}: {needed}; make room below {destination.root}, then retry"


def no_room(source: str, to: str, free_bytes: int, coming_bytes: int) -> TaskFailed:
    """Return the error of a transfer that does not begin, because it would not fit."""
    free, coming = binary_size_text(free_bytes), binary_size_text(coming_bytes)
    return TaskFailed(
        Cause.STAGE, f"cannot stage {source} to {to}: {free} are free there, {coming} are to come; make room"
    )
