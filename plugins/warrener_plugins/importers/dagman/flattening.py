"""Flattens a DAG and its splices into one graph, in which nodes refer to each other by index.

A splice has no start node or end node of its own. A parent of the splice becomes a parent of each of its root nodes,
and a child of the splice becomes a child of each of its leaf nodes.

This module also reads and writes DAGMan rescue files, which list the finished nodes and the remaining retries.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace

from warrener.core.validation_messages import format_name
from warrener.fs.confined_reader import SourceLocation
from warrener.workflows.planning.graph import find_cycle, format_cycle
from warrener_plugins.importers.base import ImportBudget, ImportReport, LineImportStatus
from warrener_plugins.importers.dagman.models import (
    ALL_NODES,
    DagEdge,
    DagNode,
    DagNodeOption,
    DagNodeType,
    DagRetryRule,
    ParsedDagFile,
    parse_statements,
)
from warrener_plugins.importers.dagman.parser import COMMAND_PARSERS
from warrener_plugins.importers.dagman.submit_description import BUILT_IN_MACROS, expand_self_references

JOIN_NODE_THRESHOLD = 10_000
"""If one line would create more edges than this, a no-op join task is inserted between its parents and children."""


@dataclass(slots=True)
class FlattenedDagNode:
    """A DAGMan node in the single graph that results from inlining all splices (DAGs included in other DAGs).

    `name` and `scope` start with the names of the enclosing splices, as in `outer+inner+`.
    """

    name: str
    scope: str
    node: DagNode
    dag: ParsedDagFile
    needs: dict[int, SourceLocation | None] = field(default_factory=dict)
    """Maps the index of each parent to the source line of the edge if the edge is weak, and otherwise to None."""
    has_children: bool = False
    """Whether other nodes depend on this node."""
    rescued: bool = False
    """Whether a rescue file marks the node as done."""
    remaining_retries: tuple[SourceLocation, DagRetryRule] | None = None
    """The remaining retries according to a rescue file."""

    @property
    def done(self) -> bool:
        """Whether the node is marked as done, in the DAG or in a rescue file."""
        return self.rescued or self.node.done or self.dag.get_option(self.node, "DONE", bool) is not None

    @property
    def sub_dag(self) -> ParsedDagFile | None:
        """The DAG that the node runs, or None if the node becomes a job."""
        return None if self.node.noop else self.node.dag

    def get_initial_macro(self, budget: ImportBudget, name: str) -> str | None:
        """Return the value that an HTCondor macro has for this node from the built-in macros and the DAG's VARS lines.

        This is its value before the first line of the node's submit description.

        Raises:
            ValueError: If the expanded value is too long.
        """
        built_in = self.name if name in ("job", "dag_node_name") else BUILT_IN_MACROS.get(name)
        variable = self.dag.get_variable(self.node, name)
        return (
            expand_self_references(name, variable.value, built_in, budget)
            if variable and not variable.appended
            else built_in
        )

    def override_options(self, options: dict[str, DagNodeOption]) -> None:
        """Replace this node's options, such as RETRY or PRIORITY, with values that an enclosing DAG file sets for it.

        The node gets a private copy of its DAG's options, because the same DAG file may be included (spliced) several
        times, and the other copies of the node must not change.
        """
        global_options = {
            key: option for key, option in self.dag.node_options.get(ALL_NODES, {}).items() if key not in options
        }
        node_options = self.dag.node_options.get(self.node.name, {}) | options
        self.dag = replace(self.dag, node_options={ALL_NODES: global_options, self.node.name: node_options})

    def get_retries(self) -> tuple[SourceLocation, DagRetryRule] | None:
        """Return the node's RETRY setting with its source line, or None. A rescue file takes precedence."""
        return self.remaining_retries or self.dag.get_option(self.node, "RETRY", DagRetryRule)


@dataclass(slots=True)
class FlattenedDag:
    """All nodes of a DAG, including the nodes of its splices."""

    nodes: list[FlattenedDagNode] = field(default_factory=list)
    limits: dict[str, tuple[SourceLocation, int]] = field(default_factory=dict)
    """The MAXJOBS limits, keyed by the category name that `qualify_category` returns."""


def qualify_category(scope: str, name: str) -> str:
    """Prefix a DAGMan category name with the names of its enclosing splices, unless a leading `+` makes it global."""
    return name if name.startswith("+") else f"{scope}{name}"


def build_graph(dag: ParsedDagFile, report: ImportReport) -> FlattenedDag:
    """Flatten a DAG and its splices into one graph. Errors are added to `report`."""
    builder = _DagFlattener(report)
    builder.add_dag(dag, "")
    nodes = builder.graph.nodes
    if not nodes and not report.has_problems:
        report.add_problem(dag.location, "the file has no nodes; declare one with JOB NAME FILE")
    if cycle := find_cycle([node.needs for node in nodes]):
        names = format_cycle([format_name(nodes[n].name) for n in cycle])
        report.add_problem(nodes[cycle[0]].node.line, f"dependency cycle: {names}")
    return builder.graph


