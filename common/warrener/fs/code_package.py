"""Packs: the files of a folder as one archive, which its SHA-256 names.

A pack is a plain ustar archive of regular files in the order of their names, without times, owners or compression. So
the same files give the same digest on every host, and no pack grows when it is unpacked. It is read by a loop of our
own: that of `tarfile` follows extended headers, and takes links.

Folders from git. It runs on the host of a client, with the logins of its user; no gateway or worker runs it.
"""

from __future__ import annotations

import hashlib
import os
import re
import stat
import subprocess
import tarfile
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from functools import cached_property
from pathlib import Path, PurePosixPath
from tempfile import TemporaryDirectory
from typing import NamedTuple

from warrener.core.errors import Refused
from warrener.fs.safe_io import open_regular, read_bytes

GIT = "git+"
_SOURCE = re.compile(r"git\+((?:https?|ssh|git|file)://[^/\s]*/[^\n]+)@(\w[\w./+-]*)")
_LOGIN = re.compile(r"(?<=://)[^/\s]*@")
_PLAIN = ("core.hooksPath=/dev/null", "core.fsmonitor=false", "core.autocrlf=false")
_OF_ANOTHER = ("GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_OBJECT_DIRECTORY", "GIT_QUARANTINE_PATH")
"""A hook that deploys has these variables of its own repository."""


@contextmanager
def checked_out(source: str) -> Iterator[tuple[Path, str]]:
    """Lend a folder with the files of `git+URL@COMMIT`, and that source with the whole commit and without a login.

    A tag or a branch stands for its present commit. Raises Refused.
    """
    if (found := _SOURCE.fullmatch(source)) is None:
        raise Refused("name a repository with a commit or a tag, as in git+https://example.org/lab/plots.git@4f2a9c1")
    url, wanted = found.groups()
    shown = _LOGIN.sub("", url)
    with TemporaryDirectory(prefix="warrener-git-") as name:
        folder = Path(name).resolve()
        try:
            commit = _check_out(folder, url, wanted)
        except Refused as error:
            raise Refused(f"{wanted} of {shown} cannot be fetched: {error}") from None
        yield folder, f"{GIT}{shown}@{commit}"


def ignored_in(folder: Path) -> set[str]:
    """Return the paths below a directory that git ignores, without those inside submodules and nested repositories.

    Args:
        folder: An absolute path without symbolic links.

    Returns:
        Paths relative to it; none if it is not in a repository.

    Raises:
        Refused: It is in a repository, and git ignores all of it or cannot tell. Ignored files may be secrets.
    """
    advice = "repair the repository, or copy the files that the jobs need to a directory outside it"
    try:
        said = _git(folder, "ls-files", "-z", "--others", "--ignored", "--exclude-standard", "--directory")
    except Refused as error:
        if any(os.path.lexists(one / ".git") for one in (folder, *folder.parents)):
            raise Refused(f"git cannot tell which files of {folder} it ignores: {error}; {advice}") from None
        return set()
    if "./" in said.split("\0"):
        raise Refused(f"git ignores all of {folder}; stop ignoring it, or make it a repository with `git init`")
    return {name.rstrip("/") for name in said.split("\0")}


def _check_out(folder: Path, url: str, wanted: str) -> str:
    _git(folder, "init", "-q")
    try:
        _git(folder, "fetch", "-q", "--depth=1", "--", url, wanted)
        wanted = "FETCH_HEAD"
    except Refused:  # servers do not know the beginning of a commit
        _git(folder, "fetch", "-q", "--tags", "--", url, "+refs/heads/*:refs/remotes/*")
    commit = _git(folder, "rev-parse", "-q", "--verify", f"{wanted}^{{commit}}").strip()
    _git(folder, "checkout", "-q", "--detach", commit)
    if re.search(r"^160000 ", _git(folder, "ls-files", "--stage"), re.MULTILINE):
        raise Refused("it has submodules; clone it with them, and use --folder")
    return commit


def _git(folder: Path, *words: str) -> str:
    command = ["git", "-C", str(folder), *(word for one in _PLAIN for word in ("-c", one)), *words]
    env = {name: value for name, value in os.environ.items() if name not in _OF_ANOTHER}
    try:
        done = subprocess.run(command, env=env, stdin=subprocess.DEVNULL, capture_output=True, check=False)  # noqa: S603 - no shell
    except OSError:
        raise Refused("this host has no git; install it") from None
    if done.returncode:
        said = done.stderr.decode(errors="replace").partition("\n")[0].removeprefix("fatal: ")
        raise Refused(_LOGIN.sub("", said) or "the repository has no such commit; is it pushed?")
    return os.fsdecode(done.stdout)


MOST_BYTES = 64 * 1024 * 1024
MOST_FILES = 5_000
PIECE_BYTES = 512 * 1024
MOST_PIECES = MOST_BYTES // PIECE_BYTES
IGNORE_FILE = ".warrenerignore"
NOTE = ".warrener-code"
"""The file that says which pack was unpacked in a folder."""

_MAX_IGNORE_BYTES = 64 * 1024
_NEVER = (".git", ".hg", ".ssh", ".env", ".env.*", ".warrener", NOTE, "__pycache__", ".*_cache", "submit.key")
_NO_CODE = ("pyvenv.cfg", "orders.key", "keys/orders.key")
"""A folder with one of these is an environment, or has the keys or the state of a deployment."""
_LEAVE_OUT = f"leave it out by a line in {IGNORE_FILE}"
_BLOCK = tarfile.BLOCKSIZE
_END = bytes(2 * _BLOCK)


