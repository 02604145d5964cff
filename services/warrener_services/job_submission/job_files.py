"""Gives jobs their inputs and stores their outputs, with the same steps on every target.

1. `InputResolver` selects the inputs from the manifests of the upstream tasks and from the workflow's directory.
2. The job's host fills a directory from its store. Contents that it lacks are sent there first.
3. After the job, the host moves the outputs into its store, and their manifest goes to the run's home store.

The first step alone answers the scheduler's queries for the result cache.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import time
from collections import defaultdict, deque
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path, PurePath
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

from cachetools import LRUCache
from pydantic import TypeAdapter, ValidationError

from warrener.core.backoff import Backoff
from warrener.core.errors import DiskFullError, FailureCause, TaskFailedError
from warrener.core.ids import AttemptRef
from warrener.core.json_utils import Json
from warrener.core.shell_and_paths import normalize_path
from warrener.core.task_kinds import MAX_OUTPUT_BYTES
from warrener.core.trace_ids import TRACEPARENT_VARIABLE
from warrener.files.base import JobHost, MissingContentError, UploadedFiles, WaitReporter
from warrener.files.delivery import STATE_DIR_NAME, has_deliveries, open_delivery
from warrener.files.directory_store import DigestMismatchError, DirectoryStore, can_clone
from warrener.files.local_access import LocalAccess
from warrener.files.manifest import (
    EMPTY_DIGEST,
    NO_TASK,
    PARAM_FILES_DIR,
    Entry,
    FileView,
    Manifest,
    PathPatterns,
    describe_file_change,
    drop_volatile,
    is_inner_path,
    iter_parents,
    iter_stems,
    overlay,
)
from warrener.files.run_files import RunFiles, SiteFiles, build_view
from warrener.files.uploads import place_files
from warrener.files.workspace import FailedOutputs, WorkspacePlan, format_names, get_job_dir, iter_project_files
from warrener.fs.project_roots import current_project
from warrener.fs.threads import run_in_thread
from warrener.messages.dispatches import Dispatch, RunSite
from warrener.messages.files import (
    MAX_FOUND_LENGTH,
    MAX_KEY_FILE_NAME_CHARS,
    MAX_KEY_FILES,
    MAX_MISSING_TASKS,
    InputDigests,
    InputQuery,
    Layer,
    TaskFiles,
)
from warrener.messages.run_files import RunFileRequest, RunFileResponse
from warrener.sdk.encoding import TAG, VALUE, iter_references
from warrener.sdk.journal import Writes
from warrener.targets.base import DISK_FULL_ADVICE, DISK_FULL_PATTERN, ContainerMount
from warrener.targets.host_checks import INHERITED_ENV_VARS
from warrener.targets.shell_setup import wrap_with_setup
from warrener.worker.executor import AssignedAttempt
from warrener.workflows.item_sources import (
    list_remote_glob_items,
    read_page,
    validate_item_name,
)
from warrener.workflows.job_inputs import InputResolver, JobInputs, SourceReader, match_source_paths
from warrener.workflows.planning.map_items import ListingSpec
from warrener.workflows.source_digests import hash_sources, list_sources
from warrener.workflows.source_versions import SourceVersions
from warrener.workflows.spec.task_kinds import UNRENDERED_CONTEXT, JobSpec
from warrener_services.job_submission.changed_inputs import ChangeFinder
from warrener_services.job_submission.job_builder import apply_default_image
from warrener_services.job_submission.project_writes import ProjectWrites
from warrener_services.job_submission.url_inputs import UrlInputFetcher

if TYPE_CHECKING:
    from warrener.targets.sandbox import Sandbox

T = TypeVar("T")
_MAX_FILL_ROUNDS = 4
"""How often a directory is filled, in case contents vanish or sources change before the job has its copies."""
_MAX_DISK_FULL_BACKOFF_S = 60.0
_MAX_BATCH_S = 2.0
"""After this time, the answers to a batch of queries are reported, so that their jobs need not wait for the others."""
_MAX_SELECTION_S = 0.05
"""How long a thread works ahead on a batch. What no longer fits into the report is wasted."""
_MAX_CACHED_RUNS = 64
_MAX_NAMES_BYTES = 8_000
_MAX_PROBLEM_LENGTH = 500
_CONTEXT = TypeAdapter(tuple[str, str, list[str]])
_TASK_FILES = TypeAdapter(TaskFiles)
_PRIVATE_PATH_PATTERN = re.compile(r"/work/(\w{16}-\d+-\d+)/files\b/?(?:\.job/)*([^\s:'\"‘’]{0,200})")
"""Matches a path in the private directory of an attempt, on any host."""
_VARIABLE_PATTERN = re.compile(r"\$\{?(\w+)")
_ABSENT_PATH_PATTERN = re.compile(
    r"""(?<![^\s'])(/[^\s:']+)'?: No such file|No such file or directory: ['"](/.*)['"]"""
)


class _Selected(NamedTuple):
    """What a job gets from its upstream tasks and from the workflow's directory."""

    spec: JobSpec
    inputs: JobInputs
    upstream: FileView
    project_dir: Path | None
    project_outputs: str | None
    program_names: set[str]
    fix_versions: Callable[..., list[Entry]] | None
    copied_bytes: int


class _Resolved(NamedTuple):
    """The inputs of a job, with the absolute ones among the `entries`, and the parts of its cache key."""

    selected: _Selected
    entries: Sequence[Entry]
    parts: dict[str, str]
    digest: str

    def to_answer(self, n: int, digest: str | None = None) -> InputDigests:
        digest = self.digest if digest is None else digest
        return InputDigests(
            n=n,
            digest=digest,
            parts=_group(self.parts),
            project_outputs=self.selected.project_outputs,
            copied_bytes=self.selected.copied_bytes,
            missing=[],
        )


