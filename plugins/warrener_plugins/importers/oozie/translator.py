"""Translates the nodes of an Oozie workflow to tasks.

An action becomes a task, and a decision becomes a switch. Forks and joins become dependencies between other tasks. A
kill node becomes a task that prints its message, fails and aborts the run. An end node becomes a task only if it is
reached from inside a fork, where other tasks may still be running.

The `should-end` time of an action's or a workflow's SLA becomes a deadline. The attributes `retry-max`,
`retry-interval` (in minutes) and `retry-policy` become the task's `retry` section.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from warrener.core.durations import MAX_DURATION
from warrener.core.errors import InvalidWorkflowError
from warrener.core.json_utils import Json
from warrener.core.validation_messages import format_name
from warrener_plugins.importers.base import (
    NOOP_JOB,
    ImportReport,
    LineImportStatus,
    build_failing_job,
    build_task_names,
)
from warrener_plugins.importers.oozie.actions import (
    OozieActionJobBuilder,
    OozieActionReader,
    UnsupportedActionError,
    captures_output,
)
from warrener_plugins.importers.oozie.control_flow import (
    OUTCOME_ERROR,
    OUTCOME_OK,
    OozieDependencyResolver,
    OozieFlowGraph,
    OozieNode,
    OozieNodeDependencies,
    OozieNodeType,
)
from warrener_plugins.importers.oozie.expressions import (
    OozieExpressionNameResolver,
    UntranslatableError,
    build_failing_expression,
    strip_expressions,
    translate_condition,
    translate_template,
)
from warrener_plugins.importers.oozie.properties import OozieParameterCollector
from warrener_plugins.importers.oozie.xml_parser import XmlElement

_MINUTES_PER_UNIT = {None: 1, "MINUTES": 1, "HOURS": 60, "DAYS": 24 * 60}
_MAX_DEADLINE_MINUTES = 365 * _MINUTES_PER_UNIT["DAYS"]
_PRODUCT_PATTERN = re.compile(r"\$\{\s*([\w.-]{1,200})(?:\s*\*\s*(MINUTES|HOURS|DAYS))?\s*\}")
_NUMBER_PATTERN = re.compile(r"[0-9]{1,9}")


def translate_sla(
    parent: XmlElement, parameters: OozieParameterCollector, report: ImportReport, since: str = "the start of the run"
) -> dict[str, Json]:
    """Return the `deadline` field for an element's `<sla:info>`, or an empty dictionary if there is none."""
    info = parent.find("info")
    if info is None:
        return {}
    report.add_line(info.line, str(info))
    end = info.find("should-end")
    minutes = None if end is None else _parse_minutes(end.text, parameters)
    if minutes is None or minutes > _MAX_DEADLINE_MINUTES:
        message = "<should-end> must be a constant number of minutes of at most one year; set deadline in the workflow"
        report.set_status(info.line, LineImportStatus.IGNORED, message)
        return {}
    report.set_status(
        info.line, LineImportStatus.PARTIAL, f"only <should-end> is imported, as a deadline that counts from {since}"
    )
    return {"deadline": f"{minutes}m"}


def _parse_minutes(text: str, parameters: OozieParameterCollector) -> int | None:
    """Parse a number of minutes such as `30`, `${limit}` or `${2 * HOURS}`. Return None for anything else."""
    number, unit = text, None
    if product := _PRODUCT_PATTERN.fullmatch(text):
        number, unit = parameters.expand(f"${{{product[1]}}}") or product[1], product[2]
    return int(number) * _MINUTES_PER_UNIT[unit] if _NUMBER_PATTERN.fullmatch(number) else None


