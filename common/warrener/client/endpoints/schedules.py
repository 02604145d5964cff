"""The methods of both clients that are about deployed workflows, their schedules and their backfills."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping
from dataclasses import replace
from datetime import date, datetime
from pathlib import Path
from secrets import token_hex
from typing import TYPE_CHECKING, Any, Literal

from warrener.api.base import LIMIT
from warrener.api.runs import SubmittedRun
from warrener.api.schedules import BackfillView, Deployed, FirePage, ScheduleDetail, ScheduleView
from warrener.client.address import default_owner
from warrener.client.requests import Ask, as_dict, definition_of, json_body, path_of
from warrener.client.responses import read
from warrener.core.json_utils import Json

if TYPE_CHECKING:
    from warrener.workflow.builder import Workflow


class ScheduleQuestions(ABC):
    """The questions of `Client` about schedules."""

    @abstractmethod
    def _ask(self, ask: Ask) -> Json: ...

    def deploy(
        self, workflow: Workflow | Mapping[str, Json] | Path | str, *, project: str | None = None, **more: Any
    ) -> Deployed:
        """Keep a workflow under its name, and let its schedule fire. Raises InvalidWorkflow, and Conflict.

        `more`: `owner`, `after` and `dry_run`, as `DeployAsked` has them.
        """
        return read(Deployed, self._ask(_post(project, workflow=definition_of(workflow), **more)))

    def undeploy(self, workflow: str, *, project: str | None = None) -> ScheduleView:
        """End the schedule and the backfills of a workflow; its runs and its ledger stay. Raises NotFound."""
        return read(ScheduleView, self._ask(_post(project, workflow, "remove")))

    def schedules(self, *, project: str | None = None, after: str = "", limit: int = LIMIT) -> list[ScheduleView]:
        """List deployed workflows by their names, behind the name `after`."""
        return [read(ScheduleView, one) for one in self._ask(_get(project, after=after, limit=limit))]

    def schedule(self, workflow: str, *, project: str | None = None, count: int = 5) -> ScheduleDetail:
        """Return a deployed workflow with its next `count` fires; raises NotFound."""
        return read(ScheduleDetail, self._ask(_get(project, workflow, count=count)))

    def pause_schedule(self, workflow: str, *, project: str | None = None, reason: str = "") -> ScheduleView:
        """Let a schedule start no runs; its backfills go on. Raises NotFound, and Conflict without a schedule."""
        return read(ScheduleView, self._ask(_post(project, workflow, "pause", reason=reason)))

    def resume_schedule(self, workflow: str, *, project: str | None = None) -> ScheduleView:
        """End a pause; `misfire` decides on the fires that it has missed. Raises NotFound."""
        return read(ScheduleView, self._ask(_post(project, workflow, "resume")))

    def steer_schedules(
        self, label: str, what: Literal["pause", "resume"], *, project: str | None = None, reason: str = ""
    ) -> list[ScheduleView]:
        """Pause or resume all schedules with a label, as one. Raises NotFound."""
        ask = replace(_post(project, reason=reason), path=path_of("schedule-labels", label, what))
        return [read(ScheduleView, one) for one in self._ask(ask)]

    def trigger(
        self,
        workflow: str,
        params: Mapping[str, Json] | None = None,
        *,
        project: str | None = None,
        key: str | None = None,
    ) -> SubmittedRun:
        """Start a run of a deployed workflow now; raises NotFound, and what `submit` raises."""
        ask = _post(project, workflow, "trigger", params=as_dict("params", params), key=key or token_hex(10))
        return read(SubmittedRun, self._ask(ask))

    def fires(
        self, workflow: str, *, project: str | None = None, before: datetime | None = None, limit: int = 50
    ) -> FirePage:
        """Return the ledger of a schedule, the latest logical time first; raises NotFound."""
        ask = _get(project, workflow, "fires", before=before and before.isoformat(), limit=limit)
        return read(FirePage, self._ask(ask))

    def backfill(
        self, workflow: str, begins: date | str, ends: date | str, *, project: str | None = None, **more: Any
    ) -> BackfillView:
        """Run past logical times; `more`: as `BackfillAsked` has it. Raises NotFound, InvalidWorkflow, Conflict."""
        return read(BackfillView, self._ask(_backfill(project, workflow, begins, ends, more)))

    def backfill_status(self, backfill: str) -> BackfillView:
        """Return how far a backfill is; raises NotFound."""
        return read(BackfillView, self._ask(Ask("GET", path_of("backfills", backfill))))

    def steer_backfill(self, backfill: str, what: Literal["pause", "resume", "cancel"]) -> BackfillView:
        """Pause, resume or cancel a backfill; the runs that it has started go on. Raises NotFound, and Conflict."""
        return read(BackfillView, self._ask(Ask("POST", path_of("backfills", backfill, what))))


class AsyncScheduleQuestions(ABC):
    """The questions of `AsyncClient` about schedules."""

    @abstractmethod
    async def _ask(self, ask: Ask) -> Json: ...

    async def deploy(
        self, workflow: Workflow | Mapping[str, Json] | Path | str, *, project: str | None = None, **more: Any
    ) -> Deployed:
        """Keep a workflow under its name, and let its schedule fire. Raises InvalidWorkflow, and Conflict.

        `more`: `owner`, `after` and `dry_run`, as `DeployAsked` has them.
        """
        return read(Deployed, await self._ask(_post(project, workflow=definition_of(workflow), **more)))

    async def undeploy(self, workflow: str, *, project: str | None = None) -> ScheduleView:
        """End the schedule and the backfills of a workflow; its runs and its ledger stay. Raises NotFound."""
        return read(ScheduleView, await self._ask(_post(project, workflow, "remove")))

    async def schedules(self, *, project: str | None = None, after: str = "", limit: int = LIMIT) -> list[ScheduleView]:
        """List deployed workflows by their names, behind the name `after`."""
        return [read(ScheduleView, one) for one in await self._ask(_get(project, after=after, limit=limit))]

    async def schedule(self, workflow: str, *, project: str | None = None, count: int = 5) -> ScheduleDetail:
        """Return a deployed workflow with its next `count` fires; raises NotFound."""
        return read(ScheduleDetail, await self._ask(_get(project, workflow, count=count)))

    async def pause_schedule(self, workflow: str, *, project: str | None = None, reason: str = "") -> ScheduleView:
        """Let a schedule start no runs; its backfills go on. Raises NotFound, and Conflict without a schedule."""
        return read(ScheduleView, await self._ask(_post(project, workflow, "pause", reason=reason)))

    async def resume_schedule(self, workflow: str, *, project: str | None = None) -> ScheduleView:
        """End a pause; `misfire` decides on the fires that it has missed. Raises NotFound."""
        return read(ScheduleView, await self._ask(_post(project, workflow, "resume")))

    async def steer_schedules(
        self, label: str, what: Literal["pause", "resume"], *, project: str | None = None, reason: str = ""
    ) -> list[ScheduleView]:
        """Pause or resume all schedules with a label, as one. Raises NotFound."""
        ask = replace(_post(project, reason=reason), path=path_of("schedule-labels", label, what))
        return [read(ScheduleView, one) for one in await self._ask(ask)]

    async def trigger(
        self,
        workflow: str,
        params: Mapping[str, Json] | None = None,
        *,
        project: str | None = None,
        key: str | None = None,
    ) -> SubmittedRun:
        """Start a run of a deployed workflow now; raises NotFound, and what `submit` raises."""
        ask = _post(project, workflow, "trigger", params=as_dict("params", params), key=key or token_hex(10))
        return read(SubmittedRun, await self._ask(ask))

    async def fires(
        self, workflow: str, *, project: str | None = None, before: datetime | None = None, limit: int = 50
    ) -> FirePage:
        """Return the ledger of a schedule, the latest logical time first; raises NotFound."""
        ask = _get(project, workflow, "fires", before=before and before.isoformat(), limit=limit)
        return read(FirePage, await self._ask(ask))

    async def backfill(
        self, workflow: str, begins: date | str, ends: date | str, *, project: str | None = None, **more: Any
    ) -> BackfillView:
        """Run past logical times; `more`: as `BackfillAsked` has it. Raises NotFound, InvalidWorkflow, Conflict."""
        return read(BackfillView, await self._ask(_backfill(project, workflow, begins, ends, more)))

    async def backfill_status(self, backfill: str) -> BackfillView:
        """Return how far a backfill is; raises NotFound."""
        return read(BackfillView, await self._ask(Ask("GET", path_of("backfills", backfill))))

    async def steer_backfill(self, backfill: str, what: Literal["pause", "resume", "cancel"]) -> BackfillView:
        """Pause, resume or cancel a backfill; the runs that it has started go on. Raises NotFound, and Conflict."""
        return read(BackfillView, await self._ask(Ask("POST", path_of("backfills", backfill, what))))


def _get(project: str | None, /, *steps: str, **query: Json) -> Ask:
    given = {name: value for name, value in {"project": project, **query}.items() if value is not None}
    return Ask("GET", path_of("schedules", *steps), given)


def _post(project: str | None, /, *steps: str, **body: Json) -> Ask:
    at = _get(project, *steps)
    return Ask("POST", at.path, at.query, json_body({"by": default_owner(), **body}))


def _backfill(
    project: str | None, workflow: str, begins: date | str, ends: date | str, more: Mapping[str, Json]
) -> Ask:
    """Ask for a backfill. It gets its id now, so that repeating the request is safe."""
    return _post(project, workflow, "backfills", **{"id": token_hex(6), "from": str(begins), "to": str(ends), **more})
