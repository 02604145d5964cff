"""Finds the task that has written a file, and those before it, from the manifests of what they wrote and read."""

from __future__ import annotations

from collections.abc import Sequence

from warrener.api.run_files import FileOriginView
from warrener.core.errors import NotFoundError
from warrener.db.rows.runs import RunRow
from warrener.messages.files import Layer, parse_task_files
from warrener.messages.run_files import ListedFile
from warrener.workflows.layers import list_run_layers
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.site_files import SiteFileClient


async def find_file_origin(gateway: GatewayContext, run: RunRow, path: str) -> FileOriginView:
    """Return the origin of one of a run's files. Raise `NotFoundError` if it has no such file."""
    client = SiteFileClient(gateway, run.project)
    outputs = await _list_files(client, run, await gateway.read(lambda tx: list_run_layers(tx, run.id)))
    if (found := next((file for file in reversed(outputs) if file.path == path), None)) is None:
        raise NotFoundError(f"no task of run {run.id} has written a regular file {path[:200]}")
    # The manifest of a cached task's inputs has the task numbers of another run, so the contents are matched instead.
    writers = {(file.path, file.digest): file.task for file in reversed(outputs)}
    rows = await gateway.read(lambda tx: {row.n: row for row in tx.tasks.list_by_run(run.id)})
    lineage = set[int]()
    pending = {found.task}
    inputs = dict[str, str | None]()
    while pending:
        lineage |= pending
        layers = [Layer(n, manifest) for n in pending if (manifest := parse_task_files(rows[n].files).inputs)]
        read = [(file, writers.get((file.path, file.digest))) for file in await _list_files(client, run, layers)]
        inputs |= {file.path: None if n is None else rows[n].name for file, n in read if file.task == found.task}
        pending = {n for _, n in read if n is not None} - lineage
    writer = rows[found.task]
    touched_by = parse_task_files(writer.files).touched_by or None
    return FileOriginView(
        task=writer.name, digest=found.digest, inputs=inputs, lineage=sorted(lineage), touched_by=touched_by
    )


async def _list_files(client: SiteFileClient, run: RunRow, layers: Sequence[Layer]) -> list[ListedFile]:
    files = list[ListedFile]()
    async for page in client.list_files(run, layers):
        if page.error or page.tasks:
            reason = page.error or "they are no longer stored, as after `warrener clean`"
            raise NotFoundError(f"the lists of the files of run {run.id} cannot be read: {reason}")
        files += page.files
    return files
