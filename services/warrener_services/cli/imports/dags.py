"""`warrener import` of a DAG: its workflow, and its rescue files."""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path

from warrener.errors import Refused
from warrener.files.folder import Folder
from warrener.workflows.imports.dagman.importing import ImportedDag, import_dag
from warrener.workflows.imports.dagman.rescue import write_rescue
from warrener.workflows.imports.names import task_names

from .foreign import Foreign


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
    from warrener.client.blocking import Client
    from warrener.states import State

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
