"""The program at the site of a run, for its jobs that are guests at other sites.

A guest has an own folder here, too, as if it worked here. So its outputs appear by the same steps as those of any job,
and a later attempt fences it in the same way, wherever that one works. Each question may be repeated.

    work/<attempt>/lock         made by `begin` alone, so that it is missing once a later attempt has begun
    work/<attempt>/.<name>.part an output that is arriving
"""

from __future__ import annotations

import asyncio
import fcntl
import hashlib
import os
import shutil
from base64 import b64decode, b64encode
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path, PurePosixPath
from typing import Any, Final

from warrener.core.errors import Cause, TaskFailed
from warrener.core.ids import AttemptRef
from warrener.core.sizes import binary_size_text
from warrener.fs.job_files import Stamp, brought, described, inputs, is_full, make, parent, set_mode
from warrener.fs.safe_io import entered, open_regular, read_regular
from warrener.fs.site import ID_FILE, Site
from warrener.fs.work_directory import OwnFolder, superseded
from warrener.targets.base import JobFile, NoRoom
from warrener.targets.remote import codec
from warrener.targets.remote.file_cache import fetch
from warrener.targets.remote.rpc_server import answer_by

_WRITE: Final = os.O_WRONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC


def main(said: dict[str, Any]) -> None:
    """Serve on the standard streams."""
    answer_by(RunFolders(Site(said["site"], Path(said["root"]))))


class RunFolders:
    """The questions that are answered, by their names."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self._digests: dict[Stamp, str] = {}
        self._looking = ThreadPoolExecutor(1)
        """Its own thread: the common ones may all read large files, and the worker would take us for dead."""

    async def folder_id(self) -> str:
        """Return the id of the site's folder; empty without one. Raises TaskFailed if it is another user's."""
        return await asyncio.get_running_loop().run_in_executor(self._looking, self._folder_id)

    async def step(self, name: str, ref: list[Any], project: str, given: list[Any]) -> Any:
        """Do one of the steps of `_Steps` for an attempt."""
        steps = _Steps(self._site, codec.read_ref(ref), project, self._digests)
        try:
            return await asyncio.to_thread(getattr(steps, name), *given)
        except OSError as error:
            if is_full(error):
                raise NoRoom(f"the disk or the quota of site {self._site.name} is full") from error
            raise

    def _folder_id(self) -> str:
        file = self._site.root / ID_FILE
        if not file.exists():
            return ""
        if file.stat().st_uid != os.getuid():
            says = f"WARRENER_OTHER_SITES logs in at site {self._site.name} as another user than that of its workers"
            raise TaskFailed(Cause.REFUSED, says)
        return read_regular(file, 100).decode(errors="replace").strip()


class _Steps:
    """The steps of one attempt, in their order. All wait for the disk."""

    def __init__(self, site: Site, ref: AttemptRef, project: str, digests: dict[Stamp, str]) -> None:
        self._own, self._run = OwnFolder(site.work, ref), site.run_folder(ref.run, project)
        self._site, self._digests = site, digests

    def begin(self, names: list[str], iteration: int) -> list[JobFile]:
        """Fence the attempts before this one; return its inputs."""
        if not os.path.lexists(self._own.folder / "lock"):
            self._own.begin(self._run, iteration)
            (self._own.folder / "lock").touch(0o600)
        return [described(self._run, file, self._digests) for file in inputs(self._run, names)]

    def read(self, name: str, at: int, most: int) -> str:
        return b64encode(fetch(self._run, name, at, most)).decode()

    def expect(self, said: list[Any]) -> dict[str, int]:
        """Return the outputs that have to come, each with the bytes that it has here."""
        with self._alone():
            files = [] if self._own.is_moving else [JobFile(*file) for file in said]
            missing = {file: at for file in files if (at := self._arrived(file)) is not None}
            coming, disk = sum(file.size_bytes - at for file, at in missing.items()), shutil.disk_usage(self._site.work)
        if 0 < disk.total < coming:
            raise OSError(f"they need {binary_size_text(coming)}, and the disk has {binary_size_text(disk.total)}")
        if disk.total and disk.free < coming:
            free = binary_size_text(disk.free)
            raise NoRoom(f"{free} are free at site {self._site.name}, {binary_size_text(coming)} are to come")
        return {file.name: at for file, at in missing.items()}

    def write(self, said: list[Any], at: int, data: str) -> None:
        """Write a piece of an output. With the last one it gets its name, or goes if it is damaged."""
        file, piece = JobFile(*said), b64decode(data)
        part = _part_of(file)
        with self._alone() as folder:
            try:
                with os.fdopen(os.open(part.name, _WRITE | os.O_CREAT, 0o600, dir_fd=folder), "wb") as opened:
                    opened.seek(at)
                    opened.write(piece)
            except OSError:
                self._drop(part)  # two halves could fill the disk, and wait for each other
                raise
            if at + len(piece) < file.size_bytes:
                return
            if described(self._own.folder, part).sha256 == file.sha256:
                self._settle(part, file)
            self._drop(part)

    def move(self, names: list[str], input_names: list[str], iteration: int) -> None:
        with self._alone():
            self._own.move_outputs(names, self._run, inputs=input_names, iteration=iteration)

    def remove(self, with_outputs: bool) -> None:  # noqa: FBT001 - as it travels
        with suppress(TaskFailed), self._alone():
            self._own.undo(self._run, also_all=with_outputs)
            (self._own.folder / "lock").unlink()
        self._own.remove()

    def _arrived(self, file: JobFile) -> int | None:
        """Return how many bytes of an output are here; None if it is whole, as one is that the run has already."""
        if file.kind != "file":
            make(self._own.files, file)
        if os.path.lexists(self._own.files / file.name):
            return None
        part = _part_of(file)
        with suppress(FileNotFoundError):
            return min(file.size_bytes, (self._own.folder / part.name).lstat().st_size)
        try:
            if not brought(self._run, file.name, self._own.folder, part):
                return 0
            self._settle(part, file)
        finally:
            self._drop(part)
        return None

    def _settle(self, part: JobFile, file: JobFile) -> None:
        set_mode(self._own.folder, part)
        with open_regular(self._own.folder / part.name) as whole:
            os.fsync(whole.fileno())
        with parent(self._own.files, file.name, create=True) as above:
            os.rename(self._own.folder / part.name, PurePosixPath(file.name).name, dst_dir_fd=above)

    def _drop(self, part: JobFile) -> None:
        (self._own.folder / part.name).unlink(missing_ok=True)

    @contextmanager
    def _alone(self) -> Iterator[int]:
        """Lend the own folder once no step from before a cut is at work in it; raises TaskFailed if it is fenced."""
        try:
            with entered(self._own.folder) as folder, os.fdopen(os.open("lock", _WRITE, dir_fd=folder), "wb") as lock:
                with suppress(OSError):  # some file systems have no locks
                    fcntl.flock(lock, fcntl.LOCK_EX)
                os.lstat("lock", dir_fd=folder)
                yield folder
        except FileNotFoundError:
            if (self._own.folder / "lock").exists():
                raise
            raise superseded() from None


def _part_of(file: JobFile) -> JobFile:
    return file._replace(name=f".{hashlib.sha256(f'{file.sha256} {file.name}'.encode()).hexdigest()[:32]}.part")
