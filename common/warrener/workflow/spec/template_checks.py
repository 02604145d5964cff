"""Templates in places where nothing renders them.

A template that reaches a job as plain text gives a wrong result without any error. So this module lists the places
that are rendered, and rejects a template anywhere else. A field that is added to the language rejects templates until
it is listed here.

The check for `date` formats without a `%` field, such as `date('YYYY')`, which give the same text at any time.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from typing import Any

from warrener.core.json_utils import Json, in_letters
from warrener.core.validation import Path, Problem, printable
from warrener.workflow.spec.control_flow import FIRST
from warrener.workflow.spec.data import TEMPLATES
from warrener.workflow.spec.kinds import LITERAL_FIELDS, SECTIONS
from warrener.workflow.templates.compiler import OPEN, compile_expression, compile_template, template_in, texts
from warrener.workflow.templates.filters import TemplateProblem

Places = Mapping[str, "Places | str"]
"""A tree of field names, in which lists are transparent. A leaf applies to everything below it."""
_RENDERED = "rendered"
"""The values are templates or expressions. The keys of mappings never are."""
_EXEMPT = "exempt"
"""It is documentation, or is checked elsewhere."""


def _rendered(*names: str) -> dict[str, str]:
    return dict.fromkeys(names, _RENDERED)


_AWAITS = _rendered(*TEMPLATES, "match")
_TASK: Places = {
    **{kind.value: _rendered(*model.model_fields.keys() - LITERAL_FIELDS[kind]) for kind, model in SECTIONS.items()},
    **_rendered("stage", "params", "when", "limits", "produces"),
    "switch": {"on": _RENDERED},
    "framework": _rendered("args"),
    "for_each": _rendered("over", "matrix", "include", "exclude", "key", "lines", "json_lines"),
    "awaits": _AWAITS,
    "cache": _rendered("key"),
    "repeat": _rendered("until"),
}
_TOP: Places = {
    "tasks": _EXEMPT,
    "workflows": _EXEMPT,
    "awaits": _AWAITS,
    "defaults": _rendered("limits"),
    "concurrency": _rendered("key"),
    "schedule": _rendered("params"),
    "on": {
        **_rendered("params", "logical_time", "filter", "key"),
        "batch": _rendered("key"),
        "debounce": _rendered("key"),
    },
}


def unrendered_templates(definition: Mapping[str, Any]) -> Iterator[Problem]:
    """Yield a problem for each template that would be passed on as text. The definition must be valid otherwise."""
    yield from _search(definition, _TOP, (), ("logical", "previous", "next"))
    for name, task in definition["tasks"].items():
        if OPEN in repr(task):
            yield from _search(task, _places_of(task), ("tasks", name), _names_of(task))


def _places_of(task: Mapping[str, Any]) -> Places:
    places: dict[str, Any] = dict(_TASK)
    if "on" not in task.get("switch", {"on": None}):
        places["switch"] = {"cases": _EXEMPT}  # its keys are expressions
    if isinstance(each := task.get("for_each"), dict) and each.get("literal"):
        places["for_each"] = {**places["for_each"], **dict.fromkeys(("over", "matrix", "include", "exclude"), _EXEMPT)}
    elif not isinstance(each, dict):
        places["for_each"] = _RENDERED
    if task.get("adds"):  # its program writes tasks, with their templates
        places["job"] = {**places["job"], "files": _EXEMPT}
    return places


def _names_of(task: Mapping[str, Any]) -> list[str]:
    """Return the names that the templates of a task know, besides `params`, `tasks` and `run`."""
    each, names = task.get("for_each"), ["attempt", *(FIRST if task.get("repeat") else ())]
    if each is not None or any(isinstance(need, dict) and need.get("each") for need in task.get("needs", ())):
        names.append(each.get("as", "item") if isinstance(each, dict) else "item")
    return names


def _search(value: Json, places: Places | str, path: Path, names: Collection[str]) -> Iterator[Problem]:
    if places == _EXEMPT:
        return
    if isinstance(value, str):
        if places != _RENDERED and (found := template_in(value, names)):
            advice = "pass the value in argv, env or args instead, or write it out"
            yield Problem(path, f"templates are not rendered here, so {printable(found)} would stay text; {advice}")
    elif isinstance(value, (list, tuple)):
        for n, one in enumerate(value):
            yield from _search(one, places, (*path, n), names)
    elif isinstance(value, dict):
        for key, one in value.items():
            if found := template_in(key, names):
                yield Problem(path, f"templates are not rendered in names, so {printable(found)} would stay text")
            if key != "description" or path[-1:] in (("params",), ("files",)):  # there it is a name
                yield from _search(one, places if isinstance(places, str) else places.get(key, {}), (*path, key), names)


_MAY_BE_CONSTANT = re.compile(r"date(?<!update) ?\((?![^()%]{0,100}%)")
_EXPRESSIONS = frozenset({"when", "until", "match", "filter", "over", "for_each", "key"})
"""Fields that need no braces around an expression."""


def constant_date_formats(definition: Mapping[str, Json]) -> Iterator[Problem]:
    """Yield a problem for each template with such a format. Sub-workflows are checked separately."""
    if not _MAY_BE_CONSTANT.search(in_letters(dict(definition))):  # a third of the cost of visiting every text
        return
    advice = "write its parts with %, as date('%Y') for the year, or date('%Y-%m-%d %H:%M')"
    for path, text in texts({**definition, "workflows": None}, ()):
        if _MAY_BE_CONSTANT.search(text):
            compiled = compile_expression if path[-1] in _EXPRESSIONS and OPEN not in text else compile_template
            with suppress(TemplateProblem):  # it is told where the template is read
                forms = [form for form in compiled(text).date_formats() if "%" not in form]
                for form in forms[:1]:
                    yield Problem(path, f"date({form!r}) would give this very text for every time; {advice}")
