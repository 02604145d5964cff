"""Finds out which inputs a job would get, for the result cache, for dry runs, and before the job is staged."""

from __future__ import annotations

import copy
import fnmatch
import glob
import hashlib
import json
import os
import posixpath
import re
import sys
import time
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

from pydantic import ValidationError

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.shared_lookups import share
from warrener.core.shell_and_paths import get_input_path, is_url
from warrener.core.system.host import get_host_name
from warrener.files.base import AbsoluteInputs, JobHost, MissingContentError, Program, UploadedFiles, WaitReporter
from warrener.files.directory_store import DirectoryStore, can_clone
from warrener.files.manifest import (
    NO_TASK,
    PARAM_FILES_DIR,
    Entry,
    FileView,
    Manifest,
    describe_file_change,
    drop_volatile,
    overlay,
)
from warrener.files.patterns import PathPatterns
from warrener.files.run_files import RunFiles, build_view
from warrener.files.uploads import place_files
from warrener.formats.json_utils import Json
from warrener.fs.project_roots import current_project
from warrener.fs.threads import run_in_thread
from warrener.messages.dispatches import Dispatch, RunSite
from warrener.messages.file_requests import (
    ChangeQuery,
    ComparingQuery,
    DigestQuery,
    InputQuery,
    JobQuery,
    LinkedQuery,
    StartQuery,
    TotalSizeQuery,
    TouchQuery,
    TraceQuery,
)
from warrener.messages.files import (
    MAX_KEY_FILE_NAME_CHARS,
    MAX_KEY_FILES,
    MAX_MISSING_TASKS,
    InputDigests,
    Layer,
    TouchRequest,
    hash_layers,
)
from warrener.messages.run_files import (
    AnswerQueries,
    DryRunAction,
    FindDeleted,
    ForecastPublishing,
    ListItems,
    RunFileRequest,
    RunFileResponse,
)
from warrener.model.package_changes import LISTED_PART, PACKAGES_PART, REVISION_PART
from warrener.model.task_kinds import MAX_OUTPUT_BYTES
from warrener.sdk.watching.write_log import Writes
from warrener.targets.shell_setup import wrap_with_setup
from warrener.worker.executor import AssignedAttempt
from warrener.worker.results import KnownInputsError
from warrener.workflows.future_inputs import add_planned_files
from warrener.workflows.item_sources import (
    list_remote_glob_items,
    read_page,
)
from warrener.workflows.job_inputs import InputResolver, JobInputs, SourceReader
from warrener.workflows.planning.map_items import ListingSpec
from warrener.workflows.source_digests import hash_sources, list_sources
from warrener.workflows.source_versions import SourceUse, SourceVersions, select_sources
from warrener.workflows.spec.base import UNRENDERED_CONTEXT
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.errors import translate_os_errors
from warrener_services.job_submission.files.local_host import LocalJobHost
from warrener_services.job_submission.files.replaced_directories import check_replaced_directories
from warrener_services.job_submission.inputs.absent_files import digest_absent_files, load_absent_files
from warrener_services.job_submission.inputs.changed_inputs import ChangeFinder
from warrener_services.job_submission.inputs.differences import ChainFiles, Difference, compare_uncached
from warrener_services.job_submission.inputs.input_traces import (
    InputTrace,
    RepeatedTrace,
    Software,
    hash_host_answers,
    hash_source_answers,
    repeat_trace,
)
from warrener_services.job_submission.inputs.named_variables import list_command_variables, list_script_variables
from warrener_services.job_submission.inputs.notebook_code import identify_notebook
from warrener_services.job_submission.inputs.package_history import PackageHistory
from warrener_services.job_submission.inputs.revised_jobs import drop_wider_inputs, is_revised
from warrener_services.job_submission.inputs.undeclared_reads import ObservedFiles
from warrener_services.job_submission.project.old_outputs import (
    check_named_inputs,
    check_stale_inputs,
    examine_old_outputs,
    list_outdated_deliveries,
)
from warrener_services.job_submission.project.output_makers import Maker
from warrener_services.job_submission.project.output_places import OutputPlaces
from warrener_services.job_submission.project.output_swap import check_complete, has_open_swap
from warrener_services.job_submission.project.publishing_forecast import ForecastRequest, forecast_publishing
from warrener_services.job_submission.project.touched_outputs import list_project_outputs, select_touched_outputs

if TYPE_CHECKING:
    from warrener.targets.sandbox import Sandbox
    from warrener_services.job_submission.files.job_storage import JobStorage

T = TypeVar("T")
_MAX_BATCH_S = 2.0
"""After this time, the answers to a batch of queries are reported, so that their jobs need not wait for the others."""
_MAX_SELECTION_S = 0.05
"""How long a thread works ahead on a batch. What no longer fits into the report is wasted."""
_MAX_NAMES_BYTES = 8_000
_MAX_PROBLEM_LENGTH = 500
_IMAGE_PART = "the target's image"
_INTERPRETERS = ("Rscript", "python3")
_INTERPRETER_WORDS = frozenset((*_INTERPRETERS, "python", "uv", "pixi"))
"""A command with one of these, also inside a quoted argument, probably starts one of the interpreters."""
_NESTED_PROGRAM_PATTERN = re.compile(r"\s*(\w[\w.-]*) ")


class SelectedInputs(NamedTuple):
    """What a job gets from its upstream tasks and from the workflow's directory."""

    spec: JobSpec
    inputs: JobInputs
    upstream: FileView
    project_dir: Path | None
    project_outputs: str | None
    software: Software
    fix_versions: Callable[..., list[Entry]] | None
    copied_bytes: int
    layers_digest: str


class ResolvedInputs(NamedTuple):
    """The inputs of a job, with the absolute ones among the `entries`, and the parts of its cache key."""

    selected: SelectedInputs
    entries: Sequence[Entry]
    parts: dict[str, str]
    digest: str
    trace: str
    values_digest: str
    """See `TaskFiles.values_digest`."""

    def to_answer(self, n: int, digest: str | None = None) -> InputDigests:
        digest = self.digest if digest is None else digest
        return InputDigests(
            n=n,
            digest=digest,
            parts=_group(self.parts),
            project_outputs=self.selected.project_outputs,
            copied_bytes=self.selected.copied_bytes,
            trace=self.trace,
            layers_digest=self.selected.layers_digest,
        )


