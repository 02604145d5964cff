"""The client methods that administer an installation.

They cover logins, workers, queues, the audit log, alerts and owners' email addresses.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

from warrener import api
from warrener.api.login import LoginOptionsView, LoginTokenView, LoginUrlView
from warrener.client.endpoints.base import ClientApiBase
from warrener.client.requests import as_list, build_path


class AdminApi(ClientApiBase):
    """The client methods that administer the installation."""

    async def get_health(self) -> api.admin.GatewayHealthView:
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

    async def list_members(self) -> list[api.admin.GossipMemberView]:
        """List the members of the gossip pool that the gateway knows about."""
        return await self._get(list[api.admin.GossipMemberView], "/members")

    async def get_overview(self, *, since: datetime | None = None) -> api.overview.OverviewView:
        """Return the numbers of runs, the failures since a time (by default 24 hours ago), and the services' health."""
        return await self._get(api.overview.OverviewView, "/overview", since=since and since.isoformat())

    async def list_queues(self) -> list[api.overview.QueueView]:
        """List the task queues with their backlogs, starting with the one whose oldest task has waited longest."""
        return await self._get(list[api.overview.QueueView], "/queues")

    async def list_host_failures(
        self, *, since: datetime | None = None, rates: bool = False
    ) -> api.overview.HostFailureList:
        """List the attempts that have failed since a time (by default 24 hours ago), grouped by host.

        With `rates`, each host also has its `failure_rate` and the number of attempts that `succeeded`.
        """
        return await self._get(
            api.overview.HostFailureList, "/host-failures", since=since and since.isoformat(), rates=rates
        )

    async def list_workers(self, *, tasks: bool = False) -> list[api.admin.WorkerView]:
        """List the workers that have sent a heartbeat within the last hour, optionally with their `tasks`."""
        return await self._get(list[api.admin.WorkerView], "/workers", tasks=tasks or None)

    async def get_worker(self, name: str) -> api.admin.WorkerView:
        """Return a worker with the tasks that occupy its slots.

        Raises:
            NotFoundError: If the worker has not sent a heartbeat within the last hour.
        """
        return await self._get(api.admin.WorkerView, build_path("workers", name))

    async def list_scaling_groups(self) -> list[api.admin.ScalingGroupView]:
        """List the scaling groups that autoscalers manage."""
        return await self._get(list[api.admin.ScalingGroupView], "/scaling-groups")

    async def list_dead_letter_reasons(self, *, limit: int = 100) -> list[api.alerts.DeadLetterReasonView]:
        """Count the dead letters for each of the `limit` most frequent reasons."""
        return await self._get(list[api.alerts.DeadLetterReasonView], "/dead-letters/reasons", limit=limit)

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
    ) -> list[api.audit.AuditEventView]:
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
            list[api.audit.AuditEventView], "/audit-events", project=project, user=user, search=search,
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
    ) -> list[api.alerts.AlertView]:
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
            list[api.alerts.AlertView],
            "/alerts",
            open_only=open_only,
            kind=as_list(kind),
            severity=as_list(severity),
            site=site,
            owner=owner,
            before=before,
            limit=limit,
        )

    async def get_alert(self, alert_id: int) -> api.alerts.AlertDetailView:
        """Return an alert with its details."""
        return await self._get(api.alerts.AlertDetailView, build_path("alerts", alert_id))

    async def ack_alert(self, alert_id: int, *, by: str, note: str = "") -> api.alerts.AlertView:
        """Acknowledge an alert, to record that the user `by` is handling it.

        Raises:
            ConflictError: If the alert was already acknowledged.
        """
        body = {"by": by, "note": note}
        return await self._post(api.alerts.AlertView, build_path("alerts", alert_id, "ack"), body, idempotent=False)

    async def send_test_alert(self) -> api.alerts.AlertDetailView:
        """Send a test alert. Poll `get_alert` until all of its notifications have finished to see the outcome."""
        return await self._post(api.alerts.AlertDetailView, "/alerts/test", idempotent=False)

    async def list_email_addresses(self, *, after: str = "") -> list[api.alerts.EmailAddressView]:
        """List up to 1,000 email addresses, sorted by owner and starting after the owner `after`."""
        return await self._get(list[api.alerts.EmailAddressView], "/email-addresses", after=after)

    async def set_email_address(self, address: str, *, owner: str) -> api.alerts.EmailAddressView:
        """Set the address that receives the emails about an owner's runs. This is for administrators.

        Raises:
            InvalidRequestError: If the address is invalid.
        """
        return await self._post(
            api.alerts.EmailAddressView, "/email-addresses", {"address": address, "owner": owner}, idempotent=False
        )

    async def remove_email_address(self, owner: str) -> api.alerts.EmailAddressView:
        """Delete an owner's email address. This is for administrators.

        Raises:
            NotFoundError: If the owner has no address.
        """
        return await self._delete(api.alerts.EmailAddressView, build_path("email-addresses", owner))
