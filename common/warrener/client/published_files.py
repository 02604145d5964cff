"""Lists the files that a run has delivered with `publish`."""

from __future__ import annotations

import posixpath
from typing import TYPE_CHECKING, NamedTuple

from warrener.core.errors import NotFoundError
from warrener.core.task_kinds import PUBLISH_TASK_NAME
from warrener.core.task_states import TaskState

if TYPE_CHECKING:
    from warrener.client.sync_client import Client


class PublishedFiles(NamedTuple):
    """The results of a run.

    Attributes:
        directory: The absolute path or the URL of the directory that they were delivered to.
        paths: The absolute paths or URLs of the files, sorted. Files that were already up to date are included.
        omitted: The number of further files. Only about the first thousand are listed.
        leftovers: The first few files in the directory that `publish` matches, but that the run did not produce.
        leftover_count: The number of all such files.
    """

    directory: str
    paths: list[str]
    omitted: int
    leftovers: list[str]
    leftover_count: int


def list_published_files(client: Client, run: str) -> PublishedFiles | None:
    """Return the files that a run has published, or None if it has no `publish` or has not got that far.

    Args:
        client: The connection to the server.
        run: The ID of the run.
    """
    try:
        task = client.get_task(run, PUBLISH_TASK_NAME)
    except NotFoundError:
        return None
    if task.state != TaskState.SUCCEEDED or not isinstance(task.output, dict) or "directory" not in task.output:
        return None
    directory = task.output["directory"]
    paths = [posixpath.join(directory, file["path"]) for file in task.output["files"]]
    leftovers = [posixpath.join(directory, name) for name in task.output.get("leftovers", ())]
    return PublishedFiles(
        directory, paths, task.output.get("omitted", 0), leftovers, task.output.get("leftover_count", 0)
    )
