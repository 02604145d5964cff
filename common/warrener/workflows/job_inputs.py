"""Resolves the complete inputs of a job. Staging and the result cache both use `resolve_inputs`, so they agree.

A job's inputs are its declared `inputs`, and the files of the workflow's directory that its command names. For a
cached job, they also include other files that it names by their absolute path. A relative path is looked up in the run
directory, which includes the code package, and in the workflow's directory. If both have the same path, the run
directory wins. An absolute path, or one that starts with `../`, is used in place. URLs are left to the job worker.

The workflow's directory belongs to the user, so its symlinks are followed, as far as `LocalAccess` allows. Symlinks in
the run directory are never followed.

This module also runs at the other site of a cross-site job, where it can import only the standard library.
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from difflib import get_close_matches
from itertools import filterfalse
from pathlib import Path, PurePosixPath
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, cast

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.shell_and_paths import CACHED_ENV_VAR, is_external_path, is_url, normalize_path
from warrener.fs.job_files import (
    MAX_JOB_FILES,
    JobFile,
    collect_files,
    expand_glob,
    filter_by_names,
    has_overlap,
    matches_glob,
    normalize_mode,
)
from warrener.fs.python_imports import find_local_imports
from warrener.fs.safe_io import open_regular_file, read_regular_file
from warrener.fs.source_copies import has_markers, is_damaged, is_source_copy
from warrener.fs.temporary_files import read_placeholder
from warrener.transfers.local_access import LocalAccess, OtherDirectoryError
from warrener.workflows.command_words import CommandWord, list_argument_words, list_command_words, list_script_words

if TYPE_CHECKING:
    from warrener.workflows.spec.task_kinds import JobSpec

_MISSING_MODULE_PATTERN = re.compile(r"No module named '([\w.]+)'")
_QUOTED_PATTERN = re.compile(r"""['"‘]([^'"‘’\n]+)['"’]""")
_IGNORED_NAMES = frozenset({".warrener", ".git", "__pycache__"})
"""Directories that change by themselves. They are left out when a directory that contains them is an input."""
_VIRTUAL_DIRECTORIES = ("/dev/", "/proc/", "/sys/")
_MAX_SUGGESTIONS = 2_000
_QUERY_FIELDS = (
    "argv", "args", "before", "after", "env", "produced", "outputs", "directory", "directory_inode", "needs_directory",
    "results_dir",
)  # fmt: skip
"""The fields of a job, besides `inputs` and `files`, that determine its source files."""
MAX_SCRIPT_BYTES = 1024 * 1024


class JobInput(NamedTuple):
    """A file, directory or symlink that a job reads.

    Attributes:
        file: Its description, without a digest. `file.name` is the path by which the job refers to it.
        path: Where it is on this host.
        origin: `run` for the run directory and the code package, `workflow` for the workflow's directory, and
            `external` for an absolute or `../` path, which the job uses in place. It is `deleted` for a temporary
            output of which only a placeholder is left, and `url` for a downloaded object.
        is_written: Whether it is a source file that the command appears to write to, and so must not be a symlink.
    """

    file: JobFile
    path: Path
    origin: Literal["run", "workflow", "external", "deleted", "url"]
    is_written: bool = False

    @property
    def location(self) -> tuple[Path, str]:
        """A trusted directory, and the relative path to open below it without following symlinks."""
        if self.origin == "run":
            return self.path.parents[self.file.name.count("/")], self.file.name
        return self.path.parent, self.path.name


class AbsoluteInputs(NamedTuple):
    """The absolute paths and patterns in a job's `inputs`, and the absolute paths that a cached job's command names."""

    declared: list[str]
    named: list[str]
    directory: str | None = None
    """The workflow's directory."""


