"""Copies files into a directory of the user without losing anything that the user has written there.

A file that still has the content in the `DeliveryRecord` can be replaced, and can be removed if the store has a copy.
Any other file that has to go is moved to a backup directory, and the caller tells the user about it. All new files are
copied before the first one is renamed to its place, so a full disk leaves the earlier ones as they were. Repeating a
delivery completes it.

    <project>/.warrener/delivered/<hash of the destination>.json    the record, with a `.lock` beside it
    <project>/.warrener/backups/<time>/                             the files that were in the way, with a final `~`
"""

from __future__ import annotations

import errno
import hashlib
import os
import secrets
import shutil
import stat
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from datetime import UTC, datetime
from itertools import filterfalse, product, takewhile
from pathlib import Path

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.system.files import O_SEARCH, sync_filesystem
from warrener.files.base import MissingContentError
from warrener.files.delivery_record import DeliveryPlan, DeliveryRecord, Publication
from warrener.files.digests import lock
from warrener.files.directory_store import (
    DirectoryStore,
    copy_content,
    fold_path,
    reject_name_collisions,
)
from warrener.files.local_access import LocalAccess
from warrener.files.manifest import Entry, Manifest
from warrener.files.patterns import iter_parents
from warrener.fs.cancellation import raise_if_cancelled
from warrener.fs.ignore_file import create_ignore_file
from warrener.fs.locks import close_on_fork, try_lock
from warrener.fs.permissions import create_directory, get_group, restrict_mode, set_group
from warrener.fs.safe_io import (
    Descriptor,
    keep_unreadable,
    open_directory,
    open_regular_file,
    open_resolved_fd,
    write_atomically,
)
from warrener.model.ids import get_creation_key

STATE_DIR_NAME = ".warrener"
_OWN_FILES = LocalAccess(trusts_workflows=True)
_LOCK_POLL_INTERVAL_S = 0.05


class ContentNeededError(MissingContentError):
    """The store lacks the contents of `entries`. The delivery can be repeated once they have been fetched."""

    def __init__(self, entries: Sequence[Entry]) -> None:
        super().__init__(entries[0].path, {entry.task for entry in entries})
        self.entries = entries


