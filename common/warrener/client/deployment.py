"""The methods of both clients that are about the deployment: its configuration, workers, alerts and parked messages."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

from warrener.client import answers, requests
from warrener.client.data import AsyncDataQuestions, DataQuestions
from warrener.client.mailboxes import AsyncMailboxQuestions, MailboxQuestions
from warrener.client.packs import AsyncPackQuestions, PackQuestions
from warrener.client.requests import Ask
from warrener.client.schedules import AsyncScheduleQuestions, ScheduleQuestions
from warrener.client.views.alerts import AlertDetail, AlertView, ParkedDetail, ParkedView
from warrener.client.views.fleet import (
    ConfiguredView,
    DrainView,
    FileView,
    HoldView,
    LimitDetail,
    LimitView,
    MemberView,
    PoolView,
    TargetsView,
    WorkerView,
)
from warrener.client.views.scheduling import PlanView, SchedulingView
from warrener.values.json_text import Json

if TYPE_CHECKING:
    from warrener.workflows.python.builder import Workflow


class DeploymentQuestions(DataQuestions, ScheduleQuestions, PackQuestions, MailboxQuestions):
    """The questions of `Client` about the deployment."""

    def configuration(self) -> list[ConfiguredView]:
        """List what is configured for all programs while they run."""
        return [answers.read(ConfiguredView, one) for one in self._ask(Ask("GET", "/configuration"))]

    def configure(self, name: str, value: str | None) -> ConfiguredView:
        """Configure a setting for all programs; with None each program's own setting holds again."""
        return answers.read(ConfiguredView, self._ask(requests.configure(name, value)))

    def targets(self) -> TargetsView:
        """Return the targets file that holds now."""
        return answers.read(TargetsView, self._ask(Ask("GET", "/targets")))

    def apply_targets(self, file: Mapping[str, Json], *, after: int) -> TargetsView:
        """Let another targets file hold, in place of this version; raises InvalidWorkflow, and Conflict."""
        return answers.read(TargetsView, self._ask(requests.apply_file("/targets", file, after)))

    def pause_target(self, name: str, *, reason: str = "", by: str | None = None) -> DrainView:
        """Let no more jobs go to a target; raises NotFound, with the nearest name."""
        return answers.read(DrainView, self._ask(requests.drain("target", name, reason, by)))

    def resume_target(self, name: str) -> DrainView:
        """Let jobs go to a paused target again; raises NotFound."""
        return answers.read(DrainView, self._ask(requests.undrain("target", name)))

    def members(self) -> list[MemberView]:
        """List the members of the gossip pool, as far as the gateway has heard."""
        return [answers.read(MemberView, one) for one in self._ask(Ask("GET", "/members"))]

    def workers(self) -> list[WorkerView]:
        """List the workers that the gateway has heard."""
        return [answers.read(WorkerView, one) for one in self._ask(Ask("GET", "/workers"))]

    def drain(
        self,
        name: str,
        *,
        host: bool = False,
        reason: str = "",
        by: str | None = None,
        begins_at: datetime | None = None,
        ends_at: datetime | None = None,
    ) -> DrainView:
        """Give a worker, or all workers of a host, no more work; raises NotFound, with the nearest name."""
        ask = requests.drain("host" if host else "worker", name, reason, by, begins_at=begins_at, ends_at=ends_at)
        return answers.read(DrainView, self._ask(ask))

    def undrain(self, name: str, *, host: bool = False) -> DrainView:
        """Let a drained worker or host work again; raises NotFound."""
        return answers.read(DrainView, self._ask(requests.undrain("host" if host else "worker", name)))

    def limits(self) -> list[LimitView]:
        """List the limits: how much work may go on at a time under one name."""
        return [answers.read(LimitView, one) for one in self._ask(Ask("GET", "/limits"))]

    def limit(self, name: str) -> LimitDetail:
        """Return a limit with the tasks that have it, and the next ones; raises NotFound."""
        return answers.read(LimitDetail, self._ask(Ask("GET", requests.path_of("limits", name))))

    def set_limit(
        self,
        name: str,
        most: int | None = None,
        *,
        rate: str | None = None,
        burst: int | None = None,
        reason: str = "",
        by: str | None = None,
    ) -> LimitView:
        """Let at most so much go on at a time under a name, or under each name that fits `writer:*`."""
        return answers.read(
            LimitView, self._ask(requests.set_limit(name, reason, by, most=most, rate=rate, burst=burst))
        )

    def remove_limit(self, name: str) -> LimitView:
        """Remove a limit; raises NotFound. Tasks that name it wait until there is one again."""
        return answers.read(LimitView, self._ask(Ask("DELETE", requests.path_of("limits", name), safe=False)))

    def hold_limit(
        self, name: str, seconds: float, *, weight: int = 1, reason: str = "", hold: str | None = None
    ) -> HoldView:
        """Take a part of a limit for a time, or renew a hold; it counts once it is `granted`. Raises Conflict."""
        return answers.read(HoldView, self._ask(requests.hold(name, seconds, weight, reason, hold)))

    def release_limit(self, name: str, hold: str) -> HoldView:
        """End a hold before its time; raises NotFound."""
        ask = Ask("DELETE", requests.path_of("limits", name, "holds", hold), safe=False)
        return answers.read(HoldView, self._ask(ask))

    def scheduling(self) -> SchedulingView:
        """Return the scheduling file that holds now, the use of shares, and all that is paused."""
        return answers.read(SchedulingView, self._ask(Ask("GET", "/scheduling")))

    def apply_scheduling(self, file: Mapping[str, Json], *, after: int) -> FileView:
        """Let another scheduling file hold, in place of this version; raises InvalidWorkflow, and Conflict."""
        return answers.read(FileView, self._ask(requests.apply_file("/scheduling", file, after)))

    def pause_all(self, what: str, name: str, *, reason: str = "") -> DrainView:
        """Pause a workflow, class, kind, owner, project, limit, site or worker; raises NotFound."""
        return answers.read(DrainView, self._ask(requests.drain(what, name, reason, None)))

    def resume_all(self, what: str, name: str) -> DrainView:
        """End a pause of `pause_all`; raises NotFound."""
        return answers.read(DrainView, self._ask(requests.undrain(what, name)))

    def plan(
        self,
        workflow: Workflow | Mapping[str, Json] | Path | str,
        params: Mapping[str, Json] | None = None,
        *,
        owner: str | None = None,
        **more: Any,
    ) -> PlanView:
        """Tell how a run would go, and write nothing; `more`: as `submit` takes it. Raises InvalidWorkflow."""
        return answers.read(PlanView, self._ask(requests.plan(workflow, requests.one_run(params, **more), owner)))

    def pools(self) -> list[PoolView]:
        """List the pools of workers that elastic programs keep."""
        return [answers.read(PoolView, one) for one in self._ask(Ask("GET", "/pools"))]

    def parked(self, *, limit: int = 100) -> list[ParkedView]:
        """List parked messages."""
        return [answers.read(ParkedView, one) for one in self._ask(Ask("GET", "/parked", {"limit": limit}))]

    def parked_message(self, number: int) -> ParkedDetail:
        """Look at a parked message."""
        return answers.read(ParkedDetail, self._ask(Ask("GET", requests.path_of("parked", number))))

    def replay(self, number: int) -> ParkedView:
        """Publish a parked message again."""
        ask = Ask("POST", requests.path_of("parked", number, "replay"), safe=False)
        return answers.read(ParkedView, self._ask(ask))

    def drop(self, number: int) -> ParkedView:
        """Drop a parked message for good."""
        ask = Ask("DELETE", requests.path_of("parked", number), safe=False)
        return answers.read(ParkedView, self._ask(ask))

    def alerts(
        self,
        *,
        open_only: bool = False,
        kind: Sequence[str] = (),
        severity: Sequence[str] = (),
        site: str | None = None,
        owner: str | None = None,
        before: int | None = None,
        limit: int = 50,
    ) -> list[AlertView]:
        """List alerts, newest first; with `open_only`, those that are neither over nor acknowledged."""
        ask = requests.list_alerts(
            open_only=open_only, kind=kind, severity=severity, site=site, owner=owner, before=before, limit=limit
        )
        return [answers.read(AlertView, one) for one in self._ask(ask)]

    def alert(self, number: int) -> AlertDetail:
        """Look at an alert."""
        return answers.read(AlertDetail, self._ask(Ask("GET", requests.path_of("alerts", number))))

    def ack_alert(self, number: int, *, by: str, note: str = "") -> AlertView:
        """Acknowledge an alert: a person takes care of it; raises Conflict if it was acknowledged before."""
        body = {"by": by, "note": note}
        ask = Ask("POST", requests.path_of("alerts", number, "ack"), body=body, safe=False)
        return answers.read(AlertView, self._ask(ask))

    def test_alert(self) -> AlertDetail:
        """Send a test alert; look at it with `alert` until its letters have ended."""
        return answers.read(AlertDetail, self._ask(Ask("POST", "/alerts/test", safe=False)))


