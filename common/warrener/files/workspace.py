"""The directory of one attempt on the host of its job: filling it with inputs, and collecting the outputs.

    <site>/work/<attempt>/files/      the job's private directory, which is nested further for each `../` in its inputs
    <site>/work/<attempt>/support/    what a Python function needs besides its inputs, such as its arguments
    <site>/work/<attempt>/support/inputs   the paths of its inputs, if any, from which it can tell what else it reads
    <site>/work/<attempt>/results/    further outputs, such as the large values that a function returns
    <site>/work/<attempt>/results/failure/   the large values of the exception that it raises
    <site>/work/<attempt>/.git        inside a Git repository, ends the upward search for it and for its ignore files
    <site>/work/<attempt>/record      what was placed and collected, so that any later process can continue
    <site>/work/<attempt>/trace.*     with `--check-inputs`, what `strace` has recorded for each of its commands
    <site>/work/<attempt>/oldest      an empty file that any purge by age deletes, because its times are in 1970
    <site>/work/<attempt>/failed/     what the previous attempt wrote, which is removed together with this directory
    <site>/failed/<run>/<n>/          what the task's latest attempt wrote, if it failed, or else its undeclared files

The record starts with the paths of the inputs, which the runner checks before it starts the job (see `Job.input_list`).
A line of JSON with the plan follows. The result of collecting the outputs is appended before the first one is moved.

Nothing refers to the outputs until the scheduler has accepted the attempt's report, so nothing is ever rolled back.
"""

from __future__ import annotations

import errno
import hashlib
import json
import os
import posixpath
import shutil
import stat
from collections import Counter
from collections.abc import Collection, Container, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import cached_property, lru_cache, partial
from pathlib import Path
from typing import Any, Literal, NamedTuple

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.shared_lookups import share
from warrener.files.digests import DigestCache, get_stamp, read_chunks
from warrener.files.directory_store import DigestMismatchError, DirectoryStore, reject_name_collisions, sync_files
from warrener.files.disk_space import release_space, require_ample_space, reserve_space
from warrener.files.manifest import (
    WAL_SUFFIX,
    Entry,
    Manifest,
    find_volatile_root,
    is_inner_link,
    is_inner_path,
    parse_entry,
)
from warrener.files.patterns import PathPatterns, glob_paths, is_selected, iter_parents
from warrener.files.undeclared_files import make_room, replace_undeclared, take_evicted_bytes
from warrener.fs.cancellation import raise_if_cancelled
from warrener.fs.overlap import MIN_OVERLAPPED_BYTES, meanwhile
from warrener.fs.safe_io import (
    Descriptor,
    open_for_append,
    open_regular_fd,
    open_regular_file,
    open_resolved_fd,
    open_resolved_file,
    write_all,
    write_new_file,
)
from warrener.fs.site_layout import SiteLayout
from warrener.fs.tree_removal import remove_tree
from warrener.model.ids import AttemptRef
from warrener.sdk.encoding import FAILURE_DIR

InputMode = Literal["copy", "symlink"]

_MAX_LISTED_NAMES = 100
_MAX_NAMED_FILES = 3
_TAIL_BYTES = 64 * 1024
_MAX_DEPTH = 100
_END_OF_PATHS = b"\0\0"
_LAST_FREE_BYTES = 16 * 1024 * 1024
"""A disk with less free space keeps only the small files of a failed job."""


class WorkspacePlan(NamedTuple):
    """What a job's directory starts with, and what is kept of it.

    Attributes:
        inputs: The inputs. One with an absolute path is not placed, but is checked when the job has ended.
        outputs: The declared outputs. Without any, a private directory's outputs are whatever the job has written.
        temporary: Those of the outputs that are temporary.
        optional: Those of the outputs that need not exist.
        input_mode: Whether inputs are clones or copies, or else symbolic links.
        writable: The inputs that are always copies, like those that are also outputs.
        project_dir: The directory in which the job works, unless it has a private one. No input is placed there.
        inline_files: The files that the target writes for the job.
        support: The entries of `support/`.
        context: A text that `collect` returns unchanged.
        stores_manifests: Whether `collect` also stores the manifests, because the host's store is the run's own.
        job: A file name that is the same in every run for a job with this command, variables and inputs.
        places: The real target of each symbolic link in `project_dir` through which the job writes an output.
        lists_inputs: Whether `support/inputs` has the paths of the inputs, if there are any.
        rebuilt: The compiled files among the sources, which are copies that the job may replace.
    """

    inputs: Sequence[Entry] = ()
    outputs: Sequence[str] = ()
    temporary: Sequence[str] = ()
    input_mode: InputMode = "copy"
    project_dir: str = ""
    inline_files: Sequence[str] = ()
    support: Sequence[Entry] = ()
    context: str = ""
    writable: Sequence[str] = ()
    optional: Sequence[str] = ()
    stores_manifests: bool = False
    job: str = ""
    places: dict[str, str] = {}  # noqa: RUF012 - it is never modified
    lists_inputs: bool = False
    rebuilt: Sequence[str] = ()

    @classmethod
    def from_json(cls, fields: Sequence[Any]) -> WorkspacePlan:
        """Return the plan for its form in JSON, which is a list."""
        plan = cls(*fields)
        return plan._replace(inputs=[Entry(*e) for e in plan.inputs], support=[Entry(*e) for e in plan.support])


