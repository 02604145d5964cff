"""Implement `warrener workflows import`, which converts workflows from other systems.

Oozie workflows and DAGMan DAGs (with their rescue files) are converted with a report on each source line. An execution
recorded in WfFormat is converted into a workflow that replays it.
"""

from __future__ import annotations

import os
from collections import Counter
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from warrener.core.errors import InvalidRequestError
from warrener.fs.confined import ConfinedDirectory
from warrener.workflow.loader import read_source_file
from warrener_plugins.importers.base import ImportResult, ImportStatus, LineResult, build_task_names
from warrener_plugins.importers.dagman.graph import format_rescue_file
from warrener_plugins.importers.dagman.translator import DagImportResult, import_dag
from warrener_plugins.importers.oozie.coordinator import import_application
from warrener_plugins.importers.oozie.properties import load_config
from warrener_plugins.importers.wfformat import RecordedExecution, build_replay_workflow, parse_execution
from warrener_services.cli.parsing import read_stdin

if TYPE_CHECKING:
    from warrener.core.json_utils import Json


_MAX_HEADER_COMMENTS = 1000
_LOSSY_RESULTS = (ImportStatus.PARTIAL, ImportStatus.UNSUPPORTED)
_SINGULAR_NOUNS = {
    "coordinators": "coordinator", "inputs": "input", "outputs": "output",
    "nodes": "node", "actions": "action", "transitions": "transition", "edges": "edge", "retries": "retry",
}  # fmt: skip
"""The things that an import counts, mapped from plural to singular."""


@dataclass(frozen=True, slots=True)
class WorkflowImportReport:
    """A workflow imported from another system, with a report on how completely each line was converted."""

    file: str
    imported: ImportResult

    @property
    def definition(self) -> dict[str, Json]:
        return self.imported.definition

    def list_lossy_lines(self, *results: ImportStatus) -> list[LineResult]:
        """Return the source lines with the given statuses, by default those that were not fully converted."""
        return [verdict for verdict in self.imported.report if verdict.status in (results or _LOSSY_RESULTS)]

    def format_header_comments(self) -> str:
        """Return YAML comments for the top of the workflow file, listing the lines that were not fully converted."""
        lost = self.list_lossy_lines()
        more = [f"… and {len(lost) - _MAX_HEADER_COMMENTS} more lines"] if len(lost) > _MAX_HEADER_COMMENTS else []
        lines = [f"Imported from {Path(self.file).name}. These lines were not fully converted:"] if lost else []
        return "".join(f"# {line}\n" for line in (*lines, *map(str, lost[:_MAX_HEADER_COMMENTS]), *more))

    def print_summary(self, output: Path | None) -> None:
        """Print what was written, and how many lines were not fully converted."""
        from warrener_services.cli.formatting.terminal import print_line, print_stderr

        if output is not None:
            print_line(f"{output} has {self._format_counts()}.")
        if lost := len(self.list_lossy_lines()):
            lines = "1 line was" if lost == 1 else f"{lost} lines were"
            print_stderr(f"{lines} not fully converted: warrener workflows import {self.file} --check")

    def print_report(self, *, as_json: bool) -> int:
        """Print the result for each source line. Return the exit code, which is 1 if any line is unsupported."""
        from warrener_services.cli.formatting.terminal import print_json, print_line, print_stderr

        if as_json:
            print_json(self.to_json())
        else:
            for verdict in self.imported.report:
                print_line(str(verdict))
            found = Counter(verdict.status for verdict in self.imported.report)
            print_stderr(f"{self._format_counts()}. {', '.join(f'{found[a]} {a}' for a in ImportStatus if found[a])}.")
        return 1 if self.list_lossy_lines(ImportStatus.UNSUPPORTED) else 0

    def _format_counts(self) -> str:
        counts = self.imported.counts
        parts = [
            f"{counts[plural]} {singular if counts[plural] == 1 else plural}"
            for plural, singular in _SINGULAR_NOUNS.items()
            if plural in counts
        ]
        return ", ".join([*parts, f"{counts['done']} done"] if counts.get("done") else parts)

    def to_json(self) -> dict[str, Json]:
        """Return the counts and the result for each source line."""
        verdicts = [
            {
                "file": verdict.line.file, "line": verdict.line.number, "text": verdict.excerpt,
                "verdict": verdict.status.value, "reasons": verdict.reasons,
            }
            for verdict in self.imported.report
        ]  # fmt: skip
        return {**self.imported.counts, "verdicts": verdicts}

    def require_lossless(self) -> None:
        """Raise `InvalidRequestError` if submitting this workflow would behave differently from the original."""
        if "schedule" in self.definition:
            raise InvalidRequestError(
                f"{self.file} has a schedule: write the workflow with --output, then use `warrener deploy`"
            )
        lost = self.list_lossy_lines(ImportStatus.UNSUPPORTED)
        if lost:
            first = f"{len(lost)} of its lines cannot be converted; the first is {lost[0]}"
            raise InvalidRequestError(
                f"{self.file}: {first}. Write the workflow with --output, review it, and submit that file"
            )