_Prepared = SelectedInputs | RepeatedTrace | Exception | None
"""The result of the blocking work for one query."""


class _Batch:
    """What the jobs of one attempt share, so that a script or a program is examined only once."""

    def __init__(
        self, dispatch: Dispatch, files: RunFiles, reader: SourceReader, env: Mapping[str, str], *, is_dry_run: bool
    ) -> None:
        self.is_dry_run = is_dry_run
        self.dispatch = dispatch
        self.files = files
        self.reader = reader
        self.env = env
        self.manifests: dict[str, Manifest] = {}
        self.web_versions: dict[str, str] = {}
        self.notebook_digests: dict[str, str] = {}
        self.chains: dict[str | None, ChainFiles] = {}
        """The journals that have been read, by the first run of their chains."""
        self.uploads: dict[str | None, UploadedFiles | Exception | None] = {}
        self.versions: SourceVersions | None = None
        """The versions of the run's sources, unless there is no run yet."""
        self.program_names: set[str] = set()
        """The possible programs of the jobs that have been selected. The host is asked about them together."""
        self.expected: set[int] = set()
        """The queries whose answers have turned out as they expected."""
        self.package_parts: dict[tuple[str, bool], dict[str, str]] = {}
        """The part of a key for each environment, for commands and for functions."""
        self._programs: dict[tuple[str, ...], dict[str, Program | None]] = {}
        self._packages: dict[tuple[str, bool], dict[str, str]] = {}
        self.activated: dict[str | None, Mapping[str, str]] = {}
        """The variables that jobs inherit, by the directory of their workflow."""

    def copy_for(self, dispatch: Dispatch, files: RunFiles) -> _Batch:
        """Return the batch for another job of a list, which shares all that is found."""
        batch = copy.copy(self)
        batch.dispatch = dispatch
        batch.files = files
        return batch

    @cached_property
    def listing_reader(self) -> SourceReader:
        """Finds files without reading their contents."""
        return SourceReader(self.reader.access, None, self.env)

    async def load(self, layers: Iterable[Layer], uploads: Iterable[object]) -> None:
        """Get what `InputExaminer._select` needs from the stores. A failed upload affects only the jobs that use it."""
        self.manifests |= await self.files.load_manifests({layer.manifest for layer in layers})
        for digest in {digest for digest in uploads if isinstance(digest, str)} - self.uploads.keys():
            try:
                upload = self.uploads[digest] = await self.files.load_upload(digest)
                await self.files.fetch(upload.manifest.select(PARAM_FILES_DIR) if upload else ())
            except (OSError, TaskFailedError) as error:
                self.uploads[digest] = error

    def look_ahead(self, host: LocalJobHost, software: Software, path: str) -> None:
        """Find a job's programs and packages, for `find_programs` and `list_packages`. This blocks."""
        names = {*software.programs, *software.interpreters}
        first_dir = software.built and f"{software.built}/bin"
        known = self._programs.setdefault((first_dir, path), {})
        if new := sorted(names.difference(known)):
            known |= dict.fromkeys(new) | host.hash_programs_now(new, path, first_dir)
        programs = {name: program for name in names if (program := known[name])}
        with_sources = not software.is_function
        for prefix in () if software.has_own_environment else _list_prefixes(software, programs):
            if (prefix, with_sources) not in self._packages:
                self._packages[prefix, with_sources] = host.list_packages_now(prefix, with_sources=with_sources)

    async def list_packages(self, host: JobHost, prefix: str, *, with_sources: bool) -> dict[str, str]:
        """Return the packages of an environment."""
        known = self._packages.get((prefix, with_sources))
        return await host.list_packages(prefix, with_sources=with_sources) if known is None else known

    async def find_programs(
        self, host: JobHost, software: Software, path: str, setup: Sequence[str], sandbox: Sandbox | None
    ) -> dict[str, Program]:
        """Return those of a job's programs and interpreters that its host has."""
        names = {*software.programs, *software.interpreters}
        first_dir = software.built and f"{software.built}/bin"
        known = self._programs.setdefault((first_dir, path, *setup), {})
        if not known.keys() >= names:
            new = sorted(names.union(self.program_names).difference(known))
            if setup and sandbox is not None:  # The job's PATH decides which programs the setup runs.
                setup = await run_in_thread(sandbox.wrap, setup, PATH=path)
            known |= dict.fromkeys(new) | await host.hash_programs(new, path, setup, first_dir)
        return {name: program for name in names if (program := known[name])}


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


