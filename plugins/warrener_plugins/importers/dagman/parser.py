"""Parses DAG files, including the files that they include, splice or run as sub-DAGs.

Each DAGMan command has a parser function, which raises `ValueError` with an explanation if the command is malformed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from warrener.core.validation_messages import format_name
from warrener.fs.confined_reader import ConfinedFileReader, MissingFileError, SourceLocation, UnreadableFileError
from warrener.workflows.planning.graph import format_cycle
from warrener_plugins.importers.base import ImportReport, LineImportStatus
from warrener_plugins.importers.dagman.models import (
    ALL_NODES,
    DagAbortRule,
    DagEdge,
    DagFileStatement,
    DagNode,
    DagNodeOption,
    DagNodeScript,
    DagNodeType,
    DagNodeVariable,
    DagRetryRule,
    DagSplice,
    ParsedDagFile,
    join_path,
    parse_assignments,
    parse_statements,
    split_first_token,
)

_DAGMAN_ONLY_REASON = "it only configures DAGMan itself"
IGNORED_COMMANDS = {
    "CONFIG": _DAGMAN_ONLY_REASON,
    "DOT": f"{_DAGMAN_ONLY_REASON}; `warrener status` shows the tasks",
    "ENV": _DAGMAN_ONLY_REASON,
    "JOBSTATE_LOG": f"{_DAGMAN_ONLY_REASON}; `warrener status` shows the states",
    "NODE_STATUS_FILE": f"{_DAGMAN_ONLY_REASON}; `warrener status --json` shows the states",
    "SET_JOB_ATTR": _DAGMAN_ONLY_REASON,
    "SAVE_POINT_FILE": "any run can be rerun from any task: `warrener rerun RUN --from TASK`",
}
"""Commands that do not affect the work and are ignored, each with the reason."""

UNSUPPORTED_COMMANDS = {
    "SERVICE": "service nodes are not supported",
    "PROVISIONER": "provisioner nodes are not supported",
    "TOLERANCE": "a task runs a single job, so partial failure of a job cluster does not apply",
}
"""Commands that cannot be translated, each with the reason."""

UNSUPPORTED_NODE_COMMANDS = ("SERVICE", "PROVISIONER")
"""The `UNSUPPORTED_COMMANDS` that declare a node."""
NODE_REFERENCE_COMMANDS = ("SAVE_POINT_FILE", "TOLERANCE")
"""The `IGNORED_COMMANDS` and `UNSUPPORTED_COMMANDS` that refer to a node declared on another line."""

_MAX_INT = 2**31 - 1
_SCRIPT_TYPES = ("PRE", "POST", "HOLD")


def _parse_int(token: str, minimum: int = -_MAX_INT, maximum: int = _MAX_INT) -> int:
    """Parse an integer. Raise `ValueError` if it is malformed or out of range."""
    try:
        number = int(token[:20])
    except ValueError:
        raise ValueError(f"expected a whole number, got '{format_name(token)}'") from None
    if not minimum <= number <= maximum:
        raise ValueError(f"{number} is not between {minimum} and {maximum}")
    return number


def _split_arguments(statement: DagFileStatement, usage: str, minimum: int, maximum: int | None = None) -> list[str]:
    """Return the tokens of a statement. Raise `ValueError` with the usage if their number is wrong."""
    tokens = statement.split_tokens()
    if not minimum <= len(tokens) <= (maximum or minimum):
        raise ValueError(f"expected {usage}")
    return tokens


def _parse_option(tokens: list[str], name: str, usage: str) -> int | None:
    """Parse a trailing option such as `UNLESS-EXIT 3` or `RETURN 1`."""
    if not tokens:
        return None
    if len(tokens) != 2 or tokens[0].upper().replace("_", "-") != name:  # noqa: PLR2004 - the option and its number
        raise ValueError(f"expected {usage}")
    return _parse_int(tokens[1])


# ── Nodes ───────────────────────────────────────────────────────────────────────────────────────────────────


def parse_node(statement: DagFileStatement, directory: str) -> DagNode:
    """Parse `JOB name file [DIR directory] [NOOP] [DONE]`, or the similar FINAL and SUBDAG commands."""
    tokens, node_type = statement.split_tokens(), DagNodeType(statement.command)
    if node_type is DagNodeType.SUBDAG:
        if not tokens or tokens[0].upper() != "EXTERNAL":
            raise ValueError("expected SUBDAG EXTERNAL NAME FILE")
        tokens = tokens[1:]
    if statement.block is not None:
        tokens = [*tokens[:1], "", *tokens[1:]]
    if len(tokens) < 2:  # noqa: PLR2004 - the name and the file
        raise ValueError(
            f"expected a node name and a {'DAG' if node_type is DagNodeType.SUBDAG else 'submit description'} file"
        )
    node = DagNode(tokens[0], node_type, statement.line, tokens[1], statement.block, directory)
    rest, subdirectory = iter(tokens[2:]), ""
    for token in rest:
        if token.upper() == "DIR":
            subdirectory = next(rest, "")
        elif token.upper() == "NOOP":
            node.noop = True
        elif token.upper() == "DONE":
            node.done = True
        else:
            raise ValueError(f"expected DIR, NOOP or DONE, got '{format_name(token)}'")
    node.directory = join_path(directory, subdirectory)
    return node


def parse_splice(statement: DagFileStatement, directory: str) -> tuple[str, str, str]:
    """Parse `SPLICE name file [DIR directory]`. Return the name, the file and the working directory of its nodes."""
    usage = "SPLICE NAME FILE [DIR DIRECTORY]"
    tokens = _split_arguments(statement, usage, 2, 4)
    if len(tokens) > 2:  # noqa: PLR2004 - the name and the file
        if len(tokens) == 3 or tokens[2].upper() != "DIR":  # noqa: PLR2004 - DIR without a directory
            raise ValueError(f"expected {usage}")
        directory = join_path(directory, tokens[3])
    return tokens[0], join_path(directory, tokens[1]), directory


# ── Node options ────────────────────────────────────────────────────────────────────────────────────────────


def _set_node_options(
    dag: ParsedDagFile, statement: DagFileStatement, sequence: int, node: str, **options: object
) -> None:
    name = ALL_NODES if node.upper() == ALL_NODES else node
    for key, value in options.items():
        dag.node_options.setdefault(name, {})[key] = DagNodeOption(sequence, statement.line, value)


def _parse_retry(dag: ParsedDagFile, statement: DagFileStatement, sequence: int) -> None:
    usage = "RETRY NODE NUMBER [UNLESS-EXIT CODE]"
    node, count, *rest = _split_arguments(statement, usage, 2, 4)
    _set_node_options(
        dag,
        statement,
        sequence,
        node,
        RETRY=DagRetryRule(_parse_int(count, 0), _parse_option(rest, "UNLESS-EXIT", usage)),
    )


def _parse_abort(dag: ParsedDagFile, statement: DagFileStatement, sequence: int) -> None:
    usage = "ABORT-DAG-ON NODE CODE [RETURN CODE]"
    node, code, *rest = _split_arguments(statement, usage, 2, 4)
    returns = _parse_option(rest, "RETURN", usage)
    _set_node_options(dag, statement, sequence, node, ABORT=DagAbortRule(_parse_int(code), returns))


def _build_int_parser(
    command: str, minimum: int = -_MAX_INT, maximum: int = _MAX_INT
) -> Callable[[ParsedDagFile, DagFileStatement, int], None]:
    def parse(dag: ParsedDagFile, statement: DagFileStatement, sequence: int) -> None:
        node, number = _split_arguments(statement, f"{command} NODE NUMBER", 2)
        _set_node_options(dag, statement, sequence, node, **{command: _parse_int(number, minimum, maximum)})

    return parse


def _parse_category(dag: ParsedDagFile, statement: DagFileStatement, sequence: int) -> None:
    node, name = _split_arguments(statement, "CATEGORY NODE NAME", 2)
    _set_node_options(dag, statement, sequence, node, CATEGORY=name)


def _parse_done(dag: ParsedDagFile, statement: DagFileStatement, sequence: int) -> None:
    (node,) = _split_arguments(statement, "DONE NODE", 1)
    if node.upper() == ALL_NODES:
        raise ValueError(f"DAGMan does not accept {ALL_NODES} here; write one line for each node that is done")
    _set_node_options(dag, statement, sequence, node, DONE=True)


def record_node_reference(dag: ParsedDagFile, statement: DagFileStatement, sequence: int) -> None:
    """Record the node that an ignored command refers to, so that an unknown node is still reported."""
    node, _ = split_first_token(statement.text)
    if not node:
        raise ValueError("expected the name of a node")
    _set_node_options(dag, statement, sequence, statement.split_tokens()[0], **{statement.command: None})


def _parse_vars(dag: ParsedDagFile, statement: DagFileStatement, sequence: int) -> str | None:
    node, rest = split_first_token(statement.text)
    mode, remainder = split_first_token(rest)
    appended = mode.upper() == "APPEND"
    found = parse_assignments(remainder if appended or mode.upper() == "PREPEND" else rest)
    if not found:
        raise ValueError('expected VARS NODE NAME="VALUE" …')
    for name, value in found:
        if name.lower().startswith("queue"):
            raise ValueError(f"'{format_name(name)}': a variable name must not begin with queue")
        _set_node_options(dag, statement, sequence, node, **{f"VARS {name.lower()}": DagNodeVariable(value, appended)})
    attributes = [format_name(name) for name, _ in found if name.lower().startswith(("+", "my."))]
    return f"{attributes[0]} is an HTCondor job attribute" if attributes else None


def _parse_script(dag: ParsedDagFile, statement: DagFileStatement, sequence: int) -> None:
    """Parse `SCRIPT [DEFER code seconds] [DEBUG file stream] PRE|POST|HOLD node command`."""
    defer, rest, unused = None, statement.text, {"DEFER", "DEBUG"}
    while True:
        token, rest = split_first_token(rest)
        if token.upper() in _SCRIPT_TYPES:
            break
        options = rest.split(maxsplit=2)
        if token.upper() not in unused or len(options) < 3:  # noqa: PLR2004 - two arguments and the rest
            raise ValueError("expected SCRIPT PRE|POST|HOLD NODE COMMAND")
        if token.upper() == "DEFER":
            defer = (_parse_int(options[0]), _parse_int(options[1], 0))
        unused.remove(token.upper())
        rest = options[2]
    node, command = split_first_token(rest)
    if not command:
        raise ValueError(f"the command for the node '{format_name(node)}' is missing")
    _set_node_options(dag, statement, sequence, node, **{token.upper(): DagNodeScript(command, defer)})


# ── DAG-level commands ──────────────────────────────────────────────────────────────────────────────────────


def _parse_edge(dag: ParsedDagFile, statement: DagFileStatement, _: int) -> None:
    tokens = statement.split_tokens()
    weak = statement.command == "WEAK"
    if weak and (not tokens or tokens.pop(0).upper() != "PARENT"):
        raise ValueError("expected WEAK PARENT NODE … CHILD NODE …")
    child_index = next((n for n, token in enumerate(tokens) if token.upper() == "CHILD"), 0)
    if child_index == 0 or child_index == len(tokens) - 1:
        raise ValueError("expected PARENT NODE … CHILD NODE …")
    dag.edges.append(DagEdge(statement.line, tokens[:child_index], tokens[child_index + 1 :], weak))


def _parse_max_jobs(dag: ParsedDagFile, statement: DagFileStatement, _: int) -> None:
    name, number = _split_arguments(statement, "MAXJOBS CATEGORY NUMBER", 2)
    dag.limits[name] = (statement.line, _parse_int(number, 0))


def _parse_connect(dag: ParsedDagFile, statement: DagFileStatement, _: int) -> None:
    first, second = _split_arguments(statement, "CONNECT SPLICE SPLICE", 2)
    dag.connections.append((statement.line, first, second))


def _parse_pin(dag: ParsedDagFile, statement: DagFileStatement, _: int) -> None:
    node, number = _split_arguments(statement, f"{statement.command} NODE NUMBER", 2)
    dag.pins[statement.command].setdefault(_parse_int(number, 1), {})[node] = statement.line


def _parse_inline_description(dag: ParsedDagFile, statement: DagFileStatement, _: int) -> None:
    if statement.block is None:
        raise ValueError(
            "expected SUBMIT-DESCRIPTION NAME {, followed by the description on separate lines and a closing }"
        )
    dag.descriptions[_split_arguments(statement, "SUBMIT-DESCRIPTION NAME {", 1)[0]] = statement.block


COMMAND_PARSERS: dict[str, Callable[[ParsedDagFile, DagFileStatement, int], str | None]] = {
    "PARENT": _parse_edge,
    "WEAK": _parse_edge,
    "CONNECT": _parse_connect,
    "PIN_IN": _parse_pin,
    "PIN_OUT": _parse_pin,
    "SCRIPT": _parse_script,
    "PRE_SKIP": _build_int_parser("PRE_SKIP", 1, 255),
    "RETRY": _parse_retry,
    "ABORT_DAG_ON": _parse_abort,
    "PRIORITY": _build_int_parser("PRIORITY"),
    "VARS": _parse_vars,
    "DONE": _parse_done,
    "CATEGORY": _parse_category,
    "MAXJOBS": _parse_max_jobs,
    "SUBMIT_DESCRIPTION": _parse_inline_description,
}
"""The parsers of commands that configure nodes or the DAG. A parser returns a reason if it ignored something."""


MAX_DEPTH = 20
"""The maximum nesting depth of includes, splices and sub-DAGs."""


class DagParser:
    """Parses the DAG files of one import. Each file is parsed once per working directory."""

    def __init__(self, directory: ConfinedFileReader, report: ImportReport) -> None:
        self._directory = directory
        self._report = report
        self._cache: dict[tuple[str, str], ParsedDagFile] = {}
        self._include_stack: list[str] = []
        """The files that are currently being parsed. Each file is referenced by the previous one."""
        self._sequence = 0

    def parse(self, file: str, referrer: SourceLocation, work_dir: str = "") -> ParsedDagFile | None:
        """Parse a DAG file whose nodes run in `work_dir`. Return None if the file does not exist.

        Errors are added to the report, either at the `referrer` line or at the offending line of the file.
        """
        cached = self._cache.get((file, work_dir))
        if cached and file not in self._include_stack and len(self._include_stack) + cached.depth <= MAX_DEPTH:
            return cached
        location = self._directory.get_location(file)
        dag = ParsedDagFile(file, work_dir, location)
        if not self._parse_file(dag, file, referrer):
            return None
        self._cache.setdefault((file, work_dir), dag)
        if file not in self._include_stack:
            with self._push_file(file):
                self._parse_nested_dags(dag)
        return dag

    def _parse_file(self, dag: ParsedDagFile, file: str, referrer: SourceLocation) -> bool:
        """Add the statements of a file to a DAG. Return False if the file does not exist."""
        if file in self._include_stack:
            cycle = format_cycle(
                [format_name(name) for name in (*self._include_stack[self._include_stack.index(file) :], file)]
            )
            self._report.add_problem(referrer, f"the files reference each other in a cycle: {cycle}")
            return True
        if len(self._include_stack) >= MAX_DEPTH:
            self._report.add_problem(referrer, f"the files are nested more than {MAX_DEPTH} levels deep")
            return True
        try:
            text = self._report.budget.read(self._directory, file)
        except MissingFileError:
            return False
        except UnreadableFileError as error:
            self._report.add_problem(referrer, str(error))
            return True
        with self._push_file(file):
            for statement in parse_statements(text, self._directory.get_location(file).file, self._report):
                self._handle_statement(dag, statement)
        return True

    @contextmanager
    def _push_file(self, file: str) -> Iterator[None]:
        self._include_stack.append(file)
        try:
            yield
        finally:
            self._include_stack.pop()

    def _handle_statement(self, dag: ParsedDagFile, statement: DagFileStatement) -> None:
        line, command = statement.line, statement.command
        dag.statement_count += 1
        dag.statement_chars += len(statement.text)
        self._report.budget.charge(len(dag.directory), steps=len(dag.nodes) if command == "FINAL" else 1)
        try:
            if command == "INCLUDE":
                self._include(dag, statement)
            elif command in ("JOB", "FINAL", "SUBDAG"):
                self._add_node(dag, parse_node(statement, dag.directory))
            elif command == "SPLICE":
                self._add_splice(dag, line, parse_splice(statement, dag.directory))
            elif command in COMMAND_PARSERS:
                self._sequence += 1
                if reason := COMMAND_PARSERS[command](dag, statement, self._sequence):
                    self._report.set_status(line, LineImportStatus.IGNORED, reason)
            elif command in IGNORED_COMMANDS or command in UNSUPPORTED_COMMANDS:
                self._ignore(dag, statement)
            elif command == "REJECT":
                self._report.add_problem(
                    line, "REJECT marks this file as one that must not run; remove the line to import it"
                )
            else:
                known = (
                    *COMMAND_PARSERS,
                    *IGNORED_COMMANDS,
                    *UNSUPPORTED_COMMANDS,
                    "INCLUDE",
                    "JOB",
                    "FINAL",
                    "SUBDAG",
                    "SPLICE",
                )
                self._report.add_problem(line, f"DAGMan has no command '{format_name(command)}'", command, known)
        except ValueError as error:
            self._report.add_problem(line, f"{format_name(command)}: {error}")

    def _ignore(self, dag: ParsedDagFile, statement: DagFileStatement) -> None:
        """Record the status of a command that is not translated. The node names in it are still validated."""
        command = statement.command
        if command in IGNORED_COMMANDS:
            self._report.set_status(statement.line, LineImportStatus.IGNORED, IGNORED_COMMANDS[command])
        else:
            self._report.set_status(statement.line, LineImportStatus.UNSUPPORTED, UNSUPPORTED_COMMANDS[command])
        if command in UNSUPPORTED_NODE_COMMANDS:
            name = next(iter(statement.split_tokens()), "")
            self._validate_name(dag, name)
            dag.unsupported_nodes[name] = command
        elif command in NODE_REFERENCE_COMMANDS:
            record_node_reference(dag, statement, self._sequence)

    def _include(self, dag: ParsedDagFile, statement: DagFileStatement) -> None:
        tokens = statement.split_tokens()
        if len(tokens) != 1:
            raise ValueError("expected the name of one file")
        if not self._parse_file(dag, join_path(dag.directory, tokens[0]), statement.line):
            raise ValueError(f"there is no file '{format_name(tokens[0])}'")

    def _add_node(self, dag: ParsedDagFile, node: DagNode) -> None:
        self._validate_name(dag, node.name)
        if node.node_type is DagNodeType.FINAL and any(
            other.node_type is DagNodeType.FINAL for other in dag.nodes.values()
        ):
            raise ValueError("a DAG can have only one FINAL node")
        dag.nodes[node.name] = node

    def _add_splice(self, dag: ParsedDagFile, line: SourceLocation, splice: tuple[str, str, str]) -> None:
        name, file, directory = splice
        self._validate_name(dag, name)
        dag.splices[name] = DagSplice(
            line, ParsedDagFile(file, directory)
        )  # A placeholder until the current file has been parsed.

    def _validate_name(self, dag: ParsedDagFile, name: str) -> None:
        if name.upper() in ("", ALL_NODES, "PARENT", "CHILD"):
            raise ValueError(f"'{format_name(name)}' is a DAGMan keyword and cannot be used as a name")
        if "+" in name:
            raise ValueError(
                f"'{format_name(name)}': a name must not contain +, which separates a splice from its nodes"
            )
        other = dag.nodes.get(name) or dag.splices.get(name)
        if other:
            raise ValueError(f"the name '{format_name(name)}' is already used at {other.line}")
        if name in dag.unsupported_nodes:
            raise ValueError(f"the name '{format_name(name)}' is already used by a {dag.unsupported_nodes[name]} node")

    def _parse_nested_dags(self, dag: ParsedDagFile) -> None:
        """Parse the splices and sub-DAGs of a DAG."""
        for name, splice in dag.splices.items():
            found = self.parse(splice.dag.file, splice.line, splice.dag.directory)
            if found is None:
                message = f"there is no file '{format_name(splice.dag.file)}' for the splice {format_name(name)}"
                self._report.add_problem(splice.line, message)
            else:
                splice.dag = found
        for node in dag.nodes.values():
            if node.node_type is DagNodeType.SUBDAG and not node.noop and not node.done:
                node.dag = self.parse(join_path(node.directory, node.source), node.line, node.directory)
        nested = (*(splice.dag for splice in dag.splices.values()), *(node.dag for node in dag.nodes.values()))
        dag.depth += max((inner.depth for inner in nested if inner), default=0)