class _Batch:
    """What the jobs of one attempt share, so that a script or a program is examined only once."""

    def __init__(self, dispatch: Dispatch, files: RunFiles, reader: SourceReader, env: Mapping[str, str]) -> None:
        self.dispatch = dispatch
        self.files = files
        self.reader = reader
        self.env = env
        self.manifests: dict[str, Manifest] = {}
        self.writes: dict[str, Writes] = {}
        """The journals that have been read, by the first run of their chains."""
        self.uploads: dict[str | None, UploadedFiles | Exception | None] = {}
        self.versions: SourceVersions | None = None
        """The versions of the run's sources, unless there is no run yet."""
        self.program_names: set[str] = set()
        """The possible programs of the jobs that have been selected. The host is asked about them together."""
        self._programs: dict[tuple[str, ...], dict[str, str]] = {}

    async def load(self, layers: Iterable[Layer], uploads: Iterable[object]) -> None:
        """Get what `JobFiles._select` needs from the stores. A failed upload affects only the jobs that use it."""
        self.manifests |= await self.files.load_manifests({layer.manifest for layer in layers})
        for digest in {digest for digest in uploads if isinstance(digest, str)} - self.uploads.keys():
            try:
                upload = self.uploads[digest] = await self.files.load_upload(digest)
                await self.files.fetch(upload.manifest.select(PARAM_FILES_DIR) if upload else ())
            except (OSError, TaskFailedError) as error:
                self.uploads[digest] = error

    async def hash_programs(
        self, host: JobHost, spec: JobSpec, names: set[str], sandbox: Sandbox | None
    ) -> dict[str, str]:
        """Return the digests of the programs that a job's commands name, and that its host has."""
        path = spec.env.get("PATH") or self.env.get("PATH", "")
        setup = wrap_with_setup((), spec.setup.init, spec.setup.modules) if spec.setup else ()
        known = self._programs.setdefault((path, *setup), {})
        if not known.keys() >= names:
            new = sorted(self.program_names.difference(known))
            if setup and sandbox is not None:  # The job's PATH decides which programs the setup runs.
                setup = await run_in_thread(sandbox.wrap, setup, PATH=path)
            known |= dict.fromkeys(new, "") | await host.hash_programs(new, path, setup)
        return {f"the program {name}": known[name] for name in names if known[name]}


class _CopyMeter:
    """Measures the copies for the jobs of one host. Another host is assumed to have no clones. See `copy_notes`."""

    def __init__(self, host: JobHost) -> None:
        self._host = host
        self._clones_by_device: dict[int, bool] = {}

    def measure(self, spec: JobSpec, inputs: Iterable[Entry], store: DirectoryStore) -> int:
        """Return the bytes that a job with a private directory gets as copies, not as clones or links. This blocks."""
        outputs = PathPatterns(spec.outputs)
        by_origin = defaultdict[str, list[Entry]](list)
        for entry in inputs:
            is_linked = spec.input_mode == "symlink" and entry.path not in outputs
            if entry.kind == "file" and not entry.path.startswith("/") and not is_linked:
                by_origin[entry.source.rpartition("/")[0]].append(entry)
        copied = (files for files in by_origin.values() if not self._is_cloned(files[0], store))
        return sum(entry.size_bytes for files in copied for entry in files)

    def _is_cloned(self, entry: Entry, store: DirectoryStore) -> bool:
        if not self._host.is_local:
            return False
        with suppress(OSError):
            path = entry.source or store.locate(entry.key)
            device = os.stat(path).st_dev  # noqa: PTH116 - this is done for every job
            if device not in self._clones_by_device:
                root = self._host.site.root.absolute()  # A dry run does not create it.
                existing = next(directory for directory in (root, *root.parents) if directory.is_dir())
                self._clones_by_device[device] = can_clone(path, existing)
            return self._clones_by_device[device]
        return False


