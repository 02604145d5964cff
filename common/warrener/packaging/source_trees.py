"""Lists the files of a directory or a git commit that may be uploaded as a whole.

Git runs only on the client's host, with the user's own credentials. Gateways and workers never run it.
"""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from fnmatch import fnmatchcase
from pathlib import Path
from tempfile import TemporaryDirectory

from warrener.core.errors import InvalidRequestError
from warrener.core.shell_and_paths import GIT_REPOSITORY_ENV_VARS
from warrener.files.manifest import PARAM_FILES_DIR
from warrener.files.patterns import iter_parents
from warrener.fs.safe_io import read_bytes

GIT_PREFIX = "git+"
_GIT_SOURCE_PATTERN = re.compile(r"git\+((?:https?|ssh|git|file)://[^/\s]*/[^\n]+)@(\w[\w./+-]*)")
_USERINFO_PATTERN = re.compile(r"(?<=://)[^/\s]*@")
_GIT_SAFE_CONFIG = ("core.hooksPath=/dev/null", "core.fsmonitor=false", "core.autocrlf=false")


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


def select_git_ignored(directory: Path, names: Collection[str]) -> set[str]:
    """Return those of some paths below a directory that git ignores. Neither they nor the directory need exist."""
    base = next(ancestor for ancestor in (directory, *directory.parents) if ancestor.is_dir())
    paths = {str((directory / name).relative_to(base)): name for name in names}
    with suppress(InvalidRequestError):  # It ignores none of them, or there is no repository.
        if paths:
            output = _run_git(base, "-c", "core.quotePath=false", "check-ignore", "--", *paths)
            return {name for path, name in paths.items() if path in output.splitlines()}
    return set()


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
    env = {name: value for name, value in os.environ.items() if name not in GIT_REPOSITORY_ENV_VARS}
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


IGNORE_FILE = ".warrenerignore"

_MAX_IGNORE_BYTES = 64 * 1024
OWN_FILES = (".warrener", "warrener.toml")
"""The names of Warrener's own files, which are never sent."""
_ALWAYS_EXCLUDED = (
    ".git",
    ".hg",
    *OWN_FILES,
    PARAM_FILES_DIR,
    "__pycache__",
    ".*_cache",
    "submit.key",
)
_EXCLUDED_DIR_MARKERS = ("pyvenv.cfg", "dispatch.key", "keys/dispatch.key")
"""A directory with one of these files is excluded, because it is a venv or holds an installation's keys or state."""


def _read_ignore_patterns(directory: Path) -> list[str]:
    path = directory / IGNORE_FILE
    try:
        lines = read_bytes(path, _MAX_IGNORE_BYTES).decode(errors="replace").splitlines() if path.is_file() else []
    except OSError as error:
        raise InvalidRequestError(f"cannot read {path}: {error.strerror}") from error
    return [line.strip().rstrip("/") for line in lines if not line.startswith("#")]


def find_ignore_rule(directory: Path, name: str) -> bool | None:
    """Return whether the `.warrenerignore` files from a directory down to a file exclude it, or None if none says."""
    parts = name.split("/")
    verdict = None
    for start in range(len(parts)):
        patterns = _read_ignore_patterns(directory.joinpath(*parts[:start]))
        for end in range(start, len(parts)):
            verdict = _apply_patterns("/".join(parts[start : end + 1]), patterns, inherited=verdict)
    return verdict


def is_ignored(directory: Path, name: str) -> bool:
    """Return whether a `.warrenerignore` in a directory, or on the way from there to a file, excludes that file."""
    return bool(find_ignore_rule(directory, name))


def list_tree_files(
    directory: Path,
    *,
    skip: Collection[Path] = (),
    strict: bool = True,
    exclude: Collection[str] = (),
    markers: Collection[str] = (),
    inputs: Collection[str] = (),
    left_out: dict[str, str] | None = None,
) -> Iterator[str]:
    """Yield the relative paths of the files below a directory that neither git nor `.warrenerignore` ignores.

    `.warrenerignore` overrules git, so its `!PATTERN` includes a file that git ignores.

    Args:
        directory: The directory.
        skip: Subdirectories to leave out.
        strict: Whether it is an error if git ignores the whole directory, or cannot say what it ignores.
        exclude: Further patterns to leave out.
        markers: Further names of files whose directories are left out.
        inputs: Files and directories to include even if git ignores them.
        left_out: Gets the ignored paths, each with `Git` or `.warrenerignore`. A directory may still have exceptions.
    """
    patterns = _read_ignore_patterns(directory)
    has_exceptions = any(pattern.startswith("!") for pattern in patterns)
    above_inputs = {parent for name in inputs for parent in iter_parents(name)}
    ignored = set[str]()
    with nullcontext() if strict else suppress(InvalidRequestError):
        ignored = list_git_ignored(directory)
    pending: list[tuple[Path, bool | None]] = [(directory, None)]
    while pending:
        parent, inherited = pending.pop()
        for path in parent.iterdir():
            name = str(path.relative_to(directory))
            if (
                path in skip
                or any(_matches(name, pattern) for pattern in (*_ALWAYS_EXCLUDED, *exclude))
                or any(os.path.exists(path / marker) for marker in (*_EXCLUDED_DIR_MARKERS, *markers))  # noqa: PTH110 - it must not raise
            ):
                continue
            verdict = _apply_patterns(name, patterns, inherited=inherited)
            lineage = (name, *iter_parents(name))
            is_left_out = verdict
            if verdict is None:
                is_left_out = not ignored.isdisjoint(lineage) and not any(one in inputs for one in lineage)
            if is_left_out and left_out is not None:
                left_out[name] = IGNORE_FILE if verdict else "Git"
            if not path.is_dir() or path.is_symlink():
                if not is_left_out:
                    yield name
            elif not is_left_out:
                pending.append((path, verdict))
                # The outer repository does not report ignored files inside a nested one.
                if os.path.lexists(path / ".git"):
                    ignored |= {f"{name}/{inner}" for inner in list_git_ignored(path)}
            elif (has_exceptions or name in above_inputs) and os.access(path, os.R_OK | os.X_OK):
                pending.append((path, verdict))


def _apply_patterns(name: str, patterns: Sequence[str], *, inherited: bool | None) -> bool | None:
    """Return whether the last pattern that matches a path excludes it, or else what holds for its directory."""
    matching = (pattern for pattern in reversed(patterns) if _matches(name, pattern.removeprefix("!")))
    return next((not pattern.startswith("!") for pattern in matching), inherited)


def _matches(name: str, pattern: str) -> bool:
    return fnmatchcase(name if "/" in pattern else name.rpartition("/")[2], pattern.removeprefix("/"))
