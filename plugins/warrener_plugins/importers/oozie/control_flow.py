"""Validates the control flow of an Oozie workflow, and derives task dependencies from it.

`OozieFlowGraph` determines which nodes are reachable and which join closes which fork. It applies the same rules as
Oozie's validator: there are no cycles and no unknown names, and each fork ends in exactly one join of its own.

`OozieDependencyResolver` converts transitions to dependencies. A transition is taken after one particular outcome of
its source task. Forks and joins do not become tasks, so the nodes after them depend directly on the tasks before them.
The dependencies of a node are therefore a set of tasks with outcomes, of which either all or any one must be satisfied.
Where a node would need a mixture of "all" and "any", a no-op join task with its own dependencies is inserted.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from functools import reduce
from graphlib import CycleError, TopologicalSorter
from operator import and_

from warrener.core.errors import InvalidWorkflowError
from warrener.core.validation_messages import format_name
from warrener.fs.confined_reader import SourceLocation
from warrener.workflows.planning.graph import find_cycle, format_cycle
from warrener_plugins.importers.base import ImportReport
from warrener_plugins.importers.oozie.xml_parser import XmlElement

MAX_NODES = 10_000
"""The maximum number of nodes. Oozie's default limit of 100,000 characters allows about a tenth as many."""

OUTCOME_OK, OUTCOME_ERROR = "succeeded", "failed"
"""The outcomes of an action, which select its `ok` or `error` transition."""


class OozieNodeType(StrEnum):
    """The node types. Each value is the name of the XML element."""

    START = "start"
    ACTION = "action"
    FORK = "fork"
    JOIN = "join"
    DECISION = "decision"
    KILL = "kill"
    END = "end"


@dataclass(frozen=True, slots=True)
class OozieTransition:
    """A link from one Oozie node to the next, such as `<ok to="…"/>`.

    `outcome` is the action outcome that triggers the transition. `condition` is the predicate of a decision's case.
    """

    to: str
    line: SourceLocation
    outcome: str = ""
    condition: str | None = None


@dataclass(frozen=True, slots=True)
class OozieNode:
    """A node of an Oozie workflow, with its outgoing transitions in document order. The start node's name is empty."""

    name: str
    node_type: OozieNodeType
    element: XmlElement
    transitions: tuple[OozieTransition, ...] = ()

    @property
    def line(self) -> SourceLocation:
        return self.element.line


class OozieNodeParser:
    """Parses the XML nodes of an Oozie workflow, and records their lines and problems in the import report."""

    def __init__(self, report: ImportReport) -> None:
        self._report = report

    def parse(self, element: XmlElement) -> OozieNode:
        """Parse the XML element of a node."""
        node_type = OozieNodeType(element.name)
        self._report.add_line(element.line, str(element))
        name = "" if node_type is OozieNodeType.START else self._require_attribute(element, "name")
        return OozieNode(
            name,
            node_type,
            element,
            tuple(_TRANSITION_PARSERS[node_type](self, element)) if node_type in _TRANSITION_PARSERS else (),
        )

    def _require_attribute(self, element: XmlElement, name: str) -> str:
        value = element.attributes.get(name, "").strip()
        if not value:
            self._report.add_problem(element.line, f'<{format_name(element.name)}> has no {name}="…"')
        return value

    def _parse_transition(
        self, element: XmlElement, outcome: str = "", condition: str | None = None, to: str = "to"
    ) -> OozieTransition:
        self._report.add_line(element.line, str(element))
        return OozieTransition(self._require_attribute(element, to), element.line, outcome, condition)

    def parse_single_transition(self, element: XmlElement) -> Iterator[OozieTransition]:
        yield self._parse_transition(element)

    def parse_action_transitions(self, element: XmlElement) -> Iterator[OozieTransition]:
        for name, outcome in (("ok", OUTCOME_OK), ("error", OUTCOME_ERROR)):
            found = element.find(name)
            if found is None:
                self._report.add_problem(element.line, f'this action has no <{name} to="…"/>')
            else:
                yield self._parse_transition(found, outcome)

    def parse_fork_transitions(self, element: XmlElement) -> Iterator[OozieTransition]:
        paths = list(element.find_all("path"))
        if not paths:
            self._report.add_problem(element.line, 'this fork has no <path start="…"/>')
        yield from (self._parse_transition(path, to="start") for path in paths)

    def parse_decision_transitions(self, element: XmlElement) -> Iterator[OozieTransition]:
        switch = element.find("switch") or element
        cases, default = list(switch.find_all("case")), switch.find("default")
        if not cases or default is None:
            self._report.add_problem(
                element.line, "a decision must have a <switch> with at least one <case> and a <default>"
            )
        yield from (self._parse_transition(case, condition=case.text) for case in cases)
        if default is not None:
            yield self._parse_transition(default)


