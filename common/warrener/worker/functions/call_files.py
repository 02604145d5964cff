"""Gives a call from Python its stored arguments, and stores the large parts of its result.

They pass through the directories `support/.values` and `results/.values` of the attempt, as those of a job do. A call
whose values are all small touches no file, so it also runs on a worker that cannot reach the run's store.
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.local_access import LocalAccess
from warrener.files.manifest import NO_TASK, Entry, Manifest
from warrener.files.run_files import RunFiles, SiteFiles
from warrener.formats.json_utils import Json
from warrener.fs.threads import run_in_thread
from warrener.fs.tree_removal import remove_tree
from warrener.messages.files import TaskFiles
from warrener.sdk.encoding import FAILURE_DIR, VALUE, VALUES_DIR, SerializationError, iter_references
from warrener.worker.executor import AssignedAttempt
from warrener.worker.host.site_inventory import get_run_location_id
from warrener.worker.stored_values import fetch_sent_values, place_values, select_values, store_values


class CallFiles:
    """The stored values of one attempt.

    Attributes:
        directory: The attempt's directory, which exists only if it has such values.
        support_dir: The directory whose `.values` has those of the arguments.
        values_dir: Where the call stores those of its result.
    """

    def __init__(self, stores: SiteFiles, assignment: AssignedAttempt) -> None:
        self._stores = stores
        self._assignment = assignment
        self.directory = str(stores.site.get_attempt_work_dir(assignment.ref).absolute())
        self.support_dir = f"{self.directory}/support"
        self.values_dir = f"{self.directory}/results/{VALUES_DIR}"

    @asynccontextmanager
    async def use(self) -> AsyncIterator[None]:
        """Store the values of the call's result or exception when the context ends, and remove its directory."""
        try:
            yield
        except TaskFailedError as error:
            if isinstance(error.exception, dict) and any(iter_references(error.exception.get(VALUE))):
                try:
                    await self._store(Path(self.directory, "results", FAILURE_DIR, VALUES_DIR))
                except (OSError, TaskFailedError):  # It keeps its class and its message.
                    del error.exception[VALUE]
            raise
        else:
            if os.path.exists(self.values_dir):  # noqa: ASYNC240, PTH110 - a thread would cost more than a short call
                await self._store(Path(self.values_dir))
        finally:
            if os.path.exists(self.directory):  # noqa: ASYNC240, PTH110
                with suppress(OSError):  # The cleanup of the site removes anything that is left.
                    await run_in_thread(remove_tree, self.directory)

    async def open_store(self) -> RunFiles:
        """Return the files of the run, or raise `TaskFailedError` if this worker cannot reach them."""
        dispatch = self._assignment.dispatch
        run_site = dispatch.run_site
        if run_site is not None:  # The scheduler does not know which directory a worker of functions has.
            own_id = await run_in_thread(get_run_location_id, self._stores.site)
            run_site = None if own_id.endswith(run_site.site_dir_id) else run_site
        try:
            return self._stores.open(
                dispatch.project, self._assignment.report_wait, run_site=run_site, upload_link=dispatch.code_address
            )
        except TaskFailedError as error:
            message = (
                "an argument or a result of more than 4 KiB passes through the run's store, so give this worker the "
                f"WARRENER_SITE_ROOT or the WARRENER_STORAGE of the job workers. At present, {error}"
            )
            raise TaskFailedError(error.cause, message) from None

    async def list_arguments(self, nodes: Iterable[Json]) -> list[Entry]:
        """Return the files of the stored values in some encoded arguments."""
        references = [*iter_references([*nodes])]
        if not references:
            return []
        files = await self.open_store()
        if "reference" not in self._assignment.dispatch.body:  # A client has uploaded them.
            return await fetch_sent_values(references, files)
        try:
            return await select_values(references, await files.load(self._assignment.dispatch.layers), files)
        except SerializationError as error:
            raise TaskFailedError(FailureCause.REJECTED, f"cannot get the function's arguments: {error}") from error

    async def place_arguments(self, entries: Sequence[Entry]) -> None:
        """Give the call the files from `list_arguments`."""
        if entries:
            await place_values(entries, Path(self.support_dir), await self.open_store())

    async def _store(self, directory: Path) -> None:
        files = await self.open_store()
        entries = await store_values(directory, files, LocalAccess((directory,)))
        manifest = Manifest(entry._replace(task=NO_TASK) for entry in entries)
        if manifest:
            self._assignment.files = TaskFiles(await files.save(manifest), manifest.content_digest)
