"""Reduces a workflow to what some of its files need, for `warrener run FILE PATH`.

The client walks backwards from the paths through the items that it knows. It removes the tasks that nothing needs, and
gives each remaining map an `ItemSelection`. That describes the items instead of listing them, because a table or a
split may not exist yet. A gather selects its sources by its own keys, so it always gets all of its files.
"""

from __future__ import annotations

import hashlib
import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from graphlib import TopologicalSorter

from jinja2 import nodes

from warrener.core.errors import InvalidRequestError
from warrener.core.shell_and_paths import normalize_path
from warrener.files.manifest import is_inner_path
from warrener.files.patterns import is_recursive, is_selected, may_overlap
from warrener.formats.json_utils import Json, dump_json
from warrener.formats.validation_messages import suggest_name
from warrener.model.task_kinds import TaskKind
from warrener.scheduling.critical_paths import find_downstream
from warrener.scheduling.joins import ON_EACH
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.item_builder import iter_input_paths
from warrener.workflows.planning.item_paths import UNKNOWN, ItemPath, ItemSelector
from warrener.workflows.planning.map_items import MapItem, get_item_fields, list_links
from warrener.workflows.planning.path_patterns import is_late
from warrener.workflows.planning.plan import RunAttributes, TaskPlan
from warrener.workflows.sources import KnownRun, list_outputs
from warrener.workflows.spec.directory import iter_mentioned_paths
from warrener.workflows.spec.globs import bind_wildcards, to_star_pattern
from warrener.workflows.spec.job_files import list_paths
from warrener.workflows.templates.compiler import compile_template


def select_files(
    definition: WorkflowDefinition,
    params: Mapping[str, Json],
    requests: Sequence[str],
    *,
    force: bool = False,
    touch: bool = False,
) -> WorkflowDefinition:
    """Return a workflow that only creates and publishes some files.

    Args:
        definition: The whole workflow.
        params: The parameters of the run.
        requests: Paths and patterns of outputs, or the names of tasks or items, which stand for their outputs.
        force: Whether the jobs that write these files run even if they are cached.
        touch: Whether to accept the existing outputs of these jobs instead, or without requests, of all cached jobs.
            Nothing is published then, and no `finally` task runs.

    Raises:
        InvalidRequestError: If no task writes one of the files.
        InvalidWorkflowError: If the parameters are invalid.
    """
    run = KnownRun(definition, params)
    raw = definition.definition
    if run.known is None:
        definition.plan(params, run=RunAttributes("0" * 16, ""))
    publish = raw["publish"] if isinstance(raw.get("publish"), dict) else {}
    results_dir = ItemPath(publish.get("to", "results"), run.known or {}).render({})[0]
    search = _Search(run, results_dir)
    if touch and not requests:
        requests = [task.name for task in run.planned if _is_cached_job(task) and not task.policy.is_finally]
    files = [path for request in requests for path in search.add_request(request)]
    requested = [run.planned[n] for n in search.wanted]
    named = {task.name: search.describe_items(task) for task in requested}
    if touch:
        _check_cached(requested)
    selected = [task for task in search.follow_dependencies() if not (touch and task.policy.is_finally)]
    names = {task.name for task in selected}
    selection = {
        "items": {task.name: items for task in selected if (items := search.describe_items(task))},
        "forced": sorted(task.name for task in requested if force),
        "unordered_outputs": {
            task.name: found for task in selected if (found := _get_fields(task).get("unordered_outputs"))
        },
        "companion_outputs": {
            task.name: paths
            for task in selected
            if (paths := task.spec.get("template", task.spec).get("companion_outputs"))
        },
        "digest": hashlib.sha256(dump_json(run.listings).encode()).hexdigest(),
    }
    changes = {
        "selection": selection,
        "tasks": {name: task for name, task in raw["tasks"].items() if name in names},
        "finally": [task.name for task in selected if task.policy.is_finally and task.name in raw["tasks"]],
        "publish": files and {**publish, "files": [path.replace("{{", "{{ '{{' }}") for path in dict.fromkeys(files)]},
    }
    if touch:
        texts = list_paths(publish.get("files") if publish else raw.get("publish"))
        selection["touch"] = {
            "tasks": named,
            "results_dir": results_dir,
            "published": [path for text in texts for path in ItemPath(text, run.known or {}).render({})],
            "rewritten": search.find_rewritten(),
        }
        changes |= {"publish": [], "notify": [], "on_failure": []}
    return WorkflowDefinition.parse({name: value for name, value in (raw | changes).items() if changes.get(name) != []})


