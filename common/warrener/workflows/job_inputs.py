"""Resolves the inputs of a job. Staging, the result cache and dry runs all use `InputResolver`, so they agree.

A job's inputs are its declared `inputs`, and the files that its command, scripts, code or arguments name. A job
that declares no `inputs` and has a private directory also gets the outputs of its upstream tasks. A relative path is
looked up in those outputs first, then in the files uploaded with the workflow, and then in the workflow's directory.
An absolute path is read in place on the job's host. URLs are left to the job worker.

Each file `X` among them brings its *companions*, the files `X.*` beside it, because programs open indexes unasked.
Checksums and backups are no companions; see `iter_stems`. An SQLite database `X` also brings its write-ahead log
`X-wal`, which has its latest commits.

The workflow's directory belongs to the user, so its symlinks are followed, as far as `LocalAccess` allows.

This module also runs on the hosts of jobs, where it can import only the standard library.
"""

from __future__ import annotations

import errno
import glob
import json
import os
import posixpath
import re
import stat
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from difflib import get_close_matches
from functools import lru_cache, partial
from itertools import filterfalse, islice, takewhile
from pathlib import Path
from typing import TYPE_CHECKING, Literal, NamedTuple

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.shell_and_paths import (
    INHERITED_ENV_VARS,
    R_SUFFIXES,
    get_input_path,
    is_external_path,
    is_url,
    normalize_path,
)
from warrener.files.base import AbsoluteInputs, UploadedFiles
from warrener.files.digests import DigestCache, is_settled
from warrener.files.local_access import LocalAccess, OtherDirectoryError
from warrener.files.manifest import (
    CONFLICT,
    UPLOAD_STORE,
    WAL_SUFFIX,
    Entry,
    FileView,
    Manifest,
    compute_fast_digest,
    is_inner_path,
    iter_stems,
)
from warrener.files.patterns import (
    PathPatterns,
    descend,
    describe_dangling_match,
    is_recursive,
    is_selected,
    iter_parents,
    iter_source_paths,
    match_source_paths,
    matches_glob,
    may_overlap,
    skips,
)
from warrener.files.workspace import iter_project_files
from warrener.fs.notebooks import NOTEBOOK_SUFFIX
from warrener.fs.safe_io import open_regular_fd, open_regular_file
from warrener.sdk.encoding import DEFAULT_PATH, SECRET_MASK, drop_hidden_arguments, get_named_files
from warrener.sdk.watching.path_marks import PASS, READ, UNKNOWN, list_sql_paths
from warrener.workflows.command_words import (
    BACKGROUND_WORD,
    IPYTHON_WORD,
    CommandWord,
    list_argument_words,
    list_command_words,
    list_script_words,
    list_sourced_words,
    list_variable_words,
)
from warrener.workflows.listed_files import (
    JobPaths,
    describe_undeclared,
    find_undeclared,
    iter_planned_matches,
    list_shell_listings,
    select_listed_in_place,
)
from warrener.workflows.script_uses import Listing, ScriptRequest, ScriptScanner, ScriptUses

if TYPE_CHECKING:
    from warrener.workflows.spec.task_kinds import JobSpec

_MISSING_MODULE_PATTERN = re.compile(r"No module named '([\w.]+)'")
_HOME_PATH_PATTERN = re.compile(r"(?:~|\$HOME|\$\{HOME\})/([^.\0][^\0]*)")
"""Matches a path in the home directory. The hidden ones are the settings and the caches of programs."""
_MISSING_URL_PATTERN = re.compile(r"(s3://)|(https?://)(?=\S*: No such file)")
"""A web address counts only as the name of the missing file, because error messages often link to a manual."""
_OWN_DIRECTORY_PATTERN = re.compile(r"^\$(?:PWD\b|\{PWD\}|\(pwd\))")
_QUOTED_PATTERN = re.compile(r"""['"‘]([^'"‘’\n]+)['"’]""")
_STATE_NAMES = frozenset({".warrener"})
"""The only thing that is left out of a directory that a job gets, because it has keys and the jobs' own directories."""
_IGNORED_NAMES = _STATE_NAMES | {".git", "__pycache__"}
"""Directories that change by themselves. Mentioning one in a command does not make it an input."""
_SNAKEFILE_STATE = "/.snakemake/warrener/"
"""Has the wrapper that the job of a rule starts, which is deleted after each run."""
_VIRTUAL_DIRECTORIES = ("/dev/", "/proc/", "/sys/")
_SCRIPT_SUFFIXES = (".py", ".sh", ".bash", ".pl", ".jl", ".awk", *R_SUFFIXES)
_VALUES_DIR = ".values"
_MISSING_TARGET = "the target of this link does not exist"
_NOT_UPLOADED = "is not among the uploaded files, which are only those that the workflow named when it was submitted"
_MAX_SUGGESTIONS = 2_000
_MAX_NAMED_PATHS = 10
MAX_ARGUMENT_FILES = 1_000
"""A larger directory is not an input merely because a function gets its path, as it may be `/scratch`, for example."""
_OPAQUE_TAGS = frozenset({"stored", "file", "parameter", "bytes", "pickle", "npy", "pandas", "polars", "pyarrow"})
"""The tags of encoded values that contain no paths of the user; see `warrener.sdk.encoding`."""
_MAX_PATH_LENGTH = 4_096
_NO_FILES = Manifest()
MIN_FAST_BYTES = 16 * 1024 * 1024
"""The size from which `cache: {inputs: fast}` lets the size and the time of a file stand for its content."""

ProbeKind = Literal["type", "glob", "companions", "script"]
Probes = dict[tuple[ProbeKind, str], Sequence[str]]
"""The questions that were asked about paths in the workflow's directory, with the answers of `SourceReader.probe`."""


class JobInputs(NamedTuple):
    """What a job reads.

    Attributes:
        entries: The outputs of upstream tasks, and the files of the workflow's directory, sorted by path. Those of the
            workflow's directory have a `source`, and their paths may be absolute or start with `../`.
        absolute: The absolute paths outside the workflow's directory, which the job's host must examine.
        ignored: The files of the workflow's directory that were left out, because they have the form of an output.
        words: The possible paths and programs in its commands, and in the scripts that those name.
        conflicts: The upstream files that were left out, because several tasks have written them independently.
        code: The paths of the scripts and modules among the entries.
        probes: All that was found out about the workflow's directory, apart from the contents of the entries. It is
            None if the job gets something that these cannot describe, such as a whole directory.
        script_patterns: The patterns that its scripts list, and the paths in its shell scripts.
        listed: The patterns whose files its scripts find in place.
        undeclared: The listings that would find nothing in its private directory, if `resolve` has not failed for them.
        written: The paths to which its scripts only write.
    """

    entries: Sequence[Entry]
    absolute: AbsoluteInputs
    ignored: Sequence[str]
    words: Collection[CommandWord]
    conflicts: Sequence[str]
    code: Collection[str]
    probes: Probes | None
    script_patterns: Collection[str]
    listed: Sequence[str]
    undeclared: Sequence[Listing]
    written: Collection[str]


