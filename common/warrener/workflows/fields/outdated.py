"""Words that earlier releases took and this one refuses. Accepted runs that have them go on."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress

from warrener.rules.retries import APART
from warrener.values.json_text import Json, in_letters
from warrener.values.problems import Path, Problem
from warrener.workflows.templates.filters import TemplateProblem
from warrener.workflows.templates.grammar import OPEN
from warrener.workflows.templates.templates import compile_expression, compile_template, texts

_MAY_BE_CONSTANT = re.compile(r"date(?<!update) ?\((?![^()%]{0,100}%)")
_EXPRESSIONS = frozenset({"when", "until", "match", "filter", "over", "for_each", "key"})
"""Fields that need no braces around an expression."""
_NOT_OF_RUNS = {
    "adds": "a task with workflow adds nothing; let a task behind it do that",
    "abort_on": "a task with workflow has no exit code; let a task behind it abort, with on: failed",
}


def outdated(definition: Json) -> Iterator[Problem]:
    """Yield a problem for each such word of a definition."""
    if not isinstance(definition, dict):
        return
    yield from _causes(definition.get("defaults"), ("defaults",))
    if _MAY_BE_CONSTANT.search(in_letters(definition)):  # a third of a walk, and 1 % of the whole check
        yield from _constant_dates({**definition, "workflows": None})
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


def _constant_dates(definition: Json) -> Iterator[Problem]:
    """Yield the templates with a format of `date` that has no part of a time."""
    advice = "write its parts with %, as date('%Y') for the year, or date('%Y-%m-%d %H:%M')"
    for path, text in texts(definition, ()):
        if _MAY_BE_CONSTANT.search(text):
            compiled = compile_expression if path[-1] in _EXPRESSIONS and OPEN not in text else compile_template
            with suppress(TemplateProblem):  # it is told where the template is read
                forms = [form for form in compiled(text).date_formats() if "%" not in form]
                for form in forms[:1]:
                    yield Problem(path, f"date({form!r}) would give this very text for every time; {advice}")
