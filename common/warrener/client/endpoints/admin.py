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
    AdminFileView,
    ConfigValueView,
    DrainView,
    HoldView,
    LimitDetailView,
    LimitView,
    MemberView,
    PlanView,
    PoolView,
    SchedulingPolicyView,
    TargetsView,
    WorkerView,
)
from warrener.api.alerts import AlertDetailView, AlertView, DeadLetterDetailView, DeadLetterView, MailboxView
from warrener.client import requests, responses
from warrener.client.endpoints.code_packages import AsyncCodePackageApi, CodePackageApi
from warrener.client.endpoints.data import AsyncDataApi, DataApi
from warrener.client.endpoints.schedules import AsyncScheduleApi, ScheduleApi
from warrener.client.requests import HttpRequest, build_path, encode_json_body
from warrener.client.responses import parse_view
from warrener.core.json_utils import Json

if TYPE_CHECKING:
    from warrener.workflow.builder import Workflow


class MailboxApi(ABC):
    """The questions of `Client` about mailboxes."""

    @abstractmethod
    def _send(self, request: HttpRequest) -> Json: ...

    def list_mailboxes(self, *, after: str = "") -> list[MailboxView]:
        """List up to a thousand mailboxes by their owners, behind the owner `after`."""
        return [
            parse_view(MailboxView, item) for item in self._send(HttpRequest("GET", "/mailboxes", {"after": after}))
        ]

    def set_mailbox(self, address: str, *, owner: str | None = None) -> MailboxView:
        """Mail a code to the new address of an owner, as an admin. Raises Refused, also without an owner."""
        return parse_view(MailboxView, self._send(_build_post("/mailboxes", address=address, owner=owner)))

    def confirm_mailbox(self, code: str) -> MailboxView:
        """Let the address that got this code have the mails of its owner; raises NotFound."""
        return parse_view(MailboxView, self._send(_build_post("/mailboxes/confirm", code=code)))

    def remove_mailbox(self, owner: str) -> MailboxView:
        """Forget the addresses of an owner, as an admin; raises NotFound."""
        return parse_view(
            MailboxView, self._send(HttpRequest("DELETE", build_path("mailboxes", owner), idempotent=False))
        )


class AsyncMailboxApi(ABC):
    """The questions of `AsyncClient` about mailboxes."""

    @abstractmethod
    async def _send(self, request: HttpRequest) -> Json: ...

    async def list_mailboxes(self, *, after: str = "") -> list[MailboxView]:
        """List up to a thousand mailboxes by their owners, behind the owner `after`."""
        return [
            parse_view(MailboxView, item)
            for item in await self._send(HttpRequest("GET", "/mailboxes", {"after": after}))
        ]

    async def set_mailbox(self, address: str, *, owner: str | None = None) -> MailboxView:
        """Mail a code to the new address of an owner, as an admin. Raises Refused, also without an owner."""
        return parse_view(MailboxView, await self._send(_build_post("/mailboxes", address=address, owner=owner)))

    async def confirm_mailbox(self, code: str) -> MailboxView:
        """Let the address that got this code have the mails of its owner; raises NotFound."""
        return parse_view(MailboxView, await self._send(_build_post("/mailboxes/confirm", code=code)))

    async def remove_mailbox(self, owner: str) -> MailboxView:
        """Forget the addresses of an owner, as an admin; raises NotFound."""
        return parse_view(
            MailboxView, await self._send(HttpRequest("DELETE", build_path("mailboxes", owner), idempotent=False))
        )


def _build_post(path: str, **body: Json) -> HttpRequest:
    return HttpRequest("POST", path, body=encode_json_body(body), idempotent=False)