class SourceReader:
    """Describes the user's files on this host, and examines each of them once. All methods block on disk I/O.

    Args:
        access: The paths that this host may read.
        digests: The remembered digests. Without them, no file is read, and the entries have no digests.
        env: The variables that jobs inherit, which may tell Python where its modules are.
    """

    def __init__(self, access: LocalAccess, digests: DigestCache | None, env: Mapping[str, str] | None = None) -> None:
        self.access = access
        self.env = env or {}
        self._digests = digests
        self._known: dict[str, tuple[int, int, str]] = {}
        """The modification time, size and digest of each file that has been read."""
        self._directories: dict[tuple[str | None, int | None], Path] = {}
        self._companions: dict[str, dict[str, list[str]]] = {}
        self._real_dirs: dict[str, str | None] = {}
        self._found: dict[str, tuple[str, os.stat_result] | None] = {}
        self._scanners: dict[Path, ScriptScanner] = {}
        self._script_uses: dict[tuple[Path, str], ScriptUses] = {}
        self._script_files: dict[tuple[Path, str], list[str]] = {}
        self.script_words: dict[tuple[object, ...], list[CommandWord] | None] = {}
        """The words of each shell script, or None for a Python script. The jobs of a map usually share theirs."""

    def probe(self, kind: ProbeKind, name: str, directory: Path) -> Sequence[str]:
        """Answer a question about a path, which may be relative to `directory`.

        - `type`: whether it is a `file`, a `directory` or something `other`. The answer is empty if it does not exist.
        - `glob`: the paths that match it, with the links whose targets do not exist.
        - `companions`: see `list_companions` and `list_wal`.
        - `script`: the modules and the existing files that a script uses. `name` is a `ScriptRequest` as JSON.
        """
        if kind == "glob":
            return match_source_paths(directory, name, with_dangling=True)
        if kind == "companions":
            found = self.find(_join(directory, name))
            logs = self.list_wal(Entry(name, "file", source=found[0])) if found else ()
            return [*self.list_companions(name, directory), *(log.path for log in logs)]
        if kind == "script":
            return self._list_script_files(name, directory)
        found = self.find(_join(directory, name))
        if found is None:
            return []
        mode = found[1].st_mode
        return ["file" if stat.S_ISREG(mode) else "directory" if stat.S_ISDIR(mode) else "other"]

    def scan_script(self, request: str, directory: Path, *, is_upload: bool = False) -> ScriptUses:
        """Return what a script uses, given its `ScriptRequest` as JSON. An upload can use nothing outside itself."""

        def is_allowed(name: str) -> bool:
            if is_upload:
                return name == "." or is_inner_path(name)
            with suppress(TaskFailedError, OSError, ValueError):
                return bool(self.resolve(_join(directory, name)))
            return False

        if (directory, request) not in self._script_uses:
            scanner = self._scanners.setdefault(directory, ScriptScanner(directory, is_allowed, self.env))
            self._script_uses[directory, request] = scanner.scan(ScriptRequest(*json.loads(request)))
        return self._script_uses[directory, request]

    def _list_script_files(self, request: str, directory: Path) -> list[str]:
        def is_file(name: str) -> bool:
            if is_inner_path(name):
                return "file" in self.probe("type", name, directory)
            is_on_this_host = not name.startswith("/") or name.startswith(f"{directory}/")
            return is_on_this_host and self._is_readable_file(_join(directory, name))

        if (directory, request) not in self._script_files:
            uses = self.scan_script(request, directory)
            self._script_files[directory, request] = [*uses.modules, *filter(is_file, uses.paths)]
        return self._script_files[directory, request]

    def resolve_directory(self, directory: str | None, inode: int | None) -> Path:
        """Return the result of `LocalAccess.resolve_workflow_directory`, and raise its errors."""
        if (directory, inode) not in self._directories:
            self._directories[directory, inode] = self.access.resolve_workflow_directory(directory, inode)
        return self._directories[directory, inode]

    def find(self, path: str) -> tuple[str, os.stat_result] | None:
        """Return a path without its symlinks, and its status, if it exists. It need not be allowed."""
        if path not in self._found:
            parent, separator, name = path.rpartition("/")
            self._found[path] = None
            parent = parent or separator or "."
            with suppress(OSError, ValueError):
                if self._real_dirs.get(parent, "") is None:
                    return None
                if parent not in self._real_dirs and not os.access(parent, os.F_OK):
                    self._real_dirs[parent] = None
                elif stat.S_ISLNK((stats := os.lstat(path)).st_mode) or name in ("", ".", ".."):
                    self._found[path] = os.path.realpath(path), os.stat(path)
                else:
                    if parent not in self._real_dirs:
                        self._real_dirs[parent] = os.path.realpath(parent).rstrip("/")
                    self._found[path] = f"{self._real_dirs[parent]}/{name}", stats
        return self._found[path]

    def resolve(self, path: str) -> str:
        """Return the result of `LocalAccess.resolve`, and raise its errors."""
        found = self.find(path)
        return self.access.check(path, found[0] if found else os.path.realpath(path))

    def list_entries(
        self, name: str, path: Path | str, *, root: Path | None = None, is_whole: bool = False
    ) -> Iterator[Entry]:
        """Yield the file or directory at a path, and everything in it, without digests. The job calls it `name`.

        `root` is a directory of Warrener that has the path, and may be read although `access` does not allow that.
        Only with `is_whole` does a directory include `.git`, `__pycache__` and the links whose targets do not exist.
        These stay such links, so that a job which opens one fails as it would in a shell.

        Raises:
            TaskFailedError: If a path is not allowed.
        """
        path = str(path)
        found = self.find(path)
        path = path if root is not None else self.resolve(path)
        skipped = _STATE_NAMES if is_whole else _IGNORED_NAMES
        pending: list[tuple[str, str, os.stat_result, tuple[str, ...]]]
        pending = [(name, path, found[1] if found else os.stat(path), ())]
        while pending:
            name, path, stats, ancestors = pending.pop()
            if stat.S_ISREG(stats.st_mode):
                yield Entry(name, "file", stats.st_mode & 0o777, stats.st_mtime_ns, stats.st_size, source=path)
            elif stat.S_ISDIR(stats.st_mode) and path not in ancestors:
                yield Entry(name, "directory", stats.st_mode & 0o777, stats.st_mtime_ns, source=path)
                for base in filterfalse(skipped.__contains__, os.listdir(path)):
                    child = f"{path.rstrip('/')}/{base}"
                    real_path = os.path.realpath(child) if os.path.islink(child) else child
                    is_own = root is not None and f"{real_path}/".startswith(f"{root}/")
                    if not is_own and self.access.is_forbidden(real_path):
                        continue
                    if status := _stat_if_exists(real_path):
                        allowed = child if real_path == child else self.access.check(child, real_path)
                        pending.append((f"{name}/{base}", allowed, status, (*ancestors, path)))
                    elif is_whole and real_path != child:
                        yield Entry(f"{name}/{base}", "link", target=_MISSING_TARGET)

    def add_digest(self, entry: Entry, *, is_fast: bool = False) -> Entry:
        """Return a source file with its digest. With `is_fast`, that of a large file comes from its size and time."""
        if entry.kind != "file" or entry.digest or self._digests is None:
            return entry
        if is_fast and entry.size_bytes >= MIN_FAST_BYTES:
            return entry._replace(digest=compute_fast_digest(entry))
        if (known := self._known.get(entry.source)) is None:
            stats, digest = self._digests.examine_source(entry.source)
            known = self._known[entry.source] = stats.st_mtime_ns, stats.st_size, digest
        return Entry._make(entry[:3] + known + entry[6:])

    def list_optional(self, name: str, path: Path, *, is_fast: bool) -> list[Entry]:
        """Return what is at and below a path, with digests, or nothing if that is unreadable or has too many files."""
        with suppress(TaskFailedError, OSError, ValueError):
            entries = [*islice(self.list_entries(name, path), MAX_ARGUMENT_FILES + 2)]
            if len(entries[1:]) <= MAX_ARGUMENT_FILES:
                return [self.add_digest(entry, is_fast=is_fast) for entry in entries]
        return []

    def list_used(self, pattern: str, directory: Path) -> Iterator[Entry]:
        """Yield the readable files for a path or a pattern that a function's code names, with digests."""
        name = pattern.rstrip("/")
        is_literal = self.find(_join(directory, name)) is not None
        for match in [name] if is_literal else glob.iglob(name, root_dir=directory, recursive=True):
            path = _join(directory, match)
            with suppress(TaskFailedError, OSError, ValueError):  # The code may not mean it.
                for entry in self.list_entries(match, path) if name != pattern or os.path.isfile(path) else ():
                    with suppress(OSError):  # Another task may have removed it.
                        yield self.add_digest(entry, is_fast=True)

    def list_companions(self, name: str, base: Path) -> list[str]:
        """Return the paths of the readable regular files `name.*`. A relative `name` is relative to `base`."""
        path = _join(base, name)
        directory, _, file_name = path.rpartition("/")
        if directory not in self._companions:
            self._companions[directory] = {}
            with suppress(OSError):
                stats = os.stat(f"{directory}/")
                index = _index_suffixes if is_settled(stats) else _index_suffixes.__wrapped__
                self._companions[directory] = index(f"{directory}/", (stats.st_dev, stats.st_ino, stats.st_ctime_ns))
        suffixes = self._companions[directory].get(file_name, ())
        return [name + suffix for suffix in suffixes if self._is_readable_file(f"{path}{suffix}")]

    def list_wal(self, file: Entry) -> list[Entry]:
        """Return the write-ahead log of a source file, with its digest, if it has one that is not empty.

        A mere reader creates an empty one. SQLite keeps the log beside the target of a symlink, as `source` does.
        """
        path = file.source + WAL_SUFFIX
        if file.kind == "file" and file.source and (found := self.find(path)) and found[1].st_size:
            logs = self.list_optional(file.path + WAL_SUFFIX, Path(path), is_fast=False)
            return [log for log in logs if log.kind == "file"]
        return []

    def list_absolute(self, inputs: AbsoluteInputs, host: str) -> list[Entry]:
        """Return the files at absolute paths on this host, which users know as `host`.

        Raises:
            TaskFailedError: If a declared path is missing or not allowed.
        """
        found = {entry.path: entry for pattern in inputs.used for entry in self.list_used(pattern, Path("/"))}
        for name in (name.rstrip("/") for name in inputs.named if name.endswith("/")):
            found.update((entry.path, entry) for entry in self.list_optional(name, Path(name), is_fast=inputs.is_fast))
        for name in (*inputs.declared, *filter(self._is_readable_file, map(posixpath.expanduser, inputs.named))):
            self.access.resolve(name.partition("*")[0])  # Do not reveal whether a forbidden file exists.
            if not (matches := match_source_paths(Path("/"), name, with_dangling="*" in name)):
                hint = suggest_path(Path("/"), name)
                raise TaskFailedError(FailureCause.ERROR, f"the job's input {name} does not exist on {host}{hint}")
            for match in matches:
                if self.find(match) is None:
                    raise TaskFailedError(FailureCause.ERROR, describe_dangling_match(match, name))
                found.update((entry.path, entry) for entry in self.list_entries(match, Path(match), is_whole=True))
        for entry in _list_single_files(found):
            found.update((log.path, log) for log in self.list_wal(entry))
            for name in self.list_companions(entry.path, Path("/")):
                found.update((one.path, one) for one in self.list_optional(name, Path(name), is_fast=inputs.is_fast))
        return [self.add_digest(found[path], is_fast=inputs.is_fast) for path in sorted(found)]

    def _is_readable_file(self, name: str) -> bool:
        with suppress(TaskFailedError, OSError, ValueError):
            return (
                "*" not in name and name[-1] != "/" and self.access.resolve(name).is_file() and os.access(name, os.R_OK)
            )
        return False