@dataclass(slots=True)
class _SpliceEndpoints:
    """The nodes through which a spliced-in DAG connects to other nodes, by index.

    These are its root nodes (`first`), its leaf nodes (`last`), and the nodes that PIN_IN and PIN_OUT name (`pins`).
    """

    first: list[int]
    last: list[int]
    pins: dict[str, dict[int, list[int]]]


class _DagFlattener:
    """Adds the nodes of a DAG and of all its splices to one graph."""

    def __init__(self, report: ImportReport) -> None:
        self.graph = FlattenedDag()
        self._report = report
        self._spliced_nodes: dict[str, FlattenedDagNode] = {}

    def add_dag(self, dag: ParsedDagFile, scope: str) -> _SpliceEndpoints:
        """Add the nodes of a DAG. `scope` is the name prefix that the enclosing splices contribute."""
        first_index = len(self.graph.nodes)
        chars = dag.statement_chars + dag.statement_count * (len(scope) + len(dag.directory))
        self._report.budget.charge(chars, steps=5 * (dag.statement_count + 1))
        parts: dict[str, _SpliceEndpoints] = {}
        for name, node in dag.nodes.items():
            if node.node_type is DagNodeType.FINAL and scope:
                self._report.set_status(
                    node.line, LineImportStatus.UNSUPPORTED, "only the FINAL node of the outermost DAG runs"
                )
                continue
            indexes = [len(self.graph.nodes)]
            self.graph.nodes.append(FlattenedDagNode(f"{scope}{name}", scope, node, dag))
            parts[name] = _SpliceEndpoints(indexes, indexes, {})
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

    def _build_subgraph(
        self, first_index: int, dag: ParsedDagFile, parts: dict[str, _SpliceEndpoints]
    ) -> _SpliceEndpoints:
        inner = [
            n
            for n in range(first_index, len(self.graph.nodes))
            if self.graph.nodes[n].node.node_type is not DagNodeType.FINAL
        ]
        pins = {
            command: {
                number: [n for name in names if name in parts and name in dag.nodes for n in parts[name].first]
                for number, names in pin_names.items()
            }
            for command, pin_names in dag.pins.items()
        }
        return _SpliceEndpoints(
            [n for n in inner if not self.graph.nodes[n].needs],
            [n for n in inner if not self.graph.nodes[n].has_children],
            pins,
        )

    # ── Edges ───────────────────────────────────────────────────────────────────────────────────────────────────

    def _add_edge(self, edge: DagEdge, dag: ParsedDagFile, parts: dict[str, _SpliceEndpoints]) -> None:
        sides = []
        for names, end in ((edge.parents, "last"), (edge.children, "first")):
            for name in names:
                self._report.budget.charge(steps=1 + (len(getattr(parts[name], end)) if name in parts else 0))
                is_final = name in dag.nodes and dag.nodes[name].node_type is DagNodeType.FINAL
                if command := "FINAL" if is_final else dag.unsupported_nodes.get(name):
                    message = f"'{format_name(name)}' is {'the' if is_final else 'a'} {command} node"
                    self._report.add_problem(edge.line, f"{message} and cannot have parents or children")
                elif name not in parts:
                    self._report.add_problem(edge.line, f"there is no node '{format_name(name)}'", name, parts)
            sides.append([n for name in names if name in parts for n in getattr(parts[name], end)])
        self._add_dependencies(sides[0], sides[1], edge.line, weak=edge.weak)

    def _add_dependencies(
        self, parents: list[int], children: list[int], line: SourceLocation, *, weak: bool = False
    ) -> None:
        """Make each child node depend on each parent node.

        A weak dependency is satisfied even if the parent fails. A normal one between the same nodes overrides it.
        """
        if len(parents) * len(children) > JOIN_NODE_THRESHOLD and min(len(parents), len(children)) > 1:
            join_node = [len(self.graph.nodes)]
            dag = self.graph.nodes[parents[0]].dag
            name = f"+join {join_node[0]}"  # User-defined node names cannot contain "+".
            self.graph.nodes.append(
                FlattenedDagNode(name, "", DagNode(name, DagNodeType.JOIN, line, "", noop=True), dag)
            )
            self._add_dependencies(parents, join_node, line, weak=weak)
            self._add_dependencies(join_node, children, line)
            return
        self._report.budget.charge(steps=(len(parents) + 1) * (len(children) + 1))
        nodes = self.graph.nodes
        for parent in parents:
            nodes[parent].has_children = True
        for child in children:
            needs = nodes[child].needs
            for parent in parents:
                needs[parent] = line if weak and needs.get(parent, line) is not None else None

    def _connect_splices(
        self, line: SourceLocation, names: tuple[str, str], dag: ParsedDagFile, parts: dict[str, _SpliceEndpoints]
    ) -> None:
        """Apply a CONNECT command, which links two spliced-in DAGs through their numbered pins.

        Each PIN_IN node of the second DAG comes to depend on the first DAG's PIN_OUT nodes with the same number.
        """
        for name in names:
            if name not in dag.splices:
                self._report.add_problem(line, f"there is no splice '{format_name(name)}'", name, dag.splices)
                return
        out, into = parts[names[0]].pins["PIN_OUT"], parts[names[1]].pins["PIN_IN"]
        self._report.budget.charge(steps=len(out) + len(into))
        if not out or out.keys() != into.keys():
            given = [
                f"{command} {', '.join(map(str, sorted(pins)[:20])) or 'nothing'}"
                for command, pins in (("PIN_OUT", out), ("PIN_IN", into))
            ]
            self._report.add_problem(
                line,
                f"the pins do not match: {format_name(names[0])} has {given[0]}, "
                f"{format_name(names[1])} has {given[1]}",
            )
            return
        for number, parents in out.items():
            self._add_dependencies(parents, into[number], line)

    # ── Node options and limits ─────────────────────────────────────────────────────────────────────────────────

    def _validate_node_names(self, dag: ParsedDagFile, scope: str) -> None:
        """Report the DAG commands that name an unknown node, and apply those that name a node inside a splice."""
        for name, options in dag.node_options.items():
            if name in dag.nodes or name == ALL_NODES:
                continue
            self._report.budget.charge(steps=len(options))
            if spliced := self._spliced_nodes.get(f"{scope}{name}"):
                copied = (spliced.dag.node_options.get(key, ()) for key in (ALL_NODES, spliced.node.name))
                self._report.budget.charge(steps=sum(map(len, copied)))
                spliced.override_options(options)
                continue
            if name in dag.unsupported_nodes:
                for option in options.values():
                    self._report.set_status(
                        option.line, LineImportStatus.IGNORED, f"{format_name(name)} was not imported"
                    )
                continue
            detail = "is a splice, but this command applies only to nodes" if name in dag.splices else "is not a node"
            for option in options.values():
                self._report.add_problem(option.line, f"'{format_name(name)}' {detail}", name, dag.nodes)
        for pins in dag.pins.values():
            for names in pins.values():
                for name, line in names.items():
                    if name not in dag.nodes:
                        self._report.add_problem(line, f"'{format_name(name)}' is not a node", name, dag.nodes)

    def _add_limits(self, dag: ParsedDagFile, scope: str) -> None:
        """Add a DAG's MAXJOBS limits to the graph. Outer DAGs are processed later, so their limits take precedence."""
        for name, limit in dag.limits.items():
            self.graph.limits[qualify_category(scope, name)] = limit


