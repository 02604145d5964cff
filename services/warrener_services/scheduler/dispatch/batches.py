"""Groups dispatched tasks into messages, serializes the messages and routes them to their queues."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator, Sequence
from datetime import timedelta
from functools import lru_cache, partial
from itertools import groupby
from typing import NamedTuple

from pydantic_core import from_json

from warrener.broker.base import Message
from warrener.broker.topology import DISPATCH_EXCHANGE
from warrener.core.errors import FailureCause
from warrener.formats.field_types import MAX_DURATION_S, MAX_SHORT_STRING_LENGTH
from warrener.formats.json_utils import Json, dump_json
from warrener.formats.redaction import SECRET_PREFIX
from warrener.messages.base import split_into_batches
from warrener.messages.dispatches import DIRECT_DISPATCH_TTL, MAX_LIST_SIZE, DispatchBatch, UploadDownloadLink
from warrener.messages.encryption import encrypt, unseal
from warrener.messages.signing import SIGNATURE_HEADER
from warrener.messages.state_keys import STATE_KEYS, encrypt_keys, list_spec_keys, needs_keys
from warrener.messages.usage_and_progress import parse_progress
from warrener.model import task_queues
from warrener.model.attempt_progress import MAX_MESSAGE_LENGTH
from warrener.model.call_tokens import sign_run
from warrener.model.ids import DEFAULT_PROJECT, TaskRef, new_token
from warrener.model.pools import qualify_name
from warrener.model.resources import ONE_SLOT
from warrener.model.task_kinds import TaskKind
from warrener.model.task_queues import TaskQueue
from warrener.model.trace_ids import format_traceparent
from warrener.scheduling.ordering import TOP_LEVEL
from warrener.scheduling.task_policy import TaskPolicy
from warrener.sdk.encoding import iter_references
from warrener.sdk.progress import format_progress_line
from warrener_services.control_plane.configuration.quotas import describe_full_storage
from warrener_services.control_plane.db.rows.runs import UploadRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.scheduler.dispatch.grants import find_only_taker, grant_with_dispatch
from warrener_services.scheduler.lifecycle.attempts import (
    build_attempt_policy,
    build_attempt_spec,
    get_max_queued_s,
    get_start_deadline,
    has_attempt_spec,
)
from warrener_services.scheduler.lifecycle.files.layers import list_layers
from warrener_services.scheduler.lifecycle.python import serialize_page
from warrener_services.scheduler.lifecycle.reuse.lookup import get_touch_request, list_known_inputs
from warrener_services.scheduler.state.dispatch_credit import (
    LONG_TASK_DURATION,
    MAX_BATCH_SIZE,
    compute_batch_size,
    compute_job_batch_size,
)
from warrener_services.scheduler.state.run_times import get_max_duration_s
from warrener_services.scheduler.state.scheduler_state import SchedulerState
from warrener_services.scheduler.state.workers.models import WorkerRecord
from warrener_services.scheduler.tick.tick import Tick

_UPLOAD_URL_TTL = timedelta(days=1)
_MAX_QUEUE_TIME = _UPLOAD_URL_TTL / 2
"""When a dispatch that needs a claim expires at the latest, so that no backlog outlasts the download address in it."""
_RETRY_FILTERS = {"on", "not_on", "on_classes", "not_on_classes"}
_MAX_GRANTS_PER_PASS = 4
MAX_BATCH_BYTES = 512 * 1024
"""The maximum total size of the specs in one batch, as ASCII JSON. The message size limit is twice this value."""


class _SerializedDispatch(NamedTuple):
    row: TaskRow
    text: str


def send_dispatches(
    tick: Tick,
    dispatched: Sequence[tuple[TaskRow, float | None]],
    task_queue: TaskQueue,
    workers: Sequence[WorkerRecord],
) -> None:
    """Send the dispatch messages for these tasks: one message per task, except that short jobs and calls are batched.

    The single messages go first, in scheduling order. `dispatched` pairs each task with its expected run time in
    seconds, or None if that is unknown.
    """
    batchable: dict[bool, list[TaskRow]] = {False: [], True: []}
    jobs = defaultdict[TaskQueue, list[TaskRow]](list)
    has_history = True
    long_s = LONG_TASK_DURATION.total_seconds()
    in_flight = tick.state.attempts.queue_loads[dispatched[0][0].pool_queue].in_flight if dispatched else 0
    job_batch_size = compute_job_batch_size(in_flight=in_flight, workers=len(workers))
    # Tasks that are dispatched in bulk share their claims, which costs less than a message for each.
    is_few = 0 < len(dispatched) <= _MAX_GRANTS_PER_PASS
    taker = find_only_taker(tick, workers, in_flight) if is_few else None
    for row, seconds in dispatched:
        if taker is not None and not is_direct(tick, row) and _send_with_grant(tick, row, taker):
            continue
        if is_short_job(tick, row, seconds, workers) and (row.worker is None or row.scheduling_key.need != ONE_SLOT):
            jobs[task_queue if row.worker is None else task_queues.get_worker_queue(row.worker)].append(row)
            continue
        if (
            _is_batchable_call(row)
            and row.level != TOP_LEVEL
            and not row.templated
            and (seconds is None or seconds < long_s)
        ):
            is_plain = not (row.limits or row.policy.is_dynamic) and row.policy.start_timeout_s is None
            batchable[is_plain or is_direct(tick, row)].append(row)
            has_history = has_history and seconds is not None
            continue
        if row.worker is None:
            send_batch(tick, [row], task_queue)
        else:  # Multi-slot dispatches expire, so that an obsolete one does not keep its worker waiting for free slots.
            send_batch(
                tick,
                [row],
                task_queues.get_worker_queue(row.worker),
                ttl=tick.config.dispatch_timeout if row.slots > 1 else None,
            )
    for group in filter(None, batchable.values()):
        for batch in _split_into_batches(tick.state, group, len(workers), has_history=has_history):
            send_batch(tick, batch, task_queue)
    max_size = get_max_job_batch_size(workers)
    for queue, rows in jobs.items():
        _send_jobs(tick, rows, queue, job_batch_size if queue == task_queue else max_size, max_size)


def get_max_job_batch_size(workers: Sequence[WorkerRecord]) -> int:
    """Return the most jobs in a message, which is a list for each slot. A worker would give back any more."""
    return min(MAX_BATCH_SIZE, MAX_LIST_SIZE * max([1, *(worker.slots for worker in workers)]))


def is_short_job(tick: Tick, row: TaskRow, seconds: float | None, workers: Sequence[WorkerRecord]) -> bool:
    """Return whether a task with this expected run time may share a message, and a list, with other jobs."""
    return _is_batchable_job(row) and _estimate_job_s(tick, row, seconds, workers) < LONG_TASK_DURATION.total_seconds()


def _estimate_job_s(tick: Tick, row: TaskRow, seconds: float | None, workers: Sequence[WorkerRecord]) -> float:
    """Return how long a job will take, given its history.

    A new item of a map is taken to be like the recent jobs, unless a wrong guess would keep it from another worker.
    """
    if seconds is not None:
        return seconds
    if not row.is_for_item or len(workers) != 1:
        return math.inf
    return tick.state.attempts.queue_loads[row.pool_queue].get_recent_duration_s(workers[0].slots)


def _send_with_grant(tick: Tick, row: TaskRow, worker: WorkerRecord) -> bool:
    """Send a task to a worker's own queue together with its grant, and return whether that was possible."""
    grant = grant_with_dispatch(tick, row, worker)
    if grant is not None:
        (dispatch,) = _serialize_each(tick, [row], claim=True)
        text = _add_json_field(dispatch.text, "grant", grant.model_dump_json(exclude_defaults=True))
        _send(tick, [dispatch._replace(text=text)], task_queues.get_worker_queue(worker.name), claim=True, ttl=None)
    return grant is not None


