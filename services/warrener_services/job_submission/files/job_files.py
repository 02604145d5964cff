"""Gives jobs their inputs and stores their outputs, with the same steps on every target.

1. `InputExaminer` selects the inputs from the manifests of the upstream tasks and from the workflow's directory.
2. The job's host fills a directory from its store. Contents that it lacks are sent there first.
3. After the job, the host moves the outputs into its store, and their manifest goes to the run's home store.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import cached_property, partial
from pathlib import Path, PurePath
from typing import NamedTuple, TypeVar

from pydantic import TypeAdapter, ValidationError

from warrener.core.backoff import Backoff
from warrener.core.errors import DiskFullError, FailureCause, TaskFailedError
from warrener.core.shell_and_paths import normalize_path
from warrener.files.base import WaitReporter
from warrener.files.delivery import STATE_DIR_NAME, has_deliveries, open_delivery
from warrener.files.directory_store import DigestMismatchError
from warrener.files.disk_space import check_reserve
from warrener.files.manifest import EMPTY_DIGEST, NO_TASK, WAL_SUFFIX, Entry, FileView, Manifest, iter_stems
from warrener.files.output_units import Lineage, Origin, build_notes
from warrener.files.patterns import PathPatterns, is_recursive
from warrener.files.run_files import RunFiles
from warrener.files.undeclared_files import make_room
from warrener.files.workspace import (
    CollectedOutputs,
    FailedOutputs,
    WorkspacePlan,
    format_names,
    get_job_dir,
    iter_project_files,
)
from warrener.fs.threads import run_in_thread
from warrener.messages.dispatches import Dispatch
from warrener.messages.files import (
    MAX_FOUND_LENGTH,
    TaskFiles,
    TouchRequest,
)
from warrener.model.ids import AttemptRef
from warrener.model.task_states import TOUCHED_PREFIX
from warrener.sdk.encoding import VALUE, iter_references
from warrener.targets.base import DISK_FULL_ADVICE, DISK_FULL_PATTERN, ContainerMount, JobNotStartedError
from warrener.worker.executor import AssignedAttempt
from warrener.workflows.item_sources import (
    validate_item_name,
)
from warrener.workflows.job_inputs import InputResolver, SourceReader
from warrener.workflows.source_versions import SourceVersions
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.building.job_builder import apply_default_image
from warrener_services.job_submission.errors import translate_os_errors
from warrener_services.job_submission.files.earlier_builds import (
    list_build_products,
    mark_outdated,
    reject_old_objects,
    runs_make,
)
from warrener_services.job_submission.files.failure_hints import Hint, explain_earlier_directory
from warrener_services.job_submission.files.input_examination import (
    InputExaminer,
    ResolvedInputs,
    SelectedInputs,
    digest_lasting,
    hash_project_outputs,
)
from warrener_services.job_submission.files.job_storage import JobStorage
from warrener_services.job_submission.files.local_host import LocalJobHost
from warrener_services.job_submission.files.replaced_directories import check_replaced_directories
from warrener_services.job_submission.files.undeclared_notices import (
    UndeclaredTotals,
    compute_job_key,
    describe_eviction,
)
from warrener_services.job_submission.inputs.absent_files import add_absent_files, digest_absent_files
from warrener_services.job_submission.inputs.pattern_matches import Matches, find_matches
from warrener_services.job_submission.project.old_outputs import check_stale_inputs
from warrener_services.job_submission.project.output_swap import OutputSwaps, describe_job

T = TypeVar("T")
_MAX_FILL_ROUNDS = 4
"""How often a directory is filled, in case contents vanish or sources change before the job has its copies."""
_MAX_DISK_FULL_BACKOFF_S = 60.0
_MAX_DEFERRED_ENTRIES = 100
_MAX_DEFERRED_BYTES = 16 * 1024 * 1024
_TASK_FILES = TypeAdapter(TaskFiles)
_ABSENT_PATH_PATTERN = re.compile(
    r"""(?<![^\s'])(/[^\s:']+)'?: No such file|No such file or directory: ['"](/.*)['"]"""
)


class _Context(NamedTuple):
    """What is known when a job is staged, and is needed when it has ended, perhaps by another process."""

    input_manifest: str
    input_digest: str
    warnings: list[str]
    origins: Sequence[Origin] = ()
    values_digest: str = ""


_CONTEXT = TypeAdapter(_Context)


class Staged(NamedTuple):
    """What a job needs to use its inputs.

    Attributes:
        mounts: The mounts, if it runs in a container.
        rest: The `Job.stage` that its target still has to call.
        matches: The files for those input patterns that it cannot expand itself.
    """

    mounts: list[ContainerMount]
    rest: Callable[[], None] | None
    matches: Matches


class JobFiles(JobStorage):
    """The files of one worker's jobs. The methods raise `TaskFailedError` for any problem with a job's files."""

    @cached_property
    def swaps(self) -> OutputSwaps:
        return OutputSwaps(self.host.site, self.access)

    @cached_property
    def examiner(self) -> InputExaminer:
        return InputExaminer(self)

    @cached_property
    def _undeclared_totals(self) -> UndeclaredTotals:
        return UndeclaredTotals()

    async def wait_for_reserve(self, report_wait: WaitReporter) -> None:
        """Wait until this host's disk has room for a job. Many small ones would otherwise use up its reserve."""

        def check() -> None:
            make_room(self.stores.site)
            check_reserve(self.stores.site.root)

        await _wait_for_disk_space(report_wait, run_in_thread, check)

    async def stage(
        self, assignment: AssignedAttempt, spec: JobSpec, env: Mapping[str, str], report_wait: WaitReporter,
        list_support: Callable[[Matches], Awaitable[Sequence[Entry]]] | None = None, *, is_started: bool = True,
        may_defer: bool = False,
    ) -> Staged:  # fmt: skip
        """Give a job its inputs, and the further files of `list_support`.

        Unless the job `is_started` next, its old outputs are left alone. With `may_defer`, the copying of a few small
        inputs is left to the job's target.

        Raises:
            MissingContentError: If outputs of upstream tasks are in no store.
        """
        dispatch = assignment.dispatch

        async def fill() -> Staged:
            resolved = await self.examiner.resolve(assignment, spec, env, report_wait)
            files = self.open(dispatch, report_wait)
            directory = resolved.selected.project_dir
            swaps_outputs = directory is not None and is_started and spec.outputs and spec.function is None
            plan = await self._plan(assignment, spec, resolved, files, report_wait, is_started=is_started)
            matches: Matches = {}
            if any(is_recursive(name) or (directory and "*" in name) for name in spec.inputs):
                inputs = resolved.selected.inputs
                matches = await run_in_thread(find_matches, spec, inputs, plan.inputs, directory, {**env, **spec.env})
            if list_support is not None:
                plan = plan._replace(support=await list_support(matches))
            rest = None
            is_small = _is_small(plan, resolved)
            assignment.has_large_inputs = not is_small
            if assignment.job_list is not None and not is_small:  # It is staged when it has a slot of its own.
                raise JobNotStartedError
            may_lack_contents = assignment.job_list is not None and (files.has_home or dispatch.code_address)
            is_deferred = may_defer and is_small and not (swaps_outputs or (may_lack_contents and directory is None))
            if is_deferred and isinstance(self.host, LocalJobHost):
                rest = self.host.defer_fill(dispatch.ref, dispatch.project, plan)
            else:
                await self._fill(dispatch, plan, files)
            confined = apply_default_image(spec, self.default_image)
            mounts = self._list_mounts(dispatch, confined, plan.inputs, directory)
            if directory is not None:
                if swaps_outputs:
                    delivered = [e.path for e in resolved.entries if e.kind != "directory" and not e.source]
                    upstream = resolved.selected.upstream
                    begin = partial(self.swaps.begin, places=plan.places)
                    await run_in_thread(begin, dispatch, spec, directory, upstream, delivered)
                versions = self.open_versions(dispatch)
                mounts += await run_in_thread(
                    self._enter_project, dispatch, confined, directory, resolved.entries, versions
                )
            return Staged(mounts, rest, matches)

        with translate_os_errors("cannot stage the job's inputs"):
            for _ in range(_MAX_FILL_ROUNDS - 1):
                with suppress(DigestMismatchError):
                    return await _wait_for_disk_space(report_wait, fill)
            return await _wait_for_disk_space(report_wait, fill)

    async def _plan(
        self, assignment: AssignedAttempt, spec: JobSpec, resolved: ResolvedInputs, files: RunFiles,
        report_wait: WaitReporter, *, is_started: bool,
    ) -> WorkspacePlan:  # fmt: skip
        dispatch = assignment.dispatch
        warnings = list[str]()
        places = dict[str, str]()
        spec = apply_default_image(spec, self.default_image)
        selected = resolved.selected
        entries = [*resolved.entries, *await self.url_inputs.download(spec, files.local, report_wait, assignment)]
        if selected.project_dir is None and (ignored := selected.inputs.ignored):
            note = f"note: left out {format_names(ignored)}, as such paths come only from this run's tasks"
            assignment.log("stderr", f"{note}\n")
        if conflicts := selected.inputs.conflicts:
            note = f"note: left out {format_names(conflicts)}, which several upstream tasks have written independently"
            assignment.log("stderr", f"{note}\n")
        products = list[str]()
        if spec.function is None and runs_make(selected.inputs.words):
            products = await run_in_thread(list_build_products, spec, entries, files.local)
        if selected.project_dir is None:
            entries = mark_outdated(entries, products)
        else:
            reject_old_objects(spec, products)
            warnings += await _prepare_project(selected.project_dir, selected, entries, files)
            if is_started and (spec.inputs or spec.outputs):
                found, places = await run_in_thread(self._check_project, assignment, selected.project_dir, selected)
                warnings += found
        assignment.warning = "; ".join(warnings)
        if not self.host.is_local:  # A virtual environment of this host is of no use there.
            entries = [entry for entry in entries if entry.kind != "link" or not entry.source]
        stores_manifests = self.host.is_local and not files.has_home
        manifest = await files.save(Manifest(entries), is_durable=False) if entries and not stores_manifests else ""
        return WorkspacePlan(
            inputs=entries,
            outputs=spec.outputs,
            temporary=spec.temporary,
            optional=spec.optional,
            # A confined job must not change a staging root.
            input_mode="copy" if dispatch.is_confined else spec.input_mode,
            project_dir=str(selected.project_dir or ""),
            inline_files=[*spec.files],
            places=places,
            rebuilt=products,
            lists_inputs=spec.function is not None,
            stores_manifests=stores_manifests,
            job=compute_job_key(dispatch, resolved.digest) if spec.outputs and selected.project_dir is None else "",
            writable=[]
            if spec.outputs
            else [normalize_path(w.text) for w in selected.inputs.words if w.use in ("redirect", "append")],
            context=json.dumps(
                _Context(manifest, resolved.digest, warnings, _find_origins(resolved), resolved.values_digest)
            ),
        )

    async def _fill(self, dispatch: Dispatch, plan: WorkspacePlan, files: RunFiles) -> None:
        for _ in range(_MAX_FILL_ROUNDS):
            if not (keys := await self.host.fill(dispatch.ref, dispatch.project, plan)):
                return
            missing = [entry for entry in (*plan.inputs, *plan.support) if entry.key in keys and entry.path[0] != "/"]
            await files.send(missing, self.host.get_store(dispatch.project))
        raise OSError(f"{missing[0].path} keeps disappearing from the store on {self.host.name}")

    def _check_project(
        self, assignment: AssignedAttempt, directory: Path, selected: SelectedInputs
    ) -> tuple[list[str], dict[str, str]]:
        """Keep a job from taking files of earlier runs for its inputs. Return warnings, and its places. This blocks."""
        spec = selected.spec
        warnings = self.swaps.settle_earlier(assignment.dispatch, spec, directory) if spec.outputs else []
        if spec.inputs and (stale := check_stale_inputs(directory, spec, selected.inputs, selected.upstream)):
            warnings.append(stale)
            assignment.is_uncacheable = True
        return warnings, self.swaps.claim_places(spec, directory)

    def _enter_project(
        self, dispatch: Dispatch, spec: JobSpec, directory: Path, inputs: Sequence[Entry], versions: SourceVersions
    ) -> list[ContainerMount]:
        """Record that a job starts in the workflow's directory, and return its further mounts. This blocks."""
        if not spec.is_workflow_function:
            self.writes.begin(dispatch, spec, directory, inputs)
        versions.begin_job(dispatch.n, spec)
        return self._hide_own_directories(directory) if spec.is_in_container else []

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
        self, assignment: AssignedAttempt, spec: JobSpec, report_wait: WaitReporter, written: Sequence[str] = (),
        runners_result: str = "",
    ) -> list[str]:  # fmt: skip
        """Store the outputs of a successful job, set `assignment.files`, and return warnings for the user.

        `written` has the paths to which the job itself is known to have written in place. `runners_result` is
        `JobFinished.collected`.
        """
        dispatch = assignment.dispatch
        files = self.open(dispatch, report_wait)
        retry = partial(_wait_for_disk_space, report_wait)
        with translate_os_errors("cannot store the job's outputs"):
            if runners_result:
                fields = json.loads(runners_result)
                collected = CollectedOutputs.from_json(fields)._replace(
                    input_manifest=fields[-2], output_manifest=fields[-1]
                )
            else:
                collected = await retry(self.host.collect, dispatch.ref, dispatch.project)
            # Even a reader moves the write-ahead log of an SQLite database into it, if it is the last to disconnect.
            edited = [path for path in collected.changed if path + WAL_SUFFIX not in collected.changed]
            if changed := [path for path in edited if path in PathPatterns(spec.inputs)]:
                message = (
                    f"the input {format_names(changed)} changed while the job ran; check it and run the task again"
                )
                raise TaskFailedError(FailureCause.REJECTED, message)
            if edited and spec.function is None:  # A function may do what it does in plain Python.
                await run_in_thread(self._reject_edited_inputs, spec, edited)
            entries = [entry._replace(task=NO_TASK) for entry in Manifest(collected.entries).validate()]
            if entries and not spec.outputs:
                upstream = await files.load(dispatch.layers)
                published = PathPatterns(spec.published)
                entries = await run_in_thread(lambda: [_add_base(entry, upstream, published) for entry in entries])
            elif matched := [e.path for e in entries if e.kind == "removed" and e.path not in spec.outputs]:  # By `*`.
                is_private = not any(entry.is_in_project for entry in entries)
                check_replaced_directories(spec, matched, await files.load(dispatch.layers), is_private=is_private)
            entries = await retry(files.share, entries, self.host.get_store(dispatch.project))
        try:  # The context has been on the job's host, which is not trusted.
            inputs, input_digest, warnings, origins, values_digest = _CONTEXT.validate_json(collected.context)
            outputs = _add_notes(Manifest(entries), dispatch.task_name, spec, origins)
            digest = collected.output_manifest if len(outputs) == len(entries) else ""
            if digest and runners_result:
                files.remember_stored(digest, Manifest(collected.entries))
            with translate_os_errors("cannot store the job's outputs"):
                digest = digest or (await retry(files.save, outputs) if outputs else "")
            inputs = collected.input_manifest or inputs
            output_digest = outputs.content_digest if entries else ""
            lines = "\n".join(written)
            assignment.files = _TASK_FILES.validate_python(
                TaskFiles(
                    digest, output_digest, inputs, input_digest, lines, _list_found(outputs, spec),
                    values_digest=values_digest,
                )
            )  # fmt: skip
        except ValidationError:
            raise TaskFailedError(FailureCause.LOST, "the record of the job's inputs was damaged") from None
        if spec.temporary and any(entry.is_in_project for entry in entries):
            assignment.files = assignment.files._replace(left=digest_lasting(outputs, spec))
        if collected.changed:
            project_dir = await run_in_thread(self.get_project_dir, spec)
            own = PathPatterns(str(Path(project_dir or "/", name)) for name in written)
            assignment.is_uncacheable |= any(path not in own for path in collected.changed)
        if collected.evicted_bytes:
            warnings.append(describe_eviction(collected.evicted_bytes))
        if collected.discarded:
            warnings += await self._keep_undeclared(assignment, spec, collected)
        return warnings

    async def _keep_undeclared(
        self, assignment: AssignedAttempt, spec: JobSpec, collected: CollectedOutputs
    ) -> list[str]:
        """Keep the other files that a successful job has written, say where in its log, and return warnings."""
        warnings = []
        names = format_names(collected.discarded, collected.discarded_count)
        note = f"discarded {names}; only files and links to them are kept"
        if spec.outputs:
            with translate_os_errors("cannot keep the files that the job has not declared"):
                kept = await self.host.keep_failed(assignment.ref, assignment.dispatch.project, ())
            host = kept.host or ("" if self.host.is_local else self.host.name)
            place = " on ".join(filter(None, [kept.directory, host]))
            note = f"kept {names} in {place} until a cleanup" if kept.directory else f"discarded {names}"
            note += "; to make a file a result, add it to outputs"
            warnings = self._undeclared_totals.add(assignment.dispatch.run, collected, kept, host)
        assignment.log("stderr", f"note: {note}\n")
        return warnings

    async def touch(self, assignment: AssignedAttempt, request: TouchRequest, env: Mapping[str, str]) -> None:
        """Set `assignment.files` as if a job had just read its inputs, and had written the outputs that exist."""
        spec = assignment.parse_spec(JobSpec)
        files = self.open(assignment.dispatch, assignment.report_wait)

        def record_locations(entries: Sequence[Entry]) -> None:
            for entry in entries:
                files.local.add_location(entry.key, entry.source)

        with translate_os_errors("cannot accept the job's outputs"):
            reader = SourceReader(self.access, files.local.digests)
            resolved = await self.examiner.resolve(assignment, spec, env, assignment.report_wait)
            entries = await self.examiner.list_touched(
                files, spec, request, reader, describe_job(assignment.dispatch).task
            )
            adopted = [entry for entry in entries if entry.source and entry.kind == "file"]
            await run_in_thread(record_locations, adopted)
            others = (entry._replace(source="") for entry in entries)
            outputs = Manifest([*others, *await files.share(adopted)]).validate()
            noted = _add_notes(outputs, assignment.dispatch.task_name, spec, _find_origins(resolved))
            assignment.files = TaskFiles(
                outputs=await files.save(noted) if noted else "",
                output_digest=outputs.content_digest if outputs else "",
                inputs=await files.save(Manifest(resolved.entries)) if resolved.entries else "",
                input_digest=resolved.digest,
                found=_list_found(outputs, spec),
                left=digest_lasting(outputs, spec) if resolved.selected.project_dir else "",
                touched_by=assignment.dispatch.run,
            )
        origin = f"adopted {format_names([entry.path for entry in adopted])}" if adopted else "kept its last result"
        if not adopted and request.time_s is None:
            origin = "its temporary outputs will be made if a task needs them"
        assignment.exit_summary = f"{TOUCHED_PREFIX}{origin}"
        assignment.log("stderr", f"note: {assignment.exit_summary}\n")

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

    async def record_writes(
        self, dispatch: Dispatch, spec: JobSpec, directory: PurePath, *, has_succeeded: bool
    ) -> dict[str, str]:
        """Record what a job that has ended in a directory has changed, if that is the project. See `WriteLog.close`."""
        if not self.host.is_local or directory == get_job_dir(self.host.site, dispatch.ref, spec.inputs):
            return {}
        versions = self.open_versions(dispatch)

        def record() -> dict[str, str]:
            uses = self.writes.end(dispatch, spec, Path(directory), has_succeeded=has_succeeded)
            versions.end_job(dispatch.n, uses)
            return uses

        with translate_os_errors("cannot record which files the job has written"):
            return await run_in_thread(record)

    async def record_left(
        self, assignment: AssignedAttempt, spec: JobSpec, uses: Mapping[str, str], absent: Collection[str]
    ) -> None:
        """Add the files that a cached function has left in the project, or missed there, to `assignment.files`."""
        assert assignment.files is not None
        reader = SourceReader(self.access, self.open(assignment.dispatch).local.digests)

        def record() -> str:
            if (directory := self.get_project_dir(spec)) is None:
                return ""
            outputs = hash_project_outputs(directory, spec, reader) if spec.outputs else ""
            assignment.is_uncacheable |= self.writes.has_stopped_writing(spec, uses)
            left = self.writes.record_left(spec, uses, outputs)
            names = add_absent_files(self.host.site, spec, absent)
            return digest_absent_files(names, left or outputs) if names else left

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

    async def drop_old_outputs(self, ref: AttemptRef) -> list[str]:
        """Dispose of the outputs that a successful job has replaced, and return warnings for the user."""
        if ref not in self.swaps.unsettled:
            return []
        with translate_os_errors("cannot remove the job's old outputs"):
            warnings = await run_in_thread(self.swaps.commit, ref)
        self.swaps.unsettled.discard(ref)
        return warnings

    async def restore_old_outputs(self, ref: AttemptRef, assignment: AssignedAttempt | None = None) -> None:
        """Undo what an unsuccessful job has done to its outputs. After an error, the task's next job does that."""
        if ref not in self.swaps.unsettled:
            return
        self.swaps.unsettled.discard(ref)
        with suppress(OSError, TaskFailedError):
            kept = await run_in_thread(self.swaps.roll_back, ref, is_late=assignment is None)
            if kept and assignment is not None:
                assignment.partial_output_dir = kept[-1]
                note = f"moved its incomplete outputs to {' and '.join(map(str, kept))}"
                assignment.log("stderr", f"note: {note}; to continue them instead, add `old_outputs: keep`\n")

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

    async def explain_earlier_directory(self, dispatch: Dispatch, spec: JobSpec, error_text: str) -> Hint:
        """Return a hint if a failed job may have followed a path into the private directory of an earlier one."""
        try:
            files = self.open(dispatch)
            upstream = await files.load(dispatch.layers)
            upload = await files.load_upload(spec.code)
        except (OSError, TaskFailedError):
            return Hint()

        def list_inputs() -> Sequence[Entry]:
            with suppress(OSError, TaskFailedError):
                resolver = InputResolver(spec, upstream, SourceReader(self.access, None), upload)
                return resolver.resolve(is_private=not self.get_project_dir(spec), missing_ok=True).entries
            return []

        inputs = await run_in_thread(list_inputs) if dispatch.layers else []
        return await explain_earlier_directory(dispatch.ref, error_text, inputs, files)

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
            if hint := self.examiner.explain_absence(absent):
                return hint
            resolver = InputResolver(spec, upstream, SourceReader(self.access, None), upload)
            return "" if self.get_project_dir(spec) else resolver.explain_failure(error_text)

        with suppress(TaskFailedError):
            return await run_in_thread(explain) if error_text else ""
        return ""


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