_TRANSITION_PARSERS: Mapping[OozieNodeType, Callable[[OozieNodeParser, XmlElement], Iterator[OozieTransition]]] = {
    OozieNodeType.START: OozieNodeParser.parse_single_transition,
    OozieNodeType.ACTION: OozieNodeParser.parse_action_transitions,
    OozieNodeType.FORK: OozieNodeParser.parse_fork_transitions,
    OozieNodeType.JOIN: OozieNodeParser.parse_single_transition,
    OozieNodeType.DECISION: OozieNodeParser.parse_decision_transitions,
}
"""The transition parser for each node type. The other node types have no outgoing transitions."""


_MAX_REPORTED_JOINS = 5
"""The maximum number of joins that an error message lists for one fork."""


@dataclass(frozen=True, slots=True)
class OozieFlowEdge:
    """An edge between two nodes, given by their indexes. `index` is its position among the target's incoming edges."""

    source: int
    target: int
    transition: OozieTransition
    index: int


class OozieFlowGraph:
    """The control flow graph of a workflow. Nodes are identified by their indexes.

    Problems are added to the report. The attributes are complete only if there were no problems.
    """

    def __init__(self, nodes: Sequence[OozieNode], report: ImportReport) -> None:
        self.nodes = nodes
        self.outgoing: list[list[OozieFlowEdge]] = [[] for _ in nodes]
        self.incoming: list[list[OozieFlowEdge]] = [[] for _ in nodes]
        """The incoming edges of each node, from reachable nodes only."""
        self.topological_order: list[int] = []
        """The reachable nodes, each after all of its predecessors."""
        self.fork_by_join: dict[int, int] = {}
        """The fork that each join closes."""
        self.join_by_fork: dict[int, int] = {}
        """The join that closes each fork."""
        self.parallel_nodes: set[int] = set()
        """The nodes inside a fork, which may run concurrently with other nodes."""
        self.nodes_reaching_end: set[int] = set()
        """The nodes from which an end node can be reached."""
        self._report = report
        self._numbers = self._index_nodes()
        self._build_edges()
        if not report.has_problems:
            self._match_forks()
            self._classify_nodes()

    # ── Names and edges ─────────────────────────────────────────────────────────────────────────────────────────

    def _index_nodes(self) -> dict[str, int]:
        numbers: dict[str, int] = {}
        for n, node in enumerate(self.nodes):
            if node.name and numbers.setdefault(node.name, n) != n:
                first = self.nodes[numbers[node.name]].line
                self._report.add_problem(
                    node.line, f"the node '{format_name(node.name)}' is already defined at {first}"
                )
        return numbers

    def _build_edges(self) -> None:
        """Build the edges by following all transitions from the start node."""
        pending = [n for n, node in enumerate(self.nodes) if node.node_type is OozieNodeType.START]
        reached = set(pending)
        while pending:
            n = pending.pop()
            for transition in self.nodes[n].transitions:
                if transition.to in self._numbers:
                    target = self._numbers[transition.to]
                    edge = OozieFlowEdge(n, target, transition, len(self.incoming[target]))
                    self.outgoing[n].append(edge)
                    self.incoming[edge.target].append(edge)
                    if edge.target not in reached:
                        reached.add(edge.target)
                        pending.append(edge.target)
                elif transition.to:
                    self._report.add_problem(
                        transition.line,
                        f"there is no node '{format_name(transition.to)}'",
                        transition.to,
                        self._numbers,
                    )
        if cycle := find_cycle([[edge.target for edge in out] for out in self.outgoing]):
            names = format_cycle([format_name(self.nodes[n].name) for n in cycle])
            transition = next(edge.transition for edge in self.outgoing[cycle[0]] if edge.target == cycle[1])
            self._report.add_problem(
                transition.line, f"the transitions form a cycle: {names}; Oozie does not allow loops"
            )
            return
        predecessors = {n: [edge.source for edge in self.incoming[n]] for n in sorted(reached)}
        self.topological_order = list(TopologicalSorter(predecessors).static_order())

    # ── Forks and joins ─────────────────────────────────────────────────────────────────────────────────────────

    def _match_forks(self) -> None:
        """Find the join of each fork. Every path of the fork that reaches a join must reach the same one."""
        joins: dict[int, frozenset[int]] = {}
        """For each node, the joins that execution can reach next from it, excluding the joins of later forks."""
        for n in reversed(self.topological_order):
            node_type = self.nodes[n].node_type
            found = _union_joins(
                frozenset([edge.target])
                if self.nodes[edge.target].node_type is OozieNodeType.JOIN
                else joins[edge.target]
                for edge in self.outgoing[n]
            )
            joins[n] = self._record_join(n, found, joins) if node_type is OozieNodeType.FORK else found
        start = self.topological_order[0]
        for join in sorted(joins[start]):
            self._report.add_problem(self.nodes[join].line, "this join can be reached without passing through a fork")

    def _record_join(self, fork: int, found: frozenset[int], joins: dict[int, frozenset[int]]) -> frozenset[int]:
        """Record which join node closes a fork, and return the joins that execution can reach next after that one.

        `found` holds the joins that the fork's paths reach. It is an error unless there is exactly one.
        """
        node = self.nodes[fork]
        if len(found) != 1:
            names = ", ".join(sorted(f"'{format_name(self.nodes[join].name)}'" for join in found)[:5])
            message = f"its paths reach different joins: {names}" if found else "none of its paths reaches a join"
            self._report.add_problem(node.line, f"the fork '{format_name(node.name)}' needs one join: {message}")
            return frozenset()
        (join,) = found
        self.join_by_fork[fork] = join
        if self.fork_by_join.setdefault(join, fork) != fork:
            names = " and ".join(f"'{format_name(self.nodes[n].name)}'" for n in (fork, self.fork_by_join[join]))
            self._report.add_problem(self.nodes[join].line, f"this join ends two forks, {names}; each needs its own")
        return _union_joins(
            frozenset([edge.target]) if self.nodes[edge.target].node_type is OozieNodeType.JOIN else joins[edge.target]
            for edge in self.outgoing[join]
        )

    def _classify_nodes(self) -> None:
        for n in self.topological_order:
            node = self.nodes[n]
            predecessors = (
                [self.fork_by_join[n]] if n in self.fork_by_join else [edge.source for edge in self.incoming[n]]
            )
            if any(
                source in self.parallel_nodes or (node.node_type is not OozieNodeType.JOIN and self._is_fork(source))
                for source in predecessors
            ):
                self.parallel_nodes.add(n)
        for n in reversed(self.topological_order):
            if self.nodes[n].node_type is OozieNodeType.END or any(
                edge.target in self.nodes_reaching_end for edge in self.outgoing[n]
            ):
                self.nodes_reaching_end.add(n)

    def _is_fork(self, n: int) -> bool:
        return self.nodes[n].node_type is OozieNodeType.FORK

    # ── Statistics ──────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def counts(self) -> dict[str, int]:
        """The numbers of actions, of transitions, and of pairs of actions in which one can directly follow the other.

        A pair is counted twice if the second action follows both success and failure. Unreachable nodes are included.
        """
        nodes = self.nodes
        successors = [
            [self._numbers[transition.to] for transition in node.transitions if transition.to in self._numbers]
            for node in nodes
        ]
        reachable_actions: dict[int, int] = {}
        """The actions that each node reaches through control nodes, as a bit mask because there can be many pairs."""
        for n in self._sort_reversed(successors):
            reachable_actions[n] = 1 << n if nodes[n].node_type is OozieNodeType.ACTION else 0
            for to in successors[n] if nodes[n].node_type is not OozieNodeType.ACTION else ():
                reachable_actions[n] |= reachable_actions.get(to, 0)
        actions = [n for n, node in enumerate(nodes) if node.node_type is OozieNodeType.ACTION]
        edges = sum(reachable_actions.get(to, 0).bit_count() for n in actions for to in successors[n])
        return {"actions": len(actions), "transitions": sum(len(node.transitions) for node in nodes), "edges": edges}

    def _sort_reversed(self, successors: Sequence[Sequence[int]]) -> Iterable[int]:
        """Return the nodes in reverse topological order. Omit the unreachable nodes if they contain a cycle."""
        try:
            return list(TopologicalSorter(dict(enumerate(successors))).static_order())
        except CycleError:
            return reversed(self.topological_order)