def is_direct(tick: Tick, row: TaskRow) -> bool:
    """Return whether a task is a *direct* function call, which workers start without asking the scheduler first."""
    if not _is_batchable_call(row) or (row.limits and tick.state.limits.are_strict(row.limits)):
        return False
    if row.policy.is_dynamic:  # It needs the key for its pickles, which comes with the grant.
        return False
    if row.wait_state.miss is not None:  # Its claim confirms that no other task computes the same result.
        return False
    # Only a refused claim can stop a call from starting after its start deadline.
    deadline = get_start_deadline(tick, row)
    return deadline is None or deadline - tick.now > DIRECT_DISPATCH_TTL


def _is_batchable_call(row: TaskRow) -> bool:
    return row.kind == TaskKind.CALL and row.worker is None and _can_share_message(row)


def _is_batchable_job(row: TaskRow) -> bool:
    """Return whether a job may be claimed before it has a slot. From then on, it counts as started."""
    policy = row.policy
    is_harmless = policy.on_lost == "retry" and policy.start_timeout_s is None
    return row.kind == TaskKind.JOB and is_harmless and _can_share_message(row)


def _can_share_message(row: TaskRow) -> bool:
    return row.slots == 1 and not row.policy.once


def _send_jobs(tick: Tick, jobs: Sequence[TaskRow], task_queue: TaskQueue, batch_size: int, max_size: int) -> None:
    """Send jobs in messages of equal priority. A worker claims those of a message together, and reports them so."""
    for _, rows in groupby(jobs, partial(_get_priority, tick)):
        dispatches = _serialize_each(tick, list(rows), claim=True)
        # A small rest would make short lists, which cost more for each job.
        count = max(round(len(dispatches) / batch_size), math.ceil(len(dispatches) / max_size))
        size = math.ceil(len(dispatches) / count)
        for batch in split_into_batches(
            dispatches, lambda dispatch: len(dispatch.text), max_items=size, max_size=MAX_BATCH_BYTES
        ):
            _send(tick, batch, task_queue, claim=True, ttl=None)


