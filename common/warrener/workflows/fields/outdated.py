"""Words that earlier releases took and this one refuses. Accepted runs that have them go on."""

from __future__ import annotations

from collections.abc import Iterator

from warrener.rules.retries import APART
from warrener.values.json_text import Json
from warrener.values.problems import Path, Problem

_NOT_OF_RUNS = {
    "adds": "a task with workflow adds nothing; let a task behind it do that",
    "abort_on": "a task with workflow has no exit code; let a task behind it abort, with on: failed",
}


def outdated(definition: Json) -> Iterator[Problem]:
    """Yield a problem for each such word of a definition."""
    if not isinstance(definition, dict):
        return
    yield from _causes(definition.get("defaults"), ("defaults",))
    tasks = definition.get("tasks")
    for name, task in tasks.items() if isinstance(tasks, dict) else ():
        yield from _causes(task, ("tasks", name))
        if isinstance(task, dict) and "workflow" in task:
            yield from (Problem(("tasks", name, word), says) for word, says in _NOT_OF_RUNS.items() if task.get(word))


def _causes(fields: Json, path: Path) -> Iterator[Problem]:
    """Yield the causes in a `retry` that do not count against it."""
    retry = fields.get("retry") if isinstance(fields, dict) else None
    for field in ("on", "not_on", "change"):
        causes = retry.get(field) if isinstance(retry, dict) else None
        for n, cause in enumerate(causes if isinstance(causes, (list, dict)) else ()):
            if isinstance(cause, str) and cause in APART:
                place = n if isinstance(causes, list) else cause
                yield Problem((*path, "retry", field, place), f"'{cause}' {APART[cause]}")
