"""Lists the files that a run has delivered with `publish`, and delivers those for a directory on this host."""

from __future__ import annotations

import posixpath
import shutil
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from warrener.client.remote.locations import find_project
from warrener.config.state_directory import STATE_DIR_NAME, create_state_dir
from warrener.core.errors import ConflictError, InvalidSettingsError, NotFoundError, TaskFailedError
from warrener.core.shell_and_paths import is_url
from warrener.fs.locks import lock_if_supported
from warrener.model.task_kinds import PUBLISH_TASK_NAME
from warrener.model.task_states import TaskState

if TYPE_CHECKING:
    from warrener.api.runs import RunDetailView
    from warrener.api.workflows import WorkflowDetailView
    from warrener.client.sync_client import Client


class PublishedFiles(NamedTuple):
    """The results of a run.

    Attributes:
        directory: The absolute path or the URL of the directory that they were delivered to.
        paths: The absolute paths or URLs of the files, sorted. Files that were already up to date are included.
        omitted: The number of further files. Only about the first thousand are listed.
        leftovers: The first few files in the directory that `publish` matches, but that the run did not produce.
        leftover_count: The number of all such files.
        warnings: What the user must know about a delivery by this client.
        host: The SSH host that has the directory, if the user's own server has published there.
    """

    directory: str
    paths: list[str]
    omitted: int
    leftovers: list[str]
    leftover_count: int
    warnings: Sequence[str] = ()
    host: str = ""


def has_published(client: Client, run: str) -> bool:
    """Return whether a run has delivered its results, or has offered them to its client."""
    try:
        return client.get_task(run, PUBLISH_TASK_NAME).state == TaskState.SUCCEEDED
    except NotFoundError:
        return False


def list_published_files(
    client: Client, run: str, download: Callable[[], PublishedFiles] | None = None
) -> PublishedFiles | None:
    """Return the files that a run has published, or None if it has no `publish` or has not got that far.

    Args:
        client: The connection to the server.
        run: The ID of the run.
        download: Publishes the results if the workers have left that to the client. Without it, there are none.
    """
    try:
        task = client.get_task(run, PUBLISH_TASK_NAME)
    except NotFoundError:
        return None
    if task.state != TaskState.SUCCEEDED or not isinstance(task.output, dict):
        return None
    if "directory" not in task.output:
        return download() if download and "result_list" in task.output else None
    directory = task.output["directory"]
    paths = [posixpath.join(directory, file["path"]) for file in task.output["files"]]
    leftovers = [posixpath.join(directory, name) for name in task.output.get("leftovers", ())]
    remote = client._connection.remote  # noqa: SLF001 - this module is part of the client
    host = "" if remote is None or is_url(directory) else remote.location.host
    return PublishedFiles(
        directory, paths, task.output.get("omitted", 0), leftovers, task.output.get("leftover_count", 0), host=host
    )


def download_results(
    client: Client, directory: Path | None, notify: Callable[[str], None], run: RunDetailView
) -> PublishedFiles:
    """Publish the results of a run whose files were uploaded, by the same rules as a worker that shares the directory.

    Args:
        client: The connection to the server.
        directory: The workflow's directory. With None, nothing is downloaded, and a warning says how to do that.
        notify: Receives messages about the progress.
        run: A run whose publish task has succeeded.

    Raises:
        ConflictError: If the results cannot be downloaded or written.
    """
    if directory is None:
        warning = (
            f"the results were not downloaded; the run's owner gets them with `warrener status {run.id} --watch` in "
            "the directory from which it was submitted, and anyone with `warrener runs download`"
        )
        return PublishedFiles("", [], 0, [], 0, [warning])
    try:
        if not (directory / STATE_DIR_NAME).exists():
            create_state_dir(directory / STATE_DIR_NAME)
        # The directory stays after an error or an interruption, so that the next command continues the download.
        scratch = directory / STATE_DIR_NAME / "downloads"
        with scratch.with_suffix(".lock").open("a") as lock:
            lock_if_supported(lock.fileno())
            scratch.mkdir(mode=0o700, exist_ok=True)
            published = _deliver(client, run.id, directory.resolve(), scratch, notify)
            shutil.rmtree(scratch)
            return published
    except (OSError, TaskFailedError, NotFoundError, InvalidSettingsError) as error:
        raise ConflictError(
            f"the results of run {run.id} cannot be published in {directory}: {error}; "
            f"to try again: warrener status {run.id} --watch"
        ) from error


def _deliver(client: Client, run: str, directory: Path, scratch: Path, notify: Callable[[str], None]) -> PublishedFiles:
    from warrener.client.stored_copies import StoredCopies
    from warrener.client.transfer_progress import TransferProgress
    from warrener.core.shell_and_paths import normalize_path
    from warrener.files.delivery import ContentNeededError, open_delivery
    from warrener.files.directory_store import DigestMismatchError, DirectoryStore
    from warrener.files.local_access import LocalAccess
    from warrener.files.manifest import is_inner_path
    from warrener.packaging.uploads import get_digest_cache
    from warrener.workflows.published_outputs import RESULT_LIST, ResultList, build_result, list_matches

    download = scratch / "download"
    client.download_file(run, RESULT_LIST, download)
    results = ResultList.from_bytes(download.read_bytes())
    store = DirectoryStore(scratch, get_digest_cache())
    if (to := normalize_path(results.to) or ".") != "." and not is_inner_path(to):
        raise OSError(f"{to[:200]!r} is outside that directory")
    while True:
        try:
            destination = directory / to
            with open_delivery(destination, store, directory) as delivery:
                delivery.place(results.entries, results.run, has_copy=StoredCopies(directory).has)
            break
        except ContentNeededError as error:
            needed = {entry.digest: entry for entry in error.entries}
        progress = TransferProgress("Downloading", [entry.size_bytes for entry in needed.values()], 0, notify)
        for digest, entry in needed.items():
            client.download_file(run, entry.path, download, on_progress=progress.add)
            try:
                store.adopt(digest, download)
            except DigestMismatchError:
                raise OSError(f"{entry.path} has been replaced among the run's files") from None
    others = list_matches(destination, results.run.patterns, LocalAccess(trusts_workflows=True))
    result = build_result(destination, results.entries, delivery, others)
    paths = [str(destination / entry.path) for entry in result.list_files()]
    leftovers = result.list_leftovers()
    shown = [str(destination / name) for name in leftovers[:5]]
    return PublishedFiles(str(destination), paths, 0, shown, len(leftovers), result.list_warnings())


def find_own_upload(client: Client, run: RunDetailView) -> WorkflowDetailView | None:
    """Return the workflow of a run if this user has uploaded its files from the current directory, or one below it.

    With the user's own server on another host, that may also be the project in which the current directory lies.
    Nobody else may choose a directory that this client reads or writes.
    """
    if client.has_api_token and (client.get_identity().user != run.owner or run.submitted_by):
        return None
    view = client.get_workflow(run.workflow, project=run.project, source_run=run.id, large_definition=True)
    # A workflow that still has its directory has uploaded only the files of its parameters.
    uploaded = None if (view.definition or {}).get("directory") else view.code.get("directory")
    if not (uploaded and Path(uploaded).is_dir()):
        return None
    is_remote = client._connection.remote is not None  # noqa: SLF001 - this module is part of the client
    is_own_project = is_remote and Path(uploaded) == find_project(None)
    return view if is_own_project or Path(uploaded).is_relative_to(Path.cwd()) else None
