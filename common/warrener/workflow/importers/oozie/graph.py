"""Which nodes the token can reach, and which join ends which fork.

The rules are those of Oozie's own validator: no circles, no unknown names, and each fork ends in one join of its own.

The needs of each node, made of the ways that lead to it.

A way is open after one outcome of the task that it comes from. Forks and joins are no tasks: whatever follows them
needs what came before. So a gate is a set of tasks with their outcomes, of which all are needed, or any. Where that is
not enough, because ways of both sorts meet, a joint stands between them: a task without work, with a gate of its own.

The nodes of a workflow, and the ways that the token can take from each.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from functools import reduce
from graphlib import CycleError, TopologicalSorter
from operator import and_

from warrener.core.errors import InvalidWorkflow
from warrener.core.validation import printable
from warrener.fs.confined import Line
from warrener.workflow.importers.base import Verdicts
from warrener.workflow.importers.oozie.document import Element
from warrener.workflow.planning.graph import find_circle, shown_circle

MAX_NODES = 10_000
"""Oozie takes definitions of 100,000 characters by default, which hold a tenth of this."""

OK, ERROR = "succeeded", "failed"
"""The outcomes of an action, by which its ways go on."""


class Sort(StrEnum):
    """The sorts of nodes, by their elements."""

    START = "start"
    ACTION = "action"
    FORK = "fork"
    JOIN = "join"
    DECISION = "decision"
    KILL = "kill"
    END = "end"


@dataclass(frozen=True, slots=True)
class Way:
    """A transition. `outcome`: that of the action which it follows; `condition`: when a decision takes it."""

    to: str
    line: Line
    outcome: str = ""
    condition: str | None = None


@dataclass(frozen=True, slots=True)
class Node:
    """A node with its ways, in their order. The start has no name of its own."""

    name: str
    sort: Sort
    element: Element
    ways: tuple[Way, ...] = ()

    @property
    def line(self) -> Line:
        return self.element.line


class NodeReader:
    """Reads nodes, and notes their lines and problems."""

    def __init__(self, verdicts: Verdicts) -> None:
        self._verdicts = verdicts

    def read(self, element: Element) -> Node:
        """Read the element of a node."""
        sort = Sort(element.name)
        self._verdicts.take(element.line, str(element))
        name = "" if sort is Sort.START else self._attribute(element, "name")
        return Node(name, sort, element, tuple(_WAYS[sort](self, element)) if sort in _WAYS else ())

    def _attribute(self, element: Element, name: str) -> str:
        value = element.attributes.get(name, "").strip()
        if not value:
            self._verdicts.wrong(element.line, f'<{printable(element.name)}> has no {name}="…"')
        return value

    def _way(self, element: Element, outcome: str = "", condition: str | None = None, to: str = "to") -> Way:
        self._verdicts.take(element.line, str(element))
        return Way(self._attribute(element, to), element.line, outcome, condition)

    def only(self, element: Element) -> Iterator[Way]:
        yield self._way(element)

    def of_action(self, element: Element) -> Iterator[Way]:
        for name, outcome in (("ok", OK), ("error", ERROR)):
            found = element.first(name)
            if found is None:
                self._verdicts.wrong(element.line, f'this action has no <{name} to="…"/>')
            else:
                yield self._way(found, outcome)

    def of_fork(self, element: Element) -> Iterator[Way]:
        paths = list(element.each("path"))
        if not paths:
            self._verdicts.wrong(element.line, 'this fork has no <path start="…"/>')
        yield from (self._way(path, to="start") for path in paths)

    def of_decision(self, element: Element) -> Iterator[Way]:
        switch = element.first("switch") or element
        cases, default = list(switch.each("case")), switch.first("default")
        if not cases or default is None:
            self._verdicts.wrong(element.line, "a decision has a <switch> with at least one <case>, and a <default>")
        yield from (self._way(case, condition=case.text) for case in cases)
        if default is not None:
            yield self._way(default)


_WAYS: Mapping[Sort, Callable[[NodeReader, Element], Iterator[Way]]] = {
    Sort.START: NodeReader.only, Sort.ACTION: NodeReader.of_action, Sort.FORK: NodeReader.of_fork,
    Sort.JOIN: NodeReader.only, Sort.DECISION: NodeReader.of_decision,
}  # fmt: skip
"""How the ways of nodes are read; the others have none."""


_MOST_JOINS = 5
"""How many joins of one fork are told."""


@dataclass(frozen=True, slots=True)
class Edge:
    """A way from one node to another, by their numbers. `place`: its own among the ways that lead there."""

    source: int
    target: int
    way: Way
    place: int


class Flow:
    """The nodes of a workflow, by numbers. Problems are noted; without any, all of them are whole."""

    def __init__(self, nodes: Sequence[Node], verdicts: Verdicts) -> None:
        self.nodes = nodes
        self.out: list[list[Edge]] = [[] for _ in nodes]
        self.into: list[list[Edge]] = [[] for _ in nodes]
        """The ways to each node from those that the token can reach."""
        self.order: list[int] = []
        """The nodes that the token can reach, each after those that lead to it."""
        self.forks: dict[int, int] = {}
        """The fork that each join ends."""
        self.joins: dict[int, int] = {}
        """The join of each fork."""
        self.within: set[int] = set()
        """The nodes on the paths of a fork: others may run meanwhile."""
        self.ends: set[int] = set()
        """The nodes from which a way leads to an end."""
        self._verdicts = verdicts
        self._numbers = self._named()
        self._connect()
        if not verdicts.found_problems:
            self._pair()
            self._look_around()

    # ── names and ways ──────────────────────────────────────────────────────────────────────────────────────

    def _named(self) -> dict[str, int]:
        numbers: dict[str, int] = {}
        for n, node in enumerate(self.nodes):
            if node.name and numbers.setdefault(node.name, n) != n:
                first = self.nodes[numbers[node.name]].line
                self._verdicts.wrong(node.line, f"there is a node '{printable(node.name)}' already: {first}")
        return numbers

    def _connect(self) -> None:
        """Follow all ways from the start."""
        left = [n for n, node in enumerate(self.nodes) if node.sort is Sort.START]
        reached = set(left)
        while left:
            n = left.pop()
            for way in self.nodes[n].ways:
                if way.to in self._numbers:
                    target = self._numbers[way.to]
                    edge = Edge(n, target, way, len(self.into[target]))
                    self.out[n].append(edge)
                    self.into[edge.target].append(edge)
                    if edge.target not in reached:
                        reached.add(edge.target)
                        left.append(edge.target)
                elif way.to:
                    self._verdicts.wrong(way.line, f"there is no node '{printable(way.to)}'", way.to, self._numbers)
        if circle := find_circle([[edge.target for edge in out] for out in self.out]):
            names = shown_circle([printable(self.nodes[n].name) for n in circle])
            way = next(edge.way for edge in self.out[circle[0]] if edge.target == circle[1])
            self._verdicts.wrong(way.line, f"leads in a circle: {names}; Oozie knows no loops")
            return
        before = {n: [edge.source for edge in self.into[n]] for n in sorted(reached)}
        self.order = list(TopologicalSorter(before).static_order())

    # ── forks and joins ─────────────────────────────────────────────────────────────────────────────────────

    def _pair(self) -> None:
        """Find the join of each fork: the one that all its paths come to, unless they come to none."""
        joins: dict[int, frozenset[int]] = {}
        """The joins to which the token of a node comes next, not counting those of forks behind the node."""
        for n in reversed(self.order):
            sort = self.nodes[n].sort
            found = _union(
                frozenset([edge.target]) if self.nodes[edge.target].sort is Sort.JOIN else joins[edge.target]
                for edge in self.out[n]
            )
            joins[n] = self._behind(n, found, joins) if sort is Sort.FORK else found
        start = self.order[0]
        for join in sorted(joins[start]):
            self._verdicts.wrong(self.nodes[join].line, "this join is reached by a way without a fork")

    def _behind(self, fork: int, found: frozenset[int], joins: dict[int, frozenset[int]]) -> frozenset[int]:
        """Note the join of a fork; return the joins to which its token comes after that."""
        node = self.nodes[fork]
        if len(found) != 1:
            names = ", ".join(sorted(f"'{printable(self.nodes[join].name)}'" for join in found)[:5])
            says = f"its paths come to different joins: {names}" if found else "none of its paths comes to a join"
            self._verdicts.wrong(node.line, f"the fork '{printable(node.name)}' needs one join: {says}")
            return frozenset()
        (join,) = found
        self.joins[fork] = join
        if self.forks.setdefault(join, fork) != fork:
            names = " and ".join(f"'{printable(self.nodes[n].name)}'" for n in (fork, self.forks[join]))
            self._verdicts.wrong(self.nodes[join].line, f"this join ends two forks, {names}; each needs its own")
        return _union(
            frozenset([edge.target]) if self.nodes[edge.target].sort is Sort.JOIN else joins[edge.target]
            for edge in self.out[join]
        )

    def _look_around(self) -> None:
        for n in self.order:
            node = self.nodes[n]
            before = [self.forks[n]] if n in self.forks else [edge.source for edge in self.into[n]]
            if any(one in self.within or (node.sort is not Sort.JOIN and self._is_fork(one)) for one in before):
                self.within.add(n)
        for n in reversed(self.order):
            if self.nodes[n].sort is Sort.END or any(edge.target in self.ends for edge in self.out[n]):
                self.ends.add(n)

    def _is_fork(self, n: int) -> bool:
        return self.nodes[n].sort is Sort.FORK

    # ── figures ─────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def counts(self) -> dict[str, int]:
        """Count the actions, the transitions, and the pairs of actions of which one may follow the other.

        A pair counts twice if it follows success as well as failure. Nodes count that the token never reaches, too.
        """
        nodes = self.nodes
        known = [[self._numbers[way.to] for way in node.ways if way.to in self._numbers] for node in nodes]
        behind: dict[int, int] = {}
        """The actions to which a node leads, through nodes that are none; as bits, for there may be very many pairs."""
        for n in self._backwards(known):
            behind[n] = 1 << n if nodes[n].sort is Sort.ACTION else 0
            for to in known[n] if nodes[n].sort is not Sort.ACTION else ():
                behind[n] |= behind.get(to, 0)
        actions = [n for n, node in enumerate(nodes) if node.sort is Sort.ACTION]
        edges = sum(behind.get(to, 0).bit_count() for n in actions for to in known[n])
        return {"actions": len(actions), "transitions": sum(len(node.ways) for node in nodes), "edges": edges}

    def _backwards(self, known: Sequence[Sequence[int]]) -> Iterable[int]:
        """Return the nodes, each after those to which it leads; without the unreached ones if these have circles."""
        try:
            return list(TopologicalSorter(dict(enumerate(known))).static_order())
        except CycleError:
            return reversed(self.order)


def _union(sets: Iterable[frozenset[int]]) -> frozenset[int]:
    """Join sets of joins. More than a few are wrong anyway, so the others are left out."""
    found: frozenset[int] = frozenset()
    for one in sets:
        if not one <= found and len(found) < _MOST_JOINS:
            found |= one
    return found


_MOST_SHARED = 10
"""A fork after more tasks than these gets a joint, so that its paths do not repeat all of them."""
_MOST_NEEDS = 1_000_000
"""How many needs the gates of a workflow may have together."""


@dataclass(frozen=True, slots=True)
class Gate:
    """The needs of a node: tasks, each with the outcomes after which it counts. `name`: that of its joint."""

    name: str
    needs: Mapping[str, frozenset[str]]
    is_any: bool = False
    """Whether one of the needs is enough."""
    surely: int = 0
    """The nodes that have succeeded whenever it opens, as bits of their numbers."""


class Gates:
    """The gates of the nodes that the token can reach; a node without one cannot be reached after all."""

    def __init__(self, flow: Flow) -> None:
        self.joints: dict[str, Gate] = {}
        """The tasks without work, by name."""
        self._flow = flow
        self._gates: dict[int, Gate | None] = {}
        self._needs_left = _MOST_NEEDS
        self._arrivals = _arrivals(flow)
        for n in flow.order:
            self._gates[n] = self._count(self._gate(n))

    def __getitem__(self, n: int) -> Gate | None:
        return self._gates[n]

    def settled(self, gate: Gate) -> Gate:
        """Put a joint behind a gate; return the gate that needs nothing but it."""
        self.joints.setdefault(gate.name, gate)
        return Gate(gate.name, {gate.name: frozenset([OK])}, surely=gate.surely)

    def _count(self, gate: Gate | None) -> Gate | None:
        self._needs_left -= len(gate.needs) if gate else 0
        if self._needs_left < 0:
            raise InvalidWorkflow([f"its nodes are too entangled: they have more than {_MOST_NEEDS:,} needs"])
        return gate

    def _gate(self, n: int) -> Gate | None:
        node, into = self._flow.nodes[n], self._flow.into[n]
        if node.sort is Sort.START:
            return Gate("start", {})
        if node.sort is Sort.JOIN:
            return self._all(node.name, [self._count(path) for path in self._paths(n)])
        if node.sort is Sort.END:  # outside of a fork nothing else runs, and the run ends by itself
            into = [edge for edge in into if edge.source in self._flow.within or self._is_fork(edge.source)]
        gate = self._any(node.name, into)
        is_wide = gate is not None and node.sort is Sort.FORK and len(gate.needs) > _MOST_SHARED
        return self.settled(gate) if gate and is_wide else gate

    def _is_fork(self, n: int) -> bool:
        return self._flow.nodes[n].sort is Sort.FORK

    def _paths(self, join: int) -> list[Gate | None]:
        """Return a gate for each path of a fork: any of the ways by which the path comes to its join."""
        into = self._flow.into[join]
        name = self._flow.nodes[join].name
        ways = dict.fromkeys(_bits(self._flow, self._arrivals, edge) for edge in self._flow.out[self._flow.forks[join]])
        return [
            self._any(f"{name}+{number}", [into[place] for place in _places(bits)])
            for number, bits in enumerate(ways, 1)
        ]

    def _behind(self, edge: Edge) -> Gate | None:
        """Return what opens one way."""
        node, gate = self._flow.nodes[edge.source], self._gates[edge.source]
        if gate is None or node.sort not in (Sort.ACTION, Sort.DECISION):
            return gate
        outcome = edge.way.outcome or edge.way.to
        surely = gate.surely | (outcome == OK) << edge.source
        return Gate(f"{node.name}+{outcome}", {node.name: frozenset([outcome])}, surely=surely)

    def _any(self, name: str, edges: Iterable[Edge]) -> Gate | None:
        """Join ways of which one is enough; None if none of them can be taken."""
        found = [gate for edge in edges if (gate := self._behind(edge)) is not None]
        if len(found) <= 1 or any(not gate.needs for gate in found):
            return next((gate for gate in found if not gate.needs), found[0] if found else None)
        needs: dict[str, frozenset[str]] = {}
        surely = reduce(and_, (gate.surely for gate in found))
        for gate in found:
            one = self.settled(gate) if len(gate.needs) > 1 and not gate.is_any else gate
            for task, outcomes in one.needs.items():
                needs[task] = needs.get(task, frozenset()) | outcomes
        return Gate(name, needs, len(needs) > 1, surely)

    def _all(self, name: str, gates: Iterable[Gate | None]) -> Gate | None:
        """Join paths that are all needed; None if one of them never arrives."""
        needs: dict[str, frozenset[str]] = {}
        surely = 0
        for gate in gates:
            if gate is None:
                return None
            surely |= gate.surely
            differs = any(needs.get(task, outcomes) != outcomes for task, outcomes in gate.needs.items())
            needs |= (self.settled(gate) if gate.is_any or differs else gate).needs
        return Gate(name, needs, surely=surely)


def _arrivals(flow: Flow) -> dict[int, int]:
    """Return the ways by which the token of each node can come to its next join, as bits in the order of `into`."""
    found: dict[int, int] = {}
    for n in reversed(flow.order):
        out = flow.out[n]
        if flow.nodes[n].sort is Sort.FORK:  # it goes on behind its join
            out = flow.out[flow.joins[n]]
        bits = 0
        for edge in out:
            bits |= _bits(flow, found, edge)
        found[n] = bits
    return found


def _bits(flow: Flow, arrivals: Mapping[int, int], edge: Edge) -> int:
    if flow.nodes[edge.target].sort is Sort.JOIN:
        return 1 << edge.place
    return arrivals[edge.target]


def _places(bits: int) -> Iterator[int]:
    while bits:
        yield (bits & -bits).bit_length() - 1
        bits &= bits - 1
