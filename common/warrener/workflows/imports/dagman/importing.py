"""A DAG file becomes a definition, with a verdict for each line."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import PurePosixPath

from warrener.errors import InvalidWorkflow
from warrener.files.folder import Folder, Unreadable
from warrener.values.json_text import Json
from warrener.values.problems import printable
from warrener.workflows.imports.dagman.dag import Sort
from warrener.workflows.imports.dagman.graph import Graph, put_together
from warrener.workflows.imports.dagman.reading import DagReader
from warrener.workflows.imports.dagman.rescue import apply_rescue
from warrener.workflows.imports.dagman.translation import Translation
from warrener.workflows.imports.names import workflow_name
from warrener.workflows.imports.verdicts import Imported, Verdicts


@dataclass(frozen=True, slots=True, kw_only=True)
class ImportedDag(Imported):
    """A translated DAG."""

    graph: Graph


def import_dag(file: str, folder: Folder, *, name: str | None = None, rescue: str | None = None) -> ImportedDag:
    """Translate a DAG file below a folder; raises InvalidWorkflow with all that is wrong in it and its files.

    `rescue` is a rescue file of it, in the same folder.
    """
    verdicts = Verdicts()
    dag = DagReader(folder, verdicts).read(file, folder.place(file))
    if dag is None:
        raise InvalidWorkflow([f"there is no file '{printable(file)}' in {folder.path}"])
    graph = put_together(dag, verdicts)
    if rescue:
        try:
            apply_rescue(graph, folder.read(rescue), folder.place(rescue).file, verdicts)
        except Unreadable as fault:
            verdicts.wrong(folder.place(rescue), str(fault))
    translation = Translation(folder, verdicts)
    tasks = translation.workflow(graph)
    verdicts.check()
    definition: dict[str, Json] = {"workflow": name or workflow_name(PurePosixPath(file).stem, "dag")}
    if translation.workflows:
        definition["workflows"] = translation.workflows
    return ImportedDag(definition=definition | tasks, verdicts=verdicts, counts=_counts(graph), graph=graph)


def _counts(graph: Graph) -> dict[str, int]:
    """Count the nodes, those that are done, the pairs of parent and child, and the retries."""
    nodes = [node for node in graph.nodes if node.node.sort is not Sort.JOIN]
    return {
        "nodes": len(nodes),
        "done": sum(node.done for node in nodes),
        "edges": sum(len(node.needs) for node in graph.nodes),
        "retries": sum(said[1].times for node in nodes if (said := node.retries())),
    }