class CollectedOutputs(NamedTuple):
    """The outputs of a job, whose contents are now in the store of its host.

    Attributes:
        entries: The entries of their manifest.
        discarded: The first few of the other files that the job has written.
        discarded_count: The number of all of those.
        changed: The absolute paths of the inputs that the job has read in place, and that have changed since it began.
        context: The `context` of the plan.
        evicted_bytes: The size of the undeclared files of earlier jobs that were recently deleted to make room.
        input_manifest: With `stores_manifests`, the digest of the manifest of the plan's inputs, if it has any.
        output_manifest: Likewise for `entries`, if the job declares its outputs. `from_json` leaves both out.
    """

    entries: Sequence[Entry]
    discarded: Sequence[str] = ()
    discarded_count: int = 0
    changed: Sequence[str] = ()
    context: str = ""
    evicted_bytes: int = 0
    input_manifest: str = ""
    output_manifest: str = ""

    @classmethod
    def from_json(cls, fields: Sequence[Any]) -> CollectedOutputs:
        """Return the result for its form in JSON. Raise `ValueError` or `TypeError` if that is malformed."""
        return cls(
            [*map(parse_entry, fields[0])],
            [*map(str, fields[1])],
            int(fields[2]),
            [*map(str, fields[3])],
            str(fields[4]),
            int(fields[5] or 0) if fields[5:] else 0,  # Earlier versions have an empty text here, or nothing.
        )


class FailedOutputs(NamedTuple):
    """What a failed job has left.

    Attributes:
        directory: Where its files are kept. It is empty if there are none.
        written: The first few of the files that it has written.
        tails: The last lines of the requested files, by name.
        host: The host that has `directory`, unless that is the job's.
        values: The stored values of a function's exception, whose contents are now in the store of the job's host.
        size_bytes: The size of the files in `directory`.
        dropped: The first few of the files for which there was no room.
    """

    directory: str = ""
    written: Sequence[str] = ()
    tails: dict[str, str] = {}  # noqa: RUF012 - it is never modified
    host: str = ""
    values: Sequence[Entry] = ()
    size_bytes: int = 0
    dropped: Sequence[str] = ()


class _Placed(NamedTuple):
    """The plan, and the stamp of each input as the job got it."""

    plan: WorkspacePlan
    stamps: dict[str, str]


class _Record(NamedTuple):
    """The content of the file `record`.

    Attributes:
        placed: What the job has got.
        filled_ns: When its last input had been placed, by the clock of the file system.
        collected: Its outputs, if they have been scanned.
        origins: The real path of each output file at that time.
    """

    placed: _Placed
    filled_ns: int
    collected: CollectedOutputs | None = None
    origins: dict[str, str] = {}  # noqa: RUF012 - it is never modified


@lru_cache(maxsize=64)
def open_store(site: SiteLayout, project: str) -> DirectoryStore:
    """Return the store of a project at a site."""
    return DirectoryStore(site.get_store_dir(project), DigestCache(site.digests_dir))


def fill_at_once(site: SiteLayout, ref: AttemptRef, project: str, plan: WorkspacePlan) -> None:
    """Fill an attempt's directory in any process, or raise an error if the job might have to wait for something."""
    if Workspace(site, ref, project).fill(plan, reserves_space=False):
        raise FileNotFoundError("the store lacks some of the job's inputs")


def collect_outputs(site: SiteLayout, ref: AttemptRef, project: str) -> CollectedOutputs:
    """Call `Workspace.collect` in any process."""
    return Workspace(site, ref, project).collect()


def get_job_dir(site: SiteLayout, ref: AttemptRef, inputs: Iterable[str]) -> Path:
    """Return the private directory of a job with these declared inputs."""
    return site.get_attempt_work_dir(ref, f"files/{_get_nesting(inputs)}")


def _get_nesting(paths: Iterable[str]) -> str:
    return ".job/" * max((path.split("/").count("..") for path in paths if path.startswith("..")), default=0)


def _locate(entries: Iterable[Entry], nesting: str) -> dict[str, Entry]:
    """Return entries by their paths from the outermost directory. Raise `OSError` if one could be created elsewhere."""
    paths = {posixpath.normpath(nesting + entry.path): entry for entry in entries}
    for name in paths:
        if not is_inner_path(name) or any(p in paths and paths[p].kind != "directory" for p in iter_parents(name)):
            raise OSError(f"the input {name[:200]!r} leads outside the job's directory")
    return paths