def import_oozie_file(
    file: str, directory: Path | None, name: str | None, properties: list[str], config: Path | None
) -> WorkflowImportReport:
    """Import an Oozie file and the files that it references, which must be inside the directory.

    Raises:
        InvalidWorkflowError: If the files cannot be imported.
    """
    root = directory or Path(file).parent
    if any("=" not in pair for pair in properties):
        raise InvalidRequestError("--property: write NAME=VALUE")
    given, root_dir = dict(pair.split("=", 1) for pair in properties), ConfinedDirectory(root, display_path=str(root))
    known = (
        None
        if config is None
        else load_config(config.name, ConfinedDirectory(config.parent, display_path=str(config.parent)), required=True)
    )
    return WorkflowImportReport(
        file, import_application(os.path.relpath(file, root), root_dir, name=name, given=given, config=known)
    )


@dataclass(frozen=True, slots=True)
class DagImportReport(WorkflowImportReport):
    """The report for an imported DAGMan DAG."""

    imported: DagImportResult


def import_dag_file(file: str, directory: Path | None, rescue: Path | None, name: str | None) -> DagImportReport:
    """Import a DAG and the files that it references, which must be inside the directory.

    Raises:
        InvalidWorkflowError: If the files cannot be imported.
    """
    root = directory or Path(file).parent
    inner = None if rescue is None else os.path.relpath(rescue, root)
    imported = import_dag(
        os.path.relpath(file, root), ConfinedDirectory(root, display_path=str(root)), name=name, rescue=inner
    )
    return DagImportReport(file, imported)


def build_dagman_rescue_file(dag: DagImportReport, run: str) -> str:
    """Return a rescue file with which DAGMan can continue from where a Warrener run of this DAG ended."""
    from warrener.client.sync_client import Client
    from warrener.core.task_states import TaskState

    with Client() as client:
        tasks = {task.name: task for task in client.get_status(run).tasks}
    nodes = [node for node in dag.imported.graph.nodes if not node.name.startswith("+")]
    names = build_task_names(node.name for node in dag.imported.graph.nodes)
    if unknown := tasks.keys() - {*names.values()}:
        raise InvalidRequestError(f"{run} is not a run of {dag.file}: the DAG has no node for its task {min(unknown)}")
    states = {node.name: tasks[names[node.name]].state for node in nodes if names[node.name] in tasks}
    retries_left = {}
    for node in nodes:
        retry_line, task = node.get_retries(), tasks.get(names[node.name])
        retries_left[node.name] = max(0, retry_line[1].times - (task.tries if task else 0)) if retry_line else 0
    done = {node.name for node in nodes if node.done or states.get(node.name) == TaskState.SUCCEEDED}
    return format_rescue_file(
        Path(dag.file).name, retries_left, done, [n for n, state in states.items() if state == TaskState.FAILED]
    )


@dataclass(frozen=True, slots=True)
class ReplayImportReport:
    """A workflow that replays a recorded execution. `work_s` is the total duration of its tasks."""

    definition: dict[str, Json]
    work_s: float
    real: bool

    def format_header_comments(self) -> str:
        return ""

    def print_summary(self, output: Path | None) -> None:
        """Print which file was written, and which worker is needed to run it."""
        from warrener_services.cli.formatting.terminal import print_line, print_stderr

        if output is None:
            return
        count = len(self.definition["tasks"])
        print_line(f"{output} has {count} task{'' if count == 1 else 's'}, lasting {self.work_s:.6g} s in total.")
        if not self.real:
            print_stderr("Its tasks need a worker for the replay app: warrener up --app warrener.replay --slots 32")


def import_execution_file(file: str, time_scale: float, *, real: bool, name: str | None) -> ReplayImportReport:
    """Read a WfFormat execution and build its replay workflow. Raise `InvalidRequestError` on invalid input."""
    if not 0 < time_scale <= 1e9:  # noqa: PLR2004 - a larger factor must be a typo
        raise InvalidRequestError(f"--time-scale {time_scale:g}: the factor must be above 0 and at most 1e9")
    execution = _read_execution_source(file)
    workflow = build_replay_workflow(execution, time_scale=time_scale, real=real, name=name)
    return ReplayImportReport(
        workflow.definition(), sum(task.duration_s for task in execution.tasks) * time_scale, real
    )


def _read_execution_source(file: str) -> RecordedExecution:
    if file == "-":
        return parse_execution(read_stdin(), "stdin")
    return parse_execution(read_source_file(Path(file), file), file)
