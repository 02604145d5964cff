"""The graph of a DAG: its splices are put in, and its nodes know one another by number.

A splice has no beginning and no end of its own: what goes before it goes before each of its nodes without a parent, and
what follows it follows each of its nodes without a child.

Rescue files of DAGMan: the nodes that are done, and the retries that are left.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace

from warrener.core.validation import printable
from warrener.fs.confined import Line
from warrener.workflow.importers.base import Answer, Verdicts
from warrener.workflow.importers.dagman.models import ALL_NODES, Dag, Edge, Node, Retries, Said, Sort, read_statements
from warrener.workflow.importers.dagman.parser import COMMANDS
from warrener.workflow.importers.dagman.submit_description import BUILT_IN, with_previous_value
from warrener.workflow.planning.graph import find_circle, shown_circle
from warrener.workflow.spec.workflow import MAX_TASKS

MAX_EDGES = 2_000_000
JOIN_FROM = 10_000
"""A line that makes more edges than this gets a join: a task without work between its parents and its children."""


@dataclass(slots=True)
class Placed:
    """A node in its place. `name` and `scope` begin with the splices that it came by, as in `outer+inner+`."""

    name: str
    scope: str
    node: Node
    dag: Dag
    needs: dict[int, Line | None] = field(default_factory=dict)
    """By the number of a parent: the line of a weak edge, None for others."""
    leads_on: bool = False
    """Other nodes follow it."""
    rescued: bool = False
    """A rescue file says that it is done."""
    left: tuple[Line, Retries] | None = None
    """The retries that a rescue file leaves it."""

    @property
    def done(self) -> bool:
        """Tell whether nothing of it is left to do."""
        return self.rescued or self.node.done or self.dag.of(self.node, "DONE", bool) is not None

    @property
    def sub_dag(self) -> Dag | None:
        """The DAG that it runs; None if its task is a job."""
        return None if self.node.noop else self.node.dag

    def variable_before(self, name: str) -> str | None:
        """Return the value of a macro at the first line of the node's description; raises ValueError if too long."""
        built_in = self.name if name in ("job", "dag_node_name") else BUILT_IN.get(name)
        variable = self.dag.variable(self.node, name)
        return with_previous_value(name, variable.value, built_in) if variable and not variable.appended else built_in

    def override(self, said: dict[str, Said]) -> None:
        """Apply commands of an outer DAG to this node only: its own DAG may be spliced in several times."""
        general = {key: one for key, one in self.dag.said.get(ALL_NODES, {}).items() if key not in said}
        own = self.dag.said.get(self.node.name, {}) | said
        self.dag = replace(self.dag, said={ALL_NODES: general, self.node.name: own})

    def retries(self) -> tuple[Line, Retries] | None:
        """Return how often it is tried again, with the line that says so."""
        return self.left or self.dag.of(self.node, "RETRY", Retries)


@dataclass(slots=True)
class Graph:
    """All nodes of a DAG, those of its splices included."""

    nodes: list[Placed] = field(default_factory=list)
    limits: dict[str, tuple[Line, int]] = field(default_factory=dict)
    """MAXJOBS by category, as `category_of` names it."""


def category_of(scope: str, name: str) -> str:
    """Return the whole name of a category: one that begins with + is the same in all splices."""
    return name if name.startswith("+") else f"{scope}{name}"


def put_together(dag: Dag, verdicts: Verdicts) -> Graph:
    """Put the splices of a DAG in; what is wrong becomes a problem."""
    builder = _Builder(verdicts)
    try:
        builder.place(dag, "")
    except _TooLarge as fault:
        verdicts.wrong(dag.begins, str(fault))
        return Graph()
    nodes = builder.graph.nodes
    if not nodes and not verdicts.found_problems:
        verdicts.wrong(dag.begins, "the file has no nodes; a node is written as JOB NAME FILE")
    if circle := find_circle([node.needs for node in nodes]):
        names = shown_circle([printable(nodes[n].name) for n in circle])
        verdicts.wrong(nodes[circle[0]].node.line, f"nodes need one another in a circle: {names}")
    return builder.graph


