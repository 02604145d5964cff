"""The client methods for deployed workflows, their schedules and their backfills."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping
from dataclasses import replace
from datetime import date, datetime
from pathlib import Path
from secrets import token_hex
from typing import TYPE_CHECKING, Any

from warrener.api.base import MAX_PAGE_SIZE
from warrener.api.runs import SubmittedRun
from warrener.api.schedules import BackfillView, DeployResponse, OccurrencePage, ScheduleDetailView, ScheduleView
from warrener.client.address import get_default_owner
from warrener.client.requests import HttpRequest, as_dict, build_path, encode_json_body, load_definition
from warrener.client.responses import parse_view
from warrener.core.json_utils import Json

if TYPE_CHECKING:
    from warrener.workflow.builder import Workflow


class ScheduleApi(ABC):
    """The methods of `Client` for deployed workflows, schedules and backfills."""

    @abstractmethod
    def _send(self, request: HttpRequest) -> Json: ...

    def deploy(
        self, workflow: Workflow | Mapping[str, Json] | Path | str, *, project: str | None = None, **extra: Any
    ) -> DeployResponse:
        """Register a workflow under its name, and activate its schedule.

        Args:
            workflow: A `Workflow`, a definition as a mapping, or the path of a YAML file.
            project: The workflow's project, if it is not the default project.
            **extra: Further fields of `DeployRequest`: `owner`, `after` and `dry_run`.

        Raises:
            InvalidWorkflowError: If the workflow is invalid.
            ConflictError: If `after` is not the current version, or another user deployed at the same time.
        """
        return parse_view(DeployResponse, self._send(_build_post(project, workflow=load_definition(workflow), **extra)))

    def undeploy(self, workflow: str, *, project: str | None = None) -> ScheduleView:
        """Remove a deployed workflow, which ends its schedule and backfills. Its runs and its history are kept.

        Raises:
            NotFoundError: If the workflow is not deployed.
        """
        return parse_view(ScheduleView, self._send(_build_post(project, workflow, "remove")))

    def list_schedules(
        self, *, project: str | None = None, after: str = "", limit: int = MAX_PAGE_SIZE
    ) -> list[ScheduleView]:
        """List deployed workflows, sorted by name and starting after the name `after`."""
        return [parse_view(ScheduleView, item) for item in self._send(_build_get(project, after=after, limit=limit))]

    def get_schedule(self, workflow: str, *, project: str | None = None, count: int = 5) -> ScheduleDetailView:
        """Return a deployed workflow with its next `count` scheduled times.

        Raises:
            NotFoundError: If the workflow is not deployed.
        """
        return parse_view(ScheduleDetailView, self._send(_build_get(project, workflow, count=count)))

    def pause_schedule(self, workflow: str, *, project: str | None = None, reason: str = "") -> ScheduleView:
        """Pause a workflow's schedule, so that it starts no more runs. Its backfills continue.

        Raises:
            NotFoundError: If the workflow is not deployed.
            ConflictError: If the workflow has no schedule.
        """
        return parse_view(ScheduleView, self._send(_build_post(project, workflow, "pause", reason=reason)))

    def resume_schedule(self, workflow: str, *, project: str | None = None) -> ScheduleView:
        """Resume a paused schedule. Its `misfire` policy determines what happens to the times that it missed.

        Raises:
            NotFoundError: If the workflow is not deployed.
        """
        return parse_view(ScheduleView, self._send(_build_post(project, workflow, "resume")))

    def pause_schedules(self, label: str, *, project: str | None = None, reason: str = "") -> list[ScheduleView]:
        """Pause all schedules that have a label, in one operation.

        Raises:
            NotFoundError: If no schedule has this label.
        """
        request = replace(_build_post(project, reason=reason), path=build_path("schedule-labels", label, "pause"))
        return [parse_view(ScheduleView, item) for item in self._send(request)]

    def resume_schedules(self, label: str, *, project: str | None = None) -> list[ScheduleView]:
        """Resume all schedules that have a label, in one operation.

        Raises:
            NotFoundError: If no schedule has this label.
        """
        request = replace(_build_post(project), path=build_path("schedule-labels", label, "resume"))
        return [parse_view(ScheduleView, item) for item in self._send(request)]

    def trigger(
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
        request = _build_post(project, workflow, "trigger", params=as_dict("params", params), key=key or token_hex(10))
        return parse_view(SubmittedRun, self._send(request))

    def list_occurrences(
        self, workflow: str, *, project: str | None = None, before: datetime | None = None, limit: int = 50
    ) -> OccurrencePage:
        """Return a page of a schedule's history, latest logical time first.

        Pass the page's `next` as `before` to get the next page.

        Raises:
            NotFoundError: If the workflow is unknown.
        """
        request = _build_get(project, workflow, "occurrences", before=before and before.isoformat(), limit=limit)
        return parse_view(OccurrencePage, self._send(request))

    def create_backfill(
        self, workflow: str, start: date | str, end: date | str, *, project: str | None = None, **extra: Any
    ) -> BackfillView:
        """Start a backfill, which runs a deployed workflow for past logical times.

        Args:
            workflow: The name of the deployed workflow.
            start: The first date or time, which is included.
            end: The last date, which is included, or the end time, which is not.
            project: The workflow's project, if it is not the default project.
            **extra: Further fields of `BackfillRequest`, such as `parallel` and `dry_run`.

        Raises:
            NotFoundError: If the workflow is not deployed.
            InvalidWorkflowError: If the arguments are invalid.
            ConflictError: If the backfill needs `confirmed`, its ID is taken, or too many backfills are unfinished.
        """
        return parse_view(BackfillView, self._send(_build_backfill(project, workflow, start, end, extra)))

    def get_backfill(self, backfill: str) -> BackfillView:
        """Return the progress of a backfill.

        Raises:
            NotFoundError: If there is no such backfill.
        """
        return parse_view(BackfillView, self._send(HttpRequest("GET", build_path("backfills", backfill))))

    def pause_backfill(self, backfill: str) -> BackfillView:
        """Pause a backfill. The runs that it has already started continue.

        Raises:
            NotFoundError: If there is no such backfill.
            ConflictError: If the backfill has already ended.
        """
        return parse_view(BackfillView, self._send(HttpRequest("POST", build_path("backfills", backfill, "pause"))))

    def resume_backfill(self, backfill: str) -> BackfillView:
        """Resume a paused backfill.

        Raises:
            NotFoundError: If there is no such backfill.
            ConflictError: If the backfill has already ended.
        """
        return parse_view(BackfillView, self._send(HttpRequest("POST", build_path("backfills", backfill, "resume"))))

    def cancel_backfill(self, backfill: str) -> BackfillView:
        """Cancel a backfill. The runs that it has already started continue.

        Raises:
            NotFoundError: If there is no such backfill.
            ConflictError: If the backfill has already ended.
        """
        return parse_view(BackfillView, self._send(HttpRequest("POST", build_path("backfills", backfill, "cancel"))))


class AsyncScheduleApi(ABC):
    """The methods of `AsyncClient` for deployed workflows, schedules and backfills."""

    @abstractmethod
    async def _send(self, request: HttpRequest) -> Json: ...

    async def deploy(
        self, workflow: Workflow | Mapping[str, Json] | Path | str, *, project: str | None = None, **extra: Any
    ) -> DeployResponse:
        """Register a workflow under its name, and activate its schedule.

        Args:
            workflow: A `Workflow`, a definition as a mapping, or the path of a YAML file.
            project: The workflow's project, if it is not the default project.
            **extra: Further fields of `DeployRequest`: `owner`, `after` and `dry_run`.

        Raises:
            InvalidWorkflowError: If the workflow is invalid.
            ConflictError: If `after` is not the current version, or another user deployed at the same time.
        """
        return parse_view(
            DeployResponse, await self._send(_build_post(project, workflow=load_definition(workflow), **extra))
        )

    async def undeploy(self, workflow: str, *, project: str | None = None) -> ScheduleView:
        """Remove a deployed workflow, which ends its schedule and backfills. Its runs and its history are kept.

        Raises:
            NotFoundError: If the workflow is not deployed.
        """
        return parse_view(ScheduleView, await self._send(_build_post(project, workflow, "remove")))

    async def list_schedules(
        self, *, project: str | None = None, after: str = "", limit: int = MAX_PAGE_SIZE
    ) -> list[ScheduleView]:
        """List deployed workflows, sorted by name and starting after the name `after`."""
        return [
            parse_view(ScheduleView, item) for item in await self._send(_build_get(project, after=after, limit=limit))
        ]

    async def get_schedule(self, workflow: str, *, project: str | None = None, count: int = 5) -> ScheduleDetailView:
        """Return a deployed workflow with its next `count` scheduled times.

        Raises:
            NotFoundError: If the workflow is not deployed.
        """
        return parse_view(ScheduleDetailView, await self._send(_build_get(project, workflow, count=count)))

    async def pause_schedule(self, workflow: str, *, project: str | None = None, reason: str = "") -> ScheduleView:
        """Pause a workflow's schedule, so that it starts no more runs. Its backfills continue.

        Raises:
            NotFoundError: If the workflow is not deployed.
            ConflictError: If the workflow has no schedule.
        """
        return parse_view(ScheduleView, await self._send(_build_post(project, workflow, "pause", reason=reason)))

    async def resume_schedule(self, workflow: str, *, project: str | None = None) -> ScheduleView:
        """Resume a paused schedule. Its `misfire` policy determines what happens to the times that it missed.

        Raises:
            NotFoundError: If the workflow is not deployed.
        """
        return parse_view(ScheduleView, await self._send(_build_post(project, workflow, "resume")))

    async def pause_schedules(self, label: str, *, project: str | None = None, reason: str = "") -> list[ScheduleView]:
        """Pause all schedules that have a label, in one operation.

        Raises:
            NotFoundError: If no schedule has this label.
        """
        request = replace(_build_post(project, reason=reason), path=build_path("schedule-labels", label, "pause"))
        return [parse_view(ScheduleView, item) for item in await self._send(request)]

    async def resume_schedules(self, label: str, *, project: str | None = None) -> list[ScheduleView]:
        """Resume all schedules that have a label, in one operation.

        Raises:
            NotFoundError: If no schedule has this label.
        """
        request = replace(_build_post(project), path=build_path("schedule-labels", label, "resume"))
        return [parse_view(ScheduleView, item) for item in await self._send(request)]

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
        request = _build_post(project, workflow, "trigger", params=as_dict("params", params), key=key or token_hex(10))
        return parse_view(SubmittedRun, await self._send(request))

    async def list_occurrences(
        self, workflow: str, *, project: str | None = None, before: datetime | None = None, limit: int = 50
    ) -> OccurrencePage:
        """Return a page of a schedule's history, latest logical time first.

        Pass the page's `next` as `before` to get the next page.

        Raises:
            NotFoundError: If the workflow is unknown.
        """
        request = _build_get(project, workflow, "occurrences", before=before and before.isoformat(), limit=limit)
        return parse_view(OccurrencePage, await self._send(request))

    async def create_backfill(
        self, workflow: str, start: date | str, end: date | str, *, project: str | None = None, **extra: Any
    ) -> BackfillView:
        """Start a backfill, which runs a deployed workflow for past logical times.

        Args:
            workflow: The name of the deployed workflow.
            start: The first date or time, which is included.
            end: The last date, which is included, or the end time, which is not.
            project: The workflow's project, if it is not the default project.
            **extra: Further fields of `BackfillRequest`, such as `parallel` and `dry_run`.

        Raises:
            NotFoundError: If the workflow is not deployed.
            InvalidWorkflowError: If the arguments are invalid.
            ConflictError: If the backfill needs `confirmed`, its ID is taken, or too many backfills are unfinished.
        """
        return parse_view(BackfillView, await self._send(_build_backfill(project, workflow, start, end, extra)))

    async def get_backfill(self, backfill: str) -> BackfillView:
        """Return the progress of a backfill.

        Raises:
            NotFoundError: If there is no such backfill.
        """
        return parse_view(BackfillView, await self._send(HttpRequest("GET", build_path("backfills", backfill))))

    async def pause_backfill(self, backfill: str) -> BackfillView:
        """Pause a backfill. The runs that it has already started continue.

        Raises:
            NotFoundError: If there is no such backfill.
            ConflictError: If the backfill has already ended.
        """
        return parse_view(
            BackfillView, await self._send(HttpRequest("POST", build_path("backfills", backfill, "pause")))
        )

    async def resume_backfill(self, backfill: str) -> BackfillView:
        """Resume a paused backfill.

        Raises:
            NotFoundError: If there is no such backfill.
            ConflictError: If the backfill has already ended.
        """
        return parse_view(
            BackfillView, await self._send(HttpRequest("POST", build_path("backfills", backfill, "resume")))
        )

    async def cancel_backfill(self, backfill: str) -> BackfillView:
        """Cancel a backfill. The runs that it has already started continue.

        Raises:
            NotFoundError: If there is no such backfill.
            ConflictError: If the backfill has already ended.
        """
        return parse_view(
            BackfillView, await self._send(HttpRequest("POST", build_path("backfills", backfill, "cancel")))
        )


def _build_get(project: str | None, /, *segments: str, **query: Json) -> HttpRequest:
    given = {name: value for name, value in {"project": project, **query}.items() if value is not None}
    return HttpRequest("GET", build_path("schedules", *segments), given)


def _build_post(project: str | None, /, *segments: str, **body: Json) -> HttpRequest:
    base = _build_get(project, *segments)
    return HttpRequest("POST", base.path, base.query, encode_json_body({"by": get_default_owner(), **body}))


def _build_backfill(
    project: str | None, workflow: str, start: date | str, end: date | str, extra: Mapping[str, Json]
) -> HttpRequest:
    """Build the request for a backfill. The client chooses its ID, so that retries are safe."""
    return _build_post(
        project, workflow, "backfills", **{"id": token_hex(6), "from": str(start), "to": str(end), **extra}
    )