class Delivery:
    """The changes of one task to one directory. All methods block on disk I/O, and may raise `OSError`.

    Attributes:
        changed: The paths of the files and links that have been written.
        removed: The paths of the earlier results that have been removed.
        retired: The new path of each of those that was moved to the backups.
        backups: The new path of each file of the user that was in the way.
        superseded: For each path that was left alone, the newer run whose results are there.
    """

    def __init__(self, directory: Path, state_dir: Path, name: str, store: DirectoryStore, access: LocalAccess) -> None:
        self._directory = directory
        self._state_dir = state_dir
        self._store = store
        self._access = access
        self._record_name = f"{name}.json"
        self._temporary_name = f".warrener-{name}"
        self._backup_name = new_backup_name()
        self._record = DeliveryRecord()
        self._saved = b""
        self._real_dirs: dict[str, Path | None] = {"": directory}
        self._opened: tuple[Path, int] | None = None
        self._descriptors = ExitStack()
        self.changed: list[str] = []
        self.removed: list[str] = []
        self.retired: dict[str, Path] = {}
        self.backups: dict[str, Path] = {}
        self.superseded: dict[str, str] = {}

    def close(self) -> None:
        self._opened = None
        self._descriptors.close()

    def place(
        self, entries: Iterable[Entry], run: Publication | None = None, *,
        is_stale: Callable[[str], bool] | None = None, units: Collection[str] = (), keeps_changes: bool = False,
        has_copy: Callable[[str], bool] | None = None,
    ) -> None:  # fmt: skip
        """Give each path its entry's content and mode. One that already has them is left alone, and needs no content.

        Args:
            entries: The files, directories and links.
            run: The run that publishes them, if they also replace its earlier results.
            is_stale: Says which paths of earlier deliveries to remove, unless they were published.
            units: The units that this run has produced. `is_stale` also decides about their published members.
            keeps_changes: Whether to leave the files alone that someone else has written.
            has_copy: Says whether a content is kept elsewhere, if the delivery's own store is only temporary.

        Raises:
            ContentNeededError: If the store lacks a content. No file has been replaced then.
            TaskFailedError: If a path is not allowed.
        """
        self._load()
        self._real_dirs = {"": self._directory}
        entries = Manifest(entries).validate().entries.values()
        entries = [entry._replace(mode=restrict_mode(entry.mode)) for entry in entries]
        plan = self._record.plan(entries, run, lambda name: self._inspect(name, is_hashed=False) is not None)
        if is_stale is not None:
            plan = plan._replace(stale=[*filter(is_stale, self._record.list_removable(units))])
        if keeps_changes:
            kept = [entry for entry in plan.entries if not self._is_foreign(entry.path)]
            plan = plan._replace(entries=kept, stale=[*filterfalse(self._is_foreign, plan.stale)])
        reject_name_collisions((entry.path for entry in plan.entries), self._directory)
        removed = {*map(fold_path, plan.stale)}  # Where case is ignored, removing `A` also removes `a`.
        self.superseded = plan.superseded
        changes = list[Entry]()
        for entry in plan.entries:
            self._check_allowed(entry)
            found = self._inspect(entry.path, is_followed=entry.kind == "directory")
            if found is not None and found.target and os.path.realpath(found.source) == entry.source:
                found = entry  # Its job has written it through this link.
            if found is None or not found.is_identical(entry) or fold_path(entry.path) in removed:
                changes.append(entry)
            self._record.begin(entry, found, run)
        files = [entry for entry in changes if entry.kind == "file"]
        if missing := self._store.find_missing({entry.key for entry in files if not entry.source}):
            raise ContentNeededError([entry for entry in files if entry.key in missing])
        if changes or plan.stale:
            self._change(changes, plan, has_copy or self._store.has_copy)
        else:
            with suppress(FileNotFoundError), _open_path(self._directory) as root:
                shutil.rmtree(self._temporary_name, ignore_errors=True, dir_fd=root)
        self._set_directory_modes(plan.entries)
        if run is not None or is_stale is not None:
            self._add_locations(plan.entries)
        self._record.finish(plan)
        self._save()

    def back_up_edited(self, names: Iterable[str]) -> None:
        """Copy those of some published files to the backups that neither a delivery nor a job has written."""
        self._load()
        for name in filter(self._record.is_published, names):
            found = self._inspect(name)
            if found and found.digest and not self._record.has_written(found) and self._store.find_missing([found.key]):
                backup = self._state_dir / self._backup_name / name
                with _open_path(backup.parent, create=True) as backup_fd:
                    shutil.copy2(found.source, backup, follow_symlinks=False)
                    self.backups[name] = backup.with_name(add_backup_suffix(backup.name, backup_fd))

    def _load(self) -> None:
        with (
            _open_path(self._state_dir / "delivered") as dir_fd,
            suppress(FileNotFoundError),
            open_regular_file(self._record_name, dir_fd=dir_fd) as file,
        ):
            self._saved = file.read()
        self._record = DeliveryRecord(self._saved)
        if self._record.is_unreadable:
            with _open_path(self._state_dir / "delivered") as dir_fd:
                keep_unreadable(self._record_name, dir_fd)

    def _add_locations(self, entries: Iterable[Entry]) -> None:
        """Tell the store where the results, or the inputs of a job, are, so that a cleanup can free its own copies."""
        for entry in entries:
            parent, _, name = entry.path.rpartition("/")
            if entry.kind == "file" and (directory := self._find_directory(parent)):
                path = f"{directory}/{name}"
                with suppress(OSError):  # The store then keeps its copy.
                    self._store.add_location(entry.key, os.path.realpath(path) if entry.source else path)

    def _is_foreign(self, name: str) -> bool:
        found = self._inspect(name)
        return found is not None and found.kind != "directory" and not self._record.has_written(found)

    def _check_allowed(self, entry: Entry) -> None:
        parent, _, name = entry.path.rpartition("/")
        path = f"{self._find_directory(parent) or self._directory / parent}/{name}/"
        for own in (self._state_dir, *self._access.forbidden):
            if path.startswith(f"{own}/") or (entry.kind != "directory" and str(own).startswith(path)):
                message = f"cannot write {entry.path}: {own} is one of Warrener's own directories; use another path"
                raise TaskFailedError(FailureCause.REJECTED, message)

    def _change(self, changes: Sequence[Entry], plan: DeliveryPlan, has_copy: Callable[[str], bool]) -> None:
        with _open_path(self._directory, create=True) as root, self._open_temporary_dir(root) as temporary:
            for number, entry in enumerate(changes):
                self._create(entry, str(number), temporary)
            self._save()
            sync_filesystem(temporary)
            for name in plan.stale:
                self._remove(name, has_copy, is_orphan=name in plan.orphans)
            self.close()
            self._real_dirs = {"": self._directory}  # A directory may have been removed under another spelling.
            for number, entry in enumerate(changes):
                self._install(entry, str(number), temporary)
            sync_filesystem(temporary)

    @contextmanager
    def _open_temporary_dir(self, parent: int) -> Iterator[int]:
        """Yield an empty directory. Its name is always the same, so that nothing is left of a killed process."""
        shutil.rmtree(self._temporary_name, ignore_errors=True, dir_fd=parent)
        os.mkdir(self._temporary_name, 0o700, dir_fd=parent)
        try:
            with open_directory(self._temporary_name, parent_fd=parent) as descriptor:
                yield descriptor
        finally:
            shutil.rmtree(self._temporary_name, ignore_errors=True, dir_fd=parent)

    def _create(self, entry: Entry, name: str, dir_fd: int) -> None:
        raise_if_cancelled()
        if entry.kind == "link":
            os.symlink(entry.target, name, dir_fd=dir_fd)
        elif entry.kind == "file":
            descriptor = os.open(name, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600, dir_fd=dir_fd)
            try:
                if entry.source and not self._access.trusts_workflows:  # Jobs can read the unverified copy.
                    with open_resolved_fd(entry.source) as source:
                        copy_content(source, descriptor, entry, self._store.digests)
                else:
                    self._store.copy(entry, descriptor)
            except FileNotFoundError:
                if entry.source:
                    raise
                raise ContentNeededError([entry]) from None
            finally:
                os.close(descriptor)

    def _install(self, entry: Entry, temporary_name: str, temporary_fd: int) -> None:
        if entry.kind == "directory":
            self._make_directory(entry.path)
            return
        parent, _, name = entry.path.rpartition("/")
        with ExitStack() as stack:
            dir_fd = self._open(self._make_directory(parent))
            if os.fstat(dir_fd).st_dev != os.fstat(temporary_fd).st_dev:  # A link or a mount leads elsewhere.
                temporary_fd = stack.enter_context(self._open_temporary_dir(dir_fd))
                self._create(entry, temporary_name, temporary_fd)
                sync_filesystem(temporary_fd)
            set_group(temporary_name, get_group(os.fstat(dir_fd)), temporary_fd)
            found = self._inspect(entry.path)
            new = os.lstat(temporary_name, dir_fd=temporary_fd)
            if found is not None and (found.kind == "directory" or not self._record.has_written(found)):
                self._clear(found)
            os.rename(temporary_name, name, src_dir_fd=temporary_fd, dst_dir_fd=dir_fd)
            stats = os.lstat(name, dir_fd=dir_fd)
            if entry.kind == "file" and os.path.samestat(stats, new) and stats.st_mtime_ns == new.st_mtime_ns:
                self._store.digests.remember(stats, entry.digest)
        self.changed.append(entry.path)

    def _remove(self, name: str, has_copy: Callable[[str], bool], *, is_orphan: bool) -> None:
        """Remove an earlier result, and the directories that this leaves empty."""
        found = self._inspect(name, is_followed=True)
        if found is not None and found.kind != "directory":
            self._check_allowed(found)
            is_own = self._record.has_written(found)
            is_spare = found.kind == "link" or (not is_orphan and has_copy(found.key))
            self._clear(found, is_replaceable=is_own and is_spare)
            if is_own and not is_spare:
                self.retired[name] = self.backups.pop(name)
            self.removed.append(name)
        parents = takewhile(lambda parent: not self._record.is_published(parent), iter_parents(name))
        with suppress(OSError):
            for path in (name, *parents):
                if self._find_directory(path) is not None:
                    parent, _, base = path.rpartition("/")
                    os.rmdir(base, dir_fd=self._open(self._make_directory(parent)))
                    self._real_dirs[path] = None

    def _open(self, directory: Path) -> int:
        """Return a descriptor of a directory, which stays valid until another directory is opened."""
        if self._opened is None or self._opened[0] != directory:
            self.close()
            self._opened = directory, self._descriptors.enter_context(_open_path(directory))
        return self._opened[1]

    def _clear(self, found: Entry, *, is_replaceable: bool = False) -> None:
        """Free a path. What is there is moved to the backups, unless it is an empty directory or `is_replaceable`."""
        parent, _, name = found.path.rpartition("/")
        self._real_dirs[found.path] = None
        dir_fd = self._open(self._make_directory(parent))
        if is_replaceable:
            os.unlink(name, dir_fd=dir_fd)
            return
        with suppress(OSError):
            os.rmdir(name, dir_fd=dir_fd)
            return
        nearby = self._make_directory(parent) / STATE_DIR_NAME
        for state_dir, path in ((self._state_dir, found.path), (nearby, name)):
            # A backup never replaces another, such as that of a file from this directory.
            while os.path.lexists(backup := state_dir / self._backup_name / path):
                self._backup_name = new_backup_name()
            try:
                create_private_subdirectory(state_dir, "backups")
                with _open_path(backup.parent, create=True) as backup_fd:
                    os.rename(name, backup.name, src_dir_fd=dir_fd, dst_dir_fd=backup_fd)
                    backup = backup.with_name(add_backup_suffix(backup.name, backup_fd))
            except OSError as error:
                if error.errno != errno.EXDEV or state_dir is nearby:
                    raise
            else:
                self.backups[found.path] = backup
                return

    def _make_directory(self, name: str) -> Path:
        """Create a directory and its parents unless they exist, and return its real path."""
        if (path := self._find_directory(name)) is None:
            parent, _, base = name.rpartition("/")
            path = self._make_directory(parent) / base
            with _open_path(path.parent) as dir_fd:
                if (found := self._inspect(name)) is not None and found.kind != "directory":
                    is_own = self._record.has_written(found) and not self._record.is_published(name)
                    self._clear(found, is_replaceable=is_own or self._record.is_being_replaced(found))
                with suppress(FileExistsError):
                    create_directory(base, dir_fd)
            self._real_dirs[name] = path
        return path

    def _set_directory_modes(self, entries: Iterable[Entry]) -> None:
        """Give the directories that Warrener has created their modes. Their owner can always replace their files."""
        for entry in entries:
            if entry.kind == "directory" and self._record.has_written(entry):
                path = self._make_directory(entry.path)
                with _open_path(path) as dir_fd:
                    mode = stat.S_IMODE(os.fstat(dir_fd).st_mode)
                    if mode & 0o777 != entry.mode | 0o700:
                        with suppress(PermissionError):  # Another user of a shared directory has created it.
                            os.fchmod(dir_fd, mode & ~0o777 | entry.mode | 0o700)

    def _find_directory(self, name: str) -> Path | None:
        """Return the real path of a directory, if it exists. Only the user's own symbolic links are followed."""
        if name not in self._real_dirs:
            found = self._inspect(name, is_hashed=False)
            path = None
            if found is not None and (found.kind == "directory" or found.target) and found.source:
                path = Path(found.source)
                if found.target:
                    is_followed = not self._record.has_written(found) and path.is_dir()
                    path = self._access.resolve(path, writing=True) if is_followed else None
            self._real_dirs[name] = path
        return self._real_dirs[name]

    def _inspect(self, name: str, *, is_hashed: bool = True, is_followed: bool = False) -> Entry | None:
        """Return what is at a path now, if anything. With `is_followed`, a link may stand for a directory."""
        raise_if_cancelled()
        if is_followed and name and self._find_directory(name) is not None:
            return Entry(name, "directory")
        parent, _, base = name.rpartition("/")
        if (directory := self._find_directory(parent)) is None:
            return None
        with suppress(FileNotFoundError):
            dir_fd = self._open(directory)
            mode = os.lstat(base, dir_fd=dir_fd).st_mode
            found = Entry(
                name, "directory" if stat.S_ISDIR(mode) else "file", mode & 0o777, source=f"{directory}/{base}"
            )
            if stat.S_ISLNK(mode):
                return found._replace(kind="link", target=os.readlink(base, dir_fd=dir_fd))
            if stat.S_ISREG(mode) and is_hashed:
                with suppress(PermissionError), open_regular_file(base, dir_fd=dir_fd) as file:
                    return found._replace(digest=self._store.digests.get_digest(file.fileno()))
            return found
        return None

    def _save(self) -> None:
        if (data := self._record.to_bytes()) != self._saved:
            with _open_path(self._state_dir / "delivered") as dir_fd:
                write_atomically(dir_fd, self._record_name, data, mode=0o666, sync=True)
            self._saved = data


