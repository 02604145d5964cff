"""Pages of a run's tasks, and its groups, as views.

The sections of attempts: what each of them was told to do.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

from warrener.api.base import LIMIT
from warrener.api.tasks import GroupPage, GroupView, TaskPage
from warrener.core.errors import Conflict, NotFound, Refused, TaskFailed
from warrener.core.ids import RunId
from warrener.core.json_utils import Json
from warrener.core.task_states import Move
from warrener.db.base import Transaction
from warrener.db.rows.tasks import Count, TaskFilter, TaskRow, failed_tries
from warrener.workflow.planning.task_results import ends_of
from warrener.workflow.planning.unresolved_spec import rendered, with_memory
from warrener.workflow.spec.policy import policy_of
from warrener.workflow.templates.filters import Effort
from warrener_services.gateway.queries.runs import shown, task_views

_CHANGED = re.compile(r"([0-9]{1,18})-([0-9a-f]{8})")
"""A change number as readers get it: with a digest of its era."""


def task_page(tx: Transaction, run: RunId, which: TaskFilter, since: str | None) -> TaskPage:
    """Show a page of tasks; raises Refused, and Conflict if the changes since then cannot be told.

    Only a first page has `changed`: with that of a later one, a reader would miss changes on the pages before it.
    """
    number, era = (None, None) if since is None else _read(since)
    changed = None
    if which.after is None:
        last = tx.tasks.last_change(run)
        present = hashlib.blake2b(last.era.encode(), digest_size=4).hexdigest()
        if number is not None and (era != present or number > last.number):
            raise Conflict(
                f"the changes of run {run} since {since} are unknown, as after a map's new list or a restore;"
                " read its tasks anew, without `since`"
            )
        changed = f"{last.number}-{present}"
    rows, following = tx.tasks.page(run, replace(which, since=number))
    has_maps = tx.maps.load([row.ref for row in rows if row.parent is None])
    views = task_views(tx, rows, tx.maps.progress(run) if has_maps else {})
    return TaskPage(tasks=views, next=following, changed=changed)


def _read(since: str) -> tuple[int, str]:
    found = _CHANGED.fullmatch(since)
    if found is None:
        raise Refused(f"since: {since[:40]!r} is no change number; give `changed` of a first page as it is")
    return int(found[1]), found[2]


def group_page(tx: Transaction, run: RunId) -> GroupPage:
    """Show the first groups of a run."""
    groups = list(tx.tasks.groups(run).items())
    return GroupPage(groups=shown(groups[:LIMIT], lambda one: _group_view(*one)), left_out=len(groups[LIMIT:]))


def _group_view(name: str, counts: Sequence[Count]) -> GroupView:
    by_state = Counter[str]()
    for one in counts:
        by_state[one.state] += one.number
    return GroupView(
        name=name,
        counts=by_state,
        first_start=min((one.first_start for one in counts if one.first_start), default=None),
        last_end=max((one.last_end for one in counts if one.last_end), default=None),
    )


def section_of(tx: Transaction, task: TaskRow, attempt: int) -> Json:
    """Return the section of an attempt; raises NotFound if there was none."""
    if attempt > task.attempt:
        there = f"has had {task.attempt}" if task.attempt else "has had none yet"
        raise NotFound(f"task {task.name} has no attempt {attempt}: it {there}")
    attempts = tx.tasks.attempts(task.ref)
    later = sum(one.ended == Move.RETRY and one.attempt >= attempt for one in attempts)
    if any(one.ended == Move.REPEAT and one.attempt >= attempt for one in attempts):
        raise NotFound(f"what attempt {attempt} was told is not known any more: it had the output of the one before")
    failed = failed_tries(task, attempts)
    failed = failed[: max(0, len(failed) - later)]
    section, retry = json.loads(task.section), policy_of(task.policy).retry
    if task.templated:
        try:
            work = Effort()
            ends = ends_of(tx, task.run, section, work=work)
            section = rendered(section, ends, attempt=attempt, changed=retry.changed(failed), work=work)
        except TaskFailed as error:  # the outputs are others by now
            raise NotFound(f"what attempt {attempt} was told is not known any more: {error}") from error
    return with_memory(section, retry, failed)
