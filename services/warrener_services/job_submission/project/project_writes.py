"""The worker's side of the write log, which records what jobs write in the project.

See `warrener.sdk.watching.write_log`.

A cached function also has a record of the files that it has *left*. Its result is a hit only while the paths that it
has returned or written are unchanged; a log to which it has appended only has to exist. The record says which paths to
look at, and the cache entry has the digest of what they were like.
"""

from __future__ import annotations

import glob
import hashlib
import json
import os
import re
import stat
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from warrener.files.local_access import LocalAccess
from warrener.files.manifest import Entry
from warrener.files.patterns import PathPatterns
from warrener.files.workspace import iter_project_files
from warrener.formats.json_utils import Json
from warrener.fs.safe_io import open_directory, open_regular_file, write_atomically
from warrener.fs.site_layout import SiteLayout
from warrener.messages.dispatches import Dispatch
from warrener.sdk.encoding import drop_encryption, get_named_files
from warrener.sdk.watching.path_marks import APPEND, PASS, UPDATE, WATCH, WRITE
from warrener.sdk.watching.write_log import (
    APPENDED,
    CREATED,
    NAMED,
    READ,
    REPLACED,
    RESULT,
    RETURNED,
    UNCLEAR,
    UPDATED,
    Period,
    WriteLog,
    Writes,
    get_stamp,
    iter_tree,
)
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.inputs.changed_inputs import is_script, list_real_paths
from warrener_services.job_submission.project.output_places import OutputPlaces


def get_writer(dispatch: Dispatch) -> str:
    """Return the name under which the write log knows an attempt's task in every run of its chain."""
    return dispatch.call_signature or dispatch.task_name


class ProjectWrites:
    """The journals of one site. The methods block on disk I/O, and `directory` is always the workflow's."""

    def __init__(self, site: SiteLayout) -> None:
        self._site = site
        self._journals_dir = str(site.journals_dir.absolute())

    def open_write_log(self, chain: str) -> WriteLog:
        """Return the write log of the chain that starts with a run."""
        return WriteLog(f"{self._journals_dir}/{chain}")

    def begin(self, dispatch: Dispatch, spec: JobSpec, directory: Path, inputs: Sequence[Entry]) -> None:
        """Note the inputs with which a job starts, and the other files that its code names."""
        named = get_named_files(spec.kwargs)
        declared = PathPatterns(spec.inputs)
        given = [entry.path for entry in inputs if not is_script(entry) and entry.path not in declared]
        paths = [path for name in given for path in list_real_paths(directory / name)]
        attempt = dispatch.ref.file_name
        writer = get_writer(dispatch)
        results = [*_list_outputs(spec, directory), *filter(os.path.isfile, self.list_left(spec))]
        patterns = list[str]()
        guesses = list[str]()
        for use in (PASS, WATCH, WRITE, UPDATE):
            for path in (os.path.realpath(directory / name) for name in named.get(use, ())):
                if not os.path.isfile(path) and (os.path.isdir(path) or re.search(r"[*?[]", path)):  # noqa: PTH112, PTH113
                    (guesses if use == WATCH else patterns).append(path)
                else:
                    (results if use in (WRITE, UPDATE) else paths).append(path)
        written = _select_named(spec, directory, WRITE, UPDATE, APPEND)
        passed = _select_named(spec, directory, PASS, WATCH)

        def is_result(path: str) -> bool:  # A command cannot be watched, so it may write any file that it names.
            return spec.function is None or path in written or (path in passed and self._has_created(spec, path))

        results += filter(is_result, paths)
        journal = self.open_write_log(dispatch.chain_id)
        journal.note(attempt, writer, dict.fromkeys(results), RESULT)
        journal.note(attempt, writer, {*paths}.difference(results), NAMED)
        if spec.function is not None:
            files = (entry.path for entry in inputs if entry.kind == "file" and entry.path in declared)
            read = (os.path.realpath(directory / name) for name in files)
            journal.note(attempt, writer, (one for one in read if one not in written), READ)
        journal.note_patterns(attempt, writer, patterns)
        journal.note_patterns(attempt, writer, guesses, is_guess=True)

    def _has_created(self, spec: JobSpec, path: str) -> bool:
        """Return whether a function has created a file in some earlier call, whatever its code and arguments were."""
        with suppress(FileNotFoundError):
            os.utime(self._locate_creation(spec, path))  # Records that are not used are deleted.
            return True
        return False

    def _locate_creation(self, spec: JobSpec, path: str) -> Path:
        return self._site.digests_dir / f"created-{_hash([spec.function, path])}"

    def list_left(self, spec: JobSpec) -> Collection[str]:
        """Return the files that a function has left, if it is cached. Those that its code names are no inputs."""
        return self._load_left(spec) if PASS in get_named_files(spec.kwargs) else ()

    def end(self, dispatch: Dispatch, spec: JobSpec, directory: Path, *, has_succeeded: bool) -> dict[str, str]:
        """Record what a job has changed, however it has ended. Return the result of `WriteLog.close`."""
        journal = self.open_write_log(dispatch.chain_id)
        databases = [os.path.realpath(directory / name) for name in get_named_files(spec.kwargs).get(UPDATE, ())]
        journal.note(dispatch.ref.file_name, get_writer(dispatch), databases, UPDATED)  # Earlier, they would look open.
        periods = journal.list_periods(dispatch.ref.file_name) if dispatch.is_cached else ()
        outputs = [*_list_outputs(spec, directory), *(path for period in periods for path in _iter_changed(period))]
        uses = journal.close(dispatch.ref.file_name, get_writer(dispatch), outputs, has_succeeded=has_succeeded)
        passed = _select_named(spec, directory, PASS, WATCH)
        for path in (path for path, use in uses.items() if use == CREATED and path in passed):
            self._site.digests_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._locate_creation(spec, path).touch(mode=0o600)
        return uses

    def has_stopped_writing(self, spec: JobSpec, uses: Mapping[str, str]) -> bool:
        """Return whether a function has not written a file that its key lacks only because it had left that file.

        It has probably read the file, and its key is that of a call for which the file does not exist.
        """
        return any(path not in uses and os.path.isfile(path) for path in self.list_left(spec))  # noqa: PTH113

    def record_left(self, spec: JobSpec, uses: Mapping[str, str], outputs_digest: str) -> str:
        """Record the files that a cached function has left, and return `digest_left`. `uses` comes from `end`."""
        made = {path: use for path, use in uses.items() if use in (RETURNED, CREATED, REPLACED)}
        passed = _select_named(spec, Path(spec.directory or "/"), PASS)
        # These are no inputs from now on.
        made = {path: use for path, use in uses.items() if path in passed and use != UNCLEAR} | made
        left = {path: use for path, use in made.items() if os.path.lexists(path)}
        record = self._locate_record(spec)
        if left:
            record.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            with open_directory(record.parent) as dir_fd:
                write_atomically(dir_fd, record.name, json.dumps(left).encode(), mode=0o600)
        else:
            record.unlink(missing_ok=True)
        return _digest_left(left, outputs_digest)

    def digest_left(self, spec: JobSpec, outputs_digest: str) -> str:
        """Return the present digest of the files that a function has left and of its outputs, if it has left any."""
        return _digest_left(self._load_left(spec), outputs_digest)

    def has_only_own_changes(self, spec: JobSpec, directory: Path, writes: Writes, since_s: float) -> bool:
        """Return whether later jobs of its chain, and nobody else, have changed what a job has left at some time."""
        left = self._load_left(spec)
        present = [entry for path in left for entry in iter_tree(path)] + _list_outputs(spec, directory)
        declared = PathPatterns([*spec.outputs, *left])
        prefix = f"{os.path.realpath(directory)}/"
        known = [path for path in writes.by_path if path in declared or path.removeprefix(prefix) in declared]
        changed = [path for path in {*present, *known} if not _is_unchanged(path, since_s)]
        return bool(changed) and all(map(writes.is_left_by_calls, changed))

    def _load_left(self, spec: JobSpec) -> dict[str, str]:
        left: dict[str, str] = {}
        with suppress(FileNotFoundError), open_regular_file(self._locate_record(spec)) as file:
            left = json.load(file)
            os.utime(file.fileno())  # Records that are not used are deleted.
        return left

    def _locate_record(self, spec: JobSpec) -> Path:
        arguments = drop_encryption(spec.kwargs)
        return self._site.digests_dir / f"left-{_hash([spec.directory, spec.function, spec.fingerprint, arguments])}"


