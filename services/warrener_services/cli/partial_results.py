"""Publishes the finished results of a failed run, for `warrener run --publish-partial`.

The run's publish task never starts, so this process does its work, with the same function as a worker. The run does
not change, and publishes everything as usual if it is resumed.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path

from warrener.client.sync_client import Client
from warrener.core.errors import InvalidRequestError
from warrener.core.shell_and_paths import is_url
from warrener.files.base import MissingContentError
from warrener.files.local_access import LocalAccess
from warrener.files.manifest import NO_TASK, Entry, FileView, Manifest
from warrener.files.patterns import PathPatterns
from warrener.files.run_files import RunFiles
from warrener.fs.safe_io import open_regular_file
from warrener.fs.site_layout import SiteLayout
from warrener.local.run_summary import RunSummary
from warrener.messages.files import Layer
from warrener.model.task_kinds import PUBLISH_TASK_NAME
from warrener.targets.site_files import open_site_files
from warrener.workflows.published_outputs import describe_publication, select_published
from warrener.workflows.spec.task_kinds import StageTaskSpec
from warrener_services.cli.launch.local_settings import load_worker_settings
from warrener_services.data_staging.publishing import publish_to_directory


class PartialResults:
    """The finished results of a failed run.

    Raises:
        WarrenerError: If this process cannot publish them.
    """

    def __init__(self, client: Client, summary: RunSummary) -> None:
        self._summary = summary
        self._inputs = client.get_task_inputs(summary.run.id, PUBLISH_TASK_NAME)
        self._spec = spec = StageTaskSpec.model_validate(self._inputs.spec)
        assert spec.publish is not None
        if (session := client._connection.local_session) is None or is_url(spec.publish.to):  # noqa: SLF001
            raise InvalidRequestError(
                "that is impossible on a shared server, with --on, and for a bucket; "
                f"use `warrener runs download {summary.run.id} PATH` instead"
            )
        self._settings = load_worker_settings(session)
        self._destination = Path(spec.directory or "", spec.publish.destination)
        chain_id = summary.run.first_run or summary.run.id
        self._publication = describe_publication(spec, summary.run.workflow, chain_id)._replace(is_partial=True)

    async def count_new(self) -> int:
        """Return the number of the files that are not at their destination yet."""
        async with self._open() as (files, outputs):
            entries = (e for e in select_published(outputs, self._publication.patterns) if e.kind == "file")
            return sum(not self._is_delivered(entry, files) for entry in entries)

    async def publish(self) -> RunSummary:
        """Deliver the results, and return the run's summary with them."""
        async with self._open() as (files, outputs):
            access = LocalAccess.from_settings(self._settings)
            result = await publish_to_directory(
                self._spec, self._publication, outputs, files, access, run_id=self._summary.run.id
            )
        leftovers = [f"{result.destination}/{name}" for name in result.list_leftovers()]
        return replace(
            self._summary,
            published=[f"{result.destination}/{entry.path}" for entry in result.list_files()],
            warnings=[*(f"{PUBLISH_TASK_NAME}: {text}" for text in result.list_warnings()), *self._summary.warnings],
            leftovers=leftovers,
            leftover_count=len(leftovers),
            results_dir=result.destination,
        )

    def _is_delivered(self, entry: Entry, files: RunFiles) -> bool:
        with suppress(OSError), open_regular_file(self._destination / entry.path) as file:
            return files.local.digests.get_digest(file.fileno()) == entry.digest
        return False

    @asynccontextmanager
    async def _open(self) -> AsyncIterator[tuple[RunFiles, FileView]]:
        """Yield the run's stores, and its outputs without those that an unfinished task would have replaced."""
        pending = [(PathPatterns(patterns), {*tasks}) for patterns, tasks in self._inputs.pending_writes]
        async with open_site_files(self._settings, SiteLayout(self._settings.site, self._settings.site_dir)) as stores:
            files = stores.open(self._summary.run.project)
            try:
                outputs = (await files.load([*map(Layer._make, self._inputs.layers)])).combine()
                final = (e for e in outputs if not any(e.task in tasks and e.path in paths for paths, tasks in pending))
                yield files, FileView([(NO_TASK, Manifest(final))])
            except MissingContentError as error:
                raise InvalidRequestError(f"{error} is no longer stored; repeat the command with --force") from None
