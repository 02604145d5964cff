"""Translates a DAG file to a workflow definition, with an import status for each line.

DAGMan priorities are arbitrary integers, whereas Warrener priorities range from 0 to 9. The translation preserves their
order.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import partial
from pathlib import PurePosixPath

from warrener.core.errors import InvalidWorkflowError
from warrener.core.ids import sanitize_name
from warrener.core.json_utils import Json
from warrener.core.validation_messages import format_name
from warrener.fs.confined_reader import ConfinedFileReader, MissingFileError, SourceLocation, UnreadableFileError
from warrener.scheduling.ordering import DEFAULT_PRIORITY
from warrener.workflows.spec.workflow import MAX_SUB_WORKFLOWS
from warrener_plugins.importers.base import (
    NOOP_JOB,
    ImportReport,
    ImportResult,
    LineImportStatus,
    build_failing_job,
    build_task_names,
    format_counts,
    make_unique_name,
)
from warrener_plugins.importers.dagman.flattening import (
    FlattenedDag,
    FlattenedDagNode,
    apply_rescue,
    build_graph,
    qualify_category,
)
from warrener_plugins.importers.dagman.models import (
    DagAbortRule,
    DagNodeScript,
    DagNodeType,
    DagRetryRule,
    DescriptionBlock,
    ParsedDagFile,
    enumerate_lines,
    join_path,
)
from warrener_plugins.importers.dagman.node_shell_scripts import (
    DAG_DIR_ENV,
    FINAL_ENV,
    DagNodeJobBuilder,
    build_script,
    build_sub_workflow_task,
    report_sub_dag_limits,
    to_shell_exit_code,
    wrap_with_scripts,
)
from warrener_plugins.importers.dagman.parser import DagParser
from warrener_plugins.importers.dagman.submit_description import CondorSubmitDescription, parse_submit_description

PRIORITY_LEVELS = 10


def map_priorities(priorities: Iterable[int]) -> dict[int, int]:
    """Map DAGMan priorities to Warrener priority levels.

    Priorities share a level only if there are more than ten distinct values. DAGMan's default priority 0 maps to
    Warrener's default if there are enough levels on both sides.
    """
    ranked = sorted({*priorities})
    if len(ranked) > PRIORITY_LEVELS:
        return {priority: n * PRIORITY_LEVELS // len(ranked) for n, priority in enumerate(ranked)}
    negative_count = sum(priority < 0 for priority in ranked)
    default = DEFAULT_PRIORITY if 0 in ranked else DEFAULT_PRIORITY + 1
    first = max(0, min(default - negative_count, PRIORITY_LEVELS - len(ranked)))
    return {priority: first + n for n, priority in enumerate(ranked)}


MAX_RETRIES = 100
_OUTPUT_COST = 10
"""The cost of one character of a task, which is also validated and written as YAML."""
_SCRIPT_HOOKS = {"PRE": "before", "POST": "after"}
_DEFAULT_RETRY_CAUSES = ("exit", "error", "timeout", "stage", "env")


@dataclass
class DagTranslator:
    """Translates a DAGMan DAG and its sub-DAGs to Warrener workflow definitions."""

    directory: ConfinedFileReader
    report: ImportReport
    workflows: dict[str, Json] = field(default_factory=dict)
    """The definitions of the sub-DAGs and of the wrappers for sub-DAG nodes with scripts, by name."""
    _names: dict[int, str] = field(default_factory=dict)
    """The workflow name of each translated sub-DAG, keyed by the `id()` of its `ParsedDagFile`."""
    _lines: dict[tuple[str, int], DescriptionBlock | None] = field(default_factory=dict)
    _descriptions: dict[tuple[str, int], CondorSubmitDescription] = field(default_factory=dict)

    def translate(self, graph: FlattenedDag) -> dict[str, Json]:
        """Return the workflow definition for a graph, without the workflow name."""
        definition = self._add_directory_param(_DagTaskBuilder(self, graph).build_definition())
        return {"directory": str(self.directory.path), **definition}

    def translate_sub_dag(self, dag: ParsedDagFile) -> str:
        """Translate a sub-DAG to a sub-workflow unless that is already done, and return the sub-workflow's name."""
        if id(dag) not in self._names:
            definition = _DagTaskBuilder(self, build_graph(dag, self.report)).build_definition()
            for task in definition["tasks"].values():
                if task.get("group") not in definition.get("groups", {}):
                    # Categories are local to the sub-DAG, even if the outer DAG limits one with the same name.
                    task.pop("group", None)
            self._names[id(dag)] = self.add_workflow(PurePosixPath(dag.file).stem, definition)
        return self._names[id(dag)]

    def add_workflow(self, preferred_name: str, definition: dict[str, Json]) -> str:
        """Add a definition to `workflows` and return its name. Raise `InvalidWorkflowError` if there are too many."""
        if len(self.workflows) >= MAX_SUB_WORKFLOWS:
            message = f"the sub-DAGs and their nodes with scripts require more than {MAX_SUB_WORKFLOWS} sub-workflows"
            raise InvalidWorkflowError([f"{message}; include some of them with SPLICE instead"])
        name = make_unique_name(sanitize_name(preferred_name, "dag"), self.workflows)
        self.workflows[name] = self._add_directory_param(definition)
        return name

    def _add_directory_param(self, definition: dict[str, Json]) -> dict[str, Json]:
        directory = {"type": "string", "default": str(self.directory.path), "description": "The directory of the DAG"}
        params = {"source_dir": directory, **definition.pop("params", {})}
        return {"params": params, "defaults": {"workdir": "project"}, **definition}

    def get_description(self, graph_node: FlattenedDagNode) -> CondorSubmitDescription | None:
        """Return the submit description of a node, or None if it has none.

        Each description is parsed only once, unless it contains conditionals.
        """
        node = graph_node.node
        block = node.block or graph_node.dag.descriptions.get(node.source)
        key = (join_path(node.directory, node.source), id(block))
        cached = self._descriptions.get(key)
        if cached and not cached.has_conditionals:
            return cached
        if key not in self._lines:
            self._lines[key] = block if block is not None else self._read_description_file(key[0], node.line)
        lines = self._lines[key]
        if lines is None:
            return None
        self.report.budget.charge(sum(len(text) for _, text in lines), steps=len(lines))
        lookup = partial(graph_node.get_initial_macro, self.report.budget)
        found = self._descriptions[key] = parse_submit_description(lines, lookup, self.report)
        if not found.has_conditionals:
            del self._lines[key]
        return found

    def _read_description_file(self, file: str, referrer: SourceLocation) -> DescriptionBlock | None:
        try:
            return tuple(
                enumerate_lines(self.report.budget.read(self.directory, file), self.directory.get_location(file).file)
            )
        except MissingFileError:
            return None
        except UnreadableFileError as error:
            self.report.add_problem(referrer, str(error))
            return None