def _is_small(plan: WorkspacePlan, resolved: ResolvedInputs) -> bool:
    """Return whether a job's directory is filled so quickly, and so quietly, that this can simply be repeated."""
    entries = (*plan.inputs, *plan.support)
    has_notes = resolved.selected.inputs.ignored or resolved.selected.inputs.conflicts
    size_bytes = sum(entry.size_bytes for entry in entries)
    return len(entries) <= _MAX_DEFERRED_ENTRIES and size_bytes <= _MAX_DEFERRED_BYTES and not has_notes


def _find_origins(resolved: ResolvedInputs) -> list[Origin]:
    selected = resolved.selected
    return Lineage(selected.upstream).find_origins(selected.spec.inputs, resolved.entries)


def _add_notes(outputs: Manifest, task: str, spec: JobSpec, origins: Sequence[Origin]) -> Manifest:
    """Return the outputs of a job with what `publish` needs to know to replace them later."""
    notes = build_notes(outputs, task, spec.outputs, {*spec.optional}, origins if outputs else ())
    return Manifest([*notes, *outputs]) if notes else outputs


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
    directory: Path, selected: SelectedInputs, inputs: Sequence[Entry], files: RunFiles
) -> list[str]:
    """Prepare the workflow's directory for a job that works there, and return warnings for the user."""
    spec = selected.spec
    warnings = []
    if produced := [entry for entry in inputs if not entry.source and entry.path[0] != "/"]:
        await files.fetch(produced)
        warnings += await run_in_thread(_deliver, directory, files, inputs, spec, selected.upstream)
    if spec.outputs and spec.old_outputs_rule == "keep":
        warnings += await run_in_thread(_back_up_edited_results, directory, files, spec)
    return warnings


