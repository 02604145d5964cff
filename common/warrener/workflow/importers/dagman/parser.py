"""The commands of DAGMan: what the words of each mean. Each reader raises ValueError, which says what is wrong.

Reads DAG files, with those that they include, splice and run as sub-DAGs.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from warrener.core.validation import printable
from warrener.fs.confined import Folder, Line, Missing, Unreadable
from warrener.workflow.importers.base import Answer, Verdicts
from warrener.workflow.importers.dagman.models import (
    ALL_NODES,
    Abort,
    Dag,
    Edge,
    Node,
    Retries,
    Said,
    Script,
    Sort,
    Splice,
    Statement,
    Var,
    below,
    first_word,
    pairs,
    read_statements,
)
from warrener.workflow.planning.graph import shown_circle

_ABOUT_DAGMAN = "it is about DAGMan itself"
LEFT_OUT = {
    "CONFIG": _ABOUT_DAGMAN,
    "DOT": f"{_ABOUT_DAGMAN}; `warrener status` shows the tasks",
    "ENV": _ABOUT_DAGMAN,
    "JOBSTATE_LOG": f"{_ABOUT_DAGMAN}; `warrener status` shows the states",
    "NODE_STATUS_FILE": f"{_ABOUT_DAGMAN}; `warrener status --json` shows the states",
    "SET_JOB_ATTR": _ABOUT_DAGMAN,
    "SAVE_POINT_FILE": "every run can be taken up again at any task: `warrener rerun RUN --from TASK`",
}
"""Commands without which the work is the same, each with the reason."""

NOT_CARRIED = {
    "SERVICE": "there are no tasks that run beside all others",
    "PROVISIONER": "there is no task that gets resources for others",
    "TOLERANCE": "a task runs one job, so it cannot tolerate the failure of some of its jobs",
}
"""Commands that cannot be carried over, each with the reason."""

UNSUPPORTED_NODES = ("SERVICE", "PROVISIONER")
"""Those of `NOT_CARRIED` that define a node."""
ABOUT_A_NODE = ("SAVE_POINT_FILE", "TOLERANCE")
"""Those of `LEFT_OUT` and `NOT_CARRIED` that name a node which another line defines."""

_MOST = 2**31 - 1
_SCRIPTS = ("PRE", "POST", "HOLD")


def _number(word: str, least: int = -_MOST, most: int = _MOST) -> int:
    """Read a whole number; raises ValueError."""
    try:
        number = int(word[:20])
    except ValueError:
        raise ValueError(f"expected a whole number, got '{printable(word)}'") from None
    if not least <= number <= most:
        raise ValueError(f"{number} is no number from {least} to {most}")
    return number


def _counted(statement: Statement, form: str, least: int, most: int | None = None) -> list[str]:
    """Return the words of a statement if there are as many as there should be."""
    words = statement.words()
    if not least <= len(words) <= (most or least):
        raise ValueError(f"write it as {form}")
    return words


def _option(words: list[str], name: str, form: str) -> int | None:
    """Read `UNLESS-EXIT 3` or `RETURN 1` at the end of a statement."""
    if not words:
        return None
    if len(words) != 2 or words[0].upper().replace("_", "-") != name:  # noqa: PLR2004 - the option and its number
        raise ValueError(f"write it as {form}")
    return _number(words[1])


# ── nodes ───────────────────────────────────────────────────────────────────────────────────────────────────


def node_of(statement: Statement, folder: str) -> Node:
    """Read `JOB name file [DIR folder] [NOOP] [DONE]`, and FINAL and SUBDAG, which are alike."""
    words, sort = statement.words(), Sort(statement.command)
    if sort is Sort.SUBDAG:
        if not words or words[0].upper() != "EXTERNAL":
            raise ValueError("write it as SUBDAG EXTERNAL NAME FILE")
        words = words[1:]
    if statement.block is not None:
        words = [*words[:1], "", *words[1:]]
    if len(words) < 2:  # noqa: PLR2004 - the name and the file
        raise ValueError(f"expected a name and the file of its {'DAG' if sort is Sort.SUBDAG else 'description'}")
    node = Node(words[0], sort, statement.line, words[1], statement.block, folder)
    rest = iter(words[2:])
    for word in rest:
        if word.upper() == "DIR":
            node.folder = below(folder, next(rest, ""))
        elif word.upper() == "NOOP":
            node.noop = True
        elif word.upper() == "DONE":
            node.done = True
        else:
            raise ValueError(f"expected DIR, NOOP or DONE, got '{printable(word)}'")
    return node


def place_of_dag(statement: Statement, folder: str) -> tuple[str, str, str]:
    """Read `SPLICE name file [DIR folder]`: return its name, its file and the folder where its nodes work."""
    form = "SPLICE NAME FILE [DIR FOLDER]"
    words = _counted(statement, form, 2, 4)
    if len(words) > 2:  # noqa: PLR2004 - the name and the file
        if len(words) == 3 or words[2].upper() != "DIR":  # noqa: PLR2004 - DIR without a folder
            raise ValueError(f"write it as {form}")
        folder = below(folder, words[3])
    return words[0], below(folder, words[1]), folder


# ── what is said of nodes ───────────────────────────────────────────────────────────────────────────────────


def _say(dag: Dag, statement: Statement, turn: int, node: str, **said: object) -> None:
    name = ALL_NODES if node.upper() == ALL_NODES else node
    for key, value in said.items():
        dag.said.setdefault(name, {})[key] = Said(turn, statement.line, value)


def _retry(dag: Dag, statement: Statement, turn: int) -> None:
    form = "RETRY NODE NUMBER [UNLESS-EXIT CODE]"
    node, count, *rest = _counted(statement, form, 2, 4)
    _say(dag, statement, turn, node, RETRY=Retries(_number(count, 0), _option(rest, "UNLESS-EXIT", form)))


def _abort(dag: Dag, statement: Statement, turn: int) -> None:
    form = "ABORT-DAG-ON NODE CODE [RETURN CODE]"
    node, code, *rest = _counted(statement, form, 2, 4)
    returns = _option(rest, "RETURN", form)
    _say(dag, statement, turn, node, ABORT=Abort(_number(code), returns))


def _numbered(command: str, least: int = -_MOST, most: int = _MOST) -> Callable[[Dag, Statement, int], None]:
    def read(dag: Dag, statement: Statement, turn: int) -> None:
        node, number = _counted(statement, f"{command} NODE NUMBER", 2)
        _say(dag, statement, turn, node, **{command: _number(number, least, most)})

    return read


def _category(dag: Dag, statement: Statement, turn: int) -> None:
    node, name = _counted(statement, "CATEGORY NODE NAME", 2)
    _say(dag, statement, turn, node, CATEGORY=name)


def _done(dag: Dag, statement: Statement, turn: int) -> None:
    (node,) = _counted(statement, "DONE NODE", 1)
    if node.upper() == ALL_NODES:
        raise ValueError(f"DAGMan does not accept {ALL_NODES} here; write one line for each node that is done")
    _say(dag, statement, turn, node, DONE=True)


def note_node_reference(dag: Dag, statement: Statement, turn: int) -> None:
    """Record the node that an ignored command names, so that an unknown node is still reported."""
    node, _ = first_word(statement.text)
    if not node:
        raise ValueError("expected the name of a node")
    _say(dag, statement, turn, statement.words()[0], **{statement.command: None})


def _variables(dag: Dag, statement: Statement, turn: int) -> str | None:
    node, rest = first_word(statement.text)
    how, behind = first_word(rest)
    appended = how.upper() == "APPEND"
    found = pairs(behind if appended or how.upper() == "PREPEND" else rest)
    if not found:
        raise ValueError('write it as VARS NODE NAME="VALUE" …')
    for name, value in found:
        if name.lower().startswith("queue"):
            raise ValueError(f"'{printable(name)}': the name of a variable does not begin with queue")
        _say(dag, statement, turn, node, **{f"VARS {name.lower()}": Var(value, appended)})
    attributes = [printable(name) for name, _ in found if name.lower().startswith(("+", "my."))]
    return f"{attributes[0]} is an attribute for HTCondor" if attributes else None


def _script(dag: Dag, statement: Statement, turn: int) -> None:
    """Read `SCRIPT [DEFER code seconds] [DEBUG file stream] PRE|POST|HOLD node command`."""
    again, rest = None, statement.text
    while True:
        word, rest = first_word(rest)
        if word.upper() in _SCRIPTS:
            break
        options = rest.split(maxsplit=2)
        if word.upper() not in ("DEFER", "DEBUG") or len(options) < 3:  # noqa: PLR2004 - two words, and the rest
            raise ValueError("write it as SCRIPT PRE NODE COMMAND, or with POST or HOLD")
        if word.upper() == "DEFER":
            again = (_number(options[0]), _number(options[1], 0))
        rest = options[2]
    node, command = first_word(rest)
    if not command:
        raise ValueError(f"names no command for the node '{printable(node)}'")
    _say(dag, statement, turn, node, **{word.upper(): Script(command, again)})


# ── the DAG ─────────────────────────────────────────────────────────────────────────────────────────────────


def _edge(dag: Dag, statement: Statement, _: int) -> None:
    words = statement.words()
    weak = statement.command == "WEAK"
    if weak and (not words or words.pop(0).upper() != "PARENT"):
        raise ValueError("write it as WEAK PARENT NODE … CHILD NODE …")
    at = next((n for n, word in enumerate(words) if word.upper() == "CHILD"), 0)
    if at == 0 or at == len(words) - 1:
        raise ValueError("write it as PARENT NODE … CHILD NODE …")
    dag.edges.append(Edge(statement.line, words[:at], words[at + 1 :], weak))


def _limit(dag: Dag, statement: Statement, _: int) -> None:
    name, number = _counted(statement, "MAXJOBS CATEGORY NUMBER", 2)
    dag.limits[name] = (statement.line, _number(number, 0))


def _connect(dag: Dag, statement: Statement, _: int) -> None:
    first, second = _counted(statement, "CONNECT SPLICE SPLICE", 2)
    dag.connections.append((statement.line, first, second))


def _pin(dag: Dag, statement: Statement, _: int) -> None:
    node, number = _counted(statement, f"{statement.command} NODE NUMBER", 2)
    dag.pins[statement.command].setdefault(_number(number, 1), {})[node] = statement.line


def _description(dag: Dag, statement: Statement, _: int) -> None:
    if statement.block is None:
        raise ValueError("write it as SUBMIT-DESCRIPTION NAME {, with the description in the lines below, and }")
    dag.descriptions[_counted(statement, "SUBMIT-DESCRIPTION NAME {", 1)[0]] = statement.block


COMMANDS: dict[str, Callable[[Dag, Statement, int], str | None]] = {
    "PARENT": _edge, "WEAK": _edge, "CONNECT": _connect, "PIN_IN": _pin, "PIN_OUT": _pin,
    "SCRIPT": _script, "PRE_SKIP": _numbered("PRE_SKIP", 1, 255), "RETRY": _retry, "ABORT_DAG_ON": _abort,
    "PRIORITY": _numbered("PRIORITY"), "VARS": _variables, "DONE": _done,
    "CATEGORY": _category, "MAXJOBS": _limit, "SUBMIT_DESCRIPTION": _description,
}  # fmt: skip
"""The commands that say something of nodes or of the DAG, by their names; each returns what of it is left out."""


MAX_DEPTH = 20
"""How deep files may include, splice and start one another."""
MAX_DAGS = 10_000
"""How many DAG files an import reads, each as often as it is included."""


class DagReader:
    """Reads the DAG files of one import, each once for each folder that its nodes work in."""

    def __init__(self, folder: Folder, verdicts: Verdicts) -> None:
        self._folder = folder
        self._verdicts = verdicts
        self._read: dict[tuple[str, str], Dag] = {}
        self._way: list[str] = []
        """The files that are being read: each was named by the one before it."""
        self._turn = 0
        self._files = 0

    def read(self, file: str, asked: Line, at: str = "") -> Dag | None:
        """Return the DAG of a file whose nodes work in the folder `at`; None if there is no such file.

        Mistakes become problems, at the line that `asked` for the file or at its own lines.
        """
        known = self._read.get((file, at))
        if known and file not in self._way:
            return known
        begins = self._folder.place(file)
        dag = Dag(file, at, begins)
        if not self._take_file(dag, file, asked):
            return None
        self._read.setdefault((file, at), dag)
        if file not in self._way:
            with self._within(file):
                self._go_down(dag)
        return dag

    def _take_file(self, dag: Dag, file: str, asked: Line) -> bool:
        """Add the statements of a file to a DAG; False if there is no such file."""
        if file in self._way:
            circle = shown_circle([printable(one) for one in (*self._way[self._way.index(file) :], file)])
            self._verdicts.wrong(asked, f"files name one another in a circle: {circle}")
            return True
        if len(self._way) >= MAX_DEPTH:
            self._verdicts.wrong(asked, f"files name one another more than {MAX_DEPTH} deep")
            return True
        self._files += 1
        if self._files > MAX_DAGS:
            self._verdicts.wrong(asked, f"an import reads at most {MAX_DAGS:,} DAG files")
            return True
        try:
            text = self._folder.read(file)
        except Missing:
            return False
        except Unreadable as fault:
            self._verdicts.wrong(asked, str(fault))
            return True
        with self._within(file):
            for statement in read_statements(text, self._folder.place(file).file, self._verdicts):
                self._take(dag, statement)
        return True

    @contextmanager
    def _within(self, file: str) -> Iterator[None]:
        self._way.append(file)
        try:
            yield
        finally:
            self._way.pop()

    def _take(self, dag: Dag, statement: Statement) -> None:
        line, command = statement.line, statement.command
        try:
            if command == "INCLUDE":
                self._include(dag, statement)
            elif command in ("JOB", "FINAL", "SUBDAG"):
                self._add(dag, node_of(statement, dag.folder))
            elif command == "SPLICE":
                name, file, folder = place_of_dag(statement, dag.folder)
                self._add_splice(dag, line, (name, file, folder))
            elif command in COMMANDS:
                self._turn += 1
                if reason := COMMANDS[command](dag, statement, self._turn):
                    self._verdicts.judge(line, Answer.LEFT_OUT, reason)
            elif command in LEFT_OUT or command in NOT_CARRIED:
                self._ignore(dag, statement)
            elif command == "REJECT":
                self._verdicts.wrong(
                    line, "REJECT marks this file as one that must not run; remove the line to import it"
                )
            else:
                known = (*COMMANDS, *LEFT_OUT, *NOT_CARRIED, "INCLUDE", "JOB", "FINAL", "SUBDAG", "SPLICE", "PARENT")
                self._verdicts.wrong(line, f"DAGMan has no command '{printable(command)}'", command, known)
        except ValueError as fault:
            self._verdicts.wrong(line, f"{printable(command)}: {fault}")

    def _ignore(self, dag: Dag, statement: Statement) -> None:
        """Give its verdict to a command that is not translated. The names in it are checked like any others."""
        command = statement.command
        if command in LEFT_OUT:
            self._verdicts.judge(statement.line, Answer.LEFT_OUT, LEFT_OUT[command])
        else:
            self._verdicts.judge(statement.line, Answer.NO, NOT_CARRIED[command])
        if command in UNSUPPORTED_NODES:
            name = next(iter(statement.words()), "")
            self._check_name(dag, name)
            dag.missing[name] = command
        elif command in ABOUT_A_NODE:
            note_node_reference(dag, statement, self._turn)

    def _include(self, dag: Dag, statement: Statement) -> None:
        words = statement.words()
        if len(words) != 1:
            raise ValueError("expected the name of one file")
        if not self._take_file(dag, below(dag.folder, words[0]), statement.line):
            raise ValueError(f"there is no file '{printable(words[0])}'")

    def _add(self, dag: Dag, node: Node) -> None:
        self._check_name(dag, node.name)
        if node.sort is Sort.FINAL and any(other.sort is Sort.FINAL for other in dag.nodes.values()):
            raise ValueError("a DAG has one FINAL node at most")
        dag.nodes[node.name] = node

    def _add_splice(self, dag: Dag, line: Line, of: tuple[str, str, str]) -> None:
        name, file, folder = of
        self._check_name(dag, name)
        dag.splices[name] = Splice(line, Dag(file, folder))  # read when this file is closed

    def _check_name(self, dag: Dag, name: str) -> None:
        if name.upper() in ("", ALL_NODES, "PARENT", "CHILD"):
            raise ValueError(f"'{printable(name)}' is a word of DAGMan, and cannot be a name")
        if "+" in name:
            raise ValueError(f"'{printable(name)}': a name has no +, which stands between a splice and its nodes")
        other = dag.nodes.get(name) or dag.splices.get(name)
        if other:
            raise ValueError(f"the name '{printable(name)}' is taken, at {other.line}")
        if name in dag.missing:
            raise ValueError(f"the name '{printable(name)}' is taken by a {dag.missing[name]} node")

    def _go_down(self, dag: Dag) -> None:
        """Read the splices and sub-DAGs of a DAG."""
        for name, splice in dag.splices.items():
            found = self.read(splice.dag.file, splice.line, splice.dag.folder)
            if found is None:
                says = f"there is no file '{printable(splice.dag.file)}' for the splice {printable(name)}"
                self._verdicts.wrong(splice.line, says)
            else:
                splice.dag = found
        for node in dag.nodes.values():
            if node.sort is Sort.SUBDAG and not node.noop and not node.done:
                node.dag = self.read(below(node.folder, node.source), node.line, node.folder)
