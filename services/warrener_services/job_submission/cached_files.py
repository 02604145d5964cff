"""Hashes the inputs of cached jobs, and records and verifies their outputs. All methods block on disk I/O.

Cached outputs stay in the directory of the last run that computed or restored them. An *output record* next to that
run's other bookkeeping files lists them with their digests. A file that no longer matches the record is a cache miss,
because a later task or a user may have modified it. Each attempt has its own record, because a rerun may write
different outputs under a different key.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import starmap
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING, NamedTuple

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.ids import AttemptRef
from warrener.core.json_utils import Json
from warrener.core.trace_ids import TRACEPARENT_VARIABLE
from warrener.fs.file_digests import FileDigestStore
from warrener.fs.job_files import JobFile, collect_files, create_entry, filter_by_names, open_file, open_parent
from warrener.fs.remote_links import get_file_identity, read_remote_link
from warrener.fs.safe_io import open_directory, read_regular_file, write_atomically
from warrener.fs.site_layout import SiteLayout
from warrener.fs.temporary_files import select_temporary
from warrener.messages.cache import MAX_KEY_FILE_NAME_CHARS, MAX_KEY_FILES, InputDigests
from warrener.targets.host_checks import INHERITED_ENV_VARS
from warrener.transfers.local_access import LocalAccess
from warrener.workflows.job_inputs import AbsoluteInputs, JobInput, resolve_inputs
from warrener.workflows.spec.task_kinds import JobSpec

if TYPE_CHECKING:
    from warrener.storage.run_state import LogRecord

_VARIABLE_PATTERN = re.compile(r"\$\{?(\w+)")
_MAX_RECORD_BYTES = 64 * 1024 * 1024
_MAX_NAMES_BYTES = 32 * 1024
"""The maximum total size of the file names in a cache key, which travel in an attempt's output."""


class OutputRecord(NamedTuple):
    """The outputs that an attempt has put into its run directory.

    Attributes:
        names: The paths that were committed. They are not nested in each other.
        files: These paths and everything below them, with their digests.
        may_link: Whether other runs may share the files through hard links.
        references: The references to stored values in the output of a function job.
        value_files: The files of these values, with their digests.
        default_image: The target's image, if the job has run in it.
    """

    names: Sequence[str]
    files: Sequence[JobFile]
    may_link: bool
    references: Sequence[Json] = ()
    value_files: Sequence[JobFile] = ()
    default_image: str = ""

    @classmethod
    def from_stored(cls, record: LogRecord) -> OutputRecord:
        """Return the outputs of an attempt whose run is in storage."""
        files = [file.to_job_file(name) for name, file in (record.outputs or {}).items()]
        return cls(record.names, files, may_link=False, default_image=record.default_image)

    def check_image(self, default_image: str) -> None:
        """Raise `TaskFailedError` with the reason for a cache miss if the job would now run in another image."""
        if default_image != self.default_image:
            change = f"from {self.default_image or 'none'} to {default_image or 'none'}"
            raise TaskFailedError(FailureCause.ERROR, f"the target's image changed {change}")

    @property
    def all_files(self) -> list[JobFile]:
        return [*self.files, *self.value_files]

    def split_temporary(self, patterns: Sequence[str]) -> tuple[OutputRecord, list[JobFile]]:
        """Return the record without the outputs that match a job's `temporary` paths, and the files of those."""
        names = {*select_temporary(self.names, patterns)}
        temporary = dict.fromkeys(filter_by_names(self.files, names))
        files = [file for file in self.files if file not in temporary]
        return self._replace(names=[name for name in self.names if name not in names], files=files), [*temporary]


