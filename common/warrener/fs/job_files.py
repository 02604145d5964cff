"""Finds, describes, hashes and copies the input and output files of jobs.

A job may leave anything in its directory. Regular files, directories, and symlinks between the selected files are
accepted. Anything else, such as a socket, is rejected with an error that names it. Paths are opened one directory at a
time, without following symlinks.
"""

from __future__ import annotations

import contextlib
import errno
import fnmatch
import hashlib
import os
import stat
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, MutableMapping, Sequence
from io import BufferedReader
from itertools import islice
from pathlib import Path, PurePosixPath
from typing import Literal, NamedTuple

from warrener.core import system
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.sizes import format_binary_size
from warrener.core.system import try_reflink
from warrener.fs.remote_links import get_file_identity, parse_remote_link
from warrener.fs.safe_io import get_filesystem_time_s, open_directory, open_directory_fd, open_regular_file

MAX_JOB_FILES = 10_000
"""The maximum number of files and directories that one job can declare, including the contents of directories."""
_MAX_GLOB_ENTRIES = 100_000
"""The maximum number of directory entries that a `*` is matched against."""
_MAX_DEPTH = 100
_MAX_PATH_PARTS = 1_000
_COPY_CHUNK_BYTES = 64 * 1024 * 1024
_READ_CHUNK_BYTES = 1024 * 1024
_MAX_DISPLAYED_LENGTH = 200
_MIN_STABLE_AGE_S = 2.0
"""A file modified more recently than this may change again with the same timestamp, so its digest is not cached."""
_MAX_CACHED_DIGESTS = 100_000

StatSignature = tuple[int, int, int, int, int]
"""The device, inode, size, mtime and ctime of a file. Every modification of the file changes this tuple."""


class JobFile(NamedTuple):
    """A file, directory or symlink of a job. `name` is relative to the job's directory; `mode` holds permissions."""

    name: str
    kind: Literal["file", "directory", "link"]
    mode: int = 0
    size_bytes: int = 0
    sha256: str = ""
    link: str = ""
    """The target of a symlink."""


def collect_files(
    directory: Path, names: Iterable[str], *, exclude: Callable[[JobFile], bool] = lambda _: False,
    link_targets: Sequence[str] = (),
) -> Mapping[str, JobFile]:  # fmt: skip
    """List the files, directories and symlinks that match a job's declared paths, with the directories' contents.

    `names` are paths or patterns relative to `directory`. Those that match nothing are ignored. The entries have no
    digests, and each one comes after its parent directory. A remote link is listed as the file for which it stands, and
    is the only kind of entry with a digest. Entries for which `exclude` is true are left out. Symlinks
    may point to the listed entries, and to those that `link_targets` match.

    Raises:
        TaskFailedError: If there are too many entries, or if one cannot be reproduced in another directory, such as a
            socket or a symlink to a file that is not selected.
    """
    files: dict[str, JobFile] = {}
    for name in names:
        new = (match for match in expand_glob(directory, name) if match not in files)
        for file in (file for match in new for file in _walk_entries(directory, match) if not exclude(file)):
            files[file.name] = file
            if len(files) > MAX_JOB_FILES:
                raise _build_file_error(f"{name} has more than {MAX_JOB_FILES:,} files", "put them into an archive")
    links = [file for file in files.values() if file.kind == "link"]
    targets = {**files, **collect_files(directory, link_targets, exclude=exclude)} if links and link_targets else files
    for file in links:
        if not _is_internal_link(file, targets):
            message = f"{file.name} is a link to {file.link}, which is not among the job's declared files"
            raise _build_file_error(message, "declare that file as well, or replace the link with a copy")
    return dict(sorted(files.items()))


def collect_inputs(run_dir: Path, names: Sequence[str]) -> Sequence[JobFile]:
    """List a job's declared input files in the run directory, and raise `TaskFailedError` if one is missing."""
    for name in names:
        if not expand_glob(run_dir, name):
            raise TaskFailedError(FailureCause.ERROR, f"the job's input {name} is not in the run directory")
    return list(collect_files(run_dir, names).values())


