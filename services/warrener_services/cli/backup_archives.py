"""Archives of directories for backups, whose stored contents are shared with other archives and backups.

An archive is a tar file in which each content of a store is an empty member that names a digest. The content itself is
the file `contents/<first two characters>/<digest>` of the backup, which is a hard link if the previous backup has it.
Every backup is therefore complete by itself, and all of them together take the space of one copy.

Jobs can write to the archived directories. So `tar` reads and writes those as their owner, and a content is archived
only if the directory really has it: a file that was merely named after a digest must not be restored with the data of
another project.
"""

from __future__ import annotations

import hashlib
import os
import re
import shutil
import subprocess
import tarfile
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Any

from warrener.files.manifest import KEY_PATTERN

CONTENTS_DIR = "contents"
_DIGEST_HEADER = "WARRENER.sha256"
_STORED_PATH = re.compile(r"(?:site/)?store/[^/]+/[0-9a-f]{2}/([^/]+)")
_BUFFER_BYTES = 1024 * 1024


class BackupArchives:
    """The archives of one backup. The methods block on disk I/O, and raise `OSError`.

    Args:
        directory: The backup's directory.
        previous: A backup with which it shares contents.
    """

    def __init__(self, directory: Path, previous: Path | None = None) -> None:
        self.directory = directory
        self._previous = previous

    def create(self, archive: Path, source: Path, names: Iterable[str]) -> None:
        """Archive those of some paths below a directory that exist."""
        existing = [name for name in names if (source / name).exists()]
        with tarfile.open(archive, "x", format=tarfile.PAX_FORMAT) as target:
            if not existing:
                return
            arguments = ["--create", "--file=-", "--format=posix", "--exclude=store/*/incoming", *existing]
            # With the exit code 1, a file has changed or was deleted.
            with _run_tar(source, arguments, accepted=(0, 1), stdout=subprocess.PIPE) as pipe:
                with tarfile.open(fileobj=pipe, mode="r|") as stream:
                    for member in stream:
                        self._add(member, stream.extractfile(member) if member.isfile() else None, target)
                pipe.read()  # The padding.

    def _add(self, member: tarfile.TarInfo, data: IO[bytes] | None, target: tarfile.TarFile) -> None:
        match = _STORED_PATH.fullmatch(member.name)
        if data is None or match is None or not KEY_PATTERN.fullmatch(match[1]):
            target.addfile(member, data)
            return
        digest = match[1][:64]
        if self._add_content(digest, data):
            member.size = 0
            member.pax_headers = {**member.pax_headers, "size": "0", _DIGEST_HEADER: digest}
            target.addfile(member)

    def _add_content(self, digest: str, data: IO[bytes]) -> bool:
        """Keep a content, and return whether it matches its digest. To its store, a damaged one is missing anyway."""
        path = _locate(self.directory, digest)
        path.parent.mkdir(parents=True, exist_ok=True)
        if path.exists():
            return _hash(data) == digest
        if self._link_previous(digest):
            is_intact = _hash(data) == digest
        else:
            with path.open("xb") as file:
                shutil.copyfileobj(data, file, _BUFFER_BYTES)
            is_intact = _has_digest(path, digest)
        if not is_intact:
            path.unlink()
        return is_intact

    def _link_previous(self, digest: str) -> bool:
        if self._previous is None or not _has_digest(_locate(self._previous, digest), digest):
            return False
        try:
            _locate(self.directory, digest).hardlink_to(_locate(self._previous, digest))
        except OSError:  # The file system has no hard links.
            return False
        return True

    def find_damaged(self, archives: Iterable[Path]) -> Path | None:
        """Return the first content of some archives that is missing or has been modified."""
        digests = set[str]()
        for archive in archives:
            with tarfile.open(archive) as source:
                digests.update(member.pax_headers.get(_DIGEST_HEADER, "") for member in source)
        for digest in sorted(digests - {""}):
            if not _has_digest(_locate(self.directory, digest), digest):
                return _locate(self.directory, digest)
        return None

    def list_stored(self, archive: Path) -> set[tuple[str, str]]:
        """Return the project and the digest of each content in an archive."""
        with tarfile.open(archive) as source:
            members = (member for member in source if _DIGEST_HEADER in member.pax_headers)
            return {(member.name.split("/")[-3], member.pax_headers[_DIGEST_HEADER]) for member in members}

    def read(self, digest: str) -> bytes:
        return _locate(self.directory, digest).read_bytes()

    def extract(self, archive: Path, directory: Path) -> None:
        """Add the files of an archive to a directory. A new directory gets the owner of its parent."""
        if not directory.exists():
            parent = next(parent for parent in directory.parents if parent.exists())
            command = ["mkdir", "-p", "-m", "700", str(directory)]
            if subprocess.run(command, check=False, **_get_owner_options(parent)).returncode:  # noqa: S603
                raise OSError(f"the directory {directory} cannot be created")
        arguments = ["--extract", "--file=-", "--preserve-permissions"]
        with (
            tarfile.open(archive) as source,
            _run_tar(directory, arguments, accepted=(0,), stdin=subprocess.PIPE) as pipe,
            tarfile.open(fileobj=pipe, mode="w|", format=tarfile.PAX_FORMAT) as stream,
        ):
            for member in source:
                digest = member.pax_headers.get(_DIGEST_HEADER)
                if digest is None:
                    stream.addfile(member, source.extractfile(member) if member.isfile() else None)
                    continue
                path = _locate(self.directory, digest)
                member.size = path.stat().st_size
                member.pax_headers = {
                    key: text for key, text in member.pax_headers.items() if key not in ("size", _DIGEST_HEADER)
                }
                with path.open("rb") as file:
                    stream.addfile(member, file)


