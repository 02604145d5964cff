"""The graph of a DAG: its splices are put in, and its nodes know one another by number.

A splice has no beginning and no end of its own: what goes before it goes before each of its nodes without a parent, and
what follows it follows each of its nodes without a child.

Rescue files of DAGMan: the nodes that are done, and the retries that are left.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace

from warrener.core.validation import format_name
from warrener.fs.confined import SourceLocation
from warrener.workflow.importers.base import ImportReport, ImportStatus
from warrener.workflow.importers.dagman.models import (
    ALL_NODES,
    Dag,
    DagEdge,
    DagNode,
    NodeOption,
    NodeType,
    RetryRule,
    parse_statements,
)
from warrener.workflow.importers.dagman.parser import COMMAND_PARSERS
from warrener.workflow.importers.dagman.submit_description import BUILT_IN_MACROS, expand_self_references
from warrener.workflow.planning.graph import find_cycle, format_cycle
from warrener.workflow.spec.workflow import MAX_TASKS

MAX_EDGES = 2_000_000
JOIN_NODE_THRESHOLD = 10_000
"""A line that makes more edges than this gets a join: a task without work between its parents and its children."""


@dataclass(slots=True)
class GraphNode:
    """A node in its place. `name` and `scope` begin with the splices that it came by, as in `outer+inner+`."""

    name: str
    scope: str
    node: DagNode
    dag: Dag
    needs: dict[int, SourceLocation | None] = field(default_factory=dict)
    """By the number of a parent: the line of a weak edge, None for others."""
    has_children: bool = False
    """Other nodes follow it."""
    rescued: bool = False
    """A rescue file says that it is done."""
    remaining_retries: tuple[SourceLocation, RetryRule] | None = None
    """The retries that a rescue file leaves it."""

    @property
    def done(self) -> bool:
        """Tell whether nothing of it is left to do."""
        return self.rescued or self.node.done or self.dag.get_option(self.node, "DONE", bool) is not None

    @property
    def sub_dag(self) -> Dag | None:
        """The DAG that it runs; None if its task is a job."""
        return None if self.node.noop else self.node.dag

    def get_initial_macro(self, name: str) -> str | None:
        """Return the value of a macro at the first line of the node's description; raises ValueError if too long."""
        built_in = self.name if name in ("job", "dag_node_name") else BUILT_IN_MACROS.get(name)
        variable = self.dag.get_variable(self.node, name)
        return (
            expand_self_references(name, variable.value, built_in) if variable and not variable.appended else built_in
        )

    def override_options(self, options: dict[str, NodeOption]) -> None:
        """Apply commands of an outer DAG to this node only: its own DAG may be spliced in several times."""
        global_options = {
            key: option for key, option in self.dag.node_options.get(ALL_NODES, {}).items() if key not in options
        }
        node_options = self.dag.node_options.get(self.node.name, {}) | options
        self.dag = replace(self.dag, node_options={ALL_NODES: global_options, self.node.name: node_options})

    def get_retries(self) -> tuple[SourceLocation, RetryRule] | None:
        """Return how often it is tried again, with the line that says so."""
        return self.remaining_retries or self.dag.get_option(self.node, "RETRY", RetryRule)


@dataclass(slots=True)
class DagGraph:
    """All nodes of a DAG, those of its splices included."""

    nodes: list[GraphNode] = field(default_factory=list)
    limits: dict[str, tuple[SourceLocation, int]] = field(default_factory=dict)
    """MAXJOBS by category, as `qualify_category` names it."""


def qualify_category(scope: str, name: str) -> str:
    """Return the whole name of a category: one that begins with + is the same in all splices."""
    return name if name.startswith("+") else f"{scope}{name}"


def build_graph(dag: Dag, report: ImportReport) -> DagGraph:
    """Put the splices of a DAG in; what is wrong becomes a problem."""
    builder = _GraphBuilder(report)
    try:
        builder.add_dag(dag, "")
    except _GraphTooLargeError as error:
        report.add_problem(dag.location, str(error))
        return DagGraph()
    nodes = builder.graph.nodes
    if not nodes and not report.has_problems:
        report.add_problem(dag.location, "the file has no nodes; a node is written as JOB NAME FILE")
    if cycle := find_cycle([node.needs for node in nodes]):
        names = format_cycle([format_name(nodes[n].name) for n in cycle])
        report.add_problem(nodes[cycle[0]].node.line, f"nodes need one another in a circle: {names}")
    return builder.graph


class _GraphTooLargeError(Exception):
    """The graph has more nodes, splices or edges than a workflow may have."""


