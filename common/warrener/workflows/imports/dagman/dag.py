"""One DAG file, with the files that it includes: its nodes, and what is said of them."""

from __future__ import annotations

import posixpath
from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple, TypeVar

from warrener.files.folder import Line
from warrener.workflows.imports.dagman.statements import Block

T = TypeVar("T")

ALL_NODES = "ALL_NODES"
_NOWHERE = Line("", 1)


class Sort(StrEnum):
    """The sorts of nodes."""

    JOB = "JOB"
    SUBDAG = "SUBDAG"
    FINAL = "FINAL"
    JOIN = "JOIN"  # our own: a point between many parents and many children


class Script(NamedTuple):
    """A PRE or POST script; `again` has the exit code after which it is started again, and the seconds until then."""

    command: str
    again: tuple[int, int] | None


class Retries(NamedTuple):
    """`RETRY 3 UNLESS-EXIT 2`."""

    times: int
    unless: int | None


class Abort(NamedTuple):
    """`ABORT-DAG-ON 3 RETURN 1`."""

    exit: int
    returns: int | None


class Var(NamedTuple):
    """A variable of VARS. One that is appended wins over the description's own."""

    value: str
    appended: bool


@dataclass(slots=True)
class Node:
    """A node as its line says it; `source` is a submit description or a DAG file, below `folder`."""

    name: str
    sort: Sort
    line: Line
    source: str
    block: Block | None = None
    folder: str = ""
    noop: bool = False
    done: bool = False
    dag: Dag | None = None
    """The DAG of a SUBDAG; None if its file is not there."""


class Said(NamedTuple):
    """Something that was said of a node, or of all: the later one counts."""

    turn: int
    line: Line
    value: object


@dataclass(slots=True)
class Edge:
    """A PARENT … CHILD line, by the names of nodes and splices."""

    line: Line
    parents: list[str]
    children: list[str]
    weak: bool = False


@dataclass(slots=True)
class Splice:
    """A DAG that is put in under a name."""

    line: Line
    dag: Dag


@dataclass(slots=True)
class Dag:
    """A DAG file that was read. Its nodes work in `folder`, relative to that of the import."""

    file: str
    folder: str = ""
    begins: Line = _NOWHERE
    nodes: dict[str, Node] = field(default_factory=dict)
    splices: dict[str, Splice] = field(default_factory=dict)
    descriptions: dict[str, Block] = field(default_factory=dict)
    edges: list[Edge] = field(default_factory=list)
    connections: list[tuple[Line, str, str]] = field(default_factory=list)
    pins: dict[str, dict[int, dict[str, Line]]] = field(default_factory=lambda: {"PIN_IN": {}, "PIN_OUT": {}})
    """By command and number: the names of the nodes."""
    limits: dict[str, tuple[Line, int]] = field(default_factory=dict)
    """MAXJOBS by category."""
    missing: dict[str, str] = field(default_factory=dict)
    """The nodes that cannot be carried over, by name, each with the command that defines it."""
    said: dict[str, dict[str, Said]] = field(default_factory=dict)
    """By node, or ALL_NODES: what commands said of it, by command. Variables have the key `VARS name`."""

    def of(self, node: Node, key: str, kind: type[T]) -> tuple[Line, T] | None:
        """Return what was said last of a node, by itself or by ALL_NODES, with its line."""
        own = self.said.get(node.name, {}).get(key)
        general = self.said.get(ALL_NODES, {}).get(key) if node.sort in (Sort.JOB, Sort.SUBDAG) else None
        last = general if own is None or (general and general.turn > own.turn) else own
        return (last.line, last.value) if last and isinstance(last.value, kind) else None

    def variable(self, node: Node, name: str) -> Var | None:
        """Return a variable of a node, by its name in small letters."""
        said = self.of(node, f"VARS {name}", Var)
        return said[1] if said else None


def below(folder: str, name: str) -> str:
    """Return the path of a file that is named in a folder."""
    return posixpath.normpath(posixpath.join(folder, name)) if name else folder
