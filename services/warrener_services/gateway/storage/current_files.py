"""Completes the run directory of a run for some requested files with the files of earlier runs that are still current.

Such a run has only the tasks that those files need. The others come from the last run of the whole workflow with the
same parameters, and from the runs for other files since then. A cleanup keeps the same runs. An earlier task
is left out if a newer run has read or written another version of one of its inputs, and so is everything downstream.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from warrener.messages.files import Layer, TaskFiles, parse_task_files
from warrener.messages.run_files import ListedFile
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.runs.layers import list_run_layers
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.storage.site_files import SiteFileClient


class TaskVersions(NamedTuple):
    """The manifest of a task's outputs, and the files that the task has read and written."""

    manifest: str
    inputs: Sequence[ListedFile]
    outputs: Sequence[ListedFile]


def select_current(runs: Sequence[Sequence[TaskVersions]]) -> list[str]:
    """Return the manifests of the tasks that no newer run has made outdated, oldest first.

    Args:
        runs: The tasks of each run in dependency order, with the newest run first.
    """
    newer: dict[str, set[str]] = {}  # A file that a task updates has several digests in one run.
    manifests: list[str] = []
    for tasks in runs:
        current = _select_current_tasks(tasks, newer)
        manifests = [task.manifest for task in current] + manifests
        digests = defaultdict[str, set[str]](set)
        for task in current:
            for file in (*task.inputs, *task.outputs):
                digests[file.path].add(file.digest)
        newer = digests | newer
    return manifests


def _select_current_tasks(tasks: Iterable[TaskVersions], newer: Mapping[str, set[str]]) -> list[TaskVersions]:
    outdated = set[str]()

    def has_changed(file: ListedFile) -> bool:
        return file.digest not in newer[file.path] if file.path in newer else file.path in outdated

    current = []
    for task in tasks:
        if any(map(has_changed, task.inputs)):
            outdated.update(file.path for file in task.outputs)
        else:
            current.append(task)
    return current


async def list_current_layers(gateway: GatewayContext, run: RunRow) -> list[Layer] | None:
    """Return what the directory of a run shows, or `None` if that is only the run's own outputs."""
    runs = await gateway.read(lambda tx: _load_task_files(tx, run))
    if not runs:
        return None
    manifests = {manifest for tasks in runs for task in tasks for manifest in (task.inputs, task.outputs)}
    files = await _list_files(SiteFileClient(gateway, run.project), run, sorted(manifests - {""}))
    own, *earlier = (
        [TaskVersions(task.outputs, files.get(task.inputs, ()), files.get(task.outputs, ())) for task in tasks]
        for tasks in runs
    )
    stored = ([task for task in tasks if task.manifest in files] for tasks in earlier)
    return [Layer(n, manifest) for n, manifest in enumerate(select_current([own, *stored]))]


def _load_task_files(tx: Transaction, run: RunRow) -> list[list[TaskFiles]]:
    """Return the files of the tasks of a run and of the runs that it adds to, newest first, if there are such runs."""
    earlier = tx.file_references.list_extended_runs(run)
    runs = []
    for member in (run.id, *earlier) if earlier else ():
        texts = {n: text for n, _, text in tx.tasks.list_committed_files(member)}
        runs.append([parse_task_files(texts[layer.task]) for layer in list_run_layers(tx, member)])
    return runs


async def _list_files(client: SiteFileClient, run: RunRow, manifests: Sequence[str]) -> dict[str, list[ListedFile]]:
    """Return the files of those of some manifests that are still stored."""
    files: dict[str, list[ListedFile]] = {manifest: [] for manifest in manifests}
    async for page in client.list_files(run, [Layer(n, manifest) for n, manifest in enumerate(manifests)]):
        if page.error:
            return {}
        for n in page.tasks:
            files.pop(manifests[n], None)
        for file in page.files:
            files[manifests[file.task]].append(file)
    return files