class Workspace:
    """The directory of one attempt. All methods block on disk I/O, and may raise `OSError`."""

    def __init__(self, site: SiteLayout, ref: AttemptRef, project: str) -> None:
        self._site = site
        self._ref = ref
        self._store = open_store(site, project)
        self.directory = site.get_attempt_work_dir(ref)
        self._path = str(self.directory.absolute())
        self._record_path = f"{self._path}/record"
        self._linked: set[Entry] = set()
        self._taken: set[str] = set()

    def fill(self, plan: WorkspacePlan, *, takes_contents: bool = False, reserves_space: bool = True) -> set[str]:
        """Create the directory from nothing, unless the store lacks some contents.

        With `takes_contents`, they are moved out of the store, which no other job may use. Unless this
        process `reserves_space` for all jobs of its host, the disk must have plenty of it.

        Returns:
            The keys of the missing contents. The directory is complete only after a call that returns none.

        Raises:
            DigestMismatchError: If a source file has changed since it was hashed.
            DiskFullError: If the copies will fit on the disk only when other jobs have ended.
            TaskFailedError: If they will not fit at all.
        """
        inner = [entry for entry in plan.inputs if not plan.project_dir and not entry.path.startswith("/")]
        stored = (entry.key for entry in (*inner, *plan.support) if entry.kind == "file" and not entry.source)
        if missing := self._store.find_missing(stored):
            return missing
        self._create_directory()
        placed = _Placed(plan, {})
        nesting = _get_nesting(entry.path for entry in inner)
        if not plan.project_dir:
            _create_directories(f"{self._path}/files/{nesting}")
            self._hide_repository()
        if plan.support:
            os.mkdir(f"{self._path}/support")
            os.mkdir(f"{self._path}/results")
        files = [entry for entry in (*inner, *plan.support) if entry.kind == "file"]
        uses = Counter(entry.key for entry in files)
        self._taken = {key for key, count in uses.items() if count == 1 and takes_contents}
        self._linked = self._select_linked(inner, plan)
        copied = [entry for entry in files if entry not in self._linked and entry.key not in self._taken]
        make_room(self._site, 2 * sum(entry.size_bytes for entry in copied))
        with reserve_space(self._path, copied, self._store) if reserves_space else require_ample_space(self._path):
            missing = self._place(inner, "files", nesting, placed)
            missing |= self._place(plan.support, "support", "", _Placed(WorkspacePlan(), {})) if plan.support else set()
        if plan.lists_inputs and plan.inputs:
            _create_directories(f"{self._path}/support")
            write_new_file(f"{self._path}/support/inputs", json.dumps([entry.path for entry in plan.inputs]).encode())
        outputs = PathPatterns(plan.outputs)
        for entry in plan.inputs:
            path = posixpath.join(plan.project_dir, entry.path)
            if path.startswith("/") and entry.kind == "file" and entry.path not in outputs:
                placed.stamps[path] = _get_version(path)
        for entry in _list_delivered(plan):  # Another run may have delivered its own file to that path.
            with open_resolved_fd(Path(plan.project_dir, entry.path).resolve()) as file:
                if self._store.digests.get_digest(file) != entry.digest:
                    raise DigestMismatchError(f"{entry.path} keeps changing in the workflow's directory")
        names = [entry.path for entry in inner]
        names += (f"{self._path}/support/{entry.path}" for entry in plan.support)
        if not plan.project_dir:
            write_new_file(f"{self._path}/oldest", b"")
            os.utime(f"{self._path}/oldest", (1, 1))
        with open_for_append(self._record_path) as record:
            line = json.dumps([*placed, os.fstat(record).st_mtime_ns])
            write_all(record, os.fsencode("\0".join(names)) + _END_OF_PATHS + line.encode())
        return missing

    def _hide_repository(self) -> None:
        """Keep programs in the private directory from using a Git repository around it.

        Git itself stops before this file, at the job's `GIT_CEILING_DIRECTORIES`. But libraries, ripgrep and ruff
        ignore that variable, and some programs remove it. Outside a repository, the file would only suggest one.
        """

        def find_repository() -> bool:
            return any(os.access(f"{parent}/.git", os.F_OK) for parent in (*iter_parents(self._real_dir), ""))

        if share("repository", find_repository):
            write_new_file(f"{self._path}/.git", b"gitdir: no-repository\n")

    def _select_linked(self, inputs: Sequence[Entry], plan: WorkspacePlan) -> set[Entry]:
        """Return the files among some inputs that become symbolic links."""
        written = PathPatterns((*plan.outputs, *plan.writable, *plan.rebuilt))
        files = (entry for entry in inputs if entry.kind == "file" and plan.input_mode == "symlink")
        return {e for e in files if e.path not in written and (e.source or self._store.has_copy(e.key))}

    def _create_directory(self) -> None:
        try:
            os.mkdir(self._path, 0o700)
        except (FileExistsError, FileNotFoundError):
            self.remove()
            self._site.work_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
            os.mkdir(self._path, 0o700)
        with suppress(FileNotFoundError):
            os.rename(self._site.get_failed_dir(self._ref), f"{self._path}/failed")

    def _place(self, entries: Sequence[Entry], root: str, nesting: str, placed: _Placed) -> set[str]:
        """Create entries below a subdirectory, and return the keys of those whose content turned out to be missing."""
        paths = _locate(entries, nesting)
        base = f"{self._path}/{root}"
        missing = set[str]()
        reject_name_collisions(paths, base)
        for parent in sorted({name.rpartition("/")[0] for name in paths} - {""}):
            _create_directories(f"{base}/{parent}")
        for name, entry in sorted(paths.items()):
            raise_if_cancelled()
            path = f"{base}/{name}"
            if entry.kind == "directory":
                _create_directories(path)
            elif entry.kind == "link" or entry in self._linked:
                os.symlink(entry.target or entry.source or os.path.abspath(self._store.locate(entry.key)), path)
            elif entry.key in self._taken:
                os.rename(self._store.locate(entry.key), path)
                os.chmod(path, entry.mode)
                os.utime(path, ns=(entry.mtime_ns, entry.mtime_ns))
            else:
                try:
                    self._store.check_out(entry, path)
                except FileNotFoundError as error:
                    if entry.source:
                        raise DigestMismatchError(f"{entry.path} was removed while it was copied") from error
                    missing.add(entry.key)
                    continue
                except OSError as error:
                    raise (OSError(error.errno, error.strerror, entry.path) if error.errno else error) from None
            if entry.kind == "file":
                placed.stamps[entry.path] = get_stamp(os.stat(path))
        for name, entry in sorted(paths.items(), reverse=True):
            if entry.kind == "directory":
                os.chmod(f"{base}/{name}", entry.mode | 0o700)
                os.utime(f"{base}/{name}", ns=(entry.mtime_ns, entry.mtime_ns))
        return missing

    def read_inputs(self) -> tuple[Sequence[Entry], int]:
        """Return the inputs with which the directory was filled, and when, as in `_Record.filled_ns`."""
        record = self._read_record()
        if record is None:
            raise OSError("the job's directory was deleted")
        return record.placed.plan.inputs, record.filled_ns

    def collect(self) -> CollectedOutputs:
        """Move the outputs of a successful job into the store. This can be repeated after a crash.

        Raises:
            TaskFailedError: If an output is missing or unsuitable, or if an input was modified. The cause is `LOST` if
                the directory is gone.
        """
        record = self._read_record()
        if record is None:
            raise TaskFailedError(FailureCause.LOST, "the job's directory was deleted before its outputs were stored")
        placed, _, collected, origins = record
        if collected is None:
            scan = _OutputScan(placed, self._get_job_dir(placed.plan), self._store)
            scan.check_delivered_inputs()
            collected = scan.run(f"{self._real_dir}/results")
            collected = collected._replace(evicted_bytes=take_evicted_bytes(self._site))
            origins = scan.origins
            self._check_for_purge(placed.plan, collected)
            if origins:
                with open_for_append(self._record_path) as file:
                    write_all(file, f"\n{json.dumps([collected, origins])}".encode())
        files = [entry for entry in collected.entries if entry.kind == "file"]
        for entry in {entry.key: entry for entry in files if not entry.is_in_project}.values():
            raise_if_cancelled()
            self._store_output(entry, origins[entry.path], is_own=not placed.plan.project_dir)
        self._add_locations({origins[entry.path]: entry.key for entry in files if entry.is_in_project})
        if placed.plan.stores_manifests:
            collected = self._store_manifests(placed.plan, collected)
        self._store.sync(filter(None, [*(entry.key for entry in files), collected.output_manifest]))
        if placed.plan.job:
            replace_undeclared(self._site, placed.plan.job, self._ref, has_files=bool(collected.discarded))
        return collected

    def _store_manifests(self, plan: WorkspacePlan, collected: CollectedOutputs) -> CollectedOutputs:
        """Return outputs with their manifests. The worker stores that of undeclared ones, after adding their bases."""
        if plan.inputs:
            collected = collected._replace(input_manifest=self._store.add_bytes(Manifest(plan.inputs).to_bytes()))
        if plan.outputs and collected.entries:
            collected = collected._replace(
                output_manifest=self._store.add_bytes(Manifest(collected.entries).to_bytes())
            )
        return collected

    def _check_for_purge(self, plan: WorkspacePlan, collected: CollectedOutputs) -> None:
        """Raise `TaskFailedError` if a purge by age has been here, unless all of the job's files are known to exist."""
        if plan.project_dir or os.path.lexists(f"{self._path}/oldest"):
            return
        job_dir = self._get_job_dir(plan)
        files = {entry.path for entry in collected.entries if entry.kind == "file"}
        if lost := [e.path for e in plan.inputs if e.path[0] != "/" and not os.path.lexists(f"{job_dir}/{e.path}")]:
            message = f"a purge of the file system has deleted the job's input {format_names(lost)}"
            raise TaskFailedError(FailureCause.LOST, message)
        if unknown := [name for name in plan.outputs or ["its directory"] if name not in files]:
            message = f"a purge of the file system ran during the job, and may have deleted files in {unknown[0]}"
            raise TaskFailedError(FailureCause.LOST, message)

    def _add_locations(self, keys: dict[str, str]) -> None:
        """Record the outputs in the workflow's directory, given the key for each path, and flush them to disk."""
        for path, key in keys.items():
            raise_if_cancelled()
            self._store.add_location(key, path)
        sync_files(keys)

    def _store_output(self, entry: Entry, path: str, *, is_own: bool) -> None:
        is_movable = is_own and path.startswith(f"{self._real_dir}/") and os.access(path.rpartition("/")[0], os.W_OK)
        if self._store.has_copy(entry.key):  # A new one would take more space, because run directories link to this.
            with suppress(FileNotFoundError), self._store.open(entry.key):
                return
        try:
            if is_movable and os.lstat(path).st_nlink == 1:
                self._store.adopt(entry.key, path)
                return
            with open_resolved_fd(path) as file:
                self._store.add_copy(entry, file)
        except FileNotFoundError:
            if self._store.find_missing([entry.key]):
                message = f"the output {entry.path} was deleted before it was stored"
                raise TaskFailedError(FailureCause.LOST, message) from None

    def keep_failed(self, tails: Collection[str] = ()) -> FailedOutputs:
        """Keep a job's exception and its files that `collect` has not stored, and read the ends of `tails`."""
        if (record := self._read_record()) is None:
            return FailedOutputs()
        placed = record.placed
        values = self._store_exception_values()
        if placed.plan.project_dir:
            ends = _read_project_logs(Path(placed.plan.project_dir), tails, record.filled_ns)
            return FailedOutputs(tails=ends, values=values)
        job_dir = Path(self._get_job_dir(placed.plan))
        kept_dir = self._site.get_failed_dir(self._ref)
        given = {stamp.rpartition(" ")[0] for stamp in placed.stamps.values()}
        collected = record.collected.entries if record.collected else ()
        stored = {entry.path for entry in collected if entry.kind == "file" and self._store.has_copy(entry.key)}
        sizes = {
            name: stats.st_size
            for name, stats in _walk(job_dir, is_lenient=True)
            if stat.S_ISREG(stats.st_mode) and name not in placed.plan.inline_files and name not in stored
            if get_stamp(stats).rpartition(" ")[0] not in given  # The job may have renamed an input.
        }
        kept = set[str]()
        is_full = shutil.disk_usage(self.directory).free < _LAST_FREE_BYTES
        with suppress(OSError):  # If the quota runs out on the way, the logs matter more than the large files.
            for name in sorted(sizes, key=sizes.__getitem__) if any(sizes.values()) else ():
                if is_full and sizes[name] >= _LAST_FREE_BYTES:  # It would make all later jobs fail too.
                    break
                (kept_dir / name).parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                _link_or_copy(job_dir / name, kept_dir / name)
                kept.add(name)
        ends = {name: _read_end(job_dir / name) for name in tails if name in sizes or name in stored}
        return FailedOutputs(
            str(kept_dir.absolute()) if kept else "",
            sorted(sizes)[:_MAX_LISTED_NAMES],
            ends,
            values=values,
            size_bytes=sum(sizes[name] for name in kept),
            dropped=sorted(name for name in sizes if sizes[name] and name not in kept)[:_MAX_LISTED_NAMES],
        )

    def _store_exception_values(self) -> list[Entry]:
        """Copy the stored values of a function's exception into the store. After an error, there are none."""
        directory = f"{self._real_dir}/results/{FAILURE_DIR}"
        entries = []
        with suppress(OSError, TaskFailedError):
            for name, stats in _walk(directory) if os.path.isdir(directory) else ():
                if stat.S_ISDIR(stats.st_mode):
                    entries.append(Entry(name, "directory", 0o755))
                    continue
                with open_resolved_fd(f"{directory}/{name}") as file:
                    digest = self._store.digests.get_digest(file, is_final=True)
                entries.append(Entry(name, "file", 0o444, stats.st_mtime_ns, stats.st_size, digest))
                self._store_output(entries[-1], f"{directory}/{name}", is_own=False)
            self._store.sync({entry.key for entry in entries if entry.kind == "file"})
            return entries
        return []

    def remove(self) -> None:
        """Remove the directory, which may hold millions of files."""
        remove_tree(self._path)
        release_space(self._path)

    @cached_property
    def _real_dir(self) -> str:
        parent, _, name = self._path.rpartition("/")
        path = f"{share(('real path', parent), partial(os.path.realpath, parent))}/{name}"
        return os.path.realpath(path) if os.path.islink(path) else path

    def _get_job_dir(self, plan: WorkspacePlan) -> str:
        path = f"{self._real_dir}/files/{_get_nesting(entry.path for entry in plan.inputs)}"[:-1]
        if path.endswith(".job") and os.path.realpath(path) != path:
            raise OSError("the job has replaced its directory with a link")
        return plan.project_dir or path

    def _read_record(self) -> _Record | None:
        """Return the record, unless its plan is missing or incomplete. A torn list of outputs is left out."""
        try:
            with open_regular_fd(self._record_path) as descriptor:
                first, *appended = b"".join(read_chunks(descriptor)).partition(_END_OF_PATHS)[2].split(b"\n")
            plan, stamps, filled_ns = json.loads(first)
            record = _Record(_Placed(WorkspacePlan.from_json(plan), stamps), filled_ns)
        except (FileNotFoundError, ValueError, TypeError):
            return None
        for line in appended[-1:]:
            with suppress(ValueError):
                fields, origins = json.loads(line)
                return record._replace(collected=CollectedOutputs.from_json(fields), origins=origins)
        return record


