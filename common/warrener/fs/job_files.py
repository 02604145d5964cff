"""Files of jobs: found by their names below a folder, described, and copied into another one.

A job may have left anything there. Files and folders are taken, and links from one to another; whatever else is there,
such as a socket, is refused by its name. Each path is entered folder by folder, through no link.
"""

from __future__ import annotations

import contextlib
import errno
import fnmatch
import hashlib
import os
import stat
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, MutableMapping, Sequence
from itertools import islice
from pathlib import Path, PurePosixPath
from typing import BinaryIO

from warrener.core.errors import Cause, TaskFailed
from warrener.fs.safe_io import disk_time_s, entered, open_folder, open_regular
from warrener.targets.base import JobFile

MOST_FILES = 10_000
"""How many files and folders one job can name, with all that is in them."""
_MOST_NAMES = 100_000
"""With how many names in a folder a `*` is compared."""
_DEEPEST = 100
_MOST_STEPS = 1_000
_PIECE_BYTES = 64 * 1024 * 1024
_READ_BYTES = 1024 * 1024
_SHOWN = 200
_SETTLED_S = 2.0
"""A file that was changed within this time before it is read may change again without another time of its change."""
_CANNOT_SHARE = frozenset({errno.EXDEV, errno.EINVAL, errno.ENOSYS, errno.EOPNOTSUPP, errno.EPERM})
_MOST_KNOWN = 100_000

Stamp = tuple[int, int, int, int, int]
"""The facts of a file that its file system changes with each change of it."""


def found(folder: Path, names: Iterable[str]) -> Mapping[str, JobFile]:
    """Return what has these names below a folder, and all that is in it, without digests; each behind its folder.

    A missing name gives nothing. Raises TaskFailed for what cannot be the same at another place.
    """
    files: dict[str, JobFile] = {}
    for name in names:
        new = (one for one in matching(folder, name) if one not in files)
        for file in (file for one in new for file in _all_of(folder, one)):
            files[file.name] = file
            if len(files) > MOST_FILES:
                raise _refused(f"{name} has more than {MOST_FILES:,} files", "pack them into one")
    for file in files.values():
        if file.kind == "link" and not _leads_into(file, files):
            says = f"{file.name} is a link to {file.link}, which is not among the files that the job names"
            raise _refused(says, "name that as well, or leave a copy of it")
    return dict(sorted(files.items()))


def inputs(run: Path, names: Sequence[str]) -> Sequence[JobFile]:
    """Return the inputs of a job as `found` does; raises TaskFailed if one is missing."""
    for name in names:
        if not matching(run, name):
            raise TaskFailed(Cause.ERROR, f"its input {name} is not in the run's folder")
    return list(found(run, names).values())


def asked_for(files: Sequence[JobFile], names: Sequence[str]) -> Sequence[JobFile]:
    """Return the files that belong to these names: another host could name any, and any number, at any depth."""
    if len(files) > MOST_FILES:
        raise OSError(f"its host offers more than {MOST_FILES:,} files")
    return [file._replace(mode=file.mode & 0o777) for file in belonging(files, names)]


def matching(folder: Path, name: str) -> Sequence[str]:
    """Return the names below a folder that a name stands for: `*` is any letters but `/`. None if it is missing."""
    ways = [PurePosixPath()]
    for step in PurePosixPath(name).parts:
        ways = list(islice((way / one for way in ways for one in _in(folder, way, step)), MOST_FILES + 1))
        if len(ways) > MOST_FILES:
            raise _refused(f"{name} stands for more than {MOST_FILES:,} names", "put the files into folders")
    return [str(way) for way in ways]


def belonging(files: Iterable[JobFile], names: Iterable[str]) -> list[JobFile]:
    """Return the files that have one of these names, or are in a folder that has it.

    Raises OSError if one of them leads out of that folder.
    """
    steps = [PurePosixPath(name).parts for name in names]
    patterns = [one for one in steps if "*" in "".join(one)]
    plain = set(steps).difference(patterns)
    lengths = {len(one) for one in plain}

    def belongs(own: Sequence[str]) -> bool:
        return any(own[:length] in plain for length in lengths) or any(
            len(one) <= len(own) and all(map(_fits, one, own)) for one in patterns
        )

    return [file for file in files if belongs(PurePosixPath(file.name).parts) and steps_of(file.name)]


def overlaps(paths: Iterable[str], names: Iterable[str]) -> bool:
    """Return whether any path equals, contains or lies inside something that one of the names matches.

    Args:
        paths: Relative paths without wildcards.
        names: Relative paths in which `*` stands for any characters except `/`.
    """
    wanted = {PurePosixPath(name).parts for name in names}
    patterns = [one for one in wanted if "*" in "".join(one)]
    prefixes = {one[:length] for one in wanted for length in range(1, len(one) + 1)}
    return any(
        parts in prefixes
        or any(parts[:length] in wanted for length in range(1, len(parts)))
        or any(all(map(_fits, pattern, parts)) for pattern in patterns)
        for parts in (PurePosixPath(path).parts for path in paths)
    )


