"""`--check-inputs`: compares the paths that a job has used with its inputs.

A job has an undeclared input if it has read a file of the user in place, or has looked in its private directory for a
file that the workflow's directory or an upstream task has. A file that has changed while the job ran is taken to be its
own, such as a temporary file or a database that it updates.

A trace shows that a directory was listed, but not which names the program wanted. A listing therefore fails the job
only if it has no input in that directory. If it has some, and no pattern has selected them, it gets a warning.
"""

from __future__ import annotations

import filecmp
import json
import os
import re
import shutil
import tempfile
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache, cached_property
from importlib import resources
from itertools import accumulate
from pathlib import Path
from typing import NamedTuple

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.manifest import Entry, FileView
from warrener.files.patterns import PathPatterns, is_searched, iter_parents
from warrener.files.workspace import Workspace, format_names
from warrener.fs.safe_io import open_regular_file
from warrener.fs.site_layout import SiteLayout
from warrener.fs.threads import run_in_thread
from warrener.messages.dispatches import Dispatch
from warrener.workflows.job_inputs import list_job_words
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.errors import translate_os_errors
from warrener_services.job_submission.files.job_files import JobFiles
from warrener_services.job_submission.inputs.strace import FileAccess, parse_trace

_SYSTEM_PATTERN = re.compile(
    r"/(usr|bin|sbin|lib(32|64)?|etc|opt|proc|sys|dev(?!/shm/)|run(?!/media/)|var/(lib|cache)|nix|gnu|snap|cvmfs)(/|$)"
    r"|.*\.so(\.\d+)*$"
)
_SOFTWARE_NAME_PATTERN = re.compile(r"(site|dist)-packages|node_modules|perl5|__pycache__|.*\.egg-info|hsperfdata_.*")
_CACHE_VARIABLE_PATTERN = re.compile(r"XDG_\w+_HOME|\w+_CACHE_?DIR|MPLCONFIGDIR")
"""The variables that move what programs would otherwise keep in hidden directories."""
_INSTALLATION_MARKERS = ("pyvenv.cfg", "conda-meta", "Meta/package.rds")
"""What a virtual environment, a conda environment and an installed R package contain."""
_PREFIX_NAMES = frozenset({"bin", "lib", "lib64", "libexec", "share", "include", "etc", "conf"})
_BYTECODE_PATTERN = re.compile(r"(?:/__pycache__)?/([^/.]+)\.[^/]+\.pyc$")
_UNWRITABLE_PATTERN = re.compile(r"(?:[\x00-\x1f\x7f-\x9f\ud800-\udfff*]|\{[{%#])+")
_PACKAGE_DIRS = tuple(str(resources.files(name)) for name in ("warrener", "warrener_services"))
"""Warrener's own code is no input, even in an editable installation."""
_MAX_SINGLE_FILES = 5
_MAX_LINE_CHARS = 1_200


class TracedJob(NamedTuple):
    """A job that has run under `strace`. The directories have no symbolic links.

    Attributes:
        spec: The job.
        directory: Its working directory.
        project: The workflow's directory, if this host can see it.
        inputs: What it was given.
        upstream: The outputs of its upstream tasks.
        started_ns: The time of its start, on the clock of the file system.
        own_dirs: The directories of Warrener.
        copy_dirs: The directories with a function's code and arguments, whose originals it may read as well.
        env: Its environment variables.
    """

    spec: JobSpec
    directory: Path
    project: Path | None
    inputs: Sequence[Entry]
    upstream: FileView
    started_ns: int
    own_dirs: Sequence[Path] = ()
    copy_dirs: Sequence[Path] = ()
    env: Mapping[str, str] = {}


