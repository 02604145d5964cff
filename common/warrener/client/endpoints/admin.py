"""The methods of both clients that are about the deployment: its configuration, workers, alerts and parked messages.

The methods of both clients that are about the addresses of owners.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

from warrener.api.admin import (
    ConfiguredView,
    DrainView,
    FileView,
    HoldView,
    LimitDetail,
    LimitView,
    MemberView,
    PlanView,
    PoolView,
    SchedulingView,
    TargetsView,
    WorkerView,
)
from warrener.api.alerts import AlertDetail, AlertView, MailboxView, ParkedDetail, ParkedView
from warrener.client import requests, responses
from warrener.client.endpoints.code_packages import AsyncPackQuestions, PackQuestions
from warrener.client.endpoints.data import AsyncDataQuestions, DataQuestions
from warrener.client.endpoints.schedules import AsyncScheduleQuestions, ScheduleQuestions
from warrener.client.requests import Ask, json_body, path_of
from warrener.client.responses import read
from warrener.core.json_utils import Json

if TYPE_CHECKING:
    from warrener.workflow.builder import Workflow


class MailboxQuestions(ABC):
    """The questions of `Client` about mailboxes."""

    @abstractmethod
    def _ask(self, ask: Ask) -> Json: ...

    def mailboxes(self, *, after: str = "") -> list[MailboxView]:
        """List up to a thousand mailboxes by their owners, behind the owner `after`."""
        return [read(MailboxView, one) for one in self._ask(Ask("GET", "/mailboxes", {"after": after}))]

    def set_mailbox(self, address: str, *, owner: str | None = None) -> MailboxView:
        """Mail a code to the new address of an owner, as an admin. Raises Refused, also without an owner."""
        return read(MailboxView, self._ask(_post("/mailboxes", address=address, owner=owner)))

    def confirm_mailbox(self, code: str) -> MailboxView:
        """Let the address that got this code have the mails of its owner; raises NotFound."""
        return read(MailboxView, self._ask(_post("/mailboxes/confirm", code=code)))

    def remove_mailbox(self, owner: str) -> MailboxView:
        """Forget the addresses of an owner, as an admin; raises NotFound."""
        return read(MailboxView, self._ask(Ask("DELETE", path_of("mailboxes", owner), safe=False)))


class AsyncMailboxQuestions(ABC):
    """The questions of `AsyncClient` about mailboxes."""

    @abstractmethod
    async def _ask(self, ask: Ask) -> Json: ...

    async def mailboxes(self, *, after: str = "") -> list[MailboxView]:
        """List up to a thousand mailboxes by their owners, behind the owner `after`."""
        return [read(MailboxView, one) for one in await self._ask(Ask("GET", "/mailboxes", {"after": after}))]

    async def set_mailbox(self, address: str, *, owner: str | None = None) -> MailboxView:
        """Mail a code to the new address of an owner, as an admin. Raises Refused, also without an owner."""
        return read(MailboxView, await self._ask(_post("/mailboxes", address=address, owner=owner)))

    async def confirm_mailbox(self, code: str) -> MailboxView:
        """Let the address that got this code have the mails of its owner; raises NotFound."""
        return read(MailboxView, await self._ask(_post("/mailboxes/confirm", code=code)))

    async def remove_mailbox(self, owner: str) -> MailboxView:
        """Forget the addresses of an owner, as an admin; raises NotFound."""
        return read(MailboxView, await self._ask(Ask("DELETE", path_of("mailboxes", owner), safe=False)))


def _post(path: str, **body: Json) -> Ask:
    return Ask("POST", path, body=json_body(body), safe=False)


class DeploymentQuestions(DataQuestions, ScheduleQuestions, PackQuestions, MailboxQuestions):
    """The questions of `Client` about the deployment."""

    def configuration(self) -> list[ConfiguredView]:
        """List what is configured for all programs while they run."""
        return [responses.read(ConfiguredView, one) for one in self._ask(Ask("GET", "/configuration"))]

    def configure(self, name: str, value: str | None) -> ConfiguredView:
        """Configure a setting for all programs; with None each program's own setting holds again."""
        return responses.read(ConfiguredView, self._ask(requests.configure(name, value)))

    def targets(self) -> TargetsView:
        """Return the targets file that holds now."""
        return responses.read(TargetsView, self._ask(Ask("GET", "/targets")))

    def apply_targets(self, file: Mapping[str, Json], *, after: int) -> TargetsView:
        """Let another targets file hold, in place of this version; raises InvalidWorkflow, and Conflict."""
        return responses.read(TargetsView, self._ask(requests.apply_file("/targets", file, after)))

    def pause_target(self, name: str, *, reason: str = "", by: str | None = None) -> DrainView:
        """Let no more jobs go to a target; raises NotFound, with the nearest name."""
        return responses.read(DrainView, self._ask(requests.drain("target", name, reason, by)))

    def resume_target(self, name: str) -> DrainView:
        """Let jobs go to a paused target again; raises NotFound."""
        return responses.read(DrainView, self._ask(requests.undrain("target", name)))

    def members(self) -> list[MemberView]:
        """List the members of the gossip pool, as far as the gateway has heard."""
        return [responses.read(MemberView, one) for one in self._ask(Ask("GET", "/members"))]

    def workers(self) -> list[WorkerView]:
        """List the workers that the gateway has heard."""
        return [responses.read(WorkerView, one) for one in self._ask(Ask("GET", "/workers"))]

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
        return responses.read(DrainView, self._ask(ask))

    def undrain(self, name: str, *, host: bool = False) -> DrainView:
        """Let a drained worker or host work again; raises NotFound."""
        return responses.read(DrainView, self._ask(requests.undrain("host" if host else "worker", name)))

    def limits(self) -> list[LimitView]:
        """List the limits: how much work may go on at a time under one name."""
        return [responses.read(LimitView, one) for one in self._ask(Ask("GET", "/limits"))]

    def limit(self, name: str) -> LimitDetail:
        """Return a limit with the tasks that have it, and the next ones; raises NotFound."""
        return responses.read(LimitDetail, self._ask(Ask("GET", requests.path_of("limits", name))))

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
        return responses.read(
            LimitView, self._ask(requests.set_limit(name, reason, by, most=most, rate=rate, burst=burst))
        )

    def remove_limit(self, name: str) -> LimitView:
        """Remove a limit; raises NotFound. Tasks that name it wait until there is one again."""
        return responses.read(LimitView, self._ask(Ask("DELETE", requests.path_of("limits", name), safe=False)))

    def hold_limit(
        self, name: str, seconds: float, *, weight: int = 1, reason: str = "", hold: str | None = None
    ) -> HoldView:
        """Take a part of a limit for a time, or renew a hold; it counts once it is `granted`. Raises Conflict."""
        return responses.read(HoldView, self._ask(requests.hold(name, seconds, weight, reason, hold)))

    def release_limit(self, name: str, hold: str) -> HoldView:
        """End a hold before its time; raises NotFound."""
        ask = Ask("DELETE", requests.path_of("limits", name, "holds", hold), safe=False)
        return responses.read(HoldView, self._ask(ask))

    def scheduling(self) -> SchedulingView:
        """Return the scheduling file that holds now, the use of shares, and all that is paused."""
        return responses.read(SchedulingView, self._ask(Ask("GET", "/scheduling")))

    def apply_scheduling(self, file: Mapping[str, Json], *, after: int) -> FileView:
        """Let another scheduling file hold, in place of this version; raises InvalidWorkflow, and Conflict."""
        return responses.read(FileView, self._ask(requests.apply_file("/scheduling", file, after)))

    def pause_all(self, what: str, name: str, *, reason: str = "") -> DrainView:
        """Pause a workflow, class, kind, owner, project, limit, site or worker; raises NotFound."""
        return responses.read(DrainView, self._ask(requests.drain(what, name, reason, None)))

    def resume_all(self, what: str, name: str) -> DrainView:
        """End a pause of `pause_all`; raises NotFound."""
        return responses.read(DrainView, self._ask(requests.undrain(what, name)))

    def plan(
        self,
        workflow: Workflow | Mapping[str, Json] | Path | str,
        params: Mapping[str, Json] | None = None,
        *,
        owner: str | None = None,
        **more: Any,
    ) -> PlanView:
        """Tell how a run would go, and write nothing; `more`: as `submit` takes it. Raises InvalidWorkflow."""
        return responses.read(PlanView, self._ask(requests.plan(workflow, requests.one_run(params, **more), owner)))

    def pools(self) -> list[PoolView]:
        """List the pools of workers that elastic programs keep."""
        return [responses.read(PoolView, one) for one in self._ask(Ask("GET", "/pools"))]

    def parked(self, *, limit: int = 100) -> list[ParkedView]:
        """List parked messages."""
        return [responses.read(ParkedView, one) for one in self._ask(Ask("GET", "/parked", {"limit": limit}))]

    def parked_message(self, number: int) -> ParkedDetail:
        """Look at a parked message."""
        return responses.read(ParkedDetail, self._ask(Ask("GET", requests.path_of("parked", number))))

    def replay(self, number: int) -> ParkedView:
        """Publish a parked message again."""
        ask = Ask("POST", requests.path_of("parked", number, "replay"), safe=False)
        return responses.read(ParkedView, self._ask(ask))

    def drop(self, number: int) -> ParkedView:
        """Drop a parked message for good."""
        ask = Ask("DELETE", requests.path_of("parked", number), safe=False)
        return responses.read(ParkedView, self._ask(ask))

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
        return [responses.read(AlertView, one) for one in self._ask(ask)]

    def alert(self, number: int) -> AlertDetail:
        """Look at an alert."""
        return responses.read(AlertDetail, self._ask(Ask("GET", requests.path_of("alerts", number))))

    def ack_alert(self, number: int, *, by: str, note: str = "") -> AlertView:
        """Acknowledge an alert: a person takes care of it; raises Conflict if it was acknowledged before."""
        body = {"by": by, "note": note}
        ask = Ask("POST", requests.path_of("alerts", number, "ack"), body=body, safe=False)
        return responses.read(AlertView, self._ask(ask))

    def test_alert(self) -> AlertDetail:
        """Send a test alert; look at it with `alert` until its letters have ended."""
        return responses.read(AlertDetail, self._ask(Ask("POST", "/alerts/test", safe=False)))