class _DagTaskBuilder:
    """Builds a Warrener task for each node of one flattened DAGMan DAG."""

    def __init__(self, translator: DagTranslator, graph: FlattenedDag) -> None:
        self._translator, self._graph = translator, graph
        self._report = translator.report
        self._names = build_task_names(node.name for node in graph.nodes)
        self._has_work = any(node.node.node_type is not DagNodeType.FINAL for node in graph.nodes)
        """False if the FINAL node is the only node. It then becomes a normal task, as `finally` needs another task."""
        self._unsupported_nodes: set[str] = set()
        """The names of the nodes whose jobs could not be translated."""
        self._levels = map_priorities(self._collect_priorities())
        self._groups = build_task_names(
            dict.fromkeys(category[1] for node in graph.nodes if (category := _get_category(node, self._report)))
        )

    def build_definition(self) -> dict[str, Json]:
        tasks = {}
        for node in self._graph.nodes:
            task = tasks[self._names[node.name]] = self._build_task(node)
            self._report.budget.charge(_OUTPUT_COST * len(repr(task)))
        definition: dict[str, Json] = {}
        if limits := self._build_groups():
            definition["groups"] = limits
        final = next((node for node in self._graph.nodes if node.node.node_type is DagNodeType.FINAL), None)
        if final and self._has_work:
            definition["finally"] = [self._names[final.name]]
        return {**definition, "tasks": tasks}

    # ── Individual tasks ────────────────────────────────────────────────────────────────────────────────────────

    def _build_task(self, graph_node: FlattenedDagNode) -> dict[str, Json]:
        name, node = self._names[graph_node.name], graph_node.node
        task: dict[str, Json] = {} if name == graph_node.name else {"description": graph_node.name}
        if graph_node.done:
            return {**task, **NOOP_JOB}
        if graph_node.needs:
            task["needs"] = self._build_needs(graph_node)
        if node.node_type is DagNodeType.JOIN:
            return {**task, **NOOP_JOB}
        self._add_policy(graph_node, task)
        if node.node_type is DagNodeType.FINAL and self._has_work:
            task["sets_result"] = True
        return task | (
            self._build_sub_dag(graph_node, graph_node.sub_dag, task.get("retries", 0))
            if graph_node.sub_dag
            else self._build_job(graph_node)
        )

    def _build_needs(self, graph_node: FlattenedDagNode) -> list[Json]:
        needs: list[Json] = []
        for number, weak in graph_node.needs.items():
            parent = self._names[self._graph.nodes[number].name]
            if weak:
                reason = "if the parent could not run, the child does not run either"
                self._report.set_status(weak, LineImportStatus.PARTIAL, reason)
            needs.append({"task": parent, "on": "done"} if weak else parent)
        return needs

    def _add_policy(self, graph_node: FlattenedDagNode, task: dict[str, Json]) -> None:
        """Add the task's priority, group and retries, and the exit code that aborts the run."""
        level = self._levels.get(_get_priority(graph_node)[1], DEFAULT_PRIORITY)
        if level != DEFAULT_PRIORITY:
            task["priority"] = level
        category = _get_category(graph_node, self._report)
        if category:
            task["group"] = self._groups[category[1]]
        if retries := graph_node.get_retries():
            self._add_retry(*retries, graph_node, task)
        if not graph_node.sub_dag and (abort := graph_node.dag.get_option(graph_node.node, "ABORT", DagAbortRule)):
            line, (code, returns) = abort
            succeeds = (code if returns is None else returns) == 0
            if returns is not None and returns > 1:
                self._report.set_status(
                    line, LineImportStatus.PARTIAL, f"the run fails, but the return code {returns} is not reported"
                )
            task["abort_on"] = {"exit": to_shell_exit_code(code), "as": "succeeded" if succeeds else "failed"}

    def _add_retry(
        self, line: SourceLocation, retries: DagRetryRule, graph_node: FlattenedDagNode, task: dict[str, Json]
    ) -> None:
        """Translate a node's RETRY command to the task's `retries` field.

        As in DAGMan, a failure of the node's PRE or POST script also causes a retry.
        """
        count = min(retries.times, MAX_RETRIES)
        if count < retries.times:
            self._report.set_status(line, LineImportStatus.PARTIAL, f"retries are limited to {MAX_RETRIES}")
        if not count:
            return
        retry: dict[str, Json] = {"count": count}
        scripts = {
            "before": graph_node.dag.get_option(graph_node.node, "PRE", DagNodeScript),
            "after": graph_node.dag.get_option(graph_node.node, "POST", DagNodeScript),
        }
        for hook, script in scripts.items():
            if script and not graph_node.sub_dag:
                retry["on"] = [*retry.get("on", _DEFAULT_RETRY_CAUSES), hook]
        if retries.unless_exit and not graph_node.sub_dag:
            retry["not_on"] = [f"exit:{to_shell_exit_code(retries.unless_exit)}"]
        task["retries"] = count if len(retry) == 1 else retry

    def _build_scripts(self, graph_node: FlattenedDagNode) -> dict[str, Json]:
        """Return the scripts of a node as the `before` and `after` fields of a job."""
        parts: dict[str, Json] = {}
        skip = graph_node.dag.get_option(graph_node.node, "PRE_SKIP", int)
        for key, hook in _SCRIPT_HOOKS.items():
            option = graph_node.dag.get_option(graph_node.node, key, DagNodeScript)
            if not option:
                continue
            line, script = option
            parts[hook] = {"shell": build_script(script, graph_node, line, self._report)}
            if hook == "after" and graph_node.name in self._unsupported_nodes:
                self._report.set_status(
                    line,
                    LineImportStatus.PARTIAL,
                    "the POST script cannot set the result: a task whose job was not imported must fail",
                )
            elif hook == "after":
                parts[hook]["sets_result"] = True
            elif skip:
                parts[hook]["skip_exit"] = skip[1]
        if hold := graph_node.dag.get_option(graph_node.node, "HOLD", DagNodeScript):
            self._report.set_status(hold[0], LineImportStatus.UNSUPPORTED, "jobs are never put on hold")
        if skip and "before" not in parts:
            self._report.set_status(skip[0], LineImportStatus.IGNORED, "the node has no PRE script")
        return parts

    def _build_sub_dag(self, graph_node: FlattenedDagNode, dag: ParsedDagFile, retries: int) -> dict[str, Json]:
        """Return the task fields for a node that runs a sub-DAG, including its scripts."""
        report_sub_dag_limits(graph_node, self._report)
        name = self._translator.translate_sub_dag(dag)
        if parts := self._build_scripts(graph_node):
            name = self._translator.add_workflow(f"node {graph_node.name}", wrap_with_scripts(name, parts))
            task = build_sub_workflow_task(name)
            task["params"]["attempt"] = "{{ attempt }}"
            return task | {"retries": {"count": retries, "child": "fresh"}}
        return build_sub_workflow_task(name)

    def _build_job(self, graph_node: FlattenedDagNode) -> dict[str, Json]:
        """Return the task fields for a node that runs a job, including its scripts."""
        job = self._build_command(graph_node)
        if parts := self._build_scripts(graph_node):
            job |= {"env": DAG_DIR_ENV | job.get("env", {}), **parts}
        if graph_node.node.node_type is DagNodeType.FINAL and "env" in job:
            job["env"] |= FINAL_ENV if self._has_work else dict.fromkeys(FINAL_ENV, "0")
        return job

    def _build_command(self, graph_node: FlattenedDagNode) -> dict[str, Json]:
        """Return the job of a node without its scripts."""
        node = graph_node.node
        if node.noop:
            return dict(NOOP_JOB)
        description = self._translator.get_description(graph_node) if node.node_type is not DagNodeType.SUBDAG else None
        if description is None:
            hint = (
                "; if a PRE script creates it, import the DAG after the script has run"
                if node.node_type is DagNodeType.SUBDAG
                else ""
            )
            reason = f"there is no file '{format_name(join_path(node.directory, node.source))}'{hint}"
            return self._mark_unsupported(graph_node, node.line, reason)
        builder = DagNodeJobBuilder(graph_node, description, self._report)
        if unsupported := builder.find_unsupported_universe():
            return self._mark_unsupported(graph_node, *unsupported)
        return builder.build()

    def _mark_unsupported(self, graph_node: FlattenedDagNode, line: SourceLocation, reason: str) -> dict[str, Json]:
        """Report that a node's job is unsupported, and return a failing job to replace it."""
        self._report.set_status(line, LineImportStatus.UNSUPPORTED, reason)
        self._unsupported_nodes.add(graph_node.name)
        return build_failing_job(f"{graph_node.name}: {reason}")

    # ── Graph-wide settings ─────────────────────────────────────────────────────────────────────────────────────

    def _collect_priorities(self) -> set[int]:
        """Return the distinct node priorities, and report if there are more of them than priority levels."""
        entries = [(node, *_get_priority(node)) for node in self._graph.nodes]
        found = {priority for *_, priority in entries}
        if len(found) > PRIORITY_LEVELS:
            for _, line, _ in entries:
                if line:
                    reason = f"{len(found)} priorities are mapped to {PRIORITY_LEVELS} levels in the same order"
                    self._report.set_status(line, LineImportStatus.PARTIAL, reason)
        return found if any(line for _, line, _ in entries) else set()

    def _build_groups(self) -> dict[str, Json]:
        """Return the `groups` section, which holds the limits of the categories that are in use."""
        limits: dict[str, Json] = {}
        for category, (line, maximum) in self._graph.limits.items():
            if category not in self._groups:
                self._report.set_status(line, LineImportStatus.IGNORED, "no node has this category")
            elif maximum == 0:
                self._report.set_status(
                    line,
                    LineImportStatus.UNSUPPORTED,
                    "a limit of 0 would prevent the nodes in this category from running",
                )
            else:
                limits[self._groups[category]] = {"max": maximum}
        return limits


