"""The methods of both clients that are about deployed workflows, their schedules and their backfills."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping
from dataclasses import replace
from datetime import date, datetime
from pathlib import Path
from secrets import token_hex
from typing import TYPE_CHECKING, Any, Literal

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
    """The questions of `Client` about schedules."""

    @abstractmethod
    def _send(self, request: HttpRequest) -> Json: ...

    def deploy(
        self, workflow: Workflow | Mapping[str, Json] | Path | str, *, project: str | None = None, **extra: Any
    ) -> DeployResponse:
        """Keep a workflow under its name, and let its schedule fire. Raises InvalidWorkflow, and Conflict.

        `more`: `owner`, `after` and `dry_run`, as `DeployRequest` has them.
        """
        return parse_view(DeployResponse, self._send(_build_post(project, workflow=load_definition(workflow), **extra)))

    def undeploy(self, workflow: str, *, project: str | None = None) -> ScheduleView:
        """End the schedule and the backfills of a workflow; its runs and its ledger stay. Raises NotFound."""
        return parse_view(ScheduleView, self._send(_build_post(project, workflow, "remove")))

    def list_schedules(
        self, *, project: str | None = None, after: str = "", limit: int = MAX_PAGE_SIZE
    ) -> list[ScheduleView]:
        """List deployed workflows by their names, behind the name `after`."""
        return [parse_view(ScheduleView, item) for item in self._send(_build_get(project, after=after, limit=limit))]

    def get_schedule(self, workflow: str, *, project: str | None = None, count: int = 5) -> ScheduleDetailView:
        """Return a deployed workflow with its next `count` fires; raises NotFound."""
        return parse_view(ScheduleDetailView, self._send(_build_get(project, workflow, count=count)))

    def pause_schedule(self, workflow: str, *, project: str | None = None, reason: str = "") -> ScheduleView:
        """Let a schedule start no runs; its backfills go on. Raises NotFound, and Conflict without a schedule."""
        return parse_view(ScheduleView, self._send(_build_post(project, workflow, "pause", reason=reason)))

    def resume_schedule(self, workflow: str, *, project: str | None = None) -> ScheduleView:
        """End a pause; `misfire` decides on the fires that it has missed. Raises NotFound."""
        return parse_view(ScheduleView, self._send(_build_post(project, workflow, "resume")))

    def control_schedules(
        self, label: str, action: Literal["pause", "resume"], *, project: str | None = None, reason: str = ""
    ) -> list[ScheduleView]:
        """Pause or resume all schedules with a label, as one. Raises NotFound."""
        request = replace(_build_post(project, reason=reason), path=build_path("schedule-labels", label, action))
        return [parse_view(ScheduleView, item) for item in self._send(request)]

    def trigger(
        self,
        workflow: str,
        params: Mapping[str, Json] | None = None,
        *,
        project: str | None = None,
        key: str | None = None,
    ) -> SubmittedRun:
        """Start a run of a deployed workflow now; raises NotFound, and what `submit` raises."""
        request = _build_post(project, workflow, "trigger", params=as_dict("params", params), key=key or token_hex(10))
        return parse_view(SubmittedRun, self._send(request))

    def list_occurrences(
        self, workflow: str, *, project: str | None = None, before: datetime | None = None, limit: int = 50
    ) -> OccurrencePage:
        """Return the ledger of a schedule, the latest logical time first; raises NotFound."""
        request = _build_get(project, workflow, "fires", before=before and before.isoformat(), limit=limit)
        return parse_view(OccurrencePage, self._send(request))

    def create_backfill(
        self, workflow: str, start: date | str, end: date | str, *, project: str | None = None, **extra: Any
    ) -> BackfillView:
        """Run past logical times; `more`: as `BackfillRequest` has it. Raises NotFound, InvalidWorkflow, Conflict."""
        return parse_view(BackfillView, self._send(_build_backfill(project, workflow, start, end, extra)))

    def get_backfill(self, backfill: str) -> BackfillView:
        """Return how far a backfill is; raises NotFound."""
        return parse_view(BackfillView, self._send(HttpRequest("GET", build_path("backfills", backfill))))

    def control_backfill(self, backfill: str, action: Literal["pause", "resume", "cancel"]) -> BackfillView:
        """Pause, resume or cancel a backfill; the runs that it has started go on. Raises NotFound, and Conflict."""
        return parse_view(BackfillView, self._send(HttpRequest("POST", build_path("backfills", backfill, action))))


class AsyncScheduleApi(ABC):
    """The questions of `AsyncClient` about schedules."""

    @abstractmethod
    async def _send(self, request: HttpRequest) -> Json: ...

    async def deploy(
        self, workflow: Workflow | Mapping[str, Json] | Path | str, *, project: str | None = None, **extra: Any
    ) -> DeployResponse:
        """Keep a workflow under its name, and let its schedule fire. Raises InvalidWorkflow, and Conflict.

        `more`: `owner`, `after` and `dry_run`, as `DeployRequest` has them.
        """
        return parse_view(
            DeployResponse, await self._send(_build_post(project, workflow=load_definition(workflow), **extra))
        )

    async def undeploy(self, workflow: str, *, project: str | None = None) -> ScheduleView:
        """End the schedule and the backfills of a workflow; its runs and its ledger stay. Raises NotFound."""
        return parse_view(ScheduleView, await self._send(_build_post(project, workflow, "remove")))

    async def list_schedules(
        self, *, project: str | None = None, after: str = "", limit: int = MAX_PAGE_SIZE
    ) -> list[ScheduleView]:
        """List deployed workflows by their names, behind the name `after`."""
        return [
            parse_view(ScheduleView, item) for item in await self._send(_build_get(project, after=after, limit=limit))
        ]

    async def get_schedule(self, workflow: str, *, project: str | None = None, count: int = 5) -> ScheduleDetailView:
        """Return a deployed workflow with its next `count` fires; raises NotFound."""
        return parse_view(ScheduleDetailView, await self._send(_build_get(project, workflow, count=count)))

    async def pause_schedule(self, workflow: str, *, project: str | None = None, reason: str = "") -> ScheduleView:
        """Let a schedule start no runs; its backfills go on. Raises NotFound, and Conflict without a schedule."""
        return parse_view(ScheduleView, await self._send(_build_post(project, workflow, "pause", reason=reason)))

    async def resume_schedule(self, workflow: str, *, project: str | None = None) -> ScheduleView:
        """End a pause; `misfire` decides on the fires that it has missed. Raises NotFound."""
        return parse_view(ScheduleView, await self._send(_build_post(project, workflow, "resume")))

    async def control_schedules(
        self, label: str, action: Literal["pause", "resume"], *, project: str | None = None, reason: str = ""
    ) -> list[ScheduleView]:
        """Pause or resume all schedules with a label, as one. Raises NotFound."""
        request = replace(_build_post(project, reason=reason), path=build_path("schedule-labels", label, action))
        return [parse_view(ScheduleView, item) for item in await self._send(request)]

    async def trigger(
        self,
        workflow: str,
        params: Mapping[str, Json] | None = None,
        *,
        project: str | None = None,
        key: str | None = None,
    ) -> SubmittedRun:
        """Start a run of a deployed workflow now; raises NotFound, and what `submit` raises."""
        request = _build_post(project, workflow, "trigger", params=as_dict("params", params), key=key or token_hex(10))
        return parse_view(SubmittedRun, await self._send(request))

    async def list_occurrences(
        self, workflow: str, *, project: str | None = None, before: datetime | None = None, limit: int = 50
    ) -> OccurrencePage:
        """Return the ledger of a schedule, the latest logical time first; raises NotFound."""
        request = _build_get(project, workflow, "fires", before=before and before.isoformat(), limit=limit)
        return parse_view(OccurrencePage, await self._send(request))

    async def create_backfill(
        self, workflow: str, start: date | str, end: date | str, *, project: str | None = None, **extra: Any
    ) -> BackfillView:
        """Run past logical times; `more`: as `BackfillRequest` has it. Raises NotFound, InvalidWorkflow, Conflict."""
        return parse_view(BackfillView, await self._send(_build_backfill(project, workflow, start, end, extra)))

    async def get_backfill(self, backfill: str) -> BackfillView:
        """Return how far a backfill is; raises NotFound."""
        return parse_view(BackfillView, await self._send(HttpRequest("GET", build_path("backfills", backfill))))

    async def control_backfill(self, backfill: str, action: Literal["pause", "resume", "cancel"]) -> BackfillView:
        """Pause, resume or cancel a backfill; the runs that it has started go on. Raises NotFound, and Conflict."""
        return parse_view(
            BackfillView, await self._send(HttpRequest("POST", build_path("backfills", backfill, action)))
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
    """Ask for a backfill. It gets its id now, so that repeating the request is safe."""
    return _build_post(
        project, workflow, "backfills", **{"id": token_hex(6), "from": str(start), "to": str(end), **extra}
    )