class JobFiles:
    """The files of one worker's jobs. The methods raise `TaskFailedError` for any problem with a job's files.

    Args:
        host: Where the jobs work.
        stores: The stores that the worker can reach.
        access: The files outside the site that jobs may use.
        url_inputs: Downloads the inputs that are URLs.
        default_image: The image of jobs without an environment, if the target runs every job in a container.
        sandbox: The sandbox of the jobs. With it, they cannot use the worker to reach files that they do not see.
    """

    def __init__(
        self, host: JobHost, stores: SiteFiles, access: LocalAccess,
        url_inputs: UrlInputFetcher, *, default_image: str = "", sandbox: Sandbox | None = None,
    ) -> None:  # fmt: skip
        self.host = host
        self.stores = stores
        self.access = access
        self.sandbox = sandbox
        self.writes = ProjectWrites(stores.site)
        self._copies = _CopyMeter(host)
        self._url_inputs = url_inputs
        self._default_image = default_image
        self._versions = LRUCache[str, SourceVersions](_MAX_CACHED_RUNS)

    def open(self, dispatch: Dispatch, report_wait: WaitReporter = lambda _: None) -> RunFiles:
        """Return the files of an attempt's run."""
        return self.stores.open(
            dispatch.project, report_wait, run_site=dispatch.run_site, upload_link=dispatch.code_address
        )

    def _open_versions(self, dispatch: Dispatch) -> SourceVersions:
        if dispatch.run not in self._versions:
            self._versions[dispatch.run] = SourceVersions(self.stores.site.sources_dir / dispatch.run)
        return self._versions[dispatch.run]

    def get_project_dir(self, spec: JobSpec) -> Path | None:
        """Return the workflow's directory if a job works there, or None if it has a private directory. This blocks."""
        if not spec.prefers_project_dir:
            return None
        try:
            if self.host.is_local and self.sandbox is None:
                return self.access.resolve_workflow_directory(spec.directory, spec.directory_inode)
            problem = "it runs in a sandbox" if self.sandbox else f"its target {self.host.name} has its own file system"
        except TaskFailedError as error:
            problem = str(error)
        if spec.workdir is None:
            return None
        message = f"the task has `workdir: project`, but {problem}; or declare its files, and set `workdir: private`"
        raise TaskFailedError(FailureCause.REJECTED, message)

    def adapt_arguments(self, spec: JobSpec) -> JobSpec:
        """Return a job with relative paths in its function's arguments for what is sent to its host. This blocks."""
        if self.host.is_local or spec.function is None or spec.directory is None:
            return spec
        prefix = f"{spec.directory}/"

        def convert(node: Json) -> Json:
            if not isinstance(node, dict):
                return [*map(convert, node)] if isinstance(node, list) else node
            path = node.get(VALUE) if node.get(TAG) == "Path" else None
            if isinstance(path, str) and path.startswith(prefix) and ".." not in path.split("/"):
                return {**node, VALUE: path.removeprefix(prefix)} if os.path.lexists(path) else node
            return {key: convert(value) for key, value in node.items()}

        return spec.model_copy(update={"kwargs": convert(spec.kwargs)})

    def get_job_dir(self, dispatch: Dispatch, spec: JobSpec) -> Path:
        """Return a job's working directory on its host. This blocks."""
        return self.get_project_dir(spec) or get_job_dir(self.host.site, dispatch.ref, spec.inputs)

    async def answer(
        self, dispatch: Dispatch, queries: Sequence[InputQuery], env: Mapping[str, str], report_wait: WaitReporter
    ) -> list[Json]:
        """Return the `InputDigests` for the first few queries. `env` has the variables that the jobs would inherit."""
        batch = self._start_batch(dispatch, env, report_wait)
        answers = list[Json]()
        size_bytes = 2
        until_s = time.monotonic() + _MAX_BATCH_S
        with translate_os_errors("cannot read the lists of upstream outputs"):
            layers = (layer for query in queries for layer in query.layers)
            await batch.load(layers, (query.job.get("code") for query in filter(_is_new_job, queries)))
        ahead = deque[_Selected | Exception | None]()
        for position, query in enumerate(queries):
            ahead = ahead or await run_in_thread(self._select_some, batch, queries[position:])
            try:
                with translate_os_errors("cannot read the job's inputs"):
                    found = await self._answer(batch, query, _unwrap(ahead.popleft()), report_wait)
            except MissingContentError as error:
                found = InputDigests(n=query.n, missing=error.tasks[:MAX_MISSING_TASKS])
            except (TaskFailedError, ValidationError) as error:
                found = InputDigests(
                    n=query.n, problem=str(error)[:_MAX_PROBLEM_LENGTH], is_task_error=_is_task_error(error)
                )
            size_bytes += len(found.model_dump_json(exclude_defaults=True).encode()) + 1
            if size_bytes > MAX_OUTPUT_BYTES:
                break
            answers.append(found.model_dump(exclude_defaults=True))
            if time.monotonic() > until_s:
                break
        return answers

    async def examine(self, request: RunFileRequest, env: Mapping[str, str]) -> RunFileResponse:
        """Answer a gateway's queries as those of a scheduler, or another request of a dry run."""
        current_project.set(request.project)
        fields: dict[str, Any] = {"project": request.project, "code_address": request.code_address}
        fields["run_site"] = RunSite.model_construct(name=request.run_site) if request.run_site else None
        dispatch = Dispatch.model_construct(**fields)  # Only these fields are needed to find files.
        try:
            if request.listing is not None:
                page = await read_page(
                    ListingSpec(**request.listing), self.open(dispatch), request.layers, self.access,
                    get_object_store=self._url_inputs.get_transfer, site=self.stores.site,
                )  # fmt: skip
                return RunFileResponse(page=page.model_dump())
            if request.action == "deleted":
                return RunFileResponse(tasks=await self.open(dispatch).list_deleted(request.layers))
            return RunFileResponse(answers=await self.answer(dispatch, request.queries, env, lambda _: None))
        except TaskFailedError as error:
            return RunFileResponse(error=str(error), is_unreachable=not _is_task_error(error))

    def _start_batch(self, dispatch: Dispatch, env: Mapping[str, str], report_wait: WaitReporter) -> _Batch:
        files = self.open(dispatch, report_wait)
        batch = _Batch(dispatch, files, SourceReader(self.access, files.local.digests), env)
        batch.versions = self._open_versions(dispatch) if "run" in dispatch.model_fields_set else None
        return batch

    def _select_some(self, batch: _Batch, queries: Sequence[InputQuery]) -> deque[_Selected | Exception | None]:
        """Return the result or the error of `_select` for the first few queries. This blocks."""
        found = deque[_Selected | Exception | None]()
        until_s = time.monotonic() + _MAX_SELECTION_S
        for query in queries:
            try:
                is_new = _is_new_job(query) and not query.is_size_only
                found.append(self._select(batch, JobSpec.model_validate(query.job), query) if is_new else None)
            except (OSError, TaskFailedError, ValidationError) as error:
                found.append(error)
            if time.monotonic() > until_s:
                break
        return found

    async def _answer(
        self, batch: _Batch, query: InputQuery, selected: _Selected | None, report_wait: WaitReporter
    ) -> InputDigests:
        if query.is_size_only:
            return InputDigests(n=query.n, copied_bytes=await run_in_thread(self._measure_copies, batch, query))
        if selected is not None:
            now = await self._resolve(batch, selected, report_wait)
            if query.time_s is None or query.recorded is None:
                return now.to_answer(query.n)
            change = await self._find_change(batch, query, query.time_s, now)
            is_hidden = change and now.digest == query.recorded.input_digest  # The file is not an input.
            digest = _hash(change) if is_hidden else now.digest if change else query.recorded.input_digest
            outputs = await self._discount_own_changes(batch, query, selected)
            fields = {"change": change[:_MAX_PROBLEM_LENGTH], "project_outputs": outputs}
            return now.to_answer(query.n, digest).model_copy(update=fields)
        assert query.time_s is not None
        try:
            change = await self._find_change(batch, query, query.time_s)
        except TaskFailedError as error:  # A source is missing or no longer allowed, so a new run would fail too.
            if error.cause not in (FailureCause.ERROR, FailureCause.REJECTED):
                raise
            change = str(error)
        return InputDigests(n=query.n, change=change[:_MAX_PROBLEM_LENGTH])

    def _measure_copies(self, batch: _Batch, query: InputQuery) -> int:
        """Return the bytes that a job would get copied of those inputs that exist already. This blocks."""
        spec = JobSpec.model_validate(query.job, context=UNRENDERED_CONTEXT)
        if self.get_project_dir(spec) is not None:
            return 0
        upstream = build_view(query.layers, batch.manifests)
        upload = _unwrap(batch.uploads.get(spec.code))
        inputs = InputResolver(spec, upstream, SourceReader(self.access, None), upload).resolve(missing_ok=True)
        return self._copies.measure(spec, inputs.entries, batch.files.local)

    async def _discount_own_changes(self, batch: _Batch, query: InputQuery, selected: _Selected) -> str | None:
        """Return the `project_outputs` of a finished job, as if the later jobs of its chain had not written there."""
        recorded = query.recorded
        assert recorded is not None
        if selected.project_dir is None or recorded.matches_project(selected.project_outputs):
            return selected.project_outputs
        writes = await self._load_writes(batch, query)
        is_intact = await run_in_thread(
            self.writes.has_only_own_changes, selected.spec, selected.project_dir, writes, query.time_s or 0.0
        )
        return (recorded.left or recorded.output_digest) if is_intact else selected.project_outputs

    async def _load_writes(self, batch: _Batch, query: InputQuery) -> Writes:
        if query.chain is None:
            return Writes({})
        if query.chain not in batch.writes:
            writes = await run_in_thread(self.writes.open_journal(query.chain).load)
            batch.writes[query.chain] = writes.without_results_of(batch.dispatch.run) if query.is_linked else writes
        return batch.writes[query.chain]

    async def _find_change(self, batch: _Batch, query: InputQuery, time_s: float, now: _Resolved | None = None) -> str:
        """Say how the inputs of a task have changed, if so. Without `now`, it gets the same upstream outputs."""
        recorded = query.recorded
        if recorded is not None and (sources := list_sources(query.job)):
            list_remote = partial(list_remote_glob_items, site=self.stores.site, wait_for_host=False)
            digest = await hash_sources(query.job, batch.reader, self._url_inputs.get_transfer, list_remote)
            is_glob = "pattern" in query.job.get("source", ())
            subject = f"the list of the files that match {sources[0]}" if is_glob else " or ".join(sources)
            return "" if digest == recorded.input_digest else f"{subject} changed"
        spec = JobSpec.model_validate(query.job)
        is_in_project = await run_in_thread(self.get_project_dir, spec) is not None
        writes = await self._load_writes(batch, query)
        changes = ChangeFinder(spec, time_s, writes, is_in_project=is_in_project, is_local=self.host.is_local)
        if recorded is None:
            upload = None if is_in_project else await batch.files.load_upload(spec.code)
            return await run_in_thread(changes.find_newer_source, self.access, upload)
        manifests = await batch.files.load_manifests([recorded.inputs] if recorded.inputs else [], are_inputs=True)
        if recorded.inputs and not manifests:
            return "" if now and now.digest == recorded.input_digest else "the list of its inputs is no longer stored"
        entries = [*manifests.get(recorded.inputs, ())]
        read = [entry for entry in entries if entry.is_observed]
        if read and (change := await run_in_thread(changes.find_edited_read, read, batch.reader)):
            return change
        before = changes.by_name(entry for entry in entries if not entry.is_observed)
        upstream = Manifest(entry._replace(path=name) for name, entry in before.items() if entry.task != NO_TASK)
        if now is None:
            await batch.load((), [spec.code])
            selected = await run_in_thread(self._select, batch, spec, query, upstream)
            now = await self._resolve(batch, selected, lambda _: None)
        old, new = await run_in_thread(changes.compare, before, changes.by_name(now.entries), now.parts)
        if _hash(sorted(new.items())) == recorded.input_digest:
            return ""
        return describe_file_change(old, new) or "a program, a variable or an object that it uses changed"

    def _select(
        self, batch: _Batch, spec: JobSpec, job: InputQuery | Dispatch, given: Manifest | None = None
    ) -> _Selected:
        """Select the inputs of a job. `given` has the upstream outputs that it got, if it has run. This blocks."""
        spec = self.adapt_arguments(spec)
        upstream = build_view(job.layers, batch.manifests)
        upload = _unwrap(batch.uploads.get(spec.code))
        direct = {layer.task for layer in job.layers if layer.is_direct}
        earlier: list[Entry] = []
        if given is not None:
            upstream = FileView([(NO_TASK, given)])
            direct = {entry.task for entry in given}
            earlier = [*given]
        elif not spec.inputs:  # The entries of a merged map have the numbers of its items.
            manifests = (batch.manifests[layer.manifest] for layer in job.layers if layer.is_direct)
            direct |= {entry.task for found in manifests for entry in found.entries.values() if entry.tag}
        project_dir = self.get_project_dir(spec)
        if project_dir and upload and (param_files := [e for e in upload.manifest.select(PARAM_FILES_DIR) if e.digest]):
            place_files(param_files, project_dir, batch.files.local)
        resolver = InputResolver(spec, upstream, batch.reader, None if project_dir else upload)
        inputs = resolver.resolve(is_private=project_dir is None, direct=direct, earlier=earlier, is_fast=job.is_fast)
        fix_versions = None
        if batch.versions is not None and given is None:
            is_private = project_dir is None
            journal = self.writes.open_journal(batch.dispatch.chain_id)
            patterns = [*spec.inputs, *(entry.path for entry in inputs.entries if is_private and entry.task != NO_TASK)]
            written = [entry for pattern in {*patterns} for entry in upstream.select(pattern) if entry.is_in_project]
            batch.versions.check_outputs(written, inputs.entries, journal, Path(spec.directory or "/"))
            fix_versions = partial(batch.versions.fix, job.n, spec, batch.files.local, is_private=is_private)
            inputs = inputs._replace(entries=fix_versions(inputs.entries, inputs.code))
        outputs = _hash_project_outputs(project_dir, spec, batch) if project_dir and spec.outputs else None
        if project_dir and spec.function:
            outputs = self.writes.digest_left(spec, outputs or "") or outputs
        names = {word.text for word in inputs.words if not word.is_fragment and "/" not in word.text}
        batch.program_names |= names
        is_measured = project_dir is None and isinstance(job, InputQuery)
        copied_bytes = self._copies.measure(spec, inputs.entries, batch.files.local) if is_measured else 0
        return _Selected(spec, inputs, upstream, project_dir, outputs, names, fix_versions, copied_bytes)

    async def _resolve(self, batch: _Batch, selected: _Selected, report_wait: WaitReporter) -> _Resolved:
        """Add what only the job's host and the object stores know about its inputs."""
        spec = selected.spec
        inputs = selected.inputs
        parts = await self._list_other_parts(batch, spec, selected.program_names)
        if not self.host.is_local and (local := [entry.path for entry in inputs.entries if entry.path[0] == "/"]):
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"the job uses {local[0]}, but its target {self.host.name} gets the files of the workflow's directory "
                "only by their relative paths; use such a path, or give the task `target: local`",
            )
        if inputs.absolute.declared or inputs.absolute.named:
            try:
                found = await self.host.inspect(batch.dispatch.project, inputs.absolute)
            except TaskFailedError as error:
                absent = [name for name in inputs.absolute.declared if f" {name} does not exist" in str(error)]
                if hint := await run_in_thread(self._explain_absence, absent):
                    raise TaskFailedError(error.cause, f"the job's input {hint}") from None
                raise
            if selected.fix_versions is not None and inputs.absolute.declared:
                await run_in_thread(selected.fix_versions, found, ())
            inputs = inputs._replace(entries=[*inputs.entries, *found])
        relevant = drop_volatile(inputs.entries)
        parts |= {entry.path.removeprefix(f"{spec.directory}/"): entry.identity for entry in relevant}
        parts |= await self._url_inputs.list_versions(spec, report_wait)
        return _Resolved(selected, inputs.entries, parts, _hash(sorted(parts.items())))

    def _explain_absence(self, paths: Sequence[str]) -> str:
        """Return a hint if one of the absolute paths that a remote host lacks exists on this one. This blocks."""
        for path in () if self.host.is_local else paths:
            with suppress(TaskFailedError, OSError, ValueError):
                if self.access.resolve(path).exists():
                    return (
                        f"{path} exists only on the worker's host, and not on {self.host.name}; to send it there, list "
                        "it in inputs with a path relative to the workflow's directory"
                    )
        return ""

    async def _list_other_parts(self, batch: _Batch, spec: JobSpec, names: set[str]) -> dict[str, str]:
        """Return the inherited variables that a job's commands expand, and the software that no task has built."""
        text = " ".join([word for command in (spec, spec.before, spec.after) if command for word in command.argv])
        used = batch.env.keys() & _VARIABLE_PATTERN.findall(text)
        used.difference_update(spec.env, spec.secrets, INHERITED_ENV_VARS, [TRACEPARENT_VARIABLE])
        parts = {f"${name}": batch.env[name] for name in used}
        if spec.environment is None and self._default_image:
            parts["the target's image"] = self._default_image
        elif not spec.is_in_container and spec.function is None:
            parts |= await batch.hash_programs(self.host, spec, names, self.sandbox)
        return parts

    async def stage(
        self, assignment: AssignedAttempt, spec: JobSpec, env: Mapping[str, str], report_wait: WaitReporter,
        support: Sequence[Entry] = (),
    ) -> list[ContainerMount]:  # fmt: skip
        """Give a job its inputs and `support`, and return the mounts that it needs if it runs in a container.

        Raises:
            MissingContentError: If outputs of upstream tasks are in no store.
        """
        dispatch = assignment.dispatch

        async def fill() -> list[ContainerMount]:
            batch = self._start_batch(dispatch, env, report_wait)
            await batch.load(dispatch.layers, [spec.code])
            resolved = await self._resolve(batch, await run_in_thread(self._select, batch, spec, dispatch), report_wait)
            return await self._fill(assignment, spec, resolved, batch.files, support, report_wait)

        with translate_os_errors("cannot stage the job's inputs"):
            for _ in range(_MAX_FILL_ROUNDS - 1):
                with suppress(DigestMismatchError):
                    return await _wait_for_disk_space(report_wait, fill)
            return await _wait_for_disk_space(report_wait, fill)

    async def _fill(  # noqa: PLR0917 - the job and its files
        self, assignment: AssignedAttempt, spec: JobSpec, resolved: _Resolved, files: RunFiles,
        support: Sequence[Entry], report_wait: WaitReporter,
    ) -> list[ContainerMount]:  # fmt: skip
        dispatch = assignment.dispatch
        warnings = list[str]()
        spec = apply_default_image(spec, self._default_image)
        selected = resolved.selected
        entries = [*resolved.entries, *await self._url_inputs.download(spec, files.local, report_wait, assignment)]
        if ignored := selected.inputs.ignored:
            warnings.append(
                f"ignored {format_names(ignored)} in the workflow's directory, where only tasks should write"
            )
        forms = PathPatterns(form for form in spec.upstream_outputs if "/" in form.partition("*")[0])
        if taken := [entry.path for entry in entries if entry.task == NO_TASK and entry.path in forms]:
            warnings.append(f"took {format_names(taken)} from the workflow's directory, because no task has written it")
        if conflicts := selected.inputs.conflicts:
            note = f"note: left out {format_names(conflicts)}, which several upstream tasks have written independently"
            assignment.log("stderr", f"{note}\n")
        if selected.project_dir is not None:
            warnings += await _prepare_project(assignment, selected.project_dir, selected, entries, files)
        assignment.warning = "; ".join(warnings)
        if not self.host.is_local:  # A virtual environment of this host is of no use there.
            entries = [entry for entry in entries if entry.kind != "link" or not entry.source]
        manifest = await files.save(Manifest(entries), is_durable=False) if entries else ""
        plan = WorkspacePlan(
            inputs=entries,
            outputs=spec.outputs,
            temporary=spec.temporary,
            optional=spec.optional,
            # A confined job must not change a staging root.
            input_mode="copy" if dispatch.is_confined else spec.input_mode,
            project_dir=str(selected.project_dir or ""),
            inline_files=[*spec.files],
            support=support,
            writable=[]
            if spec.outputs
            else [normalize_path(w.text) for w in selected.inputs.words if w.use in ("redirect", "append")],
            context=json.dumps([manifest, resolved.digest, warnings]),
        )
        for _ in range(_MAX_FILL_ROUNDS):
            if not (keys := await self.host.fill(dispatch.ref, dispatch.project, plan)):
                mounts = self._list_mounts(dispatch, spec, entries, selected.project_dir)
                if selected.project_dir is not None and (entries or spec.outputs) and not spec.is_driver:
                    await run_in_thread(self.writes.begin, dispatch, spec, selected.project_dir, entries)
                if selected.project_dir is not None:
                    await run_in_thread(self._open_versions(dispatch).begin_job, dispatch.n, spec)
                if selected.project_dir is not None and spec.is_in_container:
                    mounts += await run_in_thread(self._hide_own_directories, selected.project_dir)
                return mounts
            missing = [entry for entry in (*entries, *support) if entry.key in keys and entry.path[0] != "/"]
            await files.send(missing, self.host.get_store(dispatch.project))
        raise OSError(f"{missing[0].path} keeps disappearing from the store on {self.host.name}")

    def _hide_own_directories(self, project_dir: Path) -> list[ContainerMount]:
        """Return empty mounts over Warrener's state in the workflow's directory, which includes keys and secrets."""
        own = {project_dir / STATE_DIR_NAME, *self.access.forbidden}
        inside = {path for path in own if project_dir in path.parents and path.is_dir()}
        return [ContainerMount(str(path), "", is_writable=True) for path in inside if inside.isdisjoint(path.parents)]

    def _list_mounts(
        self, dispatch: Dispatch, spec: JobSpec, entries: Sequence[Entry], project_dir: Path | None
    ) -> list[ContainerMount]:
        """Return the mounts for the inputs that are outside a job's directory.

        An undeclared path outside the workflow's directory, such as `/etc/os-release`, means the image's file.
        """
        if not spec.is_in_container:
            return []
        declared = PathPatterns(spec.inputs)
        mounts = dict[str, ContainerMount]()
        for entry in entries:
            path = Path(os.path.normpath(Path(project_dir or "/", entry.path)))
            is_declared = any(name in declared for name in (entry.path, *iter_stems(entry.path)))
            if project_dir is not None and path.is_relative_to(project_dir):
                if entry.source and not Path(entry.source).is_relative_to(project_dir):  # A symlink leads there.
                    mounts[entry.source] = ContainerMount(entry.source, entry.source)
            elif project_dir is not None and entry.path.startswith("../"):
                mounts[str(path)] = ContainerMount(str(path), entry.source)
            elif entry.path.startswith("../"):
                root = str(get_job_dir(self.host.site, dispatch.ref, ()))
                mounts[root] = ContainerMount(root, root, is_writable=True)
            elif entry.path[0] == "/" and (is_declared or entry.path.startswith(f"{spec.directory}/")):
                parent = mounts.get(entry.path.rpartition("/")[0])
                if parent is None or (entry.source and entry.source.rpartition("/")[0] != parent.source):
                    mounts[entry.path] = ContainerMount(entry.path, entry.source)
            elif entry.path[0] != "/" and entry.kind == "file" and spec.input_mode == "symlink":
                source = (
                    entry.source
                    if self.host.is_local and entry.source
                    else str(self.host.site.get_store_dir(dispatch.project))
                )
                mounts[source] = ContainerMount(source, source)
        return [*mounts.values()]

    async def collect(
        self, assignment: AssignedAttempt, spec: JobSpec, report_wait: WaitReporter, written: Sequence[str] = ()
    ) -> list[str]:
        """Store the outputs of a successful job, set `assignment.files`, and return warnings for the user.

        `written` has the paths to which the job itself is known to have written in place.
        """
        dispatch = assignment.dispatch
        files = self.open(dispatch, report_wait)
        retry = partial(_wait_for_disk_space, report_wait)
        with translate_os_errors("cannot store the job's outputs"):
            collected = await retry(self.host.collect, dispatch.ref, dispatch.project)
            if changed := [path for path in collected.changed if path in PathPatterns(spec.inputs)]:
                message = (
                    f"the input {format_names(changed)} changed while the job ran; check it and run the task again"
                )
                raise TaskFailedError(FailureCause.REJECTED, message)
            if collected.changed and spec.function is None:  # A function may do what it does in plain Python.
                await run_in_thread(self._reject_edited_inputs, spec, collected.changed)
            entries = [entry._replace(task=NO_TASK) for entry in Manifest(collected.entries).validate()]
            if entries and not spec.outputs:
                upstream = await files.load(dispatch.layers)
                published = PathPatterns(spec.published)
                entries = await run_in_thread(lambda: [_add_base(entry, upstream, published) for entry in entries])
            entries = await retry(files.share, entries, self.host.get_store(dispatch.project))
            outputs = Manifest(entries)
            digest = await retry(files.save, outputs) if outputs else ""
        try:  # The context has been on the job's host, which is not trusted.
            inputs, input_digest, warnings = _CONTEXT.validate_json(collected.context)
            output_digest = outputs.content_digest if outputs else ""
            lines = "\n".join(written)
            assignment.files = _TASK_FILES.validate_python(
                (digest, output_digest, inputs, input_digest, lines, _list_found(outputs, spec))
            )
        except ValidationError:
            raise TaskFailedError(FailureCause.LOST, "the record of the job's inputs was damaged") from None
        if spec.temporary and any(entry.is_in_project for entry in entries):
            assignment.files = assignment.files._replace(left=_digest_lasting(outputs, spec))
        if collected.changed:
            project_dir = await run_in_thread(self.get_project_dir, spec)
            own = PathPatterns(str(Path(project_dir or "/", name)) for name in written)
            assignment.is_uncacheable |= any(path not in own for path in collected.changed)
        if collected.discarded:
            names = format_names(collected.discarded, collected.discarded_count)
            advice = "to keep a file, add it to outputs" if spec.outputs else "only files and links to them are kept"
            assignment.log("stderr", f"note: discarded {names}; {advice}\n")
        return warnings

    def _reject_edited_inputs(self, spec: JobSpec, changed: Sequence[str]) -> None:
        """Raise `TaskFailedError` if a declared input in the workflow's directory was edited in place. This blocks."""
        prefix = f"{self.get_project_dir(spec)}/"
        names = (path.removeprefix(prefix) for path in changed if path.startswith(prefix) and Path(path).exists())
        if edited := [name for name in names if name in PathPatterns(spec.inputs)]:
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"the input {format_names(edited)} was modified while the job ran; if the job updates it, list it in "
                "outputs as well; if jobs share it as a log or a database, remove it from inputs",
            )

    async def record_writes(self, dispatch: Dispatch, spec: JobSpec, directory: PurePath) -> dict[str, str]:
        """Record what a job that has ended in a directory has changed, if that is the project. See `Journal.close`."""
        if not self.host.is_local or directory == get_job_dir(self.host.site, dispatch.ref, spec.inputs):
            return {}
        with translate_os_errors("cannot record which files the job has written"):
            uses = await run_in_thread(self.writes.end, dispatch, spec, Path(directory))
            await run_in_thread(self._open_versions(dispatch).end_job, dispatch.n, uses)
        return uses

    async def record_left(self, assignment: AssignedAttempt, spec: JobSpec, uses: Mapping[str, str]) -> None:
        """Add the files that a cached function has left in the project to `assignment.files`."""
        assert assignment.files is not None
        batch = self._start_batch(assignment.dispatch, {}, assignment.report_wait)

        def record() -> str:
            directory = self.get_project_dir(spec)
            outputs = _hash_project_outputs(directory, spec, batch) if directory and spec.outputs else ""
            return self.writes.record_left(spec, uses, outputs) if directory else ""

        with translate_os_errors("cannot record which files the function has left"):
            assignment.files = assignment.files._replace(left=await run_in_thread(record) or assignment.files.left)

    async def keep_failed(self, assignment: AssignedAttempt, tails: Collection[str]) -> FailedOutputs:
        """Keep what a failed job has written, and tell `assignment` where. This raises no error."""
        failed = FailedOutputs()
        with suppress(OSError, TaskFailedError):
            failed = await self.host.keep_failed(assignment.ref, assignment.dispatch.project, tails)
        if failed.directory:
            assignment.partial_output_dir = Path(failed.directory)
            assignment.partial_output_host = failed.host or self.host.name
        return failed

    async def share_exception(self, assignment: AssignedAttempt, error: TaskFailedError, failed: FailedOutputs) -> None:
        """Set `assignment.files` to the stored values of a function's exception. Without them, it loses its value."""
        if not isinstance(error.exception, dict) or not any(iter_references(error.exception.get(VALUE))):
            return
        files = self.open(assignment.dispatch, assignment.report_wait)
        with suppress(OSError, TaskFailedError):
            entries = [entry._replace(task=NO_TASK) for entry in Manifest(failed.values).validate()]
            if values := Manifest(await files.share(entries, self.host.get_store(assignment.dispatch.project))):
                assignment.files = TaskFiles(await files.save(values))
                return
        del error.exception[VALUE]

    async def explain_failure(self, dispatch: Dispatch, spec: JobSpec, error_text: str) -> str:
        """Return a hint if a job's error output points to a problem with its files, or else nothing."""
        if not self.host.is_local and (full := DISK_FULL_PATTERN.search(error_text)):
            return f"the job reported '{full[0]}'; its files are in {self.host.site.root}: {DISK_FULL_ADVICE}"
        upstream = FileView()
        upload = None
        with suppress(OSError, TaskFailedError):
            files = self.open(dispatch)
            upstream = await files.load(dispatch.layers)
            upload = await files.load_upload(spec.code)

        def explain() -> str:
            absent = [before or after for before, after in _ABSENT_PATH_PATTERN.findall(error_text)]
            if hint := self._explain_absence(absent):
                return hint
            resolver = InputResolver(spec, upstream, SourceReader(self.access, None), upload)
            return "" if self.get_project_dir(spec) else resolver.explain_failure(error_text)

        with suppress(TaskFailedError):
            return await run_in_thread(explain) if error_text else ""
        return ""


