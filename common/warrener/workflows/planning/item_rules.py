"""Finds out from the text of a workflow which item variables each task has, and where their values come from.

A task without `for_each` becomes a map if its outputs use variables. It *follows* another map if it has exactly the
items of that one. `item_builder.py` applies these rules to the data. They are decided before any other dependency,
because a task's templates cannot be validated until its variables are known.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from jinja2 import nodes

from warrener.formats.validation_messages import JsonPath, ValidationProblem, format_name
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import TaskRole
from warrener.scheduling.joins import ON_EACH, JoinMode
from warrener.workflows.planning.graph import list_free_names
from warrener.workflows.planning.item_paths import list_variables
from warrener.workflows.planning.path_patterns import (
    Overlap,
    PathIndex,
    PathParser,
    PathPattern,
    Unknown,
    compare_paths,
    is_late,
    is_same_item,
)
from warrener.workflows.spec.control_flow import (
    RESERVED_NAMES,
    TABLES,
    ForEachSpec,
    InputSource,
    ItemRule,
    ItemVariable,
)
from warrener.workflows.spec.declared_paths import DeclaredPath, list_declared_paths
from warrener.workflows.spec.globs import list_glob_variables, to_star_pattern, to_templates
from warrener.workflows.spec.task import TaskSpec
from warrener.workflows.spec.task_kinds import prefers_project_dir
from warrener.workflows.templates.compiler import compile_template
from warrener.workflows.templates.filters import TemplateError, check_cpu_limit

_NOT_INHERITED: Final = {"key": None, "max_parallel": None, "tolerate": 0, "on_failure": "wait", "group_by": None}


def describe_unexplained_item(text: str) -> str:
    """Return the error message for an input that uses an item variable although the task has no items."""
    return (
        f"{text[:200]} uses an item variable, but the task has no for_each, and no earlier task with for_each writes "
        "this path; give the task a for_each, or write the path exactly as in the outputs of that task"
    )


def infer_item_rules(tasks: Sequence[TaskSpec], problems: list[ValidationProblem]) -> tuple[TaskSpec, ...]:
    """Return the tasks with their `item_rule`, and with a `for_each` for each one that has items."""
    return tuple(map(_add_script_wildcards, _RuleBuilder(tasks, problems).build()))


def _add_script_wildcards(task: TaskSpec) -> TaskSpec:
    """Return a task with the `rule` and the `wildcards` of its script, if it has one.

    The wildcards are those of the item's variables that the outputs use, as in Snakemake, and otherwise all of them.
    Other columns of a table would only make the script run again when they are edited.
    """
    if "script" not in task.spec:
        return task
    variables = task.item_rule.keys if task.for_each else ()
    if task.for_each and not variables:
        variables = task.for_each.variables if task.for_each.group_by is None else task.for_each.group_by
    found = dict[str, str]()
    for text in task.spec.get("outputs", ()):
        with suppress(TemplateError):  # It is reported with the output.
            expressions = [piece for piece in compile_template(text).pieces if not isinstance(piece, str)]
            found.update(_iter_wildcards(nodes.Output(expressions), variables))
    found = found or {name: name for name in variables}
    wildcards = {name: f"{{{{ {expression} }}}}" for name, expression in found.items()}
    return replace(task, spec={**task.spec, "rule": task.name, "wildcards": wildcards})


def _iter_wildcards(node: nodes.Node, variables: Sequence[str]) -> Iterator[tuple[str, str]]:
    """Yield the name and the expression of each wildcard. Both `sample` and `item.sample` have the name `sample`."""
    match node:
        case nodes.Name(name=variable) if variable in variables:
            yield variable, variable
        case (
            nodes.Getattr(node=nodes.Name(name=variable), attr=field)
            | nodes.Getitem(node=nodes.Name(name=variable), arg=nodes.Const(value=str(field)))
        ) if variable in variables:
            yield field, f"{variable}[{field!r}]"
        case _:
            for child in node.iter_child_nodes():
                yield from _iter_wildcards(child, variables)


def _list_path_variables(task: TaskSpec, field: str) -> dict[DeclaredPath, list[str]]:
    paths = list_declared_paths(task, field) if task.role is not TaskRole.PUBLISH else ()
    return {path: names for path in paths if (names := [*list_variables(path.text)])}


class _RuleBuilder:
    def __init__(self, tasks: Sequence[TaskSpec], problems: list[ValidationProblem]) -> None:
        self._tasks = list(tasks)
        self._problems = problems
        self._parser = PathParser(None)
        self._numbers = {task.name: n for n, task in enumerate(tasks)}
        self._splits: dict[int, dict[str, str]] = {}
        self._outputs: defaultdict[PathPattern, list[tuple[int, str]]] = defaultdict(list)
        for n, task in enumerate(tasks):
            self._add_outputs(n, task)
        self._index = PathIndex(self._outputs)

    def _parse(self, text: str) -> Sequence[PathPattern]:
        return self._parser.parse(text, tuple(ItemVariable(name, "any") for name in list_variables(text)))

    def _add_outputs(self, n: int, task: TaskSpec) -> None:
        """Index the outputs with variables. For its job, a split is an optional output with `*`."""
        can_split = task.kind is TaskKind.JOB and not task.policy.is_dynamic
        for text, location in (path for path in list_declared_paths(task, "outputs") if "{" in path.text):
            wildcards = list_glob_variables(text) if can_split else ()
            if wildcards:
                self._splits.setdefault(n, {})[text] = to_star_pattern(text)
                if RESERVED_NAMES.intersection(wildcards) or is_late(text):
                    message = "a split cannot use a reserved name, attempt or the result of a task"
                    self._problems.append(ValidationProblem(location, message))
            for pattern in self._parse(to_templates(text)) if wildcards or list_variables(text) else ():
                self._outputs[pattern].append((n, text))
        if splits := self._splits.get(n):
            spec = task.spec | {"optional": [*dict.fromkeys((*task.spec.get("optional", ()), *splits))]}
            for field in spec.keys() & {"outputs", "temporary", "optional"}:
                spec[field] = [splits.get(text, text) for text in spec[field]]
            self._tasks[n] = task = replace(task, spec=spec)
        if "optional" in task.spec and prefers_project_dir(task.spec.get("workdir"), task.spec.get("function")):
            message = "in the project, a file of an earlier run would count as an optional output or as part of a split"
            self._problems.append(ValidationProblem((*task.spec_path, "outputs"), f"{message}; set workdir: private"))

    def build(self) -> tuple[TaskSpec, ...]:
        pending = {
            n: self._list_sources(n, task) or ([] if task.for_each else self._list_sources(n, task, is_loose=True))
            for n, task in enumerate(self._tasks)
            if task.for_each or n in self._splits or self._list_followed(task) or _list_path_variables(task, "inputs")
        }
        while pending:
            check_cpu_limit()
            count = len(pending)
            waiting = list[int]()
            for n, sources in [*pending.items()]:
                upstream = {*(source.writer for source in sources), *self._list_followed(self._tasks[n])}
                if pending.keys().isdisjoint(upstream):
                    self._add_rule(n, pending.pop(n))
                elif self._tasks[n].for_each or upstream - pending.keys():
                    waiting.append(n)
            if len(pending) == count:  # Some tasks update a file in place, or overwrite one after it was read.
                n = next(iter(waiting or pending))
                sources = pending.pop(n)
                self._add_rule(n, [source for source in sources if source.writer not in pending])
        return tuple(self._tasks)

    def _list_followed(self, task: TaskSpec) -> list[int]:
        names = (need.task for need in task.needs if need.condition == ON_EACH)
        return [self._numbers[name] for name in names if name in self._numbers]

    def _list_sources(self, n: int, task: TaskSpec, *, is_loose: bool = False) -> list[InputSource]:
        """Return the outputs that have the form of an input, and use some of its variables in the same way.

        With `is_loose`, the input may have text in place of the other variables, as in `{{ patient }}/tumour.bam`.
        """
        found = []
        for_each = task.for_each
        own = {*for_each.variables, *for_each.columns} if for_each and not for_each.has_open_columns else set()
        for path, names in _list_path_variables(task, "inputs").items():
            for read in () if own.issuperset(names) else self._parse(path.text):
                for written in self._index.iter_candidates(read):
                    if not any(isinstance(part, Unknown) and part.source and part in [*read] for part in written):
                        continue
                    if compare_paths(read, written) > (
                        Overlap.NONE if is_loose or is_same_item(read, written) else Overlap.POSSIBLE
                    ):
                        for writer, text in (output for output in self._outputs[written] if output[0] != n):
                            split = text if {*names} & {*list_glob_variables(text)} else ""
                            variables = list_variables(to_templates(text) if split else text)
                            is_same = any(is_same_item(read, one) for one in self._parse(to_star_pattern(text)))
                            found.append(InputSource(path.text, writer, tuple(variables), split, is_same and not split))
        return found

    def _add_rule(self, n: int, sources: Sequence[InputSource]) -> None:
        task = self._tasks[n]
        sources = [one for one in sources if one.split or self._tasks[one.writer].for_each]
        inputs = _list_path_variables(task, "inputs")
        outputs = _list_path_variables(task, "outputs")
        can_gather = task.kind is TaskKind.JOB and (
            task.spec.get("outputs") or (task.for_each and task.for_each.group_by is not None)
        )
        paths = outputs if can_gather else outputs | inputs
        keys = tuple(dict.fromkeys(name for names in paths.values() for name in names))
        followed = self._choose_followed(task, keys, sources)
        for_each = task.for_each
        if for_each is not None:
            list_id = "" if for_each.has_open_columns else for_each.source_key
            glob = None if for_each.batch else for_each.glob
            own = [ItemVariable(name, list_id or TABLES, glob) for name in (*for_each.variables, *for_each.columns)]
        elif followed is not None and followed.for_each is not None:
            own = [*followed.item_rule.variables]
            list_id = followed.item_rule.list_id
            for_each = followed.for_each.model_copy(update=_NOT_INHERITED)
        else:
            own = []
            list_id = ""
            if inputs and not sources and not self._outputs and "item" not in next(iter(inputs.values())):
                return  # The name is reported as unknown.
            if inputs and not sources:
                path = next(iter(inputs))
                self._problems.append(ValidationProblem(path.location, describe_unexplained_item(path.text)))
                own = [ItemVariable("item", TABLES)]  # The task and those that follow it are then not reported again.
            if keys and inputs:
                limits = (upstream.max_items for one in sources if (upstream := self._tasks[one.writer].for_each))
                for_each = ForEachSpec(max_items=max([ForEachSpec().max_items, *limits]))
        variables = self._list_variables(task, own, sources)
        if not any(variable.source == TABLES for variable in own) and not {v.name for v in own}.issuperset(keys):
            list_id = ""
        wildcards = tuple(name for text in self._splits.get(n, ()) for name in list_glob_variables(text))
        for name in sorted({*wildcards} & {variable.name for variable in variables})[:1]:
            message = (
                f"{name} is a variable of this task, so write {{{{ {name} }}}}; {{{name}}} would be a new wildcard"
            )
            self._problems.append(ValidationProblem((*task.spec_path, "outputs"), message))
        if for_each is not None and (followed or (task.for_each is None and sources)):
            self._check_map(task, followed or self._tasks[sources[0].writer], next(iter(inputs), None))
        rule = ItemRule(variables, (list_id or task.name) if for_each else "", keys, tuple(sources), wildcards)
        is_inherited = task.for_each is None and for_each is not None
        self._tasks[n] = replace(
            task, spec=dict(task.spec), for_each=for_each, inherits_items=is_inherited, item_rule=rule
        )

    def _list_variables(
        self, task: TaskSpec, own: Sequence[ItemVariable], sources: Sequence[InputSource]
    ) -> tuple[ItemVariable, ...]:
        found = [*own]
        for source in sources:
            writer = self._tasks[source.writer]
            found += (ItemVariable(name, writer.name, source.split) for name in list_glob_variables(source.split))
            found += writer.item_rule.variables if writer.for_each else ()
        if any(variable.source == TABLES for variable in found):  # The columns are not known until the table is read.
            found += (ItemVariable(name, TABLES) for name in list_free_names(task))
        first: dict[str, ItemVariable] = {}
        return tuple(
            variable for variable in dict.fromkeys(found) if first.setdefault(variable.name, variable) is variable
        )

    def _choose_followed(self, task: TaskSpec, keys: Sequence[str], sources: Sequence[InputSource]) -> TaskSpec | None:
        """Return a map whose items are exactly those of a task."""
        explicit = [self._tasks[n] for n in self._list_followed(task)]
        location = (*task.task_path, "needs")
        for upstream in explicit:
            name = format_name(upstream.name)
            first = format_name(explicit[0].name)
            if upstream.for_each is None:
                self._problems.append(ValidationProblem(location, f"'{name}' has no for_each; remove each"))
            elif explicit[0].item_rule.list_id not in ("", upstream.item_rule.list_id):
                message = (
                    f"the task would run for the items of both '{first}' and '{name}', which have different for_each"
                )
                self._problems.append(ValidationProblem(location, f"{message}; give it a for_each of its own"))
        keyed = [source for source in sources if not {*keys}.isdisjoint(source.variables)]
        if explicit or task.for_each or not keyed:
            return next((upstream for upstream in explicit if upstream.for_each), None)
        upstream = self._tasks[keyed[0].writer]
        names = {*keyed[0].variables}
        is_same = names <= {*keys} and all(
            source.is_same_item and self._tasks[source.writer].item_rule.list_id == upstream.item_rule.list_id
            if source.input == keyed[0].input
            else names >= {*keys}.intersection(source.variables)
            for source in keyed
        )
        return upstream if is_same else None

    def _check_map(self, task: TaskSpec, upstream: TaskSpec, path: DeclaredPath | None) -> None:
        """Report a task that cannot get its items from another one."""
        name = format_name(upstream.name)
        location: JsonPath = (*task.task_path, "needs") if path is None or self._list_followed(task) else path.location
        if task.kind in (TaskKind.SWITCH, TaskKind.APPROVE) or task.for_each:
            message = f"the task runs for each item of '{name}', so it cannot have for_each or be a switch"
            self._problems.append(ValidationProblem(location, message))
        elif task.policy.join is JoinMode.ANY and len(task.needs) > 1:
            message = f"with join: any, the task could start before '{name}' has any items; use another join"
            self._problems.append(ValidationProblem(location, message))
