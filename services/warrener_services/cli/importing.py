"""`warrener import` of workflows of other systems: their verdicts, and what was made of them.

`warrener import` of a DAG: its workflow, and its rescue files.

`warrener import` of an execution in WfFormat: its replay.
"""

from __future__ import annotations

import os
from collections import Counter
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from warrener.core.errors import Refused
from warrener.fs.confined import Folder
from warrener.workflow.importers.base import Answer, Imported, LineVerdict, task_names
from warrener.workflow.importers.dagman.graph import write_rescue
from warrener.workflow.importers.dagman.translator import ImportedDag, import_dag
from warrener.workflow.importers.oozie.coordinator import import_application
from warrener.workflow.importers.oozie.properties import read_config
from warrener.workflow.importers.wfformat import Execution, read_execution, replay
from warrener.workflow.loader import file_text
from warrener_services.cli.parsing import stdin_text

if TYPE_CHECKING:
    from warrener.core.json_utils import Json


_MOST_NOTES = 1000
_LOST = (Answer.PARTLY, Answer.NO)
_COUNTED = {
    "coordinators": "coordinator", "inputs": "input", "outputs": "output",
    "nodes": "node", "actions": "action", "transitions": "transition", "edges": "edge", "retries": "retry",
}  # fmt: skip
"""The words for what is counted, each with that for one."""


@dataclass(frozen=True, slots=True)
class Foreign:
    """A workflow of another system that was read, with what this version can say of it."""

    file: str
    imported: Imported

    @property
    def definition(self) -> dict[str, Json]:
        return self.imported.definition

    def lost(self, *answers: Answer) -> list[LineVerdict]:
        """Return the verdicts of lines that were not carried over whole."""
        return [verdict for verdict in self.imported.verdicts if verdict.answer in (answers or _LOST)]

    def notes(self) -> str:
        """Return the verdicts of what is lost as comments at the top of the workflow."""
        lost = self.lost()
        more = [f"… and {len(lost) - _MOST_NOTES} more lines"] if len(lost) > _MOST_NOTES else []
        lines = [f"Made of {Path(self.file).name}. Not carried over whole:"] if lost else []
        return "".join(f"# {line}\n" for line in (*lines, *map(str, lost[:_MOST_NOTES]), *more))

    def tell(self, output: Path | None) -> None:
        """Say what was written, and what is lost."""
        from warrener_services.cli.formatting.terminal import say, say_aside

        if output is not None:
            say(f"{output} has {self._counted()}.")
        if lost := len(self.lost()):
            lines = "1 line was" if lost == 1 else f"{lost} lines were"
            say_aside(f"{lines} not carried over whole: warrener import {self.file} --check")

    def show(self, *, as_json: bool) -> int:
        """Show the verdict of each line; return the exit code, which is 1 if something is lost."""
        from warrener_services.cli.formatting.terminal import say, say_aside, say_json

        if as_json:
            say_json(self.as_json())
        else:
            for verdict in self.imported.verdicts:
                say(str(verdict))
            found = Counter(verdict.answer for verdict in self.imported.verdicts)
            say_aside(f"{self._counted()}. {', '.join(f'{found[a]} {a}' for a in Answer if found[a])}.")
        return 1 if self.lost(Answer.NO) else 0

    def _counted(self) -> str:
        counts = self.imported.counts
        parts = [
            f"{counts[many]} {one if counts[many] == 1 else many}" for many, one in _COUNTED.items() if many in counts
        ]
        return ", ".join([*parts, f"{counts['done']} done"] if counts.get("done") else parts)

    def as_json(self) -> dict[str, Json]:
        """Return the counts and the verdict of each line."""
        verdicts = [
            {
                "file": verdict.line.file, "line": verdict.line.number, "says": verdict.says,
                "verdict": verdict.answer.value, "reasons": verdict.reasons,
            }
            for verdict in self.imported.verdicts
        ]  # fmt: skip
        return {**self.imported.counts, "verdicts": verdicts}

    def check_whole(self) -> None:
        """Raise Refused if a run of this workflow would do something else than the original."""
        if "schedule" in self.definition:
            raise Refused(f"{self.file} starts runs by the clock: write it with --output, then `warrener deploy` that")
        lost = self.lost(Answer.NO)
        if lost:
            first = f"{len(lost)} of its lines would be missing, the first is {lost[0]}"
            raise Refused(f"{self.file}: {first}. Write it with --output, look at it, and submit that file")


