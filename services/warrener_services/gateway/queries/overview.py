"""Build the views that summarize the installation: its overview, and its failures by host."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta

from warrener.api.overview import (
    FailedAttemptView,
    FailureGroupView,
    HostFailureList,
    HostFailuresView,
    HourlyRunsView,
    OverviewView,
    ServiceHealthView,
)
from warrener.api.runs import RunView
from warrener.model.alerts import get_alert_kind_info
from warrener.model.run_states import RunState
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.monitoring import FailedAttempt, summarize_error
from warrener_services.control_plane.db.rows.runs import RunFilter
from warrener_services.gateway.explanation_formatting import format_list
from warrener_services.gateway.permissions import current_access
from warrener_services.gateway.queries.runs import build_listed_run_views, build_views
from warrener_services.gateway.queries.workers import build_worker_views, has_live_leader

MAX_EXAMINED_FAILURES = 300
"""The maximum number of failed runs that the overview groups."""
MAX_COUNTED_RUNS = 200_000
"""The maximum number of finished runs that the overview counts by hour."""
MAX_EXAMINED_ATTEMPTS = 2_000
"""The maximum number of failed attempts that are grouped by host."""
_HOUR = timedelta(hours=1)
_ALERTING_OVERDUE_AFTER = timedelta(minutes=1)
_LISTED_ATTEMPTS_PER_HOST = 10
_LISTED_RUNS_PER_FAILURE = 3
_IDLE_SERVICES = (
    ServiceHealthView(name="schedulers", is_healthy=True, detail="started when needed"),
    ServiceHealthView(name="workers", is_healthy=True, detail="started when needed"),
    ServiceHealthView(name="alerting", is_healthy=True, detail="started when needed"),
)
_ITEM_KEY = re.compile(r"\[[^\[\]]*\]")
_VARIABLE_PART = re.compile(r"\[[^\[\]]*\]|\b[^\W\d]*\d\w*")
"""Item keys, numbers and IDs, in which the errors of runs that failed for the same reason differ."""


def build_overview(
    tx: Transaction, since: datetime, now: datetime, broker_error: str, *, is_idle: bool = False
) -> OverviewView:
    """Build the overview of the installation, with the runs that have failed at or after `since`.

    `is_idle` means that this is a local server, which starts its other services only when a run needs them.
    """
    failed, cursor = tx.runs.search(RunFilter([RunState.FAILED], since=since, limit=MAX_EXAMINED_FAILURES))
    open_alerts = Counter[str]()
    for kind, severity, number in tx.alerts.count_open():
        open_alerts[severity or get_alert_kind_info(kind).severity] += number
    return OverviewView(
        unfinished=tx.runs.count_unfinished_by_state(),
        failures=_group_failures(build_listed_run_views(tx, failed)),
        has_more_failures=cursor is not None,
        is_idle=is_idle,
        hourly=[*_iter_hourly_runs(tx, now)][::-1],
        open_alerts=open_alerts,
        dead_letters=tx.diagnostics.count_dead_letters() if current_access.get().caller.is_admin else 0,
        services=[
            ServiceHealthView(name="database", is_healthy=True),
            ServiceHealthView(name="broker", is_healthy=not broker_error, detail=broker_error),
            *(
                _IDLE_SERVICES
                if is_idle
                else (_check_schedulers(tx, now), _check_workers(tx, now), _check_alerting(tx, now))
            ),
        ],
    )


def _group_failures(runs: Sequence[RunView]) -> list[FailureGroupView]:
    """Group failed runs, which are given latest first, by project, workflow, task and error."""
    groups = defaultdict[tuple[str, ...], list[RunView]](list)
    for run in runs:
        task, error = (run.failure.task, run.failure.error) if run.failure else ("", "")
        groups[run.project, run.workflow, _ITEM_KEY.sub("", task), _VARIABLE_PART.sub("#", error)].append(run)
    return [
        FailureGroupView(
            workflow=group[0].workflow,
            count=len(group),
            superseded=sum(run.superseded_by is not None for run in group),
            runs=[run.id for run in group],
            latest=group[:_LISTED_RUNS_PER_FAILURE],
            last_at=group[0].finished_at or group[0].accepted_at,
            failure=group[0].failure,
        )
        for group in groups.values()
    ]


def _iter_hourly_runs(tx: Transaction, now: datetime) -> Iterator[HourlyRunsView]:
    """Yield the counts of the last 24 hours, latest first, until `MAX_COUNTED_RUNS` runs have been counted."""
    current = now.replace(minute=0, second=0, microsecond=0)
    remaining = MAX_COUNTED_RUNS
    for hour in (current - n * _HOUR for n in range(24)):
        if (counts := tx.monitoring.count_finished_runs(hour, hour + _HOUR, remaining)) is None:
            return
        remaining -= sum(counts.values())
        yield HourlyRunsView.model_validate({"hour": hour, **counts})


def _check_schedulers(tx: Transaction, now: datetime) -> ServiceHealthView:
    shards = tx.shards.list_all()
    leaders = [shard.leader for shard in shards if has_live_leader(shard, now)]
    if not leaders:
        detail = (
            "No scheduler is running, so no run advances. Start one with `warrener up` or `warrener serve scheduler`."
        )
    elif len(leaders) < len(shards):
        detail = (
            f"{len(shards) - len(leaders)} of {len(shards)} shards have no scheduler; if this persists, "
            "run `warrener admin doctor`."
        )
    else:
        detail = f"{len({*leaders})} running"
    return ServiceHealthView(name="schedulers", is_healthy=len(leaders) == len(shards), detail=detail)


def _check_workers(tx: Transaction, now: datetime) -> ServiceHealthView:
    workers = [worker for worker in build_worker_views(tx, tx.workers.list_recent(now), now) if worker.state != "gone"]
    problems = [
        f"{worker.name} is {worker.state}"
        for worker in workers
        if worker.state in ("silent", "disconnected", "quarantined")
    ]
    counts = ", ".join(f"{number} {state}" for state, number in Counter(item.state for item in workers).most_common())
    # Having no workers is not a problem in itself, because an autoscaler starts them on demand.
    detail = f"{format_list(problems)}." if problems else counts or "none running"
    return ServiceHealthView(name="workers", is_healthy=not problems, detail=detail)


def _check_alerting(tx: Transaction, now: datetime) -> ServiceHealthView:
    if any(now - row.at > _ALERTING_OVERDUE_AFTER for row in tx.alerts.list_unprocessed(1)):
        detail = (
            "Alerts are not being processed, so no notifications are sent. "
            "Start `warrener serve gossip` or `warrener up`."
        )
        return ServiceHealthView(name="alerting", is_healthy=False, detail=detail)
    return ServiceHealthView(name="alerting", is_healthy=True)


def build_host_failures(
    tx: Transaction, since: datetime, now: datetime, *, with_rates: bool = False
) -> HostFailureList:
    """Group the attempts that have failed at or after `since` by the host on which their worker runs now.

    `with_rates` also counts the attempts that succeeded, which requires reading the tasks of the latest runs.
    """
    attempts = tx.monitoring.list_failed_attempts(since, MAX_EXAMINED_ATTEMPTS + 1)
    # A rate must compare failures and successes from the same period and the same runs.
    start = since if len(attempts) <= MAX_EXAMINED_ATTEMPTS else attempts[-1].at
    successes, examined = tx.monitoring.count_successes_by_worker(start) if with_rates and attempts else ({}, set())
    workers = tx.workers.list_recent(now, {*successes, *(attempt.worker for attempt in attempts)})
    hosts: dict[str, str] = {worker.name: worker.host for worker in workers}
    quarantines = {item.host: item.until for item in tx.workers.list_quarantines() if item.is_quarantined(now)}

    def get_group_key(worker: str) -> tuple[bool, str]:
        return worker in hosts, hosts.get(worker, worker)

    groups = defaultdict[tuple[bool, str], list[FailedAttempt]](list)
    for attempt in attempts[:MAX_EXAMINED_ATTEMPTS]:
        groups[get_group_key(attempt.worker)].append(attempt)
    successes_by_group = Counter[tuple[bool, str]]()
    for name, number in successes.items():
        successes_by_group[get_group_key(name)] += number

    def build(group: Sequence[FailedAttempt]) -> HostFailuresView:
        host = hosts.get(group[0].worker)
        succeeded = successes_by_group[get_group_key(group[0].worker)]
        failed = sum(attempt.run in examined for attempt in group)
        return HostFailuresView(
            host=host,
            workers=sorted({attempt.worker for attempt in group}),
            count=len(group),
            succeeded=succeeded if with_rates else None,
            failure_rate=failed / (failed + succeeded) if failed else None,
            task_count=len({(attempt.run, attempt.task) for attempt in group}),
            causes=dict(Counter(attempt.cause or "error" for attempt in group).most_common()),
            quarantined_until=quarantines.get(host or ""),
            latest=build_views(group[:_LISTED_ATTEMPTS_PER_HOST], _build_attempt_view),
        )

    views = sorted(build_views(groups.values(), build), key=lambda view: (-view.task_count, -view.count))
    return HostFailureList(hosts=views, is_complete=len(attempts) <= MAX_EXAMINED_ATTEMPTS)


def _build_attempt_view(attempt: FailedAttempt) -> FailedAttemptView:
    cause = attempt.cause or "error"
    return FailedAttemptView.from_row(attempt, cause=cause, error=summarize_error(cause, str(attempt.message or "")))
