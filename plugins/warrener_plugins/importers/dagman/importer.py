"""The plug-in that imports DAGs and exports rescue files."""

from __future__ import annotations

from pathlib import Path

from warrener.core.errors import InvalidRequestError
from warrener.core.task_states import TaskState
from warrener_plugins.importers.base import Importer, ImportRequest, build_task_names
from warrener_plugins.importers.dagman.flattening import format_rescue_file
from warrener_plugins.importers.dagman.translator import DagImportResult, import_dag
from warrener_services.cli.options import open_client


class DagmanImporter(Importer):
    """Imports an HTCondor DAGMan file, with its submit descriptions, splices and sub-DAGs."""

    file_patterns = ("*.dag*",)
    options = ("--check", "--dir", "--rescue", "--rescue-of")

    def convert(self, request: ImportRequest) -> DagImportResult:
        rescue = None if request.rescue is None else request.get_relative_path(request.rescue)
        file = request.get_relative_path(request.file)
        return import_dag(file, request.open_directory(), name=request.name, rescue=rescue)

    def build_rescue_file(self, request: ImportRequest, run: str) -> str:
        graph = self.convert(request).graph
        with open_client() as client:
            tasks = {task.name: task for task in client.get_status(run).tasks}
        nodes = [node for node in graph.nodes if not node.name.startswith("+")]
        names = build_task_names(node.name for node in graph.nodes)
        if unknown := tasks.keys() - {*names.values()}:
            raise InvalidRequestError(
                f"{run} is not a run of {request.file}: the DAG has no node for its task {min(unknown)}"
            )
        states = {node.name: tasks[names[node.name]].state for node in nodes if names[node.name] in tasks}
        retries_left = {}
        for node in nodes:
            retry_line, task = node.get_retries(), tasks.get(names[node.name])
            retries_left[node.name] = max(0, retry_line[1].times - (task.tries if task else 0)) if retry_line else 0
        done = {node.name for node in nodes if node.done or states.get(node.name) == TaskState.SUCCEEDED}
        return format_rescue_file(
            Path(request.file).name, retries_left, done, [n for n, state in states.items() if state == TaskState.FAILED]
        )