class _OutputScan:
    """Compares a job's directory with what was placed there. `origins` has the real path of each output file."""

    def __init__(self, placed: _Placed, job_dir: str, store: DirectoryStore) -> None:
        self._placed = placed
        self._plan = placed.plan
        self._store = store
        self._job_dir = job_dir
        self._inputs = {entry.path: entry for entry in placed.plan.inputs}
        self._outputs = PathPatterns(placed.plan.outputs)
        self._temporary = PathPatterns(placed.plan.temporary)
        self._sources = PathPatterns(entry.path for entry in placed.plan.inputs if entry.task < 0)
        self._rebuilt = {*placed.plan.rebuilt}
        self._followed: list[Path] = []
        self._entries: list[Entry] = []
        self._discarded: list[str] = []
        self.origins: dict[str, str] = {}

    def check_delivered_inputs(self) -> None:
        """Raise `TaskFailedError` if an input has changed that was copied into the workflow's directory for the job."""
        for entry in _list_delivered(self._plan):
            path = posixpath.join(self._plan.project_dir, entry.path)
            if entry.path not in self._outputs and _get_version(path) not in (self._placed.stamps[path], "missing"):
                raise TaskFailedError(
                    FailureCause.REJECTED,
                    f"the input {entry.path} changed in the workflow's directory while the job ran; if the job updates "
                    "it, list it in outputs as well; if another run has replaced it, set `workdir: private`",
                )

    def run(self, results_dir: str) -> CollectedOutputs:
        if self._plan.project_dir:
            self._scan_project()
        else:
            self._scan_private_dir()
        found = Manifest(self._entries)
        optional = {*self._plan.optional}
        for pattern in self._plan.outputs:
            if pattern not in optional and not found.select(pattern):
                raise TaskFailedError(
                    FailureCause.ERROR, f"the command succeeded, but its output {pattern} does not exist"
                )
        # A directory that is an output replaces an earlier one as a whole.
        directories = {entry.path for entry in self._entries if entry.kind == "directory" and self._plan.outputs}
        self._entries += [Entry(name, "removed") for name in directories if posixpath.dirname(name) not in directories]
        for name, stats in _walk(results_dir) if os.path.isdir(results_dir) else ():
            self._add(name, f"{results_dir}/{name}", stats)
        changed = [
            name
            for name, version in self._placed.stamps.items()
            if name[0] == "/" and _get_version(name) != version and not find_volatile_root(name)
            if not self._is_only_touched(name)
        ]
        return CollectedOutputs(
            [*Manifest(self._entries).validate()],
            sorted(self._discarded)[:_MAX_LISTED_NAMES],
            len(self._discarded),
            changed[:_MAX_LISTED_NAMES],
            self._plan.context,
        )

    def _is_only_touched(self, path: str) -> bool:
        """Return whether an input in the workflow's directory still has its content."""
        entry = self._inputs.get(path.removeprefix(f"{self._plan.project_dir}/"))
        with suppress(OSError):
            return entry is not None and entry.path[0] != "/" and self._hash(os.path.realpath(path)) == entry.digest
        return False

    def _scan_project(self) -> None:
        for pattern in self._plan.outputs:
            for name in (".", *reversed([*iter_parents(pattern)])):
                _refresh(f"{self._job_dir}/{name}")
        places = select_intact_places(Path(self._job_dir), self._plan.places)
        for name, path, stats in iter_project_files(Path(self._job_dir), self._plan.outputs, places):
            self._add(name, path, _refresh(path) or stats)
        self._entries = [entry._replace(is_in_project=True) for entry in self._entries]

    def _scan_private_dir(self) -> None:
        found = dict(_walk(self._job_dir, is_lenient=bool(self._plan.outputs), outputs=self._outputs))
        found |= {
            name: _refresh(f"{self._job_dir}/{name}") or found[name] for name in found.keys() & self._inputs.keys()
        }
        downloads = _list_downloads(self._plan.inputs).difference(self._plan.outputs)
        for name, stats in found.items():
            if name in self._outputs and name not in downloads:
                self._add(name, f"{self._job_dir}/{name}", stats)
            elif name in self._inputs:
                self._check_input(self._inputs[name], stats)
            elif name in self._plan.inline_files:
                continue
            elif not self._plan.outputs:
                self._add(name, f"{self._job_dir}/{name}", stats)
            elif not stat.S_ISDIR(stats.st_mode) and "__pycache__" not in name.split("/"):
                self._discarded.append(name)
        for name, entry in self._inputs.items():
            if name.startswith("../") and entry.kind == "file":
                with suppress(FileNotFoundError):
                    self._check_input(entry, os.lstat(f"{self._job_dir}/{name}"))
            elif self._is_source_wal(name):
                continue
            elif name not in found and is_inner_path(name) and (not self._plan.outputs or name in self._outputs):
                self._entries.append(Entry(name, "removed"))
        if not self._plan.outputs:  # A directory that only leads to inputs was not created by the job.
            parents = {parent for name in (*self._inputs, *self._plan.inline_files) for parent in iter_parents(name)}
            self._entries = [e for e in self._entries if e.kind != "directory" or e.path not in parents]

    def _is_source_wal(self, name: str) -> bool:
        """Return whether an input is the log of a source database, which even a reader moves into its copy of that."""
        is_log = name.endswith(WAL_SUFFIX) and name.removesuffix(WAL_SUFFIX) in self._inputs
        return is_log and name in self._inputs and self._inputs[name].task < 0

    def _check_input(self, entry: Entry, stats: os.stat_result) -> None:
        """Raise `TaskFailedError` if an input was modified, unless that makes it one of the job's outputs."""
        if self._plan.outputs and entry.path in self._rebuilt:
            return
        is_output = not self._plan.outputs and (entry.task >= 0 or entry.path in self._rebuilt)
        if not is_output and (find_volatile_root(entry.path) or self._is_source_wal(entry.path + WAL_SUFFIX)):
            return
        if not self._is_modified(entry, stats):
            if is_output and _is_touched(entry, stats) and entry.kind == "file" and stat.S_ISREG(stats.st_mode):
                self._add(entry.path, f"{self._job_dir}/{entry.path}", stats)
            return
        if not is_output or (self._plan.input_mode == "symlink" and stat.S_ISLNK(stats.st_mode)):
            raise _build_modified_error(entry, may_copy=is_output)
        self._add(entry.path, f"{self._job_dir}/{entry.path}", stats)

    def _is_modified(self, entry: Entry, stats: os.stat_result) -> bool:
        if get_stamp(stats) == self._placed.stamps.get(entry.path):
            return False
        path = Path(self._job_dir, entry.path)
        if entry.kind != "file":
            is_same = stat.S_ISDIR(stats.st_mode) if entry.kind == "directory" else stat.S_ISLNK(stats.st_mode)
            return not is_same or (entry.kind == "link" and str(path.readlink()) != str(Path(entry.target)))
        if stat.S_ISLNK(stats.st_mode) and self._plan.input_mode == "symlink":
            path = path.resolve()
            if path != Path(entry.source or self._store.get_path(entry.key)).resolve() or not path.exists():
                return True
            stats = path.lstat()
            if get_stamp(stats) == self._placed.stamps.get(entry.path):
                return False
        return not stat.S_ISREG(stats.st_mode) or stats.st_size != entry.size_bytes or self._hash(path) != entry.digest

    def _hash(self, path: Path | str) -> str:
        if not self._plan.project_dir and not os.access(path, os.R_OK):
            os.chmod(path, os.stat(path).st_mode | 0o400)
        with open_resolved_fd(path) as file:
            return self._store.digests.get_digest(file, is_final=not self._plan.project_dir)

    def _add(self, name: str, path: Path | str, stats: os.stat_result) -> None:
        entry = Entry(name, "directory", stats.st_mode & 0o777, stats.st_mtime_ns)
        if stat.S_ISDIR(stats.st_mode):
            self._entries.append(entry)
        elif stat.S_ISREG(stats.st_mode):
            tag = compute_tag(name) if name in self._temporary else ""
            if stats.st_size < MIN_OVERLAPPED_BYTES:
                digest = self._hash(path)
            else:
                with meanwhile(partial(_flush, path), stats.st_size):  # It has to reach the disk in any case.
                    digest = self._hash(path)
            mode = entry.mode | 0o400
            self._entries.append(Entry(name, "file", mode, entry.mtime_ns, stats.st_size, digest, tag=tag))
            self.origins[name] = str(path)
        elif stat.S_ISLNK(stats.st_mode):
            self._add_link(Entry(name, "link", target=str(Path(path).readlink())), Path(path))
        else:
            self._reject(name, "is a pipe, a socket or a device; make the job remove it")

    def _add_link(self, link: Entry, path: Path) -> None:
        """Keep a link between outputs. Any other link must point to the job's own files, and is replaced with them."""
        name = link.resolved_target
        try:
            path.stat()
        except OSError as error:
            if error.errno == errno.ELOOP:
                self._reject(link.path, f"is a link to {link.target}, which leads into a loop of links")
                return
        if is_inner_link(link) and (name in self._outputs if self._plan.outputs else not self._sources.overlaps(name)):
            self._entries.append(link)
            return
        target = Path(os.path.realpath(path))
        is_cycle = target in (*path.parents, *self._followed) or len(self._followed) > _MAX_DEPTH
        if is_cycle or not self._is_own(target) or not target.exists():
            problem = (
                f"is a link to {link.target}, which is not among the job's files; copy the file, or add it to inputs"
            )
            self._reject(link.path, problem)
            return
        self._followed.append(target)
        self._add(link.path, target, target.lstat())
        for name, stats in _walk(target) if target.is_dir() else ():
            child = target / name  # A source directory may contain more than the job got, such as Warrener's keys.
            if self._is_own(child.parent if stat.S_ISLNK(stats.st_mode) else child):
                self._add(f"{link.path}/{name}", child, stats)
        self._followed.pop()

    def _is_own(self, real_path: Path) -> bool:
        """Return whether a path is one of the job's own files or inputs. It may be unable to read any others."""
        roots = [self._root, *map(Path, self._plan.places.values())]
        return any(map(real_path.is_relative_to, roots)) or str(real_path) in self._input_paths

    @cached_property
    def _root(self) -> Path:
        depth = 0 if self._plan.project_dir else _get_nesting(self._inputs).count("/")
        return Path(self._job_dir.removesuffix("/.job" * depth))

    @cached_property
    def _input_paths(self) -> set[str]:
        inputs = [entry for entry in self._inputs.values() if entry.kind != "link"]
        stored = (str(self._store.get_path(e.key).resolve()) for e in inputs if e.kind == "file" and not e.source)
        return {*(entry.source or entry.path for entry in inputs), *stored}

    def _reject(self, name: str, problem: str) -> None:
        if self._plan.outputs:
            raise TaskFailedError(FailureCause.ERROR, f"the output {name} {problem}")
        self._discarded.append(name)