def explain_earlier_directory(error_text: str, ref: AttemptRef) -> str:
    """Return a hint if the error output of an attempt has a path in the private directory of another, or nothing."""
    names = [name for attempt, name in _PRIVATE_PATH_PATTERN.findall(error_text) if attempt != ref.file_name]
    if not names:
        return ""
    return (
        f"the job used {f'the absolute path of {names[0]}' if names[0] else 'a path'} in the private directory of an "
        "earlier job, which is deleted when that job ends; make that job write relative paths, or give both tasks "
        "`workdir: project`"
    )


def _is_new_job(query: InputQuery) -> bool:
    """Return whether a query is about a job that has yet to run, and not only about changes since an earlier one."""
    return query.time_s is None or (query.is_linked and query.recorded is not None)


def _unwrap(result: T | Exception) -> T:
    if isinstance(result, Exception):
        raise result
    return result


def _is_task_error(error: Exception) -> bool:
    """Return whether an error is the fault of a job, and not of a store or a server."""
    return not isinstance(error, TaskFailedError) or error.cause in (FailureCause.ERROR, FailureCause.REJECTED)


async def _wait_for_disk_space(report_wait: WaitReporter, operation: Callable[..., Awaitable[T]], *args: object) -> T:
    """Repeat an operation while a disk is full."""
    backoff = None
    while True:
        try:
            return await operation(*args)
        except DiskFullError as error:
            backoff = backoff or Backoff(initial_s=1.0, max_s=_MAX_DISK_FULL_BACKOFF_S)
            report_wait(f"waiting for disk space: {error}; {DISK_FULL_ADVICE}")
            await backoff.wait()