def _split_into_batches(
    state: SchedulerState, batchable: Sequence[TaskRow], workers: int, *, has_history: bool
) -> Iterator[list[TaskRow]]:
    mean = timedelta(seconds=state.attempts.queue_loads[batchable[0].pool_queue].mean_s)
    size = compute_batch_size(dispatches=len(batchable), workers=workers, mean=mean, has_history=has_history)
    return split_into_batches(batchable, lambda row: len(row.spec.text), max_items=size, max_size=MAX_BATCH_BYTES)


def send_batch(tick: Tick, rows: Sequence[TaskRow], task_queue: TaskQueue, *, ttl: timedelta | None = None) -> None:
    """Send one dispatch message for these tasks to a task queue. The message expires after `ttl`, if given."""
    claim = not is_direct(tick, rows[0])
    _send(tick, _serialize_each(tick, rows, claim=claim), task_queue, claim=claim, ttl=ttl)


def resend_dispatch(tick: Tick, row: TaskRow) -> None:
    """Send a copy of an unclaimed dispatch. It expires when the next copy is due, so that copies do not pile up."""
    task_queue = row.task_queue if row.worker is None else task_queues.get_worker_queue(row.worker)
    _send(tick, _serialize_each(tick, [row], claim=True), task_queue, claim=True, ttl=tick.config.dispatch_timeout)


def _get_priority(tick: Tick, row: TaskRow) -> int:
    return tick.attempts.boosted_priorities.get(row.ref, row.priority)