def fingerprint(folder: Path, name: str) -> str:
    """Return a text that survives moving a file or directory, but changes when anything in it is written or replaced.

    Args:
        folder: The directory that contains it.
        name: Its relative path, without wildcards.

    Returns:
        A digest of the inode numbers, sizes and modification times; empty if they cannot be read.
    """
    digest = hashlib.sha256()
    try:
        for file in sorted(islice(_all_of(folder, name), MOST_FILES + 1)):
            stats = os.lstat(folder / file.name)
            modified_ns = stats.st_mtime_ns if file.kind == "file" else 0  # moving a directory may change its time
            digest.update(ascii((file.name, stats.st_ino, file.size_bytes, modified_ns)).encode())
    except (OSError, TaskFailed):
        return ""
    return digest.hexdigest()


def described(folder: Path, file: JobFile, known: MutableMapping[Stamp, str] | None = None) -> JobFile:
    """Return a file as it is now, with its digest; raises OSError without it.

    `known` keeps digests, so that an input of a thousand jobs is read once.
    """
    if file.kind != "file":
        return file
    with parent(folder, file.name) as above, open_regular(_last(file.name), folder=above) as opened:
        about = os.fstat(opened.fileno())
        stamp = (about.st_dev, about.st_ino, about.st_size, about.st_mtime_ns, about.st_ctime_ns)
        digest = None if known is None else known.get(stamp)
        if digest is None:
            is_settled = known is not None and disk_time_s(folder) - about.st_ctime > _SETTLED_S
            digest = _digest(opened)
            if known is not None and is_settled:
                if len(known) > _MOST_KNOWN:
                    known.clear()
                known[stamp] = digest
    return file._replace(size_bytes=about.st_size, mode=_mode(about), sha256=digest)


def copied(source: Path, files: Iterable[JobFile], into: Path) -> Iterator[None]:
    """Copy files into another folder, piece by piece. Where the file system can do that, a copy takes no room.

    Raises TaskFailed for a file that changes meanwhile, and OSError.
    """
    for file in files:
        if file.kind == "file":
            with parent(source, file.name) as above, open_regular(_last(file.name), folder=above) as opened:
                yield from _copied(opened.fileno(), into, file.name)
        else:
            make(into, file)
            yield


def brought(source: Path, name: str, folder: Path, file: JobFile) -> bool:
    """Let a file be in a folder if another one, with this name in its source, is the same; return whether it is.

    Raises OSError only if the disk is full.
    """
    try:
        with parent(folder, file.name, create=True) as above, contextlib.suppress(FileNotFoundError):
            os.unlink(_last(file.name), dir_fd=above)
        with parent(source, name) as above, open_regular(_last(name), folder=above) as opened:
            if os.fstat(opened.fileno()).st_size == file.size_bytes:
                deque(_copied(opened.fileno(), folder, file.name), maxlen=0)
        set_mode(folder, file)
        return described(folder, file) == file
    except (OSError, TaskFailed) as error:
        if is_full(error):
            raise
    return False


def is_full(error: Exception) -> bool:
    """Tell whether an error, or its cause, says that a disk or a quota has no more room."""
    return any(getattr(one, "errno", None) in (errno.ENOSPC, errno.EDQUOT) for one in (error, error.__cause__))


def make(folder: Path, file: JobFile) -> None:
    """Let a folder or a link be there."""
    with parent(folder, file.name, create=True) as above, contextlib.suppress(FileExistsError):
        if file.kind == "link":
            os.symlink(file.link, _last(file.name), dir_fd=above)
        else:
            os.mkdir(_last(file.name), dir_fd=above)
    set_mode(folder, file)


def set_mode(folder: Path, file: JobFile) -> None:
    """Give a file or a folder its permissions; raises OSError if a link has its name, wherever that leads."""
    if file.kind == "link":
        return
    with parent(folder, file.name) as above:
        found = os.open(_last(file.name), os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=above)
    try:
        if stat.S_ISLNK(os.fstat(found).st_mode):
            raise OSError(errno.ELOOP, "it is a link", file.name)
        Path(f"/proc/self/fd/{found}").chmod(file.mode)  # its owner may not be allowed to read it yet
    finally:
        os.close(found)


def steps_of(name: str) -> Sequence[str]:
    """Return the parts of a path; raises OSError for one that leads out of its folder, or that no file has."""
    path = PurePosixPath(name)
    if path.is_absolute() or ".." in path.parts or not path.parts or "\0" in name:
        raise OSError(f"{name[:_SHOWN]!r} is no path below the run's folder")
    if len(path.parts) > _MOST_STEPS:
        raise OSError(f"{name[:_SHOWN]!r} has more than {_MOST_STEPS} folders within one another")
    return path.parts


@contextlib.contextmanager
def parent(folder: Path, name: str, *, create: bool = False) -> Iterator[int]:
    """Lend the descriptor of the folder that has this name; raises OSError at a link."""
    steps = steps_of(name)
    if create:
        folder.mkdir(parents=True, exist_ok=True)
    with contextlib.ExitStack() as stack:
        here = stack.enter_context(entered(folder))
        for one in steps[:-1]:
            if create:
                with contextlib.suppress(FileExistsError):
                    os.mkdir(one, dir_fd=here)
            here = open_folder(one, below=here)
            stack.callback(os.close, here)
        yield here