def _list_found(outputs: Manifest, spec: JobSpec) -> str:
    """Return `TaskFiles.found`. Raise `TaskFailedError` if the paths could not be the inputs of other jobs."""
    others = {*spec.inputs, *spec.outputs} - {*spec.optional}  # These are not part of a split, even if they match it.
    paths = sorted({path for pattern in spec.optional for path in outputs.match(pattern)} - others)
    for path in paths:
        validate_item_name(path)
    text = "\n".join(paths)
    if len(json.dumps(text)) > MAX_FOUND_LENGTH:
        message = (
            f"the names of the {len(paths):,} files that match {spec.optional[0]} exceed {MAX_FOUND_LENGTH:,} bytes"
        )
        raise TaskFailedError(FailureCause.REJECTED, f"{message}; split the data into fewer files, or in two steps")
    return text


def _add_base(entry: Entry, upstream: FileView, published: PathPatterns) -> Entry:
    """Return an undeclared output with its `base`. Raise `TaskFailedError` if another version of it is published."""
    if entry.kind != "file" or entry.path.startswith(".values/"):
        return entry
    old = next((e for e in upstream.select(entry.path) if (e.path, e.kind) == (entry.path, "file")), None)
    if old and not old.base and not old.is_identical(entry) and entry.path in published:
        message = f"the job changed {entry.path}, but `publish` waits only for the tasks that declare it"
        raise TaskFailedError(FailureCause.REJECTED, f"{message}; list it in this task's outputs")
    return entry._replace(base=old.digest if old else EMPTY_DIGEST)


