"""Messages that leave a tick after its commit: answers to workers, orders, events, replies.

Orders and events of runs are posted: they stand in the outbox until the broker has confirmed them. Answers, replies and
events of tasks are loose: if one is lost, its receiver asks again or does without.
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
from warrener.core.errors import Cause
from warrener.core.field_types import LONGEST_WORD
from warrener.core.ids import DEFAULT_PROJECT, BootId, RunId, TaskRef, new_token, shard_of
from warrener.core.task_states import Move, SkipReason, State
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.messages.base import MOST_TOLD, AttemptPart, Body, encode
from warrener.messages.control import Wake
from warrener.messages.dispatches import Answers, Extension, Grant, Limit, Receipt, Refusal, Stop
from warrener.messages.events import Events
from warrener.messages.signing import HEADER
from warrener.messages.submissions import MOST_RUNS, Acceptance, Accepted
from warrener.messages.topology import CONTROL, EVENTS, REPORTS
from warrener_services.scheduler.config import Terms

log = structlog.get_logger(__name__)
T = TypeVar("T")

_ANSWERS_LIVE = timedelta(seconds=60)
_WAKES_LIVE = timedelta(seconds=5)
_EVENTS_A_MESSAGE = 1_000
TOLD_MOVES = (Move.GRANT, Move.RETRY, Move.LOSE, Move.DEFER)
"""The moves of a task that cause an event, besides its ends."""
_CAUSES: Mapping[State, frozenset[str]] = {
    **dict.fromkeys((State.WAITING, State.FAILED, State.CANCELLED), frozenset(Cause)),
    State.SKIPPED: frozenset(SkipReason),
}
"""The causes that events tell, by state. In other states a row may still have the cause of an earlier attempt."""


@dataclass(slots=True)
class _Told:
    """The answers to one life of one worker."""

    grants: list[Grant] = field(default_factory=list)
    refusals: list[Refusal] = field(default_factory=list)
    receipts: list[Receipt] = field(default_factory=list)
    stops: list[Stop] = field(default_factory=list)
    extensions: list[Extension] = field(default_factory=list)
    limit: Limit | None = None
    proof: str | None = None

    @property
    def lists(self) -> tuple[list[Any], ...]:
        """In the order in which a worker heeds them."""
        return self.grants, self.refusals, self.extensions, self.receipts, self.stops

    def take(self, number: int) -> _Told:
        """Take the first answers out."""
        first = _Told()
        for ours, theirs in zip(self.lists, first.lists, strict=True):
            theirs.extend(ours[:number])
            del ours[:number]
            number -= len(theirs)
        return first


class Outgoing:
    """Collects during a tick; `posted` and `loose` are complete after `close`."""

    def __init__(self, terms: Terms, now: datetime, heard: Callable[[str], int | None]) -> None:
        """`heard` returns the number of a worker's last heartbeat."""
        self.posted: list[tuple[int, Message]] = []
        self.loose: list[Message] = []
        self._terms, self._now, self._heard = terms, now, heard
        self._told: dict[tuple[str, str], _Told] = defaultdict(_Told)
        self._accepted: dict[str, list[Acceptance]] = defaultdict(list)
        self._woken: set[int] = set()
        self._run_events: list[tuple[RunId, str]] = []
        self._task_events: list[tuple[RunId, str]] = []  # as JSON: events are the most frequent messages
        self.happened: list[tuple[str, RunId, str, str]] | None = None
        """With subscriptions: the events in their order, as subject, run, state and the rest of their JSON."""
        self.moved: set[tuple[str, str, datetime | None]] = set()
        """Project, workflow and logical time of the runs with events."""
        self._more: dict[TaskRef, str] = {}
        """Further fields of the events of few tasks, as JSON."""
        self._moment = f"{now:%Y-%m-%dT%H:%M:%S.%f}Z"

    def tell(self, worker: str, boot: str) -> _Told:
        """Return the lists of a worker's next answer."""
        return self._told[worker, boot]

    def stop(self, row: TaskRow, reason: str) -> None:
        """Tell the holder of an attempt, if there is one, to stop."""
        if row.worker is not None and row.boot is not None:
            stop = Stop(run=row.run, n=row.n, attempt=row.attempt, reason=reason)
            self.tell(row.worker, row.boot).stops.append(stop)

    def extend(self, worker: str, boot: str, seq: int, attempts: list[AttemptPart]) -> None:
        self.tell(worker, boot).extensions.append(Extension(seq=seq, attempts=attempts))

    def order(self, shard: int, message: Message) -> None:
        self.posted.append((shard, message))

    def accepted(self, queue: str, correlation_id: str | None, results: Sequence[Acceptance]) -> None:
        """Answer a submission on the queue that it named; without a correlation id, together with others."""
        if correlation_id is None:
            self._accepted[queue] += results
        else:
            self._reply(queue, correlation_id, results)

    def _reply(self, queue: str, correlation_id: str | None, results: Sequence[Acceptance]) -> None:
        body = encode(Accepted(results=list(results)))
        if len(body) > MAX_BODY_BYTES and len(results) > 1:  # no broker would take it
            for half in _parcels(results, (len(results) + 1) // 2):
                self._reply(queue, correlation_id, half)
            return
        self.loose.append(
            Message(
                exchange="", routing_key=queue, kind=Accepted.KIND, body=body, correlation_id=correlation_id,
                message_id=new_token(self._terms.rng), durable=False, mandatory=False,
            )
        )  # fmt: skip

    def forward(self, message: Body, field: str, parts: Sequence[AttemptPart]) -> None:
        """Pass parts of a message on to the owners of their shards: they came to us by mistake, or too late."""
        by_shard: dict[int, list[AttemptPart]] = {}
        for part in parts:
            by_shard.setdefault(shard_of(part.run), []).append(part)
        for shard, some in by_shard.items():
            if shard >= self._terms.shards:
                log.warning("dropped parts that name an unknown shard", shard=shard, kind=message.KIND)
                continue
            body = message.model_copy(update={field: some})
            self.posted.append((shard, self._message(REPORTS, str(shard), body)))

    def wake(self, shard: int) -> None:
        """Tell another scheduler that the store has news for its shard."""
        self._woken.add(shard)

    def hint(self, topic: str, body: Body, *, signed: bool = False) -> None:
        """Send a hint to every program that listens to a control topic; losing it does no harm."""
        raw = encode(body)
        self.loose.append(
            Message(
                exchange=CONTROL, routing_key=topic, kind=body.KIND, body=raw,
                message_id=new_token(self._terms.rng), durable=False, mandatory=False,
                headers={HEADER: self._terms.keys.signer.sign(raw)} if signed else {},
            )
        )  # fmt: skip

    def run_event(self, run: RunRow) -> None:
        more = "" if run.parent is None else f',"parent":"{run.parent}","parent_n":{json.dumps(run.parent_n)}'
        if run.paused_at is not None:
            more += ',"paused":true'
        rest = f'"state":"{run.state}","at":"{self._moment}"{more}}}'
        self._run_events.append((run.id, whose(run.id, run) + rest))
        self.moved.add((run.project, run.workflow, run.logical_time))
        if self.happened is not None:
            self.happened.append(("runs", run.id, run.state, rest))

    def tell_of(self, row: TaskRow, field: str, value: str) -> None:
        """Add a field to the next event of a task; `value` is JSON."""
        self._more[row.ref] = f',"{field}":{value}'

    def task_event(self, row: TaskRow) -> None:
        said = f',"message":{json.dumps(row.message[:200])}' if row.message else ""
        if row.cause and row.cause in _CAUSES.get(row.state, ()):
            said += f',"cause":"{row.cause}"'
            if row.exit_code is not None and row.state in (State.WAITING, State.FAILED):
                said += f',"exit_code":{row.exit_code}'
        rest = (
            f'"n":{row.n},"task":{quoted(row.name)},"state":"{row.state}","attempt":{row.attempt},'
            f'"at":"{self._moment}"{said}{self._more.pop(row.ref, "") if self._more else ""}}}'
        )
        self._task_events.append((row.run, rest))
        if self.happened is not None:
            self.happened.append(("tasks", row.run, row.state, rest))

    @property
    def told_runs(self) -> set[RunId]:
        """The runs whose tasks have events."""
        return {run for run, _ in self._task_events}

    def close(self, runs: Mapping[RunId, RunRow]) -> None:
        """Write the collected answers and events as messages; `runs`: those of `told_runs` that are known."""
        for queue, results in self._accepted.items():
            for some in _parcels(results, MOST_RUNS):
                self._reply(queue, None, some)
        for (worker, boot), told in self._told.items():
            self._answer(worker, BootId(boot), told)
        for events in _parcels(self._run_events, _EVENTS_A_MESSAGE):
            self.posted.append((shard_of(events[0][0]), self._events("runs", [event for _, event in events])))
        heads = {run: whose(run, runs.get(run)) for run in self.told_runs}
        for written in _parcels([heads[run] + rest for run, rest in self._task_events], _EVENTS_A_MESSAGE):
            self.loose.append(self._events("tasks", written))
        for shard in sorted(self._woken):  # to the owner alone: the others would spend a tick on nothing
            wake = Wake(shards=[shard])
            self.loose.append(self._message(REPORTS, str(shard), wake, mandatory=False, expires=_WAKES_LIVE))
        self._accepted.clear()
        self._told.clear()
        self._woken.clear()

    def _answer(self, worker: str, boot: BootId, told: _Told) -> None:
        """Write the answers to one life of a worker, in as many messages as they need."""
        number = sum(map(len, told.lists))
        if number <= MOST_TOLD:
            body = Answers(
                to=worker, boot=boot, grants=told.grants, refusals=told.refusals, receipts=told.receipts,
                stops=told.stops, extensions=told.extensions, limit=told.limit, heard=self._heard(worker),
                proof=told.proof,
            )  # fmt: skip
            message = self._message(REPORTS, f"answers.{worker}", body, priority=9, expires=_ANSWERS_LIVE)
            if len(message.body) <= MAX_BODY_BYTES or number <= 1:
                self.loose.append(message)
                return
        for half in (told.take(number // 2), told):
            self._answer(worker, boot, half)

    def _events(self, routing_key: str, events: Sequence[str]) -> Message:
        raw = f'{{"kind":"{Events.KIND}","events":[{",".join(events)}]}}'.encode()
        return self._written(EVENTS, routing_key, Events.KIND, raw, mandatory=False)

    def _message(
        self,
        exchange: str,
        routing_key: str,
        body: Body,
        *,
        priority: int = 4,
        mandatory: bool = True,
        expires: timedelta | None = None,
    ) -> Message:
        if expires is not None:
            body = body.model_copy(update={"expires_at": self._now + expires})
        return self._written(
            exchange, routing_key, body.KIND, encode(body), priority=priority, mandatory=mandatory, expires=expires
        )

    def _written(
        self,
        exchange: str,
        routing_key: str,
        kind: str,
        body: bytes,
        *,
        priority: int = 4,
        mandatory: bool = True,
        expires: timedelta | None = None,
    ) -> Message:
        return Message(
            exchange=exchange, routing_key=routing_key, kind=kind, body=body,
            message_id=new_token(self._terms.rng), priority=priority, mandatory=mandatory,
            durable=expires is None, expires=expires,
        )  # fmt: skip


def whose(run_id: RunId, run: RunRow | None) -> str:
    """Write the beginning of an event: its run, and the run's owner."""
    owner, key = (run.owner[:LONGEST_WORD], run.key[:LONGEST_WORD]) if run is not None else ("", "")
    within = "" if run is None or run.project == DEFAULT_PROJECT else f'"project":"{run.project}",'
    return f'{{"run":"{run_id}","owner":{quoted(owner)},{within}"key":{quoted(key)},'


def _parcels(items: Sequence[T], most: int) -> list[Sequence[T]]:
    return [items[start : start + most] for start in range(0, len(items), most)]
