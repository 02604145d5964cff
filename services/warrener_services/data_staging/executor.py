"""The executor of the staging worker, which passes each request to the part that handles it.

A stage task copies files into a run, out of it, or between two hosts. Sensor checks get the same access restrictions.

An outage does not stop a stage task. While its lease is expired, a copy replaces no destination. It also pauses, unless
its source could not continue after the pause: such a copy goes on into a partial file that no other attempt uses.
Publishing goes on too, because it holds a lock on its destination, and never replaces the results of a later run.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import timedelta
from functools import partial
from typing import Final

from warrener.config.settings import WorkerSettings
from warrener.core.backoff import retry_while_unavailable
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.shell_and_paths import is_url
from warrener.files.local_access import LocalAccess
from warrener.files.manifest import FileView
from warrener.files.run_files import RunFiles, SiteFiles
from warrener.files.transfers.http import RestrictedHttpClient
from warrener.files.transfers.registry import TransferRegistry
from warrener.formats.json_utils import Json
from warrener.fs.command_context import COMMAND_LOOKUP, use_command_permissions
from warrener.fs.project_roots import current_project
from warrener.fs.threads import run_in_thread
from warrener.messages.file_requests import (
    FilesRequest,
    JobQuery,
)
from warrener.messages.files import FILES_FIELD, TaskFiles
from warrener.messages.sensors import SensorCheck, SensorResult
from warrener.model.task_kinds import TaskKind
from warrener.ssh.connections import uses_own_credentials
from warrener.worker.executor import AssignedAttempt
from warrener.worker.transfers import TransferSuspension
from warrener.workflows.item_sources import list_remote_glob_items, read_page
from warrener.workflows.job_inputs import SourceReader
from warrener.workflows.planning.map_items import ListingSpec
from warrener.workflows.published_outputs import (
    RESULT_LIST,
    ResultList,
    check_named_results,
    describe_publication,
    list_requested,
)
from warrener.workflows.source_digests import hash_sources, list_sources
from warrener.workflows.spec.task_kinds import StageTaskSpec
from warrener_services.data_staging.item_copies import ItemCopier
from warrener_services.data_staging.progress import StagingProgressTracker
from warrener_services.data_staging.publishing import (
    BucketPublisher,
    keep_result_list,
    offer_to_client,
    publish_to_directory,
)
from warrener_services.data_staging.sensors import check_file_sensor, check_url_sensor
from warrener_services.data_staging.task_files import TaskDirectoryTransfer
from warrener_services.data_staging.task_output import build_output, describe_results, report_published

_DEFAULT_MAX_SUSPENSION: Final = WorkerSettings.model_fields["max_suspension"].default


class StageExecutor:
    """Executes stage tasks and sensor checks.

    Args:
        transfers: The worker's transfers.
        stores: The stores that the worker can reach. The default is that of each attempt's site alone.
        max_suspension: How long a task whose lease has expired waits for a scheduler.
    """

    kind = TaskKind.STAGE

    def __init__(
        self,
        transfers: TransferRegistry,
        stores: SiteFiles | None = None,
        max_suspension: timedelta = _DEFAULT_MAX_SUSPENSION,
    ) -> None:
        self._max_suspension = max_suspension
        self._commands = COMMAND_LOOKUP.get()
        self._stores = stores
        self._transfers = transfers
        self._settings = transfers.context.settings
        self._http = RestrictedHttpClient(
            self._settings.stage_hosts,
            is_trusted=uses_own_credentials(self._settings),
            max_wait=self._settings.stage_max_wait,
        )
        self._copier = ItemCopier(transfers)

    async def check_sensor(self, request: SensorCheck) -> SensorResult:
        current_project.set(request.project)
        if request.type == "http":
            return await check_url_sensor(self._http, request.location)
        return await check_file_sensor(self._transfers, request)

    async def execute(self, assignment: AssignedAttempt) -> Json:
        async with use_command_permissions(self._commands, assignment.dispatch.run):
            return await self._execute_attempt(assignment)

    async def _execute_attempt(self, assignment: AssignedAttempt) -> Json:
        if assignment.dispatch.is_confined:
            from warrener.workflows.spec.confinement import check_access

            check_access(await run_in_thread(LocalAccess.from_settings, self._settings))
        dispatch = assignment.dispatch
        stores = self._stores or SiteFiles(assignment.site)
        files = stores.open(
            dispatch.project,
            assignment.report_wait,
            run_site=dispatch.run_site,
            upload_link=dispatch.code_address,
        )
        suspension = TransferSuspension(assignment, self._max_suspension.total_seconds())
        run = TaskDirectoryTransfer(assignment, files, suspension.wait_for_lease)
        hash_spec = partial(self._hash_sources, assignment, files)
        try:
            if FILES_FIELD in dispatch.body:
                request = FilesRequest.model_validate(dispatch.body[FILES_FIELD])
                if not request.queries:
                    return await files.handle(request)
                queries = [one for one in request.queries if isinstance(one, JobQuery)]
                return [{"n": one.n, "digest": await hash_spec(one.job)} for one in queries]
            if "items" in dispatch.body:
                assignment.parse_spec(StageTaskSpec)  # This rejects invalid items before their sources are read.
            # The digest comes first, so that a later change is noticed. For a glob, that is before its first page.
            digest = "" if dispatch.body.get("item_count") else await hash_spec(dispatch.body)
            output = await self._execute(assignment, run)
            if digest:
                assignment.files = (assignment.files or TaskFiles())._replace(input_digest=digest)
        except OSError as error:
            raise TaskFailedError(FailureCause.STAGE, f"cannot access the run's files: {error}") from error
        return output

    async def _hash_sources(self, assignment: AssignedAttempt, files: RunFiles, body: Mapping[str, Json]) -> str:
        if not list_sources(body):
            return ""
        reader = SourceReader(await run_in_thread(LocalAccess.from_settings, self._settings), files.local.digests)
        list_remote = partial(list_remote_glob_items, site=assignment.site, report_wait=assignment.report_wait)
        return await hash_sources(body, reader, self._transfers.get_object_store, list_remote)

    async def _execute(self, assignment: AssignedAttempt, run: TaskDirectoryTransfer) -> Json:
        dispatch = assignment.dispatch
        report_wait = assignment.report_wait
        load_upstream = partial(run.files.load, dispatch.layers)
        if "source" in dispatch.body:
            access = await run_in_thread(LocalAccess.from_settings, self._settings)
            page = await read_page(
                assignment.parse_spec(ListingSpec), run.files, dispatch.layers, access,
                get_object_store=self._transfers.get_object_store, site=assignment.site, report_wait=report_wait,
            )  # fmt: skip
            return page.model_dump()
        spec = assignment.parse_spec(StageTaskSpec)
        if spec.publish is not None:
            upstream = await load_upstream()
            if spec.is_requested:
                spec = list_requested(spec, upstream)
            else:
                check_named_results(spec, upstream)
            return await self._publish(spec, upstream, run, assignment)
        return await self._copier.copy(spec, run, assignment)

    async def _publish(
        self, spec: StageTaskSpec, upstream: FileView, run: TaskDirectoryTransfer, assignment: AssignedAttempt
    ) -> Json:
        assert spec.publish is not None
        to = spec.publish.destination
        publication = describe_publication(spec, assignment.dispatch.workflow, assignment.dispatch.chain_id)
        if spec.code is not None and not to.startswith("/") and not is_url(to):
            offered = await offer_to_client(to, publication, upstream, run)
            files = describe_results(entry for entry in offered if entry.kind != "directory")
            return build_output(files, result_list=run.outputs[RESULT_LIST].digest)
        if is_url(to):
            progress = StagingProgressTracker(assignment, 1)
            report_wait = assignment.report_wait
            publisher = BucketPublisher(to, self._transfers.get_object_store(to), run, report_wait)
            request = partial(publisher.publish, publication, upstream, progress.observe)
            result = await retry_while_unavailable(request, report_wait)
            progress.finish()
        else:
            access = await run_in_thread(LocalAccess.from_settings, self._settings)
            result = await publish_to_directory(
                spec, publication, upstream, run.files, access, run_id=assignment.dispatch.run
            )
        output = await run_in_thread(report_published, result, publication.patterns, assignment)
        if "omitted" in output:
            await run_in_thread(keep_result_list, ResultList(to, publication, result.list_files()), run)
            await run.commit()
        return output
