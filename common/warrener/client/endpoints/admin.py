"""The client methods that administer an installation.

They cover settings, targets, workers, limits, the scheduling policy, dead letters, alerts and owners' email addresses.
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


class EmailAddressApi(ABC):
    """The methods of `Client` that manage owners' email addresses."""

    @abstractmethod
    def _send(self, request: HttpRequest) -> Json: ...

    def list_email_addresses(self, *, after: str = "") -> list[MailboxView]:
        """List up to 1,000 email addresses, sorted by owner and starting after the owner `after`."""
        return [
            parse_view(MailboxView, item)
            for item in self._send(HttpRequest("GET", "/email-addresses", {"after": after}))
        ]

    def set_email_address(self, address: str, *, owner: str | None = None) -> MailboxView:
        """Set a new email address for an owner, and send a confirmation code to it. This is for administrators.

        Raises:
            InvalidRequestError: If the request is rejected, for example because `owner` is missing.
        """
        return parse_view(MailboxView, self._send(_build_post("/email-addresses", address=address, owner=owner)))

    def confirm_email_address(self, code: str) -> MailboxView:
        """Confirm an email address with the code that was sent to it, so that it receives its owner's emails.

        Raises:
            NotFoundError: If the code is unknown.
        """
        return parse_view(MailboxView, self._send(_build_post("/email-addresses/confirm", code=code)))

    def remove_email_address(self, owner: str) -> MailboxView:
        """Delete an owner's confirmed and pending email addresses. This is for administrators.

        Raises:
            NotFoundError: If the owner has no address.
        """
        return parse_view(
            MailboxView, self._send(HttpRequest("DELETE", build_path("email-addresses", owner), idempotent=False))
        )


class AsyncEmailAddressApi(ABC):
    """The methods of `AsyncClient` that manage owners' email addresses."""

    @abstractmethod
    async def _send(self, request: HttpRequest) -> Json: ...

    async def list_email_addresses(self, *, after: str = "") -> list[MailboxView]:
        """List up to 1,000 email addresses, sorted by owner and starting after the owner `after`."""
        return [
            parse_view(MailboxView, item)
            for item in await self._send(HttpRequest("GET", "/email-addresses", {"after": after}))
        ]

    async def set_email_address(self, address: str, *, owner: str | None = None) -> MailboxView:
        """Set a new email address for an owner, and send a confirmation code to it. This is for administrators.

        Raises:
            InvalidRequestError: If the request is rejected, for example because `owner` is missing.
        """
        return parse_view(MailboxView, await self._send(_build_post("/email-addresses", address=address, owner=owner)))

    async def confirm_email_address(self, code: str) -> MailboxView:
        """Confirm an email address with the code that was sent to it, so that it receives its owner's emails.

        Raises:
            NotFoundError: If the code is unknown.
        """
        return parse_view(MailboxView, await self._send(_build_post("/email-addresses/confirm", code=code)))

    async def remove_email_address(self, owner: str) -> MailboxView:
        """Delete an owner's confirmed and pending email addresses. This is for administrators.

        Raises:
            NotFoundError: If the owner has no address.
        """
        return parse_view(
            MailboxView, await self._send(HttpRequest("DELETE", build_path("email-addresses", owner), idempotent=False))
        )


def _build_post(path: str, **body: Json) -> HttpRequest:
    return HttpRequest("POST", path, body=encode_json_body(body), idempotent=False)