def resolve_inputs(
    spec: JobSpec, run_dir: Path | None, access: LocalAccess, code_files: Collection[str] = (), *,
    missing_ok: bool = False, placeholder_dir: Path | None = None, absolute: AbsoluteInputs | None = None,
) -> list[JobInput]:  # fmt: skip
    """List everything that a job reads, sorted by name and with the contents of directories. This blocks on disk I/O.

    Args:
        spec: The rendered job.
        run_dir: The run directory, or None to list only the files that exist before the run.
        access: The paths that this host may read.
        code_files: The files of the job's code package, which must already be installed in `run_dir`. A cached command
            with declared files gets only those that it declares, names or imports. Other jobs get all of them.
        missing_ok: Whether to ignore declared inputs that do not exist.
        placeholder_dir: The placeholders of the run's deleted temporary outputs, which are then listed too.
        absolute: For a job on another host, this receives the absolute paths, which are then not looked up here.

    Raises:
        TaskFailedError: If a declared input is missing or not allowed, or if the job needs the workflow's directory and
            this host cannot use it.
        OSError: If a file cannot be examined.
    """
    resolver = _InputResolver(spec, run_dir, access, code_files)
    resolver.placeholder_dir, resolver.absolute = placeholder_dir, absolute
    for name in filterfalse(is_url, spec.inputs):
        if absolute is not None and name.startswith("/"):
            absolute.declared.append(name)
        elif not resolver.add_declared(name) and not missing_ok:
            raise resolver.build_missing_error(name)
    resolver.add_named(list_job_words(spec))
    if code_files and not (spec.declares_files and spec.function is None and CACHED_ENV_VAR in spec.env):
        resolver.add_code(code_files)
    found = resolver.found
    for file in filter_by_names((i.file for i in found.values() if i.origin == "workflow"), resolver.written):
        found[file.name] = found[file.name]._replace(is_written=True)
    return [found[name] for name in sorted(found)]


def resolve_absolute_inputs(names: AbsoluteInputs, access: LocalAccess, host: str) -> list[JobInput]:
    """List the files that `resolve_inputs` has left to the job's host, which this is. The errors are the same."""
    inputs: list[JobInput] = []
    for name in (*names.declared, *(name for name in names.named if _is_readable_file(name, access))):
        access.resolve(name.partition("*")[0])  # Do not reveal whether a forbidden file exists.
        if not (matches := match_source_paths(Path("/"), name)):
            hint = suggest_path(Path("/"), name)
            raise TaskFailedError(FailureCause.ERROR, f"the job's input {name} does not exist on {host}{hint}")
        for match in matches:
            _walk_source(match, access.resolve(match), (), inputs, access)
    return inputs


def _is_readable_file(name: str, access: LocalAccess) -> bool:
    with suppress(TaskFailedError, OSError, ValueError):
        return "*" not in name and access.resolve(name).is_file() and os.access(name, os.R_OK)
    return False


def build_source_query(spec: JobSpec, access: LocalAccess) -> dict[str, Any]:
    """Return JSON with which another site can list a job's source files, within this worker's `access`."""
    job = spec.model_dump(mode="json", include={*_QUERY_FIELDS})
    job["inputs"] = [name for name in spec.inputs if not is_external_path(name)]
    job["files"] = list(spec.files)
    paths = {"readable": [*map(str, access.list_roots())], "forbidden": [*map(str, access.forbidden)]}
    return {"job": job, **paths, "trusts_workflows": access.trusts_workflows}


def answer_source_query(query: dict[str, Any], run_dir: Path, site_dir: Path) -> list[JobInput]:
    """Return the files that a query from `build_source_query` selects in the workflow's directory on this host."""
    hooks = {name: query["job"][name] and SimpleNamespace(**query["job"][name]) for name in ("before", "after")}
    spec = cast("JobSpec", SimpleNamespace(**{**query["job"], **hooks}))
    forbidden = (*map(Path, query["forbidden"]), site_dir.resolve())
    access = LocalAccess(tuple(map(Path, query["readable"])), (), forbidden, query["trusts_workflows"])
    inputs = resolve_inputs(spec, run_dir, access, missing_ok=True)
    return [job_input for job_input in inputs if job_input.origin == "workflow" and job_input.file.kind != "link"]


def list_job_words(spec: JobSpec) -> list[CommandWord]:
    """Return the possible paths in a job's commands and variables."""
    commands = [command.argv for command in (spec, spec.before, spec.after) if command is not None]
    words = [word for argv in commands for word in list_command_words(argv, spec.env)]
    return [*words, *list_argument_words((*spec.args, *spec.env.values()))]


def list_written_paths(words: Iterable[CommandWord]) -> set[str]:
    """Return the relative paths among a command's words that it appears to write to."""
    paths = {normalize_path(word.text) for word in words if word.use != "read"}
    return {path for path in paths if path.strip(".") and not path.startswith("/") and ".." not in path.split("/")}


