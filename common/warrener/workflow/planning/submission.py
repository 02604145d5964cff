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

from warrener.core.errors import InvalidWorkflowError
from warrener.core.ids import DEFAULT_PROJECT, RunKey, choose_shard, new_run_id
from warrener.core.json_utils import Json, dump_json
from warrener.core.run_states import RunState
from warrener.core.validation import format_name
from warrener.db.base import Transaction
from warrener.db.rows.runs import DefinitionRow, RunRow
from warrener.messages.submissions import RunSubmission
from warrener.workflow.planning.definition import WorkflowDefinition
from warrener.workflow.planning.plan import RunContext, RunPlan
from warrener.workflow.templates.filters import EvaluationBudget

T = TypeVar("T")

_MAX_SUBMISSION_COST = 3_000_000_000
"""The most cost of planning the runs of one submission, in characters that are looked through: some seconds."""
_PROBLEM_COST = 5_000_000
"""The cost of explaining a problem."""


class SubmissionPlanner:
    """Plans the runs of one submission, within a bound, because all others wait meanwhile.

    Ten thousand runs of a workflow of thousands of tasks fit into a short message. The bound depends neither on time
    nor on the host, so that every scheduler plans the same runs.
    """

    def __init__(self, definition: WorkflowDefinition, sequence_start: int = 0) -> None:
        """`before`: how many runs of other submissions were accepted at the same moment."""
        self._definition, self._sequence = definition, itertools.count(sequence_start)
        self.cost = 0
        """The cost of planning so far, in characters that are looked through."""

    def create_run(
        self, owner: str, request: RunSubmission, *, now: datetime, shards: int, rng: Random, project: str
    ) -> RunRow:
        """Make the row of the next run; raises InvalidWorkflow for its key of `concurrency`, or its times."""
        if request.expires and request.not_before and request.expires <= request.not_before:
            raise InvalidWorkflowError(["expires: the run would expire before it may begin; give a later moment"])
        key = None
        if self._definition.concurrency is not None:
            run_context = RunContext("", owner, request.logical_time)
            key = self._run_within_budget(
                lambda eval_budget: self._definition.get_concurrency_key(request.params, run_context, eval_budget)
            )
            now += timedelta(microseconds=next(self._sequence))  # they have their turns in this order
        return build_run_row(
            owner, self._definition, request, now=now, shards=shards, rng=rng, project=project, key=key
        )

    def plan(self, run: RunRow, params: Mapping[str, Json]) -> RunPlan:
        """Plan a run; raises InvalidWorkflow with all its problems, or if the runs before it cost too much."""
        return self._run_within_budget(
            lambda eval_budget: self._definition.plan(params, run=get_run_context(run), eval_budget=eval_budget)
        )

    def _run_within_budget(self, func: Callable[[EvaluationBudget], T]) -> T:
        if self.cost > _MAX_SUBMISSION_COST:
            raise InvalidWorkflowError(
                ["the runs before it take as long to plan as one submission may: submit it in another"]
            )
        eval_budget = EvaluationBudget()
        try:
            return func(eval_budget)
        except InvalidWorkflowError as error:
            self.cost += _PROBLEM_COST * len(error.problems)
            raise
        finally:
            self.cost += eval_budget.cost


def build_run_row(
    owner: str,
    definition: WorkflowDefinition,
    request: RunSubmission,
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
    concurrency = definition.concurrency
    shard = choose_shard(RunKey(owner, request.key, project) if key is None else RunKey("", key, project), shards)
    not_before = request.not_before if request.not_before and request.not_before > now else None
    return RunRow(
        id=new_run_id(now, shard, rng),
        shard=shard,
        owner=owner,
        key=request.key,
        workflow=definition.name,
        digest=definition.digest,
        params=dump_json(request.params) if request.params else "{}",
        priority=request.priority,
        logical_time=request.logical_time,
        state=RunState.ACCEPTED,
        accepted_at=now,
        project=project,
        closing=definition.finally_count,
        on_failure=definition.on_failure,
        groups=dump_json(definition.groups) if definition.groups else None,
        task_class=request.task_class,
        concurrency=key and f"{project}/{key}",
        most_runs=None if concurrency is None else concurrency.max,
        when_full=None if concurrency is None else concurrency.when_full,
        notify=" ".join(notify["on"]) if (notify := definition.definition.get("notify")) else None,
        blocked=True if not_before else None,
        counts_from=not_before,
        not_before=not_before,
        expires_at=request.expires,
    )


def get_run_context(run: RunRow) -> RunContext:
    """Return the facts of a run for its templates."""
    return RunContext(
        run.id,
        run.owner,
        run.logical_time,
        run.priority,
        run.task_class,
        run.project,
        run.parent is not None,
        run.retry_class,
    )


def build_definition_row(definition: WorkflowDefinition, now: datetime) -> DefinitionRow:
    """Return a definition in the form of the store, with its tasks in their order."""
    text = dump_json(definition.definition)
    package_digest = code["digest"] if (code := definition.definition.get("code")) else None
    return DefinitionRow(definition.digest, definition.name, definition.version, text, now, package_digest)


_COUNT_TTL = timedelta(seconds=1)
_COUNT_TTL_PER_RUN = timedelta(microseconds=20)
"""A count holds so much longer for each run that it went through: counting takes a small part of the time."""


class RunQuotaTracker:
    """The unfinished runs of each owner, as they were counted lately, with those that this door has let in since."""

    def __init__(self) -> None:
        self._counts: Counter[str] = Counter()
        self._counted_at: datetime | None = None
        self._ttl = _COUNT_TTL

    def try_admit(self, tx: Transaction, owner: str, runs: int, max_queued: int | None, now: datetime) -> str | None:
        """Count new runs of an owner in; or return why `most`, the quota, has no room for them."""
        if max_queued is None or not runs:
            return None
        if self._counted_at is None or abs(now - self._counted_at) >= self._ttl:
            self._counts, self._counted_at = Counter(tx.runs.count_unfinished_by_owner()), now
            self._ttl = _COUNT_TTL + _COUNT_TTL_PER_RUN * self._counts.total()
        if self._counts[owner] + runs > max_queued:
            summary = (
                f"{owner} has {self._counts[owner]:,} unfinished runs, "
                f"and may have {max_queued:,} (the quota max_queued)"
            )
            return f"{summary}; submit {'it' if runs == 1 else f'these {runs:,}'} when some have ended"
        self._counts[owner] += runs
        return None


def get_concurrency_rejection(tx: Transaction, run: RunRow, pending_count: int) -> str | None:
    """Return why a run with `when_full: reject` is refused; `beside`: how many with its key come in before it."""
    if run.concurrency is None or run.when_full != "reject":
        return None
    others = tx.runs.list_by_concurrency_key(run.concurrency, run.most_runs or 1)
    return (
        None
        if len(others) + pending_count < (run.most_runs or 1)
        else f"concurrency: {format_concurrency_full(run, others)}"
    )


def format_concurrency_full(run: RunRow, others: Sequence[RunRow]) -> str:
    """Say that the key of a run has no room."""
    key, max_runs = format_name((run.concurrency or "").partition("/")[2]), run.most_runs or 1
    holders = ", ".join(other.id for other in others[:3]) or "runs of this submission"
    return (
        f"{max_runs} run{'s' * (max_runs > 1)} with the key '{key}' may go on at a time, and it is taken by {holders}"
    )