MAX_RETRIES = 100
_DEFAULT_RETRY_MINUTES = 10
_MAX_RETRY_MINUTES = int(MAX_DURATION.total_seconds() // 60)


def translate_retry(action: XmlElement, report: ImportReport) -> dict[str, Json]:
    """Return the `retry` section for an action, or an empty dictionary if the action has no retries."""
    count = _parse_int_attribute(action, "retry-max", 0, report)
    minutes = _parse_int_attribute(action, "retry-interval", _DEFAULT_RETRY_MINUTES, report)
    if count > MAX_RETRIES:
        report.set_status(action.line, LineImportStatus.PARTIAL, f"retries are limited to {MAX_RETRIES}")
    if not count:
        return {}
    count = min(count, MAX_RETRIES)
    is_exponential = action.attributes.get("retry-policy", "").strip().lower() == "exponential"
    max_minutes = min(minutes * 2 ** (count - 1) if is_exponential else minutes, _MAX_RETRY_MINUTES)
    retry: dict[str, Json] = {
        "count": count,
        "delay": f"{min(minutes, _MAX_RETRY_MINUTES)}m",
        "backoff": 2 if is_exponential else 1,
    }
    # the default maximum delay is one hour
    return {**retry, "max_delay": f"{max_minutes}m"} if max_minutes > 60 else retry  # noqa: PLR2004


def _parse_int_attribute(action: XmlElement, name: str, default: int, report: ImportReport) -> int:
    text = action.attributes.get(name, "").strip()
    if not text:
        return default
    if text.isascii() and text.isdecimal():
        return int(text[:9])
    report.set_status(action.line, LineImportStatus.UNSUPPORTED, f"{name} is not a number, so {default} is used")
    return default


MAX_JOBS_BYTES = 8 * 1024 * 1024
"""The maximum total size of a workflow's jobs. The `<global>` properties are repeated in every job."""

_JOIN_TASK_DESCRIPTION = "Joins several branches and does no work"
_TERMINAL_PRIORITY = 9
"""The priority of the tasks that end a run."""
END_TASK: dict[str, Json] = {
    "job": NOOP_JOB,
    "abort_on": {"exit": 0, "as": "succeeded"},
    "priority": _TERMINAL_PRIORITY,
}


class OozieTranslationContext(NamedTuple):
    """The properties, directory and other settings of an Oozie workflow that are needed to translate its nodes."""

    parameters: OozieParameterCollector
    directory: str
    """The workflow's directory, relative to the import directory."""
    global_properties: Mapping[str, str]
    """The properties that `<global>` sets for all actions, as templates."""
    referenced_actions: frozenset[str]
    """The actions whose output the workflow's expressions may refer to."""
    suspended: frozenset[str]
    """The nodes before which Oozie suspends the workflow for manual approval. `*` means all nodes."""


@dataclass(frozen=True, slots=True)
class OozieSubWorkflowAction:
    """The body of a sub-workflow action, and the resolver for the names in its expressions."""

    body: XmlElement
    resolver: OozieExpressionNameResolver


class OozieFlowTranslator:
    """Translates the nodes of one Oozie workflow to Warrener tasks.

    The `sub_workflow` callback returns the task fields for a sub-workflow action.
    """

    def __init__(
        self, flow: OozieFlowGraph, context: OozieTranslationContext, report: ImportReport,
        sub_workflow: Callable[[OozieSubWorkflowAction], dict[str, Json]],
    ) -> None:  # fmt: skip
        self._flow, self._context, self._report, self._sub_workflow = flow, context, report, sub_workflow
        self._dependencies = OozieDependencyResolver(flow)
        self._numbers = {node.name: n for n, node in enumerate(flow.nodes)}
        self._names = build_task_names(
            [*self._numbers, *(name for name in self._dependencies.join_tasks if name not in self._numbers)]
        )
        self._failure_handlers, self._allowed_failures = self._classify_failures()
        self._referenced_actions: set[str] = set()
        """The actions whose output the current node refers to."""
        self._bytes_left = MAX_JOBS_BYTES

    def build_tasks(self) -> dict[str, Json]:
        """Return the tasks in document order."""
        reached = {*self._flow.topological_order}
        tasks: dict[str, Json] = {}
        for n, node in enumerate(self._flow.nodes):
            dependencies = self._dependencies[n] if n in reached else None
            if dependencies is None and node.node_type is not OozieNodeType.END:
                self._report.set_status(
                    node.line, LineImportStatus.IGNORED, "the node is unreachable, so Oozie never runs it"
                )
            elif dependencies is not None and node.node_type in _NODE_TRANSLATORS:
                self._referenced_actions = set()
                task = _NODE_TRANSLATORS[node.node_type](self, n)
                if {node.name, "*"} & self._context.suspended:
                    task = {"approve": True, **task}
                tasks[self._names[node.name]] = (
                    self._build_needs(node.name, self._adjust_dependencies(node, dependencies)) | task
                )
            elif node.name and node.name in self._context.suspended:
                message = (
                    f"this {node.node_type} does not become a task, so it cannot wait for approval; "
                    "suspend on an action or a decision"
                )
                self._report.set_status(node.line, LineImportStatus.UNSUPPORTED, message)
        for name, dependencies in self._dependencies.join_tasks.items():
            tasks[self._names[name]] = {
                **self._build_needs(name, dependencies),
                "description": _JOIN_TASK_DESCRIPTION,
                "job": dict(NOOP_JOB),
            }
        return tasks or {"end": {"job": dict(NOOP_JOB)}}

    # ── Dependencies ────────────────────────────────────────────────────────────────────────────────────────────

    def _adjust_dependencies(self, node: OozieNode, dependencies: OozieNodeDependencies) -> OozieNodeDependencies:
        """Return a node's dependencies, with alternatives moved to a no-op task if the node reads action outputs.

        Reading an output adds a required dependency, and one task cannot combine required dependencies with
        alternatives of which any one is sufficient.
        """
        if not self._referenced_actions or not dependencies.is_any:
            return dependencies
        join_task = OozieNodeDependencies(f"{node.name}+any", dependencies.needs, is_any=True)
        self._names.setdefault(join_task.name, self._make_unique_name(join_task.name))
        return self._dependencies.add_join_task(join_task)

    def _make_unique_name(self, name: str) -> str:
        return build_task_names([*self._names.values(), name])[name]

    def _build_needs(self, name: str, dependencies: OozieNodeDependencies) -> dict[str, Json]:
        """Return a task's dependency fields. If the task was renamed, its description holds the Oozie name."""
        task: dict[str, Json] = {} if self._names[name] == name else {"description": name}
        if dependencies.needs:
            needs = sorted(dependencies.needs.items(), key=lambda need: self._numbers.get(need[0], len(self._numbers)))
            task["needs"] = [self._build_need(upstream, outcomes) for upstream, outcomes in needs]
        return {**task, "join": "any"} if dependencies.is_any else task

    def _build_need(self, name: str, outcomes: frozenset[str]) -> Json:
        task = self._names[name]
        n = self._numbers.get(name)
        if n is not None and self._flow.nodes[n].node_type is OozieNodeType.DECISION:
            cases = sorted(self._names[outcome] for outcome in outcomes)
            return {"task": task, "case": cases[0] if len(cases) == 1 else cases}
        if outcomes == {OUTCOME_OK}:
            return task
        return {"task": task, "on": OUTCOME_ERROR if outcomes == {OUTCOME_ERROR} else "done"}

    def _classify_failures(self) -> tuple[set[int], set[int]]:
        """Return the numbers of the actions that get `handles_failure`, and of those that get `allow_failure`.

        In Oozie, a failed action does not fail the run if its `error` transition can still lead to an end node. If it
        leads to a kill node instead, the kill task fails the run.
        """
        flow, recovering, allowed = self._flow, set[int](), set[int]()
        for n in flow.topological_order:
            for edge in flow.outgoing[n]:
                if edge.transition.outcome == OUTCOME_ERROR and edge.target in flow.nodes_reaching_end:
                    if self._is_failure_handler(edge.target, flow.nodes[n].name):
                        recovering.add(edge.target)
                    else:
                        allowed.add(n)
        return recovering, allowed

    def _is_failure_handler(self, handler: int, name: str) -> bool:
        """Return whether node `handler` handles a failure of action `name`, and fails the run if it fails itself."""
        dependencies = self._dependencies[handler]
        follows = dependencies is not None and OUTCOME_ERROR in dependencies.needs.get(name, ())
        fails = [
            self._flow.nodes[edge.target].node_type
            for edge in self._flow.outgoing[handler]
            if edge.transition.outcome == OUTCOME_ERROR
        ]
        return follows and fails == [OozieNodeType.KILL]

    # ── Individual nodes ────────────────────────────────────────────────────────────────────────────────────────

    def _build_resolver(self, n: int) -> OozieExpressionNameResolver:
        """Return the callbacks that translate the properties and action outputs in the expressions of node `n`."""

        def output(action: str, key: str) -> str:
            number, dependencies = self._numbers.get(action), self._dependencies[n]
            body = _get_action_body(self._flow.nodes[number].element) if number is not None else None
            if body is None or not captures_output(body):
                raise UntranslatableError(f"'{format_name(action)}' has no captured output")
            if dependencies is None or not dependencies.guaranteed_mask >> (number or 0) & 1:
                raise UntranslatableError(
                    f"'{format_name(action)}' is not guaranteed to have succeeded before this node"
                )
            self._referenced_actions.add(action)
            return f"(tasks['{self._names[action]}'].output[{key!r}] | default(''))"

        return OozieExpressionNameResolver(lambda name: f"params.{self._context.parameters.register(name)}", output)

    def _translate_action(self, n: int) -> dict[str, Json]:
        node = self._flow.nodes[n]
        task: dict[str, Json] = {}
        if n in self._failure_handlers:
            task["handles_failure"] = True
        if n in self._allowed_failures:
            task["allow_failure"] = True
        task |= translate_sla(node.element, self._context.parameters, self._report)
        if retry := translate_retry(node.element, self._report):
            task["retry"] = retry
        if "cred" in node.element.attributes:
            self._report.set_status(node.line, LineImportStatus.UNSUPPORTED, "credentials are not imported")
        body = self._translate_action_body(n, node)
        self._bytes_left -= sum(map(len, body.get("job", {}).get("argv", ())))
        if self._bytes_left < 0:
            raise InvalidWorkflowError([f"{node.line}: the jobs exceed {MAX_JOBS_BYTES // 1024**2} MiB in total"])
        return task | body

    def _translate_action_body(self, n: int, node: OozieNode) -> dict[str, Json]:
        body = _get_action_body(node.element)
        if body is None:
            self._report.add_problem(node.line, "this action has no type element, such as <shell>")
            return {"job": dict(NOOP_JOB)}
        for child in (body, *body.children):
            self._report.add_line(child.line, str(child))
        names = self._build_resolver(n)
        try:
            if body.name == "sub-workflow":
                return self._sub_workflow(OozieSubWorkflowAction(body, names))
            builder = OozieActionJobBuilder(
                OozieActionReader(body, names, self._context.global_properties), self._report, self._context.directory
            )
            return {"job": builder.build(is_output_used=node.name in self._context.referenced_actions)}
        except (UnsupportedActionError, UntranslatableError) as error:
            self._referenced_actions = set()
            self._report.set_status(body.line, LineImportStatus.UNSUPPORTED, str(error))
            return {"job": build_failing_job(f"{node.name}: {error}")}

    def _translate_decision(self, n: int) -> dict[str, Json]:
        node = self._flow.nodes[n]
        names = self._build_resolver(n)
        switch: dict[str, Json] = {"cases": {}}
        for number, transition in enumerate(node.transitions, 1):
            if transition.condition is None:
                switch["default"] = self._names[transition.to]
                continue
            try:
                condition = translate_condition(transition.condition, names)
            except UntranslatableError as error:
                self._report.set_status(
                    transition.line, LineImportStatus.UNSUPPORTED, f"{error}; the switch fails if it reaches this case"
                )
                condition = build_failing_expression(str(error))
            # Case keys must be unique. The first duplicate wins, but the other case must still exist.
            if condition in switch["cases"]:
                condition = f"{condition} and {number} > 0"
            switch["cases"][condition] = self._names[transition.to]
        return {"switch": switch}

    def _translate_kill(self, n: int) -> dict[str, Json]:
        node = self._flow.nodes[n]
        element = node.element.find("message")
        text = element.text if element else ""
        try:
            message = translate_template(text, self._build_resolver(n))
        except UntranslatableError as error:
            message = strip_expressions(text)
            if element:
                self._report.add_line(element.line, str(element))
                self._report.set_status(
                    element.line, LineImportStatus.IGNORED, f"{error}; the failed task shows the cause instead"
                )
        argv = ["/bin/sh", "-c", 'echo "$1" >&2; exit 1', "sh", message or node.name]
        return {"job": {"argv": argv}, "abort_on": {"exit": 1, "as": "failed"}, "priority": _TERMINAL_PRIORITY}

    def _translate_end(self, n: int) -> dict[str, Json]:
        for edge in self._flow.incoming[n]:
            if (
                edge.source in self._flow.parallel_nodes
                or self._flow.nodes[edge.source].node_type is OozieNodeType.FORK
            ):
                message = "the end is reached inside a fork; other running tasks are cancelled, and the run succeeds"
                self._report.set_status(edge.transition.line, LineImportStatus.PARTIAL, message)
        return dict(END_TASK)


_NODE_TRANSLATORS: Mapping[OozieNodeType, Callable[[OozieFlowTranslator, int], dict[str, Json]]] = {
    OozieNodeType.ACTION: OozieFlowTranslator._translate_action,  # noqa: SLF001
    OozieNodeType.DECISION: OozieFlowTranslator._translate_decision,  # noqa: SLF001
    OozieNodeType.KILL: OozieFlowTranslator._translate_kill,  # noqa: SLF001
    OozieNodeType.END: OozieFlowTranslator._translate_end,  # noqa: SLF001
}


def _get_action_body(action: XmlElement) -> XmlElement | None:
    """Return the child element that defines what an action does, such as `<shell>`."""
    return next((child for child in action.children if child.name not in ("ok", "error", "info")), None)