class CachedFileStore:
    """The files of a site's cached jobs.

    Args:
        site: The site.
        access: The paths outside the site that jobs may read.
        inherited_env: The variables that jobs inherit from the worker.
        is_read_only: Whether new digests are kept only in memory, as a dry run requires.
    """

    def __init__(
        self, site: SiteLayout, access: LocalAccess, inherited_env: Mapping[str, str], *, is_read_only: bool = False
    ) -> None:
        self._site, self._access, self._inherited_env = site, access, inherited_env
        self.digests = FileDigestStore(site.digests_dir, is_read_only=is_read_only)

    def hash_inputs(
        self, spec: JobSpec, run_dir: Path, code_files: Collection[str], *,
        is_fast: bool = False, placeholders: Mapping[str, JobFile] | None = None, deleted_dir: Path | None = None,
        remote: Sequence[tuple[JobFile, str]] | None = None, objects: Sequence[tuple[JobFile, str]] = (),
    ) -> InputDigests:  # fmt: skip
        """Return the digests of the files that a job reads, and of the inherited variables that it uses.

        Args:
            spec: The rendered job.
            run_dir: The run directory.
            code_files: The files of the code package, which is installed in `run_dir`.
            is_fast: Whether the size and modification time of a source file stand for its content.
            placeholders: The files in `run_dir` that only stand in for these recorded outputs, by name.
            deleted_dir: The directory with the placeholders of the run's deleted temporary outputs.
            remote: For a job on another host, its absolute inputs as that host describes them.
            objects: Its inputs in object stores, from `UrlInputFetcher.inspect`.

        Raises:
            TaskFailedError: If an input is missing or cannot be read.
        """
        digests, stamp, found = {}, hashlib.sha256(), [*(remote or ()), *objects]
        absolute = None if remote is None else AbsoluteInputs([], [])
        try:
            for job_input in resolve_inputs(
                spec, run_dir, self._access, code_files, placeholder_dir=deleted_dir, absolute=absolute
            ):
                file, status = (placeholders or {}).get(job_input.file.name), ""
                if file is None or job_input.origin != "run":
                    file, status = self._hash_input(job_input, is_fast=is_fast)
                if job_input.origin == "run" and deleted_dir and os.path.lexists(deleted_dir / file.name):
                    status = ""  # The stamp must be the same before and after the file is created again.
                found.append((file, status))
        except OSError as error:
            raise TaskFailedError(FailureCause.ERROR, f"cannot read the job's inputs: {error}") from error
        for file, status in sorted({*found}):
            is_executable = file.kind == "file" and bool(file.mode & 0o100)
            digests[file.name] = _compute_short_digest([file.kind, file.link, file.sha256, is_executable])
            stamp.update(ascii((file.name, digests[file.name], status)).encode())
        for name in self._list_used_variables(spec):
            digests[f"${name}"] = _compute_short_digest(self._inherited_env[name])
            stamp.update(ascii((name, digests[f"${name}"])).encode())
        return InputDigests(files=_combine_digests(digests), stamp=stamp.hexdigest())

    def list_absolute_inputs(self, spec: JobSpec, run_dir: Path, code_files: Collection[str]) -> AbsoluteInputs:
        """Return the paths that a remote job's host must examine for `hash_inputs`. Raises `OSError`."""
        absolute = AbsoluteInputs([], [], spec.directory)
        resolve_inputs(spec, run_dir, self._access, code_files, missing_ok=True, absolute=absolute)
        return absolute

    def _list_used_variables(self, spec: JobSpec) -> list[str]:
        """Return the inherited variables that a job's commands expand, except those of the host or the trace."""
        words = (word for command in (spec, spec.before, spec.after) if command for word in command.argv)
        used = {name for word in words for name in _VARIABLE_PATTERN.findall(word)} & self._inherited_env.keys()
        return sorted(used.difference(spec.env, spec.secrets, INHERITED_ENV_VARS, [TRACEPARENT_VARIABLE]))

    def _hash_input(self, job_input: JobInput, *, is_fast: bool) -> tuple[JobFile, str]:
        """Return an input with its digest, and a text that changes whenever the file is written."""
        if job_input.file.kind != "file" or job_input.origin == "deleted":
            return job_input.file, ""
        if job_input.file.sha256:  # It is a remote link.
            return job_input.file, get_file_identity(job_input.location[0], job_input.path.lstat())
        with open_file(*job_input.location) as opened:
            stats, is_source = os.fstat(opened.fileno()), job_input.origin != "run"
            digest = (
                f"{stats.st_size} {stats.st_mtime_ns}" if is_fast and is_source else self.digests.get_digest(opened)
            )
        # The change time of an output also moves when another run links to it.
        status = f"{stats.st_ino} {stats.st_size} {stats.st_mtime_ns} {stats.st_ctime_ns}"
        status = status if is_source else get_file_identity(job_input.location[0], stats)
        return job_input.file._replace(sha256=digest), status

    def hash_outputs(self, run_dir: Path, names: Sequence[str]) -> list[JobFile]:
        """Return the files and directories at and below some paths of a run directory, with their digests."""
        return [
            file._replace(sha256=file.sha256 or self._hash(run_dir, file.name)) if file.kind == "file" else file
            for file in collect_files(run_dir, names).values()
        ]

    def _hash(self, directory: Path, name: str) -> str:
        with open_file(directory, name) as opened:
            return self.digests.get_digest(opened)

    def save_record(self, ref: AttemptRef, record: OutputRecord) -> None:
        """Store the output record of an attempt. Raise `OSError` if that fails."""
        path = self._get_record_path(ref)
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with open_directory(path.parent) as dir_fd:
            write_atomically(dir_fd, path.name, json.dumps(record).encode())

    def load_record(self, ref: AttemptRef) -> OutputRecord:
        """Return the output record of an attempt. Raise `TaskFailedError` if it is missing or damaged."""
        try:
            record = OutputRecord(*json.loads(read_regular_file(self._get_record_path(ref), _MAX_RECORD_BYTES)))
            return record._replace(
                files=[*starmap(JobFile, record.files)], value_files=[*starmap(JobFile, record.value_files)]
            )
        except (OSError, ValueError, TypeError, RecursionError) as error:
            message = f"its cached outputs in run {ref.run} were deleted, or are at another site"
            raise TaskFailedError(FailureCause.ERROR, message) from error

    def _get_record_path(self, ref: AttemptRef) -> Path:
        return self._site.replaced_dir / ref.run / f"{ref.n}-{ref.attempt}.cached"

    def verify_outputs(self, directory: Path, files: Sequence[JobFile]) -> dict[str, os.stat_result]:
        """Check that a directory has these recorded files, and return the status of each regular one by name.

        A remote link with the right digest is accepted without asking its host, and has no status.

        Raises:
            TaskFailedError: If a file was deleted or modified. The message is the reason for the cache miss.
        """
        found = {}
        for file in (file for file in files if file.kind == "file"):
            if (link := read_remote_link(directory / file.name)) is not None:
                if link.sha256 != file.sha256:
                    raise build_modified_error(file)
                continue
            with explain_damage(file), open_file(directory, file.name) as opened:
                stats = found[file.name] = os.fstat(opened.fileno())
                if stats.st_size != file.size_bytes or self.digests.get_digest(opened) != file.sha256:
                    raise build_modified_error(file)
        return found