def apply_rescue(graph: FlattenedDag, text: str, file: str, report: ImportReport) -> None:
    """Apply the DONE and RETRY lines of a rescue file to the graph. Errors are added to `report`."""
    nodes = {node.name: node for node in graph.nodes}
    rescue_dag = ParsedDagFile(file)
    for sequence, statement in enumerate(parse_statements(text, file, report)):
        if statement.command not in ("DONE", "RETRY"):
            message = (
                f"'{format_name(statement.command)}': a rescue file may contain only DONE and RETRY; "
                "import a full rescue DAG as the DAG file"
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


def _apply_rescue_option(node: FlattenedDagNode, command: str, option: DagNodeOption) -> None:
    if command == "DONE":
        node.rescued = True
    elif isinstance(option.value, DagRetryRule):
        node.remaining_retries = (option.line, option.value)


def format_rescue_file(dag: str, nodes: Mapping[str, int], done: Collection[str], failed: Collection[str] = ()) -> str:
    """Return the text of a rescue file. `nodes` maps the name of every node to its remaining retries."""
    lines = [
        "# Rescue DAG file, created after running", f"#   the {dag} DAG file", "# Rescue DAG version: 2.0.1 (partial)",
        "#", f"# Total number of Nodes: {len(nodes)}", f"# Nodes premarked DONE: {len(done)}",
        f"# Nodes that failed: {len(failed)}", f"#   {','.join([*failed, '<ENDLIST>'])}", "",
    ]  # fmt: skip
    for name, retries in nodes.items():
        lines += [f"DONE {name}"] if name in done else []
        lines += [f"RETRY {name} {retries}"] if retries else []
    return "\n".join([*lines, ""])