def _select_named(spec: JobSpec, directory: Path, *uses: str) -> PathPatterns:
    """Return the real paths that a function's code names for some uses."""
    named = get_named_files(spec.kwargs)
    return PathPatterns(os.path.realpath(directory / name) for use in uses for name in named.get(use, ()))


def _list_outputs(spec: JobSpec, directory: Path) -> list[str]:
    places = OutputPlaces(directory, spec, LocalAccess(trusts_workflows=True))  # They were checked for the job's start.
    with suppress(OSError):  # Storing the outputs reports that.
        return [str(path) for _, path, _ in iter_project_files(directory, spec.outputs, places)]
    return []


def _iter_changed(period: Period) -> Iterator[str]:
    """Yield the files that an attempt may have written under a computed name."""
    for match in [period.pattern] if os.path.lexists(period.pattern) else glob.iglob(period.pattern, recursive=True):  # noqa: PTH207
        for path in iter_tree(match):
            with suppress(OSError):
                stats = os.lstat(path)
                yield from [path] if stat.S_ISREG(stats.st_mode) and stats.st_ctime_ns >= period.start_ns else ()


def _digest_left(left: Mapping[str, str], outputs_digest: str) -> str:
    states: dict[str, Json] = {
        path: os.path.lexists(path) if use == APPENDED else get_stamp(path) for path, use in left.items()
    }
    for path in (path for path, use in left.items() if use == RETURNED):
        states |= {entry: get_stamp(entry) for entry in iter_tree(path)}
    return _hash([outputs_digest, states]) if left else ""


def _is_unchanged(path: str, since_s: float) -> bool:
    """Return whether a path is a directory, or a file that has not been written since a Unix time."""
    with suppress(OSError):
        return Path(path).is_dir() or os.lstat(path).st_ctime <= since_s
    return False


def _hash(value: Json) -> str:
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()[:32]