class _TooLarge(Exception):
    """The graph has more nodes, splices or edges than a workflow may have."""


@dataclass(slots=True)
class _Part:
    """The nodes that a splice brought, by number: those without a parent, those without a child, and its pins."""

    first: list[int]
    last: list[int]
    pins: dict[str, dict[int, list[int]]]


class _Builder:
    """Places the nodes of a DAG and of all its splices."""

    def __init__(self, verdicts: Verdicts) -> None:
        self.graph = Graph()
        self._verdicts = verdicts
        self._splices = 0
        self._edges = 0
        self._spliced: dict[str, Placed] = {}

    def place(self, dag: Dag, scope: str) -> _Part:
        """Add the nodes of a DAG under the names of the splices that lead to it."""
        begin = len(self.graph.nodes)
        self._splices += 1
        if begin + len(dag.nodes) > MAX_TASKS or self._splices > MAX_TASKS:
            raise _TooLarge(f"with its splices it has more than {MAX_TASKS:,} nodes; a workflow has at most as many")
        parts: dict[str, _Part] = {}
        for name, node in dag.nodes.items():
            if node.sort is Sort.FINAL and scope:
                self._verdicts.judge(node.line, Answer.NO, "only the FINAL node of the outermost DAG runs")
                continue
            at = [len(self.graph.nodes)]
            self.graph.nodes.append(Placed(f"{scope}{name}", scope, node, dag))
            parts[name] = _Part(at, at, {})
            if scope:
                self._spliced[f"{scope}{name}"] = self.graph.nodes[-1]
        for name, splice in dag.splices.items():
            parts[name] = self.place(splice.dag, f"{scope}{name}+")
        for edge in dag.edges:
            self._join_up(edge, dag, parts)
        for line, one, other in dag.connections:
            self._connect(line, (one, other), dag, parts)
        self._check_names(dag, scope)
        self._limit(dag, scope)
        return self._part(begin, dag, parts)

    def _part(self, begin: int, dag: Dag, parts: dict[str, _Part]) -> _Part:
        inner = [n for n in range(begin, len(self.graph.nodes)) if self.graph.nodes[n].node.sort is not Sort.FINAL]
        pins = {
            command: {
                number: [n for name in names if name in parts for n in parts[name].first]
                for number, names in all_.items()
            }
            for command, all_ in dag.pins.items()
        }
        return _Part(
            [n for n in inner if not self.graph.nodes[n].needs],
            [n for n in inner if not self.graph.nodes[n].leads_on],
            pins,
        )

    # ── edges ───────────────────────────────────────────────────────────────────────────────────────────────

    def _join_up(self, edge: Edge, dag: Dag, parts: dict[str, _Part]) -> None:
        sides = []
        for names, end in ((edge.parents, "last"), (edge.children, "first")):
            for name in names:
                is_final = name in dag.nodes and dag.nodes[name].sort is Sort.FINAL
                if command := "FINAL" if is_final else dag.missing.get(name):
                    says = f"'{printable(name)}' is {'the' if is_final else 'a'} {command} node"
                    self._verdicts.wrong(edge.line, f"{says}: it has no parent and no child")
                elif name not in parts:
                    self._verdicts.wrong(edge.line, f"there is no node '{printable(name)}'", name, parts)
            sides.append([n for name in names if name in parts for n in getattr(parts[name], end)])
        self._lead(sides[0], sides[1], edge.line, weak=edge.weak)

    def _lead(self, parents: list[int], children: list[int], line: Line, *, weak: bool = False) -> None:
        """Let the children follow the parents; a strong edge wins over a weak one."""
        if len(parents) * len(children) > JOIN_FROM and min(len(parents), len(children)) > 1:
            joint = [len(self.graph.nodes)]
            dag = self.graph.nodes[parents[0]].dag
            name = f"+join {joint[0]}"  # no node can have this name
            self.graph.nodes.append(Placed(name, "", Node(name, Sort.JOIN, line, "", noop=True), dag))
            self._lead(parents, joint, line, weak=weak)
            self._lead(joint, children, line)
            return
        self._edges += len(parents) * len(children)
        if self._edges > MAX_EDGES:
            raise _TooLarge(f"it has more than {MAX_EDGES:,} edges; put a NOOP node between large groups")
        nodes = self.graph.nodes
        for parent in parents:
            nodes[parent].leads_on = True
        for child in children:
            needs = nodes[child].needs
            for parent in parents:
                needs[parent] = line if weak and needs.get(parent, line) is not None else None

    def _connect(self, line: Line, names: tuple[str, str], dag: Dag, parts: dict[str, _Part]) -> None:
        """Let each PIN_IN of the second splice follow the PIN_OUT of the first that has the same number."""
        for name in names:
            if name not in dag.splices:
                self._verdicts.wrong(line, f"there is no splice '{printable(name)}'", name, dag.splices)
                return
        out, into = parts[names[0]].pins["PIN_OUT"], parts[names[1]].pins["PIN_IN"]
        if not out or out.keys() != into.keys():
            given = [
                f"{command} {', '.join(map(str, sorted(pins)[:20])) or 'nothing'}"
                for command, pins in (("PIN_OUT", out), ("PIN_IN", into))
            ]
            self._verdicts.wrong(
                line, f"the pins do not fit: {printable(names[0])} has {given[0]}, {printable(names[1])} has {given[1]}"
            )
            return
        for number, parents in out.items():
            self._lead(parents, into[number], line)

    # ── the rest ────────────────────────────────────────────────────────────────────────────────────────────

    def _check_names(self, dag: Dag, scope: str) -> None:
        """Report commands that name unknown nodes, and apply those that name a node of a splice as `splice+node`."""
        for name, said in dag.said.items():
            if name in dag.nodes or name == ALL_NODES:
                continue
            if spliced := self._spliced.get(f"{scope}{name}"):
                spliced.override(said)
                continue
            if name in dag.missing:
                for one in said.values():
                    self._verdicts.judge(one.line, Answer.LEFT_OUT, f"{printable(name)} was not carried over")
                continue
            about = "is a splice, and this can be said of nodes only" if name in dag.splices else "is no node"
            for one in said.values():
                self._verdicts.wrong(one.line, f"'{printable(name)}' {about}", name, dag.nodes)
        for pins in dag.pins.values():
            for names in pins.values():
                for name, line in names.items():
                    if name not in dag.nodes:
                        self._verdicts.wrong(line, f"'{printable(name)}' is no node", name, dag.nodes)

    def _limit(self, dag: Dag, scope: str) -> None:
        """Take the limits of categories; those of outer DAGs come later, and win."""
        for name, limit in dag.limits.items():
            self.graph.limits[category_of(scope, name)] = limit


