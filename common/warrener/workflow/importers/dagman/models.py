r"""A DAG file as statements: its lines, joined where they end with `\`, and the descriptions between `{` and `}`.

One DAG file, with the files that it includes: its nodes, and what is said of them.
"""

from __future__ import annotations

import posixpath
import re
import shlex
from collections.abc import Iterator
from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple, TypeVar

from warrener.core.validation import printable
from warrener.fs.confined import Line
from warrener.workflow.importers.base import Verdicts

Block = tuple[tuple[Line, str], ...]
"""The lines of a submit description, each with its place."""

_NODES = {"JOB", "FINAL", "SERVICE", "PROVISIONER"}
_QUOTED = re.compile("[\"']")
_PAIR = re.compile(
    r"""([+\w.]+) [ \t]* = [ \t]* (?: "((?:[^"\\]|\\.)*)" | '((?:[^'\\]|\\.)*)' | ([^\s"']+) ) [ \t]*""", re.VERBOSE
)


@dataclass(frozen=True, slots=True)
class Statement:
    """One command: its name in capitals with `_` for `-`, and the text behind it."""

    line: Line
    command: str
    text: str
    block: Block | None = None
    """The description that follows in braces."""

    def words(self) -> list[str]:
        """Return the words of the text, without their quotes; raises ValueError if a quote is not closed."""
        if not _QUOTED.search(self.text):
            return self.text.split()
        try:
            return shlex.split(self.text)
        except ValueError:
            raise ValueError("a quote is not closed") from None


def first_word(text: str) -> tuple[str, str]:
    """Return the first word of a text and what follows it."""
    word, *rest = text.split(maxsplit=1) or [""]
    return word, rest[0] if rest else ""


def pairs(text: str) -> list[tuple[str, str]]:
    """Read `name="value" other="value"`; raises ValueError."""
    found, at = [], 0
    text = text.strip()
    while at < len(text):
        pair = _PAIR.match(text, at)
        if pair is None:
            raise ValueError(f'expected name="value", got {printable(text[at : at + 40])!r}')
        name, double, single, plain = pair.groups()
        quoted = double if double is not None else single
        found.append((name, plain if quoted is None else re.sub(r"\\(.)", r"\1", quoted)))
        at = pair.end()
    return found


def numbered(text: str, file: str) -> Iterator[tuple[Line, str]]:
    """Yield the lines of a text without the spaces around them."""
    for number, line in enumerate(text.split("\n"), 1):
        yield Line(file, number), line.strip()


def joined(lines: Iterator[tuple[Line, str]]) -> Iterator[tuple[Line, str]]:
    r"""Join lines that end with `\` to the next one, and leave out comments and empty lines."""
    for line, text in lines:
        if not text or text.startswith(("#", "//")):
            continue
        parts = [text]
        while parts[-1].endswith("\\"):
            parts[-1] = parts[-1][:-1]
            following = next(lines, (line, ""))[1]
            while following.startswith("#"):
                following = next(lines, (line, ""))[1]
            parts.append(following)
        if whole := " ".join(parts).strip():
            yield line, whole


def read_statements(text: str, file: str, verdicts: Verdicts) -> Iterator[Statement]:
    """Yield the statements of a DAG file; a description that does not end becomes a problem."""
    lines = numbered(text, file)
    for line, said in joined(lines):
        name, rest = first_word(said)
        command = name.upper().replace("-", "_")
        verdicts.take(line, said)
        block = None
        if command in _NODES | {"SUBMIT_DESCRIPTION"} and (opening := _end_of_block(rest)):
            before, end = opening
            block, after = _block(lines, end)
            if after is None:
                verdicts.wrong(line, f"the description that begins here does not end: a line with {end} is missing")
                return
            rest = f"{before} {after}"
        yield Statement(line, command, rest, block)


def _end_of_block(rest: str) -> tuple[str, str] | None:
    """Return what stands before an inline description, and the sign that ends it; None if there is none."""
    words = rest.split(maxsplit=2)
    if len(words) < 2:  # noqa: PLR2004 - a name, and the beginning of its description
        return None
    if words[1].startswith("{"):
        return words[0], "}"
    return (words[0], f"@{words[1][2:]}") if words[1].startswith("@=") else None


def _block(lines: Iterator[tuple[Line, str]], end: str) -> tuple[Block, str | None]:
    """Return the lines up to the end of a description, and what stands behind it; None if it does not end."""
    found: list[tuple[Line, str]] = []
    for line, text in lines:
        if text == end or text.startswith(f"{end} "):
            return tuple(found), text[len(end) :]
        found.append((line, text))
    return tuple(found), None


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