class InputResolver:
    """Finds the inputs of one rendered job. All methods block on disk I/O.

    Whatever decides which files a command gets must go through `_probe`, or else clear `_is_traceable`. A cached result
    is reused without this class while those probes give the same answers.

    Args:
        spec: The job.
        upstream: The outputs of its upstream tasks.
        reader: Reads the source files.
        upload: The files that were uploaded with the workflow, unless the job works in the workflow's directory.
    """

    def __init__(
        self, spec: JobSpec, upstream: FileView, reader: SourceReader, upload: UploadedFiles | None = None
    ) -> None:
        self._spec = spec
        self._upstream = upstream
        self._reader = reader
        self._upload = upload
        self._uploaded = _NO_FILES if upload is None else upload.manifest
        self._found: dict[str, Entry] = {}
        self._ignored: set[str] = set()
        self._named: list[str] = []
        self._code: set[str] = set()
        self._listings: set[Listing] = set()
        self._script_texts: set[str] = set()
        self._script_outputs: set[str] = set()
        self._probes: Probes = {}
        self._is_traceable = spec.function is None
        self._is_private = True
        self._declared = PathPatterns(spec.inputs)
        self._produced = PathPatterns(spec.produced)
        self._produced_names = {*spec.produced}
        self._written = PathPatterns((*spec.outputs, *spec.files))
        self._upstream_outputs = PathPatterns(spec.upstream_outputs)
        self._workflow_outputs = PathPatterns(path for path in spec.workflow_outputs if "*" not in path)
        self._possible_outputs = [pattern for pattern in spec.workflow_outputs if "*" in pattern]
        self._directory: Path | None = None
        self._directory_error = ""
        try:
            self._directory = reader.resolve_directory(spec.directory, spec.directory_inode)
        except TaskFailedError as error:
            paths = (*spec.inputs, *(word.text for word in list_job_words(spec)))
            is_misled = isinstance(error, OtherDirectoryError) and any(
                p.startswith(f"{spec.directory}/") for p in paths
            )
            if (spec.needs_directory and upload is None) or is_misled:
                raise
            self._is_traceable &= spec.directory is None
            self._directory_error = _NOT_UPLOADED if spec.code and spec.directory is None else str(error)

    def resolve(
        self,
        *,
        is_private: bool = True,
        direct: Collection[int] = (),
        earlier: Iterable[Entry] = (),
        is_fast: bool = False,
        missing_ok: bool = False,
        left: Collection[str] = (),
        tried: Iterable[str] = (),
        planned: Collection[str] = (),
    ) -> JobInputs:
        """List everything that the job reads.

        Args:
            is_private: Whether the job has a private directory. Otherwise it reads the source files in place.
            direct: The tasks whose temporary outputs the job gets even if it does not declare or name them.
            earlier: Upstream outputs that it gets in any case, because it got them when it last ran.
            is_fast: Whether the size and time of a large file that is read in place stand for its content.
            missing_ok: Whether to ignore that inputs do not exist, because upstream tasks may not have run.
            left: The real paths of the files that a cached function has written when it last ran.
            tried: The paths that a cached function has tried to open. Those that exist now are inputs.
            planned: The paths and the patterns that the other tasks of the workflow are going to write. For a job in
                the project, these are only those of the tasks that may run at any time relative to it.

        Raises:
            TaskFailedError: If a declared input is missing or not allowed, or if an input has conflicting writers.
            OSError: If a file cannot be examined.
        """
        spec = self._spec
        absolute = list[str]()
        self._is_private = is_private
        if is_all := spec.gets_upstream or (is_private and not spec.inputs):
            earlier = (entry for entry in self._upstream.select(".") if not entry.tag or entry.task in direct)
        given = [entry for entry in earlier if (is_private or is_all) and entry.path.partition("/")[0] != _VALUES_DIR]
        if given or is_all:
            self._add(self._to_current((entry for entry in given if entry.base != CONFLICT), "." if is_all else ""))
        for name in filterfalse(is_url, spec.inputs):
            if name.startswith("/") and not self._is_in_directory(name):
                absolute.append(name)
            elif not self._add_declared(name) and not missing_ok:
                raise self._build_missing_error(name)
        declared = {*self._found}
        words = self._add_named([*list_job_words(spec), *self._list_module_literals()])
        outside = sorted(path for path in self._found.keys() - declared if path.startswith("../"))
        if outside and is_private and not missing_ok:  # Only declared inputs make room above a private directory.
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"the job's script uses {', '.join(outside[:_MAX_NAMED_PATHS])} outside the workflow's directory; add "
                "that to inputs, or give the task `workdir: project`",
            )
        self._listings.update(list_shell_listings(words))
        undeclared, listed = self._check_listings(declared, planned) if self._listings else ([], [])
        if undeclared and not missing_ok:
            raise TaskFailedError(FailureCause.REJECTED, describe_undeclared(undeclared, is_private=is_private))
        for text, is_path in dict.fromkeys(iter_argument_texts([*drop_hidden_arguments(spec.kwargs).values()])):
            self._add_argument(normalize_path(text), is_path=is_path, is_private=is_private, is_fast=is_fast)
        self._add_companions({normalize_path(word.text) for word in words if word.use == "redirect"}, is_fast=is_fast)
        used = self._add_used(words, left, tried)
        self._add_wals()
        if conflict := next(filter(_is_conflict, self._found.values()), None):
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"the job's input {conflict.path} was written by several tasks, each in its own directory; give their "
                "files distinct names, order them with needs, or let them share a directory with `workdir: project`",
            )
        entries = [
            self._reader.add_digest(entry, is_fast=is_fast and (path.startswith("/") or not is_private))
            for path, entry in sorted(self._found.items())
            if path not in spec.files and entry.base != CONFLICT
            if all(self._found[parent].kind == "directory" for parent in iter_parents(path) if parent in self._found)
        ]
        named = [*dict.fromkeys(self._named)]
        conflicts = [entry.path for entry in given if _is_conflict(entry)]
        ignored = sorted(self._ignored.difference(self._found))
        probes = self._probes if self._is_traceable and is_private and not listed else None
        return JobInputs(
            entries,
            AbsoluteInputs(absolute, named, is_fast, used),
            ignored,
            words,
            conflicts,
            self._code,
            probes,
            script_patterns={*self._script_texts, *(listing.pattern for listing in self._listings)},
            listed=listed,
            undeclared=undeclared,
            written=self._script_outputs,
        )

    def _check_listings(self, declared: Iterable[str], planned: Collection[str]) -> tuple[list[Listing], list[str]]:
        """Return the `undeclared` and the `listed` of `JobInputs`, given the paths of the declared inputs."""
        spec = self._spec
        words = {normalize_path(word.text) for word in list_job_words(spec) if word.use == "read"}
        named = PathPatterns(word for word in words if word.strip("*."))
        given = {*declared, *(path for path in self._found if path in named), *(one for one in words if one[:1] == "/")}
        given -= {*self._code, *spec.files, *(one for one in words if one.startswith(_VIRTUAL_DIRECTORIES))}
        given.update(get_input_path(name) for name in spec.inputs if name not in self._found)
        job = JobPaths(given, spec.outputs)
        if self._is_private:
            list_missing = partial(self._iter_missing, planned or spec.workflow_outputs)
        else:
            list_missing = partial(iter_planned_matches, planned)
        undeclared = find_undeclared(self._listings, job, list_missing)
        return undeclared, select_listed_in_place(self._listings, job, is_private=self._is_private)

    def _iter_missing(self, planned: Collection[str], pattern: str) -> Iterator[str]:
        """Yield the sources and the outputs of other tasks that a pattern matches, and that the job does not get."""
        sources = filterfalse(self._is_left_over, self._match_sources(pattern))
        outputs = [entry.path for entry in self._upstream.select(pattern)]
        outputs += iter_planned_matches(planned, pattern) if "/" in pattern else ()
        present = {parent for path in self._found for parent in iter_parents(path)}
        return (path for path in (*sources, *outputs) if path not in self._found and path not in present)

    def _probe(self, kind: ProbeKind, name: str) -> Sequence[str]:
        if self._directory is None:
            return []
        if (kind, name) not in self._probes:
            self._probes[kind, name] = self._reader.probe(kind, name, self._directory)
        return self._probes[kind, name]

    def explain_failure(self, error_text: str) -> str:
        """Return a hint if a failed job's error names a file that exists but was not given to it, or else nothing.

        The paths in `error_text` must be relative to the job's directory.
        """
        if "No such file" in error_text and (url := _MISSING_URL_PATTERN.search(error_text)):
            return f"an {url[1] or url[2]} URL is downloaded only if it is one of the job's inputs; add it to inputs"
        with suppress(TaskFailedError, OSError):
            self.resolve(missing_ok=True)
            text = _MISSING_MODULE_PATTERN.sub(lambda found: found[1].replace(".", "/") + ".py", error_text)
            words = list_argument_words([*text.splitlines(), *_QUOTED_PATTERN.findall(text)])
            for name in dict.fromkeys(normalize_path(word.text.rstrip(".")) for word in words):
                if name not in self._found and (place := self._locate(name)):
                    return f"{name} exists in {place}, but is not an input of this job; add it to inputs"
            if self._spec.directory is not None and self._directory_error and "No such file" in error_text:
                return f"the job got no files from the workflow's directory: {self._directory_error}"
        return ""

    def _locate(self, name: str) -> str:
        if not name or name.startswith("/") or "\0" in name or "*" in name or self._written.overlaps(name):
            return ""
        if any(entry.path == name and entry.kind == "file" for entry in self._upstream.select(name)):
            return "the outputs of an upstream task"
        if name in self._uploaded.entries and self._uploaded.entries[name].kind == "file":
            return "the uploaded files"
        if self._directory is None or not os.path.isfile(self._directory / name):
            return ""
        self._reader.access.resolve(self._directory / name)
        return "the workflow's directory"

    def _is_in_directory(self, name: str) -> bool:
        return self._directory is not None and f"{name}/".startswith(f"{self._spec.directory}/")

    def _add(self, entries: Iterable[Entry]) -> list[Entry]:
        return [self._found.setdefault(entry.path, entry) for entry in entries]

    def _add_declared(self, name: str) -> bool:
        """Add the files that an entry of `inputs` matches, and return whether there are any."""
        produced = self._add(self._select_upstream(name))
        if name in self._produced_names:
            return bool(produced)
        if self._directory is not None and not produced:  # Do not reveal whether a forbidden file exists.
            self._reader.resolve(_join(self._directory, name.partition("*")[0]))
        sources = [entry for match in self._match_sources(name) for entry in self._list_sources(match, name)]
        return bool(self._add(sources) or produced)

    def _build_missing_error(self, name: str) -> TaskFailedError:
        if name in self._produced_names:
            reason = "does not exist: no task has written it"
            reason += ", for example because the map that would write it has no items" if "*" in name else ""
        elif self._upstream.is_replaced(name):
            reason = "does not exist: an upstream task has deleted it"
        elif self._directory is None:
            reason = f"is not an output of an upstream task, and {self._directory_error}"
        else:
            reason = f"is not an output of an upstream task, and is not in {self._spec.directory}"
            reason += suggest_path(self._directory, name)
        return TaskFailedError(FailureCause.ERROR, f"the job's input {name} {reason}")

    def _select_upstream(self, name: str) -> list[Entry]:
        if not ((found := self._upstream.select(name)) or self._upstream.project_dirs) or is_external_path(name):
            return []
        has_links = any(entry.kind == "link" for entry in found)
        return self._to_current(self._upstream.select_with_targets([name]) if has_links else found, name)

    def _to_current(self, entries: Iterable[Entry], pattern: str) -> list[Entry]:
        entries = [*entries]
        if self._upstream.project_dirs or any(entry.is_in_project for entry in entries):
            self._is_traceable = False
        return list_current(entries, pattern, self._upstream, self._directory, self._reader)

    def _match_sources(self, name: str) -> list[str]:
        if "*" not in name:
            return [name] if name in self._uploaded.entries or self._is_source(name) else []
        uploaded = (path for path in self._uploaded.match(name) if not skips(name, path, self._spec.results_dir))
        if self._directory is None or not is_recursive(name):
            return [*dict.fromkeys((*uploaded, *self._probe("glob", name)))]
        self._is_traceable = False  # A probe does not know where the workflow publishes.
        sources = match_source_paths(self._directory, name, self._spec.results_dir, with_dangling=True)
        return [*dict.fromkeys((*uploaded, *sources))]

    def _is_source(self, name: str) -> bool:
        return bool(self._probe("type", name))

    def _list_sources(self, match: str, pattern: str) -> Iterator[Entry]:
        """Yield the source files at and below a path that a pattern has matched, except where tasks write."""
        if self._upstream.is_replaced(match):
            return
        entries = [*self._uploaded.select(match)] if match in self._uploaded.entries else []
        if self._directory is not None and self._is_source(match):
            self._is_traceable &= "file" in self._probe("type", match)
            entries += self._reader.list_entries(match, _join(self._directory, match), is_whole=True)
        elif not (entries or match in self._upstream_outputs or match in self._found or match in self._written):
            raise TaskFailedError(FailureCause.ERROR, describe_dangling_match(match, pattern))
        for entry in entries:
            if self._upstream.is_replaced(entry.path):
                continue
            if entry.path == pattern or entry.path not in self._upstream_outputs:
                yield entry
            elif entry.kind == "file":
                self._ignored.add(entry.path)

    def _add_companions(self, redirected: Collection[str], *, is_fast: bool) -> None:
        """Add the files `X.*` for each file `X`, except those that the job writes."""

        def is_wanted(path: str) -> bool:
            is_written = path in redirected or path.removeprefix(f"{self._spec.directory}/") in self._written
            return not is_written and path not in self._found

        for file in _list_single_files(self._found):
            for entry in self._upstream.select(f"{file.path}.*"):
                # The temporary outputs of a task are kept only for those who read one of them.
                is_kept = not entry.tag or (file.tag and file.task == entry.task)
                is_companion = entry.kind != "directory" and file.path in iter_stems(entry.path)
                if is_companion and is_kept and entry.base != CONFLICT and is_wanted(entry.path):
                    self._add(self._select_upstream(entry.path))
            for name in filter(is_wanted, self._list_source_companions(file)):
                inner = name.removeprefix(f"{self._spec.directory}/")
                if any(matches_glob(pattern, inner) for pattern in self._spec.companion_outputs):
                    self._ignored.update([name] if self._is_private and name == inner else ())
                elif name in self._uploaded.entries:
                    self._add([self._uploaded.entries[name]])
                elif self._directory is not None:
                    is_in_place = name != inner or not self._is_private
                    self._add(self._reader.list_optional(name, self._directory / name, is_fast=is_fast and is_in_place))

    def _add_wals(self) -> None:
        """Add the write-ahead log of each database, however that has become an input."""
        for file in _list_single_files(self._found):
            if file.store == UPLOAD_STORE and (log := self._uploaded.entries.get(file.path + WAL_SUFFIX)):
                self._add([log])
            elif self._add(self._reader.list_wal(file)):
                self._is_traceable = False

    def _list_source_companions(self, file: Entry) -> Iterator[str]:
        names: list[str] = []
        if file.store == UPLOAD_STORE:
            uploaded = self._uploaded.select(f"{file.path}.*")
            names = [entry.path for entry in uploaded if entry.kind == "file" and file.path in iter_stems(entry.path)]
        elif file.source and file.kind == "file":
            names = [*self._probe("companions", file.path)]
        return filterfalse(self._upstream.is_replaced, names)

    def _add_named(self, words: Sequence[CommandWord]) -> set[CommandWord]:
        """Add the files that words name, and those that the scripts among them use in turn. Return all these words."""
        redirected = {normalize_path(word.text) for word in words if word.use in ("redirect", "append")}
        pending = [w for w in dict.fromkeys(words) if w.use != "read" or normalize_path(w.text) not in redirected]
        seen = set(words)
        scanned = set[str]()
        while pending:
            word = pending.pop()
            if word.use in ("redirect", "append"):
                self._add_redirected(word)
            more = list[CommandWord]()
            name = normalize_path(word.text)
            if word.use == "python":
                more += self._list_used_words(ScriptRequest("-c", word.text), seen)
            elif word.use == "read" and name in self._spec.files and name not in scanned:
                scanned.add(name)
                more += self._list_inline_words(name, seen)
            for script in self._add_any(word):
                if (script.source or script.store == UPLOAD_STORE) and script.path not in scanned:
                    scanned.add(script.path)
                    self._code.update([script.path] if is_code(script) or script.path == self._spec.notebook else ())
                    more += () if word.use == "module" else self._list_script_words(script, seen)
            self._script_texts.update(normalize_path(one.text) for one in more if one.use == "read")
            more = [word for word in dict.fromkeys(more) if word not in seen]
            seen.update(more)
            pending += more
        return seen

    def _add_any(self, word: CommandWord) -> list[Entry]:
        if word.use in ("module", "literal"):
            return self._add_script_file(word)
        return self._add_word(word) if word.use == "read" else []

    def _add_script_file(self, word: CommandWord) -> list[Entry]:
        """Add a module, or the regular file that a literal in a script names, unless that is a task's leftover."""
        name = word.text
        if name.startswith("/") and not self._is_in_directory(name):
            self._named += () if name.startswith(_VIRTUAL_DIRECTORIES) else [name]
            return []
        if name in self._found:
            return [self._found[name]] if self._found[name].kind == "file" else []
        if _IGNORED_NAMES.intersection(name.split("/")) or self._written.overlaps(name):
            return []
        if upstream := self._select_upstream(name):
            return self._add(entry for entry in upstream if entry[:2] == (name, "file"))
        relative = name.removeprefix(f"{self._spec.directory}/")
        is_output = word.use == "literal" and relative in self._workflow_outputs
        is_uploaded = name in self._uploaded.entries and self._uploaded.entries[name].kind == "file"
        if is_output or not (is_uploaded or "file" in self._probe("type", name)):
            return []
        for pattern in self._possible_outputs if word.use == "literal" else ():
            if is_selected(relative, pattern):
                raise TaskFailedError(
                    FailureCause.REJECTED,
                    f"a script names {name}, which may be a source or an old output: the workflow has more outputs "
                    f"like {pattern} than the limit for telling them apart. Add it to inputs, or move it away",
                )
        return self._add_named_source(name, word)

    def _add_redirected(self, word: CommandWord) -> None:
        """Add a file to which the job writes, if its earlier content is kept or would hide the new one."""
        if (self._is_private and word.use != "append") or not is_inner_path(name := normalize_path(word.text)):
            return
        upstream = [entry for entry in self._select_upstream(name) if entry.kind != "directory"]
        if not any(entry.path == name for entry in upstream):
            if self._is_private and name in self._match_sources(name):
                self._add_named_source(name, word._replace(text=name, is_fragment=True))
        elif self._is_private:
            self._add(upstream)
        elif word.use == "append" or name not in self._written:
            self._add(entry for entry in upstream if not entry.source)

    def _add_argument(self, name: str, *, is_path: bool, is_private: bool, is_fast: bool) -> None:
        """Add the files that an argument of a function names. In place, only a `Path` can name a directory."""
        if not name or "\0" in name or len(name) > _MAX_PATH_LENGTH or is_url(name) or SECRET_MASK in name:
            return
        if ".." in name.split("/") and not is_private:
            name = os.path.abspath(Path(self._spec.directory or "/", name))
        if name.startswith("/") and not self._is_in_directory(name):
            if name != "/" and not f"{name}/".startswith(_VIRTUAL_DIRECTORIES):
                self._named.append(f"{name}/" if is_path else name)
        elif is_private or self._directory is None:
            self._add_named([CommandWord(name)])
        elif (name := name.removeprefix(f"{self._spec.directory}/"))[0] != "/" and "*" not in name:
            if self._written.overlaps(name):
                return
            if upstream := self._select_upstream(name):
                self._add(upstream if is_path or upstream[0][:2] == (name, "file") else ())
            elif is_path or os.path.isfile(self._directory / name):
                self._add(self._reader.list_optional(name, self._directory / name, is_fast=is_fast))

    def _list_module_literals(self) -> list[CommandWord]:
        """Return the files that the module of a YAML task's function names, if the job reads them in place."""
        spec = self._spec
        if spec.function is None or self._is_private or spec.gets_upstream or spec.is_workflow_function:
            return []
        base = spec.function.partition(":")[0].replace(".", "/")
        paths = (path for path in (f"{base}.py", f"{base}/__init__.py") if self._is_source(path))
        words = (word for path in paths for word in self._list_used_words(ScriptRequest(path), ()))
        return [word for word in words if word.use == "literal"]

    def _add_used(self, words: set[CommandWord], left: Collection[str], tried: Iterable[str]) -> list[str]:
        """Add the files that a function's code names, also to `words`. Return the patterns for the job's host.

        A cached function also gets the files that the queries and scripts among its inputs name.
        """
        named = get_named_files(self._spec.kwargs)
        absolute = list[str]()

        def add(pattern: str, own: Collection[str]) -> None:
            if pattern.startswith("/"):
                absolute.extend(() if os.path.realpath(pattern) in own else [pattern])
                words.add(CommandWord(pattern, is_fragment=True, use="literal"))
            elif self._directory is not None and not self._is_private:
                for entry in self._reader.list_used(pattern, self._directory):
                    is_output = self._written.overlaps(entry.path) or entry.source in own
                    is_module = entry.path.endswith(".py") and entry.path != pattern
                    if entry.kind == "file" and not (is_output or is_module or entry.path in self._found):
                        self._add(self._select_upstream(entry.path) or [entry])
                        words.add(CommandWord(entry.path, is_fragment=True, use="literal"))

        for use in (READ, PASS):
            for pattern in named.get(use, ()):
                add(pattern, left if use == PASS else ())
        for name in filter(self._is_source, tried):
            add(name, left)
        pending = [*self._found.values()] if PASS in named and not self._is_private else []
        scanned = set[str]()
        while scripts := [one for one in pending if one.source and one.kind == "file" and one.path not in scanned]:
            scanned.update(script.path for script in scripts)
            for name in {name for script in scripts for name in self._list_script_paths(script)}:
                add(name, left)
            pending = [*self._found.values()]
        return absolute

    def _list_script_paths(self, file: Entry) -> list[str]:
        """Return the possible paths in a query or a script that a function gets."""
        if file.path.endswith(".sql"):
            return [*map(normalize_path, list_sql_paths(_read_script(file.source)))]
        is_script = file.path.endswith((".py", ".sh", *R_SUFFIXES))
        words = self._list_script_words(file, ()) if is_script else ()
        names = (normalize_path(word.text) for word in words if word.use in ("read", "literal", "module"))
        return [name for name in names if name.strip("*./") and not name.startswith(_VIRTUAL_DIRECTORIES)]

    def _add_word(self, word: CommandWord) -> list[Entry]:
        """Add the files that a word names. Return those that it names directly, and not through their directory."""
        name = normalize_path(word.text)
        in_home = None if self._spec.is_in_container else _HOME_PATH_PATTERN.fullmatch(name)
        parts = name.removeprefix(f"{self._spec.directory}/").split("/")
        if in_home or (name.startswith("/") and not self._is_in_directory(name)):
            if not (word.is_fragment or name == "/" or "\0" in name or name.startswith(_VIRTUAL_DIRECTORIES)):
                self._named.append(f"~/{in_home[1]}" if in_home else name)  # The job's host expands it.
            return []
        is_ignored = _IGNORED_NAMES & {*parts} or _SNAKEFILE_STATE in f"/{name}"
        if not "".join(parts).strip("*.") or ".." in parts or "\0" in name or is_ignored:
            return []
        if name in self._found and self._found[name].kind == "file":
            return [self._found[name]]
        if upstream := self._select_upstream(name):
            upstream = [entry for entry in upstream if not self._written.overlaps(entry.path)]
            is_directory = any(entry.kind == "directory" or entry.path.count("/") >= len(parts) for entry in upstream)
            if not (is_directory and (word.is_fragment or self._declared.overlaps(name))):
                self._add(upstream)
        if name in self._found and self._found[name].kind == "file":
            return [self._found[name]]
        if "*" not in name and self._is_left_over(name):
            return []
        added: list[Entry] = []
        for match in self._match_sources(name):
            added += self._add_named_source(match, word._replace(text=name))
        return added

    def _is_left_over(self, name: str) -> bool:
        """Return whether a file in the workflow's directory is no source, because it has the path of a produced one."""
        path = name.removeprefix(f"{self._spec.directory}/")
        results_dir = self._spec.results_dir
        is_result = results_dir and PathPatterns([results_dir]).overlaps(path)
        is_written = path in self._written if self._is_private and path == name else self._written.overlaps(path)
        return bool(is_result or is_written or self._produced.overlaps(path))

    def _add_named_source(self, match: str, word: CommandWord) -> list[Entry]:
        if match in self._found and self._found[match].kind == "file":
            return [self._found[match]]
        if self._is_left_over(match) or self._add_virtual_env(match):
            return []
        is_directory = match in self._uploaded.entries and self._uploaded.entries[match].kind == "directory"
        if not (is_directory or "directory" in self._probe("type", match)):
            return self._add(self._list_sources(match, word.text))
        if not word.is_fragment and not self._declared.overlaps(match):
            # The command may not mean the directory, so one that is unusable is left out.
            with suppress(TaskFailedError, OSError):
                self._add([e for e in self._list_sources(match, word.text) if e.path not in self._written])
        return []

    def _add_virtual_env(self, name: str) -> bool:
        """If a path such as `.venv/bin/python` is in a virtual environment, which cannot be copied, link to that."""
        root = name.rpartition("/bin/")[0]
        if not root or self._directory is None or "file" not in self._probe("type", f"{root}/pyvenv.cfg"):
            return False
        self._is_traceable = False
        if not name.startswith("/"):
            path = str(self._reader.access.resolve(self._directory / root))
            self._add([Entry(root, "link", target=path, source=path)])
        return True

    def _list_script_words(self, script: Entry, job_words: Collection[CommandWord]) -> list[CommandWord]:
        """Return the possible paths in a script, and the local modules that it imports."""
        base = self._upload.scripts_dir if self._upload and not script.source else self._directory
        assert base is not None
        if script.kind == "file" and self._is_executed_notebook(script.path):
            return self._list_used_words(ScriptRequest(script.path), job_words, is_uploaded=not script.source)
        key = script, self._spec.directory, self._spec.code, *self._spec.env.items()
        if key not in self._reader.script_words:
            self._reader.script_words[key] = self._scan_script(script, base)
        words = self._reader.script_words[key]
        if words is not None and not (script.kind == "file" and script.path.endswith(R_SUFFIXES)):
            return words
        used = self._list_used_words(ScriptRequest(script.path), job_words, is_uploaded=not script.source)
        return [*(words or ()), *used]

    def _is_executed_notebook(self, path: str) -> bool:
        """Return whether a file is the job's notebook, or one that it may `%run`. To other jobs, a notebook is data."""
        return self._spec.notebook is not None and path.endswith(NOTEBOOK_SUFFIX)

    def _list_inline_words(self, name: str, job_words: Collection[CommandWord]) -> list[CommandWord]:
        """Return the result of `_list_script_words` for one of the job's own `files`."""
        text = self._spec.files[name]
        if name.endswith(".sh"):
            return [*list_script_words(text, self._spec.env), *list_variable_words(text)]
        is_script = name.endswith((".py", *R_SUFFIXES)) or self._is_executed_notebook(name)
        return self._list_used_words(ScriptRequest(name, text), job_words) if is_script else []

    def _list_used_words(
        self, request: ScriptRequest, job_words: Collection[CommandWord], *, is_uploaded: bool | None = None
    ) -> list[CommandWord]:
        """Return the modules that Python or R code imports, and the files and the variables that it names."""
        is_uploaded = self._upload is not None if is_uploaded is None else is_uploaded
        base = self._upload.scripts_dir if self._upload and is_uploaded else self._directory
        if base is None:
            return []
        parameters = sorted(self._spec.params) if request.path == self._spec.notebook else ()
        request = request._replace(search_path=_list_search_path(self._spec, job_words), parameters=parameters)
        uses = self._reader.scan_script(text := json.dumps(request), base, is_upload=is_uploaded)
        if uses.is_open:  # The script may be told where its modules are.
            values = (value for value, _ in iter_argument_texts([self._spec.params, self._spec.config]))
            outside = sorted(filter(is_external_path, {*values, *(word.text for word in job_words)}))
            text = json.dumps(request._replace(search_path=[*request.search_path, *outside]))
            uses = self._reader.scan_script(text, base, is_upload=is_uploaded)
        existing = self._uploaded.entries if is_uploaded else {*self._probe("script", text)}
        paths = (path for path in uses.paths if path in existing or path[0] == "/" or self._upstream.select(path))
        if self._spec.function is None:
            directories = self._list_given_directories(uses.variables) if uses.open_listings else ()
            self._listings.update(
                uses.listings, (one.move_to(path) for path in directories for one in uses.open_listings)
            )
            self._script_outputs.update(uses.written)
        return [
            *([BACKGROUND_WORD] if any(">(" in text for text in uses.commands) else ()),
            *([IPYTHON_WORD] if uses.uses_ipython else ()),
            *(CommandWord(name, is_fragment=True, use="variable") for name in uses.variables),
            *(CommandWord(path, is_fragment=True, use="literal") for path in paths),
            *(CommandWord(path, is_fragment=True, use="module") for path in uses.modules),
        ]

    def _list_given_directories(self, variables: Iterable[str]) -> list[str]:
        """Return the directories that a script may get from `params`, `config` or the variables that it inherits."""
        inherited = [
            self._reader.env.get(name) for name in variables if name not in (*self._spec.env, *INHERITED_ENV_VARS)
        ]
        own = {text for text, _ in iter_argument_texts([self._spec.params, inherited])}
        shared = {text for text, _ in iter_argument_texts(self._spec.config) if not text.startswith("/")}
        paths = (normalize_path(text) for text in sorted(own | shared) if text.strip("./"))
        return [path for path in paths if "directory" in self._probe("type", path)]

    def _scan_script(self, script: Entry, base: Path) -> list[CommandWord] | None:
        """Return the possible paths in a shell or R script, nothing for other files, or None for a Python script."""
        path = script.source or _join(base, script.path)
        if script.kind != "file":
            return []
        with suppress(OSError):
            with open_regular_fd(path) as file:
                first_line = os.read(file, 200).partition(b"\n")[0].decode(errors="replace").strip()
            first_line = first_line if first_line.startswith("#!") else ""
            if script.path.endswith((".sh", *R_SUFFIXES)) or first_line.endswith("sh"):
                self._reader.add_digest(script)  # The job must not get a newer version than the one that is scanned.
                text = _read_script(path)
                if script.path.endswith(R_SUFFIXES):
                    return list_sourced_words(text, script.path)
                return [*dict.fromkeys(list_script_words(text, self._spec.env)), *list_variable_words(text)]
            if script.path.endswith(".py") or "python" in first_line:
                return None
        return []