def apply_rescue(graph: Graph, text: str, file: str, verdicts: Verdicts) -> None:
    """Mark the nodes that a rescue file calls done; what is wrong with it becomes a problem."""
    nodes = {node.name: node for node in graph.nodes}
    said = Dag(file)
    for turn, statement in enumerate(read_statements(text, file, verdicts)):
        if statement.command not in ("DONE", "RETRY"):
            says = (
                f"'{printable(statement.command)}': only DONE and RETRY stand beside a DAG; import a whole one itself"
            )
            verdicts.wrong(statement.line, says)
            continue
        try:
            COMMANDS[statement.command](said, statement, turn)
        except ValueError as fault:
            verdicts.wrong(statement.line, f"{statement.command}: {fault}")
    for name, words in said.said.items():
        node = nodes.get(name)
        for command, one in words.items():
            if node is None:
                verdicts.wrong(one.line, f"the DAG has no node '{printable(name)}'", name, nodes)
            else:
                _mark(node, command, one)


def _mark(node: Placed, command: str, said: Said) -> None:
    if command == "DONE":
        node.rescued = True
    elif isinstance(said.value, Retries):
        node.left = (said.line, said.value)


def write_rescue(dag: str, nodes: Mapping[str, int], done: Collection[str], failed: Collection[str] = ()) -> str:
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
