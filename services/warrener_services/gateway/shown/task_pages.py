"""Pages of a run's tasks, and its groups, as views."""

from __future__ import annotations

import hashlib
import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

from warrener.client.views import LIMIT
from warrener.client.views.tasks import GroupPage, GroupView, TaskPage
from warrener.errors import Conflict, Refused
from warrener.ids import RunId
from warrener.store import Transaction
from warrener.store.tasks import Count, TaskFilter

from .found import shown, task_views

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