def _is_cached_job(task: TaskPlan) -> bool:
    data = {*task.spec.get("data", ()), *task.spec.get("item_data", ())} if task.is_unresolved else set()
    return task.kind is TaskKind.JOB and "cache" in data


def _check_cached(tasks: Sequence[TaskPlan]) -> None:
    """Raise `InvalidRequestError` unless there are tasks, and `--touch` can apply to each of them."""
    if not tasks:
        raise InvalidRequestError("--touch has nothing to accept, because no task is cached; declare their `outputs`")
    for task in tasks:
        if not _is_cached_job(task) or task.policy.is_finally:
            raise InvalidRequestError(f"--touch cannot accept {task.name}, because it is not a cached command")


class _Wanted:
    """What is needed of a task: everything, or the items with some values, paths or keys."""

    def __init__(self) -> None:
        self.is_whole = False
        self.values = dict[str, Mapping[str, Json]]()
        self.paths = set[str]()
        self.names = set[str]()
        self.has_unknown_values = False
        """Whether one of the paths cannot be divided into the values of its item, because they have slashes."""

    def add_values(self, variables: Mapping[str, Json], names: Sequence[str]) -> None:
        values = {name: variables[name] for name in names if name in variables}
        self.values[dump_json(values)] = values
        self.is_whole |= not values


