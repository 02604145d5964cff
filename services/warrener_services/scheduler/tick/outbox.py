"""Collects the messages that are sent after a tick commits: dispatches, replies and events.

Dispatches and run events are *reliable*: they stay in the outbox table until the broker confirms them. Replies to
workers and submitters, and task events, are *best effort*: if one is lost, its recipient repeats the request or does
without it.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from json.encoder import encode_basestring_ascii as quoted
from typing import Any, TypeVar

import structlog

from warrener.broker.base import MAX_BODY_BYTES, Message
from warrener.broker.topology import CONTROL_EXCHANGE, EVENTS_EXCHANGE, INBOX_EXCHANGE, REPORTS_EXCHANGE
from warrener.core.errors import FailureCause
from warrener.formats.field_types import MAX_SHORT_STRING_LENGTH
from warrener.messages.base import MAX_REPLY_ITEMS, AttemptScopedModel, MessageBody, encode
from warrener.messages.control import SchedulerWakeupMessage
from warrener.messages.dispatches import (
    ClaimGrant,
    ClaimRejection,
    LeaseExtension,
    ReportReceipt,
    SchedulerReplyToWorker,
    StopAttemptCommand,
    WorkerSlotLimit,
)
from warrener.messages.events import StateChangeEventBatch
from warrener.messages.heartbeats import HeartbeatRequest
from warrener.messages.reports import ClaimBatch, ReportBatch
from warrener.messages.submissions import MAX_RUNS_PER_MESSAGE, SubmissionResult, SubmitReply
from warrener.model.ids import DEFAULT_PROJECT, InstanceId, RunId, TaskRef, WorkerName, get_run_shard, new_token
from warrener.model.pools import get_worker_pool, qualify_name
from warrener.model.task_states import FILE_REQUEST_ROLES, SkipReason, TaskState, TaskTransition
from warrener.runtime.messaging import build_hint_message, build_inbox_message
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.scheduler.config import SchedulerConfig

log = structlog.get_logger(__name__)
T = TypeVar("T")

_REPLY_TTL = timedelta(seconds=60)
_WAKE_TTL = timedelta(seconds=5)
_EVENTS_PER_MESSAGE = 1_000
EVENT_TRANSITIONS = (
    TaskTransition.GRANT,
    TaskTransition.ENQUEUE,
    TaskTransition.START,
    TaskTransition.SUSPEND,
    TaskTransition.RETRY,
    TaskTransition.LOSE_CONTACT,
    TaskTransition.DEFER,
)
"""The task transitions that emit an event, in addition to those that finish a task."""
_EVENT_CAUSES: Mapping[TaskState, frozenset[str]] = {
    **dict.fromkeys((TaskState.WAITING, TaskState.FAILED, TaskState.CANCELLED), frozenset(FailureCause)),
    TaskState.SKIPPED: frozenset(SkipReason),
}
"""The causes that task events include, by state. In other states, `cause` may be left over from an earlier attempt."""


@dataclass(slots=True)
class _WorkerReplies:
    """The pending replies to one worker instance."""

    grants: list[ClaimGrant] = field(default_factory=list)
    refusals: list[ClaimRejection] = field(default_factory=list)
    receipts: list[ReportReceipt] = field(default_factory=list)
    stops: list[StopAttemptCommand] = field(default_factory=list)
    extensions: list[LeaseExtension] = field(default_factory=list)
    dropped_drivers: list[AttemptScopedModel] = field(default_factory=list)
    paused_runs: list[RunId] = field(default_factory=list)
    limit: WorkerSlotLimit | None = None
    proof: str | None = None

    @property
    def lists(self) -> tuple[list[Any], ...]:
        """The reply lists, in the order in which a worker processes them."""
        return (
            self.grants,
            self.refusals,
            self.extensions,
            self.receipts,
            self.stops,
            self.dropped_drivers,
            self.paused_runs,
        )

    def take(self, number: int) -> _WorkerReplies:
        """Remove the first `number` replies, and return them as a new object."""
        first = _WorkerReplies()
        for source, destination in zip(self.lists, first.lists, strict=True):
            destination.extend(source[:number])
            del source[:number]
            number -= len(destination)
        return first


class TickOutbox:
    """Collects a tick's outgoing messages. `reliable` and `best_effort` are complete after `finalize`."""

    def __init__(self, config: SchedulerConfig, now: datetime, get_heartbeat_seq: Callable[[str], int | None]) -> None:
        """Create an outbox. `get_heartbeat_seq` returns the sequence number of a worker's latest heartbeat."""
        self.reliable: list[tuple[int, Message]] = []
        self.best_effort: list[Message] = []
        self._config = config
        self._now = now
        self._get_heartbeat_seq = get_heartbeat_seq
        self._replies: dict[tuple[str, str], _WorkerReplies] = defaultdict(_WorkerReplies)
        self._accepted: dict[str, list[SubmissionResult]] = defaultdict(list)
        self._shards_to_wake: set[int] = set()
        self._run_events: list[tuple[RunId, str]] = []
        # Stored as JSON for speed, because events are the most frequent messages.
        self._task_events: list[tuple[RunId, str]] = []
        self.subscription_events: list[tuple[str, RunId, str, str]] | None = None
        """The events in order, as (type, run, state, rest of the JSON), or None if there are no subscriptions."""
        self.changed_runs: set[tuple[str, str, datetime | None]] = set()
        """The project, workflow and logical time of each run that has emitted a run event."""
        self._extra_fields: dict[TaskRef, str] = {}
        """Additional fields for the next event of a task, as JSON. Few tasks have any."""
        self._timestamp = f"{now:%Y-%m-%dT%H:%M:%S.%f}Z"

    def get_replies(self, worker: str, instance_id: str) -> _WorkerReplies:
        """Return the pending replies to a worker instance, to which the caller can append."""
        return self._replies[worker, instance_id]

    def stop(self, row: TaskRow, reason: str) -> None:
        """Tell the worker that holds a task's attempt, if any, to stop it."""
        if row.worker is not None and row.instance_id is not None:
            self.stop_at(row.worker, row.instance_id, row, reason)

    def stop_at(self, worker: str, instance_id: str, row: TaskRow, reason: str) -> None:
        """Tell a worker to stop a task's attempt, and not to start it without a claim."""
        stop = StopAttemptCommand(run=row.run, n=row.n, attempt=row.attempt, reason=reason)
        self.get_replies(worker, instance_id).stops.append(stop)

    def extend(self, worker: str, instance_id: str, seq: int, attempts: list[AttemptScopedModel]) -> None:
        self.get_replies(worker, instance_id).extensions.append(LeaseExtension(seq=seq, attempts=attempts))

    def add_dispatch(self, shard: int, message: Message) -> None:
        self.reliable.append((shard, message))

    def reply_to_submission(self, queue: str, correlation_id: str | None, results: Sequence[SubmissionResult]) -> None:
        """Send a submission's results to its reply queue. Replies without a correlation ID are batched per queue."""
        if correlation_id is None:
            self._accepted[queue] += results
        else:
            self._reply(queue, correlation_id, results)

    def _reply(self, queue: str, correlation_id: str | None, results: Sequence[SubmissionResult]) -> None:
        body = encode(SubmitReply(results=list(results)))
        if len(body) > MAX_BODY_BYTES and len(results) > 1:  # The broker would reject a message of this size.
            for half in _split_into_batches(results, (len(results) + 1) // 2):
                self._reply(queue, correlation_id, half)
            return
        self.best_effort.append(
            Message(
                exchange="", routing_key=queue, kind=SubmitReply.KIND, body=body, correlation_id=correlation_id,
                message_id=new_token(self._config.rng), durable=False, mandatory=False,
            )
        )  # fmt: skip

    def forward(self, message: ClaimBatch | ReportBatch, field: str, parts: Sequence[AttemptScopedModel]) -> None:
        """Forward the parts of a message that were misrouted or arrived after a rebalance to their shard leaders."""
        by_shard: dict[int, list[AttemptScopedModel]] = {}
        for part in parts:
            by_shard.setdefault(get_run_shard(part.run), []).append(part)
        for shard, batch in by_shard.items():
            if shard >= self._config.shards:
                log.debug("dropped message parts for unknown shard", shard=shard, kind=message.KIND)
                continue
            body = message.model_copy(update={field: batch})
            key = qualify_name(get_worker_pool(message.worker), str(shard))
            self.reliable.append((shard, self._encode_message(REPORTS_EXCHANGE, key, body)))

    def wake(self, shard: int) -> None:
        """Notify the leader of another shard that the database has new work for it."""
        self._shards_to_wake.add(shard)

    def send_hint(self, topic: str, body: MessageBody) -> None:
        """Broadcast a best-effort message on a control topic. Losing the message must be harmless."""
        self.best_effort.append(build_hint_message(topic, body, new_token(self._config.rng)))

    def send_to_inboxes(self, key: str, body: MessageBody, *, signed: bool = False) -> None:
        """Send a best-effort message to the workers whose inboxes have this routing key."""
        signer = self._config.keys.signer if signed else None
        self.best_effort.append(build_inbox_message(key, body, new_token(self._config.rng), signer=signer))

    def request_heartbeats(self, workers: Sequence[str]) -> None:
        """Ask workers for a heartbeat with their attributes. Each pool learns only the names of its own workers."""
        by_pool = defaultdict[str, list[WorkerName]](list)
        for worker in workers:
            by_pool[get_worker_pool(worker)].append(WorkerName(worker))
        for pool, names in by_pool.items():
            self.send_to_inboxes(f"pool.{pool}", HeartbeatRequest(describe=names[:MAX_REPLY_ITEMS]))

    def add_run_event(self, run: RunRow) -> None:
        extra_fields = "" if run.paused_at is None else ',"paused":true'
        rest = f'"state":"{run.state}","at":"{self._timestamp}"{extra_fields}}}'
        self._run_events.append((run.id, format_event_prefix(run.id, run) + rest))
        self.changed_runs.add((run.project, run.workflow, run.logical_time))
        if self.subscription_events is not None:
            self.subscription_events.append(("runs", run.id, run.state, rest))

    def add_event_field(self, row: TaskRow, field: str, value: str) -> None:
        """Add a field to a task's next event. `value` must already be serialized as JSON."""
        self._extra_fields[row.ref] = f',"{field}":{value}'

    def add_task_event(self, row: TaskRow) -> None:
        if row.role in FILE_REQUEST_ROLES:
            return
        extra_fields = f',"message":{json.dumps(row.message[:200])}' if row.message else ""
        if row.cause and row.cause in _EVENT_CAUSES.get(row.state, ()):
            extra_fields += f',"cause":"{row.cause}"'
            if row.exit_code is not None and row.state in (TaskState.WAITING, TaskState.FAILED):
                extra_fields += f',"exit_code":{row.exit_code}'
        rest = (
            f'"n":{row.n},"task":{quoted(row.name)},"state":"{row.state}","attempt":{row.visible_attempt},'
            f'"at":"{self._timestamp}"{extra_fields}'
            f"{self._extra_fields.pop(row.ref, '') if self._extra_fields else ''}}}"
        )
        self._task_events.append((row.run, rest))
        if self.subscription_events is not None and (row.finished_at or not row.policy.is_workflow_function):
            self.subscription_events.append(("tasks", row.run, row.state, rest))

    @property
    def runs_with_events(self) -> set[RunId]:
        """The runs that have task events in this tick."""
        return {run for run, _ in self._task_events}

    def finalize(self, runs: Mapping[RunId, RunRow]) -> None:
        """Turn the collected replies and events into messages. `runs` holds the known rows of `runs_with_events`."""
        for queue, results in self._accepted.items():
            for batch in _split_into_batches(results, MAX_RUNS_PER_MESSAGE):
                self._reply(queue, None, batch)
        for (worker, instance_id), replies in self._replies.items():
            self._flush_replies(worker, InstanceId(instance_id), replies)
        for events in _split_into_batches(self._run_events, _EVENTS_PER_MESSAGE):
            self.reliable.append(
                (get_run_shard(events[0][0]), self._build_events_message("runs", [event for _, event in events]))
            )
        prefixes = {run: format_event_prefix(run, runs.get(run)) for run in self.runs_with_events}
        for event_batch in _split_into_batches(
            [prefixes[run] + rest for run, rest in self._task_events], _EVENTS_PER_MESSAGE
        ):
            self.best_effort.append(self._build_events_message("tasks", event_batch))
        # Send only to the shard's leader, because the other schedulers would waste a tick.
        for shard in sorted(self._shards_to_wake):
            wake = SchedulerWakeupMessage(shards=[shard])
            self.best_effort.append(
                self._encode_message(CONTROL_EXCHANGE, f"wake.{shard}", wake, mandatory=False, expires=_WAKE_TTL)
            )

    def _flush_replies(self, worker: str, instance_id: InstanceId, replies: _WorkerReplies) -> None:
        """Serialize the replies to one worker instance, using several messages if they are too large for one."""
        number = sum(map(len, replies.lists))
        if number <= MAX_REPLY_ITEMS:
            body = SchedulerReplyToWorker(
                to=worker,
                instance_id=instance_id,
                grants=replies.grants,
                rejections=replies.refusals,
                receipts=replies.receipts,
                stops=replies.stops,
                extensions=replies.extensions,
                dropped_drivers=replies.dropped_drivers,
                paused_runs=replies.paused_runs,
                limit=replies.limit,
                last_heartbeat_seq=self._get_heartbeat_seq(worker),
                instance_token=replies.proof,
                secrets_key=self._config.keys.claims.secrets_key(get_worker_pool(worker)),
            )
            message = self._encode_message(INBOX_EXCHANGE, f"worker.{worker}", body, priority=9, expires=_REPLY_TTL)
            if len(message.body) <= MAX_BODY_BYTES or number <= 1:
                self.best_effort.append(message)
                return
        for half in (replies.take(number // 2), replies):
            self._flush_replies(worker, instance_id, half)

    def _build_events_message(self, routing_key: str, events: Sequence[str]) -> Message:
        raw = f'{{"kind":"{StateChangeEventBatch.KIND}","events":[{",".join(events)}]}}'.encode()
        message_id = new_token(self._config.rng)
        return Message(
            exchange=EVENTS_EXCHANGE,
            routing_key=routing_key,
            kind=StateChangeEventBatch.KIND,
            body=raw,
            message_id=message_id,
            priority=4,
            mandatory=False,
            durable=True,
        )

    def _encode_message(
        self,
        exchange: str,
        routing_key: str,
        body: MessageBody,
        *,
        priority: int = 4,
        mandatory: bool = True,
        expires: timedelta | None = None,
    ) -> Message:
        if expires is not None:
            body = body.model_copy(update={"expires_at": self._now + expires})
        return Message(
            exchange=exchange,
            routing_key=routing_key,
            kind=body.KIND,
            body=encode(body),
            message_id=new_token(self._config.rng),
            priority=priority,
            mandatory=mandatory,
            durable=expires is None,
            expires=expires,
        )


def format_event_prefix(run_id: RunId, run: RunRow | None) -> str:
    """Serialize the start of an event's JSON object: the run's ID, owner, project and key."""
    owner, key = (
        (run.owner[:MAX_SHORT_STRING_LENGTH], run.key[:MAX_SHORT_STRING_LENGTH]) if run is not None else ("", "")
    )
    project_field = "" if run is None or run.project == DEFAULT_PROJECT else f'"project":"{run.project}",'
    return f'{{"run":"{run_id}","owner":{quoted(owner)},{project_field}"key":{quoted(key)},'


def _split_into_batches(items: Sequence[T], size: int) -> list[Sequence[T]]:
    return [items[start : start + size] for start in range(0, len(items), size)]