def find_previous_backup(parent: Path) -> Path | None:
    """Return the newest backup in a directory that has contents, and that no other user can change."""
    times = {}
    for contents in parent.glob(f"[!.]*/{CONTENTS_DIR}"):
        with suppress(OSError):
            if contents.parent.lstat().st_uid == os.geteuid():
                times[contents.parent] = contents.with_name("manifest.json").stat().st_mtime_ns
    return max(times, key=times.__getitem__, default=None)


@contextmanager
def _run_tar(directory: Path, arguments: list[str], *, accepted: tuple[int, ...], **pipes: Any) -> Iterator[IO[bytes]]:
    """Run `tar` in a directory as its owner, and yield the pipe to or from it."""
    command = ["tar", "-C", str(directory), *arguments]
    options = {"stdin": subprocess.DEVNULL, **pipes, **_get_owner_options(directory)}
    with tempfile.TemporaryFile() as errors:
        is_complete = False
        # If the stream breaks off, the message of tar says why.
        with (
            suppress(tarfile.ReadError, BrokenPipeError),
            subprocess.Popen(command, stderr=errors, **options) as process,  # noqa: S603
        ):
            pipe = process.stdout or process.stdin
            assert pipe is not None
            yield pipe
            is_complete = True
        if not is_complete or process.returncode not in accepted:
            errors.seek(0)
            reason = " ".join(errors.read(1000).decode(errors="replace").split())
            raise OSError(f"tar has failed in {directory}: {reason}")


def _get_owner_options(directory: Path) -> dict[str, Any]:
    """Return the options of `subprocess` with which root runs a program as the owner of a directory."""
    options: dict[str, Any] = {"cwd": "/", "env": {"PATH": os.environ.get("PATH", os.defpath), "LANG": "C.UTF-8"}}
    stats = directory.stat()
    if os.geteuid() == 0 and stats.st_uid != 0:
        options |= {"user": stats.st_uid, "group": stats.st_gid, "extra_groups": [], "start_new_session": True}
    return options


def _locate(backup: Path, digest: str) -> Path:
    return backup / CONTENTS_DIR / digest[:2] / digest


def _hash(data: IO[bytes]) -> str:
    digest = hashlib.sha256()
    while part := data.read(_BUFFER_BYTES):
        digest.update(part)
    return digest.hexdigest()


def _has_digest(path: Path, digest: str) -> bool:
    try:
        with path.open("rb") as file:
            return _hash(file) == digest
    except OSError:
        return False