class AsyncDeploymentQuestions(AsyncDataQuestions, AsyncScheduleQuestions, AsyncPackQuestions, AsyncMailboxQuestions):
    """The questions of `AsyncClient` about the deployment."""

    async def configuration(self) -> list[ConfiguredView]:
        """List what is configured for all programs while they run."""
        return [answers.read(ConfiguredView, one) for one in await self._ask(Ask("GET", "/configuration"))]

    async def configure(self, name: str, value: str | None) -> ConfiguredView:
        """Configure a setting for all programs; with None each program's own setting holds again."""
        return answers.read(ConfiguredView, await self._ask(requests.configure(name, value)))

    async def targets(self) -> TargetsView:
        """Return the targets file that holds now."""
        return answers.read(TargetsView, await self._ask(Ask("GET", "/targets")))

    async def apply_targets(self, file: Mapping[str, Json], *, after: int) -> TargetsView:
        """Let another targets file hold, in place of this version; raises InvalidWorkflow, and Conflict."""
        return answers.read(TargetsView, await self._ask(requests.apply_file("/targets", file, after)))

    async def pause_target(self, name: str, *, reason: str = "", by: str | None = None) -> DrainView:
        """Let no more jobs go to a target; raises NotFound, with the nearest name."""
        return answers.read(DrainView, await self._ask(requests.drain("target", name, reason, by)))

    async def resume_target(self, name: str) -> DrainView:
        """Let jobs go to a paused target again; raises NotFound."""
        return answers.read(DrainView, await self._ask(requests.undrain("target", name)))

    async def members(self) -> list[MemberView]:
        """List the members of the gossip pool, as far as the gateway has heard."""
        return [answers.read(MemberView, one) for one in await self._ask(Ask("GET", "/members"))]

    async def workers(self) -> list[WorkerView]:
        """List the workers that the gateway has heard."""
        return [answers.read(WorkerView, one) for one in await self._ask(Ask("GET", "/workers"))]

    async def drain(
        self,
        name: str,
        *,
        host: bool = False,
        reason: str = "",
        by: str | None = None,
        begins_at: datetime | None = None,
        ends_at: datetime | None = None,
    ) -> DrainView:
        """Give a worker, or all workers of a host, no more work; raises NotFound, with the nearest name."""
        ask = requests.drain("host" if host else "worker", name, reason, by, begins_at=begins_at, ends_at=ends_at)
        return answers.read(DrainView, await self._ask(ask))

    async def undrain(self, name: str, *, host: bool = False) -> DrainView:
        """Let a drained worker or host work again; raises NotFound."""
        return answers.read(DrainView, await self._ask(requests.undrain("host" if host else "worker", name)))

    async def limits(self) -> list[LimitView]:
        """List the limits: how much work may go on at a time under one name."""
        return [answers.read(LimitView, one) for one in await self._ask(Ask("GET", "/limits"))]

    async def limit(self, name: str) -> LimitDetail:
        """Return a limit with the tasks that have it, and the next ones; raises NotFound."""
        return answers.read(LimitDetail, await self._ask(Ask("GET", requests.path_of("limits", name))))

    async def set_limit(
        self,
        name: str,
        most: int | None = None,
        *,
        rate: str | None = None,
        burst: int | None = None,
        reason: str = "",
        by: str | None = None,
    ) -> LimitView:
        """Let at most so much go on at a time under a name, or under each name that fits `writer:*`."""
        return answers.read(
            LimitView, await self._ask(requests.set_limit(name, reason, by, most=most, rate=rate, burst=burst))
        )

    async def remove_limit(self, name: str) -> LimitView:
        """Remove a limit; raises NotFound. Tasks that name it wait until there is one again."""
        return answers.read(LimitView, await self._ask(Ask("DELETE", requests.path_of("limits", name), safe=False)))

    async def hold_limit(
        self, name: str, seconds: float, *, weight: int = 1, reason: str = "", hold: str | None = None
    ) -> HoldView:
        """Take a part of a limit for a time, or renew a hold; it counts once it is `granted`. Raises Conflict."""
        return answers.read(HoldView, await self._ask(requests.hold(name, seconds, weight, reason, hold)))

    async def release_limit(self, name: str, hold: str) -> HoldView:
        """End a hold before its time; raises NotFound."""
        ask = Ask("DELETE", requests.path_of("limits", name, "holds", hold), safe=False)
        return answers.read(HoldView, await self._ask(ask))

    async def scheduling(self) -> SchedulingView:
        """Return the scheduling file that holds now, the use of shares, and all that is paused."""
        return answers.read(SchedulingView, await self._ask(Ask("GET", "/scheduling")))

    async def apply_scheduling(self, file: Mapping[str, Json], *, after: int) -> FileView:
        """Let another scheduling file hold, in place of this version; raises InvalidWorkflow, and Conflict."""
        return answers.read(FileView, await self._ask(requests.apply_file("/scheduling", file, after)))

    async def pause_all(self, what: str, name: str, *, reason: str = "") -> DrainView:
        """Pause a workflow, class, kind, owner, project, limit, site or worker; raises NotFound."""
        return answers.read(DrainView, await self._ask(requests.drain(what, name, reason, None)))

    async def resume_all(self, what: str, name: str) -> DrainView:
        """End a pause of `pause_all`; raises NotFound."""
        return answers.read(DrainView, await self._ask(requests.undrain(what, name)))

    async def plan(
        self,
        workflow: Workflow | Mapping[str, Json] | Path | str,
        params: Mapping[str, Json] | None = None,
        *,
        owner: str | None = None,
        **more: Any,
    ) -> PlanView:
        """Tell how a run would go, and write nothing; `more`: as `submit` takes it. Raises InvalidWorkflow."""
        return answers.read(PlanView, await self._ask(requests.plan(workflow, requests.one_run(params, **more), owner)))

    async def pools(self) -> list[PoolView]:
        """List the pools of workers that elastic programs keep."""
        return [answers.read(PoolView, one) for one in await self._ask(Ask("GET", "/pools"))]

    async def parked(self, *, limit: int = 100) -> list[ParkedView]:
        """List parked messages."""
        return [answers.read(ParkedView, one) for one in await self._ask(Ask("GET", "/parked", {"limit": limit}))]

    async def parked_message(self, number: int) -> ParkedDetail:
        """Look at a parked message."""
        return answers.read(ParkedDetail, await self._ask(Ask("GET", requests.path_of("parked", number))))

    async def replay(self, number: int) -> ParkedView:
        """Publish a parked message again."""
        ask = Ask("POST", requests.path_of("parked", number, "replay"), safe=False)
        return answers.read(ParkedView, await self._ask(ask))

    async def drop(self, number: int) -> ParkedView:
        """Drop a parked message for good."""
        ask = Ask("DELETE", requests.path_of("parked", number), safe=False)
        return answers.read(ParkedView, await self._ask(ask))

    async def alerts(
        self,
        *,
        open_only: bool = False,
        kind: Sequence[str] = (),
        severity: Sequence[str] = (),
        site: str | None = None,
        owner: str | None = None,
        before: int | None = None,
        limit: int = 50,
    ) -> list[AlertView]:
        """List alerts, newest first; with `open_only`, those that are neither over nor acknowledged."""
        ask = requests.list_alerts(
            open_only=open_only, kind=kind, severity=severity, site=site, owner=owner, before=before, limit=limit
        )
        return [answers.read(AlertView, one) for one in await self._ask(ask)]

    async def alert(self, number: int) -> AlertDetail:
        """Look at an alert."""
        return answers.read(AlertDetail, await self._ask(Ask("GET", requests.path_of("alerts", number))))

    async def ack_alert(self, number: int, *, by: str, note: str = "") -> AlertView:
        """Acknowledge an alert: a person takes care of it; raises Conflict if it was acknowledged before."""
        body = {"by": by, "note": note}
        ask = Ask("POST", requests.path_of("alerts", number, "ack"), body=body, safe=False)
        return answers.read(AlertView, await self._ask(ask))

    async def test_alert(self) -> AlertDetail:
        """Send a test alert; look at it with `alert` until its letters have ended."""
        return answers.read(AlertDetail, await self._ask(Ask("POST", "/alerts/test", safe=False)))
