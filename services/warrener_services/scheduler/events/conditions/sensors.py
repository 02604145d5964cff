"""The conditions that wait for files, for URLs and for the results of deferred tasks.

Workers run the sensor checks for files and URLs. A project's waits for the same location share these checks.

A deferred task ends with the first result that it receives. An external job is also polled, and may end through a
notification. On a timeout or cancellation, the job is cancelled by its ID, and the wait continues until a poll confirms
that the job has ended.
"""

from __future__ import annotations

import json
from contextlib import suppress
from datetime import datetime, timedelta
from functools import partial
from urllib.parse import urlsplit

from warrener.formats.durations import format_duration_literal
from warrener.formats.timezones import format_timestamp
from warrener.messages.sensors import SensorCheck, SensorResult
from warrener.model import task_queues
from warrener.model.ids import TaskRef
from warrener.model.pools import qualify_name
from warrener.model.task_kinds import TaskKind
from warrener_services.control_plane.db.rows.events import TaskWaitRow, TaskWakeReason
from warrener_services.control_plane.db.rows.pools import PoolDirectory
from warrener_services.control_plane.events.target_circuits import CIRCUIT_TOPIC, grant_probe
from warrener_services.control_plane.events.topics import compute_short_digest, format_deferred_topic, format_topic
from warrener_services.control_plane.events.wait_conditions import (
    CallbackCondition,
    CallbackWaitState,
    ExternalJob,
    ExternalJobCancellation,
    PollingWaitState,
    SensorCondition,
)
from warrener_services.control_plane.rules.circuits import MAX_PROBE_DELAY, Circuit, get_circuit_name
from warrener_services.scheduler.events.conditions.base import SensorRequest, WaitCheckContext, WaitConditionResult

SENSOR_TOPIC = "sensor"
"""The topic through which waits are notified of sensor results."""
_REQUEST_RETRY_INTERVAL = timedelta(seconds=10)
_MIN_FAILURES_TO_BLOCK = 2


def poll_sensor(
    check_context: WaitCheckContext,
    wait: TaskWaitRow,
    request: SensorRequest,
    interval: timedelta,
    progress: PollingWaitState,
) -> tuple[SensorResult | None, WaitConditionResult]:
    """Return a worker's new result for a file, URL or job check, and request another check if one is due.

    Returns:
        The result, or None if the wait has already seen it, and the condition result to use if the task keeps waiting.
    """
    request = _assign_to_project(check_context, request, wait.project)
    journal = check_context.journal
    now = check_context.journal.now
    name = compute_short_digest(repr(request))
    last = progress.seen_at
    pending = WaitConditionResult(
        None,
        progress.message or f"not yet checked by a {request.task_queue} worker",
        interests=[(SENSOR_TOPIC, name), *([(CIRCUIT_TOPIC, request.circuit)] if request.circuit else ())],
    )
    checked_at, result = check_context.sensors.results.get(name, (now, None))
    if result is not None and checked_at != last and checked_at >= min(wait.at, now):
        state = "unreachable" if result.state == "down" else result.state
        message = f"{state} at {format_timestamp(checked_at)}{': ' * bool(result.message)}{result.message}"
        progress.seen_at = checked_at
        progress.message = message
        progress.failures = progress.failures + 1 if result.state == "down" else 0
        return result, pending._replace(message=message, recheck_at=checked_at + interval)
    if last is not None and last <= now < last + interval:
        return None, pending._replace(recheck_at=last + interval)
    circuit = (
        check_context.get_or_compute(request.circuit, partial(journal.rows.circuits.get_one, request.circuit))
        if request.circuit
        else None
    )
    if circuit is not None and _is_blocked_by_circuit(circuit, progress, now):
        if not grant_probe(journal, circuit, None):
            return None, pending._replace(message=circuit.describe_block_reason(), recheck_at=circuit.next_try_at)
        del check_context.cache[request.circuit]
    check_context.sensors.requests[name] = request
    return None, pending._replace(recheck_at=now + min(interval, _REQUEST_RETRY_INTERVAL))


def _assign_to_project(check_context: WaitCheckContext, request: SensorRequest, project: str) -> SensorRequest:
    """Return a request with its project, and with a circuit that only the worker pools of that project can open."""
    pools = check_context.get_or_compute(PoolDirectory, check_context.journal.tx.pools.load).list_serving(project)
    circuit = qualify_name("+".join(pools), request.circuit) if request.circuit and pools else None
    return request._replace(project=project, circuit=circuit)


def _is_blocked_by_circuit(circuit: Circuit, progress: PollingWaitState, now: datetime) -> bool:
    """Return whether a file, URL or job check must be postponed because its target's circuit breaker is open.

    A single broken URL or job can open a circuit and use up all of its probes. Unless an operator opened it, a circuit
    therefore blocks only the waits whose own checks have failed recently.
    """
    if circuit.next_try_at is None:
        return circuit.opened_at is not None
    is_recent = progress.seen_at is not None and now - progress.seen_at < MAX_PROBE_DELAY
    return is_recent and progress.failures >= _MIN_FAILURES_TO_BLOCK


