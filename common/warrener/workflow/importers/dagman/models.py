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

from warrener.core.validation import format_name
from warrener.fs.confined import SourceLocation
from warrener.workflow.importers.base import ImportReport

DescriptionBlock = tuple[tuple[SourceLocation, str], ...]
"""The lines of a submit description, each with its place."""

_NODE_COMMANDS = {"JOB", "FINAL", "SERVICE", "PROVISIONER"}
_QUOTE_PATTERN = re.compile("[\"']")
_ASSIGNMENT_PATTERN = re.compile(
    r"""([+\w.]+) [ \t]* = [ \t]* (?: "((?:[^"\\]|\\.)*)" | '((?:[^'\\]|\\.)*)' | ([^\s"']+) ) [ \t]*""", re.VERBOSE
)


@dataclass(frozen=True, slots=True)
class Statement:
    """One command: its name in capitals with `_` for `-`, and the text behind it."""

    line: SourceLocation
    command: str
    text: str
    block: DescriptionBlock | None = None
    """The description that follows in braces."""

    def split_tokens(self) -> list[str]:
        """Return the words of the text, without their quotes; raises ValueError if a quote is not closed."""
        if not _QUOTE_PATTERN.search(self.text):
            return self.text.split()
        try:
            return shlex.split(self.text)
        except ValueError:
            raise ValueError("a quote is not closed") from None


def split_first_token(text: str) -> tuple[str, str]:
    """Return the first word of a text and what follows it."""
    token, *rest = text.split(maxsplit=1) or [""]
    return token, rest[0] if rest else ""


def parse_assignments(text: str) -> list[tuple[str, str]]:
    """Read `name="value" other="value"`; raises ValueError."""
    found, offset = [], 0
    text = text.strip()
    while offset < len(text):
        pair = _ASSIGNMENT_PATTERN.match(text, offset)
        if pair is None:
            raise ValueError(f'expected name="value", got {format_name(text[offset : offset + 40])!r}')
        name, double, single, plain = pair.groups()
        quoted = double if double is not None else single
        found.append((name, plain if quoted is None else re.sub(r"\\(.)", r"\1", quoted)))
        offset = pair.end()
    return found


def enumerate_lines(text: str, file: str) -> Iterator[tuple[SourceLocation, str]]:
    """Yield the lines of a text without the spaces around them."""
    for number, line in enumerate(text.split("\n"), 1):
        yield SourceLocation(file, number), line.strip()


def join_continued_lines(lines: Iterator[tuple[SourceLocation, str]]) -> Iterator[tuple[SourceLocation, str]]:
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
        if joined_text := " ".join(parts).strip():
            yield line, joined_text


def parse_statements(text: str, file: str, report: ImportReport) -> Iterator[Statement]:
    """Yield the statements of a DAG file; a description that does not end becomes a problem."""
    lines = enumerate_lines(text, file)
    for line, statement_text in join_continued_lines(lines):
        name, rest = split_first_token(statement_text)
        command = name.upper().replace("-", "_")
        report.add_line(line, statement_text)
        block = None
        if command in _NODE_COMMANDS | {"SUBMIT_DESCRIPTION"} and (opening := _find_block_terminator(rest)):
            before, end = opening
            block, after = _read_block(lines, end)
            if after is None:
                report.add_problem(line, f"the description that begins here does not end: a line with {end} is missing")
                return
            rest = f"{before} {after}"
        yield Statement(line, command, rest, block)


def _find_block_terminator(rest: str) -> tuple[str, str] | None:
    """Return what stands before an inline description, and the sign that ends it; None if there is none."""
    tokens = rest.split(maxsplit=2)
    if len(tokens) < 2:  # noqa: PLR2004 - a name, and the beginning of its description
        return None
    if tokens[1].startswith("{"):
        return tokens[0], "}"
    return (tokens[0], f"@{tokens[1][2:]}") if tokens[1].startswith("@=") else None


def _read_block(lines: Iterator[tuple[SourceLocation, str]], end: str) -> tuple[DescriptionBlock, str | None]:
    """Return the lines up to the end of a description, and what stands behind it; None if it does not end."""
    found: list[tuple[SourceLocation, str]] = []
    for line, text in lines:
        if text == end or text.startswith(f"{end} "):
            return tuple(found), text[len(end) :]
        found.append((line, text))
    return tuple(found), None


