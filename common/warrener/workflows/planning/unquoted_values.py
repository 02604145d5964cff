"""Finds the templates of a script whose values are *plain*, so that they may stand where quotes would not protect them.

A value is plain if it is a number, or a simple path that is made only of the workflow's own text and of numbers. Nobody
who merely starts a run can turn either into code.

Some variables are only expected to be numbers, such as the items of a parameter whose default is a list of numbers.
The job records them in its field `unquoted`, and they are checked whenever it is rendered.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from enum import IntEnum
from functools import cached_property
from typing import Final

from jinja2 import nodes

from warrener.formats.json_utils import Json
from warrener.model.task_kinds import TaskKind
from warrener.workflows.planning.job_templates import SCRIPT_LOCATIONS, UNQUOTED_FIELD, is_number, look_up
from warrener.workflows.spec.control_flow import TABLES, ForEachSpec
from warrener.workflows.spec.job_files import FILE_LAYOUT_FIELD
from warrener.workflows.spec.params import ParamSpec, find_param
from warrener.workflows.spec.task import TaskSpec
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener.workflows.templates.compiler import compile_expression, compile_template
from warrener.workflows.templates.filters import RANGE_FILTER, TemplateError, check_cpu_limit
from warrener.workflows.templates.shell_scripts import compile_script, split_script

_SIMPLE_PATH_PATTERN: Final = re.compile(r"[A-Za-z0-9_./-]*")
_NUMBER_DIRECTIVE_PATTERN: Final = re.compile(r"%(?:0[0-9]{1,2})?(?:\.[0-9]{1,2})?[dieEfgG]")
_NUMBER_FILTERS: Final = frozenset({"int", "float", "round", "abs", "length", "min", "max", RANGE_FILTER})
_PART_FILTERS: Final = frozenset({"basename", "dirname", "stem", "suffix", "first", "last", "lower", "upper", "string"})

_Lookup = tuple[str | int, ...]
"""A variable and the keys that lead into it, such as `("params", "sim", "steps")`."""


class _Kind(IntEnum):
    """What a value is, or each value of a list. A mixture has the lowest kind of its parts."""

    TEXT = 0
    PATH = 1
    NUMBER = 2


def mark_unquoted_values(
    tasks: Sequence[TaskSpec], params: Mapping[str, ParamSpec], *, is_generated: bool
) -> tuple[TaskSpec, ...]:
    """Return the tasks with the field `unquoted` in each job that needs it. See `WorkflowDefinition.parse`."""
    workflow = _WorkflowKinds(tasks, params, is_generated=is_generated)
    return tuple(_mark_job(task, workflow) if task.kind is TaskKind.JOB else task for task in tasks)


def _mark_job(task: TaskSpec, workflow: _WorkflowKinds) -> TaskSpec:
    scripts: dict[str, list[int]] = {}
    numbers: dict[_Lookup, None] = {}
    for field, script in _iter_refused_scripts(task.spec):
        classifiers: list[_Classifier] = []
        plain: list[int] = []
        with suppress(TemplateError):  # It is reported with the other templates.
            for index, expression in enumerate(split_script(script)[1]):
                classifiers.append(_Classifier(workflow, task))
                plain += [index] if classifiers[index].classify(expression) else []
            plain = compile_script(script, plain).unquoted
        scripts[field] = plain
        numbers |= dict.fromkeys(lookup for index in plain for lookup in classifiers[index].expected_numbers)
    if not scripts:
        return task
    return replace(task, spec={**task.spec, UNQUOTED_FIELD: {"scripts": scripts, "numbers": [*map(list, numbers)]}})


def _iter_refused_scripts(job: Mapping[str, Json]) -> Iterator[tuple[str, str]]:
    """Yield the scripts of a job in which not all values can be quoted, each after its field."""
    for field, *inner in sorted(SCRIPT_LOCATIONS):
        command = job.get(field) if inner else job
        script = command.get("shell") if isinstance(command, Mapping) else None
        if isinstance(script, str) and TEMPLATE_OPEN in script:
            try:
                compile_script(script)
            except TemplateError:
                yield field, script


class _WorkflowKinds:
    """The kinds of a workflow's parameters, and of the lists in its maps."""

    def __init__(self, tasks: Sequence[TaskSpec], params: Mapping[str, ParamSpec], *, is_generated: bool) -> None:
        self._tasks = tasks
        self._params = params
        self._is_generated = is_generated
        self._own: dict[str, dict[_Lookup, _Kind]] = {}

    def classify_own(self, value: Json) -> _Kind:
        """Return the kind of a value that is written in the workflow."""
        if isinstance(value, (list, tuple)):
            return min(map(self.classify_own, value), default=_Kind.TEXT)
        if isinstance(value, str):
            return _Kind.PATH if _SIMPLE_PATH_PATTERN.fullmatch(value) and not self._is_generated else _Kind.TEXT
        return _Kind.NUMBER if is_number(value) else _Kind.TEXT

    def classify_param(self, keys: _Lookup) -> _Kind:
        """Return the kind of a parameter, or of a part of one."""
        spec = find_param(self._params, ".".join(map(str, keys)))
        if spec is not None and spec.choices:
            return self.classify_own(spec.choices)
        if spec is not None and (spec.items or spec).type in ("integer", "number"):
            return _Kind.NUMBER
        if not keys or (top := self._params.get(str(keys[0]))) is None or top.type == "any":
            return _Kind.TEXT
        return _Kind.NUMBER if self.classify_own(look_up(top.default, keys[1:])) is _Kind.NUMBER else _Kind.TEXT

    def classify_variable(self, task: TaskSpec, lookup: _Lookup) -> _Kind:
        """Return the kind of an item variable. One that is gathered may come from any map that has its name."""
        if task.for_each is not None and lookup in (own := self._classify_lists(task.for_each)):
            return own[lookup]
        kind = min(self._by_name.get(lookup, ()), default=_Kind.TEXT)
        may_be_data = any(variable.source == TABLES or variable.glob for variable in task.item_rule.variables)
        return _Kind.TEXT if kind is _Kind.PATH and may_be_data else kind

    @cached_property
    def _by_name(self) -> dict[_Lookup, list[_Kind]]:
        kinds = defaultdict[_Lookup, list[_Kind]](list)
        for task in self._tasks:
            for lookup, kind in self._classify_lists(task.for_each).items() if task.for_each else ():
                kinds[lookup].append(kind)
        return kinds

    def _classify_lists(self, for_each: ForEachSpec) -> dict[_Lookup, _Kind]:
        if for_each.source_key not in self._own:
            kinds: dict[_Lookup, _Kind] = {}
            if for_each.over is not None or (for_each.files and not for_each.table):
                kinds[for_each.name,] = self._classify_list(for_each, for_each.over)
            for name, values in for_each.matrix.items():
                added = [self._classify_list(for_each, [row.get(name)]) for row in for_each.include]
                kinds[name,] = kinds[for_each.name, name] = min([self._classify_list(for_each, values), *added])
            self._own[for_each.source_key] = kinds
        return self._own[for_each.source_key]

    def _classify_list(self, for_each: ForEachSpec, values: Json) -> _Kind:
        if not isinstance(values, str):
            kind = self.classify_own(values)
            return _Kind.TEXT if for_each.literal and kind is _Kind.PATH else kind
        with suppress(TemplateError):
            [expression] = compile_expression(values).pieces
            if not for_each.glob and not isinstance(expression, str):
                return _Classifier(self, None).classify(expression)
        return _Kind.TEXT