@contextmanager
def explain_damage(file: JobFile) -> Iterator[None]:
    """Convert an `OSError` about a cached output to a `TaskFailedError` with the reason for the cache miss."""
    try:
        yield
    except OSError as error:
        problem = "was deleted" if isinstance(error, FileNotFoundError) else f"cannot be restored: {error}"
        raise TaskFailedError(FailureCause.ERROR, f"its cached output {file.name} {problem}") from error


def build_modified_error(file: JobFile) -> TaskFailedError:
    """Return the error for a cached output that differs from its record."""
    return TaskFailedError(FailureCause.ERROR, f"its cached output {file.name} was modified")


def create_placeholder(directory: Path, file: JobFile) -> None:
    """Create a directory, a symlink or an empty file that stands in for a recorded output."""
    if file.kind != "file":
        create_entry(directory, file)
        return
    with open_parent(directory, file.name, create=True) as parent_fd:
        write_atomically(parent_fd, PurePosixPath(file.name).name, b"")


def _combine_digests(digests: dict[str, str]) -> dict[str, str]:
    """Return the digests by file if there are few enough for a cache key, else by directory, else as a single one."""
    by_directory: dict[str, list[tuple[str, str]]] = defaultdict(list)
    for name, digest in digests.items():
        by_directory[f"a file in {PurePosixPath(name).parent}/"].append((name, digest))
    combined = {
        name: digest
        for label, files in by_directory.items()
        for name, digest in (files if len(files) == 1 else [(label, _compute_short_digest(files))])
    }
    for candidate in (digests, combined):
        is_short = all(len(name) <= MAX_KEY_FILE_NAME_CHARS and name.isprintable() for name in candidate)
        if is_short and len(candidate) <= MAX_KEY_FILES and len(json.dumps([*candidate])) <= _MAX_NAMES_BYTES:
            return candidate
    return {"an input file": _compute_short_digest(digests)}


def _compute_short_digest(value: object) -> str:
    return hashlib.sha256(json.dumps(value).encode()).hexdigest()[:32]