def _union_joins(sets: Iterable[frozenset[int]]) -> frozenset[int]:
    """Return the union of sets of joins. More than one join is an error anyway, so the result is truncated."""
    found: frozenset[int] = frozenset()
    for joins in sets:
        if not joins <= found and len(found) < _MAX_REPORTED_JOINS:
            found |= joins
    return found


_MAX_SHARED_NEEDS = 10
"""A fork with more dependencies than this gets a join task, so that its paths do not each repeat all of them."""
_MAX_TOTAL_NEEDS = 1_000_000
"""The maximum total number of dependencies in one workflow."""


@dataclass(frozen=True, slots=True)
class OozieNodeDependencies:
    """The upstream tasks, and their outcomes, that the task for an Oozie node has to wait for.

    `needs` maps each upstream task to the outcomes that satisfy the dependency. `name` is used for the join task, if
    one is needed.
    """

    name: str
    needs: Mapping[str, frozenset[str]]
    is_any: bool = False
    """Whether one satisfied dependency is sufficient."""
    guaranteed_mask: int = 0
    """A bit mask of the nodes that are certain to have succeeded when the dependencies are satisfied."""


class OozieDependencyResolver:
    """Converts the transitions of an Oozie workflow to task dependencies, for each reachable node.

    Index it with a node's number. The result is None for a node that can never run.
    """

    def __init__(self, flow: OozieFlowGraph) -> None:
        self.join_tasks: dict[str, OozieNodeDependencies] = {}
        """The inserted no-op join tasks, by name."""
        self._flow = flow
        self._dependencies: dict[int, OozieNodeDependencies | None] = {}
        self._needs_left = _MAX_TOTAL_NEEDS
        self._arrival_masks = _compute_arrival_masks(flow)
        for n in flow.topological_order:
            self._dependencies[n] = self._charge_needs(self._resolve_node(n))

    def __getitem__(self, n: int) -> OozieNodeDependencies | None:
        return self._dependencies[n]

    def add_join_task(self, gate: OozieNodeDependencies) -> OozieNodeDependencies:
        """Add a no-op task that waits for the given dependencies, and return a single dependency on that task."""
        self.join_tasks.setdefault(gate.name, gate)
        return OozieNodeDependencies(
            gate.name, {gate.name: frozenset([OUTCOME_OK])}, guaranteed_mask=gate.guaranteed_mask
        )

    def _charge_needs(self, gate: OozieNodeDependencies | None) -> OozieNodeDependencies | None:
        self._needs_left -= len(gate.needs) if gate else 0
        if self._needs_left < 0:
            raise InvalidWorkflowError(
                [f"the graph is too complex: its nodes have more than {_MAX_TOTAL_NEEDS:,} dependencies"]
            )
        return gate

    def _resolve_node(self, n: int) -> OozieNodeDependencies | None:
        node, incoming = self._flow.nodes[n], self._flow.incoming[n]
        if node.node_type is OozieNodeType.START:
            return OozieNodeDependencies("start", {})
        if node.node_type is OozieNodeType.JOIN:
            return self._combine_all(node.name, [self._charge_needs(path) for path in self._resolve_fork_paths(n)])
        # Outside a fork nothing else is running, so the run finishes without an end task.
        if node.node_type is OozieNodeType.END:
            incoming = [
                edge for edge in incoming if edge.source in self._flow.parallel_nodes or self._is_fork(edge.source)
            ]
        gate = self._combine_any(node.name, incoming)
        is_wide = gate is not None and node.node_type is OozieNodeType.FORK and len(gate.needs) > _MAX_SHARED_NEEDS
        return self.add_join_task(gate) if gate and is_wide else gate

    def _is_fork(self, n: int) -> bool:
        return self._flow.nodes[n].node_type is OozieNodeType.FORK

    def _resolve_fork_paths(self, join: int) -> list[OozieNodeDependencies | None]:
        """For each parallel path into a join node, return the dependencies that are met once the path arrives.

        A path may reach the join by several edges, of which any one is sufficient.
        """
        incoming = self._flow.incoming[join]
        name = self._flow.nodes[join].name
        masks = dict.fromkeys(
            _get_edge_mask(self._flow, self._arrival_masks, edge)
            for edge in self._flow.outgoing[self._flow.fork_by_join[join]]
        )
        return [
            self._combine_any(f"{name}+{number}", [incoming[index] for index in _iter_set_bits(bits)])
            for number, bits in enumerate(masks, 1)
        ]

    def _resolve_edge(self, edge: OozieFlowEdge) -> OozieNodeDependencies | None:
        """Return the task outcomes that cause an Oozie transition to be taken, or None if it can never be taken."""
        node, gate = self._flow.nodes[edge.source], self._dependencies[edge.source]
        if gate is None or node.node_type not in (OozieNodeType.ACTION, OozieNodeType.DECISION):
            return gate
        outcome = edge.transition.outcome or edge.transition.to
        guaranteed = gate.guaranteed_mask | (outcome == OUTCOME_OK) << edge.source
        return OozieNodeDependencies(
            f"{node.name}+{outcome}", {node.name: frozenset([outcome])}, guaranteed_mask=guaranteed
        )

    def _combine_any(self, name: str, edges: Iterable[OozieFlowEdge]) -> OozieNodeDependencies | None:
        """Return the dependencies that are met when any one of the edges is taken, or None if none of them can be."""
        found = [gate for edge in edges if (gate := self._resolve_edge(edge)) is not None]
        if len(found) <= 1 or any(not gate.needs for gate in found):
            return next((gate for gate in found if not gate.needs), found[0] if found else None)
        needs: dict[str, frozenset[str]] = {}
        guaranteed = reduce(and_, (gate.guaranteed_mask for gate in found))
        for gate in found:
            resolved = self.add_join_task(gate) if len(gate.needs) > 1 and not gate.is_any else gate
            for task, outcomes in resolved.needs.items():
                needs[task] = needs.get(task, frozenset()) | outcomes
        return OozieNodeDependencies(name, needs, len(needs) > 1, guaranteed)

    def _combine_all(self, name: str, gates: Iterable[OozieNodeDependencies | None]) -> OozieNodeDependencies | None:
        """Return the dependencies that are met when all parallel paths reach a join, or None if one never can."""
        needs: dict[str, frozenset[str]] = {}
        guaranteed = 0
        for gate in gates:
            if gate is None:
                return None
            guaranteed |= gate.guaranteed_mask
            differs = any(needs.get(task, outcomes) != outcomes for task, outcomes in gate.needs.items())
            needs |= (self.add_join_task(gate) if gate.is_any or differs else gate).needs
        return OozieNodeDependencies(name, needs, guaranteed_mask=guaranteed)


def _compute_arrival_masks(flow: OozieFlowGraph) -> dict[int, int]:
    """For each node, return the incoming edges of the next join that execution can reach from that node.

    Each value is a bit mask over the join's edges in `OozieFlowGraph.incoming`.
    """
    found: dict[int, int] = {}
    for n in reversed(flow.topological_order):
        out = flow.outgoing[n]
        if flow.nodes[n].node_type is OozieNodeType.FORK:  # The token continues after the fork's own join.
            out = flow.outgoing[flow.join_by_fork[n]]
        bits = 0
        for edge in out:
            bits |= _get_edge_mask(flow, found, edge)
        found[n] = bits
    return found


def _get_edge_mask(flow: OozieFlowGraph, arrivals: Mapping[int, int], edge: OozieFlowEdge) -> int:
    if flow.nodes[edge.target].node_type is OozieNodeType.JOIN:
        return 1 << edge.index
    return arrivals[edge.target]


def _iter_set_bits(bits: int) -> Iterator[int]:
    while bits:
        yield (bits & -bits).bit_length() - 1
        bits &= bits - 1