def _send(
    tick: Tick, dispatches: Sequence[_SerializedDispatch], task_queue: TaskQueue, *, claim: bool, ttl: timedelta | None
) -> None:
    rows = [dispatch.row for dispatch in dispatches]
    body = _serialize_message(tick, dispatches, claim=claim, task_queue=task_queue, ttl=ttl)
    tick.outbox.add_dispatch(
        rows[0].shard,
        Message(
            exchange=DISPATCH_EXCHANGE,
            routing_key=qualify_name(rows[0].pool, task_queue),
            kind=DispatchBatch.KIND,
            body=body,
            message_id=new_token(tick.config.rng),
            priority=max(_get_priority(tick, row) for row in rows),
            headers={SIGNATURE_HEADER: tick.config.keys.signer.sign(body)},
            expires=ttl or (_MAX_QUEUE_TIME if claim else None),
        ),
    )


def _serialize_each(tick: Tick, rows: Sequence[TaskRow], *, claim: bool) -> list[_SerializedDispatch]:
    progress = get_previous_progress(tick, rows)
    return [
        _SerializedDispatch(row, _serialize_dispatch(tick, row, progress.get(row.ref), claim=claim)) for row in rows
    ]


def _serialize_message(
    tick: Tick, dispatches: Sequence[_SerializedDispatch], *, claim: bool, task_queue: TaskQueue, ttl: timedelta | None
) -> bytes:
    """Serialize the body of a `DispatchBatch` message. The specs are already JSON and are copied verbatim."""
    fields = {
        "kind": DispatchBatch.KIND,
        "to": qualify_name(dispatches[0].row.pool, task_queue),
        "expires_at": (tick.now + (ttl or tick.config.dispatch_timeout)).isoformat(),
        "kid": tick.config.keys.signer.kid,
        "issued_at": tick.now.isoformat(),
        "claim": claim,
        # Any of this scheduler's shards would work, but all of its dispatches name the same one.
        "report_shard": min(tick.state.epochs),
    }
    items = ",".join(dispatch.text for dispatch in dispatches)
    return _add_json_field(dump_json(fields), "dispatches", f"[{items}]").encode()


def _add_json_field(json_object: str, name: str, json_value: str) -> str:
    """Add a field whose value is already JSON to a serialized object that is not empty."""
    return f'{json_object[:-1]},"{name}":{json_value}}}'


def _serialize_dispatch(tick: Tick, row: TaskRow, previous_progress: str | None, *, claim: bool) -> str:
    policy = row.policy
    spec = row.spec.text
    if has_attempt_spec(tick, row):
        policy = build_attempt_policy(tick, row)
        spec = build_attempt_spec(tick, row, row.attempt)
    # A worker rejects an invalid message as a whole, together with the tasks of other runs.
    body = from_json(spec)
    if not isinstance(body, dict) or max(len(row.name), len(row.workflow)) > MAX_SHORT_STRING_LENGTH:
        raise ValueError(f"the task {row.n} has an invalid spec or name")
    shared_fields = _serialize_shared_fields(
        row.original_name,  # A job can read its task's name.
        row.workflow,
        row.kind,
        _get_priority(tick, row),
        row.slots,
        row.policy.on_lost,
        policy.timeout_s,
        tick.config.get_lease(row),
    )
    fields: dict[str, Json] = {"run": row.run, "n": row.n, "attempt": row.attempt}
    if not claim:
        app = task_queues.get_queue_app(row.task_queue) or ""
        fields["token"] = tick.config.keys.claims.direct_token(row.attempt_ref, app)
    if row.kind == TaskKind.CALL:
        fields.update(_iter_call_fields(tick, row))
    if previous_progress:
        fields["progress"] = previous_progress
    fields.update(_iter_context_fields(tick, row))
    if claim and (layers := list_layers(tick, row)[0]):
        fields["layers"] = layers
    if "code" in body if row.kind == TaskKind.CALL else claim and row.kind in (TaskKind.JOB, TaskKind.STAGE):
        fields.update(_iter_upload_fields(tick, row, body))
    if row.kind in (TaskKind.JOB, TaskKind.STAGE) and row.tries < policy.retries.count:
        causes = (FailureCause.STAGE, FailureCause.TIMEOUT)
        fields["retried_causes"] = [cause for cause in causes if policy.retries.should_retry(cause)]
    if row.kind in (TaskKind.JOB, TaskKind.CALL) and (secrets := _encrypt_secrets(tick, row, body)):
        fields["secrets"] = secrets
    if claim and row.kind == TaskKind.JOB:
        fields.update(_iter_cache_fields(tick, row))
        fields.update(_iter_job_fields(tick, row, policy))
    text = f"{dump_json(fields)[:-1]},{shared_fields}}}"
    if policy.is_workflow_function:
        text = _add_json_field(text, "history", serialize_page(tick, row))
    return _add_json_field(text, "body", spec)


