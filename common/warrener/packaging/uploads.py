"""Describes the files that a client uploads with a workflow, and finds those that workers cannot read in place.

An upload is a manifest with the contents that it lists. It can combine three things: the modules of a Python workflow,
a whole directory or commit that the user has named, and the files that the workflow reads from its own directory.

A file that may hold credentials is never sent or left out on a guess. It stops the upload until the workflow's `inputs`
name it, or an ignore file excludes it. A name that merely suggests credentials stops only an upload to another machine.
"""

from __future__ import annotations

import hashlib
import os
import stat
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING

from warrener.core.errors import InvalidRequestError, InvalidWorkflowError, TaskFailedError
from warrener.core.shell_and_paths import is_url, normalize_path
from warrener.files.digests import DigestCache
from warrener.files.manifest import (
    FUNCTIONS_DIR,
    PARAM_FILES_DIR,
    VARIABLES_DIR,
    Entry,
    Manifest,
    drop_volatile,
    is_inner_path,
)
from warrener.files.patterns import is_selected, iter_parents
from warrener.formats.json_utils import Json
from warrener.packaging.credentials import CredentialFinder, Suspicion, is_git_config, strip_git_credentials
from warrener.packaging.source_trees import IGNORE_FILE, OWN_FILES, is_ignored, list_tree_files

if TYPE_CHECKING:
    from warrener.workflows.planning.definition import WorkflowDefinition

_FIXED_MTIME_NS = 946_684_800 * 10**9
"""The time of files that have none of their own. It is in 2000, because some archive formats reject 1970."""
_MAX_NAMED_FILES = 5


@dataclass(frozen=True, eq=False)
class Upload:
    """Files to upload. `source`, `python` and `directory` are those of the workflow's `code`."""

    manifest: Manifest
    """A file is read from its `source`, unless `contents` has it."""
    contents: Mapping[str, bytes] = field(default_factory=dict, repr=False)
    """The contents that are in memory, by digest."""
    are_variables_stored: bool = field(default=False, kw_only=True)
    """Whether the server's store has the `variables` already, so that they are not sent."""
    credentials: Mapping[str, Suspicion] = field(default_factory=dict, kw_only=True)
    """The files of the manifest that may hold credentials, and that the user has not asked to send."""
    left_out: Mapping[str, str] = field(default_factory=dict, kw_only=True)
    """Why a Python package lacks some of its files, by their paths in the workflow's directory."""
    source: str = ""
    python: str = ""
    directory: str = ""

    @classmethod
    def from_contents(cls, files: Mapping[str, bytes], *, python: str = "") -> Upload:
        """Return an upload of files that are in memory, by path. With `python`, they are the modules of functions."""
        prefix = f"{FUNCTIONS_DIR}/" if python else ""
        digests = {name: hashlib.sha256(content).hexdigest() for name, content in files.items()}
        entries = [
            Entry(prefix + name, "file", 0o644, _FIXED_MTIME_NS, len(content), digests[name])
            for name, content in files.items()
        ]
        contents = {digests[name]: content for name, content in files.items()}
        return cls(Manifest(entries if python else _add_directories(entries)), contents, python=python)

    def check_files(self, *, is_local: bool, is_embedded: bool = False) -> None:
        """Raise `InvalidRequestError` if the user has yet to decide about a file.

        Args:
            is_local: Whether the server is the user's own on this machine, so that nothing leaves it.
            is_embedded: Whether the jobs find the files that are `left_out` in the workflow's directory.
        """
        reasons = {path: found.reason for path, found in self.credentials.items() if found.is_strong or not is_local}
        if not is_embedded:
            reasons.update(self.left_out)
        if reasons:
            raise InvalidRequestError(
                f"nothing was uploaded: {format_reasons(reasons)}. To leave such a file out, list it in {IGNORE_FILE} "
                "in the workflow's directory. To send it, name the file itself in inputs; every job of the project can "
                "then read it, so pass passwords as secrets instead"
            )

    @cached_property
    def manifest_bytes(self) -> bytes:
        return self.manifest.to_bytes()

    @cached_property
    def digest(self) -> str:
        return hashlib.sha256(self.manifest_bytes).hexdigest()

    @property
    def code(self) -> dict[str, str]:
        """The value of the `code` field for a workflow that uses these files."""
        fields = {"digest": self.digest, "source": self.source, "python": self.python, "directory": self.directory}
        return {name: value for name, value in fields.items() if value}

    @property
    def paths(self) -> list[str]:
        """The paths of the files that can be inputs."""
        return [entry.path for entry in self.manifest if entry.digest and not is_selected(entry.path, FUNCTIONS_DIR)]

    @property
    def variables(self) -> dict[str, bytes]:
        """The values that a workflow function gets from its caller, by digest."""
        return {entry.digest: self.contents[entry.digest] for entry in self.manifest.select(VARIABLES_DIR)}

    @property
    def modules(self) -> dict[str, bytes]:
        """The files of a Python workflow's functions, by their paths below the import root."""
        files = (entry for entry in self.manifest.select(FUNCTIONS_DIR) if entry.digest)
        return {entry.path.removeprefix(f"{FUNCTIONS_DIR}/"): self.contents[entry.digest] for entry in files}