def validate_remote_files(files: Sequence[JobFile], names: Sequence[str]) -> Sequence[JobFile]:
    """Return those files of a remote host's listing that match the job's declared paths (`names`).

    The host is not trusted: it could list any number of files, with any path and at any depth.
    """
    if len(files) > MAX_JOB_FILES:
        raise OSError(f"the remote host listed more than {MAX_JOB_FILES:,} files")
    if any(parse_remote_link(file.link) for file in files):
        raise OSError("the remote host listed a link to a file on another host")
    return [file._replace(mode=file.mode & 0o777) for file in filter_by_names(files, names)]


def expand_glob(directory: Path, name: str) -> Sequence[str]:
    """Return the paths below a directory that match a name. `*` matches any characters except `/`.

    A `*` in the first component does not lead to the objects that a job has received from buckets.
    """
    paths = [PurePosixPath()]
    for part in PurePosixPath(name).parts:
        paths = list(
            islice(
                (prefix / child for prefix in paths for child in _match_path_part(directory, prefix, part)),
                MAX_JOB_FILES + 1,
            )
        )
        if len(paths) > MAX_JOB_FILES:
            raise _build_file_error(
                f"{name} matches more than {MAX_JOB_FILES:,} paths", "put the files into directories"
            )
    if "*" in name.removeprefix("./").partition("/")[0]:
        paths = _exclude_url_inputs(directory, paths)
    return [str(prefix) for prefix in paths]


def _exclude_url_inputs(directory: Path, paths: list[PurePosixPath]) -> list[PurePosixPath]:
    """Leave out each `SCHEME/BUCKET` that has the symlink `SCHEME:/BUCKET`, but keep the other files in `SCHEME`."""
    for alias in _match_path_part(directory, PurePosixPath(), "*:"):
        scheme, hidden = PurePosixPath(alias[:-1]), list[PurePosixPath]()
        with contextlib.suppress(OSError):
            for bucket in _match_path_part(directory, PurePosixPath(alias), "*"):
                if (directory / alias / bucket).readlink() == Path("..", scheme, bucket):
                    hidden += [scheme / bucket, PurePosixPath(alias)]
        if hidden and scheme in paths:
            children = [scheme / child for part in ("*", ".*") for child in _match_path_part(directory, scheme, part)]
            paths = sorted({*paths, *children} - {scheme})
        paths = [path for path in paths if not any(map(path.is_relative_to, hidden))]
    return paths


def filter_by_names(files: Iterable[JobFile], names: Iterable[str]) -> list[JobFile]:
    """Return the files that match one of the paths or patterns in `names`, or are inside a directory that does.

    Raises:
        OSError: If the path of a matching file leads outside the base directory.
    """
    parts = [PurePosixPath(name).parts for name in names]
    patterns = [pattern for pattern in parts if "*" in "".join(pattern)]
    plain = set(parts).difference(patterns)
    lengths = {len(pattern) for pattern in plain}

    def is_selected(file_parts: Sequence[str]) -> bool:
        return any(file_parts[:length] in plain for length in lengths) or any(
            len(pattern) <= len(file_parts) and all(map(matches_glob, pattern, file_parts)) for pattern in patterns
        )

    return [file for file in files if is_selected(PurePosixPath(file.name).parts) and split_relative_path(file.name)]


def has_overlap(paths: Iterable[str], names: Iterable[str]) -> bool:
    """Return whether any of `paths` equals, contains or lies inside a path that a pattern in `names` matches.

    Args:
        paths: Relative paths without wildcards.
        names: Relative paths in which `*` stands for any characters except `/`.
    """
    requested = {PurePosixPath(name).parts for name in names}
    patterns = [name_parts for name_parts in requested if "*" in "".join(name_parts)]
    prefixes = {name_parts[:length] for name_parts in requested for length in range(1, len(name_parts) + 1)}
    return any(
        parts in prefixes
        or any(parts[:length] in requested for length in range(1, len(parts)))
        or any(all(map(matches_glob, pattern, parts)) for pattern in patterns)
        for parts in (PurePosixPath(path).parts for path in paths)
    )