def explain_missing_files(
    error_text: str, spec: JobSpec, run_dir: Path, access: LocalAccess, code_files: Collection[str] = ()
) -> str:
    """Return a hint if the error of a failed job names a file that exists but was not given to the job, or else "".

    Args:
        error_text: The end of the job's error output, with paths relative to its working directory.
        spec: The rendered job.
        run_dir: The run directory.
        access: The paths that this host may read.
        code_files: The files of the job's code package.
    """
    if "No such file" in error_text and "s3://" in error_text:
        return "an s3:// URL is downloaded only if it is one of the job's inputs; add it to inputs"
    with suppress(TaskFailedError, OSError):
        resolver = _InputResolver(spec, run_dir, access, code_files)
        given = {
            job_input.file.name for job_input in resolve_inputs(spec, run_dir, access, code_files, missing_ok=True)
        }
        text = _MISSING_MODULE_PATTERN.sub(lambda found: found[1].replace(".", "/") + ".py", error_text)
        words = list_argument_words([*text.splitlines(), *_QUOTED_PATTERN.findall(text)])
        for name in dict.fromkeys(normalize_path(word.text.rstrip(".")) for word in words):
            if name not in given and (place := resolver.locate(name)):
                return f"{name} exists in {place}, but is not an input of this job; add it to inputs"
        if spec.directory is not None and resolver.directory_error and "No such file" in error_text:
            return f"the job got no files from the workflow's directory: {resolver.directory_error}"
    return ""


def match_source_paths(directory: Path, pattern: str) -> list[str]:
    """Return the existing paths that match a pattern, following symlinks. A relative one is relative to `directory`."""
    paths = ["/" if pattern.startswith("/") else ""]
    for part in filter(None, pattern.split("/")):
        paths = [
            os.path.join(prefix, name)  # noqa: PTH118
            for prefix in paths
            for name in (_list_directory(directory / prefix) if "*" in part else [part])
            if matches_glob(part, name) and os.path.exists(directory / prefix / name)  # noqa: PTH110 - never raises
        ]
    return paths


def suggest_path(directory: Path, name: str) -> str:
    """Return a did-you-mean hint for a path that does not exist in a directory, or an empty string."""
    parts = name.split("/")
    for depth in range(len(parts)):
        prefix, rest = "".join(f"{part}/" for part in parts[:depth]), "".join(f"/{part}" for part in parts[depth + 1 :])
        if "*" not in prefix and not match_source_paths(directory, prefix + parts[depth]):
            similar = get_close_matches(parts[depth], _list_directory(directory / prefix)[:_MAX_SUGGESTIONS], n=1)
            return f"; did you mean {prefix + similar[0] + rest!r}?" if similar else ""
    return ""


def _list_directory(directory: Path) -> list[str]:
    try:
        return sorted(os.listdir(directory))  # noqa: PTH208
    except OSError:
        return []