def _list_search_path(spec: JobSpec, words: Iterable[CommandWord]) -> list[str]:
    """Return the entries of `PYTHONPATH` in a job's `env`, and in the assignments among its words."""
    values = [word.text.partition("=")[2] for word in words if word.text.startswith("PYTHONPATH=")]
    values += [spec.env["PYTHONPATH"]] if "PYTHONPATH" in spec.env else []
    entries = {_OWN_DIRECTORY_PATTERN.sub(".", entry) for value in values for entry in value.split(":")}
    entries -= {"$PYTHONPATH", "${PYTHONPATH}"}
    return sorted({UNKNOWN if "$" in entry else posixpath.expanduser(entry) or "." for entry in entries})


def _read_script(path: str) -> str:
    """Return the text of a script. It ends before any binary data, such as the archive in an installer."""
    with open_regular_file(path) as file:
        lines = takewhile(lambda line: b"\0" not in line, file)
        return b"".join(lines).decode(errors="replace")


def is_code(file: Entry) -> bool:
    """Return whether a file that a command names, or that a script imports, is a script or a module."""
    is_program = file.path.endswith(_SCRIPT_SUFFIXES) or bool(file.mode & stat.S_IXUSR and _has_shebang(file.source))
    return file.kind == "file" and is_program


def _has_shebang(path: str) -> bool:
    with suppress(OSError), open_regular_fd(path) as file:
        return os.read(file, 2) == b"#!"
    return False


