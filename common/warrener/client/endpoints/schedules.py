"""The client methods for deployed workflows, their schedules and their backfills."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import date, datetime
from functools import partial
from secrets import token_hex
from typing import TYPE_CHECKING, Any

from warrener.api.base import MAX_PAGE_SIZE
from warrener.api.runs import SubmittedRun
from warrener.client import api_models as api
from warrener.client.endpoints.base import warn_of_undeliverable
from warrener.client.endpoints.run_queries import RunQueryApi
from warrener.client.endpoints.uploads import ANY_PARAMS, UploadApi
from warrener.client.requests import LARGE_TIMEOUT_S, HttpRequest, as_dict, build_path, load_definition
from warrener.formats.json_utils import Json

if TYPE_CHECKING:
    from warrener.client.requests import WorkflowSource


class ScheduleApi(RunQueryApi, UploadApi):
    """The client methods for deployed workflows, schedules and backfills."""

    async def deploy(
        self, /, workflow: WorkflowSource, *, project: str | None = None, choose: Sequence[str] = (), **extra: Any
    ) -> api.schedules.DeployResponse:
        """Register a workflow under its name, and activate its schedule.

        Args:
            workflow: Anything that `submit` accepts.
            project: The workflow's project, if it is not the default project.
            choose: `["pin-data"]` lets all runs of a schedule or a trigger use today's copy of the data files, if the
                workers cannot read the workflow's directory.
            **extra: Further fields of `DeployRequest`: `owner`, `after` and `dry_run`.

        Raises:
            InvalidWorkflowError: If the workflow is invalid.
            ChoiceRequiredError: If the runs would use such a copy, and `choose` does not allow that.
            ConflictError: If `after` is not the current version, or another user deployed at the same time.
        """
        self._connection.expect_workflow()
        dry_run = bool(extra.get("dry_run"))
        workflow = await self._prepare_file(workflow, ANY_PARAMS, project, dry_run=dry_run, choose=choose)
        body = {"by": self._owner, "workflow": load_definition(workflow), **extra}
        response = await self._post(api.schedules.DeployResponse, "/deployments", body, project=project)
        warn_of_undeliverable(response.warnings)
        return response

    async def undeploy(self, workflow: str, *, project: str | None = None) -> api.schedules.ScheduleView:
        """Remove a deployed workflow, which ends its schedule. Its runs and its history are kept.

        Raises:
            NotFoundError: If the workflow is not deployed.
        """
        path = build_path("deployments", workflow)
        return await self._send(
            api.schedules.ScheduleView, HttpRequest("DELETE", path, {"by": self._owner, "project": project})
        )

    async def get_workflow_state(self, workflow: str, *, project: str | None = None) -> api.workflows.WorkflowStateView:
        """Return what a Python workflow keeps between its runs. It is empty if no run has saved anything."""
        return await self._get(
            api.workflows.WorkflowStateView, build_path("workflows", workflow, "state"), project=project
        )

    async def clear_workflow_state(
        self, workflow: str, *, project: str | None = None
    ) -> api.workflows.WorkflowStateView:
        """Empty the state of a Python workflow, and return what it was.

        Raises:
            ConflictError: If a run is using it.
        """
        path = build_path("workflows", workflow, "state")
        return await self._send(
            api.workflows.WorkflowStateView, HttpRequest("DELETE", path, {"project": project}, idempotent=False)
        )

    async def list_schedules(
        self, *, project: str | None = None, after: str = "", limit: int = MAX_PAGE_SIZE
    ) -> list[api.schedules.ScheduleView]:
        """List deployed workflows, sorted by name and starting after the name `after`."""
        return await self._get(
            list[api.schedules.ScheduleView], "/deployments", project=project, after=after, limit=limit
        )

    async def get_schedule(
        self, workflow: str, *, project: str | None = None, count: int = 5
    ) -> api.schedules.ScheduleDetailView:
        """Return a deployed workflow with its next `count` scheduled times.

        Raises:
            NotFoundError: If the workflow is not deployed.
        """
        return await self._get(
            api.schedules.ScheduleDetailView, build_path("deployments", workflow), project=project, count=count
        )

    async def trigger(
        self,
        workflow: str,
        params: Mapping[str, Json] | None = None,
        *,
        project: str | None = None,
        key: str | None = None,
    ) -> SubmittedRun:
        """Start a run of a deployed workflow immediately.

        Args:
            workflow: The name of the deployed workflow.
            params: Parameter values, which override those of the schedule.
            project: The workflow's project, if it is not the default project.
            key: An idempotency key. The same key always returns the same run.

        Raises:
            NotFoundError: If the workflow is not deployed. This method can also raise the same errors as `submit`.
        """
        params = await self._encrypt_params(workflow, params, project)
        body = {"by": self._owner, "params": params, "key": key or token_hex(10)}
        return await self._post(SubmittedRun, build_path("deployments", workflow, "trigger"), body, project=project)

    async def list_workflows(
        self, *, project: str | None = None, search: str = "", after: str = "", limit: int = 50
    ) -> api.workflows.WorkflowPage:
        """Return a page of the workflows that are deployed or have runs, with their schedules and latest runs.

        Args:
            project: The project, if it is not the default project.
            search: List only the workflows whose name contains this text, in any case.
            after: The `next` value of the previous page.
            limit: The maximum number of workflows.
        """
        return await self._get(
            api.workflows.WorkflowPage, "/workflows", project=project, search=search, after=after, limit=limit
        )

    async def get_workflow(
        self,
        workflow: str,
        *,
        project: str | None = None,
        source_run: str | None = None,
        large_definition: bool = False,
    ) -> api.workflows.WorkflowDetailView:
        """Return a workflow with the definition and the parameters that `start_run` would use.

        A definition of more than 256 KiB is left out, unless `large_definition` is set.

        Raises:
            NotFoundError: If the workflow is not deployed and has no runs.
        """
        query = {"project": project, "source_run": source_run, "large_definition": large_definition or None}
        return await self._get(api.workflows.WorkflowDetailView, build_path("workflows", workflow), **query)

    async def start_run(
        self,
        workflow: str,
        params: Mapping[str, Json] | None = None,
        *,
        project: str | None = None,
        source_run: str | None = None,
        key: str | None = None,
    ) -> SubmittedRun:
        """Start a run of a workflow that is deployed or has been run before, without its file.

        Args:
            workflow: The name of the workflow.
            params: The values of the workflow's parameters. They are not copied from the source run.
            project: The workflow's project, if it is not the default project.
            source_run: An earlier run whose definition and project to use. The default is the deployed
                definition, as for `trigger`, or else that of the latest run, preferring the caller's own.
            key: An idempotency key. The same key always returns the same run.

        Raises:
            NotFoundError: If the workflow is not deployed and has no runs. This method can also raise the same errors
                as `submit`.
        """
        body = {
            "by": self._owner,
            "params": await self._encrypt_params(workflow, params, project, source_run),
            "source_run": source_run,
            "key": key or token_hex(10),
        }
        return await self._post(SubmittedRun, build_path("workflows", workflow, "runs"), body, project=project)

    async def _encrypt_params(
        self, workflow: str, params: Mapping[str, Json] | None, project: str | None, source_run: str | None = None
    ) -> Mapping[str, Json]:
        """Return the parameters for a stored workflow, with the secret ones encrypted if it is written in Python."""
        from warrener.client.secret_params import encrypt_params, find_secret_params

        given = as_dict("params", params)
        if not find_secret_params(given):
            return given
        if source_run is not None:
            project = (await self.get_status(source_run, max_tasks=0)).project
        found = await self.get_workflow(workflow, project=project, source_run=source_run, large_definition=True)
        return await encrypt_params(found.definition or {}, given, partial(self._seal_once, project=project))

    async def list_occurrences(
        self, workflow: str, *, project: str | None = None, before: datetime | None = None, limit: int = 50
    ) -> api.schedules.ScheduleOccurrencePage:
        """Return a page of a schedule's history, latest logical time first.

        Pass the page's `next` as `before` to get the next page.

        Raises:
            NotFoundError: If the workflow is unknown.
        """
        path = build_path("deployments", workflow, "occurrences")
        return await self._get(
            api.schedules.ScheduleOccurrencePage,
            path,
            project=project,
            before=before and before.isoformat(),
            limit=limit,
        )

    async def create_backfill(
        self, /, workflow: str, start: date | str, end: date | str, *, project: str | None = None, **extra: Any
    ) -> api.schedules.BackfillResponse:
        """Submit a run of a deployed workflow for each past logical time in a range.

        Args:
            workflow: The name of the deployed workflow.
            start: The first date or time, which is included.
            end: The last date, which is included, or the end time, which is not.
            project: The workflow's project, if it is not the default project.
            **extra: Further fields of `BackfillRequest`, such as `parallel` and `dry_run`.

        Raises:
            NotFoundError: If the workflow is not deployed.
            InvalidWorkflowError: If the arguments are invalid.
            ConflictError: If the backfill needs `confirmed`, or the workflow has no schedule.
        """
        # The client chooses the key, so that retries are safe.
        body = {"by": self._owner, "key": token_hex(6), "from": str(start), "to": str(end), **extra}
        path = build_path("deployments", workflow, "backfills")
        request = HttpRequest("POST", path, {"project": project}, body, timeout_s=LARGE_TIMEOUT_S)
        return await self._send(api.schedules.BackfillResponse, request)
