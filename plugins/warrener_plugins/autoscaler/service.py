"""The autoscaler's control loop and leader election.

For each group, a loop lists the members, makes a scaling decision and, if this process is the group's leader, carries
out the decision and logs it with its reason.

If several autoscalers are configured for the same group, only the leader acts. Each autoscaler tries to declare an
exclusive queue named after the group. The broker grants that queue to one connection at a time, and deletes it when the
connection closes. A process may notice a lost connection late, so it also sends its status reports to itself through
that queue, and acts only while they keep arriving.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from datetime import datetime
from functools import partial
from random import Random

import structlog

from warrener.api.admin import WorkerView
from warrener.broker.base import Broker, BrokerDelivery, Message
from warrener.broker.topology import CONTROL_EXCHANGE, get_control_queue, get_lock_queue
from warrener.config.settings import Settings
from warrener.core.backoff import compute_backoff_s
from warrener.core.clock import Clock
from warrener.core.concurrency import wait_for_event
from warrener.core.errors import BrokerUnavailableError, WarrenerError
from warrener.messages.base import encode
from warrener.messages.control import AutoscalerStatus, SchedulerDemand
from warrener.model.alerts import Alert, AlertKind
from warrener.model.ids import new_token
from warrener.model.pools import (
    get_pool_queue,
)
from warrener.runtime.component_restarts import run_with_restarts
from warrener.runtime.messaging import consume_forever, decode_deliveries, send_alert
from warrener.runtime.metrics import Sample
from warrener_plugins.autoscaler.config import AutoscalerConfig, ScalingGroupConfig
from warrener_plugins.autoscaler.demand_tracker import DemandTracker
from warrener_plugins.autoscaler.drivers.base import ScalingDriverError, ScalingGroupDriver, ScalingGroupMembers
from warrener_plugins.autoscaler.metrics import build_group_samples
from warrener_plugins.autoscaler.policy import ScalingDecision, ScalingHistory, decide_scaling, record_scaling

LEADERSHIP_TTL_S = 5.0
"""How long a process remains the leader after receiving one of its own status reports."""

log = structlog.get_logger(__name__)


class GroupLeaderLock:
    """A lock that lets only one autoscaler process scale a group. `instance_name` must be unique per process."""

    def __init__(
        self, lock_name: str, instance_name: str, broker: Broker, now_s: Callable[[], float], rng: Random
    ) -> None:
        self._lock_name = lock_name
        self._instance_name = instance_name
        self._broker = broker
        self._now_s = now_s
        self._rng = rng
        self._confirmed_s = float("-inf")
        self._last_status = ""
        self.subscribed = asyncio.Event()
        """Set while this process holds the queue, as far as it knows. Status reports are sent only then."""

    @property
    def is_leader(self) -> bool:
        """Whether this process may currently scale the group."""
        return self._now_s() - self._confirmed_s < LEADERSHIP_TTL_S

    async def hold(self) -> None:
        """Keep trying to acquire and hold the lock until cancelled."""
        queue = get_lock_queue(f"autoscaler.{self._lock_name}", "autoscaler")

        async def on_subscribed() -> None:
            self.subscribed.set()

        def on_unavailable(error: BrokerUnavailableError) -> None:
            self.subscribed.clear()
            self._log_status(f"another autoscaler is the leader, or the broker is unavailable: {error}")

        await consume_forever(
            self._broker,
            [queue],
            self._handle_reports,
            rng=self._rng,
            on_subscribed=on_subscribed,
            on_unavailable=on_unavailable,
        )

    async def _handle_reports(self, deliveries: Sequence[BrokerDelivery]) -> None:
        for report in decode_deliveries(deliveries, AutoscalerStatus):
            if (report.autoscaler_id, report.leader_lock) == (self._instance_name, self._lock_name):
                if not self.is_leader:
                    self._log_status("this autoscaler is the leader")
                self._confirmed_s = self._now_s()

    def _log_status(self, status: str) -> None:
        if status != self._last_status:
            self._last_status = status
            log.info("group leadership changed", lock=self._lock_name, status=status)


_PREFETCH = 500
_WORKER_POLL_INTERVAL_S = 2.0
_REPORT_INTERVAL_S = 1.0
_REPORT_TIMEOUT_S = 5.0
_FIRST_BACKOFF_S = 5.0
_MAX_BACKOFF_S = 60.0
"""The initial and maximum backoff after a group error."""
_HEALTHY_AFTER_S = 30.0
"""How long a group must be free of errors to count as healthy. Workers that crash at startup briefly look healthy."""


class AutoscalerService:
    """Scales the configured groups to match their load. `instance_name` must be unique to each process."""

    def __init__(
        self,
        config: AutoscalerConfig,
        drivers: Mapping[str, ScalingGroupDriver],
        *,
        broker: Broker,
        list_workers: Callable[[], Awaitable[Sequence[WorkerView]]],
        clock: Clock,
        settings: Settings,
        instance_name: str,
        rng: Random,
    ) -> None:
        self._config = config
        self._broker = broker
        self._clock = clock
        self._instance_name = instance_name
        self._rng = rng
        self._list_workers = list_workers
        self._trackers = {group.pool: DemandTracker(self._now_s(), group.pool) for group in config.groups.values()}
        self._wakeups = {name: asyncio.Event() for name in config.groups}
        self._groups = [
            _GroupScalingController(name, group, drivers[name], settings, clock=clock, rng=rng,
                    tracker=self._trackers[group.pool],
                    leader_lock=GroupLeaderLock(drivers[name].lock_name, instance_name, broker, self._now_s, rng))
            for name, group in config.groups.items()
        ]  # fmt: skip

    def _now_s(self) -> float:
        return self._clock.uptime_s()

    async def run(self) -> None:
        """Run until cancelled. Workers that were started keep running afterwards."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(run_with_restarts("demand consumer", self._consume_demand))
            tasks.create_task(run_with_restarts("worker list poller", self._poll_workers))
            for controller in self._groups:
                tasks.create_task(run_with_restarts(f"leader lock of {controller.name}", controller.leader_lock.hold))
                tasks.create_task(
                    run_with_restarts(
                        f"status reporter of {controller.name}", partial(self._report_forever, controller)
                    )
                )
                tasks.create_task(
                    run_with_restarts(f"reconciler of {controller.name}", partial(self._reconcile_forever, controller))
                )

    async def collect_metrics(self) -> list[Sample]:
        """Return the Prometheus samples of all groups."""
        reports = [controller.build_report(self._instance_name) for controller in self._groups]
        return [sample for report in reports for sample in build_group_samples(report)]

    async def _reconcile_forever(self, controller: _GroupScalingController) -> None:
        wakeup = self._wakeups[controller.name]
        while True:
            wakeup.clear()
            await controller.reconcile(self._now_s())
            await wait_for_event(wakeup, self._config.every.total_seconds())

    async def _report_forever(self, controller: _GroupScalingController) -> None:
        """Send the group's status every second, regardless of the evaluation interval, to renew the leader lock."""
        while True:
            await self._send_report(controller)
            await asyncio.sleep(_REPORT_INTERVAL_S)

    async def _send_report(self, controller: _GroupScalingController) -> None:
        """Publish the group's status, and send any pending alert to the administrators.

        The status message also comes back to this process, which confirms that it is still the group's leader.
        """
        if not controller.leader_lock.subscribed.is_set():
            return
        report = controller.build_report(self._instance_name)
        message = Message(
            CONTROL_EXCHANGE,
            "autoscaler",
            report.KIND,
            encode(report),
            new_token(self._rng),
            durable=False,
            mandatory=False,
        )
        try:
            async with asyncio.timeout(_REPORT_TIMEOUT_S):
                await self._broker.publish(message)
                if controller.leader_lock.is_leader and (alert := controller.get_pending_alert()) is not None:
                    await send_alert(self._broker, alert, self._clock.now(), self._rng)
                    controller.mark_alerted(alert)
        except (BrokerUnavailableError, TimeoutError) as error:
            log.debug("cannot send group status", group=controller.name, reason=str(error))

    async def _poll_workers(self) -> None:
        """Fetch the list of workers until cancelled. Without it, groups are scaled by the demand alone."""
        is_failing = False
        while True:
            try:
                workers = await self._list_workers()
            except WarrenerError as error:
                if not is_failing:
                    log.warning("cannot get the list of workers from the gateway, retrying", reason=str(error))
                is_failing = True
            else:
                is_failing = False
                for tracker in self._trackers.values():
                    tracker.record_workers(workers, self._now_s())
            await asyncio.sleep(_WORKER_POLL_INTERVAL_S)

    async def _consume_demand(self) -> None:
        """Consume the schedulers' demand reports until cancelled."""

        async def handle_batch(deliveries: Sequence[BrokerDelivery]) -> None:
            for body in decode_deliveries(deliveries, SchedulerDemand):
                self._handle_demand(body)

        queue = get_control_queue(f"autoscaler.{self._instance_name}", "demand")
        await consume_forever(self._broker, [queue], handle_batch, rng=self._rng, prefetch=_PREFETCH)

    def _handle_demand(self, body: SchedulerDemand) -> None:
        for tracker in self._trackers.values():
            tracker.record_demand(body, self._now_s())
        for controller in self._groups:
            queues = (get_pool_queue(controller.group.pool, task_queue) for task_queue in controller.group.serves)
            if any(demand and (demand.queued or demand.ready) for demand in map(body.task_queues.get, queues)):
                self._wakeups[controller.name].set()