def compute_tag(path: str) -> str:
    """Return the `Entry.tag` of a temporary output."""
    return hashlib.sha256(os.fsencode(path)).hexdigest()[:16]


def _list_delivered(plan: WorkspacePlan) -> list[Entry]:
    """Return the stored files that were copied into the workflow's directory for a job that works there."""
    return [e for e in plan.inputs if plan.project_dir and e.kind == "file" and not e.source and e.path[0] != "/"]


def _list_downloads(inputs: Sequence[Entry]) -> set[str]:
    """Return the paths that exist only because inputs are URLs, whose buckets have links such as `s3:/bucket`."""
    links = [entry for entry in inputs if entry.kind == "link" and entry.path.partition("/")[0].endswith(":")]
    buckets = PathPatterns([path for link in links for path in (link.path, link.resolved_target)])
    paths = [entry.path for entry in inputs if entry.path in buckets] if links else []
    return {name for path in paths for name in (path, *iter_parents(path))}


def select_intact_places(directory: Path, places: dict[str, str]) -> dict[str, str]:
    """Return those of some `WorkspacePlan.places` whose links still lead to the same targets."""
    return {name: target for name, target in places.items() if os.path.realpath(directory / name) == target}


def iter_project_files(
    directory: Path, patterns: Iterable[str], places: Container[str] | None = None
) -> Iterator[tuple[str, Path, os.stat_result]]:
    """Yield the name, path and status of what patterns select in a directory.

    A symbolic link is not followed unless it is among the `places`, which by default are the patterns themselves.
    """
    for pattern in patterns:
        for match in glob_paths(directory, pattern):
            name = str(match.relative_to(directory))
            if is_selected(name, pattern):
                path = match.parent.resolve() / match.name
                yield from _iter_tree(name, path, [pattern] if places is None else places)


