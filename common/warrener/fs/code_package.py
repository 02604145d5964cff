"""Code packages: archives of a directory of user code, identified by their SHA-256 digest.

A package is a plain ustar archive of regular files, sorted by name, without timestamps, owners or compression. The same
files therefore give the same digest on every host, and a package cannot grow when it is extracted. This module parses
archives with its own loop, because the one in `tarfile` follows extended headers and accepts links.

The source directory can also be checked out from git. That happens only on the client's host, with the user's own
credentials. Gateways and workers never run git.
"""

from __future__ import annotations

import hashlib
import os
import re
import stat
import subprocess
import tarfile
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from functools import cached_property
from pathlib import Path, PurePosixPath
from tempfile import TemporaryDirectory
from typing import NamedTuple

from warrener.core.errors import InvalidRequestError
from warrener.core.users import contains_token
from warrener.fs.safe_io import open_regular_file, read_bytes

GIT_PREFIX = "git+"
_GIT_SOURCE_PATTERN = re.compile(r"git\+((?:https?|ssh|git|file)://[^/\s]*/[^\n]+)@(\w[\w./+-]*)")
_USERINFO_PATTERN = re.compile(r"(?<=://)[^/\s]*@")
_GIT_SAFE_CONFIG = ("core.hooksPath=/dev/null", "core.fsmonitor=false", "core.autocrlf=false")
_GIT_REPOSITORY_ENV_VARS = ("GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_OBJECT_DIRECTORY", "GIT_QUARANTINE_PATH")
"""These are set when a git hook deploys a workflow. They refer to the hook's repository, so they are removed."""


@contextmanager
def checkout_git_source(source: str) -> Iterator[tuple[Path, str]]:
    """Check out `git+URL@REVISION` into a temporary directory.

    A tag or a branch is resolved to its current commit.

    Yields:
        The directory, and the source string with the full commit hash and without credentials.

    Raises:
        InvalidRequestError: If the source is malformed or cannot be fetched.
    """
    if (found := _GIT_SOURCE_PATTERN.fullmatch(source)) is None:
        raise InvalidRequestError(
            "specify a repository with a commit or a tag, as in git+https://example.org/lab/plots.git@4f2a9c1"
        )
    url, revision = found.groups()
    display_url = _USERINFO_PATTERN.sub("", url)
    with TemporaryDirectory(prefix="warrener-git-") as name:
        directory = Path(name).resolve()
        try:
            commit = _fetch_and_checkout(directory, url, revision)
        except InvalidRequestError as error:
            raise InvalidRequestError(f"{revision} of {display_url} cannot be fetched: {error}") from None
        yield directory, f"{GIT_PREFIX}{display_url}@{commit}"


def list_git_ignored(directory: Path) -> set[str]:
    """Return the paths below a directory that git ignores, excluding those in submodules and nested repositories.

    Args:
        directory: An absolute path without symbolic links.

    Returns:
        Paths relative to the directory. The set is empty if the directory is not in a repository.

    Raises:
        InvalidRequestError: If the directory is in a repository, and git either ignores all of it or fails. This is an
            error because ignored files may contain secrets.
    """
    advice = "repair the repository, or copy the files that the jobs need to a directory outside it"
    try:
        output = _run_git(directory, "ls-files", "-z", "--others", "--ignored", "--exclude-standard", "--directory")
    except InvalidRequestError as error:
        if any(os.path.lexists(ancestor / ".git") for ancestor in (directory, *directory.parents)):
            raise InvalidRequestError(f"git cannot list the ignored files in {directory}: {error}; {advice}") from None
        return set()
    if "./" in output.split("\0"):
        raise InvalidRequestError(
            f"git ignores all of {directory}; stop ignoring it, or make it a repository with `git init`"
        )
    return {name.rstrip("/") for name in output.split("\0")}