class _Classifier:
    """Finds the kind of an expression of a task, or of one that gives the items of a map."""

    def __init__(self, workflow: _WorkflowKinds, task: TaskSpec | None) -> None:
        self._workflow = workflow
        self._task = task
        self._is_in_path = False
        self.expected_numbers: list[_Lookup] = []
        """The variables that must be numbers for the result to hold."""

    def classify(self, node: nodes.Node | None) -> _Kind:
        check_cpu_limit()
        match node:
            case nodes.Const(value=value):
                return self._workflow.classify_own(value)
            case nodes.Name() | nodes.Getattr() | nodes.Getitem():
                return self._classify_lookup(_to_lookup(node))
            case nodes.Filter(name="format", node=nodes.Const(value=str(pattern)), args=values):
                return self._classify_format(pattern, values)
            case (
                nodes.Filter(name="format", node=value, args=[nodes.Const(value=str(pattern))])
                | nodes.Mod(left=nodes.Const(value=str(pattern)), right=value)
            ):
                kind = self._classify_format(pattern if "%" in pattern else f"%{pattern}", [value])
                # As the left side of the filter, a text could be a format itself.
                return kind if isinstance(node, nodes.Mod) or self.classify(value) else _Kind.TEXT
            case _:
                return self._classify_operation(node)

    def _classify_operation(self, node: nodes.Node | None) -> _Kind:
        match node:
            case nodes.Sub() | nodes.Mul() | nodes.Div() | nodes.FloorDiv() | nodes.Neg():
                return _Kind.NUMBER
            case nodes.Add() if any(
                isinstance(one, nodes.Const) and is_number(one.value) for one in (node.left, node.right)
            ):
                return _Kind.NUMBER
            case nodes.Filter(name=name, node=value):
                if name in _NUMBER_FILTERS:
                    return _Kind.NUMBER
                return self._combine([value], _Kind.PATH if name in _PART_FILTERS else _Kind.TEXT)
            case nodes.Concat() | nodes.Add() | nodes.Mod() | nodes.List() | nodes.Tuple() | nodes.CondExpr():
                at_most = _Kind.PATH if isinstance(node, nodes.Concat) else _Kind.NUMBER
                return self._combine(node.iter_child_nodes(exclude=("test",)), at_most)
        return _Kind.TEXT

    def _combine(self, parts: Iterable[nodes.Node | None], at_most: _Kind) -> _Kind:
        return min([at_most, *map(self.classify, parts)])

    def _classify_format(self, pattern: str, values: Iterable[nodes.Node | None]) -> _Kind:
        text = _NUMBER_DIRECTIVE_PATTERN.sub("", pattern)
        kind = self._workflow.classify_own(text.replace("%s", ""))
        return self._combine(values, kind) if "%s" in text else kind

    def _classify_lookup(self, lookup: _Lookup) -> _Kind:
        match lookup:
            case ("attempt",) | ("resources", "cpus" | "memory_mib"):
                return _Kind.NUMBER
            case ("resources", "memory"):
                return _Kind.PATH
            case ("inputs" | "outputs" as field, *keys):
                return self._classify_files(field, keys)
            case ("params", *keys):
                kind = self._workflow.classify_param(tuple(keys))
            case _:
                kind = self._workflow.classify_variable(self._task, lookup) if self._task else _Kind.TEXT
        if kind is _Kind.NUMBER:
            self.expected_numbers.append(lookup)
        return kind

    def _classify_files(self, field: str, keys: Sequence[str | int]) -> _Kind:
        if self._task is None or self._is_in_path:
            return _Kind.TEXT
        job = self._task.spec
        texts = job.get(field, ())
        layout = job.get(FILE_LAYOUT_FIELD, {}).get(field)
        if keys and isinstance(layout, Mapping) and (group := layout.get(keys[0])) is not None:
            texts = [texts[n] for n in (group if isinstance(group, list) else [group])]
        self._is_in_path = True
        pieces = (piece for text in texts for piece in compile_template(text).pieces)
        kinds = [self._workflow.classify_own(one) if isinstance(one, str) else self.classify(one) for one in pieces]
        self._is_in_path = False
        return min([_Kind.PATH, *kinds])


def _to_lookup(node: nodes.Node) -> _Lookup:
    """Return the variable and the keys that an expression names, or nothing if any of them is computed."""
    match node:
        case nodes.Name(name=name):
            return (name,)
        case (
            nodes.Getattr(node=owner, attr=key) | nodes.Getitem(node=owner, arg=nodes.Const(value=str(key) | int(key)))
        ):
            outer = _to_lookup(owner)
            return (*outer, key) if outer else ()
    return ()
