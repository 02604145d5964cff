"""The conditions that wait for files, for URLs and for the results of deferred tasks.

Workers run the sensor checks for files and URLs. All waits for the same location share these checks.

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

from warrener.core import task_queues
from warrener.core.ids import TaskRef
from warrener.core.kinds import TaskKind
from warrener.core.timezones import SECOND, format_timestamp
from warrener.db.rows.events import WaitRow, WakeReason
from warrener.events.circuits import CIRCUIT_TOPIC, grant_probe
from warrener.events.topics import compute_short_digest, format_deferred_topic, format_topic
from warrener.messages.sensors import SensorCheck, SensorResult
from warrener.scheduling.circuits import MAX_PROBE_DELAY, Circuit, get_circuit_name
from warrener.scheduling.retries import format_duration
from warrener_services.scheduler.events.conditions.base import CheckContext, ConditionResult, JsonObject, SensorRequest

SENSOR_TOPIC = "sensor"
"""The topic through which waits are notified of sensor results."""
_REQUEST_RETRY_INTERVAL = timedelta(seconds=10)
_MIN_FAILURES_TO_BLOCK = 2


def poll_sensor(
    check_context: CheckContext, wait: WaitRow, request: SensorRequest, interval: timedelta, progress: JsonObject
) -> tuple[SensorResult | None, ConditionResult]:
    """Return a sensor result that the wait has not seen yet (or None), and the result to use if it keeps waiting.

    A new check is requested if one is due.
    """
    journal, now, name = check_context.journal, check_context.journal.now, compute_short_digest(repr(request))
    last = datetime.fromisoformat(progress["seen_at"]) if "seen_at" in progress else None
    message = progress.get("message", f"not yet checked by a {request.task_queue} worker")
    pending = ConditionResult(
        None,
        message,
        None,
        progress,
        [(SENSOR_TOPIC, name), *([(CIRCUIT_TOPIC, request.circuit)] if request.circuit else ())],
    )
    checked_at, result = check_context.sensors.results.get(name, (now, None))
    if result is not None and checked_at != last and checked_at >= min(wait.at, now):
        state = "unreachable" if result.state == "down" else result.state
        message = f"{state} at {format_timestamp(checked_at)}{': ' * bool(result.message)}{result.message}"
        failures = progress.get("failures", 0) + 1 if result.state == "down" else 0
        progress = {**progress, "seen_at": checked_at.isoformat(), "message": message, "failures": failures}
        return result, pending._replace(message=message, progress=progress, recheck_at=checked_at + interval)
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


def _is_blocked_by_circuit(circuit: Circuit, progress: JsonObject, now: datetime) -> bool:
    """Return whether a sensor check has to wait for a circuit.

    A single broken URL or job can open a circuit and use up all of its probes. Unless an operator opened it, a circuit
    therefore blocks only the waits whose own checks have failed recently.
    """
    if circuit.next_try_at is None:
        return circuit.opened_at is not None
    return (
        progress.get("failures", 0) >= _MIN_FAILURES_TO_BLOCK
        and now - datetime.fromisoformat(progress["seen_at"]) < MAX_PROBE_DELAY
    )


def check_sensor(
    check_context: CheckContext, wait: WaitRow, condition: JsonObject, progress: JsonObject
) -> ConditionResult:
    """Check whether a file or URL exists and has been unchanged for long enough."""
    location = condition[condition["type"]]
    check = SensorCheck(type=condition["type"], location=location, done_marker=condition.get("done", ""))
    display_location = location.partition("?")[0]
    request = SensorRequest(check, TaskKind.STAGE.value, condition.get("site"), _get_host_circuit(location))
    result, pending = poll_sensor(check_context, wait, request, condition["every"] * SECOND, progress)
    if result is not None and result.state == "rejected":
        return ConditionResult(WakeReason.REJECTED, f"{display_location}: {result.message}")
    if result is not None and result.state != "down":
        signature, checked_at = [result.state, result.fingerprint], pending.progress["seen_at"]
        since = progress["stable_since"] if progress.get("signature") == signature else checked_at
        stable_for = datetime.fromisoformat(checked_at) - datetime.fromisoformat(since)
        if result.state == "present" and (check.done_marker or stable_for >= condition["stable"] * SECOND):
            return ConditionResult(WakeReason.MET, display_location, result.output)
        pending = pending._replace(progress={**pending.progress, "signature": signature, "stable_since": since})
    hint = "; not yet stable for long enough" * (pending.progress.get("signature", [""])[0] == "present")
    return pending._replace(message=f"{display_location} ({pending.message}{hint})")


def _get_host_circuit(location: str) -> str | None:
    with suppress(ValueError):
        if host := urlsplit(location).netloc.rpartition("@")[2].lower():
            return f"host:{host[:200]}"
    return None


_CANCEL_POLL_INTERVAL, _CANCEL_TIMEOUT = timedelta(seconds=2), timedelta(hours=1)


def check_deferred_result(
    check_context: CheckContext, wait: WaitRow, condition: JsonObject, progress: JsonObject
) -> ConditionResult:
    """Check for the result of a deferred task, which is `{"output": …}` or `{"error": …}`.

    If the external job is being cancelled, `progress["cancel_reason"]` holds the reason.
    """
    rows, subjects = check_context.journal.rows, [(format_deferred_topic(TaskRef(wait.run, wait.n)), condition["key"])]
    if "id" in condition:
        subjects.append((format_topic("jobs", wait.project, condition["external_system"]), condition["id"]))
    found = (
        check_context.get_or_compute((name, key), partial(rows.entries.find, 1, backwards=True, topic=name, key=key))
        for name, key in subjects
    )
    # An external system may reuse a job ID, so older entries are ignored.
    since = datetime.fromisoformat(condition["since"])
    entries = sorted(entry for page in found for entry in page if entry.key == condition["key"] or entry.at >= since)
    if entries and "cancel_reason" not in progress:
        result = json.loads(entries[0].body)
        if result.get("error") is not None:
            return ConditionResult(WakeReason.FAILED, result["error"], progress={"result_offset": entries[0].offset})
        return ConditionResult(
            WakeReason.MET, "the deferred result", result.get("output"), {"result_offset": entries[0].offset}
        )
    if "id" not in condition:
        return ConditionResult(
            None, "the deferred result, sent with `warrener tasks complete TOKEN`", interests=subjects
        )
    job_result = _check_external_job(check_context, wait, condition, progress)
    return job_result._replace(interests=[*subjects, *job_result.interests])


def build_cancel_progress(reason: str, now: datetime) -> JsonObject:
    """Return the progress value that marks an external job for cancellation."""
    return {"cancel_reason": reason, "cancelled_at": now.isoformat()}


def _check_external_job(
    check_context: CheckContext, wait: WaitRow, condition: JsonObject, progress: JsonObject
) -> ConditionResult:
    now = check_context.journal.now
    task_queue = task_queues.get_app_queue(condition["external_system"])
    job = f"the job {condition['id']} of {condition['external_system']}"
    until = wait.at + condition["kill_after"] * SECOND if "kill_after" in condition else None
    if "cancel_reason" not in progress and until is not None and now >= until:
        progress = build_cancel_progress(f"exceeded its timeout of {format_duration(condition['kill_after'])}", now)
    cancel_reason = progress.get("cancel_reason")
    check = SensorCheck(
        type="end" if cancel_reason else "job",
        location=condition["id"],
        external_system=condition["external_system"],
        job=condition["job"],
    )
    interval = _CANCEL_POLL_INTERVAL if cancel_reason else condition["every"] * SECOND
    result, pending = poll_sensor(
        check_context, wait, SensorRequest(check, task_queue, None, get_circuit_name(task_queue)), interval, progress
    )
    if result is not None and result.state == "succeeded":
        return ConditionResult(WakeReason.MET, job, result.output)
    if result is not None and result.state in ("failed", "absent"):
        detail = (
            f"{cancel_reason}, and was terminated"
            if cancel_reason
            else "has failed"
            if result.state == "failed"
            else "is unknown to the external system"
        )
        return ConditionResult(
            WakeReason.TIMEOUT if cancel_reason else WakeReason.FAILED,
            f"{job} {detail}{': ' * bool(result.message)}{result.message}",
        )
    if cancel_reason:
        until = datetime.fromisoformat(progress["cancelled_at"]) + _CANCEL_TIMEOUT
    if (result is not None and result.state == "rejected") or (until is not None and now >= until):
        return ConditionResult(
            WakeReason.REJECTED,
            f"{job} {cancel_reason or 'cannot be polled'}, and may still be running: {pending.message}",
        )
    recheck_at = min(filter(None, (pending.recheck_at, until)), default=None)
    return pending._replace(
        message=f"{'the end of ' * bool(cancel_reason)}{job} ({pending.message})", recheck_at=recheck_at
    )