def _fetch_and_checkout(directory: Path, url: str, revision: str) -> str:
    _run_git(directory, "init", "-q")
    try:
        _run_git(directory, "fetch", "-q", "--depth=1", "--", url, revision)
        revision = "FETCH_HEAD"
    except InvalidRequestError:  # Servers cannot resolve an abbreviated commit hash, so fetch everything.
        _run_git(directory, "fetch", "-q", "--tags", "--", url, "+refs/heads/*:refs/remotes/*")
    commit = _run_git(directory, "rev-parse", "-q", "--verify", f"{revision}^{{commit}}").strip()
    _run_git(directory, "checkout", "-q", "--detach", commit)
    if re.search(r"^160000 ", _run_git(directory, "ls-files", "--stage"), re.MULTILINE):
        raise InvalidRequestError("it has submodules; clone it with them, and use --dir")
    return commit


def _run_git(directory: Path, *args: str) -> str:
    command = ["git", "-C", str(directory), *(arg for option in _GIT_SAFE_CONFIG for arg in ("-c", option)), *args]
    env = {name: value for name, value in os.environ.items() if name not in _GIT_REPOSITORY_ENV_VARS}
    try:
        # no shell is involved
        result = subprocess.run(command, env=env, stdin=subprocess.DEVNULL, capture_output=True, check=False)  # noqa: S603
    except OSError:
        raise InvalidRequestError("git is not installed on this host; install it") from None
    if result.returncode:
        stderr = result.stderr.decode(errors="replace").partition("\n")[0].removeprefix("fatal: ")
        raise InvalidRequestError(
            _USERINFO_PATTERN.sub("", stderr) or "the repository has no such commit; is it pushed?"
        )
    return os.fsdecode(result.stdout)


MAX_PACKAGE_BYTES = 64 * 1024 * 1024
MAX_PACKAGE_FILES = 5_000
PACKAGE_CHUNK_BYTES = 512 * 1024
MAX_PACKAGE_CHUNKS = MAX_PACKAGE_BYTES // PACKAGE_CHUNK_BYTES
IGNORE_FILE = ".warrenerignore"
PACKAGE_MARKER_FILE = ".warrener-code"
"""The file that records which package was extracted into a directory."""

_MAX_IGNORE_BYTES = 64 * 1024
_ALWAYS_EXCLUDED = (
    ".git",
    ".hg",
    ".ssh",
    ".env",
    ".env.*",
    ".warrener",
    PACKAGE_MARKER_FILE,
    "__pycache__",
    ".*_cache",
    "submit.key",
)
_EXCLUDED_DIR_MARKERS = ("pyvenv.cfg", "dispatch.key", "keys/dispatch.key")
"""A directory with one of these files is excluded, because it is a venv or holds an installation's keys or state."""
_IGNORE_HINT = f"exclude it in {IGNORE_FILE}"
_TAR_BLOCK_BYTES = tarfile.BLOCKSIZE
_TAR_END_MARKER = bytes(2 * _TAR_BLOCK_BYTES)


@dataclass(frozen=True)
class CodePackage:
    """A code package and the source that it was built from."""

    content: bytes = field(repr=False)
    source: str = ""
    python: str = ""
    """For the functions of a Python workflow, the host and the interpreter that packaged them, as `HOST:PATH`."""

    @cached_property
    def digest(self) -> str:
        return hashlib.sha256(self.content).hexdigest()

    @property
    def code(self) -> dict[str, str]:
        """The value of the `code` field for a workflow that uses this package."""
        fields = {"digest": self.digest, "source": self.source, "python": self.python}
        return {name: value for name, value in fields.items() if value}


class PackageFile(NamedTuple):
    """One file in a code package."""

    name: str
    mode: int
    content: memoryview