def read_oozie(file: str, folder: Path | None, name: str | None, properties: list[str], config: Path | None) -> Foreign:
    """Read a file of Oozie and all that it runs below the folder; raises InvalidWorkflow."""
    root = folder or Path(file).parent
    if any("=" not in one for one in properties):
        raise Refused("--property: write NAME=VALUE")
    given, below = dict(one.split("=", 1) for one in properties), Folder(root, typed=str(root))
    known = (
        None
        if config is None
        else read_config(config.name, Folder(config.parent, typed=str(config.parent)), required=True)
    )
    return Foreign(file, import_application(os.path.relpath(file, root), below, name=name, given=given, config=known))


@dataclass(frozen=True, slots=True)
class ForeignDag(Foreign):
    """A DAG that was read."""

    imported: ImportedDag


def read_dag(file: str, folder: Path | None, rescue: Path | None, name: str | None) -> ForeignDag:
    """Read a DAG and all that it names below the folder; raises InvalidWorkflow."""
    root = folder or Path(file).parent
    inner = None if rescue is None else os.path.relpath(rescue, root)
    imported = import_dag(os.path.relpath(file, root), Folder(root, typed=str(root)), name=name, rescue=inner)
    return ForeignDag(file, imported)


def rescue_file(dag: ForeignDag, run: str) -> str:
    """Write a rescue file for DAGMan: it goes on where a run of this DAG ended."""
    from warrener.client.sync_client import Client
    from warrener.core.task_states import State

    with Client() as client:
        tasks = {task.name: task for task in client.status(run).tasks}
    nodes = [node for node in dag.imported.graph.nodes if not node.name.startswith("+")]
    names = task_names(node.name for node in dag.imported.graph.nodes)
    if unknown := tasks.keys() - {*names.values()}:
        raise Refused(f"{run} is no run of {dag.file}: the DAG has no node for its task {min(unknown)}")
    states = {node.name: tasks[names[node.name]].state for node in nodes if names[node.name] in tasks}
    left = {}
    for node in nodes:
        said, task = node.retries(), tasks.get(names[node.name])
        left[node.name] = max(0, said[1].times - (task.tries if task else 0)) if said else 0
    done = {node.name for node in nodes if node.done or states.get(node.name) == State.SUCCEEDED}
    return write_rescue(Path(dag.file).name, left, done, [n for n, state in states.items() if state == State.FAILED])


@dataclass(frozen=True, slots=True)
class Replay:
    """The workflow of a replay; its tasks take `work_s` seconds together."""

    definition: dict[str, Json]
    work_s: float
    real: bool

    def notes(self) -> str:
        return ""

    def tell(self, output: Path | None) -> None:
        """Say which file was written, and what its workflow needs."""
        from warrener_services.cli.formatting.terminal import say, say_aside

        if output is None:
            return
        count = len(self.definition["tasks"])
        say(f"{output} has {count} task{'' if count == 1 else 's'} of {self.work_s:.6g} s together.")
        if not self.real:
            say_aside("Its tasks wait in a worker of the app replay: warrener up --app warrener.replay --slots 32")


def read_execution_file(file: str, time_scale: float, *, real: bool, name: str | None) -> Replay:
    """Read an execution and make its replay; raises Refused."""
    if not 0 < time_scale <= 1e9:  # noqa: PLR2004 - a billion times longer is a typing error
        raise Refused(f"--time-scale {time_scale:g}: run times are multiplied by it; give a number above 0")
    execution = _read(file)
    workflow = replay(execution, time_scale=time_scale, real=real, name=name)
    return Replay(workflow.definition(), sum(task.seconds for task in execution.tasks) * time_scale, real)


def _read(file: str) -> Execution:
    if file == "-":
        return read_execution(stdin_text(), "stdin")
    return read_execution(file_text(Path(file), file), file)