def list_current(
    entries: Iterable[Entry], pattern: str, outputs: FileView, directory: Path | None, reader: SourceReader
) -> list[Entry]:
    """Replace what tasks wrote in the workflow's directory with what is there now, because others may have changed it.

    Args:
        entries: The entries of `outputs` that `pattern` selects.
        pattern: Selects the files that were added to an output directory. If it is empty, none are.
        outputs: The outputs of the tasks.
        directory: The workflow's directory, if this host can see it.
        reader: Reads its files. The new entries have no digests yet.
    """
    found = {entry.path: entry for entry in entries}
    if directory is None:
        return [*found.values()]
    for name, entry in [*found.items()] if outputs.project_dirs else ():
        root = entry.is_in_project and not entry.tag and outputs.find_project_dir(name)
        if root and (directory / root.path).is_dir() and not os.path.lexists(directory / name):
            del found[name]
    for root_path in (path for path in outputs.project_dirs if pattern and may_overlap(path, pattern)):
        rests = {pattern}
        for part in root_path.split("/"):
            rests = {""} if "" in rests or pattern == "." else descend(rests, part)
        for name, _, _ in iter_project_files(directory, [f"{root_path}/{rest}".rstrip("/") for rest in rests]):
            if name not in found and (root := outputs.find_project_dir(name)) and (directory / name).exists():
                found[name] = next(reader.list_entries(name, directory / name))._replace(task=root.task)
    for name, entry in found.items():
        if entry.is_in_project and entry.kind == "file" and (directory / name).is_file():
            found[name] = next(reader.list_entries(name, directory / name))._replace(task=entry.task, tag=entry.tag)
    return [*found.values()]