def _iter_tree(name: str, path: Path, places: Container[str]) -> Iterator[tuple[str, Path, os.stat_result]]:
    stats = path.lstat()
    is_place = stat.S_ISLNK(stats.st_mode) and name in places
    if is_place:
        if not os.path.exists(path):
            return
        path = path.resolve()
        stats = path.lstat()
    yield name, path, stats
    for child, child_stats in _walk(path) if stat.S_ISDIR(stats.st_mode) else ():
        if is_place and child.partition("/")[0] == ".warrener":  # It has the old outputs of that place.
            continue
        if stat.S_ISLNK(child_stats.st_mode):
            yield from _iter_tree(f"{name}/{child}", path / child, places)
        else:
            yield f"{name}/{child}", path / child, child_stats


def _walk(
    root: Path | str, *, is_lenient: bool = False, outputs: PathPatterns | None = None
) -> Iterator[tuple[str, os.stat_result]]:
    """Yield the relative path and status of everything in a directory, without following symbolic links.

    With `is_lenient`, a directory that cannot be read is left out, unless it has `outputs`.
    """
    pending = [""]
    while pending:
        raise_if_cancelled()
        current = pending.pop()
        if current.count("/") >= _MAX_DEPTH or (not current and os.path.islink(root)):
            if not is_lenient or (outputs is not None and outputs.overlaps(current)) or not current:
                raise OSError(f"{current[:200] or Path(root).name} is a link, or is more than {_MAX_DEPTH} levels deep")
            continue
        try:
            with os.scandir(f"{root}/{current}") as children:
                prefix = current and f"{current}/"
                found = [(prefix + child.name, child.stat(follow_symlinks=False)) for child in children]
        except OSError:
            if not is_lenient or (outputs is not None and outputs.overlaps(current)):
                raise
            continue
        pending += (name for name, stats in found if stat.S_ISDIR(stats.st_mode))
        yield from found