class InputExaminer:
    """Examines the inputs of one worker's jobs. The methods raise `TaskFailedError` for any problem with them."""

    def __init__(self, files: JobStorage) -> None:
        self._files = files
        self._copies = _CopyMeter(files.host)
        self._history = PackageHistory(files.stores.site)
        self._environments: dict[tuple[str, str], tuple[str, list[str], dict[str, str]]] = {}
        """The directory, the name in the history and the packages of each local environment, by its part of a key."""
        self._project_root = str(files.stores.site.root.absolute()).rpartition("/.warrener/")[0]

    async def resolve(
        self, assignment: AssignedAttempt, spec: JobSpec, env: Mapping[str, str], report_wait: WaitReporter
    ) -> ResolvedInputs:
        """Return the inputs of a job that is about to be staged, and set `assignment.inputs` if it is cached.

        `env` has the variables that the job inherits.

        Raises:
            KnownInputsError: If the cache has a result for these inputs.
        """
        dispatch = assignment.dispatch
        start = partial(self._start_batch, dispatch, env, report_wait)
        shared = start() if assignment.job_list is None else share("inputs", start)
        batch = (
            shared
            if shared.dispatch is dispatch
            else shared.copy_for(dispatch, self._files.open(dispatch, report_wait))
        )
        await batch.load(dispatch.layers, [spec.code])
        selected = await run_in_thread(self._select_with_software, batch, spec, dispatch)
        resolved = await self._resolve(batch, selected, report_wait)
        if resolved.digest in dispatch.known_inputs:
            raise KnownInputsError(resolved.to_answer(dispatch.n))
        if dispatch.is_cached:
            assignment.inputs = resolved.to_answer(dispatch.n)
        return resolved

    async def answer(
        self, dispatch: Dispatch, queries: Sequence[InputQuery], env: Mapping[str, str], report_wait: WaitReporter,
        *, is_dry_run: bool = False,
    ) -> list[Json]:  # fmt: skip
        """Return the `InputDigests` for the first few queries. `env` has the variables that the jobs would inherit."""
        batch = self._start_batch(dispatch, env, report_wait, is_dry_run=is_dry_run)
        answers = list[Json]()
        size_bytes = 2
        until_s = time.monotonic() + _MAX_BATCH_S
        with translate_os_errors("cannot read the lists of upstream outputs"):
            jobs = [query for query in queries if isinstance(query, JobQuery)]
            uploads = (query.job.get("code") for query in jobs if not isinstance(query, ChangeQuery))
            await batch.load((layer for query in jobs for layer in query.layers), uploads)
        ahead = deque[_Prepared]()
        for position, query in enumerate(queries):
            if not batch.expected.issuperset(query.after):
                continue
            ahead = ahead or await run_in_thread(self._prepare_some, batch, queries[position:])
            try:
                with translate_os_errors("cannot read the job's inputs"):
                    found = await self._answer(batch, query, _unwrap(ahead.popleft()), report_wait)
            except MissingContentError as error:
                found = InputDigests(n=query.n, missing=error.tasks[:MAX_MISSING_TASKS])
            except (TaskFailedError, ValidationError) as error:
                found = InputDigests(
                    n=query.n, problem=str(error)[:_MAX_PROBLEM_LENGTH], is_task_error=_is_task_error(error)
                )
            if query.expected is not None and found.matches(query.expected):
                batch.expected.add(query.n)
            size_bytes += len(found.model_dump_json(exclude_defaults=True).encode()) + 1
            if size_bytes > MAX_OUTPUT_BYTES:
                break
            answers.append(found.model_dump(exclude_defaults=True))
            if time.monotonic() > until_s:
                break
        return answers

    async def examine(self, request: RunFileRequest, action: DryRunAction, env: Mapping[str, str]) -> RunFileResponse:
        """Answer a gateway's queries as those of a scheduler, or another request of a dry run."""
        current_project.set(request.project)
        fields: dict[str, Any] = {"project": request.project, "code_address": request.code_address}
        fields["run_site"] = RunSite.model_construct(name=request.run_site) if request.run_site else None
        dispatch = Dispatch.model_construct(**fields)  # Only these fields are needed to find files.
        try:
            match action:
                case ForecastPublishing():
                    cached = await self._files.open(dispatch).load(request.layers)
                    forecast = ForecastRequest.model_validate(action.forecast)
                    found = await run_in_thread(forecast_publishing, forecast, cached, self._files.access)
                    return RunFileResponse(page=found)
                case ListItems():
                    page = await read_page(
                        ListingSpec(**action.listing), self._files.open(dispatch), request.layers, self._files.access,
                        get_object_store=self._files.url_inputs.get_transfer, site=self._files.stores.site,
                    )  # fmt: skip
                    return RunFileResponse(page=page.model_dump())
                case FindDeleted():
                    return RunFileResponse(tasks=await self._files.open(dispatch).list_deleted(request.layers))
                case AnswerQueries():
                    answers = await self.answer(dispatch, action.queries, env, lambda _: None, is_dry_run=True)
                    return RunFileResponse(answers=answers)
        except TaskFailedError as error:
            return RunFileResponse(error=str(error), is_unreachable=not _is_task_error(error))

    async def list_touched(
        self, files: RunFiles, spec: JobSpec, request: TouchRequest, reader: SourceReader, task: str
    ) -> list[Entry]:
        """Return the result of `select_touched_outputs` for a job. `task` is as in `Maker`."""
        digest = request.files.outputs
        previous = Manifest()
        with suppress(MissingContentError):
            previous = (await files.load_manifests([digest] if digest else [])).get(digest, previous)
        project_dir = await run_in_thread(self._files.get_project_dir, spec)
        if project_dir is not None:
            await run_in_thread(check_complete, project_dir, spec, task, OutputPlaces(project_dir, spec, reader.access))
        return await run_in_thread(select_touched_outputs, spec, request, previous, reader, project_dir)

    def _start_batch(
        self, dispatch: Dispatch, env: Mapping[str, str], report_wait: WaitReporter, *, is_dry_run: bool = False
    ) -> _Batch:
        files = self._files.open(dispatch, report_wait)
        batch = _Batch(
            dispatch, files, SourceReader(self._files.access, files.local.digests, env), env, is_dry_run=is_dry_run
        )
        batch.versions = None if batch.is_dry_run else self._files.open_versions(dispatch)
        return batch

    def _prepare_some(self, batch: _Batch, queries: Sequence[InputQuery]) -> deque[_Prepared]:
        """Do the blocking work for the first few queries, up to one that depends on an answer to come."""
        found = deque[_Prepared]()
        until_s = time.monotonic() + _MAX_SELECTION_S
        for query in queries:
            if not batch.expected.issuperset(query.after):
                break
            try:
                found.append(self._prepare(batch, query))
            except (OSError, TaskFailedError, ValidationError) as error:
                found.append(None if isinstance(query, TraceQuery) else error)
            if time.monotonic() > until_s:
                break
        traces = {position: one for position, one in enumerate(found) if isinstance(one, RepeatedTrace)}
        uses = [one.trace.select_use(queries[position].n, one.files) for position, one in traces.items()]
        for position, is_confirmed in zip(traces, self._confirm_versions(batch, uses), strict=True):
            found[position] = found[position] if is_confirmed else None
        return found

    def _prepare(self, batch: _Batch, query: InputQuery) -> SelectedInputs | RepeatedTrace | None:
        if isinstance(query, TraceQuery):
            repeated = repeat_trace(query.trace, batch.reader)
            if repeated is not None:
                batch.program_names.update(repeated.trace.software.programs)
            return repeated
        if isinstance(query, DigestQuery | LinkedQuery):
            return self._select(batch, JobSpec.model_validate(query.job), query)
        return None

    def _confirm_versions(self, batch: _Batch, uses: Sequence[SourceUse]) -> list[bool]:
        """Return whether the run uses these versions of the files of some traces. This blocks.

        The traces must hold otherwise. A job may have other files than an outdated trace, which must not fix those.
        """
        if batch.versions is None:
            return [True] * len(uses)
        try:
            return batch.versions.confirm(uses, batch.files.local)
        except OSError:  # The full examination of each job reports this.
            return [False] * len(uses)

    async def _check_trace(self, batch: _Batch, query: TraceQuery, repeated: RepeatedTrace) -> bool:
        """Return whether a trace still holds."""
        trace = repeated.trace
        absolute: Sequence[Entry] = []
        if trace.absolute.declared or trace.absolute.named:
            try:
                absolute = await self._files.host.inspect(batch.dispatch.project, trace.absolute)
            except TaskFailedError:
                return False
        software = await self._list_software(batch, trace.software, trace.directory, ())
        software[_IMAGE_PART] = self._files.default_image
        if hash_host_answers(software, absolute) != trace.host_digest:
            return False
        if not trace.absolute.declared:
            return True
        return all(await run_in_thread(self._confirm_versions, batch, [trace.select_use(query.n, absolute)]))

    async def _answer(  # noqa: PLR0911 - one for each kind
        self, batch: _Batch, query: InputQuery, prepared: SelectedInputs | RepeatedTrace | None,
        report_wait: WaitReporter,
    ) -> InputDigests:  # fmt: skip
        match query:
            case TraceQuery():
                holds = isinstance(prepared, RepeatedTrace) and await self._check_trace(batch, query, prepared)
                return InputDigests(
                    n=query.n, digest=query.expected.input_digest if holds else "", is_outdated=not holds
                )
            case DigestQuery() | LinkedQuery():
                assert isinstance(prepared, SelectedInputs)
                now = await self._resolve(batch, prepared, report_wait)
                if isinstance(query, LinkedQuery):
                    return await self._answer_linked(batch, query, now)
                return now.to_answer(query.n)
            case ChangeQuery():
                return await self._answer_change(batch, query)
            case StartQuery():
                return await self._answer_start(batch, query)
            case TouchQuery():
                return await self._answer_touch(batch, query)
            case TotalSizeQuery():
                return InputDigests(n=query.n, size_bytes=await self._measure_declared(batch, query, report_wait))

    async def _answer_linked(self, batch: _Batch, query: LinkedQuery, now: ResolvedInputs) -> InputDigests:
        change, doubt = await self._find_difference(batch, query, now)
        is_hidden = change and now.digest == query.recorded.input_digest  # The file is not an input.
        digest = _hash(change) if is_hidden else now.digest if change else query.recorded.input_digest
        outputs = await self._discount_own_changes(batch, query, now.selected)
        fields = {"change": change[:_MAX_PROBLEM_LENGTH], "project_outputs": outputs, "trace": ""}
        return now.to_answer(query.n, digest).model_copy(update=fields | {"doubt": doubt[:_MAX_PROBLEM_LENGTH]})

    async def _answer_change(self, batch: _Batch, query: ChangeQuery) -> InputDigests:
        doubt = ""
        try:
            change, doubt = await self._find_difference(batch, query)
        except TaskFailedError as error:  # A source is missing or no longer allowed, so a new run would fail too.
            if error.cause not in (FailureCause.ERROR, FailureCause.REJECTED):
                raise
            change = str(error)
        return InputDigests(n=query.n, change=change[:_MAX_PROBLEM_LENGTH], doubt=doubt[:_MAX_PROBLEM_LENGTH])

    async def _answer_start(self, batch: _Batch, query: StartQuery) -> InputDigests:
        if query.job.get("code"):  # The client that has uploaded the workflow could not look for these.
            paths = map(get_input_path, JobSpec.model_validate(query.job, context=UNRENDERED_CONTEXT).inputs)
            if declared := [path for path in paths if path.startswith("/") and "{{" not in path]:
                await self._files.host.inspect(batch.dispatch.project, AbsoluteInputs(declared, (), is_fast=True))
        return InputDigests(n=query.n, copied_bytes=await run_in_thread(self._measure_copies, batch, query))

    async def _answer_touch(self, batch: _Batch, query: TouchQuery) -> InputDigests:
        spec = JobSpec.model_validate(query.job, context=UNRENDERED_CONTEXT)
        await self.list_touched(batch.files, spec, query.touch, SourceReader(self._files.access, None), query.task)
        return InputDigests(n=query.n)

    async def _measure_declared(self, batch: _Batch, query: TotalSizeQuery, report_wait: WaitReporter) -> int:
        """Return the total size of a job's declared inputs, without companions and files that it only names."""
        spec = JobSpec.model_validate(query.job)
        inputs = await run_in_thread(self._list_unread, batch, spec, query)
        entries = [*inputs.entries]
        if inputs.absolute.declared:
            absolute = inputs.absolute._replace(named=(), is_fast=True, used=())
            entries += await self._files.host.inspect(batch.dispatch.project, absolute)
        sizes = {entry.path: entry.size_bytes for entry in entries if entry.kind == "file"}
        sizes |= await self._files.url_inputs.list_sizes(spec, batch.files.local, report_wait, batch.dispatch)
        declared = PathPatterns(map(get_input_path, spec.inputs))
        return sum(size_bytes for path, size_bytes in sizes.items() if path in declared)

    def _list_unread(self, batch: _Batch, spec: JobSpec, query: JobQuery) -> JobInputs:
        """List a job's inputs without reading any of them. This blocks."""
        is_private = self._files.get_project_dir(spec) is None
        upload = _unwrap(batch.uploads.get(spec.code)) if is_private else None
        upstream = build_view(query.layers, batch.manifests)
        resolver = InputResolver(spec, upstream, SourceReader(self._files.access, None), upload)
        return resolver.resolve(is_private=is_private)

    def _measure_copies(self, batch: _Batch, query: StartQuery) -> int:
        """Return the bytes that a job would get copied of those inputs that exist already. This blocks.

        Raises:
            TaskFailedError: If the job could not start, even after its upstream tasks have written what they plan to.
        """
        spec = JobSpec.model_validate(query.job, context=UNRENDERED_CONTEXT)
        upstream = build_view(query.layers, batch.manifests)
        directory = self._files.get_project_dir(spec)
        is_private = directory is None
        upload = _unwrap(batch.uploads.get(spec.code))
        reader = batch.listing_reader
        resolver = InputResolver(spec, upstream, reader, upload if is_private else None)
        inputs = resolver.resolve(is_private=is_private, missing_ok=True)
        if not any("{{" in name for name in spec.inputs):
            future = add_planned_files(spec, upstream, query.planned, inputs)
            all_inputs = InputResolver(spec, future, reader, upload).resolve(is_private=is_private)
            if spec.upstream_outputs:
                _check_named_inputs(spec, all_inputs, reader)
            check_replaced_directories(spec, spec.outputs, upstream, is_private=is_private)
        if directory is None:
            return self._copies.measure(spec, inputs.entries, batch.files.local)
        files = [entry for entry in inputs.entries if entry.kind != "directory"]
        is_exact = {*spec.inputs} <= {entry.path for entry in files}
        outdated = [] if is_exact else list_outdated_deliveries(directory, upstream)
        check_stale_inputs(directory, spec, inputs, upstream, [*query.planned, *outdated])
        if not has_open_swap(directory, spec, query.task):  # Settling that would change the files.
            places = OutputPlaces(directory, spec, self._files.access).list_targets()
            given = [*query.planned, *(entry.path for entry in files if not entry.source)]
            examine_old_outputs(directory, spec, Maker(query.task, ""), upstream, given, places=places)
        return 0

    async def _discount_own_changes(self, batch: _Batch, query: LinkedQuery, selected: SelectedInputs) -> str | None:
        """Return the `project_outputs` of a finished job, as if the later jobs of its chain had not written there."""
        recorded = query.recorded
        if selected.project_dir is None or recorded.matches_project(selected.project_outputs):
            return selected.project_outputs
        writes = (await self._load_chain(batch, query)).writes
        is_intact = await run_in_thread(
            self._files.writes.has_only_own_changes, selected.spec, selected.project_dir, writes, query.time_s
        )
        return (recorded.left or recorded.output_digest) if is_intact else selected.project_outputs

    async def _load_chain(self, batch: _Batch, query: ComparingQuery) -> ChainFiles:
        if query.chain not in batch.chains:
            all_writes = Writes({})
            if query.chain is not None:
                all_writes = await run_in_thread(self._files.writes.open_write_log(query.chain).load)
            writes = all_writes.without_results_of(batch.dispatch.run) if isinstance(query, LinkedQuery) else all_writes
            batch.chains[query.chain] = ChainFiles(writes, all_writes, ObservedFiles(batch.reader, writes))
        return batch.chains[query.chain]

    async def _find_difference(
        self, batch: _Batch, query: ComparingQuery, now: ResolvedInputs | None = None
    ) -> Difference:
        """Say how the inputs of a task have changed, if so. Without `now`, it gets the same upstream outputs."""
        recorded = query.recorded
        time_s = query.time_s
        if recorded is not None and (sources := list_sources(query.job)):
            list_remote = partial(list_remote_glob_items, site=self._files.stores.site, wait_for_host=False)
            digest = await hash_sources(query.job, batch.reader, self._files.url_inputs.get_transfer, list_remote)
            is_glob = "pattern" in query.job.get("source", ())
            subject = f"the list of the files that match {sources[0]}" if is_glob else " or ".join(sources)
            return Difference("" if digest == recorded.input_digest else f"{subject} changed")
        spec = JobSpec.model_validate(query.job)
        is_in_project = await run_in_thread(self._files.get_project_dir, spec) is not None
        chain = await self._load_chain(batch, query)
        changes = ChangeFinder(
            spec,
            time_s,
            chain.writes,
            is_in_project=is_in_project,
            is_local=self._files.host.is_local,
            has_write_log=query.chain is not None and not query.lacks_script_files,
        )
        if recorded is None:
            change = ""
            if query.chain and query.attempt:
                log = self._files.writes.open_write_log(query.chain)
                change = await run_in_thread(changes.find_edited_input, log, query.attempt)
            upload = None if is_in_project else await batch.files.load_upload(spec.code)
            return Difference(change or await run_in_thread(changes.find_newer_source, self._files.access, upload))
        manifests = await batch.files.load_manifests([recorded.inputs] if recorded.inputs else [], are_inputs=True)
        if recorded.inputs and not manifests:
            is_same = now and now.digest == recorded.input_digest
            return Difference("" if is_same else "the list of its inputs is no longer stored")
        entries = [*manifests.get(recorded.inputs, ())]
        doubt = ""
        if observed := [entry for entry in entries if entry.is_observed]:
            names = await run_in_thread(list, chain.observed.iter_changed(observed, spec.directory or "/", time_s))
            for name in names:
                if not query.has_side_effects or chain.is_remade(spec.directory, name):
                    return Difference(f"{name} changed")
            doubt = f"{names[0]} changed" if names else ""
        before = changes.by_name(entry for entry in entries if not entry.is_observed)
        upstream = Manifest(entry._replace(path=name) for name, entry in before.items() if entry.task != NO_TASK)
        if now is None:
            await batch.load((), [spec.code])
            selected = await run_in_thread(self._select, batch, spec, query, upstream)
            now = await self._resolve(batch, selected, lambda _: None)
        found = await run_in_thread(self._compare_with_record, query, chain, changes, entries, now)
        return found if found.change else Difference(doubt=found.doubt or doubt)

    def _compare_with_record(
        self,
        query: ComparingQuery,
        chain: ChainFiles,
        changes: ChangeFinder,
        entries: Sequence[Entry],
        now: ResolvedInputs,
    ) -> Difference:
        """Say how the inputs of a succeeded job differ from those with which it ran, if so. This blocks."""
        assert query.recorded is not None
        recorded = query.recorded
        spec = now.selected.spec
        before = changes.by_name(entry for entry in entries if not entry.is_observed)
        present = changes.by_name(now.entries)
        old, new = changes.compare(before, present, now.parts)
        for name in changes.by_name(entries).keys() - before.keys():  # An observed file may have become an input.
            new.pop(name, None)
        if query.lacks_script_files:
            named = {word.text for word in now.selected.inputs.words if word.use in ("literal", "module")}
            added = {name.removeprefix(f"{spec.directory}/") for name in named}.difference(old)
            new = {name: part for name, part in new.items() if name not in added}
        if query.has_narrow_inputs and recorded.input_digest != _hash(sorted(new.items())):
            new = changes.keep_selection(old, new)
            old, new = (drop_wider_inputs(spec, now.selected.inputs, parts) for parts in (old, new))
            if spec.notebook is not None and old == new:  # The digest of its code has another form now.
                return Difference()
        # The digests from database format 1 (version 0.2) do not cover the packages.
        without_packages = [part for part in new.items() if not part[0].startswith(PACKAGES_PART)]
        is_same = recorded.input_digest in (_hash(sorted(new.items())), _hash(sorted(without_packages)))
        if is_same or recorded.input_digest in self._list_digests_before_upgrade(new):
            return Difference()
        # Version 0.4 has not recorded the values, so a change to them cannot be told from one to the software.
        has_new_values = recorded.values_digest != now.values_digest and not query.has_narrow_inputs
        if not query.has_side_effects or has_new_values:
            others = "a program, package, variable or object that it uses changed"
            return Difference(describe_file_change(old, new) or others)

        def is_certain(name: str) -> bool:
            entry = present.get(name) or before[name]
            return changes.is_declared(name, entry, now.selected.inputs.code) or chain.is_remade(spec.directory, name)

        return compare_uncached(old, new, is_certain, is_function=spec.function is not None)

    def _select(
        self, batch: _Batch, spec: JobSpec, job: JobQuery | Dispatch, given: Manifest | None = None
    ) -> SelectedInputs:
        """Select the inputs of a job. `given` has the upstream outputs that it got, if it has run. This blocks."""
        spec = self._files.adapt_arguments(spec)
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
        project_dir = self._files.get_project_dir(spec)
        if project_dir and upload and (param_files := [e for e in upload.manifest.select(PARAM_FILES_DIR) if e.digest]):
            place_files(param_files, project_dir, batch.files.local)
        resolver = InputResolver(spec, upstream, batch.reader, None if project_dir else upload)
        left = self._files.writes.list_left(spec) if project_dir else ()
        absent = load_absent_files(self._files.host.site, spec) if project_dir and spec.function else []
        inputs = resolver.resolve(
            is_private=project_dir is None, direct=direct, earlier=earlier, is_fast=job.is_fast, left=left, tried=absent
        )
        if given is None and spec.upstream_outputs:
            _check_named_inputs(spec, inputs, batch.reader)
        has_finished = given is not None or isinstance(job, LinkedQuery)
        if not has_finished:
            check_replaced_directories(spec, spec.outputs, upstream, is_private=project_dir is None)
        fix_versions = None
        if batch.versions is not None and given is None:
            is_private = project_dir is None
            journal = self._files.writes.open_write_log(batch.dispatch.chain_id)
            patterns = [*spec.inputs, *(entry.path for entry in inputs.entries if is_private and entry.task != NO_TASK)]
            written = [entry for pattern in {*patterns} for entry in upstream.select(pattern) if entry.is_in_project]
            batch.versions.check_outputs(written, inputs.entries, journal, Path(spec.directory or "/"))
            fix_versions = partial(batch.versions.fix, job.n, spec, batch.files.local, is_private=is_private)
            entries = fix_versions(inputs.entries, inputs.code)
            if entries != inputs.entries:  # The job gets a script that the directory no longer has.
                inputs = inputs._replace(entries=entries, probes=None)
        outputs = hash_project_outputs(project_dir, spec, batch.reader) if project_dir and spec.outputs else None
        if project_dir and spec.function:
            outputs = self._files.writes.digest_left(spec, outputs or "") or outputs
            outputs = digest_absent_files(absent, outputs or "") if absent else outputs
        software = self._name_software(spec, inputs)
        batch.program_names.update(software.programs)
        is_measured = project_dir is None and (isinstance(job, JobQuery) or job.is_cached)
        copied_bytes = self._copies.measure(spec, inputs.entries, batch.files.local) if is_measured else 0
        return SelectedInputs(
            spec, inputs, upstream, project_dir, outputs, software, fix_versions, copied_bytes, hash_layers(job.layers)
        )

    def _select_with_software(self, batch: _Batch, spec: JobSpec, dispatch: Dispatch) -> SelectedInputs:
        """Call `_select`, and look up a local job's software too, which saves two switches to a thread. This blocks."""
        selected = self._select(batch, spec, dispatch)
        if isinstance(host := self._files.host, LocalJobHost) and not spec.setup:
            if spec.directory not in batch.activated:
                batch.activated[spec.directory] = self._files.activate_project(batch.env, spec.directory)
            env = batch.activated[spec.directory]
            batch.look_ahead(host, selected.software, selected.software.path or env.get("PATH", ""))
        return selected

    def _name_software(self, spec: JobSpec, inputs: JobInputs) -> Software:
        """Return the inherited variables that a job's code may read, and the programs that no task has built."""
        variables = list_command_variables(spec) | list_script_variables(spec, inputs)
        software = Software(sorted(variables), [], spec.env.get("PATH", ""), is_function=spec.function is not None)
        if self._uses_default_image(spec) or spec.is_in_container:
            return software
        environment = spec.environment
        built = environment.path if environment is not None and environment.is_project else ""
        has_own = environment is not None and not built and environment.manager != "modules"
        if spec.function is not None:
            prefix = built or ("" if has_own else self._find_python_prefix(spec))
            return software._replace(prefixes=[prefix] if prefix else [], built=built)
        words = {word.text for word in inputs.words if not word.is_fragment}
        software = software._replace(programs=sorted(word for word in words if "/" not in word), built=built)
        if has_own:
            return software._replace(has_own_environment=True)
        roots = {word.rpartition("/bin/")[0] for word in words}.difference(["", "/usr"])
        directory = spec.directory if self._files.host.is_local else None
        prefixes = {os.path.join(directory or "", root) for root in roots if directory or root.startswith("/")}  # noqa: PTH118
        # The words of a shell script are among the job's words.
        has_script = any(not name.endswith(".sh") for name in inputs.code)
        is_interpreted = has_script or not _INTERPRETER_WORDS.isdisjoint(word.text for word in inputs.words)
        # A quoted argument may be a command itself, as in `parallel "samtools index {}"`.
        nested = {found[1] for word in words if (found := _NESTED_PROGRAM_PATTERN.match(word))}
        interpreters = sorted(nested.union(_INTERPRETERS if is_interpreted else ()))
        return software._replace(interpreters=interpreters, prefixes=sorted(prefixes))

    def _find_python_prefix(self, spec: JobSpec) -> str:
        """Return the directory above that of the interpreter which the client has chosen, if a function uses it."""
        host, _, python = spec.python.partition(":")
        is_used = self._files.host.is_local and self._files.sandbox is None and host == get_host_name()
        return python.rpartition("/bin/")[0] if is_used else ""

    def _uses_default_image(self, spec: JobSpec) -> bool:
        return spec.environment is None and bool(self._files.default_image)

    async def _resolve(self, batch: _Batch, selected: SelectedInputs, report_wait: WaitReporter) -> ResolvedInputs:
        """Add what only the job's host and the object stores know about its inputs."""
        spec = selected.spec
        inputs = selected.inputs
        setup = wrap_with_setup((), spec.setup.init, spec.setup.modules) if spec.setup else ()
        software = await self._list_software(batch, selected.software, spec.directory, setup)
        if spec.environment and spec.environment.change and any(name.startswith(PACKAGES_PART) for name in software):
            software = {name: value for name, value in software.items() if not name.startswith(PACKAGES_PART)}
            software[PACKAGES_PART + spec.environment.change] = "not built yet"
        found: Sequence[Entry] = []
        if not self._files.host.is_local and (
            local := [entry.path for entry in inputs.entries if entry.path[0] == "/"]
        ):
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"the job uses {local[0]}, but its target {self._files.host.name} gets the files of the "
                "workflow's directory only by their relative paths; use such a path, or give the task `target: local`",
            )
        if inputs.absolute.declared or inputs.absolute.named or inputs.absolute.used:
            try:
                found = await self._files.host.inspect(batch.dispatch.project, inputs.absolute)
            except TaskFailedError as error:
                absent = [name for name in inputs.absolute.declared if f" {name} does not exist" in str(error)]
                if hint := await run_in_thread(self.explain_absence, absent):
                    raise TaskFailedError(error.cause, f"the job's input {hint}") from None
                raise
            if selected.fix_versions is not None and inputs.absolute.declared:
                await run_in_thread(selected.fix_versions, found, ())
        entries = [*inputs.entries, *found]
        parts = software | ({_IMAGE_PART: self._files.default_image} if self._uses_default_image(spec) else {})
        parts |= {entry.path.removeprefix(f"{spec.directory}/"): entry.identity for entry in drop_volatile(entries)}
        if spec.notebook is not None:
            parts |= await run_in_thread(identify_notebook, spec, entries, batch.files.local, batch.notebook_digests)
        values = await self._files.url_inputs.list_versions(
            spec, batch.files.local, report_wait, batch.dispatch, batch.web_versions
        )
        values |= {name: value for name, value in software.items() if name.startswith("$")}
        parts |= values
        if is_revised(spec, inputs, is_in_project=selected.project_dir is not None):
            parts[REVISION_PART] = "0.5"
        for pattern in inputs.listed if spec.outputs else ():
            parts[LISTED_PART + pattern] = await self._hash_listed(batch, selected, pattern)
        trace = self._record_trace(selected, found, software)
        values_digest = _hash(sorted(values.items())) if values else ""
        return ResolvedInputs(selected, entries, parts, _hash(sorted(parts.items())), trace, values_digest)

    async def _hash_listed(self, batch: _Batch, selected: SelectedInputs, pattern: str) -> str:
        """Return a digest of the files that a script lists in place, without those that its workflow writes."""
        spec = selected.spec
        path = posixpath.normpath(posixpath.join(glob.escape(spec.directory or "/"), pattern))
        used = [f"{path}/" if "/" in pattern else path]  # It may go on to read a directory that it has found.
        entries = await self._files.host.inspect(
            batch.dispatch.project, AbsoluteInputs((), (), is_fast=True, used=used)
        )
        outputs = (*spec.outputs, *spec.log_paths, *spec.workflow_outputs, *spec.upstream_outputs, *spec.produced)
        own = PathPatterns([*outputs, *selected.inputs.written, spec.results_dir])
        files = {entry.path.removeprefix(f"{spec.directory}/"): entry for entry in entries if entry.kind == "file"}
        return _hash(sorted((name, entry.identity) for name, entry in files.items() if name not in own))

    def _record_trace(self, selected: SelectedInputs, absolute: Sequence[Entry], software: Mapping[str, str]) -> str:
        """Return the trace of a job's inputs in its stored form, or nothing if the job has none."""
        spec = selected.spec
        inputs = selected.inputs
        if inputs.probes is None or spec.setup or any(map(is_url, spec.inputs)):
            return ""
        if any(entry.kind == "directory" for entry in absolute):  # Only `SourceVersions.fix` records their versions.
            return ""
        files = [entry for entry in inputs.entries if entry.source]
        fixed = select_sources(spec, [*inputs.entries, *absolute], inputs.code, is_private=True)
        versions = {**software, _IMAGE_PART: self._files.default_image}
        return InputTrace(
            directory=spec.directory,
            inode=spec.directory_inode,
            probes=[*inputs.probes],
            files=[entry.path for entry in files],
            absolute=inputs.absolute,
            software=selected.software,
            fixed=[entry.path for entry in fixed],
            code=sorted(inputs.code),
            source_digest=hash_source_answers(inputs.probes.values(), files),
            host_digest=hash_host_answers(versions, absolute),
        ).to_text()

    def explain_absence(self, paths: Sequence[str]) -> str:
        """Return a hint if one of the absolute paths that a remote host lacks exists on this one. This blocks."""
        for path in () if self._files.host.is_local else paths:
            with suppress(TaskFailedError, OSError, ValueError):
                if self._files.access.resolve(path).exists():
                    return (
                        f"{path} exists only on the worker's host, and not on {self._files.host.name}; "
                        "to send it there, list it in inputs with a path relative to the workflow's directory"
                    )
        return ""

    async def _list_software(
        self, batch: _Batch, software: Software, directory: str | None, setup: Sequence[str]
    ) -> dict[str, str]:
        """Return the values of a job's variables, and its programs and their packages after the command `setup`."""
        if directory not in batch.activated:
            batch.activated[directory] = self._files.activate_project(batch.env, directory)
        env = batch.activated[directory]
        matches = (fnmatch.filter(env, name) if "*" in name else [name] for name in software.variables)
        parts = {f"${name}": env[name] for names in matches for name in names if name in env}
        path = software.path or env.get("PATH", "")
        programs = await batch.find_programs(self._files.host, software, path, setup, self._files.sandbox)
        for name in programs.keys() & software.programs:
            # The scripts of a built environment contain its path, which changes with the lock file.
            if not software.built or programs[name].environment != software.built:
                parts[f"the program {name}"] = programs[name].digest
        if software.has_own_environment:
            return parts
        for prefix in _list_prefixes(software, programs):
            key = (prefix, software.is_function)
            if key not in batch.package_parts:
                batch.package_parts[key] = await self._identify_packages(batch, prefix, software, directory)
            for name, generation in batch.package_parts[key].items():
                parts[name] = parts.get(name, "") + generation
        return parts

    async def _identify_packages(
        self, batch: _Batch, prefix: str, software: Software, directory: str | None
    ) -> dict[str, str]:
        """Return the part of a key that stands for the packages of an environment, if a directory is one."""
        host = self._files.host
        packages = await batch.list_packages(host, prefix, with_sources=not software.is_function)
        if not packages:
            return {}
        # Each version of a lock file is built in another directory, and a project may be moved with its `.venv`.
        if not (directory or "").startswith(f"{self._project_root}/"):
            directory = self._project_root  # An upload from the user's laptop stands for the server's own project.
        name = f"{directory}/lock file" if prefix == software.built else prefix
        if self._project_root.startswith(f"{posixpath.dirname(name)}/"):  # It lies above the state directory.
            name = posixpath.relpath(name, self._project_root)
        name = name.removeprefix(self._project_root)
        environment = [batch.dispatch.project, "" if host.is_local else host.name, name, str(software.is_function)]
        generation = self._history.get_latest(environment, packages)
        if generation is None:
            identify = partial(self._history.identify, environment, packages, is_saved=not batch.is_dry_run)
            generation = await run_in_thread(identify)
        if host.is_local:
            self._environments[PACKAGES_PART + generation.change, generation.id] = prefix, environment, packages
        return {PACKAGES_PART + generation.change: generation.id}

    def _list_digests_before_upgrade(self, parts: Mapping[str, str]) -> list[str]:
        """Return the digests that some parts had before an upgrade of Warrener replaced packages. This blocks.

        Such an upgrade must not repeat the finished work of a chain. A new run does not get those results.
        """
        digests = []
        for name, value in parts.items() & self._environments.keys():
            prefix, environment, packages = self._environments[name, value]
            if Path(prefix).resolve() == Path(sys.prefix).resolve():
                others = {key: part for key, part in parts.items() if key != name}
                digests += [
                    _hash(sorted((others | {PACKAGES_PART + earlier.change: earlier.id}).items()))
                    for earlier in self._history.list_replaced_by_warrener(environment, packages)
                ]
        return digests