class _GroupScalingController:
    """Scales one group, and tracks its current state and its last action."""

    def __init__(
        self,
        name: str,
        group: ScalingGroupConfig,
        driver: ScalingGroupDriver,
        settings: Settings,
        *,
        clock: Clock,
        tracker: DemandTracker,
        leader_lock: GroupLeaderLock,
        rng: Random,
    ) -> None:
        self.name = name
        self.group = group
        self.leader_lock = leader_lock
        self._driver = driver
        self._clock = clock
        self._tracker = tracker
        self._rng = rng
        self._host = settings.host
        self._site = group.site or settings.site
        self._policy = group.build_policy(settings.slots)
        self._history: ScalingHistory | None = None
        self._members = ScalingGroupMembers()
        self._decision = ScalingDecision(0, 0, "not evaluated yet")
        self._action = ""
        self._action_at: datetime | None = None
        self._error = ""
        self._has_open_alert = False
        self._backoff_until_s = float("-inf")
        self._failures = 0

    async def reconcile(self, now_s: float) -> None:
        """Decide how many workers the group should have, and start or stop workers if this autoscaler is the leader.

        After an error, calls have no effect until a backoff delay has passed.
        """
        if now_s < self._backoff_until_s:
            return
        try:
            self._members = await self._driver.list_members()
            metrics = self._tracker.get_group_metrics(self.group.serves, self._site, self._members, now_s)
            history = self._history or ScalingHistory(now_s)
            self._decision, self._history = decide_scaling(self._policy, metrics, self._members.count, history, now_s)
            if self._decision.count != self._members.count and self.leader_lock.is_leader:
                await self._scale(self._history, now_s)
        except Exception as error:
            if not isinstance(error, ScalingDriverError):
                log.error("unexpected error while reconciling group", group=self.name, exc_info=error)
            self._failures += 1
            delay_s = compute_backoff_s(self._failures, self._rng, initial_s=_FIRST_BACKOFF_S, max_s=_MAX_BACKOFF_S)
            self._backoff_until_s = now_s + delay_s
            self._set_error(str(error))
        else:
            if now_s - self._backoff_until_s >= _HEALTHY_AFTER_S:
                self._failures = 0
                self._set_error("")

    async def _scale(self, history: ScalingHistory, now_s: float) -> None:
        before = self._members.count
        count = self._decision.count
        reason = self._decision.reason
        log.info("scaling group", group=self.name, before=before, after=count, reason=reason)
        await self._driver.scale(count, self._tracker.get_member_load(self._members))
        self._history = record_scaling(history, before, count, now_s)
        self._action = f"{before} → {count}: {reason}"
        self._action_at = self._clock.now()
        self._members = await self._driver.list_members()

    def _set_error(self, error: str) -> None:
        if error and error != self._error:
            log.error("cannot manage group, retrying", group=self.name, reason=error)
        elif self._error and not error:
            log.info("group recovered", group=self.name)
        self._error = error

    def get_pending_alert(self) -> Alert | None:
        """Return the alert or resolution that has not been sent to the administrators yet, if there is one."""
        if bool(self._error) == self._has_open_alert:
            return None
        text = self._error or f"the workers of the group {self.name} can be started and stopped again"
        return Alert(
            AlertKind.WORKER_FLEET_ERROR,
            f"{self.name} on {self._host}",
            text,
            site=self._site,
            suggested_command="warrener workers autoscaler",
            resolved=not self._error,
        )

    def mark_alerted(self, alert: Alert) -> None:
        self._has_open_alert = not alert.resolved

    def build_report(self, instance_name: str) -> AutoscalerStatus:
        """Build the group's status report."""
        return AutoscalerStatus(
            autoscaler_id=instance_name,
            host=self._host,
            group=self.name,
            leader_lock=self._driver.lock_name,
            is_leader=self.leader_lock.is_leader,
            task_queues=list(self.group.serves),
            site=self._site,
            minimum=self._policy.minimum,
            maximum=self._policy.maximum,
            desired=self._decision.count,
            running=self._members.count,
            draining=len(self._members.draining),
            reason=self._decision.reason,
            action=self._action,
            action_at=self._action_at,
            error=self._error,
        )
