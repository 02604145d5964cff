"""Checks for two template mistakes that would otherwise go unnoticed.

A template in a field that is never rendered reaches the job as plain text, and gives a wrong result without any error.
This module therefore lists the fields that are rendered, and rejects templates everywhere else. A new field of the
language rejects templates until it is listed here.

A `date` format without a `%` directive, such as `date('YYYY')`, produces the same text for every time, so it is
rejected as well.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from typing import Any

from warrener.formats.json_utils import Json, dump_json_unicode
from warrener.formats.validation_messages import JsonPath, ValidationProblem, format_name
from warrener.model.task_kinds import TaskKind
from warrener.workflows.spec.data_fields import CONDITION_TEMPLATE_FIELDS
from warrener.workflows.spec.software import SOFTWARE_FIELDS
from warrener.workflows.spec.task_kinds import JOB_VARIABLES, KIND_SPECS, LITERAL_FIELDS, JobSpec, get_section_name
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener.workflows.templates.compiler import (
    compile_expression,
    compile_template,
    find_template,
    iter_names_in_braces,
    iter_strings,
)
from warrener.workflows.templates.filters import TemplateError

FieldTree = Mapping[str, "FieldTree | str"]
"""A tree of field names, in which lists add no level. A leaf applies to everything below it."""
_RENDERED = "rendered"
"""Marks a field whose values are templates or expressions. Mapping keys are never rendered."""
_EXEMPT = "exempt"
"""Marks a field that is documentation or is checked elsewhere."""


_FILES_ADVICE = "to render the file, move it to templates; to keep the braces, write it as {literal: TEXT}"


def _mark_rendered(*names: str) -> dict[str, str]:
    return dict.fromkeys(names, _RENDERED)


_AWAITS_FIELDS = _mark_rendered(*CONDITION_TEMPLATE_FIELDS, "match")
_TASK_FIELDS: FieldTree = {
    **_mark_rendered(*JobSpec.model_fields.keys() - LITERAL_FIELDS[TaskKind.JOB]),
    **{
        get_section_name(kind): _mark_rendered(*model.model_fields.keys() - LITERAL_FIELDS[kind])
        for kind, model in KIND_SPECS.items()
        if kind is not TaskKind.JOB
    },
    **_mark_rendered("stage", "when", "limits", "produces"),
    "switch": {"on": _RENDERED},
    "external": _mark_rendered("args"),
    "for_each": _mark_rendered("over", "matrix", "include", "exclude", "key", "table", "lines", "json_lines"),
    "awaits": _AWAITS_FIELDS,
    "cache": _mark_rendered("key"),
}
_WORKFLOW_FIELDS: FieldTree = {
    "tasks": _EXEMPT,
    "directory": _EXEMPT,
    "selection": _EXEMPT,
    "config": _EXEMPT,
    "value_types": _EXEMPT,
    "publish": _RENDERED,
    "awaits": _AWAITS_FIELDS,
    "defaults": _mark_rendered("limits", "resources", "target_options", "timeout", *SOFTWARE_FIELDS),
    "concurrency": _mark_rendered("key"),
    "schedule": _mark_rendered("params"),
    "on": _mark_rendered("params", "logical_time", "filter", "key"),
}


def find_unrendered_templates(
    definition: Mapping[str, Any], item_variables: Mapping[str, Collection[str]]
) -> Iterator[ValidationProblem]:
    """Yield a problem for each template in a field that is never rendered, where it would remain plain text.

    The definition must otherwise be valid. `item_variables` holds the names of the item variables of each map.
    """
    yield from _search(definition, _WORKFLOW_FIELDS, (), ("logical", "previous", "next"))
    for name, task in definition["tasks"].items():
        if TEMPLATE_OPEN in repr(task):
            names = ["attempt", *JOB_VARIABLES, *item_variables.get(name, ())]
            yield from _search(task, _get_task_field_tree(task), ("tasks", name), names)


def describe_names_in_files(task: Mapping[str, Any]) -> dict[str, str]:
    """Return the error for each name in double braces in the `files` of a valid task, should it be a column."""
    errors: dict[str, str] = {}
    for file, text in task.get("files", {}).items():
        for template, name, _ in iter_names_in_braces(text) if isinstance(text, str) else ():
            problem = f"{name} is a column, but {format_name(template)} would stay text in the file {format_name(file)}"
            errors.setdefault(name, f"{problem}; {_FILES_ADVICE}")
    return errors


def _get_task_field_tree(task: Mapping[str, Any]) -> FieldTree:
    field_tree: dict[str, Any] = dict(_TASK_FIELDS)
    if "on" not in task.get("switch", {"on": None}):
        field_tree["switch"] = {"cases": _EXEMPT}  # Without `on`, the keys of `cases` are expressions.
    field_tree["files"] = {name: _EXEMPT for name, text in task.get("files", {}).items() if isinstance(text, dict)}
    for_each = task.get("for_each")
    if isinstance(for_each, dict) and for_each.get("literal"):
        field_tree["for_each"] = {
            **field_tree["for_each"],
            **dict.fromkeys(("over", "matrix", "include", "exclude"), _EXEMPT),
        }
    elif not isinstance(for_each, dict):
        field_tree["for_each"] = _RENDERED
    return field_tree


def _search(
    value: Json, field_tree: FieldTree | str, path: JsonPath, names: Collection[str]
) -> Iterator[ValidationProblem]:
    if field_tree == _EXEMPT:
        return
    if isinstance(value, str):
        if field_tree != _RENDERED and (found := find_template(value, names)):
            advice = "pass the value in argv, env or args instead, or write it literally"
            advice = _FILES_ADVICE if path[2:3] == ("files",) else advice
            yield ValidationProblem(
                path, f"templates are not rendered here, so {format_name(found)} would stay text; {advice}"
            )
    elif isinstance(value, (list, tuple)):
        for n, item in enumerate(value):
            yield from _search(item, field_tree, (*path, n), names)
    elif isinstance(value, dict):
        for key, item in value.items():
            if found := find_template(key, names):
                yield ValidationProblem(
                    path, f"templates are not rendered in names, so {format_name(found)} would stay text"
                )
            # In these mappings, "description" is a user-defined name.
            if key != "description" or path[-1:] in (("params",), ("files",)):
                yield from _search(
                    item, field_tree if isinstance(field_tree, str) else field_tree.get(key, {}), (*path, key), names
                )


_CONSTANT_DATE_PATTERN = re.compile(r"date(?<!update) ?\((?![^()%]{0,100}%)")
_EXPRESSION_FIELDS = frozenset({"when", "match", "filter", "over", "for_each", "key"})
"""The fields in which an expression is written without braces."""


def find_constant_date_formats(definition: Mapping[str, Json]) -> Iterator[ValidationProblem]:
    """Yield a problem for each `date` format without a `%` directive."""
    # Searching the whole text first costs a third as much as visiting every string.
    if not _CONSTANT_DATE_PATTERN.search(dump_json_unicode(dict(definition))):
        return
    advice = "use % directives, such as date('%Y') for the year, or date('%Y-%m-%d %H:%M')"
    for path, text in iter_strings(dict(definition), ()):
        if _CONSTANT_DATE_PATTERN.search(text):
            compile_text = (
                compile_expression if path[-1] in _EXPRESSION_FIELDS and TEMPLATE_OPEN not in text else compile_template
            )
            with suppress(TemplateError):  # The error is reported where the template is compiled.
                formats = [
                    date_format for date_format in compile_text(text).iter_date_formats() if "%" not in date_format
                ]
                for date_format in formats[:1]:
                    yield ValidationProblem(
                        path, f"date({date_format!r}) would always return this literal text; {advice}"
                    )
