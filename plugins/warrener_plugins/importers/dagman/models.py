r"""The statements of a DAG file, and the model of a parsed file with its includes.

A statement is one logical line. Lines that end with `\` are joined, and an inline submit description between `{` and
`}` belongs to the statement that opens it.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple, TypeVar

from warrener.core.validation_messages import format_name
from warrener.fs.confined_reader import SourceLocation
from warrener_plugins.importers.base import ImportReport

DescriptionBlock = tuple[tuple[SourceLocation, str], ...]
"""The lines of a submit description, each with its source location."""

_NODE_COMMANDS = {"JOB", "FINAL", "SERVICE", "PROVISIONER"}
_QUOTE_PATTERN = re.compile("[\"']")
_QUOTED_PATTERN = re.compile(r""" "(?:[^"\\]|\\.)*" | '[^']*' | \\. """, re.VERBOSE)
_TOKEN_PATTERN = re.compile(rf"""( (?: [^\s"'\\] | {_QUOTED_PATTERN.pattern} )+ ) \s*""", re.VERBOSE)
_ASSIGNMENT_PATTERN = re.compile(
    r"""([+\w.]+) [ \t]* = [ \t]* (?: "((?:[^"\\]|\\.)*)" | '((?:[^'\\]|\\.)*)' | ([^\s"']+) ) [ \t]*""", re.VERBOSE
)


@dataclass(frozen=True, slots=True)
class DagFileStatement:
    """One DAG command. `command` is its name in upper case with `-` replaced by `_`, and `text` is the rest."""

    line: SourceLocation
    command: str
    text: str
    block: DescriptionBlock | None = None
    """The inline submit description that follows in braces, if any."""

    def split_tokens(self) -> list[str]:
        """Split the text into unquoted tokens. Raise `ValueError` if a quote is not closed."""
        if not _QUOTE_PATTERN.search(self.text):
            return self.text.split()
        tokens, offset = [], 0
        text = self.text.strip()
        while offset < len(text):  # `shlex.split` would take quadratic time for a long token.
            if (token := _TOKEN_PATTERN.match(text, offset)) is None:
                raise ValueError("a quote is not closed")
            tokens.append(_QUOTED_PATTERN.sub(_unquote, token[1]))
            offset = token.end()
        return tokens


def _unquote(found: re.Match[str]) -> str:
    text = found[0]
    if text.startswith("\\"):
        return text[1:]
    return text[1:-1] if text.startswith("'") else re.sub(r'\\(["\\])', r"\1", text[1:-1])


def split_first_token(text: str) -> tuple[str, str]:
    """Return the first token of `text` and the remainder."""
    token, *rest = text.split(maxsplit=1) or [""]
    return token, rest[0] if rest else ""


def parse_assignments(text: str) -> list[tuple[str, str]]:
    """Parse `name="value" other="value"` into pairs. Raise `ValueError` on a syntax error."""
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
    """Yield each line with its location, stripped of surrounding whitespace."""
    for number, line in enumerate(text.split("\n"), 1):
        yield SourceLocation(file, number), line.strip()


def join_continued_lines(lines: Iterator[tuple[SourceLocation, str]]) -> Iterator[tuple[SourceLocation, str]]:
    r"""Join each line that ends with `\` to the next line, and skip comments and blank lines."""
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


def parse_statements(text: str, file: str, report: ImportReport) -> Iterator[DagFileStatement]:
    """Yield the statements of a DAG file. An unterminated inline description is reported as a problem."""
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
                report.add_problem(line, f"the inline submit description is not closed: a line with {end} is missing")
                return
            rest = f"{before} {after}"
        yield DagFileStatement(line, command, rest, block)


def _find_block_terminator(rest: str) -> tuple[str, str] | None:
    """If a DAG command opens an inline submit description, return the name before it and its closing text."""
    tokens = rest.split(maxsplit=2)
    if len(tokens) < 2:  # noqa: PLR2004 - a name and the start of its description
        return None
    if tokens[1].startswith("{"):
        return tokens[0], "}"
    return (tokens[0], f"@{tokens[1][2:]}") if tokens[1].startswith("@=") else None


def _read_block(lines: Iterator[tuple[SourceLocation, str]], end: str) -> tuple[DescriptionBlock, str | None]:
    """Read an inline submit description up to the closing text `end`. Return its lines, and the text after `end`.

    That text is None if the description is never closed.
    """
    found: list[tuple[SourceLocation, str]] = []
    for line, text in lines:
        if text == end or text.startswith(f"{end} "):
            return tuple(found), text[len(end) :]
        found.append((line, text))
    return tuple(found), None


T = TypeVar("T")