def _deliver(directory: Path, files: RunFiles, inputs: Sequence[Entry], spec: JobSpec, upstream: FileView) -> list[str]:
    """Copy outputs of upstream tasks into the workflow's directory, and return a warning for each file in the way.

    What earlier deliveries have left in an output directory or pattern is removed, because the job would see it. But
    unless the job keeps old outputs, those of other items stay, and stop it.
    """
    produced = PathPatterns(spec.produced)
    outputs = PathPatterns(spec.upstream_outputs)
    paths = {entry.path for entry in inputs}
    given = PathPatterns([*spec.inputs, *paths])
    units = Lineage(upstream).list_units()
    replaced = PathPatterns(units)

    def is_stale(path: str) -> bool:
        is_seen = spec.gets_upstream or path in given
        is_old = path not in paths and (path in produced or (is_seen and upstream.is_left_over(path, outputs)))
        return is_old and (spec.old_outputs_rule == "keep" or upstream.is_replaced(path) or path in replaced)

    with open_delivery(directory, files.local) as delivery:
        entries = (entry for entry in inputs if not entry.source and entry.path[0] != "/")
        delivery.place(entries, is_stale=is_stale, units=units)
    warnings = [
        f"moved your {name} to {path}, because a task has written that path" for name, path in delivery.backups.items()
    ]
    if retired := delivery.retired:
        warnings.append(f"moved the outdated input {format_names(sorted(retired))} to {STATE_DIR_NAME}/backups")
    return warnings


def _back_up_edited_results(directory: Path, files: RunFiles, spec: JobSpec) -> list[str]:
    """Copy the outputs of a job that have been published in place and then edited, and return a warning for each."""
    if not has_deliveries(directory):
        return []
    with open_delivery(directory, files.local) as delivery:
        delivery.back_up_edited(name for name, _, _ in iter_project_files(directory, spec.outputs))
    return [f"saved your edited {name} as {path}" for name, path in delivery.backups.items()]