@contextmanager
def open_delivery(
    directory: Path, store: DirectoryStore, project_dir: Path | None = None, access: LocalAccess = _OWN_FILES
) -> Iterator[Delivery]:
    """Yield the delivery to a directory, while no other process delivers to it.

    Args:
        directory: The destination, which need not exist.
        store: Has the contents.
        project_dir: The directory whose `.warrener` has the record and the backups. The default is the destination.
        access: Where symbolic links may lead. The default allows everything.

    Raises:
        TaskFailedError: If a directory is not allowed.
    """
    directory = access.resolve(directory, writing=True)
    project_dir = directory if project_dir is None else access.resolve(project_dir, writing=True)
    state_dir = project_dir / STATE_DIR_NAME
    state_dir = state_dir.resolve() if access.trusts_workflows else state_dir
    name = _get_record_name(directory, project_dir)
    create_private_subdirectory(state_dir, "delivered")
    with _open_path(state_dir, create=True) as dir_fd:
        create_ignore_file(".gitignore", dir_fd=dir_fd)
    with _open_path(state_dir / "delivered", create=True) as dir_fd:
        flags = os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
        descriptor = os.open(f"{name}.lock", flags, 0o666, dir_fd=dir_fd)
    with close_on_fork(descriptor), lock(directory):
        with suppress(OSError):  # Some cluster file systems have no locks.
            while not try_lock(descriptor):
                raise_if_cancelled()
                time.sleep(_LOCK_POLL_INTERVAL_S)
        with closing(Delivery(directory, state_dir, name, store, access)) as delivery:
            yield delivery