def may_overlap(first: str, second: str) -> bool:
    """Return whether two paths or patterns may refer to the same file, or one may be inside the other."""

    def may_match(one: str, other: str) -> bool:
        if "*" not in one or "*" not in other:
            return matches_glob(one, other) or matches_glob(other, one)
        starts, ends = (sorted((split(one), split(other)), key=len) for split in (_get_prefix, _get_suffix))
        return starts[1].startswith(starts[0]) and ends[1].endswith(ends[0])

    return all(map(may_match, PurePosixPath(first).parts, PurePosixPath(second).parts))


def _get_prefix(pattern: str) -> str:
    return pattern.partition("*")[0]


def _get_suffix(pattern: str) -> str:
    return pattern.rpartition("*")[2]


def compute_fingerprint(directory: Path, name: str) -> str:
    """Return a fingerprint that survives moving a file or directory, but changes when its content is modified.

    Args:
        directory: The directory that contains the file or directory.
        name: Its relative path, without wildcards.

    Returns:
        A digest of the inode numbers, sizes and modification times, or an empty string if they cannot be read.
    """
    digest = hashlib.sha256()
    try:
        for file in sorted(islice(_walk_entries(directory, name), MAX_JOB_FILES + 1)):
            stats = os.lstat(directory / file.name)
            # Moving a directory may change its modification time.
            identity = get_file_identity(directory, stats) if file.kind == "file" else stats.st_ino
            digest.update(ascii((file.name, identity)).encode())
    except (OSError, TaskFailedError):
        return ""
    return digest.hexdigest()


def hash_file(
    directory: Path, file: JobFile, digest_cache: MutableMapping[StatSignature, str] | None = None, *,
    now_s: float | None = None,
) -> JobFile:  # fmt: skip
    """Return a copy of `file` with the current size, mode and SHA-256 digest of the file on disk.

    `digest_cache` remembers digests, so that an input shared by a thousand jobs is read only once. `now_s` is the
    current Unix time. By default, it is read from the file system, which touches `directory`.

    Raises:
        OSError: If the file is missing or unreadable.
    """
    if file.kind != "file":
        return file
    with open_file(directory, file.name) as opened:
        stats = os.fstat(opened.fileno())
        signature = (stats.st_dev, stats.st_ino, stats.st_size, stats.st_mtime_ns, stats.st_ctime_ns)
        digest = None if digest_cache is None else digest_cache.get(signature)
        if digest is None:
            is_stable = (
                digest_cache is not None
                and (now_s or get_filesystem_time_s(directory)) - stats.st_ctime > _MIN_STABLE_AGE_S
            )
            digest = _compute_digest(opened)
            if digest_cache is not None and is_stable:
                if len(digest_cache) > _MAX_CACHED_DIGESTS:
                    digest_cache.clear()
                digest_cache[signature] = digest
    return file._replace(size_bytes=stats.st_size, mode=normalize_mode(stats), sha256=digest)


def copy_files(source: Path, files: Iterable[JobFile], destination: Path) -> Iterator[None]:
    """Copy files into another directory, yielding after each chunk.

    On file systems that support reflinks, the copies use no additional space.

    Raises:
        TaskFailedError: If a file changes while it is being copied.
        OSError: If reading or writing fails.
    """
    for file in files:
        if file.kind == "file":
            with open_file(source, file.name) as opened:
                yield from copy_file(opened.fileno(), destination, file.name)
        else:
            create_entry(destination, file)
            yield