class AsyncDeploymentQuestions(AsyncDataQuestions, AsyncScheduleQuestions, AsyncPackQuestions, AsyncMailboxQuestions):
    """The questions of `AsyncClient` about the deployment."""

    async def configuration(self) -> list[ConfiguredView]:
        """List what is configured for all programs while they run."""
        return [responses.read(ConfiguredView, one) for one in await self._ask(Ask("GET", "/configuration"))]

    async def configure(self, name: str, value: str | None) -> ConfiguredView:
        """Configure a setting for all programs; with None each program's own setting holds again."""
        return responses.read(ConfiguredView, await self._ask(requests.configure(name, value)))

    async def targets(self) -> TargetsView:
        """Return the targets file that holds now."""
        return responses.read(TargetsView, await self._ask(Ask("GET", "/targets")))

    async def apply_targets(self, file: Mapping[str, Json], *, after: int) -> TargetsView:
        """Let another targets file hold, in place of this version; raises InvalidWorkflow, and Conflict."""
        return responses.read(TargetsView, await self._ask(requests.apply_file("/targets", file, after)))

    async def pause_target(self, name: str, *, reason: str = "", by: str | None = None) -> DrainView:
        """Let no more jobs go to a target; raises NotFound, with the nearest name."""
        return responses.read(DrainView, await self._ask(requests.drain("target", name, reason, by)))

    async def resume_target(self, name: str) -> DrainView:
        """Let jobs go to a paused target again; raises NotFound."""
        return responses.read(DrainView, await self._ask(requests.undrain("target", name)))

    async def members(self) -> list[MemberView]:
        """List the members of the gossip pool, as far as the gateway has heard."""
        return [responses.read(MemberView, one) for one in await self._ask(Ask("GET", "/members"))]

    async def workers(self) -> list[WorkerView]:
        """List the workers that the gateway has heard."""
        return [responses.read(WorkerView, one) for one in await self._ask(Ask("GET", "/workers"))]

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
        return responses.read(DrainView, await self._ask(ask))

    async def undrain(self, name: str, *, host: bool = False) -> DrainView:
        """Let a drained worker or host work again; raises NotFound."""
        return responses.read(DrainView, await self._ask(requests.undrain("host" if host else "worker", name)))

    async def limits(self) -> list[LimitView]:
        """List the limits: how much work may go on at a time under one name."""
        return [responses.read(LimitView, one) for one in await self._ask(Ask("GET", "/limits"))]

    async def limit(self, name: str) -> LimitDetail:
        """Return a limit with the tasks that have it, and the next ones; raises NotFound."""
        return responses.read(LimitDetail, await self._ask(Ask("GET", requests.path_of("limits", name))))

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
        return responses.read(
            LimitView, await self._ask(requests.set_limit(name, reason, by, most=most, rate=rate, burst=burst))
        )

    async def remove_limit(self, name: str) -> LimitView:
        """Remove a limit; raises NotFound. Tasks that name it wait until there is one again."""
        return responses.read(LimitView, await self._ask(Ask("DELETE", requests.path_of("limits", name), safe=False)))

    async def hold_limit(
        self, name: str, seconds: float, *, weight: int = 1, reason: str = "", hold: str | None = None
    ) -> HoldView:
        """Take a part of a limit for a time, or renew a hold; it counts once it is `granted`. Raises Conflict."""
        return responses.read(HoldView, await self._ask(requests.hold(name, seconds, weight, reason, hold)))

    async def release_limit(self, name: str, hold: str) -> HoldView:
        """End a hold before its time; raises NotFound."""
        ask = Ask("DELETE", requests.path_of("limits", name, "holds", hold), safe=False)
        return responses.read(HoldView, await self._ask(ask))

    async def scheduling(self) -> SchedulingView:
        """Return the scheduling file that holds now, the use of shares, and all that is paused."""
        return responses.read(SchedulingView, await self._ask(Ask("GET", "/scheduling")))

    async def apply_scheduling(self, file: Mapping[str, Json], *, after: int) -> FileView:
        """Let another scheduling file hold, in place of this version; raises InvalidWorkflow, and Conflict."""
        return responses.read(FileView, await self._ask(requests.apply_file("/scheduling", file, after)))

    async def pause_all(self, what: str, name: str, *, reason: str = "") -> DrainView:
        """Pause a workflow, class, kind, owner, project, limit, site or worker; raises NotFound."""
        return responses.read(DrainView, await self._ask(requests.drain(what, name, reason, None)))

    async def resume_all(self, what: str, name: str) -> DrainView:
        """End a pause of `pause_all`; raises NotFound."""
        return responses.read(DrainView, await self._ask(requests.undrain(what, name)))

    async def plan(
        self,
        workflow: Workflow | Mapping[str, Json] | Path | str,
        params: Mapping[str, Json] | None = None,
        *,
        owner: str | None = None,
        **more: Any,
    ) -> PlanView:
        """Tell how a run would go, and write nothing; `more`: as `submit` takes it. Raises InvalidWorkflow."""
        return responses.read(
            PlanView, await self._ask(requests.plan(workflow, requests.one_run(params, **more), owner))
        )

    async def pools(self) -> list[PoolView]:
        """List the pools of workers that elastic programs keep."""
        return [responses.read(PoolView, one) for one in await self._ask(Ask("GET", "/pools"))]

    async def parked(self, *, limit: int = 100) -> list[ParkedView]:
        """List parked messages."""
        return [responses.read(ParkedView, one) for one in await self._ask(Ask("GET", "/parked", {"limit": limit}))]

    async def parked_message(self, number: int) -> ParkedDetail:
        """Look at a parked message."""
        return responses.read(ParkedDetail, await self._ask(Ask("GET", requests.path_of("parked", number))))

    async def replay(self, number: int) -> ParkedView:
        """Publish a parked message again."""
        ask = Ask("POST", requests.path_of("parked", number, "replay"), safe=False)
        return responses.read(ParkedView, await self._ask(ask))

    async def drop(self, number: int) -> ParkedView:
        """Drop a parked message for good."""
        ask = Ask("DELETE", requests.path_of("parked", number), safe=False)
        return responses.read(ParkedView, await self._ask(ask))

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
        return [responses.read(AlertView, one) for one in await self._ask(ask)]

    async def alert(self, number: int) -> AlertDetail:
        """Look at an alert."""
        return responses.read(AlertDetail, await self._ask(Ask("GET", requests.path_of("alerts", number))))

    async def ack_alert(self, number: int, *, by: str, note: str = "") -> AlertView:
        """Acknowledge an alert: a person takes care of it; raises Conflict if it was acknowledged before."""
        body = {"by": by, "note": note}
        ask = Ask("POST", requests.path_of("alerts", number, "ack"), body=body, safe=False)
        return responses.read(AlertView, await self._ask(ask))

    async def test_alert(self) -> AlertDetail:
        """Send a test alert; look at it with `alert` until its letters have ended."""
        return responses.read(AlertDetail, await self._ask(Ask("POST", "/alerts/test", safe=False)))