def _stat_if_exists(path: str) -> os.stat_result | None:
    try:
        return os.stat(path)
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP):
            raise
        return None


def _join(directory: Path, name: str) -> str:
    return name if name.startswith("/") else f"{directory!s}/{name}"


def _list_single_files(found: Mapping[str, Entry]) -> list[Entry]:
    """Return the files and links that have not come with their whole directory."""
    return [
        entry for path, entry in found.items() if entry.kind != "directory" and path.rpartition("/")[0] not in found
    ]


@lru_cache(maxsize=64)
def _index_suffixes(directory: str, _version: tuple[int, ...]) -> dict[str, list[str]]:
    """Return the suffixes of the companions in a directory, by file name. The many jobs of a map share one listing."""
    names = set(os.listdir(directory))
    suffixes = dict[str, list[str]]()
    for name in names:
        stem = "" if name[0] == "." else name  # `iter_stems` takes several times as long, and most names have no stem.
        while stem := stem.rpartition(".")[0]:
            if stem in names and stem in iter_stems(name):
                suffixes.setdefault(stem, []).append(name.removeprefix(stem))
    return suffixes


def _is_conflict(entry: Entry) -> bool:
    return entry.base == CONFLICT and _IGNORED_NAMES.isdisjoint(entry.path.split("/"))