class AdminApi(DataApi, ScheduleApi, CodePackageApi, EmailAddressApi):
    """The methods of `Client` that administer the installation."""

    def list_config(self) -> list[ConfigValueView]:
        """List the installation-wide settings that were configured at run time."""
        return [responses.parse_view(ConfigValueView, item) for item in self._send(HttpRequest("GET", "/config"))]

    def set_config(self, name: str, value: str) -> ConfigValueView:
        """Set a setting for all services."""
        request = HttpRequest("PUT", build_path("config", name), body={"value": value})
        return responses.parse_view(ConfigValueView, self._send(request))

    def unset_config(self, name: str) -> ConfigValueView:
        """Unset a setting, so that each service's local value applies again."""
        return responses.parse_view(ConfigValueView, self._send(HttpRequest("DELETE", build_path("config", name))))

    def get_targets(self) -> TargetsView:
        """Return the current version of the targets file."""
        return responses.parse_view(TargetsView, self._send(HttpRequest("GET", "/targets")))

    def apply_targets(self, file: Mapping[str, Json], *, after: int) -> TargetsView:
        """Apply a new version of the targets file.

        Args:
            file: The content of the file.
            after: The number of the current version, which the new one replaces.

        Raises:
            InvalidWorkflowError: If the file is invalid.
            ConflictError: If `after` is not the current version.
        """
        return responses.parse_view(TargetsView, self._send(requests.build_apply_file("/targets", file, after)))

    def pause_target(self, name: str, *, reason: str = "", by: str | None = None) -> DrainView:
        """Stop sending new jobs to a target.

        Args:
            name: The name of the target.
            reason: The reason to record.
            by: The user to record. The default is the current user.

        Raises:
            NotFoundError: If there is no such target. The message suggests the most similar name.
        """
        return responses.parse_view(DrainView, self._send(requests.build_drain("target", name, reason, by)))

    def resume_target(self, name: str) -> DrainView:
        """Resume sending jobs to a paused target.

        Raises:
            NotFoundError: If no target with this name is paused.
        """
        return responses.parse_view(DrainView, self._send(requests.build_undrain("target", name)))

    def list_members(self) -> list[MemberView]:
        """List the members of the gossip pool that the gateway knows about."""
        return [responses.parse_view(MemberView, item) for item in self._send(HttpRequest("GET", "/members"))]

    def list_workers(self) -> list[WorkerView]:
        """List the workers that have sent a heartbeat within the last hour."""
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
        """Stop sending new work to a worker, or to all workers on a host. Running attempts continue.

        Args:
            name: The name of the worker or the host.
            host: Whether `name` is a host.
            reason: The reason to record.
            by: The user to record. The default is the current user.
            begins_at: The time at which the drain begins. The default is now.
            ends_at: The time at which the drain ends automatically, if any.

        Raises:
            NotFoundError: If there is no such worker or host. The message suggests the most similar name.
        """
        request = requests.build_drain(
            "host" if host else "worker", name, reason, by, begins_at=begins_at, ends_at=ends_at
        )
        return responses.parse_view(DrainView, self._send(request))

    def undrain(self, name: str, *, host: bool = False) -> DrainView:
        """End the drain of a worker or, if `host` is true, of a host.

        Raises:
            NotFoundError: If there is no such drain.
        """
        return responses.parse_view(DrainView, self._send(requests.build_undrain("host" if host else "worker", name)))

    def list_limits(self) -> list[LimitView]:
        """List the named limits on the amount of work that may run concurrently."""
        return [responses.parse_view(LimitView, item) for item in self._send(HttpRequest("GET", "/limits"))]

    def get_limit(self, name: str) -> LimitDetailView:
        """Return a limit with the tasks that hold it and the next tasks that are waiting for it.

        Raises:
            NotFoundError: If there is no such limit.
        """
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
        """Create or replace a limit.

        Args:
            name: The name of the limit. A pattern such as `writer:*` sets a separate limit for each matching name.
            maximum: The maximum number of units that may be in use at the same time.
            rate: The maximum rate at which tasks may start, such as `100/1m`.
            burst: The number of tasks that may start at once after an idle period.
            reason: The reason to record.
            by: The user to record. The default is the current user.
        """
        return responses.parse_view(
            LimitView, self._send(requests.build_set_limit(name, reason, by, maximum=maximum, rate=rate, burst=burst))
        )

    def remove_limit(self, name: str) -> LimitView:
        """Remove a limit. Tasks that use the limit wait until it is set again.

        Raises:
            NotFoundError: If there is no such limit.
        """
        return responses.parse_view(
            LimitView, self._send(HttpRequest("DELETE", requests.build_path("limits", name), idempotent=False))
        )

    def hold_limit(
        self, name: str, seconds: float, *, units: int = 1, reason: str = "", hold: str | None = None
    ) -> HoldView:
        """Hold units of a limit for a period of time, or renew an existing hold.

        Args:
            name: The name of the limit.
            seconds: How long the hold lasts, counted from now.
            units: The number of units to hold.
            reason: The reason to record.
            hold: The ID of the hold to renew. By default, a new hold is created.

        Returns:
            The hold. The caller may use the units only once its `granted` field is true.

        Raises:
            ConflictError: If the limit cannot accommodate the hold, or `hold` belongs to another limit.
        """
        return responses.parse_view(HoldView, self._send(requests.build_hold(name, seconds, units, reason, hold)))

    def release_limit(self, name: str, hold: str) -> HoldView:
        """Release a hold on a limit before it expires.

        Raises:
            NotFoundError: If there is no such hold.
        """
        request = HttpRequest("DELETE", requests.build_path("limits", name, "holds", hold), idempotent=False)
        return responses.parse_view(HoldView, self._send(request))

    def get_scheduling_policy(self) -> SchedulingPolicyView:
        """Return the current scheduling file, the fair-share usage, and all pauses and drains."""
        return responses.parse_view(SchedulingPolicyView, self._send(HttpRequest("GET", "/scheduling-policy")))

    def apply_scheduling_policy(self, file: Mapping[str, Json], *, after: int) -> AdminFileView:
        """Apply a new version of the scheduling file.

        Args:
            file: The content of the file.
            after: The number of the current version, which the new one replaces.

        Raises:
            InvalidWorkflowError: If the file is invalid.
            ConflictError: If `after` is not the current version.
        """
        return responses.parse_view(
            AdminFileView, self._send(requests.build_apply_file("/scheduling-policy", file, after))
        )

    def pause_all(self, scope: str, name: str, *, reason: str = "") -> DrainView:
        """Stop starting new tasks in a scope.

        Args:
            scope: One of `workflow`, `class`, `kind`, `owner`, `project`, `limit`, `site` and `worker`.
            name: The name of the workflow, class or other object to pause.
            reason: The reason to record.

        Raises:
            NotFoundError: If there is no such object.
        """
        return responses.parse_view(DrainView, self._send(requests.build_drain(scope, name, reason, None)))

    def resume_all(self, scope: str, name: str) -> DrainView:
        """End a pause that `pause_all` started.

        Raises:
            NotFoundError: If there is no such pause.
        """
        return responses.parse_view(DrainView, self._send(requests.build_undrain(scope, name)))

    def plan(
        self,
        workflow: Workflow | Mapping[str, Json] | Path | str,
        params: Mapping[str, Json] | None = None,
        *,
        owner: str | None = None,
        **extra: Any,
    ) -> PlanView:
        """Predict how a run would execute, without submitting it. The arguments are the same as for `submit`.

        Raises:
            InvalidWorkflowError: If the workflow or the parameters are invalid.
        """
        return responses.parse_view(
            PlanView, self._send(requests.build_plan(workflow, requests.build_run_request(params, **extra), owner))
        )

    def list_pools(self) -> list[PoolView]:
        """List the worker pools that autoscalers manage."""
        return [responses.parse_view(PoolView, item) for item in self._send(HttpRequest("GET", "/pools"))]

    def list_dead_letters(self, *, limit: int = 100) -> list[DeadLetterView]:
        """List up to `limit` dead letters, which are messages that could not be processed."""
        return [
            responses.parse_view(DeadLetterView, item)
            for item in self._send(HttpRequest("GET", "/dead-letters", {"limit": limit}))
        ]

    def get_dead_letter(self, dead_letter_id: int) -> DeadLetterDetailView:
        """Return a dead letter with its headers and body."""
        return responses.parse_view(
            DeadLetterDetailView, self._send(HttpRequest("GET", requests.build_path("dead-letters", dead_letter_id)))
        )

    def replay_dead_letter(self, dead_letter_id: int) -> DeadLetterView:
        """Publish a dead letter to the broker again."""
        request = HttpRequest("POST", requests.build_path("dead-letters", dead_letter_id, "replay"), idempotent=False)
        return responses.parse_view(DeadLetterView, self._send(request))

    def delete_dead_letter(self, dead_letter_id: int) -> DeadLetterView:
        """Delete a dead letter permanently."""
        request = HttpRequest("DELETE", requests.build_path("dead-letters", dead_letter_id), idempotent=False)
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
        """List alerts, newest first.

        Args:
            open_only: Whether to list only alerts that are neither resolved nor acknowledged.
            kind: The kinds of alerts to list. The default is all kinds.
            severity: The severities to list. The default is all severities.
            site: List only the alerts for this site.
            owner: List only the alerts for this owner.
            before: List only alerts with a lower ID, to get the next page.
            limit: The maximum number of alerts.
        """
        request = requests.build_list_alerts(
            open_only=open_only, kind=kind, severity=severity, site=site, owner=owner, before=before, limit=limit
        )
        return [responses.parse_view(AlertView, item) for item in self._send(request)]

    def get_alert(self, alert_id: int) -> AlertDetailView:
        """Return an alert with its details."""
        return responses.parse_view(
            AlertDetailView, self._send(HttpRequest("GET", requests.build_path("alerts", alert_id)))
        )

    def ack_alert(self, alert_id: int, *, by: str, note: str = "") -> AlertView:
        """Acknowledge an alert, to record that the user `by` is handling it.

        Raises:
            ConflictError: If the alert was already acknowledged.
        """
        body = {"by": by, "note": note}
        request = HttpRequest("POST", requests.build_path("alerts", alert_id, "ack"), body=body, idempotent=False)
        return responses.parse_view(AlertView, self._send(request))

    def send_test_alert(self) -> AlertDetailView:
        """Send a test alert. Poll `get_alert` until all of its notifications have finished to see the outcome."""
        return responses.parse_view(AlertDetailView, self._send(HttpRequest("POST", "/alerts/test", idempotent=False)))