def _create_directories(path: str) -> None:
    try:
        os.mkdir(path)
    except FileExistsError:
        if not stat.S_ISDIR(os.lstat(path).st_mode):
            raise
    except FileNotFoundError:
        os.makedirs(path)


def _flush(path: Path | str) -> None:
    with suppress(PermissionError), open_resolved_fd(path) as file:  # Hashing makes the file readable only later.
        os.fsync(file)


def _refresh(path: Path | str) -> os.stat_result | None:
    """Return the current status of a file or directory, or None if it cannot be opened.

    A job may have run on another node. NFS caches the status of what this host has seen before, including the absence
    of a directory's entries, for up to a minute. Only opening it makes the client ask the server again.
    """
    flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC
    with suppress(OSError), Descriptor(os.open(path, flags)) as descriptor:
        return os.fstat(descriptor)
    return None


def _build_modified_error(entry: Entry, *, may_copy: bool) -> TaskFailedError:
    advice = "to keep the new version as a result, list it in outputs as well"
    if may_copy:
        advice = "to give the job its own copy, remove `input_mode: symlink`"
    if entry.task < 0:
        advice = f"to change the file in the workflow's directory, set `workdir: project`; {advice}"
    return TaskFailedError(FailureCause.REJECTED, f"the input {entry.path} was modified while the job ran; {advice}")


