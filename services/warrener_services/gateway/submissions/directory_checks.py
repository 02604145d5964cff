"""Rejects a workflow that needs its directory if the workers are known not to be allowed to use it.

The gateway shares no files with the workers. It relies on the roots that they advertise in their heartbeats, as stored
in the database, so the check needs no broker. If nothing is known, the run is accepted, and its tasks do the check.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from pathlib import PurePosixPath
from typing import TYPE_CHECKING, NamedTuple

from warrener.formats.validation_messages import format_location
from warrener.workflows.sources import list_directory_uses

if TYPE_CHECKING:
    from warrener.workflows.planning.definition import WorkflowDefinition
    from warrener_services.control_plane.db.base import Transaction


class DirectoryNeed(NamedTuple):
    """The workers of a task queue, at one site or at any, must be able to use a directory, for the given reason."""

    directory: str
    task_queue: str
    site: str
    reason: str


def list_directory_needs(definition: WorkflowDefinition) -> list[DirectoryNeed]:
    """Return which workers need a workflow's directory, with one entry for each task queue and site."""
    if (directory := definition.directory) is None:
        return []
    uses = reversed(list_directory_uses(definition))
    first_uses = {(use.task.scheduling_key.task_queue, use.task.scheduling_key.site): use for use in uses}
    return [
        DirectoryNeed(directory, task_queue, site, f"{format_location(use.path)}: {use.subject}")
        for (task_queue, site), use in first_uses.items()
    ]


def find_unreachable_directory(
    tx: Transaction, project: str, needs: Sequence[DirectoryNeed], now: datetime
) -> list[str]:
    """Return an error message for each need that none of a project's known workers can meet."""
    workers = tx.workers.list_serving(project, now) if needs else ()
    messages = []
    for directory, task_queue, site, reason in needs:
        advertised = [
            None if worker.attributes is None else worker.attributes.file_roots
            for worker in workers
            if task_queue in worker.task_queues and site in ("", worker.site) and worker.is_responsive(now)
        ]
        roots = sorted({root for worker_roots in advertised for root in worker_roots or ()})
        if advertised and None not in advertised and not any(map(PurePosixPath(directory).is_relative_to, roots)):
            allowed = f"only {', '.join(roots[:10])}" if roots else "no directory"
            messages.append(
                f"{reason}, but the {task_queue} workers may not use {directory} (they may use {allowed}); "
                "move the workflow to a directory that they share, ask an administrator to add it to "
                "WARRENER_STAGE_ROOTS, or upload its files with --dir or Client.prepare"
            )
    return messages
