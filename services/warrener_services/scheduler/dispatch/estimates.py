"""The longest expected path of each task of a run, from its definition and the history.

All runs of a definition share their needs, so ranks are computed again only when the history expects other run times.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence

from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.graph import upward_ranks
from warrener.workflow.planning.plan import Plan
from warrener.workflow.spec.policy import policy_of
from warrener_services.scheduler.lifecycle.expansion import UNKNOWN_S
from warrener_services.scheduler.state.run_times import MAX_TASKS_OF_ONE, SHORTEST_S, History
from warrener_services.scheduler.state.scheduler_state import Book, Paths
from warrener_services.scheduler.tick.tick import Tick

_KEPT = 256
_MAX_KEPT_TASKS = 2_000


def longest_paths(tick: Tick, plan: Plan) -> Sequence[float]:
    """Return the expected seconds from the start of each task to the end of the run."""
    book = tick.book
    kept = book.paths.get(plan.digest)
    if kept is not None and kept.version in (None, book.history.version(plan.name)):
        return kept.seconds
    learned = any(task.policy.expect_s is None for task in plan.tasks)
    if learned and not book.history.has_read(plan.name):
        book.history.take_in(plan.name, tick.tx.run_times.of(plan.name, MAX_TASKS_OF_ONE))
    seconds = upward_ranks([task.needs for task in plan.tasks], _expected(plan, book.history))
    _keep(book, plan, Paths(book.history.version(plan.name) if learned else None, seconds))
    return seconds


def read_run_times(tick: Tick, workflows: Iterable[str]) -> None:
    """Ask the store once for workflows that are about to get runs; else each of them asks."""
    history = tick.book.history
    if unread := {name for name in workflows if not history.has_read(name)}:
        for name, means_s in sorted(tick.tx.run_times.of_all(unread, MAX_TASKS_OF_ONE).items()):
            history.take_in(name, means_s)


def _expected(plan: Plan, history: History) -> list[float]:
    found = (
        history.expected_s(plan.name, task.name) if task.policy.expect_s is None else task.policy.expect_s
        for task in plan.tasks
    )
    return [UNKNOWN_S if seconds is None else seconds for seconds in found]


def _keep(book: Book, plan: Plan, paths: Paths) -> None:
    book.paths.pop(plan.digest, None)
    if len(plan.tasks) <= _MAX_KEPT_TASKS:
        book.paths[plan.digest] = paths
    if len(book.paths) > _KEPT:
        del book.paths[next(iter(book.paths))]


def expected_s(history: History, row: TaskRow) -> float | None:
    """Return the expected run time of a task: by its definition, else by earlier runs."""
    said = policy_of(row.policy).expect_s
    return history.expected_s(row.workflow, _known_as(row)) if said is None else said


def bound_s(history: History, row: TaskRow) -> float:
    """Return the longest run time of a task's attempt: its timeout, else by its history; infinity without either."""
    policy = policy_of(row.policy)
    if policy.timeout_s is not None:
        return math.inf if row.tries and policy.retry.grow and policy.retry.grow.timeout else policy.timeout_s
    seconds = expected_s(history, row)
    return math.inf if seconds is None else history.rarely_above_s(row.workflow, _known_as(row), seconds)


def promised_s(history: History, row: TaskRow) -> float:
    """Return the run time by which a task may fill reserved room. `expect` is no promise, as nothing enforces it."""
    policy = policy_of(row.policy)
    return math.inf if policy.timeout_s is None and policy.expect_s is not None else bound_s(history, row)


def learn(book: Book, row: TaskRow, seconds: float, reporter: str) -> None:
    """Remember the run time of a task at speed 1, unless its definition has one; and its host's speed."""
    worker = book.fleet.get(reporter) if seconds > SHORTEST_S else None
    if worker is not None and not worker.outlives:
        task = row.workflow, _known_as(row)
        book.fleet.speeds.learn(row.kind, worker.host, task, seconds, expected_s(book.history, row))
        seconds *= worker.speed
    if policy_of(row.policy).expect_s is None:
        book.history.learn(row.workflow, _known_as(row), seconds)


def _known_as(row: TaskRow) -> str:
    """Return the name by which run times are kept: the items of a map share one."""
    return row.name if row.parent is None else row.name.partition("[")[0]