def _digest(file: BinaryIO) -> str:
    digest = hashlib.sha256()
    while piece := file.read(_READ_BYTES):
        digest.update(piece)
    return digest.hexdigest()


def _last(name: str) -> str:
    return PurePosixPath(name).name


def _in(folder: Path, way: PurePosixPath, step: str) -> Sequence[str]:
    """Return the names in a folder that one step of a path stands for."""
    with contextlib.suppress(FileNotFoundError, NotADirectoryError), parent(folder, str(way / step)) as here:
        if "*" in step:
            with os.scandir(here) as entries:
                there = [entry.name for entry in islice(entries, _MOST_NAMES + 1)]
            if len(there) > _MOST_NAMES:
                raise _refused(f"{way / step}: its folder has more than {_MOST_NAMES:,} names", "name a folder")
            return [name for name in sorted(there) if _fits(step, name)]
        os.stat(step, dir_fd=here, follow_symlinks=False)
        return [step]
    return []


def _fits(step: str, name: str) -> bool:
    """Tell whether a step of a path stands for a name; as in shells, `*` does not for a dot at its beginning."""
    if "*" not in step:
        return step == name
    only_star = step.replace("[", "[[]").replace("?", "[?]")
    return name.startswith(".") <= step.startswith(".") and fnmatch.fnmatchcase(name, only_star)


def _all_of(folder: Path, name: str) -> Iterator[JobFile]:
    """Yield a file, or a folder with all that is in it."""
    with parent(folder, name) as above:
        first = _found(above, name)
    yield first
    left = [first] if first.kind == "folder" else []
    while left:
        here = left.pop().name
        if here.count("/") > _DEEPEST:
            raise _refused(f"{name} has folders within folders, {_DEEPEST} deep", "pack them into a file")
        with parent(folder, f"{here}/*") as inside, os.scandir(inside) as entries:
            for entry in entries:
                file = _found(inside, f"{here}/{entry.name}")
                left += [file] if file.kind == "folder" else []
                yield file


def _found(above: int, name: str) -> JobFile:
    """Describe what has a name, given the descriptor of its folder."""
    seen = os.stat(_last(name), dir_fd=above, follow_symlinks=False)
    if not _is_text(name):
        raise _refused(f"the name {name!r} is no text in UTF-8", "give the file another one")
    if stat.S_ISDIR(seen.st_mode):
        return JobFile(name, "folder", _mode(seen))
    if stat.S_ISLNK(seen.st_mode):
        return JobFile(name, "link", link=os.readlink(_last(name), dir_fd=above))
    if not stat.S_ISREG(seen.st_mode):
        raise _refused(f"{name} is a pipe, a socket or a device", "let the job remove it")
    return JobFile(name, "file", _mode(seen), seen.st_size)


def _is_text(name: str) -> bool:
    try:
        name.encode()
    except UnicodeEncodeError:
        return False
    return True


def _mode(seen: os.stat_result) -> int:
    """Return the permissions that something has at each place: its owner can always read and replace it."""
    return (seen.st_mode & 0o777) | (0o700 if stat.S_ISDIR(seen.st_mode) else 0o600)


def _leads_into(link: JobFile, files: Mapping[str, JobFile]) -> bool:
    """Tell whether a link leads to one of the files by the straight way, so that it does so in every folder."""
    above = str(PurePosixPath(link.name).parent)
    end = os.path.normpath(f"{above}/{link.link}")
    return end in files and os.path.relpath(end, above) == link.link.removeprefix("./").removesuffix("/")


def _copied(source: int, into: Path, name: str) -> Iterator[None]:
    about = os.fstat(source)
    with parent(into, name, create=True) as above:
        target = os.open(_last(name), os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600, dir_fd=above)
    try:
        for start, end in _without_holes(source, about.st_size):
            for at in range(start, end, _PIECE_BYTES):
                _copy(source, target, at, min(end, at + _PIECE_BYTES))
                yield
        os.ftruncate(target, about.st_size)
        os.fchmod(target, _mode(about))
    finally:
        os.close(target)
    now = os.fstat(source)
    if (now.st_size, now.st_mtime_ns) != (about.st_size, about.st_mtime_ns):
        raise _refused(f"{name} has changed while it was copied", "let the job need the task that writes it")
    yield


def _without_holes(file: int, size: int) -> Iterator[tuple[int, int]]:
    """Yield the beginning and the end of each part of a file that has data."""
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


def _copy(source: int, target: int, at: int, end: int) -> None:
    while at < end:
        try:
            done = os.copy_file_range(source, target, end - at, at, at)
        except OSError as error:
            if error.errno not in _CANNOT_SHARE:
                raise
            done = os.pwrite(target, os.pread(source, min(end - at, _READ_BYTES), at), at)
        if not done:
            return  # it has become shorter, and is refused below
        at += done


def _refused(what: str, instead: str) -> TaskFailed:
    # The text is not shortened here: a name may contain a secret, and half of one would escape the redaction.
    return TaskFailed(Cause.ERROR, f"{what}; {instead}")