def list_job_words(spec: JobSpec) -> list[CommandWord]:
    """Return the possible paths in a job's commands and variables."""
    main = spec if spec.function is None else None
    commands = [command.argv for command in (main, spec.before, spec.after) if command is not None]
    words = [word for argv in commands for word in list_command_words(argv, spec.env)]
    return [*words, *list_argument_words((*spec.args, *spec.env.values()))]


def iter_argument_texts(node: object, *, is_path: bool = False) -> Iterator[tuple[str, bool]]:
    """Yield the strings in a function's encoded arguments, each with whether it can be a `Path`."""
    if isinstance(node, str):
        yield node, is_path
    elif isinstance(node, dict) and isinstance(tag := node.get("$type"), str) and "value" in node:
        if tag not in _OPAQUE_TAGS:
            is_path = tag == "Path" or "pathlib:Path" in str(node.get("as"))
            value = node.get(DEFAULT_PATH) if node["value"] is None else node["value"]
            yield from iter_argument_texts(value, is_path=is_path)
    elif isinstance(node, (list, dict)):
        for item in node.values() if isinstance(node, dict) else node:
            yield from iter_argument_texts(item, is_path=is_path)


def suggest_path(directory: Path, name: str) -> str:
    """Return a did-you-mean hint for a path that does not exist in a directory, or an empty string."""
    parts = name.split("/")
    for depth in range(len(parts)):
        prefix = "".join(f"{part}/" for part in parts[:depth])
        rest = "".join(f"/{part}" for part in parts[depth + 1 :])
        if parts[depth] and "*" not in prefix and not any(iter_source_paths(directory, prefix + parts[depth])):
            similar = get_close_matches(parts[depth], _list_directory(directory / prefix)[:_MAX_SUGGESTIONS], n=1)
            return f"; did you mean {prefix + similar[0] + rest!r}?" if similar else ""
    return ""


def _list_directory(directory: Path) -> list[str]:
    try:
        return sorted(os.listdir(directory))
    except OSError:
        return []