def _iter_context_fields(tick: Tick, row: TaskRow) -> Iterator[tuple[str, Json]]:
    """Yield the optional fields that a task of any kind can have."""
    if tick.state.crashes.is_isolated_retry(row):
        yield "isolated", True
    if row.uncounted_attempts:
        yield "uncounted_attempts", row.uncounted_attempts
    if row.project != DEFAULT_PROJECT:
        yield "project", row.project
    if row.pool in tick.state.fleet.pools.confined:
        yield "is_confined", True
    if row.is_for_item:
        yield "is_item", True
    if (first_run := tick.runs.read(row.run).first_run) is not None:
        yield "first_run", first_run
        yield "checkpoint_owner", row.wait_state.checkpoint_owner
    if row.policy.is_dynamic and (call := row.wait_state.call) is not None:
        yield "call_signature", call.signature


def _iter_call_fields(tick: Tick, row: TaskRow) -> Iterator[tuple[str, Json]]:
    """Yield the fields of a call on a user's own worker."""
    yield "run_signature", sign_run(tick.config.keys.claims.call_token_key, row.run)
    retries = row.policy.retries
    if row.tries < retries.count:
        yield "retries", retries.model_dump(mode="json", include=_RETRY_FILTERS, exclude_defaults=True)


def _iter_job_fields(tick: Tick, row: TaskRow, policy: TaskPolicy) -> Iterator[tuple[str, Json]]:
    """Yield the optional fields of a job whose attempt has this policy."""
    if policy.auto_memory:
        yield "has_auto_memory", True
    if tick.runs.read(row.run).requests_gpus:
        yield "requests_gpus", True
    is_full = describe_full_storage(tick.state.scheduling.projects.get(row.project))
    if is_full and (
        error := describe_full_storage(tick.tx.projects.get(row.project))
    ):  # It may just have been cleaned.
        yield "quota_error", error
    if row.policy.timeout_s is None and not math.isinf(expected_s := get_max_duration_s(tick.state.history, row)):
        yield "expected_max_s", math.ceil(min(expected_s, MAX_DURATION_S))
    if (queued_s := get_max_queued_s(tick, row)) is not None:
        yield "max_queued_s", math.ceil(min(queued_s, MAX_DURATION_S))
    if (is_sampled := tick.config.is_run_sampled) is not None:
        yield "traceparent", format_traceparent(row.attempt_ref, is_sampled=is_sampled(row.run))


def _iter_cache_fields(tick: Tick, row: TaskRow) -> Iterator[tuple[str, Json]]:
    """Yield the optional fields that say how a job's inputs are examined for the cache."""
    if not row.spec.has_fast_inputs:
        yield "is_fast", False
    if (touch := get_touch_request(tick, row)) is not None:
        yield "touch", touch.model_dump(mode="json")
    if row.wait_state.miss is not None:
        yield "is_cached", True
        if known_inputs := list_known_inputs(tick, row):
            yield "known_inputs", known_inputs
    if tick.runs.read_many({row.run})[row.run].check_inputs:
        yield "check_inputs", True