class AsyncAdminApi(AsyncDataApi, AsyncScheduleApi, AsyncCodePackageApi, AsyncEmailAddressApi):
    """The methods of `AsyncClient` that administer the installation."""

    async def list_config(self) -> list[ConfigValueView]:
        """List the installation-wide settings that were configured at run time."""
        return [responses.parse_view(ConfigValueView, item) for item in await self._send(HttpRequest("GET", "/config"))]

    async def set_config(self, name: str, value: str) -> ConfigValueView:
        """Set a setting for all services."""
        request = HttpRequest("PUT", build_path("config", name), body={"value": value})
        return responses.parse_view(ConfigValueView, await self._send(request))

    async def unset_config(self, name: str) -> ConfigValueView:
        """Unset a setting, so that each service's local value applies again."""
        return responses.parse_view(
            ConfigValueView, await self._send(HttpRequest("DELETE", build_path("config", name)))
        )

    async def get_targets(self) -> TargetsView:
        """Return the current version of the targets file."""
        return responses.parse_view(TargetsView, await self._send(HttpRequest("GET", "/targets")))

    async def apply_targets(self, file: Mapping[str, Json], *, after: int) -> TargetsView:
        """Apply a new version of the targets file.

        Args:
            file: The content of the file.
            after: The number of the current version, which the new one replaces.

        Raises:
            InvalidWorkflowError: If the file is invalid.
            ConflictError: If `after` is not the current version.
        """
        return responses.parse_view(TargetsView, await self._send(requests.build_apply_file("/targets", file, after)))

    async def pause_target(self, name: str, *, reason: str = "", by: str | None = None) -> DrainView:
        """Stop sending new jobs to a target.

        Args:
            name: The name of the target.
            reason: The reason to record.
            by: The user to record. The default is the current user.

        Raises:
            NotFoundError: If there is no such target. The message suggests the most similar name.
        """
        return responses.parse_view(DrainView, await self._send(requests.build_drain("target", name, reason, by)))

    async def resume_target(self, name: str) -> DrainView:
        """Resume sending jobs to a paused target.

        Raises:
            NotFoundError: If no target with this name is paused.
        """
        return responses.parse_view(DrainView, await self._send(requests.build_undrain("target", name)))

    async def list_members(self) -> list[MemberView]:
        """List the members of the gossip pool that the gateway knows about."""
        return [responses.parse_view(MemberView, item) for item in await self._send(HttpRequest("GET", "/members"))]

    async def list_workers(self) -> list[WorkerView]:
        """List the workers that have sent a heartbeat within the last hour."""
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
        """Stop sending new work to a worker, or to all workers on a host. Running attempts continue.

        Args:
            name: The name of the worker or the host.
            host: Whether `name` is a host.
            reason: The reason to record.
            by: The user to record. The default is the current user.
            begins_at: The time at which the drain begins. The default is now.
            ends_at: The time at which the drain ends automatically, if any.

        Raises:
            NotFoundError: If there is no such worker or host. The message suggests the most similar name.
        """
        request = requests.build_drain(
            "host" if host else "worker", name, reason, by, begins_at=begins_at, ends_at=ends_at
        )
        return responses.parse_view(DrainView, await self._send(request))

    async def undrain(self, name: str, *, host: bool = False) -> DrainView:
        """End the drain of a worker or, if `host` is true, of a host.

        Raises:
            NotFoundError: If there is no such drain.
        """
        return responses.parse_view(
            DrainView, await self._send(requests.build_undrain("host" if host else "worker", name))
        )

    async def list_limits(self) -> list[LimitView]:
        """List the named limits on the amount of work that may run concurrently."""
        return [responses.parse_view(LimitView, item) for item in await self._send(HttpRequest("GET", "/limits"))]

    async def get_limit(self, name: str) -> LimitDetailView:
        """Return a limit with the tasks that hold it and the next tasks that are waiting for it.

        Raises:
            NotFoundError: If there is no such limit.
        """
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
        """Create or replace a limit.

        Args:
            name: The name of the limit. A pattern such as `writer:*` sets a separate limit for each matching name.
            maximum: The maximum number of units that may be in use at the same time.
            rate: The maximum rate at which tasks may start, such as `100/1m`.
            burst: The number of tasks that may start at once after an idle period.
            reason: The reason to record.
            by: The user to record. The default is the current user.
        """
        return responses.parse_view(
            LimitView,
            await self._send(requests.build_set_limit(name, reason, by, maximum=maximum, rate=rate, burst=burst)),
        )

    async def remove_limit(self, name: str) -> LimitView:
        """Remove a limit. Tasks that use the limit wait until it is set again.

        Raises:
            NotFoundError: If there is no such limit.
        """
        return responses.parse_view(
            LimitView, await self._send(HttpRequest("DELETE", requests.build_path("limits", name), idempotent=False))
        )

    async def hold_limit(
        self, name: str, seconds: float, *, units: int = 1, reason: str = "", hold: str | None = None
    ) -> HoldView:
        """Hold units of a limit for a period of time, or renew an existing hold.

        Args:
            name: The name of the limit.
            seconds: How long the hold lasts, counted from now.
            units: The number of units to hold.
            reason: The reason to record.
            hold: The ID of the hold to renew. By default, a new hold is created.

        Returns:
            The hold. The caller may use the units only once its `granted` field is true.

        Raises:
            ConflictError: If the limit cannot accommodate the hold, or `hold` belongs to another limit.
        """
        return responses.parse_view(HoldView, await self._send(requests.build_hold(name, seconds, units, reason, hold)))

    async def release_limit(self, name: str, hold: str) -> HoldView:
        """Release a hold on a limit before it expires.

        Raises:
            NotFoundError: If there is no such hold.
        """
        request = HttpRequest("DELETE", requests.build_path("limits", name, "holds", hold), idempotent=False)
        return responses.parse_view(HoldView, await self._send(request))

    async def get_scheduling_policy(self) -> SchedulingPolicyView:
        """Return the current scheduling file, the fair-share usage, and all pauses and drains."""
        return responses.parse_view(SchedulingPolicyView, await self._send(HttpRequest("GET", "/scheduling-policy")))

    async def apply_scheduling_policy(self, file: Mapping[str, Json], *, after: int) -> AdminFileView:
        """Apply a new version of the scheduling file.

        Args:
            file: The content of the file.
            after: The number of the current version, which the new one replaces.

        Raises:
            InvalidWorkflowError: If the file is invalid.
            ConflictError: If `after` is not the current version.
        """
        return responses.parse_view(
            AdminFileView, await self._send(requests.build_apply_file("/scheduling-policy", file, after))
        )

    async def pause_all(self, scope: str, name: str, *, reason: str = "") -> DrainView:
        """Stop starting new tasks in a scope.

        Args:
            scope: One of `workflow`, `class`, `kind`, `owner`, `project`, `limit`, `site` and `worker`.
            name: The name of the workflow, class or other object to pause.
            reason: The reason to record.

        Raises:
            NotFoundError: If there is no such object.
        """
        return responses.parse_view(DrainView, await self._send(requests.build_drain(scope, name, reason, None)))

    async def resume_all(self, scope: str, name: str) -> DrainView:
        """End a pause that `pause_all` started.

        Raises:
            NotFoundError: If there is no such pause.
        """
        return responses.parse_view(DrainView, await self._send(requests.build_undrain(scope, name)))

    async def plan(
        self,
        workflow: Workflow | Mapping[str, Json] | Path | str,
        params: Mapping[str, Json] | None = None,
        *,
        owner: str | None = None,
        **extra: Any,
    ) -> PlanView:
        """Predict how a run would execute, without submitting it. The arguments are the same as for `submit`.

        Raises:
            InvalidWorkflowError: If the workflow or the parameters are invalid.
        """
        return responses.parse_view(
            PlanView,
            await self._send(requests.build_plan(workflow, requests.build_run_request(params, **extra), owner)),
        )

    async def list_pools(self) -> list[PoolView]:
        """List the worker pools that autoscalers manage."""
        return [responses.parse_view(PoolView, item) for item in await self._send(HttpRequest("GET", "/pools"))]

    async def list_dead_letters(self, *, limit: int = 100) -> list[DeadLetterView]:
        """List up to `limit` dead letters, which are messages that could not be processed."""
        return [
            responses.parse_view(DeadLetterView, item)
            for item in await self._send(HttpRequest("GET", "/dead-letters", {"limit": limit}))
        ]

    async def get_dead_letter(self, dead_letter_id: int) -> DeadLetterDetailView:
        """Return a dead letter with its headers and body."""
        return responses.parse_view(
            DeadLetterDetailView,
            await self._send(HttpRequest("GET", requests.build_path("dead-letters", dead_letter_id))),
        )

    async def replay_dead_letter(self, dead_letter_id: int) -> DeadLetterView:
        """Publish a dead letter to the broker again."""
        request = HttpRequest("POST", requests.build_path("dead-letters", dead_letter_id, "replay"), idempotent=False)
        return responses.parse_view(DeadLetterView, await self._send(request))

    async def delete_dead_letter(self, dead_letter_id: int) -> DeadLetterView:
        """Delete a dead letter permanently."""
        request = HttpRequest("DELETE", requests.build_path("dead-letters", dead_letter_id), idempotent=False)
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
        """List alerts, newest first.

        Args:
            open_only: Whether to list only alerts that are neither resolved nor acknowledged.
            kind: The kinds of alerts to list. The default is all kinds.
            severity: The severities to list. The default is all severities.
            site: List only the alerts for this site.
            owner: List only the alerts for this owner.
            before: List only alerts with a lower ID, to get the next page.
            limit: The maximum number of alerts.
        """
        request = requests.build_list_alerts(
            open_only=open_only, kind=kind, severity=severity, site=site, owner=owner, before=before, limit=limit
        )
        return [responses.parse_view(AlertView, item) for item in await self._send(request)]

    async def get_alert(self, alert_id: int) -> AlertDetailView:
        """Return an alert with its details."""
        return responses.parse_view(
            AlertDetailView, await self._send(HttpRequest("GET", requests.build_path("alerts", alert_id)))
        )

    async def ack_alert(self, alert_id: int, *, by: str, note: str = "") -> AlertView:
        """Acknowledge an alert, to record that the user `by` is handling it.

        Raises:
            ConflictError: If the alert was already acknowledged.
        """
        body = {"by": by, "note": note}
        request = HttpRequest("POST", requests.build_path("alerts", alert_id, "ack"), body=body, idempotent=False)
        return responses.parse_view(AlertView, await self._send(request))

    async def send_test_alert(self) -> AlertDetailView:
        """Send a test alert. Poll `get_alert` until all of its notifications have finished to see the outcome."""
        return responses.parse_view(
            AlertDetailView, await self._send(HttpRequest("POST", "/alerts/test", idempotent=False))
        )