class InputReport(NamedTuple):
    """The paths that a job has `read` or `missed` without having them as inputs. A directory ends with a slash.

    `partial` has the directories that it has listed, and of which it has only some files.
    """

    read: Sequence[str] = ()
    missed: Sequence[str] = ()
    partial: Sequence[str] = ()

    def list_entries(self) -> list[str]:
        """Return the entries for `inputs` that cover all undeclared paths. Many similar files become a pattern."""
        names = {_UNWRITABLE_PATTERN.sub("*", name) for name in (*self.read, *self.missed)}
        groups = defaultdict[str, list[str]](list)
        for name in sorted(names):
            if names.isdisjoint(f"{parent}/" for parent in iter_parents(name.rstrip("/"))):
                pattern = str(Path(name).with_name(f"*{Path(name).suffix}"))
                groups[name if pattern == "*" else pattern].append(name)
        return [name for key, group in groups.items() for name in ([key] if group[_MAX_SINGLE_FILES:] else group)]

    def format_problem(self) -> str:
        """Name the undeclared paths and the line to add, or return an empty string if there are none."""
        uses = {"read": self.read, "looked for": self.missed}
        text = " and ".join(f"{verb} {format_names(names)}" for verb, names in uses.items() if names)
        entries = self.list_entries()
        count = sum(size <= _MAX_LINE_CHARS for size in accumulate(len(entry) + 4 for entry in entries)) or 1
        line = json.dumps(entries[:count], ensure_ascii=False) + ", and check again for more" * (count < len(entries))
        return text and f"the job {text} without declaring that; add to its inputs: {line}".replace("\n", r"\n")


async def check_inputs(
    files: JobFiles, dispatch: Dispatch, spec: JobSpec, env: Mapping[str, str]
) -> tuple[str, list[str]]:
    """Return the problem that the trace of a finished job shows, if any, and warnings for the user.

    Raises:
        TaskFailedError: If the trace cannot be read.
    """
    site = files.host.site
    project = None
    with suppress(TaskFailedError):
        project = await run_in_thread(files.access.resolve_workflow_directory, spec.directory, spec.directory_inode)

    def check(upstream: FileView) -> InputReport:
        workspace = Workspace(site, dispatch.ref, dispatch.project)
        directory = files.get_job_dir(dispatch, spec)
        copy_dirs = [workspace.directory / "support/.values", site.get_code_dir(dispatch.project, spec.code or "none")]
        inputs, filled_ns = workspace.read_inputs()
        job = TracedJob(
            spec, directory.resolve(), project, inputs, upstream, filled_ns,
            [*files.access.forbidden, site.root.resolve(), *map(_resolve, _PACKAGE_DIRS)],
            copy_dirs if spec.function else (), env,
        )  # fmt: skip
        if not (accesses := {*_read_traces(site, dispatch, job.directory)}):
            raise TaskFailedError(
                FailureCause.REJECTED, "strace has recorded nothing; see the job's log for the reason"
            )
        # An update may happen to change nothing. A cached job has no side effects, so it has only read its database.
        updated = {access.real_path for access in accesses if access.is_writable and not dispatch.is_cached}
        return InputChecker(job).check({access for access in accesses if access.real_path not in updated})

    with translate_os_errors("cannot check the job's inputs"):
        report = await run_in_thread(check, await files.open(dispatch).load(dispatch.layers))
    warnings = []
    if report.partial:
        names = format_names(report.partial)
        warnings.append(f"it listed {names}, where not all files are its inputs; if it needs more, add their pattern")
    if project is None and (spec.directory or spec.code):
        warnings.append("its inputs were checked only in part, because its host cannot see the workflow's directory")
    return report.format_problem(), warnings


def _read_traces(site: SiteLayout, dispatch: Dispatch, directory: Path) -> Iterator[FileAccess]:
    for step in ("before", "main", "after"):
        with suppress(FileNotFoundError), open_regular_file(site.get_trace(dispatch.ref, step)) as file:
            yield from parse_trace(map(os.fsdecode, file), str(directory))


