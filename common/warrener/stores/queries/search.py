"""Searching runs by their tags, parameters and outputs.

Tags have an index. Parameters and outputs have none: it would cost every run of every workflow, and few are searched
for. So a search looks through a bounded number of runs, and says where the next one goes on. Both are kept as compact
JSON, in which a name and its value stand side by side; so plain text is looked for, which no damaged row can make fail.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from sqlalchemy import ColumnElement, Select, exists, func, or_, select

from warrener.store.runs import RunFilter
from warrener.stores.queries.maps import IS_REPLACED
from warrener.stores.tables import IS_TAG, marks, runs, tasks
from warrener.values.json_text import compact

MOST_RUNS = 5_000
"""How many runs one search looks through."""
MOST_TASKS = 20_000
"""How many tasks they may have together, if their outputs are looked at; the first run may have more."""


def candidates(which: RunFilter) -> Select[Any]:
    """Select the ids and the numbers of tasks of the next runs to look into, newest first."""
    if not which.tags:
        query = select(runs.c.id, runs.c.tasks).order_by(runs.c.id.desc()).limit(MOST_RUNS)
        return query if which.before is None else query.where(runs.c.id < which.before)
    tagged = select(marks.c.run).where(marks.c.text == which.tags[0], IS_TAG)
    if which.before is not None:
        tagged = tagged.where(marks.c.run < which.before)
    alone = which == RunFilter(tags=which.tags[:1], before=which.before, limit=which.limit)
    found = tagged.order_by(marks.c.run.desc()).limit(which.limit if alone else MOST_RUNS).subquery()
    return select(runs.c.id, runs.c.tasks).join(found, found.c.run == runs.c.id).order_by(runs.c.id.desc())


def conditions_of(which: RunFilter, dialect: str) -> Iterator[ColumnElement[bool]]:
    """Yield the conditions that a run must meet, besides those of its row."""
    place = func.strpos if dialect == "postgresql" else func.instr

    def has(column: ColumnElement[str], name: str, value: str) -> ColumnElement[bool]:
        return or_(*(place(column, written) > 0 for written in _written(name, value)))

    for tag in which.tags[1:]:
        yield exists().where(marks.c.run == runs.c.id, marks.c.text == tag, IS_TAG)
    for name, value in which.params:
        yield has(runs.c.params, name, value)
    for name, value in which.outputs:
        yield exists().where(tasks.c.run == runs.c.id, has(tasks.c.output, name, value), ~IS_REPLACED)


def _written(name: str, value: str) -> Iterator[str]:
    """Yield the forms that a name with this value has within compact JSON: `2012` may be a number, or text."""
    forms = {compact(value)}
    with suppress(ValueError, RecursionError):
        forms.add(compact(json.loads(value)))
    for form in sorted(forms):
        for end in (",", "}"):
            yield f"{compact(name)}:{form}{end}"