class AdminApi(DataApi, ScheduleApi, CodePackageApi, MailboxApi):
    """The questions of `Client` about the deployment."""

    def list_config(self) -> list[ConfigValueView]:
        """List what is configured for all programs while they run."""
        return [
            responses.parse_view(ConfigValueView, item) for item in self._send(HttpRequest("GET", "/configuration"))
        ]

    def set_config(self, name: str, value: str | None) -> ConfigValueView:
        """Configure a setting for all programs; with None each program's own setting holds again."""
        return responses.parse_view(ConfigValueView, self._send(requests.build_set_config(name, value)))

    def get_targets(self) -> TargetsView:
        """Return the targets file that holds now."""
        return responses.parse_view(TargetsView, self._send(HttpRequest("GET", "/targets")))

    def apply_targets(self, file: Mapping[str, Json], *, after: int) -> TargetsView:
        """Let another targets file hold, in place of this version; raises InvalidWorkflow, and Conflict."""
        return responses.parse_view(TargetsView, self._send(requests.build_apply_file("/targets", file, after)))

    def pause_target(self, name: str, *, reason: str = "", by: str | None = None) -> DrainView:
        """Let no more jobs go to a target; raises NotFound, with the nearest name."""
        return responses.parse_view(DrainView, self._send(requests.build_drain("target", name, reason, by)))

    def resume_target(self, name: str) -> DrainView:
        """Let jobs go to a paused target again; raises NotFound."""
        return responses.parse_view(DrainView, self._send(requests.build_undrain("target", name)))

    def list_members(self) -> list[MemberView]:
        """List the members of the gossip pool, as far as the gateway has heard."""
        return [responses.parse_view(MemberView, item) for item in self._send(HttpRequest("GET", "/members"))]

    def list_workers(self) -> list[WorkerView]:
        """List the workers that the gateway has heard."""
        return [responses.parse_view(WorkerView, item) for item in self._send(HttpRequest("GET", "/workers"))]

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
        request = requests.build_drain(
            "host" if host else "worker", name, reason, by, begins_at=begins_at, ends_at=ends_at
        )
        return responses.parse_view(DrainView, self._send(request))

    def undrain(self, name: str, *, host: bool = False) -> DrainView:
        """Let a drained worker or host work again; raises NotFound."""
        return responses.parse_view(DrainView, self._send(requests.build_undrain("host" if host else "worker", name)))

    def list_limits(self) -> list[LimitView]:
        """List the limits: how much work may go on at a time under one name."""
        return [responses.parse_view(LimitView, item) for item in self._send(HttpRequest("GET", "/limits"))]

    def get_limit(self, name: str) -> LimitDetailView:
        """Return a limit with the tasks that have it, and the next ones; raises NotFound."""
        return responses.parse_view(
            LimitDetailView, self._send(HttpRequest("GET", requests.build_path("limits", name)))
        )

    def set_limit(
        self,
        name: str,
        maximum: int | None = None,
        *,
        rate: str | None = None,
        burst: int | None = None,
        reason: str = "",
        by: str | None = None,
    ) -> LimitView:
        """Let at most so much go on at a time under a name, or under each name that fits `writer:*`."""
        return responses.parse_view(
            LimitView, self._send(requests.build_set_limit(name, reason, by, most=maximum, rate=rate, burst=burst))
        )

    def remove_limit(self, name: str) -> LimitView:
        """Remove a limit; raises NotFound. Tasks that name it wait until there is one again."""
        return responses.parse_view(
            LimitView, self._send(HttpRequest("DELETE", requests.build_path("limits", name), idempotent=False))
        )

    def hold_limit(
        self, name: str, seconds: float, *, weight: int = 1, reason: str = "", hold: str | None = None
    ) -> HoldView:
        """Take a part of a limit for a time, or renew a hold; it counts once it is `granted`. Raises Conflict."""
        return responses.parse_view(HoldView, self._send(requests.build_hold(name, seconds, weight, reason, hold)))

    def release_limit(self, name: str, hold: str) -> HoldView:
        """End a hold before its time; raises NotFound."""
        request = HttpRequest("DELETE", requests.build_path("limits", name, "holds", hold), idempotent=False)
        return responses.parse_view(HoldView, self._send(request))

    def get_scheduling_policy(self) -> SchedulingPolicyView:
        """Return the scheduling file that holds now, the use of shares, and all that is paused."""
        return responses.parse_view(SchedulingPolicyView, self._send(HttpRequest("GET", "/scheduling")))

    def apply_scheduling_policy(self, file: Mapping[str, Json], *, after: int) -> AdminFileView:
        """Let another scheduling file hold, in place of this version; raises InvalidWorkflow, and Conflict."""
        return responses.parse_view(AdminFileView, self._send(requests.build_apply_file("/scheduling", file, after)))

    def pause_all(self, scope: str, name: str, *, reason: str = "") -> DrainView:
        """Pause a workflow, class, kind, owner, project, limit, site or worker; raises NotFound."""
        return responses.parse_view(DrainView, self._send(requests.build_drain(scope, name, reason, None)))

    def resume_all(self, scope: str, name: str) -> DrainView:
        """End a pause of `pause_all`; raises NotFound."""
        return responses.parse_view(DrainView, self._send(requests.build_undrain(scope, name)))

    def plan(
        self,
        workflow: Workflow | Mapping[str, Json] | Path | str,
        params: Mapping[str, Json] | None = None,
        *,
        owner: str | None = None,
        **extra: Any,
    ) -> PlanView:
        """Tell how a run would go, and write nothing; `more`: as `submit` takes it. Raises InvalidWorkflow."""
        return responses.parse_view(
            PlanView, self._send(requests.build_plan(workflow, requests.build_run_request(params, **extra), owner))
        )

    def list_pools(self) -> list[PoolView]:
        """List the pools of workers that elastic programs keep."""
        return [responses.parse_view(PoolView, item) for item in self._send(HttpRequest("GET", "/pools"))]

    def list_dead_letters(self, *, limit: int = 100) -> list[DeadLetterView]:
        """List parked messages."""
        return [
            responses.parse_view(DeadLetterView, item)
            for item in self._send(HttpRequest("GET", "/parked", {"limit": limit}))
        ]

    def get_dead_letter(self, number: int) -> DeadLetterDetailView:
        """Look at a parked message."""
        return responses.parse_view(
            DeadLetterDetailView, self._send(HttpRequest("GET", requests.build_path("parked", number)))
        )

    def replay_dead_letter(self, number: int) -> DeadLetterView:
        """Publish a parked message again."""
        request = HttpRequest("POST", requests.build_path("parked", number, "replay"), idempotent=False)
        return responses.parse_view(DeadLetterView, self._send(request))

    def delete_dead_letter(self, number: int) -> DeadLetterView:
        """Drop a parked message for good."""
        request = HttpRequest("DELETE", requests.build_path("parked", number), idempotent=False)
        return responses.parse_view(DeadLetterView, self._send(request))

    def list_alerts(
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
        request = requests.build_list_alerts(
            open_only=open_only, kind=kind, severity=severity, site=site, owner=owner, before=before, limit=limit
        )
        return [responses.parse_view(AlertView, item) for item in self._send(request)]

    def get_alert(self, number: int) -> AlertDetailView:
        """Look at an alert."""
        return responses.parse_view(
            AlertDetailView, self._send(HttpRequest("GET", requests.build_path("alerts", number)))
        )

    def ack_alert(self, number: int, *, by: str, note: str = "") -> AlertView:
        """Acknowledge an alert: a person takes care of it; raises Conflict if it was acknowledged before."""
        body = {"by": by, "note": note}
        request = HttpRequest("POST", requests.build_path("alerts", number, "ack"), body=body, idempotent=False)
        return responses.parse_view(AlertView, self._send(request))

    def send_test_alert(self) -> AlertDetailView:
        """Send a test alert; look at it with `alert` until its letters have ended."""
        return responses.parse_view(AlertDetailView, self._send(HttpRequest("POST", "/alerts/test", idempotent=False)))


class AsyncAdminApi(AsyncDataApi, AsyncScheduleApi, AsyncCodePackageApi, AsyncMailboxApi):
    """The questions of `AsyncClient` about the deployment."""

    async def list_config(self) -> list[ConfigValueView]:
        """List what is configured for all programs while they run."""
        return [
            responses.parse_view(ConfigValueView, item)
            for item in await self._send(HttpRequest("GET", "/configuration"))
        ]

    async def set_config(self, name: str, value: str | None) -> ConfigValueView:
        """Configure a setting for all programs; with None each program's own setting holds again."""
        return responses.parse_view(ConfigValueView, await self._send(requests.build_set_config(name, value)))

    async def get_targets(self) -> TargetsView:
        """Return the targets file that holds now."""
        return responses.parse_view(TargetsView, await self._send(HttpRequest("GET", "/targets")))

    async def apply_targets(self, file: Mapping[str, Json], *, after: int) -> TargetsView:
        """Let another targets file hold, in place of this version; raises InvalidWorkflow, and Conflict."""
        return responses.parse_view(TargetsView, await self._send(requests.build_apply_file("/targets", file, after)))

    async def pause_target(self, name: str, *, reason: str = "", by: str | None = None) -> DrainView:
        """Let no more jobs go to a target; raises NotFound, with the nearest name."""
        return responses.parse_view(DrainView, await self._send(requests.build_drain("target", name, reason, by)))

    async def resume_target(self, name: str) -> DrainView:
        """Let jobs go to a paused target again; raises NotFound."""
        return responses.parse_view(DrainView, await self._send(requests.build_undrain("target", name)))

    async def list_members(self) -> list[MemberView]:
        """List the members of the gossip pool, as far as the gateway has heard."""
        return [responses.parse_view(MemberView, item) for item in await self._send(HttpRequest("GET", "/members"))]

    async def list_workers(self) -> list[WorkerView]:
        """List the workers that the gateway has heard."""
        return [responses.parse_view(WorkerView, item) for item in await self._send(HttpRequest("GET", "/workers"))]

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
        request = requests.build_drain(
            "host" if host else "worker", name, reason, by, begins_at=begins_at, ends_at=ends_at
        )
        return responses.parse_view(DrainView, await self._send(request))

    async def undrain(self, name: str, *, host: bool = False) -> DrainView:
        """Let a drained worker or host work again; raises NotFound."""
        return responses.parse_view(
            DrainView, await self._send(requests.build_undrain("host" if host else "worker", name))
        )

    async def list_limits(self) -> list[LimitView]:
        """List the limits: how much work may go on at a time under one name."""
        return [responses.parse_view(LimitView, item) for item in await self._send(HttpRequest("GET", "/limits"))]

    async def get_limit(self, name: str) -> LimitDetailView:
        """Return a limit with the tasks that have it, and the next ones; raises NotFound."""
        return responses.parse_view(
            LimitDetailView, await self._send(HttpRequest("GET", requests.build_path("limits", name)))
        )

    async def set_limit(
        self,
        name: str,
        maximum: int | None = None,
        *,
        rate: str | None = None,
        burst: int | None = None,
        reason: str = "",
        by: str | None = None,
    ) -> LimitView:
        """Let at most so much go on at a time under a name, or under each name that fits `writer:*`."""
        return responses.parse_view(
            LimitView,
            await self._send(requests.build_set_limit(name, reason, by, most=maximum, rate=rate, burst=burst)),
        )

    async def remove_limit(self, name: str) -> LimitView:
        """Remove a limit; raises NotFound. Tasks that name it wait until there is one again."""
        return responses.parse_view(
            LimitView, await self._send(HttpRequest("DELETE", requests.build_path("limits", name), idempotent=False))
        )

    async def hold_limit(
        self, name: str, seconds: float, *, weight: int = 1, reason: str = "", hold: str | None = None
    ) -> HoldView:
        """Take a part of a limit for a time, or renew a hold; it counts once it is `granted`. Raises Conflict."""
        return responses.parse_view(
            HoldView, await self._send(requests.build_hold(name, seconds, weight, reason, hold))
        )

    async def release_limit(self, name: str, hold: str) -> HoldView:
        """End a hold before its time; raises NotFound."""
        request = HttpRequest("DELETE", requests.build_path("limits", name, "holds", hold), idempotent=False)
        return responses.parse_view(HoldView, await self._send(request))

    async def get_scheduling_policy(self) -> SchedulingPolicyView:
        """Return the scheduling file that holds now, the use of shares, and all that is paused."""
        return responses.parse_view(SchedulingPolicyView, await self._send(HttpRequest("GET", "/scheduling")))

    async def apply_scheduling_policy(self, file: Mapping[str, Json], *, after: int) -> AdminFileView:
        """Let another scheduling file hold, in place of this version; raises InvalidWorkflow, and Conflict."""
        return responses.parse_view(
            AdminFileView, await self._send(requests.build_apply_file("/scheduling", file, after))
        )

    async def pause_all(self, scope: str, name: str, *, reason: str = "") -> DrainView:
        """Pause a workflow, class, kind, owner, project, limit, site or worker; raises NotFound."""
        return responses.parse_view(DrainView, await self._send(requests.build_drain(scope, name, reason, None)))

    async def resume_all(self, scope: str, name: str) -> DrainView:
        """End a pause of `pause_all`; raises NotFound."""
        return responses.parse_view(DrainView, await self._send(requests.build_undrain(scope, name)))

    async def plan(
        self,
        workflow: Workflow | Mapping[str, Json] | Path | str,
        params: Mapping[str, Json] | None = None,
        *,
        owner: str | None = None,
        **extra: Any,
    ) -> PlanView:
        """Tell how a run would go, and write nothing; `more`: as `submit` takes it. Raises InvalidWorkflow."""
        return responses.parse_view(
            PlanView,
            await self._send(requests.build_plan(workflow, requests.build_run_request(params, **extra), owner)),
        )

    async def list_pools(self) -> list[PoolView]:
        """List the pools of workers that elastic programs keep."""
        return [responses.parse_view(PoolView, item) for item in await self._send(HttpRequest("GET", "/pools"))]

    async def list_dead_letters(self, *, limit: int = 100) -> list[DeadLetterView]:
        """List parked messages."""
        return [
            responses.parse_view(DeadLetterView, item)
            for item in await self._send(HttpRequest("GET", "/parked", {"limit": limit}))
        ]

    async def get_dead_letter(self, number: int) -> DeadLetterDetailView:
        """Look at a parked message."""
        return responses.parse_view(
            DeadLetterDetailView, await self._send(HttpRequest("GET", requests.build_path("parked", number)))
        )

    async def replay_dead_letter(self, number: int) -> DeadLetterView:
        """Publish a parked message again."""
        request = HttpRequest("POST", requests.build_path("parked", number, "replay"), idempotent=False)
        return responses.parse_view(DeadLetterView, await self._send(request))

    async def delete_dead_letter(self, number: int) -> DeadLetterView:
        """Drop a parked message for good."""
        request = HttpRequest("DELETE", requests.build_path("parked", number), idempotent=False)
        return responses.parse_view(DeadLetterView, await self._send(request))

    async def list_alerts(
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
        request = requests.build_list_alerts(
            open_only=open_only, kind=kind, severity=severity, site=site, owner=owner, before=before, limit=limit
        )
        return [responses.parse_view(AlertView, item) for item in await self._send(request)]

    async def get_alert(self, number: int) -> AlertDetailView:
        """Look at an alert."""
        return responses.parse_view(
            AlertDetailView, await self._send(HttpRequest("GET", requests.build_path("alerts", number)))
        )

    async def ack_alert(self, number: int, *, by: str, note: str = "") -> AlertView:
        """Acknowledge an alert: a person takes care of it; raises Conflict if it was acknowledged before."""
        body = {"by": by, "note": note}
        request = HttpRequest("POST", requests.build_path("alerts", number, "ack"), body=body, idempotent=False)
        return responses.parse_view(AlertView, await self._send(request))

    async def send_test_alert(self) -> AlertDetailView:
        """Send a test alert; look at it with `alert` until its letters have ended."""
        return responses.parse_view(
            AlertDetailView, await self._send(HttpRequest("POST", "/alerts/test", idempotent=False))
        )