async def _prepare_project(
    assignment: AssignedAttempt, directory: Path, selected: _Selected, inputs: Sequence[Entry], files: RunFiles
) -> list[str]:
    """Prepare the workflow's directory for a job that works there, and return warnings for the user."""
    spec = selected.spec
    warnings = []
    if produced := [entry for entry in inputs if not entry.source and entry.path[0] != "/"]:
        await files.fetch(produced)
        warnings += await run_in_thread(_deliver, directory, files, inputs, spec, selected.upstream)
    if spec.outputs:
        warnings += await run_in_thread(_back_up_edited_results, directory, files, spec)
    if spec.inputs and (stale := await run_in_thread(_list_stale, directory, spec, inputs)):
        warnings.append(f"its inputs also match {format_names(stale)}, which no task of this run has written")
        assignment.is_uncacheable = True
    return warnings


def _deliver(directory: Path, files: RunFiles, inputs: Sequence[Entry], spec: JobSpec, upstream: FileView) -> list[str]:
    """Copy outputs of upstream tasks into the workflow's directory, and return a warning for each file in the way.

    What earlier deliveries have left in an output directory or pattern is removed, because the job would see it.
    """
    produced = PathPatterns(spec.produced)
    outputs = PathPatterns(spec.upstream_outputs)
    paths = {entry.path for entry in inputs}
    given = PathPatterns([*spec.inputs, *paths])

    def is_stale(path: str) -> bool:
        is_seen = spec.gets_upstream or path in given
        return path not in paths and (path in produced or (is_seen and upstream.is_left_over(path, outputs)))

    with open_delivery(directory, files.local) as delivery:
        entries = (entry for entry in inputs if not entry.source and entry.path[0] != "/")
        delivery.place(entries, is_stale=is_stale)
    return [
        f"moved your {name} to {path}, because a task has written that path" for name, path in delivery.backups.items()
    ]