class _InputResolver:
    """Collects the inputs of one job in `found`."""

    def __init__(self, spec: JobSpec, run_dir: Path | None, access: LocalAccess, code_files: Collection[str]) -> None:
        self._spec, self._run_dir, self._access = spec, run_dir, access
        self._code_paths = {str(path) for name in code_files for path in (name, *PurePosixPath(name).parents)}
        self.found: dict[str, JobInput] = {}
        self.written: set[str] = set()
        self._directory: Path | None = None
        self.directory_error = ""
        self.placeholder_dir: Path | None = None
        self.absolute: AbsoluteInputs | None = None
        try:
            self._directory = access.resolve_workflow_directory(spec.directory, spec.directory_inode)
        except TaskFailedError as error:
            paths = (*spec.inputs, *(word.text for word in list_job_words(spec)))
            is_misled = isinstance(error, OtherDirectoryError) and any(
                p.startswith(f"{spec.directory}/") for p in paths
            )
            if spec.needs_directory or is_misled:
                raise
            self.directory_error = str(error)

    def add_declared(self, name: str) -> bool:
        """Add the files that an entry of `inputs` matches, and return whether there are any."""
        in_run = [] if is_external_path(name) else [*self._collect_from_run(name), *self._collect_deleted(name)]
        is_produced = name in self._spec.produced
        base = Path("/") if name.startswith("/") else None if in_run or is_produced else self._directory
        if base is not None:
            self._access.resolve(base / name.partition("*")[0])  # Do not reveal whether a forbidden file exists.
        sources = [] if is_produced else self._collect_sources(name)
        self._add([*in_run, *sources])
        return bool(in_run or sources)

    def build_missing_error(self, name: str) -> TaskFailedError:
        if name.startswith("/"):
            reason = f"does not exist on this worker's host{suggest_path(Path('/'), name)}"
        elif name in self._spec.produced:
            reason = "is not in the run directory: no task has written it"
            reason += ", for example because the map that would write it has no items" if "*" in name else ""
        elif self._directory is None:
            reason = f"is not in the run directory, and {self.directory_error}"
        else:
            reason = f"is not in the run directory or in {self._spec.directory}{suggest_path(self._directory, name)}"
        return TaskFailedError(FailureCause.ERROR, f"the job's input {name} {reason}")

    def locate(self, name: str) -> str:
        """Return where the job could have got a relative path from, as text for a message, or an empty string."""
        if not name or name.startswith("/") or "\0" in name or name in self._spec.files:
            return ""
        if not name.startswith("../") and has_overlap([name], self._spec.outputs):
            return ""
        if name in self._code_paths:
            return "" if self._is_directory(name) else "the code package"
        if self._directory is None or not os.path.isfile(self._directory / name):  # noqa: PTH113 - never raises
            return ""
        self._access.resolve(self._directory / name)
        return "the workflow's directory"

    def add_code(self, names: Collection[str]) -> None:
        """Add files of the code package."""
        if self._run_dir is not None:
            files = collect_files(self._run_dir, [name for name in names if name not in self.found]).values()
            self.found |= {file.name: JobInput(file, self._run_dir / file.name, "run") for file in files}

    def add_named(self, words: Sequence[CommandWord]) -> None:
        """Add the files that words name, and those that the scripts among them use in turn."""
        if self._directory is None and not self._code_paths:
            return
        redirected = {normalize_path(word.text) for word in words if word.use == "redirect"}
        pending = [word for word in dict.fromkeys(words) if normalize_path(word.text) not in redirected]
        seen = set(words)
        scanned: set[str] = set()
        while pending:
            word = pending.pop()
            for script in self._add_word(word) if word.use == "read" else ():
                if script.file.name not in scanned:
                    scanned.add(script.file.name)
                    more = [word for word in dict.fromkeys(self._scan_script(script)) if word not in seen]
                    seen.update(more)
                    pending += more
        self.written = list_written_paths(seen)

    def _add_word(self, word: CommandWord) -> list[JobInput]:
        """Add the files that a word names. Return those that it names directly, and not through their directory."""
        added = []
        for name in [word.text] if self._is_external_file(word) else self._match_word(word.text):
            if self._add_virtual_env(name):
                continue
            is_directory = self._is_directory(name)
            if is_directory and (word.is_fragment or self._contains_declared_path(name)):
                continue
            try:
                sources = [] if name in self.found and not is_directory else self._collect_sources(name)
                self._add([*([] if name.startswith("/") else self._collect_from_run(name)), *sources])
            except (TaskFailedError, OSError):
                if not is_directory:  # The command may not mean the directory, so one that is unusable is left out.
                    raise
            if not is_directory and name in self.found:
                added.append(self.found[name])
        return added

    def _is_external_file(self, word: CommandWord) -> bool:
        """Return whether a word names a file outside the workflow's directory that belongs in the job's cache key."""
        name, spec = word.text, self._spec
        if self._directory is None or CACHED_ENV_VAR not in spec.env or word.is_fragment or not name.startswith("/"):
            return False
        if name.startswith((f"{spec.directory}/", *_VIRTUAL_DIRECTORIES)) or name != os.path.normpath(name):
            return False
        if self.absolute is not None:
            self.absolute.named.append(name)
        return self.absolute is None and _is_readable_file(name, self._access)

    def _add_virtual_env(self, name: str) -> bool:
        """If a path such as `.venv/bin/python` is in a virtual environment, which cannot be copied, link to that."""
        root = name.rpartition("/bin/")[0]
        if not root or self._directory is None or not (self._directory / root / "pyvenv.cfg").is_file():
            return False
        if not name.startswith("/"):
            path = self._access.resolve(self._directory / root)
            self._add([JobInput(JobFile(root, "link", link=str(path)), path, "workflow")])
        return True

    def _match_word(self, text: str) -> list[str]:
        """Return the paths in the workflow's directory or the code package that a word of a command names."""
        spec, name = self._spec, normalize_path(text)
        relative = name.removeprefix(f"{spec.directory}/")
        parts = relative.split("/")
        if not parts[0].strip("*.") or ".." in parts or "\0" in name or _IGNORED_NAMES.intersection(parts):
            return []
        matches = match_source_paths(self._directory, name) if self._directory else []
        if "*" in name:
            matches += [
                path
                for path in sorted(self._code_paths)
                if path.count("/") == len(parts) - 1 and all(map(matches_glob, parts, path.split("/")))
            ]
        elif name in self._code_paths:
            matches.append(name)
        excluded = [*spec.outputs, *spec.files, *([spec.results_dir] if spec.results_dir else ())]
        # A file in the workflow's directory is left over from elsewhere if it has the path of a produced one.
        return [
            match
            for match in dict.fromkeys(matches)
            if not has_overlap([path := match.removeprefix(f"{spec.directory}/")], excluded)
            and (match in self.found or not has_overlap([path], spec.produced))
        ]

    def _is_directory(self, name: str) -> bool:
        base = self._run_dir if name in self._code_paths else self._directory
        return base is not None and os.path.isdir(base / name)  # noqa: PTH112 - never raises

    def _contains_declared_path(self, name: str) -> bool:
        return has_overlap([name], self._spec.inputs)

    def _scan_script(self, script: JobInput) -> Iterator[CommandWord]:
        """Yield the possible paths in a shell script, or the local modules that a Python script imports."""
        name = script.file.name
        if script.file.size_bytes > MAX_SCRIPT_BYTES:
            return
        with suppress(OSError):
            with open_regular_file(script.path) as file:
                first_line = file.readline(200).decode(errors="replace").strip()
            first_line = first_line if first_line.startswith("#!") else ""
            if name.endswith(".sh") or first_line.endswith("sh"):
                text = read_regular_file(script.path, MAX_SCRIPT_BYTES).decode(errors="replace")
                yield from list_script_words(text, self._spec.env)
            elif name.endswith(".py") or "python" in first_line:
                base = self._run_dir if script.origin == "run" else self._directory
                assert base is not None
                for path in find_local_imports(base / name, [base]):
                    yield CommandWord(str(path if name.startswith("/") else path.relative_to(base)))

    def _add(self, inputs: Sequence[JobInput]) -> None:
        if len(self.found) + sum(job_input.file.name not in self.found for job_input in inputs) > MAX_JOB_FILES:
            raise _build_too_many_error("the job's inputs")
        for job_input in inputs:
            name = job_input.file.name
            parents = (self.found.get(str(parent)) for parent in PurePosixPath(name).parents)
            if all(parent is None or parent.file.kind == "directory" for parent in parents):
                self.found.setdefault(name, job_input)

    def _collect_from_run(self, name: str) -> list[JobInput]:
        run_dir = self._run_dir
        if run_dir is None or not expand_glob(run_dir, name):
            return []
        is_marked = has_markers(run_dir)

        def is_copy(file: JobFile) -> bool:
            return is_marked and is_source_copy(run_dir, file.name)

        # A symlink may point to a file that another entry declares.
        declared = [entry for entry in self._spec.inputs if not is_external_path(entry)]
        files = collect_files(run_dir, [name], exclude=is_copy, link_targets=declared).values()
        for file in files if is_marked else ():
            if is_damaged(run_dir, file.name):
                message = f"a job has modified the input {file.name} in place; rerun the task that produced it"
                raise TaskFailedError(FailureCause.REJECTED, message)
        return [JobInput(file, run_dir / file.name, "run") for file in files]

    def _collect_deleted(self, name: str) -> list[JobInput]:
        directory = self.placeholder_dir
        if directory is None or not expand_glob(directory, name):
            return []
        declared = [entry for entry in self._spec.inputs if not is_external_path(entry)]
        files = collect_files(directory, [name], link_targets=declared).values()
        return [JobInput(read_placeholder(directory, file), directory / file.name, "deleted") for file in files]

    def _collect_sources(self, name: str) -> list[JobInput]:
        base = Path("/") if name.startswith("/") else self._directory
        inputs: list[JobInput] = []
        for match in match_source_paths(base, name) if base else ():
            assert base is not None
            _walk_source(match, self._access.resolve(base / match), (), inputs, self._access)
        return inputs