def format_reasons(reasons: Mapping[str, str]) -> str:
    """Return the first of some paths, each followed by the reason why it stops an upload."""
    named = [f"{path} {reasons[path]}" for path in sorted(reasons)[:_MAX_NAMED_FILES]]
    if len(reasons) > len(named):
        named.append(f"and {len(reasons) - len(named):,} more")
    return "; ".join(named)


def get_digest_cache() -> DigestCache:
    """Return the digests that this user's commands remember, so that they read an unchanged file only once."""
    return DigestCache(Path(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"), "warrener", "digests"))  # noqa: PTH111


def read_directory(directory: Path, commit: str = "") -> Upload:
    """Return an upload of the files in a directory, except those that git or `.warrenerignore` ignores.

    A client refuses to send it if one of them may hold credentials, unless a workflow's `inputs` name that file.

    Args:
        directory: The directory.
        commit: The git source of which it is a temporary checkout, if it is one.

    Raises:
        InvalidRequestError: If a file cannot be uploaded, or if there is none.
    """
    directory = Path(os.path.realpath(directory))
    entries = list[Entry]()
    contents = dict[str, bytes]()
    credentials = dict[str, Suspicion]()
    finder = CredentialFinder(directory)
    try:
        names = {*list_tree_files(directory)}
        for name in sorted(names):
            real = Path(os.path.realpath(directory / name))
            if (
                not real.is_relative_to(directory)
                or not real.is_file()
                or str(real.relative_to(directory)) not in names
            ):
                raise InvalidRequestError(
                    f"{name} is neither a file nor a link to another uploaded file; exclude it in {IGNORE_FILE}"
                )
            mode = real.stat().st_mode
            if suspicion := finder.examine(name, real):
                credentials[name] = suspicion
            if commit or is_git_config(name):
                content = strip_git_credentials(real.read_bytes()) if is_git_config(name) else real.read_bytes()
                digest = hashlib.sha256(content).hexdigest()
                contents[digest] = content
                mode = 0o755 if mode & stat.S_IXUSR else 0o644
                entries.append(Entry(name, "file", mode, _FIXED_MTIME_NS, len(content), digest))
            else:
                entries.append(Entry(name, "file", mode & 0o777, source=str(real)))
    except OSError as error:
        raise InvalidRequestError(f"{error.filename} cannot be uploaded: {error.strerror}") from error
    if not entries:
        raise InvalidRequestError(
            f"{commit or directory} has no files to upload; specify the directory that contains the jobs' code"
        )
    return Upload(Manifest(_add_directories(_add_digests(entries))), contents, commit, credentials=credentials)


def admit_declared_files(
    upload: Upload, definition: WorkflowDefinition, param_sets: Iterable[Mapping[str, Json] | None]
) -> Upload:
    """Return an upload that no longer stops at the files which the workflow's `inputs` name themselves."""
    if not (upload.credentials or upload.left_out):
        return upload
    declared = list_declared_files(definition, param_sets, upload.modules)
    provided = declared.union(upload.paths)
    left_out = {path: reason for path, reason in upload.left_out.items() if path not in provided}
    credentials = {path: suspicion for path, suspicion in upload.credentials.items() if path not in declared}
    return replace(upload, credentials=credentials, left_out=left_out)


def list_declared_files(
    definition: WorkflowDefinition, param_sets: Iterable[Mapping[str, Json] | None], modules: Mapping[str, bytes]
) -> set[str]:
    """Return the paths that a workflow's `inputs` name themselves, relative to its directory."""
    from warrener.packaging.call_sources import iter_call_texts
    from warrener.workflows.sources import list_declared_inputs

    paths = {path for params in param_sets for path in list_declared_inputs(definition, params)}
    paths.update(text for field, text in iter_call_texts(modules) if field == "inputs")
    return {normalize_path(path).removeprefix(f"{definition.directory}/") for path in paths}


def replace_directory(
    definition: WorkflowDefinition, param_sets: Iterable[Mapping[str, Json] | None], upload: Upload | None
) -> tuple[dict[str, Json], Upload | None]:
    """Return a definition that needs no directory, and the upload that takes its place. This reads the files.

    Args:
        definition: A workflow whose directory is on this host.
        param_sets: The parameters of its runs. None stands for runs whose parameters are not known yet.
        upload: The files that the workflow already has.

    Raises:
        InvalidWorkflowError: If the workflow uses its directory in a way that no upload can replace.
        InvalidRequestError: If a file cannot be read.
    """
    from warrener.workflows.planning.definition import WorkflowDefinition
    from warrener.workflows.sources import list_directory_uses
    from warrener.workflows.spec.directory import WORKFLOW_DIRECTORY_FIELDS

    directory = str(definition.directory)
    base = upload or Upload(Manifest())
    contents = dict(base.contents)
    needed = list_needed_sources(definition, param_sets, base.modules)
    sources = Manifest(_add_digests(_strip_git_configs(needed, contents)))
    credentials = {**base.credentials, **_find_credentials(needed, directory)}
    if not (sources or base.paths or definition.definition.get("publish") or list_directory_uses(definition)):
        return definition.definition, upload
    source = base.source or ("--dir" if base.paths else "")
    upload = replace(base, manifest=Manifest([*sources, *base.manifest]), source=source, directory=directory)
    upload = replace(upload, contents=contents, credentials=credentials)
    fields = update_fields(definition.definition, dict.fromkeys(WORKFLOW_DIRECTORY_FIELDS) | {"code": upload.code})
    fields["directory"] = None  # A linked run would otherwise get that of the earlier run.
    problems = [
        f"{'.'.join(map(str, use.path))}: {use.subject}"
        for use in list_directory_uses(WorkflowDefinition.parse(fields))
    ]
    publish = fields.get("publish")
    to = str(publish.get("to", "results")) if isinstance(publish, dict) else "results"
    problems += (
        [f"publish: {to} is outside the workflow's directory"] if ".." in to.split("/") and not is_url(to) else []
    )
    if problems:
        raise InvalidWorkflowError([f"{problem}, {_explain(directory)}" for problem in problems])
    return fields, upload


def list_needed_sources(
    definition: WorkflowDefinition,
    param_sets: Iterable[Mapping[str, Json] | None],
    modules: Mapping[str, bytes] | None = None,
) -> list[Entry]:
    """Return the files and directories to upload for a workflow, without digests. See `replace_directory`.

    `modules` has the code of a Python workflow.
    """
    from warrener.packaging.call_sources import list_call_sources
    from warrener.workflows.planning.definition import WorkflowDefinition
    from warrener.workflows.sources import list_sources

    # With this `code`, parameters that name files in the directory are relative, as they will be on the workers.
    directory = str(definition.directory)
    param_sets = [*param_sets]
    found = dict[str, Entry]()
    code = {**(definition.definition.get("code") or {}), "digest": "0" * 64, "directory": directory}
    relative = WorkflowDefinition.parse(update_fields(definition.definition, {"code": code}))
    # The arguments of a single run may be functions. A deployment has no use for the files of other workflows.
    drivers = (task.spec["function"] for task in definition.task_templates if task.policy.is_workflow_function)
    entry_point = next(drivers, "") if None in param_sets else ""
    try:
        entries = {entry for params in param_sets for entry in list_sources(relative, params)}
        entries.update(list_call_sources(modules or {}, directory, entry_point))
    except OSError as error:
        raise InvalidRequestError(f"a file of the workflow cannot be uploaded: {error}") from error
    for entry in sorted(entries):
        path = normalize_path(entry.path)
        if (entry.kind == "link" and entry.source) or path in ("", "."):
            continue  # The link is to a virtual environment, which is of no use elsewhere.
        if not is_inner_path(path):
            advice = "use a path inside it without `..`, which may be a symbolic link"
            raise InvalidWorkflowError([f"a task reads {path}, but the workers cannot read {directory}; {advice}"])
        found[path] = entry._replace(path=path, mtime_ns=entry.mtime_ns if entry.kind == "file" else _FIXED_MTIME_NS)
    own = {*filter(_is_own_file, found)}
    ignored = {path for path in _find_credentials(found.values(), directory) if is_ignored(Path(directory), path)}
    if own or ignored:
        declared = list_declared_files(definition, param_sets, modules or {})
        ignored -= declared
        for path in sorted(filter(_is_own_file, declared)):
            problem = f"a task reads {path}, but Warrener's own files are never uploaded; copy it to another name"
            raise InvalidWorkflowError([problem])
    return [entry for path, entry in found.items() if path not in ignored and path not in own]


def _is_own_file(path: str) -> bool:
    return any(part in OWN_FILES for part in path.split("/"))


def _find_credentials(sources: Iterable[Entry], directory: str) -> dict[str, Suspicion]:
    finder = CredentialFinder(Path(directory))
    files = (entry for entry in sources if entry.kind == "file")
    found = {entry.path: finder.examine(entry.path, Path(directory, entry.source or entry.path)) for entry in files}
    return {path: suspicion for path, suspicion in found.items() if suspicion}


def _strip_git_configs(entries: Iterable[Entry], contents: dict[str, bytes]) -> Iterator[Entry]:
    """Yield sources, with Git's settings replaced by copies without credentials, which are added to `contents`."""
    for entry in entries:
        original = Path(entry.source).read_bytes() if entry.kind == "file" and is_git_config(entry.path) else b""
        if (content := strip_git_credentials(original)) == original:
            yield entry
        else:
            digest = hashlib.sha256(content).hexdigest()
            contents[digest] = content
            yield entry._replace(size_bytes=len(content), digest=digest, source="")


def find_changed_source(needed: Iterable[Entry], uploaded: Manifest, directory: Path) -> str | None:
    """Return the path of a file that is needed but not in an upload, or that has changed in the directory since."""
    for entry in drop_volatile(needed):
        if entry.path not in uploaded.entries:
            return entry.path
    for entry in (e for e in drop_volatile(uploaded) if e.digest and not is_selected(e.path, FUNCTIONS_DIR)):
        if is_selected(entry.path, PARAM_FILES_DIR):
            continue  # It has come from a browser.
        path = directory / entry.path
        if not path.is_file():
            return entry.path
        current = Entry(entry.path, "file", path.stat().st_mode & 0o777, source=str(path.resolve()))
        # An upload of version 0.3 has Git's settings as they were.
        if entry.identity not in {one.identity for one in _add_digests([current, *_strip_git_configs([current], {})])}:
            return entry.path
    return None


def update_fields(definition: Mapping[str, Json], shared: Mapping[str, Json]) -> dict[str, Json]:
    """Return a definition with other values for some of its top-level fields. None removes a field."""
    kept = {name: value for name, value in definition.items() if name not in shared}
    return kept | {name: value for name, value in shared.items() if value is not None}


def _explain(directory: str) -> str:
    return f"but the workers cannot read {directory}; change that, or move the workflow to a directory that they share"


def _add_digests(entries: Iterable[Entry]) -> list[Entry]:
    from warrener.files.local_access import LocalAccess
    from warrener.workflows.job_inputs import SourceReader

    reader = SourceReader(LocalAccess(trusts_workflows=True), get_digest_cache())
    try:
        return [reader.add_digest(entry) for entry in entries]
    except (OSError, TaskFailedError) as error:
        raise InvalidRequestError(f"a file of the workflow cannot be uploaded: {error}") from error


def _add_directories(files: Sequence[Entry]) -> list[Entry]:
    parents = {parent for file in files for parent in iter_parents(file.path)}
    return [*(Entry(path, "directory", 0o755, _FIXED_MTIME_NS) for path in parents), *files]