def check_sensor(check_context: WaitCheckContext, wait: TaskWaitRow, condition: SensorCondition) -> WaitConditionResult:
    """Check whether a file or URL exists and has been unchanged for long enough."""
    progress = condition.progress
    check = SensorCheck(
        type=condition.type,
        location=condition.location,
        project=wait.project,
        done_marker=condition.done,
        directory=condition.directory,
        directory_inode=condition.directory_inode,
        results_dir=condition.results_dir,
    )
    request = SensorRequest(check, TaskKind.STAGE.value, condition.site, _get_host_circuit(condition.location))
    result, pending = poll_sensor(check_context, wait, request, condition.every, progress)
    if result is not None and result.state == "rejected":
        return WaitConditionResult(TaskWakeReason.REJECTED, f"{condition.display_location}: {result.message}")
    if result is not None and result.state != "down":
        assert progress.seen_at is not None
        if progress.stable_since is None or (progress.state, progress.fingerprint) != (
            result.state,
            result.fingerprint,
        ):
            progress.state = result.state
            progress.fingerprint = result.fingerprint
            progress.stable_since = progress.seen_at
        is_complete = condition.done or progress.seen_at - progress.stable_since >= condition.stable
        if result.state == "present" and is_complete:
            return WaitConditionResult(TaskWakeReason.MET, condition.display_location, result.output)
    hint = "; not yet stable for long enough" if progress.state == "present" else ""
    return pending._replace(message=f"{condition.display_location} ({pending.message}{hint})")


def _get_host_circuit(location: str) -> str | None:
    with suppress(ValueError):
        if host := urlsplit(location).netloc.rpartition("@")[2].lower():
            return f"host:{host[:200]}"
    return None


_CANCEL_POLL_INTERVAL = timedelta(seconds=2)
_CANCEL_TIMEOUT = timedelta(hours=1)


def check_deferred_result(
    check_context: WaitCheckContext, wait: TaskWaitRow, condition: CallbackCondition
) -> WaitConditionResult:
    """Check for the result of a deferred task, which is `{"output": …}` or `{"error": …}`."""
    rows = check_context.journal.rows
    subjects = [(format_deferred_topic(TaskRef(wait.run, wait.n)), condition.key)]
    if condition.job is not None:
        subjects.append((format_topic("jobs", wait.project, condition.job.system), condition.job.id))
    found = (
        check_context.get_or_compute((name, key), partial(rows.entries.find, 1, backwards=True, topic=name, key=key))
        for name, key in subjects
    )
    # An external system may reuse a job ID, so older entries are ignored.
    entries = sorted(item for page in found for item in page if item.key == condition.key or item.at >= condition.since)
    if entries and condition.progress.cancellation is None:
        result = json.loads(entries[0].body)
        if result.get("error") is not None:
            return WaitConditionResult(TaskWakeReason.FAILED, result["error"])
        return WaitConditionResult(TaskWakeReason.MET, "the deferred result", result.get("output"))
    if condition.job is None:
        return WaitConditionResult(
            None, "the deferred result, sent with `warrener tasks complete TOKEN`", interests=subjects
        )
    job_result = _check_external_job(check_context, wait, condition, condition.job)
    return job_result._replace(interests=[*subjects, *job_result.interests])


def _check_external_job(
    check_context: WaitCheckContext, wait: TaskWaitRow, condition: CallbackCondition, job: ExternalJob
) -> WaitConditionResult:
    now = check_context.journal.now
    task_queue = task_queues.get_app_queue(job.system)
    subject = f"the job {job.id} of {job.system}"
    if condition.progress.cancellation is None and job.timeout and now >= wait.at + job.timeout:
        reason = f"exceeded its timeout of {format_duration_literal(job.timeout.total_seconds())}"
        condition.progress = CallbackWaitState(cancellation=ExternalJobCancellation(reason, now))
    cancellation = condition.progress.cancellation
    cancel_reason = cancellation.reason if cancellation else None
    check = SensorCheck(
        type="end" if cancellation else "job", location=job.id, external_system=job.system, job=job.details
    )
    request = SensorRequest(check, task_queue, None, get_circuit_name(task_queue))
    interval = _CANCEL_POLL_INTERVAL if cancellation else condition.every
    result, pending = poll_sensor(check_context, wait, request, interval, condition.progress)
    if result is not None and result.state == "succeeded":
        return WaitConditionResult(TaskWakeReason.MET, subject, result.output)
    if result is not None and result.state in ("failed", "absent"):
        detail = (
            f"{cancel_reason}, and was terminated"
            if cancel_reason
            else "has failed"
            if result.state == "failed"
            else "is unknown to the external system"
        )
        return WaitConditionResult(
            TaskWakeReason.TIMEOUT if cancel_reason else TaskWakeReason.FAILED,
            f"{subject} {detail}{': ' * bool(result.message)}{result.message}",
        )
    until = wait.at + job.timeout if job.timeout else None
    if cancellation:
        until = cancellation.at + _CANCEL_TIMEOUT
    if (result is not None and result.state == "rejected") or (until is not None and now >= until):
        return WaitConditionResult(
            TaskWakeReason.REJECTED,
            f"{subject} {cancel_reason or 'cannot be polled'}, and may still be running: {pending.message}",
        )
    recheck_at = min(filter(None, (pending.recheck_at, until)), default=None)
    return pending._replace(
        message=f"{'the end of ' * bool(cancel_reason)}{subject} ({pending.message})", recheck_at=recheck_at
    )
