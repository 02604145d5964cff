"""Templates in places where nothing renders them.

A template that reaches a job as plain text gives a wrong result without any error. So this module lists the places
that are rendered, and rejects a template anywhere else. A field that is added to the language rejects templates until
it is listed here.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Any

from warrener.values.json_text import Json
from warrener.values.problems import Path, Problem, printable
from warrener.workflows.data.awaits import TEMPLATES
from warrener.workflows.fields.repeat import FIRST
from warrener.workflows.sections import LITERAL_FIELDS, SECTIONS
from warrener.workflows.templates.grammar import OPEN
from warrener.workflows.templates.templates import template_in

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