class _Search:
    def __init__(self, run: KnownRun, results_dir: str) -> None:
        self._run = run
        self._results_dir = results_dir
        self._context = run.known or {}
        self._outputs = [[ItemPath(text, self._context) for text in list_outputs(task)] for task in run.templates]
        self.wanted: defaultdict[int, _Wanted] = defaultdict(_Wanted)

    def _list_items(self, n: int) -> list[MapItem]:
        """Return items that stand for all that a task can have, with their outputs."""
        items = [MapItem("", {})] if n in self._run.incomplete or n not in self._run.items else self._run.items[n]
        return [
            item
            if item.outputs
            else item._replace(outputs=[p for o in self._outputs[n] for p in o.render(item.variables)])
            for item in items
        ]

    def add_request(self, request: str) -> list[str]:
        """Select the items that write what a user has asked for, and return the paths to publish."""
        tasks = self._run.planned
        name = normalize_path(request)
        items = [(task, item) for task in tasks for item in self._list_items(task.n)]
        if task := next((task for task in tasks if task.name == request), None):
            self.wanted[task.n].is_whole = True
            return [path for output in self._outputs[task.n] for path in output.render({})]
        for task, item in items:
            if f"{task.name}[{item.key}]" == request and UNKNOWN not in item.variables.values():
                self.wanted[task.n].add_values(item.variables, [*item.variables])
                return [*item.outputs]
        map_name, _, key = request.removesuffix("]").partition("[")
        if key and (task := next((task for task in tasks if task.name == map_name and task.is_map), None)):
            if not self._run.knows_all_items(task.n):
                self.wanted[task.n].names.add(key)
                return self._list_patterns(task.n, has_slashes="/" in key)
            names = [f"{map_name}[{item.key}]" for item in self._run.items[task.n]]
            hint = suggest_name(request, names[:5_000]) or "".join(f"; the first is {name}" for name in names[:1])
            raise InvalidRequestError(f"{map_name} has no item {key}{hint}")
        # The published path comes first, because an output that is not known yet may match anything.
        for path in filter(is_inner_path, (name.removeprefix(f"{self._results_dir}/"), name)):
            selector = ItemSelector((), [path])
            matches = [(task.n, item) for task, item in items if selector.matches({}, item.outputs)]
            if matches:
                # `*/spots/*` would also match inside figure.png, if that were a directory.
                likely = {n for n, item in matches if self._is_likely_writer(n, item, path)}
                for n in likely or {n for n, _ in matches}:
                    self.wanted[n].paths.add(path)
                return [path]
        for path in filter(is_inner_path, (name.removeprefix(f"{self._results_dir}/"), name)):
            unlisted = (task.n for task in tasks if task.is_map and not self._run.knows_all_items(task.n))
            if writers := [n for n in unlisted if any(is_selected(path, one) for one in self._list_patterns(n))]:
                for n in writers:
                    self.wanted[n].paths.add(path)
                    self.wanted[n].has_unknown_values = True
                return [path]
        known = [*(task.name for task in tasks), *(path for _, item in items for path in item.outputs)]
        similar = [one for one in known if one.partition("/")[0] == name.partition("/")[0]] or known
        hint = suggest_name(name, similar[:5_000]) or "; give the path as it is in the outputs of a task"
        raise InvalidRequestError(f"no task writes {request}{hint}")

    def _list_patterns(self, n: int, *, has_slashes: bool = True) -> list[str]:
        """Return patterns for the outputs of all items of a task, given whether their values may have slashes."""
        patterns = [path for output in self._outputs[n] for path in output.render({})]
        return [re.sub(r"[^/*]*\*(?:.*\*)?", "**/*", one, count=1) for one in patterns] if has_slashes else patterns

    def _is_likely_writer(self, n: int, item: MapItem, path: str) -> bool:
        """Return whether an output matches a pattern without being taken for a directory because of a mere `*`."""
        names = path.split("/")
        if any(output.text.endswith("/") for output in self._outputs[n]):
            return True
        depths = (output.count("/") for output in item.outputs if may_overlap(output, path))
        return any(depth >= len(names) - 1 or names[depth] != "*" for depth in depths)

    def describe_items(self, task: TaskPlan) -> Json:
        """Return the `ItemSelection` of a task so far, or None if all of it is selected."""
        wanted = self.wanted[task.n]
        if wanted.is_whole or "for_each" not in task.spec:
            return None
        return {"values": [*wanted.values.values()], "paths": sorted(wanted.paths), "names": sorted(wanted.names)}

    def find_rewritten(self) -> dict[str, list[str]]:
        """Return the `TouchSelection.rewritten`: the fixed outputs of later tasks, and those that are also inputs."""
        tasks = self._run.planned
        rewritten = defaultdict[str, list[str]](list)
        patterns = [[path for output in outputs for path in output.render({})] for outputs in self._outputs]
        for task in tasks:
            inputs = self._run.templates[task.n].spec.get("inputs", ())
            paths = [
                path
                for output in self._outputs[task.n]
                for path in output.render({})
                if "*" not in path or output.text in inputs
            ]
            needs = {*task.needs, *task.file_needs} if paths else ()
            for n in find_downstream(needs, lambda m: {*tasks[m].needs, *tasks[m].file_needs}):
                rewritten[tasks[n].name] += (
                    path for path in paths if any(may_overlap(path, own) for own in patterns[n])
                )
        return {name: paths for name, paths in rewritten.items() if paths}

    def follow_dependencies(self) -> list[TaskPlan]:
        """Select whatever the selected items need, and return the tasks to keep."""
        tasks = self._run.planned
        kept = set[int]()
        order = [*TopologicalSorter({task.n: {*task.needs, *task.file_needs} for task in tasks}).static_order()]
        for task in (tasks[n] for n in reversed(order) if n in self.wanted):
            wanted = self.wanted[task.n]
            selected = [*self._iter_selected(task)]
            if (
                selected
                or wanted.is_whole
                or wanted.values
                or wanted.names
                or wanted.has_unknown_values
                or task.n in kept
            ):
                kept.add(task.n)
                kept.update(self._add_needs(task, selected))
                self._add_needs_of_unknown_items(task)
                self._add_named(task)
        for task in (tasks[n] for n in order if tasks[n].policy.is_finally):  # A cleanup still runs, but no report.
            needs = {*task.needs, *task.spec.get("task_numbers", {}).values()}
            if not task.file_needs and all(n in kept or tasks[n].kind is TaskKind.ENV for n in needs):
                kept.add(task.n)
                self.wanted[task.n].is_whole = True
        return [tasks[n] for n in sorted(kept)]

    def _add_needs_of_unknown_items(self, task: TaskPlan) -> None:
        """Select what items with unknown values need: the same keys in a chain, and otherwise whole tasks."""
        wanted = self.wanted[task.n]
        followed = {link.n for link in list_links(_get_fields(task)) if link.is_followed and not link.inputs}
        for n in {*task.needs, *task.file_needs} if wanted.names or wanted.has_unknown_values else ():
            if n in followed and not wanted.has_unknown_values:
                self.wanted[n].names.update(wanted.names)
            else:
                self.wanted[n].is_whole = True

    def _add_named(self, task: TaskPlan) -> None:
        """Select the upstream outputs that a single job gets because its command names them, as in `cat logs/*`."""
        job = {**self._run.templates[task.n].spec, "inputs": ()}
        command = dump_json([job.get("shell"), job.get("argv")])
        named = [word.text for word in iter_mentioned_paths(job) if word.text in command and {*"*."} & {*word.text}]
        for n in (
            find_downstream(task.needs, lambda m: self._run.planned[m].needs) if "for_each" not in task.spec else ()
        ):
            self.wanted[n].paths.update(named)

    def _iter_selected(self, task: TaskPlan) -> Iterator[tuple[MapItem, dict[str, Json]]]:
        """Yield the selected items, each with the variables that are known, also from the way it was selected."""
        wanted = self.wanted[task.n]
        selector = ItemSelector([*wanted.values.values()], wanted.paths)
        for item in self._list_items(task.n):
            known = {name: value for name, value in item.variables.items() if value != UNKNOWN}
            if wanted.is_whole:
                yield item, known
                continue
            keys = _get_fields(task).get("keys", ())
            for values in selector.iter_values(item.variables):
                yield item, {name: values[name] for name in keys if name in values} | known
            for output in self._outputs[task.n] if selector.matches(None, item.outputs) else ():
                for path in (
                    path for path in wanted.paths if any(may_overlap(path, one) for one in output.render(known))
                ):
                    yield item, _bind_variables(output, known, path) | known

    def _add_needs(self, task: TaskPlan, selected: Sequence[tuple[MapItem, Mapping[str, Json]]]) -> list[int]:
        """Select what some items of a task need. Return the tasks that it needs even without any of their items."""
        fields = _get_fields(task)
        template = self._run.templates[task.n].spec
        links = {link.n: link for link in list_links(fields)}
        source = fields.get("source", {})
        listed = [*source.get("files", ()), *filter(None, [to_star_pattern(source.get("pattern", ""))])]
        inputs = [ItemPath(text, self._context) for text in (*template.get("inputs", ()), *listed)]
        keys = [name for name in fields.get("keys", ()) if name != "item"]
        sourced = {text for link in links.values() for text in link.sources}
        for name, origin in (one for item, _ in selected for path in inputs for one in iter_input_paths(item, path)):
            if origin and "*" not in name and (writer := self._run.find_unordered_writer(task.n, name)):
                raise InvalidRequestError(
                    f"{origin}: {name} is an output of '{writer}'; add that to the needs of {task.name}"
                )
        for n in {*task.needs, *task.file_needs}:
            wanted = self.wanted[n]
            link = links.get(n)
            is_declared = n in task.needs and n not in task.inferred_needs and task.conditions.get(n) != ON_EACH
            is_followed = link is not None and link.is_followed
            is_unknown = any(is_late(path.text) for path in inputs) or (
                task.kind is not TaskKind.JOB and not is_followed
            )
            wanted.is_whole |= is_declared or is_unknown
            for item, known in selected:
                if is_followed:
                    wanted.add_values(known, _get_fields(self._run.planned[n]).get("keys") or [*known])
                for path in inputs:
                    if known.keys() >= {*path.names}:
                        wanted.paths.update(path.render(known))
                    elif link is not None and path.text in link.sources:
                        wanted.add_values(known, [*keys, *path.names])
                    elif link is not None and path.text in link.inputs and path.text not in sourced:
                        names = [file.path for file in item.files.get(path.text, ())] or ["*"]
                        wanted.paths.update(names)
                        wanted.is_whole |= "*" in "".join(names)  # An unknown value may have slashes.
                    elif path.text not in sourced:
                        wanted.paths.update(path.render(known))
            wanted.paths.update(name for path in inputs if path.text in listed for name in path.render({}))
        return [n for n, link in links.items() if link.is_followed or link.sources]


def _get_fields(task: TaskPlan) -> Mapping[str, Json]:
    return get_item_fields(task.spec) if task.is_unresolved else {}


def _bind_variables(output: ItemPath, known: Mapping[str, Json], path: str) -> dict[str, str]:
    """Return the values that the unknown variables of an output must have for it to be a path, if that is certain."""
    pieces = compile_template(output.text).pieces
    wildcards = [f"{{{piece.name}}}" for piece in pieces if isinstance(piece, nodes.Name) and piece.name not in known]
    [pattern, *_] = *output.render(known), ""
    is_ambiguous = any(name.count("*") > 1 for name in pattern.split("/"))
    if path.count("/") == pattern.count("/") and not is_recursive(path):  # A `*` in the request says nothing.
        pairs = zip(pattern.split("/"), path.split("/"), strict=True)
        path = "/".join(own if "*" in requested else requested for own, requested in pairs)
    values = None if is_ambiguous else bind_wildcards(pattern, wildcards, path)
    return {name: value for name, value in (values or {}).items() if "*" not in value}