def _is_touched(entry: Entry, stats: os.stat_result) -> bool:
    return (stats.st_mode & 0o777, stats.st_mtime_ns) != (entry.mode, entry.mtime_ns)


def _get_version(path: str) -> str:
    """Return text that changes when a file is modified or replaced, but not when it gets a new link or mode."""
    try:
        return get_stamp(os.stat(path)).rpartition(" ")[0]
    except OSError:
        return "missing"


def _link_or_copy(source: Path, target: Path) -> None:
    with suppress(FileExistsError):
        try:
            os.link(source, target, follow_symlinks=False)
        except OSError:  # Some cluster file systems have no hard links between directories.
            with open_regular_file(source) as original, target.open("xb") as copy:
                shutil.copyfileobj(original, copy)


def _read_project_logs(directory: Path, names: Iterable[str], since_ns: int) -> dict[str, str]:
    """Return the ends of those files inside a directory that were written since a time, and not by an earlier job."""
    root = Path(os.path.realpath(directory))
    ends = {}
    for name in names:
        path = Path(os.path.realpath(root / name))
        with suppress(OSError):
            if path.is_relative_to(root) and (_refresh(path) or path.lstat()).st_mtime_ns >= since_ns:
                ends[name] = _read_end(path)
    return ends


def _read_end(path: Path) -> str:
    with suppress(OSError), open_resolved_file(path) as file:
        start = file.seek(max(0, os.fstat(file.fileno()).st_size - _TAIL_BYTES))
        text = file.read(_TAIL_BYTES).decode("utf-8", "replace")
        return text.partition("\n")[2] if start else text
    return ""


def format_names(names: Sequence[str], count: int = 0) -> str:
    """Format the first few of some paths, as in `a, b, c and 2 more`. `count` is their number if `names` has fewer."""
    listed = [os.fsencode(name).decode("utf-8", "replace") for name in names[:_MAX_NAMED_FILES]]
    more = max(count, len(names)) - len(listed)
    return ", ".join(listed) + (f" and {more:,} more" if more else "")
