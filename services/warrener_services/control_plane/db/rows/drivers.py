"""Row types for Python workflows: the histories and processes of their runs, and their state between runs."""

from __future__ import annotations

from typing import NamedTuple

from warrener.model.ids import InstanceId, RunId, WorkerName


class HistoryEntryRow(NamedTuple):
    """An entry of the history of an unfinished run, as JSON. See `warrener.messages.turns`."""

    run: RunId
    position: int
    entry: str


class DriverProcessRow(NamedTuple):
    """The process that a worker keeps for the workflow function of a run, and the memory that it counts for."""

    run: RunId
    shard: int
    worker: WorkerName
    instance_id: InstanceId
    memory_mib: int


class WorkflowStateRow(NamedTuple):
    """What a workflow keeps between its runs, as JSON. No other run may use it until the run `holder` has ended."""

    project: str
    workflow: str
    holder: RunId
    value: str = "{}"
