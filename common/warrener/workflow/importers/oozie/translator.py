"""The nodes of a workflow become tasks.

An action is a task, and a decision a switch. Forks and joins are the needs of others. A kill is a task that says its
message, fails, and ends the run; an end is one only on the paths of a fork, where others may still run.

The SLA of an action or of a workflow: `should-end` becomes a deadline.

The retries of an action: `retry-max`, `retry-interval` in minutes, and `retry-policy`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from warrener.core.errors import InvalidWorkflow
from warrener.core.json_utils import Json
from warrener.core.validation import printable
from warrener.scheduling.retries import LONGEST
from warrener.workflow.importers.base import NOTHING, Answer, Verdicts, stand_in, task_names
from warrener.workflow.importers.oozie.actions import ActionReader, ActionWriter, NoProgram, captures
from warrener.workflow.importers.oozie.document import Element
from warrener.workflow.importers.oozie.expressions import (
    Names,
    Untranslatable,
    as_condition,
    as_template,
    never,
    without_expressions,
)
from warrener.workflow.importers.oozie.graph import ERROR, OK, Flow, Gate, Gates, Node, Sort
from warrener.workflow.importers.oozie.properties import Parameters

_MINUTES = {None: 1, "MINUTES": 1, "HOURS": 60, "DAYS": 24 * 60}
_LONGEST_MINUTES = 365 * _MINUTES["DAYS"]
_PRODUCT = re.compile(r"\$\{\s*([\w.-]{1,200})(?:\s*\*\s*(MINUTES|HOURS|DAYS))?\s*\}")
_NUMBER = re.compile(r"[0-9]{1,9}")


def deadline_of(
    parent: Element, parameters: Parameters, verdicts: Verdicts, since: str = "the beginning of the run"
) -> dict[str, Json]:
    """Return the field `deadline` for the `<sla:info>` within an element; empty if there is none."""
    info = parent.first("info")
    if info is None:
        return {}
    verdicts.take(info.line, str(info))
    end = info.first("should-end")
    minutes = None if end is None else _minutes(end.text, parameters)
    if minutes is None or minutes > _LONGEST_MINUTES:
        says = "<should-end> is no known number of minutes within a year: write deadline into the workflow"
        verdicts.judge(info.line, Answer.LEFT_OUT, says)
        return {}
    verdicts.judge(info.line, Answer.PARTLY, f"only <should-end> is kept: a deadline, from {since}")
    return {"deadline": f"{minutes}m"}


def _minutes(text: str, parameters: Parameters) -> int | None:
    """Read `30`, `${limit}` or `${2 * HOURS}`; None for anything else."""
    number, unit = text, None
    if product := _PRODUCT.fullmatch(text):
        number, unit = parameters.filled(f"${{{product[1]}}}") or product[1], product[2]
    return int(number) * _MINUTES[unit] if _NUMBER.fullmatch(number) else None


MOST_RETRIES = 100
_USUAL_MINUTES = 10
_LONGEST_MINUTES_RETRIES = int(LONGEST.total_seconds() // 60)


def retry_of(action: Element, verdicts: Verdicts) -> dict[str, Json]:
    """Return the section `retry` of an action; empty if it has none."""
    count = _number(action, "retry-max", 0, verdicts)
    minutes = _number(action, "retry-interval", _USUAL_MINUTES, verdicts)
    if count > MOST_RETRIES:
        verdicts.judge(action.line, Answer.PARTLY, f"a task is tried again at most {MOST_RETRIES} times")
    if not count:
        return {}
    count = min(count, MOST_RETRIES)
    grows = action.attributes.get("retry-policy", "").strip().lower() == "exponential"
    longest = min(minutes * 2 ** (count - 1) if grows else minutes, _LONGEST_MINUTES_RETRIES)
    retry: dict[str, Json] = {
        "count": count,
        "delay": f"{min(minutes, _LONGEST_MINUTES_RETRIES)}m",
        "backoff": 2 if grows else 1,
    }
    return {**retry, "max_delay": f"{longest}m"} if longest > 60 else retry  # noqa: PLR2004 - the usual one is an hour


def _number(action: Element, name: str, usual: int, verdicts: Verdicts) -> int:
    said = action.attributes.get(name, "").strip()
    if not said:
        return usual
    if said.isascii() and said.isdecimal():
        return int(said[:9])
    verdicts.judge(action.line, Answer.NO, f"{name} is no number, and is taken for {usual}")
    return usual


MAX_BYTES = 8 * 1024 * 1024
"""How long the jobs of a workflow may be together: `<global>` repeats itself in each of them."""

_JOINT = "Several ways meet here; there is no work"
_FIRST = 9
"""The priority of tasks that end a run."""
ENDS: dict[str, Json] = {"job": NOTHING, "abort_on": {"exit": 0, "as": "succeeded"}, "priority": _FIRST}


class Surroundings(NamedTuple):
    """The parts of a workflow that all of its nodes share."""

    parameters: Parameters
    folder: str
    """Its folder, within that of the import."""
    settings: Mapping[str, str]
    """The properties that `<global>` gives to all actions, as templates."""
    asked: frozenset[str]
    """The actions for whose output its expressions may ask."""
    suspended: frozenset[str]
    """The nodes before which Oozie waits for a person; `*`: all."""


@dataclass(frozen=True, slots=True)
class SubWorkflow:
    """The element of an action that runs another workflow, and the names in its expressions."""

    body: Element
    names: Names


class Translation:
    """Writes the tasks of one workflow. `sub_workflow` returns the section of a task that runs another one."""

    def __init__(
        self, flow: Flow, around: Surroundings, verdicts: Verdicts,
        sub_workflow: Callable[[SubWorkflow], dict[str, Json]],
    ) -> None:  # fmt: skip
        self._flow, self._around, self._verdicts, self._sub_workflow = flow, around, verdicts, sub_workflow
        self._gates = Gates(flow)
        self._numbers = {node.name: n for n, node in enumerate(flow.nodes)}
        self._names = task_names([*self._numbers, *(name for name in self._gates.joints if name not in self._numbers)])
        self._recovering, self._allowed = self._excuses()
        self._asked: set[str] = set()
        """The actions whose output the present node asks for."""
        self._bytes_left = MAX_BYTES

    def tasks(self) -> dict[str, Json]:
        """Return the tasks, in the order of the file."""
        reached = {*self._flow.order}
        tasks: dict[str, Json] = {}
        for n, node in enumerate(self._flow.nodes):
            gate = self._gates[n] if n in reached else None
            if gate is None and node.sort is not Sort.END:
                self._verdicts.judge(node.line, Answer.LEFT_OUT, "no way leads here, so Oozie never runs it")
            elif gate is not None and node.sort in _WRITERS:
                self._asked = set()
                task = _WRITERS[node.sort](self, n)
                if {node.name, "*"} & self._around.suspended:
                    task = {"approve": True, **task}
                tasks[self._names[node.name]] = self._placed(node.name, self._gate_for(node, gate)) | task
            elif node.name and node.name in self._around.suspended:
                says = f"this {node.sort} has no task that could wait for a person: suspend on an action or a decision"
                self._verdicts.judge(node.line, Answer.NO, says)
        for name, gate in self._gates.joints.items():
            tasks[self._names[name]] = {**self._placed(name, gate), "description": _JOINT, "job": dict(NOTHING)}
        return tasks or {"end": {"job": dict(NOTHING)}}

    # ── needs ───────────────────────────────────────────────────────────────────────────────────────────────

    def _gate_for(self, node: Node, gate: Gate) -> Gate:
        """Return the gate of a node that asks for outputs, by which it needs their tasks, too: then all are needed."""
        if not self._asked or not gate.is_any:
            return gate
        joint = Gate(f"{node.name}+any", gate.needs, is_any=True)
        self._names.setdefault(joint.name, self._free(joint.name))
        return self._gates.settled(joint)

    def _free(self, name: str) -> str:
        return task_names([*self._names.values(), name])[name]

    def _placed(self, name: str, gate: Gate) -> dict[str, Json]:
        """Return the fields of a task that say when it runs, and its name in Oozie if it is another one."""
        task: dict[str, Json] = {} if self._names[name] == name else {"description": name}
        if gate.needs:
            needs = sorted(gate.needs.items(), key=lambda need: self._numbers.get(need[0], len(self._numbers)))
            task["needs"] = [self._need(one, outcomes) for one, outcomes in needs]
        return {**task, "join": "any"} if gate.is_any else task

    def _need(self, name: str, outcomes: frozenset[str]) -> Json:
        task = self._names[name]
        n = self._numbers.get(name)
        if n is not None and self._flow.nodes[n].sort is Sort.DECISION:
            cases = sorted(self._names[outcome] for outcome in outcomes)
            return {"task": task, "case": cases[0] if len(cases) == 1 else cases}
        if outcomes == {OK}:
            return task
        return {"task": task, "on": ERROR if outcomes == {ERROR} else "done"}

    def _excuses(self) -> tuple[set[int], set[int]]:
        """Return the actions that make up for failures, and those whose failure is allowed.

        A failure after which the token may still come to an end fails no run; where it comes to a kill, that does.
        """
        flow, recovering, allowed = self._flow, set[int](), set[int]()
        for n in flow.order:
            for edge in flow.out[n]:
                if edge.way.outcome == ERROR and edge.target in flow.ends:
                    if self._makes_up(edge.target, flow.nodes[n].name):
                        recovering.add(edge.target)
                    else:
                        allowed.add(n)
        return recovering, allowed

    def _makes_up(self, handler: int, name: str) -> bool:
        """Tell whether the end of a node decides about the failure before it: if it fails, the run does."""
        gate = self._gates[handler]
        follows = gate is not None and ERROR in gate.needs.get(name, ())
        fails = [self._flow.nodes[edge.target].sort for edge in self._flow.out[handler] if edge.way.outcome == ERROR]
        return follows and fails == [Sort.KILL]

    # ── one node ────────────────────────────────────────────────────────────────────────────────────────────

    def _names_for(self, n: int) -> Names:
        """Return where the expressions of a node find their values."""

        def output(action: str, key: str) -> str:
            number, gate = self._numbers.get(action), self._gates[n]
            body = _body(self._flow.nodes[number].element) if number is not None else None
            if body is None or not captures(body):
                raise Untranslatable(f"'{printable(action)}' has no output here")
            if gate is None or not gate.surely >> (number or 0) & 1:
                raise Untranslatable(f"'{printable(action)}' need not have run before")
            self._asked.add(action)
            return f"(tasks['{self._names[action]}'].output[{key!r}] | default(''))"

        return Names(lambda name: f"params.{self._around.parameters.use(name)}", output)

    def _action(self, n: int) -> dict[str, Json]:
        node = self._flow.nodes[n]
        task: dict[str, Json] = {}
        if n in self._recovering:
            task["recovers"] = True
        if n in self._allowed:
            task["allow_failure"] = True
        task |= deadline_of(node.element, self._around.parameters, self._verdicts)
        if retry := retry_of(node.element, self._verdicts):
            task["retry"] = retry
        if "cred" in node.element.attributes:
            self._verdicts.judge(node.line, Answer.NO, "there are no credentials here")
        work = self._work(n, node)
        self._bytes_left -= sum(map(len, work.get("job", {}).get("argv", ())))
        if self._bytes_left < 0:
            raise InvalidWorkflow([f"{node.line}: its jobs have more than {MAX_BYTES // 1024**2} MiB together"])
        return task | work

    def _work(self, n: int, node: Node) -> dict[str, Json]:
        body = _body(node.element)
        if body is None:
            self._verdicts.wrong(node.line, "this action does not say what it does, such as <shell>")
            return {"job": dict(NOTHING)}
        for child in (body, *body.children):
            self._verdicts.take(child.line, str(child))
        names = self._names_for(n)
        try:
            if body.name == "sub-workflow":
                return self._sub_workflow(SubWorkflow(body, names))
            writer = ActionWriter(ActionReader(body, names, self._around.settings), self._verdicts, self._around.folder)
            return {"job": writer.write(is_asked=node.name in self._around.asked)}
        except (NoProgram, Untranslatable) as fault:
            self._asked = set()
            self._verdicts.judge(body.line, Answer.NO, str(fault))
            return {"job": stand_in(f"{node.name}: {fault}")}

    def _decision(self, n: int) -> dict[str, Json]:
        node = self._flow.nodes[n]
        names = self._names_for(n)
        switch: dict[str, Json] = {"cases": {}}
        for number, way in enumerate(node.ways, 1):
            if way.condition is None:
                switch["default"] = self._names[way.to]
                continue
            try:
                condition = as_condition(way.condition, names)
            except Untranslatable as fault:
                self._verdicts.judge(way.line, Answer.NO, f"{fault}; the switch fails if it comes to this case")
                condition = never(str(fault))
            if condition in switch["cases"]:  # the first of them is taken, and the other one has to be there
                condition = f"{condition} and {number} > 0"
            switch["cases"][condition] = self._names[way.to]
        return {"switch": switch}

    def _kill(self, n: int) -> dict[str, Json]:
        node = self._flow.nodes[n]
        element = node.element.first("message")
        text = element.text if element else ""
        try:
            message = as_template(text, self._names_for(n))
        except Untranslatable as fault:
            message = without_expressions(text)
            if element:
                self._verdicts.take(element.line, str(element))
                self._verdicts.judge(element.line, Answer.LEFT_OUT, f"{fault}; the task that failed says why")
        says = ["/bin/sh", "-c", 'echo "$1" >&2; exit 1', "sh", message or node.name]
        return {"job": {"argv": says}, "abort_on": {"exit": 1, "as": "failed"}, "priority": _FIRST}

    def _end(self, n: int) -> dict[str, Json]:
        for edge in self._flow.into[n]:
            if edge.source in self._flow.within or self._flow.nodes[edge.source].sort is Sort.FORK:
                says = "on a path of a fork; what else runs then is cancelled, and the run succeeds"
                self._verdicts.judge(edge.way.line, Answer.PARTLY, says)
        return dict(ENDS)


_WRITERS: Mapping[Sort, Callable[[Translation, int], dict[str, Json]]] = {
    Sort.ACTION: Translation._action, Sort.DECISION: Translation._decision, Sort.KILL: Translation._kill,  # noqa: SLF001
    Sort.END: Translation._end,  # noqa: SLF001
}  # fmt: skip


def _body(action: Element) -> Element | None:
    """Return the element that says what an action does."""
    return next((child for child in action.children if child.name not in ("ok", "error", "info")), None)