@dataclass(slots=True)
class _Subgraph:
    """The nodes that a splice brought, by number: those without a parent, those without a child, and its pins."""

    first: list[int]
    last: list[int]
    pins: dict[str, dict[int, list[int]]]


class _GraphBuilder:
    """Places the nodes of a DAG and of all its splices."""

    def __init__(self, report: ImportReport) -> None:
        self.graph = DagGraph()
        self._report = report
        self._splice_count = 0
        self._edge_count = 0
        self._spliced_nodes: dict[str, GraphNode] = {}

    def add_dag(self, dag: Dag, scope: str) -> _Subgraph:
        """Add the nodes of a DAG under the names of the splices that lead to it."""
        first_index = len(self.graph.nodes)
        self._splice_count += 1
        if first_index + len(dag.nodes) > MAX_TASKS or self._splice_count > MAX_TASKS:
            raise _GraphTooLargeError(
                f"with its splices it has more than {MAX_TASKS:,} nodes; a workflow has at most as many"
            )
        parts: dict[str, _Subgraph] = {}
        for name, node in dag.nodes.items():
            if node.node_type is NodeType.FINAL and scope:
                self._report.set_status(
                    node.line, ImportStatus.UNSUPPORTED, "only the FINAL node of the outermost DAG runs"
                )
                continue
            indexes = [len(self.graph.nodes)]
            self.graph.nodes.append(GraphNode(f"{scope}{name}", scope, node, dag))
            parts[name] = _Subgraph(indexes, indexes, {})
            if scope:
                self._spliced_nodes[f"{scope}{name}"] = self.graph.nodes[-1]
        for name, splice in dag.splices.items():
            parts[name] = self.add_dag(splice.dag, f"{scope}{name}+")
        for edge in dag.edges:
            self._add_edge(edge, dag, parts)
        for line, source, target in dag.connections:
            self._connect_splices(line, (source, target), dag, parts)
        self._validate_node_names(dag, scope)
        self._add_limits(dag, scope)
        return self._build_subgraph(first_index, dag, parts)

    def _build_subgraph(self, first_index: int, dag: Dag, parts: dict[str, _Subgraph]) -> _Subgraph:
        inner = [
            n
            for n in range(first_index, len(self.graph.nodes))
            if self.graph.nodes[n].node.node_type is not NodeType.FINAL
        ]
        pins = {
            command: {
                number: [n for name in names if name in parts for n in parts[name].first]
                for number, names in pin_names.items()
            }
            for command, pin_names in dag.pins.items()
        }
        return _Subgraph(
            [n for n in inner if not self.graph.nodes[n].needs],
            [n for n in inner if not self.graph.nodes[n].has_children],
            pins,
        )

    # ── edges ───────────────────────────────────────────────────────────────────────────────────────────────

    def _add_edge(self, edge: DagEdge, dag: Dag, parts: dict[str, _Subgraph]) -> None:
        sides = []
        for names, end in ((edge.parents, "last"), (edge.children, "first")):
            for name in names:
                is_final = name in dag.nodes and dag.nodes[name].node_type is NodeType.FINAL
                if command := "FINAL" if is_final else dag.unsupported_nodes.get(name):
                    message = f"'{format_name(name)}' is {'the' if is_final else 'a'} {command} node"
                    self._report.add_problem(edge.line, f"{message}: it has no parent and no child")
                elif name not in parts:
                    self._report.add_problem(edge.line, f"there is no node '{format_name(name)}'", name, parts)
            sides.append([n for name in names if name in parts for n in getattr(parts[name], end)])
        self._add_dependencies(sides[0], sides[1], edge.line, weak=edge.weak)

    def _add_dependencies(
        self, parents: list[int], children: list[int], line: SourceLocation, *, weak: bool = False
    ) -> None:
        """Let the children follow the parents; a strong edge wins over a weak one."""
        if len(parents) * len(children) > JOIN_NODE_THRESHOLD and min(len(parents), len(children)) > 1:
            join_node = [len(self.graph.nodes)]
            dag = self.graph.nodes[parents[0]].dag
            name = f"+join {join_node[0]}"  # no node can have this name
            self.graph.nodes.append(GraphNode(name, "", DagNode(name, NodeType.JOIN, line, "", noop=True), dag))
            self._add_dependencies(parents, join_node, line, weak=weak)
            self._add_dependencies(join_node, children, line)
            return
        self._edge_count += len(parents) * len(children)
        if self._edge_count > MAX_EDGES:
            raise _GraphTooLargeError(f"it has more than {MAX_EDGES:,} edges; put a NOOP node between large groups")
        nodes = self.graph.nodes
        for parent in parents:
            nodes[parent].has_children = True
        for child in children:
            needs = nodes[child].needs
            for parent in parents:
                needs[parent] = line if weak and needs.get(parent, line) is not None else None

    def _connect_splices(
        self, line: SourceLocation, names: tuple[str, str], dag: Dag, parts: dict[str, _Subgraph]
    ) -> None:
        """Let each PIN_IN of the second splice follow the PIN_OUT of the first that has the same number."""
        for name in names:
            if name not in dag.splices:
                self._report.add_problem(line, f"there is no splice '{format_name(name)}'", name, dag.splices)
                return
        out, into = parts[names[0]].pins["PIN_OUT"], parts[names[1]].pins["PIN_IN"]
        if not out or out.keys() != into.keys():
            given = [
                f"{command} {', '.join(map(str, sorted(pins)[:20])) or 'nothing'}"
                for command, pins in (("PIN_OUT", out), ("PIN_IN", into))
            ]
            self._report.add_problem(
                line,
                f"the pins do not fit: {format_name(names[0])} has {given[0]}, {format_name(names[1])} has {given[1]}",
            )
            return
        for number, parents in out.items():
            self._add_dependencies(parents, into[number], line)

    # ── the rest ────────────────────────────────────────────────────────────────────────────────────────────

    def _validate_node_names(self, dag: Dag, scope: str) -> None:
        """Report commands that name unknown nodes, and apply those that name a node of a splice as `splice+node`."""
        for name, options in dag.node_options.items():
            if name in dag.nodes or name == ALL_NODES:
                continue
            if spliced := self._spliced_nodes.get(f"{scope}{name}"):
                spliced.override_options(options)
                continue
            if name in dag.unsupported_nodes:
                for option in options.values():
                    self._report.set_status(
                        option.line, ImportStatus.IGNORED, f"{format_name(name)} was not carried over"
                    )
                continue
            detail = "is a splice, and this can be said of nodes only" if name in dag.splices else "is no node"
            for option in options.values():
                self._report.add_problem(option.line, f"'{format_name(name)}' {detail}", name, dag.nodes)
        for pins in dag.pins.values():
            for names in pins.values():
                for name, line in names.items():
                    if name not in dag.nodes:
                        self._report.add_problem(line, f"'{format_name(name)}' is no node", name, dag.nodes)

    def _add_limits(self, dag: Dag, scope: str) -> None:
        """Take the limits of categories; those of outer DAGs come later, and win."""
        for name, limit in dag.limits.items():
            self.graph.limits[qualify_category(scope, name)] = limit


