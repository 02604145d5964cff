"""Find the results of a run: what its function has returned, the files that it has published, and its main report.

The macro `run_results` of `results.html` displays them.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from warrener.api.runs import RunView
from warrener.core.errors import NotFoundError
from warrener.formats.json_utils import Json
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.routes import tasks
from warrener_services.gateway.storage.run_reader import RunReader, open_run
from warrener_services.gateway.web.documents import sort_reports
from warrener_services.gateway.web.previews import Preview, preview_value


class PublishedFile(NamedTuple):
    """A file that a run has published, with its path among the run's files."""

    path: str
    size_bytes: int


class RunResults(NamedTuple):
    """The results of a run.

    Attributes:
        values: The previews of what the run's function has returned.
        files: The published files, beginning with the reports among them.
        reports: The paths of the reports among both, beginning with the main one.
        unlisted_count: How many further files the run has published, whose names only their destination knows now.
    """

    values: Sequence[Preview] = ()
    files: Sequence[PublishedFile] = ()
    reports: Sequence[str] = ()
    unlisted_count: int = 0

    @property
    def report(self) -> str:
        """The path of the main report, or an empty string."""
        return self.reports[0] if self.reports else ""


async def load_run_results(gateway: GatewayContext, run: RunView, function_task: str | None = None) -> RunResults:
    """Return the results of a run. Without the name of its function's task, they consist only of published files."""
    if not run.is_finished:
        return RunResults()
    output = await _load_output(gateway, run.id, function_task) if function_task else None
    reader = await open_run(gateway, run.id)
    files = await _list_files(reader)
    return build_run_results(output, files)._replace(unlisted_count=reader.unlisted_count)


def build_run_results(output: Json, files: Sequence[PublishedFile]) -> RunResults:
    """Return the results of a run, given the output of its function and its published files."""
    values = preview_value(output)
    reports = sort_reports([*(value.path for value in values), *(file.path for file in files)])
    ranks = {path: rank for rank, path in enumerate(reports)}
    ordered = sorted(files, key=lambda file: ranks.get(file.path, len(ranks)))
    return RunResults(values, ordered, reports)


async def list_published_files(gateway: GatewayContext, run: str) -> list[PublishedFile]:
    """Return the files that a run has published."""
    return await _list_files(await open_run(gateway, run))


async def _list_files(reader: RunReader) -> list[PublishedFile]:
    return [PublishedFile(file.path, file.size_bytes) for file in await reader.list_published()]


async def _load_output(gateway: GatewayContext, run: str, task: str) -> Json:
    with suppress(NotFoundError):
        return (await tasks.get_task(run, task, gateway, item_outputs=False)).output
    return None