def _walk_source(
    name: str, path: Path, ancestors: tuple[Path, ...], inputs: list[JobInput], access: LocalAccess
) -> None:
    """Append the file or directory at `path`, which has no symlinks, and everything in it to `inputs`."""
    stats = path.stat()
    origin: Literal["external", "workflow"] = "external" if is_external_path(name) else "workflow"
    if len(inputs) >= MAX_JOB_FILES:
        raise _build_too_many_error(name.rsplit("/", len(ancestors))[0])
    if stat.S_ISREG(stats.st_mode):
        inputs.append(JobInput(JobFile(name, "file", normalize_mode(stats), stats.st_size), path, origin))
    elif stat.S_ISDIR(stats.st_mode) and path not in ancestors:
        inputs.append(JobInput(JobFile(name, "directory", normalize_mode(stats)), path, origin))
        for child in sorted(path.iterdir()):
            real_path = Path(os.path.realpath(child)) if child.is_symlink() else child
            if child.name not in _IGNORED_NAMES and real_path.exists() and not access.is_forbidden(real_path):
                allowed = child if real_path == child else access.resolve(child)
                _walk_source(f"{name}/{child.name}", allowed, (*ancestors, path), inputs, access)


def _build_too_many_error(subject: str) -> TaskFailedError:
    return TaskFailedError(
        FailureCause.ERROR, f"there are more than {MAX_JOB_FILES:,} files in {subject}; put them into an archive"
    )