def build_package(directory: Path, source: str = "") -> CodePackage:
    """Build a package from a directory, excluding the files that git or `.warrenerignore` ignores.

    Raises:
        InvalidRequestError: If a file cannot be packaged, or if the package would be empty or too large.
    """
    content, directory = bytearray(), Path(os.path.realpath(directory))
    try:
        names = {*list_source_files(directory)}
        for name in sorted(names):
            content += _build_tar_entry(
                directory, name, names, MAX_PACKAGE_BYTES - len(_TAR_END_MARKER) - len(content) - _TAR_BLOCK_BYTES
            )
    except OSError as error:
        raise InvalidRequestError(f"{error.filename} cannot be packaged: {error.strerror}") from error
    if not content:
        raise InvalidRequestError(
            f"{source or directory} has no files to package; specify the directory that contains the jobs' code"
        )
    return CodePackage(bytes(content + _TAR_END_MARKER), source)


def build_package_from_files(files: Mapping[str, bytes]) -> bytes:
    """Return the content of a package with the given files, by name.

    Raises:
        InvalidRequestError: If a name cannot be stored, or if the package would be too large.
    """
    content = b"".join(_format_tar_entry(name, files[name], 0) for name in sorted(files)) + _TAR_END_MARKER
    if len(content) > MAX_PACKAGE_BYTES or len(files) > MAX_PACKAGE_FILES:
        raise InvalidRequestError(
            f"the workflow's code and constants have {len(content) >> 20} MiB in {len(files):,} files, and the maximum "
            f"is {MAX_PACKAGE_BYTES >> 20} MiB in {MAX_PACKAGE_FILES:,} files; load large data in a task instead"
        )
    return content


def list_package_files(content: bytes) -> list[PackageFile]:
    """Validate an untrusted package and return its files.

    Raises:
        InvalidRequestError: If the archive is damaged, has too many entries, or contains anything other than regular
            files with distinct, safe relative paths.
    """
    files, offset = dict[str, PackageFile](), 0
    while len(content) - offset != len(_TAR_END_MARKER) or content[offset:] != _TAR_END_MARKER:
        try:
            header = tarfile.TarInfo.frombuf(content[offset : offset + _TAR_BLOCK_BYTES], "utf-8", "strict")
        except (tarfile.HeaderError, ValueError):
            raise InvalidRequestError(f"the code package is damaged at byte {offset:,}") from None
        offset += _TAR_BLOCK_BYTES
        if header.type != tarfile.REGTYPE or not 0 <= header.size <= len(content) - offset:
            raise InvalidRequestError(
                f"the code package contains {header.name!r}, which is truncated or is not a regular file"
            )
        if {"", ".", "..", PACKAGE_MARKER_FILE} & {*header.name.split("/")} or header.name in files:
            raise InvalidRequestError(
                f"the code package contains {header.name!r}, which is an unsafe or duplicate path"
            )
        if len(files) == MAX_PACKAGE_FILES:
            raise InvalidRequestError(f"the code package has more than {MAX_PACKAGE_FILES:,} files")
        files[header.name] = PackageFile(
            header.name, _normalize_mode(header.mode), memoryview(content)[offset : offset + header.size]
        )
        offset += header.size + -header.size % _TAR_BLOCK_BYTES
    _validate_directories(files)
    return [*files.values()]


def check_upload(content: bytes, own_token: str = "") -> None:
    """Raise `InvalidRequestError` if a package is invalid, or if one of its files contains a Warrener token."""
    for file in list_package_files(content):
        if contains_token(bytes(file.content), own_token):
            raise InvalidRequestError(
                f"{file.name} contains a Warrener token, which every member of the project could read after an upload; "
                f"move the file out of the directory, or {_IGNORE_HINT}"
            )


def _validate_directories(names: Collection[str]) -> None:
    directories = set[str]()
    for name in names:
        directories.update(name[:n] for n, char in enumerate(name) if char == "/")
        if len(directories) > MAX_PACKAGE_FILES:
            raise InvalidRequestError(f"the code package has more than {MAX_PACKAGE_FILES:,} directories")
    if conflicts := directories.intersection(names):
        raise InvalidRequestError(f"the code package contains {min(conflicts)!r} as both a file and a directory")