T = TypeVar("T")

ALL_NODES = "ALL_NODES"
_UNKNOWN_LOCATION = SourceLocation("", 1)


class NodeType(StrEnum):
    """The sorts of nodes."""

    JOB = "JOB"
    SUBDAG = "SUBDAG"
    FINAL = "FINAL"
    JOIN = "JOIN"  # our own: a point between many parents and many children


class NodeScript(NamedTuple):
    """A PRE or POST script; `again` has the exit code after which it is started again, and the seconds until then."""

    command: str
    defer: tuple[int, int] | None


class RetryRule(NamedTuple):
    """`RETRY 3 UNLESS-EXIT 2`."""

    times: int
    unless_exit: int | None


class AbortRule(NamedTuple):
    """`ABORT-DAG-ON 3 RETURN 1`."""

    exit: int
    return_code: int | None


class NodeVariable(NamedTuple):
    """A variable of VARS. One that is appended wins over the description's own."""

    value: str
    appended: bool


@dataclass(slots=True)
class DagNode:
    """A node as its line says it; `source` is a submit description or a DAG file, below `folder`."""

    name: str
    node_type: NodeType
    line: SourceLocation
    source: str
    block: DescriptionBlock | None = None
    directory: str = ""
    noop: bool = False
    done: bool = False
    dag: Dag | None = None
    """The DAG of a SUBDAG; None if its file is not there."""


class NodeOption(NamedTuple):
    """Something that was said of a node, or of all: the later one counts."""

    sequence: int
    line: SourceLocation
    value: object


@dataclass(slots=True)
class DagEdge:
    """A PARENT … CHILD line, by the names of nodes and splices."""

    line: SourceLocation
    parents: list[str]
    children: list[str]
    weak: bool = False


@dataclass(slots=True)
class Splice:
    """A DAG that is put in under a name."""

    line: SourceLocation
    dag: Dag


@dataclass(slots=True)
class Dag:
    """A DAG file that was read. Its nodes work in `folder`, relative to that of the import."""

    file: str
    directory: str = ""
    location: SourceLocation = _UNKNOWN_LOCATION
    nodes: dict[str, DagNode] = field(default_factory=dict)
    splices: dict[str, Splice] = field(default_factory=dict)
    descriptions: dict[str, DescriptionBlock] = field(default_factory=dict)
    edges: list[DagEdge] = field(default_factory=list)
    connections: list[tuple[SourceLocation, str, str]] = field(default_factory=list)
    pins: dict[str, dict[int, dict[str, SourceLocation]]] = field(default_factory=lambda: {"PIN_IN": {}, "PIN_OUT": {}})
    """By command and number: the names of the nodes."""
    limits: dict[str, tuple[SourceLocation, int]] = field(default_factory=dict)
    """MAXJOBS by category."""
    unsupported_nodes: dict[str, str] = field(default_factory=dict)
    """The nodes that cannot be carried over, by name, each with the command that defines it."""
    node_options: dict[str, dict[str, NodeOption]] = field(default_factory=dict)
    """By node, or ALL_NODES: what commands said of it, by command. Variables have the key `VARS name`."""

    def get_option(self, node: DagNode, key: str, value_type: type[T]) -> tuple[SourceLocation, T] | None:
        """Return what was said last of a node, by itself or by ALL_NODES, with its line."""
        node_option = self.node_options.get(node.name, {}).get(key)
        global_option = (
            self.node_options.get(ALL_NODES, {}).get(key) if node.node_type in (NodeType.JOB, NodeType.SUBDAG) else None
        )
        last = (
            global_option
            if node_option is None or (global_option and global_option.sequence > node_option.sequence)
            else node_option
        )
        return (last.line, last.value) if last and isinstance(last.value, value_type) else None

    def get_variable(self, node: DagNode, name: str) -> NodeVariable | None:
        """Return a variable of a node, by its name in small letters."""
        option = self.get_option(node, f"VARS {name}", NodeVariable)
        return option[1] if option else None


def join_path(directory: str, name: str) -> str:
    """Return the path of a file that is named in a folder."""
    return posixpath.normpath(posixpath.join(directory, name)) if name else directory
