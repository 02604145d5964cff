"""Row types for Python workflows: the histories of their runs, and their state between runs."""

from __future__ import annotations

from typing import NamedTuple

from warrener.core.ids import RunId


class HistoryEntryRow(NamedTuple):
    """An entry of the history of an unfinished run, as JSON. See `warrener.messages.turns`."""

    run: RunId
    position: int
    entry: str


class WorkflowStateRow(NamedTuple):
    """What a workflow keeps between its runs, as JSON. No other run may use it until the run `holder` has ended."""

    project: str
    workflow: str
    holder: RunId
    value: str = "{}"