def read_record(directory: Path, project_dir: Path) -> DeliveryRecord:
    """Return the record of a destination as it is now, without locking it. Both paths must be resolved."""
    with suppress(OSError):
        name = _get_record_name(directory, project_dir)
        return DeliveryRecord((project_dir / STATE_DIR_NAME / f"delivered/{name}.json").read_bytes())
    return DeliveryRecord()


def has_deliveries(project_dir: Path) -> bool:
    """Return whether anything has been delivered to a project's own directory."""
    return (project_dir / STATE_DIR_NAME / f"delivered/{_get_record_name(project_dir, project_dir)}.json").exists()


def find_publisher(file: Path, project_dirs: Iterable[Path]) -> tuple[str, str] | None:
    """Return the run of one of some projects that last published a file, and the file's path among its outputs."""
    found = []
    for project_dir, directory in product(project_dirs, file.parents):
        path = str(file.relative_to(directory))
        if run := read_record(directory.resolve(), project_dir.resolve()).get_publisher(path):
            found.append((run, path))
    return max(found, key=lambda pair: get_creation_key(pair[0]), default=None)


def create_private_subdirectory(state_dir: Path, name: str) -> None:
    """Keep colleagues, who may enter the state directory of a personal server, out of one of its subdirectories.

    Any other `.warrener` follows the umask, because a worker writes it for people who are other Unix users.
    """
    if os.path.lexists(state_dir / "server.lock"):
        with _open_path(state_dir) as dir_fd, suppress(FileExistsError):
            os.mkdir(name, 0o700, dir_fd=dir_fd)