def _unwrap(result: T | Exception) -> T:
    if isinstance(result, Exception):
        raise result
    return result


def _is_task_error(error: Exception) -> bool:
    """Return whether an error is the fault of a job, and not of a store or a server."""
    return not isinstance(error, TaskFailedError) or error.cause in (FailureCause.ERROR, FailureCause.REJECTED)


def hash_project_outputs(directory: Path, spec: JobSpec, reader: SourceReader) -> str:
    """Return the `digest_lasting` that a job would report if it left its outputs in a directory as they are now."""
    return digest_lasting(overlay([list_project_outputs(directory, spec, reader)]), spec)


def digest_lasting(outputs: Manifest, spec: JobSpec) -> str:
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


def _check_named_inputs(spec: JobSpec, inputs: JobInputs, reader: SourceReader) -> None:
    """Apply `check_named_inputs` if this host can see the workflow's directory. This blocks."""
    try:
        directory = reader.resolve_directory(spec.directory, spec.directory_inode)
    except TaskFailedError:
        return
    check_named_inputs(directory, spec, inputs.entries)


def _list_prefixes(software: Software, programs: Mapping[str, Program]) -> list[str]:
    """Return the environments from which a job takes packages."""
    return sorted({*software.prefixes, *(program.environment for program in programs.values())} - {""})