def apply_rescue(graph: DagGraph, text: str, file: str, report: ImportReport) -> None:
    """Mark the nodes that a rescue file calls done; what is wrong with it becomes a problem."""
    nodes = {node.name: node for node in graph.nodes}
    rescue_dag = Dag(file)
    for sequence, statement in enumerate(parse_statements(text, file, report)):
        if statement.command not in ("DONE", "RETRY"):
            message = (
                f"'{format_name(statement.command)}': only DONE and RETRY stand beside a DAG; import a whole one itself"
            )
            report.add_problem(statement.line, message)
            continue
        try:
            COMMAND_PARSERS[statement.command](rescue_dag, statement, sequence)
        except ValueError as error:
            report.add_problem(statement.line, f"{statement.command}: {error}")
    for name, options in rescue_dag.node_options.items():
        node = nodes.get(name)
        for command, option in options.items():
            if node is None:
                report.add_problem(option.line, f"the DAG has no node '{format_name(name)}'", name, nodes)
            else:
                _apply_rescue_option(node, command, option)


def _apply_rescue_option(node: GraphNode, command: str, option: NodeOption) -> None:
    if command == "DONE":
        node.rescued = True
    elif isinstance(option.value, RetryRule):
        node.remaining_retries = (option.line, option.value)


def format_rescue_file(dag: str, nodes: Mapping[str, int], done: Collection[str], failed: Collection[str] = ()) -> str:
    """Write a rescue file for a DAG: `nodes` has the names of all nodes, each with the retries that are left."""
    lines = [
        "# Rescue DAG file, created after running", f"#   the {dag} DAG file", "# Rescue DAG version: 2.0.1 (partial)",
        "#", f"# Total number of Nodes: {len(nodes)}", f"# Nodes premarked DONE: {len(done)}",
        f"# Nodes that failed: {len(failed)}", f"#   {','.join([*failed, '<ENDLIST>'])}", "",
    ]  # fmt: skip
    for name, retries in nodes.items():
        lines += [f"DONE {name}"] if name in done else []
        lines += [f"RETRY {name} {retries}"] if retries else []
    return "\n".join([*lines, ""])
