"""The effects of the entries that a consumer takes: a run, an announcement, a signal, or the end of a job.

An entry as one consumer sees it. Pure, but for the filters of adapters.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from functools import cached_property, partial
from itertools import islice
from random import Random
from typing import NamedTuple

from pydantic_core import from_json

from warrener.core.errors import Cause, InvalidWorkflow, TaskFailed
from warrener.core.ids import RunId, new_token
from warrener.core.json_utils import Json, compact
from warrener.core.run_states import RunState
from warrener.core.timezones import moment_in, zone_of
from warrener.core.validation import Problem, not_json, sentences
from warrener.db.rows.events import ConsumerRow, EntryRow, ReadRow, Uptake
from warrener.db.rows.runs import RunRow
from warrener.db.rows.schedules import schedule_name
from warrener.events.datasets import Announcement, announce
from warrener.events.journal import MOST_SUBSCRIPTIONS, Journal
from warrener.events.rendering import placed, product_of, text_of
from warrener.events.topics import name_in, topic
from warrener.external.base import Adapter, DataAnnounced, JobEnded
from warrener.external.registry import adapter_of, blaming, in_time
from warrener.messages.submissions import RunRequest
from warrener.scheduling.partitions import fits, grade
from warrener.workflow.planning.definition import Definition
from warrener.workflow.planning.submission import OpenRuns, Planner
from warrener.workflow.scheduling_policy import InForce, in_force
from warrener.workflow.spec.secrets import secrets_set_by_data
from warrener.workflow.spec.triggers import MOST_EVENT_BYTES
from warrener.workflow.templates.compiler import compile_expression, compile_template, render, truth
from warrener.workflow.templates.filters import Budget, Effort


class ReadEntry(NamedTuple):
    """An entry with the names of its expressions. It has an `outcome` if it goes no further.

    `patterns`: the places of the trigger's data sets that it fits. `group`: its key of `batch` or `debounce`.
    `cost`: that of its expressions.
    """

    entry: EntryRow
    names: Mapping[str, Json]
    patterns: frozenset[int] = frozenset()
    key: str | None = None
    group: str = ""
    outcome: Uptake | None = None
    detail: str = ""
    cost: int = 0

    @property
    def version(self) -> int | None:
        """The offset of the version that it announces."""
        return self.names["announcement"]["offset"] if "announcement" in self.names else None


def event_body(raw: bytes, headers: Mapping[str, str]) -> str:
    """Write an event for the journal, byte for byte. Of one that no source could take, the beginning is kept."""
    body = {"raw": raw[:MOST_EVENT_BYTES].decode(errors="surrogateescape"), "headers": dict(headers)}
    return json.dumps({**body, "size_bytes": len(raw)} if len(raw) > MOST_EVENT_BYTES else body)


def read_entry(rule: Mapping[str, Json], entry: EntryRow, work: Effort) -> ReadEntry | None:
    """Read an entry by a rule; None for one that does not concern a trigger."""
    body, budget, found = json.loads(entry.body), Budget(work=work), ReadEntry(entry, {})
    if "datasets" in rule:
        value = body["value"]
        path = "/".join([value["dataset"], *value["segments"]])
        patterns = frozenset(n for n, pattern in enumerate(rule["datasets"]) if fits(pattern, path))
        if not patterns or not body["from"] < grade(rule["needs"]) <= body["to"]:
            says = "a check blocks its version" if body["state"] == "blocked" else "its version is not checked yet"
            is_announcement = patterns and entry.offset == value["offset"]
            return found._replace(outcome=Uptake.FILTERED, detail=says) if is_announcement else None
        found = ReadEntry(entry, {"announcement": value, "partition": value["partition"]}, patterns, value["partition"])
    try:
        names = found.names or {"event": _event(body, rule["max_bytes"]), "headers": body["headers"]}
        with placed("filter"):
            if "filter" in rule and not truth(rule["filter"], names, budget):
                return found._replace(outcome=Uptake.FILTERED)
        if framework := rule.get("map", {}).get("framework"):
            with blaming(f"the filter of {framework}"):
                matters = partial(adapter_of(framework).filter, names["event"], names["headers"])
                if not in_time(framework, matters, work.count):
                    return found._replace(outcome=Uptake.FILTERED)
        groups = (_key(rule[name], names, budget, f"{name}.key") for name in ("batch", "debounce") if name in rule)
        key = _key(rule, names, budget, "key") or found.key
        return found._replace(names=names, key=key, group=next(groups, "") or "", cost=work.done)
    except TaskFailed as error:
        return found._replace(outcome=Uptake.DEAD, detail=str(error))


def _event(body: Mapping[str, Json], max_bytes: int) -> Json:
    raw = body["raw"].encode(errors="surrogateescape")
    if (size_bytes := body.get("size_bytes", len(raw))) > max_bytes:
        raise TaskFailed(Cause.REFUSED, f"the event has {size_bytes:,} bytes, and max_bytes is {max_bytes:,}")
    with placed("the event is no JSON"):
        value = from_json(raw, allow_inf_nan=False)
        for problem in not_json(value):
            raise ValueError(problem.says)
    return value


def _key(fields: Mapping[str, Json], names: Mapping[str, Json], budget: Budget, place: str) -> str | None:
    if "key" not in fields:
        return None
    with placed(place):
        if not (key := text_of(compile_expression(fields["key"]), names, budget, "key")):
            raise ValueError("it is empty, and events that have nothing alike would share it")
    return key


BEHIND = "its last run is not taken up yet"
_A_RUN, _A_NOTIFICATION, _A_COPIED_CHARACTER = 500_000, 50_000, 50
_MOST_NOTIFICATIONS = 1_000


@dataclass(slots=True)
class RunMaking:
    """The means to make runs, kept from turn to turn."""

    shards: int
    rng: Random
    open_runs: OpenRuns = field(default_factory=OpenRuns)
    scheduling: InForce = field(default_factory=InForce)


class ConsumerEffects:
    """The effects of one consumer in one turn. They are written with its offset."""

    def __init__(self, journal: Journal, consumer: ConsumerRow, rule: Mapping[str, Json], making: RunMaking) -> None:
        self._journal, self._consumer, self._making, self._map = journal, consumer, making, rule["map"]
        self._is_batch, self._is_latest = "batch" in rule, rule.get("consume") == "latest"
        self.runs: list[RunRow] = []
        self._reads: list[ReadRow] = []
        self._announced: list[Announcement] = []

    def obstacle(self) -> str | None:
        """Return why the next run has to wait. A flood stays in the journal, and not before the runs of others."""
        if "run" not in self._map or self._deployed is None:
            return None
        last = self._last_run
        if last is not None and last.state == RunState.ACCEPTED and not last.blocked:
            return BEHIND
        if self._is_latest and (active := self._unfinished_runs):
            return f"run {active[0]} goes on, and it takes only the latest"
        owner, making = self._deployed[0], self._making
        most = making.scheduling.file.quota(owner).max_queued
        return making.open_runs.let_in(self._journal.tx, owner, 1, most, self._journal.now)

    def apply(self, taken: Sequence[ReadEntry]) -> RunId | None:
        """Let entries have their effect; return their run. Raises TaskFailed or InvalidWorkflow, without an effect."""
        journal, fields, one = self._journal, self._map, "event" if taken[-1].version is None else "announcement"
        names = {
            **taken[-1].names,
            f"{one}s": [its.names[one] for its in taken],
            "key": taken[-1].group or taken[-1].key,
        }
        with journal.effort() as work:
            budget = Budget(work=work)
            if "run" in fields:
                return self._start(taken, self._request(names, budget, taken[-1].entry.offset))
            if "announce" in fields:
                by = f"source {name_in(self._consumer.name)}"
                self._announce(Announcement(by=by, **product_of(fields["announce"], names, budget, "map.announce")))
            elif "framework" in fields:
                self._notify(fields["framework"], names["events"])
            else:
                with placed("map.key"):
                    key = text_of(compile_template(fields["key"]), names, budget, "key") if "key" in fields else ""
                signal(
                    journal, self._consumer.project, fields["signal"], key, names["events" if self._is_batch else one]
                )
        return None

    def save(self) -> None:
        journal = self._journal
        journal.changes.new_runs = [*journal.changes.new_runs, *self.runs]
        journal.shards.update(run.shard for run in self.runs)
        journal.rows.reads.put(*self._reads, keep=True)
        if self._announced:
            announce(journal, self._consumer.project, self._announced)

    def _announce(self, one: Announcement) -> None:
        """Note an announcement, and the cost of its copy for each subscription."""
        self._announced.append(one)
        self._journal.work += _A_COPIED_CHARACTER * len(compact(one)) * self._subscriptions

    def _notify(self, framework: str, events: Sequence[Json]) -> None:
        """End the jobs, and announce the data, of which an adapter reads in events."""
        journal, jobs = self._journal, topic("jobs", self._consumer.project, framework)
        with blaming(f"the notifications of {framework}"), journal.effort() as work:
            adapter = adapter_of(framework)
            found = in_time(
                framework, lambda: [one for its in events for one in _notifications(adapter, its)], work.count
            )
        journal.work += _A_NOTIFICATION * len(found)
        for one in found:
            if isinstance(one, JobEnded):
                journal.append(jobs, one.id, compact({"output": one.output, "error": one.error}))
                journal.news.add((jobs, one.id))
            else:
                by = f"source {name_in(self._consumer.name)}"
                self._announce(Announcement(one.dataset, by, one.digest, one.uri))

    def _request(self, names: Mapping[str, Json], budget: Budget, offset: int) -> RunRequest:
        problems: list[Problem] = []
        params = render(self._map["params"], names, budget, ("params",), problems)
        if problems := problems or [*not_json(params, ("params",))]:
            raise InvalidWorkflow(sentences(problems))
        logical: datetime | None = None
        if "logical_time" in self._map:
            with placed("logical_time"):
                text = text_of(compile_template(self._map["logical_time"]), names, budget, "text")
                logical = moment_in(text, zone_of("UTC"))
        # With a random end, nobody can have taken the key.
        key = f"{self._consumer.sort} {name_in(self._consumer.name)}@{offset}/{new_token(self._making.rng)[:12]}"
        return RunRequest(key=key, params=params, logical_time=logical)

    def _start(self, taken: Sequence[ReadEntry], request: RunRequest) -> RunId:
        journal, making = self._journal, self._making
        if self._deployed is None:
            raise TaskFailed(
                Cause.REFUSED, f"map.run: no workflow {self._map['run']} is deployed; deploy it, and replay"
            )
        owner, definition = self._deployed
        # A source is applied separately from the workflow, so only now are the types of the parameters known.
        if problems := [*secrets_set_by_data(self._map["params"], definition.params, ("map", "params"))]:
            raise InvalidWorkflow(sentences(problems))
        planner = Planner(definition, len(self.runs))
        try:
            run = planner.run(
                owner, request, now=journal.now, shards=making.shards, rng=making.rng, project=self._consumer.project
            )
            planner.plan(run, request.params)
        finally:
            journal.work += planner.done + _A_RUN
        if self._is_latest:  # admission decides, because an earlier run may restart at the same moment
            run.origin, run.origin_max, run.waits_for = self._consumer.name, 1, "origin"
        self.runs.append(run)
        self._reads += [ReadRow(run.id, one.version, journal.offset) for one in taken if one.version is not None]
        return run.id

    @cached_property
    def _subscriptions(self) -> int:
        return self._journal.rows.subscriptions.count(MOST_SUBSCRIPTIONS, project=self._consumer.project)

    @cached_property
    def _last_run(self) -> RunRow | None:
        last = self._consumer.last_run
        return None if last is None else self._journal.tx.runs.load([last]).get(last)

    @cached_property
    def _unfinished_runs(self) -> Sequence[RunId]:
        name = schedule_name(self._consumer.project, self._map["run"])
        return self._journal.tx.schedules.going([name]).get((name, self._consumer.name), ())

    @cached_property
    def _deployed(self) -> tuple[str, Definition] | None:
        """The owner and the newest version of the workflow to run."""
        tx, name = self._journal.tx, schedule_name(self._consumer.project, self._map["run"])
        self._making.scheduling = in_force(tx, self._making.scheduling)
        row = tx.schedules.load([name]).get(name)
        text = None if row is None or row.deployed.digest is None else tx.runs.definition(row.deployed.digest)
        return None if row is None or text is None else (row.deployed.owner, Definition.accepted(text))


def _notifications(adapter: type[Adapter], event: Json) -> list[JobEnded | DataAnnounced]:
    found = [*islice(adapter.notifications(event), _MOST_NOTIFICATIONS + 1)]
    if len(found) > _MOST_NOTIFICATIONS or not all(isinstance(one, (JobEnded, DataAnnounced)) for one in found):
        raise ValueError(f"expected at most {_MOST_NOTIFICATIONS:,}, each a JobEnded or a DataAnnounced")
    return found


def signal(journal: Journal, project: str, name: str, key: str, event: Json) -> int:
    """Keep an event for the tasks that await it, now or within their look-back; return its offset."""
    journal.news.add((topic("event", project, name), key))
    return journal.append(topic("event", project, name), key, compact(event))