def _list_stale(directory: Path, spec: JobSpec, inputs: Sequence[Entry]) -> list[str]:
    """Return what a job in the workflow's directory finds by the patterns in its inputs, apart from those inputs."""
    known = {name for entry in inputs for name in (entry.path, *iter_parents(entry.path))}
    outputs = PathPatterns(spec.outputs)
    patterns = (name for name in spec.inputs if "*" in name and is_inner_path(name))
    matches = (match for pattern in patterns for match in match_source_paths(directory, pattern))
    return sorted({match for match in matches if match not in known and match not in outputs})


def _back_up_edited_results(directory: Path, files: RunFiles, spec: JobSpec) -> list[str]:
    """Copy the outputs of a job that have been published in place and then edited, and return a warning for each."""
    if not has_deliveries(directory):
        return []
    with open_delivery(directory, files.local) as delivery:
        delivery.back_up_edited(name for name, _, _ in iter_project_files(directory, spec.outputs))
    return [f"saved your edited {name} as {path}" for name, path in delivery.backups.items()]


def _hash_project_outputs(directory: Path, spec: JobSpec, batch: _Batch) -> str:
    """Return the `_digest_lasting` that a job would report if it left its outputs in a directory as they are now."""
    entries = []
    for name, path, stats in iter_project_files(directory, spec.outputs):
        if path.is_symlink():
            entries.append(Entry(name, "link", target=str(path.readlink())))
        else:
            entry = Entry(
                name, "directory" if path.is_dir() else "file", stats.st_mode & 0o777 | 0o400, source=str(path)
            )
            entries.append(batch.reader.add_digest(entry))
    return _digest_lasting(overlay([entries]), spec)