def new_backup_name() -> str:
    """Return the path of a new directory of backups in a state directory."""
    return f"backups/{datetime.now(UTC):%Y%m%d-%H%M%S}-{secrets.token_hex(2)}"


def add_backup_suffix(name: str, dir_fd: int) -> str:
    """Append `~` to the name of a backup, or to those of all files in it, and return its name.

    Backups lie below the project, where a job's search for `*.csv` would otherwise find them. A name that cannot be
    changed stays as it is.
    """
    with suppress(OSError):
        if not stat.S_ISDIR(os.lstat(name, dir_fd=dir_fd).st_mode):
            new_name = f"{name}~"
            while os.access(new_name, os.F_OK, dir_fd=dir_fd, follow_symlinks=False):
                new_name += "~"
            os.rename(name, new_name, src_dir_fd=dir_fd, dst_dir_fd=dir_fd)
            return new_name
        with open_directory(name, parent_fd=dir_fd) as inner_fd:
            # The file `a~` has to make room for `a` first.
            for child in sorted(os.listdir(inner_fd), reverse=True):  # noqa: PTH208 - it is a descriptor
                add_backup_suffix(child, inner_fd)
    return name


def _get_record_name(directory: Path, project_dir: Path) -> str:
    place = directory.relative_to(project_dir) if directory.is_relative_to(project_dir) else directory
    return hashlib.sha256(os.fsencode(place)).hexdigest()[:16]


def _open_path(directory: Path, *, create: bool = False) -> Descriptor:
    """Open a directory. No link is followed, in case one was created after the path was checked."""
    flags = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
    root, *names = directory.parts
    try:
        current = Descriptor(os.open(root, flags | O_SEARCH if names else flags))
        for depth, name in enumerate(names, start=1):
            mode = flags if depth == len(names) else flags | O_SEARCH
            with current as parent:
                if create and not os.access(name, os.F_OK, dir_fd=parent):
                    with suppress(FileExistsError):
                        create_directory(name, parent)
                current = Descriptor(os.open(name, mode, dir_fd=parent))
    except OSError as error:
        raise OSError(error.errno, error.strerror, str(directory)) from None
    return current