def _get_priority(graph_node: FlattenedDagNode) -> tuple[SourceLocation | None, int]:
    return graph_node.dag.get_option(graph_node.node, "PRIORITY", int) or (None, 0)


def _get_category(graph_node: FlattenedDagNode, report: ImportReport) -> tuple[SourceLocation, str] | None:
    option = graph_node.dag.get_option(graph_node.node, "CATEGORY", str)
    report.budget.charge(len(option[1]) if option else 0)
    return (option[0], qualify_category(graph_node.scope, option[1])) if option else None


@dataclass(frozen=True, slots=True, kw_only=True)
class DagImportResult(ImportResult):
    """The result of importing a DAG, including its flattened graph."""

    graph: FlattenedDag

    def format_counts(self) -> str:
        counts = dict(self.counts)
        done = counts.pop("done")
        return format_counts(counts) + (f", {done} done" if done else "")


def import_dag(
    file: str, directory: ConfinedFileReader, *, name: str | None = None, rescue: str | None = None
) -> DagImportResult:
    """Translate a DAG file to a workflow definition.

    Args:
        file: The path of the DAG file, relative to `directory`.
        directory: The directory that contains all files of the DAG.
        name: The workflow name. By default it is derived from the file name.
        rescue: The path of a rescue file for the DAG, relative to `directory`.

    Raises:
        InvalidWorkflowError: If the DAG or a referenced file is invalid. The error lists all problems.
    """
    report = ImportReport()
    dag = DagParser(directory, report).parse(file, directory.get_location(file))
    if dag is None:
        raise InvalidWorkflowError([f"there is no file '{format_name(file)}' in {directory.path}"])
    graph = build_graph(dag, report)
    if rescue:
        try:
            apply_rescue(graph, directory.read(rescue), directory.get_location(rescue).file, report)
        except UnreadableFileError as error:
            report.add_problem(directory.get_location(rescue), str(error))
    translator = DagTranslator(directory, report)
    tasks = translator.translate(graph)
    report.raise_for_problems()
    definition: dict[str, Json] = {"workflow": name or sanitize_name(PurePosixPath(file).stem, "dag")}
    if translator.workflows:
        definition["workflows"] = translator.workflows
    return DagImportResult(definition=definition | tasks, report=report, counts=_count_elements(graph), graph=graph)


def _count_elements(graph: FlattenedDag) -> dict[str, int]:
    """Count the nodes, the finished nodes, the edges and the retries."""
    nodes = [node for node in graph.nodes if node.node.node_type is not DagNodeType.JOIN]
    return {
        "nodes": len(nodes),
        "done": sum(node.done for node in nodes),
        "edges": sum(len(node.needs) for node in graph.nodes),
        "retries": sum(retries[1].times for node in nodes if (retries := node.get_retries())),
    }