def _ignore_lines(path: Path) -> list[str]:
    try:
        return read_bytes(path, _MAX_IGNORE_BYTES).decode(errors="replace").splitlines() if path.is_file() else []
    except OSError as error:
        raise InvalidRequestError(f"cannot read {path}: {error.strerror}") from error


def list_source_files(directory: Path, *, skip: Collection[Path] = (), strict: bool = True) -> Iterator[str]:
    """Yield the relative paths of the files below a directory that belong in a package.

    Args:
        directory: The directory.
        skip: Subdirectories to leave out.
        strict: Whether it is an error if git ignores the whole directory, or cannot say what it ignores.

    Raises:
        InvalidRequestError: If there are too many files.
    """
    lines = _ignore_lines(directory / IGNORE_FILE)
    patterns = [*_ALWAYS_EXCLUDED, *(line.strip().rstrip("/") for line in lines if not line.startswith("#"))]
    ignored, pending, files = set[str](), [directory], 0
    with nullcontext() if strict else suppress(InvalidRequestError):
        ignored = list_git_ignored(directory)
    while pending:
        for path in pending.pop().iterdir():
            name = str(path.relative_to(directory))
            if (
                name in ignored
                or path in skip
                or _is_excluded(name, patterns)
                or any((path / marker).exists() for marker in _EXCLUDED_DIR_MARKERS)
            ):
                continue
            if path.is_dir() and not path.is_symlink():
                pending.append(path)
                # The outer repository does not report ignored files inside a nested one.
                if os.path.lexists(path / ".git"):
                    ignored |= {f"{name}/{inner}" for inner in list_git_ignored(path)}
            elif (files := files + 1) > MAX_PACKAGE_FILES:
                raise InvalidRequestError(
                    f"{name} exceeds the limit of {MAX_PACKAGE_FILES:,} files per code package; {_IGNORE_HINT}"
                )
            else:
                yield name


def _is_excluded(name: str, patterns: Sequence[str]) -> bool:
    basename = PurePosixPath(name).name
    return any(fnmatchcase(name if "/" in pattern else basename, pattern.removeprefix("/")) for pattern in patterns)


def _build_tar_entry(directory: Path, name: str, names: Collection[str], available_bytes: int) -> bytes:
    """Return the tar header and padded content of a file. A symlink to another file in `names` becomes a copy."""
    real = Path(os.path.realpath(directory / name))
    if not real.is_relative_to(directory) or not real.is_file() or str(real.relative_to(directory)) not in names:
        raise InvalidRequestError(f"{name} is neither a file nor a link to a file in the code package; {_IGNORE_HINT}")
    with open_regular_file(real) as file:
        stats = os.fstat(file.fileno())
        if stats.st_size > available_bytes:
            raise InvalidRequestError(
                f"{name} makes the code package larger than {MAX_PACKAGE_BYTES >> 20} MiB; "
                f"use a stage task for data, and {_IGNORE_HINT}"
            )
        content = file.read(stats.st_size)
    return _format_tar_entry(name, content, stats.st_mode)


def _format_tar_entry(name: str, content: bytes, mode: int) -> bytes:
    header = tarfile.TarInfo(name)
    header.size, header.mode = len(content), _normalize_mode(mode)
    try:
        return header.tobuf(tarfile.USTAR_FORMAT, "utf-8", "strict") + content + bytes(-len(content) % _TAR_BLOCK_BYTES)
    except ValueError:
        message = "a path must be UTF-8, with at most 100 bytes for the file name and 155 for its directories"
        raise InvalidRequestError(f"{name!r} cannot be packaged: {message}; rename it, or {_IGNORE_HINT}") from None


def _normalize_mode(mode: int) -> int:
    return 0o755 if mode & stat.S_IXUSR else 0o644