def copy_if_identical(source: Path, name: str, directory: Path, file: JobFile) -> bool:
    """Copy the file `source/name` to `file.name` in `directory`, and return whether the copy has the expected content.

    `file` gives the expected size and digest.

    Raises:
        OSError: Only if the disk is full.
    """
    try:
        with open_parent(directory, file.name, create=True) as parent_fd, contextlib.suppress(FileNotFoundError):
            os.unlink(_get_basename(file.name), dir_fd=parent_fd)
        with open_file(source, name) as opened:
            if os.fstat(opened.fileno()).st_size == file.size_bytes:
                deque(copy_file(opened.fileno(), directory, file.name), maxlen=0)
        set_mode(directory, file)
        return hash_file(directory, file) == file
    except (OSError, TaskFailedError) as error:
        if is_disk_full(error):
            raise
    return False


def is_disk_full(error: Exception) -> bool:
    """Return whether an error, or its cause, means that a disk is full or a quota is exceeded."""
    return any(
        getattr(candidate, "errno", None) in (errno.ENOSPC, errno.EDQUOT) for candidate in (error, error.__cause__)
    )


def create_entry(directory: Path, file: JobFile) -> None:
    """Create a directory or a symlink, unless it already exists."""
    with open_parent(directory, file.name, create=True) as parent_fd, contextlib.suppress(FileExistsError):
        if file.kind == "link":
            os.symlink(file.link, _get_basename(file.name), dir_fd=parent_fd)
        else:
            os.mkdir(_get_basename(file.name), dir_fd=parent_fd)
    set_mode(directory, file)


def set_mode(directory: Path, file: JobFile) -> None:
    """Set the permissions of a file or directory.

    Raises:
        OSError: If there is a symlink at its path, regardless of the link's target.
    """
    if file.kind == "link":
        return
    with open_parent(directory, file.name) as parent_fd:
        found = os.open(_get_basename(file.name), system.O_SEARCH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=parent_fd)
    try:
        if stat.S_ISLNK(os.fstat(found).st_mode):
            raise OSError(errno.ELOOP, "it is a link", file.name)
        system.chmod_open_file(found, file.mode)  # The owner may not have read permission yet.
    finally:
        os.close(found)


def sync_file(directory: Path, name: str) -> None:
    """Flush the content of a regular file below a directory to disk. Raises `OSError`."""
    with open_file(directory, name) as opened:
        _sync_if_supported(opened.fileno())


def sync_directory(directory: Path, name: str) -> None:
    """Flush the entries of a subdirectory to disk, or those of `directory` if `name` is `.`. Raises `OSError`."""
    with open_parent(directory, f"{name}/*") as dir_fd:
        _sync_if_supported(dir_fd)


def _sync_if_supported(descriptor: int) -> None:
    try:
        os.fsync(descriptor)
    except OSError as error:
        if error.errno not in (errno.EINVAL, errno.EOPNOTSUPP):
            raise


def split_relative_path(name: str) -> Sequence[str]:
    """Split a relative path into its components.

    Raises:
        OSError: If the path is invalid, is nested too deeply, or leads outside its base directory.
    """
    path = PurePosixPath(name)
    if path.is_absolute() or ".." in path.parts or not path.parts or "\0" in name:
        raise OSError(f"{name[:_MAX_DISPLAYED_LENGTH]!r} is not a path inside the run directory")
    if len(path.parts) > _MAX_PATH_PARTS:
        raise OSError(f"{name[:_MAX_DISPLAYED_LENGTH]!r} is nested more than {_MAX_PATH_PARTS} directories deep")
    return path.parts


@contextlib.contextmanager
def open_parent(directory: Path, name: str, *, create: bool = False) -> Iterator[int]:
    """Yield a descriptor of the parent directory of a relative path, optionally creating missing directories.

    Raises:
        OSError: If a directory on the path is a symlink or cannot be opened.
    """
    parts = split_relative_path(name)
    if create:
        directory.mkdir(parents=True, exist_ok=True)
    with contextlib.ExitStack() as stack:
        dir_fd = stack.enter_context(open_directory(directory))
        for part in parts[:-1]:
            if create:
                with contextlib.suppress(FileExistsError):
                    os.mkdir(part, dir_fd=dir_fd)
            dir_fd = open_directory_fd(part, parent_fd=dir_fd)
            stack.callback(os.close, dir_fd)
        yield dir_fd