ALL_NODES = "ALL_NODES"
_UNKNOWN_LOCATION = SourceLocation("", 1)


class DagNodeType(StrEnum):
    """The types of DAG nodes."""

    JOB = "JOB"
    SUBDAG = "SUBDAG"
    FINAL = "FINAL"
    JOIN = "JOIN"  # Not a DAGMan type: the importer inserts it between many parents and many children.


class DagNodeScript(NamedTuple):
    """A PRE or POST script. `defer` holds the exit code that restarts the script, and the delay in seconds."""

    command: str
    defer: tuple[int, int] | None


class DagRetryRule(NamedTuple):
    """The arguments of a command such as `RETRY node 3 UNLESS-EXIT 2`."""

    times: int
    unless_exit: int | None


class DagAbortRule(NamedTuple):
    """The arguments of a command such as `ABORT-DAG-ON node 3 RETURN 1`."""

    exit: int
    return_code: int | None


class DagNodeVariable(NamedTuple):
    """A variable set by VARS. An appended variable overrides the value in the submit description."""

    value: str
    appended: bool


@dataclass(slots=True)
class DagNode:
    """A node as declared in the DAG file. `source` is a submit description or DAG file, relative to `directory`."""

    name: str
    node_type: DagNodeType
    line: SourceLocation
    source: str
    block: DescriptionBlock | None = None
    directory: str = ""
    noop: bool = False
    done: bool = False
    dag: ParsedDagFile | None = None
    """The DAG of a SUBDAG node, or None if its file does not exist."""


class DagNodeOption(NamedTuple):
    """The value that a DAG command such as RETRY sets for one node or for ALL_NODES.

    If both set it, the one with the higher `sequence`, which came later, takes precedence.
    """

    sequence: int
    line: SourceLocation
    value: object


@dataclass(slots=True)
class DagEdge:
    """A `PARENT … CHILD` line. It refers to nodes and splices by name."""

    line: SourceLocation
    parents: list[str]
    children: list[str]
    weak: bool = False


@dataclass(slots=True)
class DagSplice:
    """A DAG whose nodes are included in another DAG by a SPLICE command."""

    line: SourceLocation
    dag: ParsedDagFile


@dataclass(slots=True)
class ParsedDagFile:
    """A parsed DAG file. Its nodes run in `directory`, which is relative to the import directory."""

    file: str
    directory: str = ""
    location: SourceLocation = _UNKNOWN_LOCATION
    depth: int = 1
    """The number of levels of splices and sub-DAGs, including this file."""
    statement_count: int = 0
    statement_chars: int = 0
    nodes: dict[str, DagNode] = field(default_factory=dict)
    splices: dict[str, DagSplice] = field(default_factory=dict)
    descriptions: dict[str, DescriptionBlock] = field(default_factory=dict)
    edges: list[DagEdge] = field(default_factory=list)
    connections: list[tuple[SourceLocation, str, str]] = field(default_factory=list)
    pins: dict[str, dict[int, dict[str, SourceLocation]]] = field(default_factory=lambda: {"PIN_IN": {}, "PIN_OUT": {}})
    """The names of the pin nodes, by command and pin number."""
    limits: dict[str, tuple[SourceLocation, int]] = field(default_factory=dict)
    """The MAXJOBS limits, by category."""
    unsupported_nodes: dict[str, str] = field(default_factory=dict)
    """Maps the name of each unsupported node to the command that declares it."""
    node_options: dict[str, dict[str, DagNodeOption]] = field(default_factory=dict)
    """The options by node name (or ALL_NODES), and then by command. A variable has the key `VARS name`."""

    def get_option(self, node: DagNode, key: str, value_type: type[T]) -> tuple[SourceLocation, T] | None:
        """Return the line and value of the last setting of an option, either for this node or for ALL_NODES."""
        node_option = self.node_options.get(node.name, {}).get(key)
        global_option = (
            self.node_options.get(ALL_NODES, {}).get(key)
            if node.node_type in (DagNodeType.JOB, DagNodeType.SUBDAG)
            else None
        )
        last = (
            global_option
            if node_option is None or (global_option and global_option.sequence > node_option.sequence)
            else node_option
        )
        return (last.line, last.value) if last and isinstance(last.value, value_type) else None

    def get_variable(self, node: DagNode, name: str) -> DagNodeVariable | None:
        """Return the variable that a VARS line sets for a node, or None. `name` must be in lower case."""
        option = self.get_option(node, f"VARS {name}", DagNodeVariable)
        return option[1] if option else None


def join_path(directory: str, name: str) -> str:
    """Return the normalized path of `name` relative to `directory`."""
    return posixpath.normpath(posixpath.join(directory, name)) if name else directory