def _digest_lasting(outputs: Manifest, spec: JobSpec) -> str:
    """Return the `content_digest` of those outputs of a job that are not temporary."""
    temporary = PathPatterns(spec.temporary)
    return Manifest(entry for entry in outputs if entry.path not in temporary).content_digest


def _group(parts: Mapping[str, str]) -> dict[str, str]:
    """Return a digest for each part if there are few enough, else for each directory, else for all together."""
    if _can_list(parts):
        return {name: _hash_part(name, value) for name, value in parts.items()}
    by_directory: dict[str, list[tuple[str, str]]] = defaultdict(list)
    for name, value in sorted(parts.items()):
        by_directory[f"a file in {name.rpartition('/')[0]}/" if "/" in name else name].append((name, value))
    combined = dict(
        (found[0][0], _hash_part(*found[0])) if len(found) == 1 else (label, _hash(found)[:8])
        for label, found in by_directory.items()
    )
    return combined if _can_list(combined) else {"an input file": _hash(sorted(parts.items()))[:8]}


def _can_list(names: Collection[str]) -> bool:
    if len(names) > MAX_KEY_FILES or max(map(len, names), default=0) > MAX_KEY_FILE_NAME_CHARS:
        return False
    text = "    ".join(names)
    return text.isprintable() and len(json.dumps(text)) <= _MAX_NAMES_BYTES


def _hash_part(name: str, value: str) -> str:
    return hashlib.sha256(f"{name}\0{value}".encode(errors="surrogatepass")).hexdigest()[:8]


def _hash(value: Json) -> str:
    return hashlib.sha256(json.dumps(value).encode()).hexdigest()[:32]


@contextmanager
def translate_os_errors(operation: str) -> Iterator[None]:
    """Turn an `OSError` into a `TaskFailedError` whose message starts with `operation`."""
    try:
        yield
    except OSError as error:
        raise TaskFailedError(FailureCause.ERROR, f"{operation}: {error}") from error