def _compute_digest(file: BufferedReader) -> str:
    return hashlib.file_digest(file, "sha256").hexdigest()


def open_file(directory: Path, name: str) -> BufferedReader:
    """Open a regular file below a directory for reading, without following symlinks."""
    with open_parent(directory, name) as parent_fd:
        return open_regular_file(_get_basename(name), dir_fd=parent_fd)


def _get_basename(name: str) -> str:
    return PurePosixPath(name).name


def _match_path_part(directory: Path, prefix: PurePosixPath, part: str) -> Sequence[str]:
    """Return the entries of `directory/prefix` that match one path component."""
    with (
        contextlib.suppress(FileNotFoundError, NotADirectoryError),
        open_parent(directory, str(prefix / part)) as dir_fd,
    ):
        if "*" in part:
            with os.scandir(dir_fd) as entries:
                names = [entry.name for entry in islice(entries, _MAX_GLOB_ENTRIES + 1)]
            if len(names) > _MAX_GLOB_ENTRIES:
                raise _build_file_error(
                    f"{prefix / part}: its directory has more than {_MAX_GLOB_ENTRIES:,} entries",
                    "declare a directory instead of a pattern",
                )
            return [name for name in sorted(names) if matches_glob(part, name)]
        os.stat(part, dir_fd=dir_fd, follow_symlinks=False)
        return [part]
    return []


def matches_glob(pattern: str, name: str) -> bool:
    """Return whether a name matches one path component. As in a shell, `*` does not match a leading dot."""
    if "*" not in pattern:
        return pattern == name
    only_star = pattern.replace("[", "[[]").replace("?", "[?]")
    return name.startswith(".") <= pattern.startswith(".") and fnmatch.fnmatchcase(name, only_star)


def _walk_entries(directory: Path, name: str) -> Iterator[JobFile]:
    """Yield a `JobFile` for a path and, if it is a directory, for everything in it."""
    with open_parent(directory, name) as parent_fd:
        first = _stat_entry(parent_fd, name)
    yield first
    pending = [first] if first.kind == "directory" else []
    while pending:
        current = pending.pop().name
        if current.count("/") > _MAX_DEPTH:
            raise _build_file_error(
                f"{name} has directories nested more than {_MAX_DEPTH} levels deep", "put them into an archive"
            )
        with open_parent(directory, f"{current}/*") as dir_fd, os.scandir(dir_fd) as entries:
            for entry in entries:
                file = _stat_entry(dir_fd, f"{current}/{entry.name}")
                if file.kind == "directory":
                    pending.append(file)
                yield file


def _stat_entry(parent_fd: int, name: str) -> JobFile:
    """Describe the file, directory or symlink at a path as a `JobFile`, given a descriptor of its parent directory."""
    stats = os.stat(_get_basename(name), dir_fd=parent_fd, follow_symlinks=False)
    try:
        name.encode()
    except UnicodeEncodeError:
        raise _build_file_error(f"the name {name!r} is not valid UTF-8", "rename the file") from None
    if stat.S_ISDIR(stats.st_mode):
        return JobFile(name, "directory", normalize_mode(stats))
    if stat.S_ISLNK(stats.st_mode):
        try:
            target = os.readlink(_get_basename(name), dir_fd=parent_fd)
        except OSError as error:
            if error.errno != errno.EINVAL:
                raise
            return _stat_entry(parent_fd, name)  # A download has just replaced the link.
        if (remote := parse_remote_link(target)) is not None:
            return JobFile(name, "file", remote.mode, remote.size_bytes, remote.sha256)
        return JobFile(name, "link", link=target)
    if not stat.S_ISREG(stats.st_mode):
        raise _build_file_error(f"{name} is a pipe, a socket or a device", "make the job remove it")
    return JobFile(name, "file", normalize_mode(stats), stats.st_size)


def normalize_mode(stats: os.stat_result) -> int:
    """Return the permissions for a copy of a job's file: those of the original, plus access for the owner."""
    return (stats.st_mode & 0o777) | (0o700 if stat.S_ISDIR(stats.st_mode) else 0o600)


