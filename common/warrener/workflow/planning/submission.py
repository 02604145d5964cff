"""A submission becomes a run: pure rules, shared by every way in.

A run is accepted when its row is committed. The owner of its shard expands it into tasks.

The door: new runs that are refused for their owner's quota, or for their `concurrency`. Shared by every way in.
"""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime, timedelta
from random import Random
from typing import TypeVar

from warrener.core.errors import InvalidWorkflow
from warrener.core.ids import DEFAULT_PROJECT, RunKey, new_run_id, shard_for
from warrener.core.json_utils import Json, compact
from warrener.core.run_states import RunState
from warrener.core.validation import printable
from warrener.db.base import Transaction
from warrener.db.rows.runs import DefinitionRow, RunRow
from warrener.messages.submissions import RunRequest
from warrener.workflow.planning.definition import Definition
from warrener.workflow.planning.plan import Plan, RunFacts
from warrener.workflow.templates.filters import Effort

T = TypeVar("T")

_MOST_WORK = 3_000_000_000
"""The most cost of planning the runs of one submission, in characters that are looked through: some seconds."""
_A_PROBLEM = 5_000_000
"""The cost of explaining a problem."""


class Planner:
    """Plans the runs of one submission, within a bound, because all others wait meanwhile.

    Ten thousand runs of a workflow of thousands of tasks fit into a short message. The bound depends neither on time
    nor on the host, so that every scheduler plans the same runs.
    """

    def __init__(self, definition: Definition, before: int = 0) -> None:
        """`before`: how many runs of other submissions were accepted at the same moment."""
        self._definition, self._numbers = definition, itertools.count(before)
        self.done = 0
        """The cost of planning so far, in characters that are looked through."""

    def run(self, owner: str, request: RunRequest, *, now: datetime, shards: int, rng: Random, project: str) -> RunRow:
        """Make the row of the next run; raises InvalidWorkflow for its key of `concurrency`, or its times."""
        if request.expires and request.not_before and request.expires <= request.not_before:
            raise InvalidWorkflow(["expires: the run would expire before it may begin; give a later moment"])
        key = None
        if self._definition.concurrency is not None:
            facts = RunFacts("", owner, request.logical_time)
            key = self._within_bound(lambda work: self._definition.key_of(request.params, facts, work))
            now += timedelta(microseconds=next(self._numbers))  # they have their turns in this order
        return make_run(owner, self._definition, request, now=now, shards=shards, rng=rng, project=project, key=key)

    def plan(self, run: RunRow, params: Mapping[str, Json]) -> Plan:
        """Plan a run; raises InvalidWorkflow with all its problems, or if the runs before it cost too much."""
        return self._within_bound(lambda work: self._definition.plan(params, run=facts_of(run), work=work))

    def _within_bound(self, make: Callable[[Effort], T]) -> T:
        if self.done > _MOST_WORK:
            raise InvalidWorkflow(
                ["the runs before it take as long to plan as one submission may: submit it in another"]
            )
        work = Effort()
        try:
            return make(work)
        except InvalidWorkflow as error:
            self.done += _A_PROBLEM * len(error.problems)
            raise
        finally:
            self.done += work.done


def make_run(
    owner: str,
    definition: Definition,
    request: RunRequest,
    *,
    now: datetime,
    shards: int,
    rng: Random,
    project: str = DEFAULT_PROJECT,
    key: str | None = None,
) -> RunRow:
    """Make the row of a new run, accepted and not expanded. `key`: that of its `concurrency`.

    All runs with one such key have one shard, so that one scheduler decides which of them go on.
    """
    rule = definition.concurrency
    shard = shard_for(RunKey(owner, request.key, project) if key is None else RunKey("", key, project), shards)
    not_before = request.not_before if request.not_before and request.not_before > now else None
    return RunRow(
        id=new_run_id(now, shard, rng),
        shard=shard,
        owner=owner,
        key=request.key,
        workflow=definition.name,
        digest=definition.digest,
        params=compact(request.params) if request.params else "{}",
        priority=request.priority,
        logical_time=request.logical_time,
        state=RunState.ACCEPTED,
        accepted_at=now,
        project=project,
        closing=definition.closing,
        on_failure=definition.on_failure,
        groups=compact(definition.groups) if definition.groups else None,
        task_class=request.task_class,
        concurrency=key and f"{project}/{key}",
        most_runs=None if rule is None else rule.max,
        when_full=None if rule is None else rule.when_full,
        notify=" ".join(notify["on"]) if (notify := definition.definition.get("notify")) else None,
        blocked=True if not_before else None,
        counts_from=not_before,
        not_before=not_before,
        expires_at=request.expires,
    )


def facts_of(run: RunRow) -> RunFacts:
    """Return the facts of a run for its templates."""
    return RunFacts(
        run.id,
        run.owner,
        run.logical_time,
        run.priority,
        run.task_class,
        run.project,
        run.parent is not None,
        run.retry_class,
    )


def definition_row(definition: Definition, now: datetime) -> DefinitionRow:
    """Return a definition in the form of the store, with its tasks in their order."""
    text = compact(definition.definition)
    pack = code["digest"] if (code := definition.definition.get("code")) else None
    return DefinitionRow(definition.digest, definition.name, definition.version, text, now, pack)


_COUNTS_FOR = timedelta(seconds=1)
_A_RUN = timedelta(microseconds=20)
"""A count holds so much longer for each run that it went through: counting takes a small part of the time."""


class OpenRuns:
    """The unfinished runs of each owner, as they were counted lately, with those that this door has let in since."""

    def __init__(self) -> None:
        self._counts: Counter[str] = Counter()
        self._counted_at: datetime | None = None
        self._holds = _COUNTS_FOR

    def let_in(self, tx: Transaction, owner: str, runs: int, most: int | None, now: datetime) -> str | None:
        """Count new runs of an owner in; or return why `most`, the quota, has no room for them."""
        if most is None or not runs:
            return None
        if self._counted_at is None or abs(now - self._counted_at) >= self._holds:
            self._counts, self._counted_at = Counter(tx.runs.open_by_owner()), now
            self._holds = _COUNTS_FOR + _A_RUN * self._counts.total()
        if self._counts[owner] + runs > most:
            has = f"{owner} has {self._counts[owner]:,} unfinished runs, and may have {most:,} (the quota max_queued)"
            return f"{has}; submit {'it' if runs == 1 else f'these {runs:,}'} when some have ended"
        self._counts[owner] += runs
        return None


def rejection(tx: Transaction, run: RunRow, beside: int) -> str | None:
    """Return why a run with `when_full: reject` is refused; `beside`: how many with its key come in before it."""
    if run.concurrency is None or run.when_full != "reject":
        return None
    others = tx.runs.concurrent(run.concurrency, run.most_runs or 1)
    return None if len(others) + beside < (run.most_runs or 1) else f"concurrency: {fullness(run, others)}"


def fullness(run: RunRow, others: Sequence[RunRow]) -> str:
    """Say that the key of a run has no room."""
    key, most = printable((run.concurrency or "").partition("/")[2]), run.most_runs or 1
    taken = ", ".join(one.id for one in others[:3]) or "runs of this submission"
    return f"{most} run{'s' * (most > 1)} with the key '{key}' may go on at a time, and it is taken by {taken}"
