"""Folders from git. It runs on the host of a client, with the logins of its user; no gateway or worker runs it."""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from warrener.errors import Refused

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