@dataclass(frozen=True)
class Pack:
    """A pack, and where it came from."""

    content: bytes = field(repr=False)
    source: str = ""

    @cached_property
    def digest(self) -> str:
        return hashlib.sha256(self.content).hexdigest()

    @property
    def code(self) -> dict[str, str]:
        """The field `code` of a workflow with this pack."""
        return {"digest": self.digest} | ({"source": self.source} if self.source else {})


class PackedFile(NamedTuple):
    """A file of a pack."""

    name: str
    mode: int
    content: memoryview


def pack(folder: Path, source: str = "") -> Pack:
    """Pack a folder without the files that git or its ignore file leave out; raises Refused."""
    content, folder = bytearray(), Path(os.path.realpath(folder))
    try:
        names = {*_names(folder)}
        for name in sorted(names):
            content += _entry(folder, name, names, MOST_BYTES - len(_END) - len(content) - _BLOCK)
    except OSError as error:
        raise Refused(f"{error.filename} cannot be packed: {error.strerror}") from error
    if not content:
        raise Refused(f"{source or folder} has no files to pack; name the folder with the code of the jobs")
    return Pack(bytes(content + _END), source)


def files_in(content: bytes) -> list[PackedFile]:
    """Return the files of a pack, which may be a stranger's; raises Refused unless all of them are harmless."""
    files, at = dict[str, PackedFile](), 0
    while len(content) - at != len(_END) or content[at:] != _END:
        try:
            head = tarfile.TarInfo.frombuf(content[at : at + _BLOCK], "utf-8", "strict")
        except (tarfile.HeaderError, ValueError):
            raise Refused(f"the pack is damaged at byte {at:,}") from None
        at += _BLOCK
        if head.type != tarfile.REGTYPE or not 0 <= head.size <= len(content) - at:
            raise Refused(f"the pack has {head.name!r}, which is no whole regular file")
        if {"", ".", "..", NOTE} & {*head.name.split("/")} or head.name in files:
            raise Refused(f"the pack has {head.name!r}, which is no path of its own below a folder")
        if len(files) == MOST_FILES:
            raise Refused(f"the pack has more than {MOST_FILES:,} files")
        files[head.name] = PackedFile(head.name, _mode(head.mode), memoryview(content)[at : at + head.size])
        at += head.size + -head.size % _BLOCK
    _check_folders(files)
    return [*files.values()]


def _check_folders(names: Collection[str]) -> None:
    folders = set[str]()
    for name in names:
        folders.update(name[:n] for n, letter in enumerate(name) if letter == "/")
        if len(folders) > MOST_FILES:
            raise Refused(f"the pack has more than {MOST_FILES:,} folders")
    if both := folders.intersection(names):
        raise Refused(f"the pack has {min(both)!r} as a file and as a folder")


def _ignore_lines(path: Path) -> list[str]:
    try:
        return read_bytes(path, _MAX_IGNORE_BYTES).decode(errors="replace").splitlines() if path.is_file() else []
    except OSError as error:
        raise Refused(f"cannot read {path}: {error.strerror}") from error


def _names(folder: Path) -> Iterator[str]:
    lines = _ignore_lines(folder / IGNORE_FILE)
    patterns = [*_NEVER, *(line.strip().rstrip("/") for line in lines if not line.startswith("#"))]
    ignored, left, files = ignored_in(folder), [folder], 0
    while left:
        for path in left.pop().iterdir():
            name = str(path.relative_to(folder))
            if name in ignored or _fits(name, patterns) or any((path / one).exists() for one in _NO_CODE):
                continue
            if path.is_dir() and not path.is_symlink():
                left.append(path)
                if os.path.lexists(path / ".git"):  # the outer repository does not look inside
                    ignored |= {f"{name}/{inner}" for inner in ignored_in(path)}
            elif (files := files + 1) > MOST_FILES:
                raise Refused(f"a pack has {MOST_FILES:,} files at most, and {name} is one more; {_LEAVE_OUT}")
            else:
                yield name


def _fits(name: str, patterns: Sequence[str]) -> bool:
    last = PurePosixPath(name).name
    return any(fnmatchcase(name if "/" in one else last, one.removeprefix("/")) for one in patterns)


def _entry(folder: Path, name: str, names: Collection[str], room_bytes: int) -> bytes:
    """Return a file as the archive has it. A link to another of the `names` becomes a copy."""
    real = Path(os.path.realpath(folder / name))
    if not real.is_relative_to(folder) or not real.is_file() or str(real.relative_to(folder)) not in names:
        raise Refused(f"{name} is neither a file nor a link to a file of the pack; {_LEAVE_OUT}")
    with open_regular(real) as file:
        about = os.fstat(file.fileno())
        if about.st_size > room_bytes:
            raise Refused(f"with {name}, the pack has more than {MOST_BYTES >> 20} MiB; stage data, and {_LEAVE_OUT}")
        content = file.read(about.st_size)
    head = tarfile.TarInfo(name)
    head.size, head.mode = len(content), _mode(about.st_mode)
    try:
        return head.tobuf(tarfile.USTAR_FORMAT, "utf-8", "strict") + content + bytes(-len(content) % _BLOCK)
    except ValueError:
        says = "a name is UTF-8 of 100 bytes at most, behind 155 for its folders"
        raise Refused(f"{name!r} cannot be packed: {says}; rename it, or {_LEAVE_OUT}") from None


def _mode(mode: int) -> int:
    return 0o755 if mode & stat.S_IXUSR else 0o644
