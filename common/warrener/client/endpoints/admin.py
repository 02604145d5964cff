"""The client methods that administer an installation.

They cover settings, targets, workers, limits, the scheduling policy, dead letters, alerts and owners' email addresses.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime

from warrener.api.admin import (
    ConfigFileVersionView,
    ConfigValueView,
    GatewayHealthView,
    GossipMemberView,
    LimitDetailView,
    LimitView,
    ScalingGroupView,
    SchedulingPolicyView,
    SuspensionView,
    TargetsFileView,
    WorkerView,
)
from warrener.api.alerts import (
    AlertDetailView,
    AlertView,
    DeadLetterDetailView,
    DeadLetterReasonView,
    DeadLetterView,
    EmailAddressView,
)
from warrener.api.audit import AuditEventView
from warrener.api.login import LoginOptionsView, LoginTokenView, LoginUrlView
from warrener.api.overview import HostFailureList, OverviewView, QueueView
from warrener.client.endpoints.code_packages import CodePackageApi
from warrener.client.requests import as_list, build_path
from warrener.core.json_utils import Json


class AdminApi(CodePackageApi):
    """The client methods that administer the installation."""

    async def get_health(self) -> GatewayHealthView:
        """Return whether the gateway can reach the database and the broker.

        Raises:
            GatewayUnavailableError: If the gateway itself is unreachable.
        """
        return await self._connection.get_health()

    async def create_login_url(self, path: str = "/") -> LoginUrlView:
        """Create a link that logs one browser in to the web UI. It works once, within 24 hours.

        Args:
            path: The page to open after the login, without the base path, such as `/runs`.

        Raises:
            ConflictError: If the gateway does not serve the web UI, or does not know its address for browsers.
        """
        return await self._post(LoginUrlView, "/login-codes", {"path": path})

    async def get_login_options(self) -> LoginOptionsView:
        """Return the gateway's address for single sign-on, if it has one. This needs no token."""
        return await self._get(LoginOptionsView, "/login")

    async def create_login_token(self, code: str, verifier: str) -> LoginTokenView:
        """Complete a single sign-on, and return a new API token. This needs no token.

        Args:
            code: The one-time code that the browser has shown.
            verifier: The random text whose SHA-256 digest was the query parameter `challenge` of the login.

        Raises:
            ForbiddenError: If the code is used, has expired, or does not belong to the verifier.
        """
        return await self._post(LoginTokenView, "/login", {"code": code, "verifier": verifier}, idempotent=False)

    async def list_config(self) -> list[ConfigValueView]:
        """List the installation-wide settings that were configured at run time."""
        return await self._get(list[ConfigValueView], "/config")

    async def set_config(self, name: str, value: str) -> ConfigValueView:
        """Set a setting for all services."""
        return await self._put(ConfigValueView, build_path("config", name), {"value": value})

    async def unset_config(self, name: str) -> ConfigValueView:
        """Unset a setting, so that each service's local value applies again."""
        return await self._delete(ConfigValueView, build_path("config", name), idempotent=True)

    async def get_targets(self) -> TargetsFileView:
        """Return the current version of the targets file."""
        return await self._get(TargetsFileView, "/targets")

    async def apply_targets(self, file: Mapping[str, Json], *, after: int) -> TargetsFileView:
        """Apply a new version of the targets file.

        Args:
            file: The content of the file.
            after: The number of the current version, which the new one replaces.

        Raises:
            InvalidWorkflowError: If the file is invalid.
            ConflictError: If `after` is not the current version.
        """
        return await self._put(TargetsFileView, "/targets", {"file": dict(file), "after": after, "by": self._owner})

    async def pause_target(self, name: str, *, reason: str = "", by: str | None = None) -> SuspensionView:
        """Stop sending new jobs to a target.

        Args:
            name: The name of the target.
            reason: The reason to record.
            by: The user to record. The default is the current user.

        Raises:
            NotFoundError: If there is no such target. The message suggests the most similar name.
        """
        return await self._suspend("target", name, reason, by)

    async def resume_target(self, name: str) -> SuspensionView:
        """Resume sending jobs to a paused target.

        Raises:
            NotFoundError: If no target with this name is paused.
        """
        return await self._delete(SuspensionView, build_path("suspensions", "target", name))

    async def list_members(self) -> list[GossipMemberView]:
        """List the members of the gossip pool that the gateway knows about."""
        return await self._get(list[GossipMemberView], "/members")

    async def get_overview(self, *, since: datetime | None = None) -> OverviewView:
        """Return the numbers of runs, the failures since a time (by default 24 hours ago), and the services' health."""
        return await self._get(OverviewView, "/overview", since=since and since.isoformat())

    async def list_queues(self) -> list[QueueView]:
        """List the task queues with their backlogs, starting with the one whose oldest task has waited longest."""
        return await self._get(list[QueueView], "/queues")

    async def list_host_failures(self, *, since: datetime | None = None, rates: bool = False) -> HostFailureList:
        """List the attempts that have failed since a time (by default 24 hours ago), grouped by host.

        With `rates`, each host also has its `failure_rate` and the number of attempts that `succeeded`.
        """
        return await self._get(HostFailureList, "/host-failures", since=since and since.isoformat(), rates=rates)

    async def list_workers(self, *, tasks: bool = False) -> list[WorkerView]:
        """List the workers that have sent a heartbeat within the last hour, optionally with their `tasks`."""
        return await self._get(list[WorkerView], "/workers", tasks=tasks or None)

    async def get_worker(self, name: str) -> WorkerView:
        """Return a worker with the tasks that occupy its slots.

        Raises:
            NotFoundError: If the worker has not sent a heartbeat within the last hour.
        """
        return await self._get(WorkerView, build_path("workers", name))

    async def drain(
        self,
        name: str,
        *,
        host: bool = False,
        reason: str = "",
        by: str | None = None,
        begins_at: datetime | None = None,
        ends_at: datetime | None = None,
    ) -> SuspensionView:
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
        return await self._suspend("host" if host else "worker", name, reason, by, begins_at=begins_at, ends_at=ends_at)

    async def resume_worker(self, name: str, *, host: bool = False) -> SuspensionView:
        """End the drain of a worker or, if `host` is true, of a host.

        Raises:
            NotFoundError: If there is no such drain.
        """
        return await self._delete(SuspensionView, build_path("suspensions", "host" if host else "worker", name))

    async def list_limits(self) -> list[LimitView]:
        """List the named limits on the amount of work that may run concurrently."""
        return await self._get(list[LimitView], "/limits")

    async def get_limit(self, name: str) -> LimitDetailView:
        """Return a limit with the tasks that hold it and the next tasks that are waiting for it.

        Raises:
            NotFoundError: If there is no such limit.
        """
        return await self._get(LimitDetailView, build_path("limits", name))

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
        given = {
            field: value
            for field, value in {"maximum": maximum, "rate": rate, "burst": burst}.items()
            if value is not None
        }
        body = {**given, "by": by or self._owner, "reason": reason}
        return await self._put(LimitView, build_path("limits", name), body)

    async def remove_limit(self, name: str) -> LimitView:
        """Remove a limit. Tasks that use the limit wait until it is set again.

        Raises:
            NotFoundError: If there is no such limit.
        """
        return await self._delete(LimitView, build_path("limits", name))

    async def get_scheduling_policy(self) -> SchedulingPolicyView:
        """Return the current scheduling file, the fair-share usage, and all pauses and drains."""
        return await self._get(SchedulingPolicyView, "/scheduling-policy")

    async def apply_scheduling_policy(self, file: Mapping[str, Json], *, after: int) -> ConfigFileVersionView:
        """Apply a new version of the scheduling file.

        Args:
            file: The content of the file.
            after: The number of the current version, which the new one replaces.

        Raises:
            InvalidWorkflowError: If the file is invalid.
            ConflictError: If `after` is not the current version.
        """
        body = {"file": dict(file), "after": after, "by": self._owner}
        return await self._put(ConfigFileVersionView, "/scheduling-policy", body)

    async def pause_all(self, scope: str, name: str, *, reason: str = "") -> SuspensionView:
        """Stop starting new tasks in a scope.

        Args:
            scope: One of `workflow`, `class`, `kind`, `owner`, `project`, `limit`, `site` and `worker`.
            name: The name of the workflow, class or other object to pause.
            reason: The reason to record.

        Raises:
            NotFoundError: If there is no such object.
        """
        return await self._suspend(scope, name, reason, None)

    async def resume_all(self, scope: str, name: str) -> SuspensionView:
        """End a pause that `pause_all` started.

        Raises:
            NotFoundError: If there is no such pause.
        """
        return await self._delete(SuspensionView, build_path("suspensions", scope, name))

    async def list_scaling_groups(self) -> list[ScalingGroupView]:
        """List the scaling groups that autoscalers manage."""
        return await self._get(list[ScalingGroupView], "/scaling-groups")

    async def list_dead_letters(
        self, *, limit: int = 100, reason: str | None = None, before: int | None = None
    ) -> list[DeadLetterView]:
        """List dead letters, which are messages that could not be processed, newest first.

        Args:
            limit: The maximum number of dead letters.
            reason: List only those with this reason.
            before: List only those with an ID lower than this.
        """
        return await self._get(list[DeadLetterView], "/dead-letters", limit=limit, reason=reason, before=before)

    async def list_dead_letter_reasons(self, *, limit: int = 100) -> list[DeadLetterReasonView]:
        """Count the dead letters for each of the `limit` most frequent reasons."""
        return await self._get(list[DeadLetterReasonView], "/dead-letters/reasons", limit=limit)

    async def get_dead_letter(self, dead_letter_id: int) -> DeadLetterDetailView:
        """Return a dead letter with its headers and body."""
        return await self._get(DeadLetterDetailView, build_path("dead-letters", dead_letter_id))

    async def replay_dead_letter(self, dead_letter_id: int) -> DeadLetterView:
        """Publish a dead letter to the broker again."""
        return await self._post(DeadLetterView, build_path("dead-letters", dead_letter_id, "replay"), idempotent=False)

    async def delete_dead_letter(self, dead_letter_id: int) -> DeadLetterView:
        """Delete a dead letter permanently."""
        return await self._delete(DeadLetterView, build_path("dead-letters", dead_letter_id))

    async def list_audit_events(
        self,
        *,
        project: str | None = None,
        user: str | None = None,
        search: str | None = None,
        rejected_only: bool = False,
        since: datetime | None = None,
        until: datetime | None = None,
        before: int | None = None,
        limit: int = 50,
    ) -> list[AuditEventView]:
        """List the requests that changed something or tried to, newest first.

        Args:
            project: List only this project's events. The default is all events that the caller may read.
            user: List only this user's requests.
            search: List only requests with this text in their path or detail, such as the ID of a run.
            rejected_only: Whether to list only requests that got a status of 400 or higher.
            since: The earliest time, with a time zone.
            until: List only events from before this time.
            before: List only events with an ID lower than this.
            limit: The maximum number of events.
        """
        return await self._get(
            list[AuditEventView], "/audit-events", project=project, user=user, search=search,
            rejected_only=rejected_only, since=since and since.isoformat(), until=until and until.isoformat(),
            before=before, limit=limit,
        )  # fmt: skip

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
        return await self._get(
            list[AlertView],
            "/alerts",
            open_only=open_only,
            kind=as_list(kind),
            severity=as_list(severity),
            site=site,
            owner=owner,
            before=before,
            limit=limit,
        )

    async def get_alert(self, alert_id: int) -> AlertDetailView:
        """Return an alert with its details."""
        return await self._get(AlertDetailView, build_path("alerts", alert_id))

    async def ack_alert(self, alert_id: int, *, by: str, note: str = "") -> AlertView:
        """Acknowledge an alert, to record that the user `by` is handling it.

        Raises:
            ConflictError: If the alert was already acknowledged.
        """
        body = {"by": by, "note": note}
        return await self._post(AlertView, build_path("alerts", alert_id, "ack"), body, idempotent=False)

    async def send_test_alert(self) -> AlertDetailView:
        """Send a test alert. Poll `get_alert` until all of its notifications have finished to see the outcome."""
        return await self._post(AlertDetailView, "/alerts/test", idempotent=False)

    async def list_email_addresses(self, *, after: str = "") -> list[EmailAddressView]:
        """List up to 1,000 email addresses, sorted by owner and starting after the owner `after`."""
        return await self._get(list[EmailAddressView], "/email-addresses", after=after)

    async def set_email_address(self, address: str, *, owner: str | None = None) -> EmailAddressView:
        """Set a new email address for an owner, and send a confirmation code to it. This is for administrators.

        Raises:
            InvalidRequestError: If the request is rejected, for example because `owner` is missing.
        """
        return await self._post(
            EmailAddressView, "/email-addresses", {"address": address, "owner": owner}, idempotent=False
        )

    async def confirm_email_address(self, code: str) -> EmailAddressView:
        """Confirm an email address with the code that was sent to it, so that it receives its owner's emails.

        Raises:
            NotFoundError: If the code is unknown.
        """
        return await self._post(EmailAddressView, "/email-addresses/confirm", {"code": code}, idempotent=False)

    async def remove_email_address(self, owner: str) -> EmailAddressView:
        """Delete an owner's confirmed and pending email addresses. This is for administrators.

        Raises:
            NotFoundError: If the owner has no address.
        """
        return await self._delete(EmailAddressView, build_path("email-addresses", owner))

    async def _suspend(
        self, scope: str, name: str, reason: str, by: str | None, **times: datetime | None
    ) -> SuspensionView:
        given = {field: time.isoformat() for field, time in times.items() if time is not None}
        body = {"by": by or self._owner, "reason": reason, **given}
        return await self._put(SuspensionView, build_path("suspensions", scope, name), body)