def _is_internal_link(link: JobFile, files: Mapping[str, JobFile]) -> bool:
    """Return whether a symlink points to one of the files by the shortest relative path, so that copies work too."""
    link_dir = str(PurePosixPath(link.name).parent)
    target = os.path.normpath(f"{link_dir}/{link.link}")
    return target in files and os.path.relpath(target, link_dir) == link.link.removeprefix("./").removesuffix("/")


def clone_file(source: int, destination: Path, name: str) -> bool:
    """Create `name` in a directory as a reflink of an open file. Return false and create nothing if that fails."""
    target = _create_file(destination, name)
    try:
        if try_reflink(source, target):
            os.fchmod(target, normalize_mode(os.fstat(source)))
            return True
    finally:
        os.close(target)
    with open_parent(destination, name) as parent_fd:
        os.unlink(_get_basename(name), dir_fd=parent_fd)
    return False


def _create_file(directory: Path, name: str) -> int:
    with open_parent(directory, name, create=True) as parent_fd:
        return os.open(
            _get_basename(name), os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600, dir_fd=parent_fd
        )


def copy_file(source: int, destination: Path, name: str) -> Iterator[None]:
    """Clone or copy an open file to the new file `name` in a directory. See `copy_files`."""
    stats = os.fstat(source)
    target = _create_file(destination, name)
    try:
        for start, end in () if try_reflink(source, target) else _iter_data_ranges(source, stats.st_size):
            for offset in range(start, end, _COPY_CHUNK_BYTES):
                _copy_range(source, target, offset, min(end, offset + _COPY_CHUNK_BYTES))
                yield
        os.ftruncate(target, stats.st_size)
        os.fchmod(target, normalize_mode(stats))
    finally:
        os.close(target)
    now = os.fstat(source)
    if (now.st_size, now.st_mtime_ns) != (stats.st_size, stats.st_mtime_ns):
        raise _build_file_error(
            f"{name} has changed while it was copied", "add the task that writes it to the job's `needs`"
        )
    yield


def _iter_data_ranges(file: int, size: int) -> Iterator[tuple[int, int]]:
    """Yield the start and end offsets of the data regions of a file, skipping holes."""
    end = 0
    while end < size:
        try:
            start = os.lseek(file, end, os.SEEK_DATA)
        except OSError as error:
            if error.errno == errno.ENXIO:
                return
            raise
        end = os.lseek(file, start, os.SEEK_HOLE)
        yield start, min(end, size)


def _copy_range(source: int, target: int, offset: int, end: int) -> None:
    while offset < end:
        copied_bytes = os.pwrite(target, os.pread(source, min(end - offset, _READ_CHUNK_BYTES), offset), offset)
        if not copied_bytes:
            return  # The file has shrunk. The caller detects the change and raises an error.
        offset += copied_bytes


def _build_file_error(problem: str, advice: str) -> TaskFailedError:
    # The text is not truncated here, because a name may contain a secret, and a partial secret would not be redacted.
    return TaskFailedError(FailureCause.ERROR, f"{problem}; {advice}")


WaitReporter = Callable[[str], None]
"""Receives a user-facing message about the files that a job is waiting for."""


class TransferProgress:
    """Reports the combined progress of several file transfers."""

    def __init__(self, label: str, files: Iterable[JobFile], report: WaitReporter) -> None:
        self._label, self._report = label, report
        self._bytes_by_file = dict.fromkeys(files, 0)
        self._transferred_bytes = 0
        self._total_text = format_binary_size(sum(file.size_bytes for file in self._bytes_by_file))

    def update(self, file: JobFile, size_bytes: int) -> None:
        """Record how many bytes of a file have been transferred."""
        self._transferred_bytes += size_bytes - self._bytes_by_file[file]
        self._bytes_by_file[file] = size_bytes
        self._report(f"{self._label}: {format_binary_size(self._transferred_bytes)} of {self._total_text}")