def _encrypt_secrets(tick: Tick, row: TaskRow, body: dict[str, Json]) -> dict[str, str]:
    """Return the secrets that a job names, encrypted for its pool."""
    references = body.get("secrets", {}).values()
    keys = tick.config.keys.claims
    found = {}
    if needs_keys(body):
        # The user of an application must not have a parameter decrypted that was copied from another run.
        with_parameters = row.policy.is_workflow_function and not tick.runs.read(row.run).is_application
        state_keys = list_spec_keys(keys, row.project, body, with_parameters=with_parameters)
        found[STATE_KEYS] = encrypt_keys(keys, row.project, row.pool, state_keys)
    has_secrets = any(reference.startswith(SECRET_PREFIX) for reference in references)
    for secret in tick.tx.secrets.list_all(row.project) if has_secrets else ():
        if SECRET_PREFIX + secret.name in references:
            try:
                value = unseal(keys.secrets_key(), row.project, secret.name, secret.sealed)
                found[secret.name] = encrypt(keys.secrets_key(row.pool), row.project, secret.name, value)
            except ValueError:
                found[secret.name] = ""  # The worker fails the job, and says why.
    return found


def _find_upload(tick: Tick, row: TaskRow, digest: str) -> UploadRow | None:
    """Return the manifest of a task's uploaded files. It stays while the run is active, but may also arrive later."""
    known = tick.state.runs.uploads.setdefault(row.run, {})
    if digest not in known and (row.project, digest) not in tick.attempts.missing_uploads:
        if (manifest := tick.tx.uploads.get_manifest(row.project, digest)) is None:
            tick.attempts.missing_uploads.add((row.project, digest))
        else:
            known[digest] = manifest
    return known.get(digest)


def _iter_upload_fields(tick: Tick, row: TaskRow, body: dict[str, Json]) -> Iterator[tuple[str, Json]]:
    """Yield the `code_address` field, which holds the signed download address of a task's uploaded files."""
    digest = (body.get("source") or body).get("code")
    if digest is None:
        return
    if (manifest := _find_upload(tick, row, digest)) is None:
        return
    until_s = int((tick.now + tick.config.dispatch_timeout + _UPLOAD_URL_TTL).timestamp())
    is_needed = any("parameter" in found for found in iter_references([*body.get("kwargs", {}).values()]))
    address = UploadDownloadLink(
        manifest=digest,
        until_s=until_s,
        signature=manifest.sign(until_s),
        run_signature=manifest.sign(until_s, row.run) if is_needed else None,
    )
    yield "code_address", address.model_dump(mode="json", exclude_none=True)


@lru_cache(maxsize=4096)
def _serialize_shared_fields(  # noqa: PLR0917 - the arguments form the cache key
    name: str,
    workflow: str,
    kind: str,
    priority: int,
    slots: int,
    on_lost: str,
    timeout_s: float | None,
    lease: timedelta,
) -> str:
    """Serialize the dispatch fields that are the same for a given task in every run of a workflow."""
    fields = {
        "task_name": name, "workflow": workflow, "task_kind": kind, "priority": priority, "slots": slots,
        "on_lost": on_lost, "timeout_s": timeout_s, "lease_s": lease.total_seconds(),
    }  # fmt: skip
    return dump_json(fields)[1:-1]


def get_previous_progress(tick: Tick, rows: Sequence[TaskRow]) -> dict[TaskRef, str]:
    """Return the last progress line of each task's previous attempts."""
    retried = {row.ref for row in rows if row.attempt > 1 and not row.policy.is_workflow_function}
    if not retried:
        return {}
    found = [*tick.tx.tasks.list_usage(retried), *tick.attempts.usage.values()]
    found = [entry for entry in found if TaskRef(entry.run, entry.n) in retried]
    known = {
        TaskRef(entry.run, entry.n): parse_progress(entry.progress) for entry in found if entry.progress is not None
    }
    return {
        ref: format_progress_line(entry.fraction, entry.message[:MAX_MESSAGE_LENGTH])
        for ref, entry in known.items()
        if entry and not entry.is_waiting
    }