class InputChecker:
    """Finds the undeclared inputs of one job. It examines the files, and therefore blocks."""

    def __init__(self, job: TracedJob) -> None:
        self._job = job
        self._base = job.project or job.directory
        self._is_private = job.directory != job.project
        self._given = {name for entry in job.inputs for name in (entry.path, *iter_parents(entry.path))}
        in_place = (entry for entry in job.inputs if entry.source or entry.is_in_project or not self._is_private)
        self._sources = {_resolve(self._base / entry.path) for entry in in_place}
        self._source_dirs = {parent for path in self._sources for parent in path.parents}
        self._outputs = PathPatterns([*job.spec.outputs, *job.spec.files])
        named = (word.text for word in list_job_words(job.spec) if word.text.strip("*./") and word.text[0] != "/")
        self._patterns = [os.path.normpath(text) for text in (*job.spec.inputs, *named) if "*" in text]
        self._general_dirs = {*self._base.parents, Path(tempfile.gettempdir()), Path("~").expanduser()}
        self._program_dirs = {*map(Path, job.env.get("PATH", "").split(":"))}
        self._cache_dirs = {Path(value) for name, value in job.env.items() if _CACHE_VARIABLE_PATTERN.fullmatch(name)}
        self._is_installed = cache(self._find_installation)

    def check(self, accesses: Collection[FileAccess]) -> InputReport:
        """Return what the job has used besides its inputs."""
        read = set[str]()
        missed = set[str]()
        partial = set[str]()
        written = {os.path.normpath(access.path) for access in accesses if access.kind == "written"}
        bytecode_dir = self._job.env.get("PYTHONPYCACHEPREFIX", "").rstrip("/")
        for access in accesses:
            with suppress(OSError):  # The path is gone, or is not accessible.
                if access.kind == "missing" and os.path.normpath(access.path) not in written:
                    missed.update(self._check_missing(access.path))
                elif access.kind in ("read", "listed"):
                    # Python opens only the bytecode of a module that it has compiled before.
                    used = _BYTECODE_PATTERN.sub(r"/\1.py", access.path.removeprefix(bytecode_dir))
                    real = Path(access.real_path) if access.real_path and used == access.path else _resolve(used)
                    path = Path(os.path.normpath(used))
                    path = real if self._is_own(path) or (path != real and _resolve(path) != real) else path
                    if access.kind == "listed":
                        for name, is_partial in self._check_listing(path, is_relative=used.endswith(("/.", "/./"))):
                            (partial if is_partial else missed if self._is_own(path) else read).add(f"{name}/")
                    elif self._is_undeclared(path):
                        is_hidden = self._is_private and self._job.upstream.is_replaced(self._get_name(path))
                        read.add(str(path) if is_hidden else self._get_name(path))
        if FileAccess("missing", f"{self._job.directory}/") in accesses:  # `python -c` has searched "" for packages.
            partial.discard("./")
        return InputReport(sorted(read), sorted(missed), sorted(partial))

    def _check_missing(self, path: str) -> Iterator[str]:
        """Yield the name of a path that the job has not found, if declaring it would provide it."""
        job = self._job
        if not path.startswith(f"{job.directory}/"):
            return
        name = os.path.relpath(path, job.directory)
        if not name.strip("./") or name in self._given or self._outputs.overlaps(name) or "*" in name:
            return
        source = Path(os.path.normpath(self._base / name))
        if produced := job.upstream.select(name):
            yield name if produced[0].path == name and produced[0].kind != "directory" else f"{name}/"
        elif self._is_private and source.exists() and self._is_users(source) and not self._is_left_over(name):
            yield from [f"{name}/"] if source.is_dir() else [name] * (not self._has_copy(source))

    def _check_listing(self, path: Path, *, is_relative: bool) -> Iterator[tuple[str, bool]]:
        """Yield the name of a listed directory that has undeclared files, and whether it has inputs too."""
        job = self._job
        is_inside = self._is_private and path.is_relative_to(job.directory)
        path = self._base / path.relative_to(job.directory) if is_inside else path
        name = self._get_name(path)
        if path in self._general_dirs or not self._is_users(path) or self._is_searched_by_pattern(name):
            return
        if name == ".":  # Python lists it for imports by its absolute path, and `tar c .` means the declared inputs.
            if not is_relative or job.spec.inputs:
                return
        elif any(path.glob("*.py")) or any(path.glob("*/__init__.py")):
            return
        others = (child for child in path.iterdir() if not self._is_left_over(self._get_name(child)))
        if any(map(self._is_undeclared, others)):
            has_inputs = is_inside or name == "." or name in self._given or _resolve(path) in self._source_dirs
            yield name, has_inputs or self._outputs.overlaps(name)

    def _is_searched_by_pattern(self, name: str) -> bool:
        return any(is_searched(name, pattern) for pattern in self._patterns)

    def _is_left_over(self, name: str) -> bool:
        spec = self._job.spec
        forms = PathPatterns(filter(None, [*spec.outputs, *spec.upstream_outputs, *spec.produced, spec.results_dir]))
        return name in forms or self._job.upstream.is_replaced(name)

    def _is_undeclared(self, path: Path) -> bool:
        """Return whether a path is a file of the user that is neither an input nor the job's own."""
        if (
            not (self._is_users(path) and path.is_file())
            or _resolve(path) in self._sources
            or self._is_named_program(path)
        ):
            return False
        stats = path.stat()
        # A copy can preserve the modification time, and a new hard link updates the change time.
        is_new = (stats.st_ctime_ns if stats.st_nlink == 1 else stats.st_mtime_ns) > self._job.started_ns
        is_output = not self._is_private and self._get_name(path) in self._outputs
        return not (is_new or is_output or self._has_copy(path))

    def _is_named_program(self, path: Path) -> bool:
        """Return whether the job's command names a program on `PATH`, whose content the cache key then has."""
        found = path.name in self._command_words and shutil.which(path.name, path=self._job.env.get("PATH", ""))
        return bool(found) and _resolve(str(found)) == _resolve(path)

    @cached_property
    def _command_words(self) -> set[str]:
        spec = self._job.spec
        words = () if spec.function or spec.is_in_container else list_job_words(spec)
        return {word.text for word in words if not word.is_fragment}

    def _is_users(self, path: Path) -> bool:
        """Return whether a path belongs neither to Warrener nor to the system nor to installed software."""
        is_program = path.parent in self._program_dirs and os.access(path, os.X_OK)
        if (is_program or _SYSTEM_PATTERN.match(str(path))) and self._get_name(path).startswith("/"):
            return False
        is_hidden = any(part[0] == "." and part != ".." for part in Path(os.path.relpath(path, self._base)).parts)
        return not (
            is_hidden or self._is_installed(path) or self._is_own(real := _resolve(path)) or self._is_installed(real)
        )

    def _find_installation(self, path: Path) -> bool:
        if self._base.is_relative_to(path):
            return False
        if self._is_installed(path.parent) or path in self._cache_dirs or _SOFTWARE_NAME_PATTERN.fullmatch(path.name):
            return True
        is_prefix = path.name in _PREFIX_NAMES and not self._base.is_relative_to(path.parent)
        if is_prefix and not path.is_relative_to(self._base) and all(_exist(path.parent, ("bin", "lib"))):
            return True
        return any(_exist(path, _INSTALLATION_MARKERS))

    def _is_own(self, path: Path) -> bool:
        return any(map(path.is_relative_to, self._job.own_dirs))

    def _has_copy(self, path: Path) -> bool:
        return any(filecmp.cmp(path, copy, shallow=False) for copy in self._copies.get(path.stat().st_size, ()))

    @cached_property
    def _copies(self) -> dict[int, list[Path]]:
        by_size = defaultdict[int, list[Path]](list)
        for path in (path for directory in self._job.copy_dirs for path in directory.rglob("*") if path.is_file()):
            by_size[path.stat().st_size].append(path)
        return by_size

    def _get_name(self, path: Path) -> str:
        roots = (root for root in (self._base, self._job.spec.directory) if root and path.is_relative_to(root))
        return str(next(map(path.relative_to, roots), path))


def _resolve(path: Path | str) -> Path:
    return Path(os.path.realpath(path))  # `Path.resolve` raises an error for a loop of links.


def _exist(directory: Path, names: Iterable[str]) -> Iterator[bool]:
    return (os.path.lexists(directory / name) for name in names)
