"""Reads DAG files, with those that they include, splice and run as sub-DAGs."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from warrener.files.folder import Folder, Line, Missing, Unreadable
from warrener.values.problems import printable
from warrener.workflows.graph.circles import shown_circle
from warrener.workflows.imports.dagman.commands import (
    ABOUT_A_NODE,
    COMMANDS,
    LEFT_OUT,
    NOT_CARRIED,
    UNSUPPORTED_NODES,
    node_of,
    note_node_reference,
    place_of_dag,
)
from warrener.workflows.imports.dagman.dag import ALL_NODES, Dag, Node, Sort, Splice, below
from warrener.workflows.imports.dagman.statements import Statement, read_statements
from warrener.workflows.imports.verdicts import Answer, Verdicts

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
