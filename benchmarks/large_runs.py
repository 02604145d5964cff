"""The `large` benchmark: the latency of other runs while the scheduler processes commands for a very large run."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import AsyncIterator, Callable, Collection
from dataclasses import dataclass
from operator import methodcaller
from random import Random
from typing import Any

from benchmarks.installation import BenchmarkInstallation, make_call_workflow
from tests.support.waiting import wait_until
from warrener.formats.json_utils import dump_json
from warrener.messages.submissions import RunSubmission
from warrener.model.ids import RunId
from warrener.model.run_states import RunState
from warrener.model.task_states import FINAL_TASK_STATES, TaskState
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener_services.control_plane.db.changes import ChangeSet, RunChanges, RunCommandChanges
from warrener_services.control_plane.db.rows.run_commands import CommandAction, NewRunCommand
from warrener_services.control_plane.runs.run_admission import build_definition_row, build_run_row

_TIMEOUT_S = 300
_POLL_INTERVAL_S = 0.3
_UNSERVED_CALL = {"function": "nobody.noop", "args": {}}
"""No worker serves this app, so its tasks stay ready."""


@dataclass(slots=True)
class _LatencyProbe:
    """The times at which a high-priority call was submitted and at which its result arrived."""

    started_s: float
    ended_s: float = math.inf

    @property
    def waited_s(self) -> float:
        """The call's latency, or the time so far if it has not finished."""
        return min(self.ended_s, time.monotonic()) - self.started_s


async def large(installation: BenchmarkInstallation, tasks: int) -> dict[str, object]:
    """Measure others' latency while a run and a map of `--tasks` are expanded, paused, resumed and cancelled."""
    found: dict[str, object] = {"tasks": tasks}
    items = {"over": [*range(tasks)], "max_items": tasks}
    workflows: dict[str, dict[str, Any]] = {
        "run": {f"t{n}": {"call": _UNSERVED_CALL} for n in range(tasks)},
        "map": {"each": {"for_each": items, "call": _UNSERVED_CALL}},
    }
    longest_ms = 0
    for name, made in workflows.items():
        probes: list[_LatencyProbe] = []
        requester = asyncio.create_task(_send_probes(installation, name, probes))
        async for action, started_s, ended_s in _run_operations(installation, name, made):
            waited_ms = round(1000 * max(probe.waited_s for probe in probes if probe.ended_s > started_s))
            found |= {f"{name}_{action}_s": round(ended_s - started_s, 1), f"{name}_{action}_others_ms": waited_ms}
            longest_ms = max(longest_ms, waited_ms)
        requester.cancel()
        await asyncio.wait([requester])
    return {**found, "others_ms": longest_ms, "goal": "others_ms <= 1000", "met": longest_ms <= 1000}


async def _send_probes(installation: BenchmarkInstallation, name: str, probes: list[_LatencyProbe]) -> None:
    """Submit high-priority calls one after another, until cancelled."""
    workflow, number = make_call_workflow("noop", 1), 0
    while True:
        probes.append(_LatencyProbe(time.monotonic()))
        number += 1
        (answer,) = await installation.client.submit(workflow, [RunSubmission(key=f"{name}-{number}", priority=9)])
        assert answer.run is not None, answer.problems
        while (event := await installation.client.events.get()).run != answer.run or event.state != "succeeded":
            pass
        probes[-1].ended_s = time.monotonic()


async def _run_operations(
    installation: BenchmarkInstallation, name: str, tasks: dict[str, Any]
) -> AsyncIterator[tuple[str, float, float]]:
    """Apply each operation to a run in turn, and yield the operation's name, start time and end time."""
    text = dump_json({"workflow": f"large-{name}", "tasks": tasks})
    definition = await asyncio.to_thread(WorkflowDefinition.load_stored, text)  # Parsing takes seconds.
    now = await installation.store.now()
    run = build_run_row(
        "bench", definition, RunSubmission(key=name), now=now, shards=installation.settings.shards, rng=Random()
    )
    changes = ChangeSet(runs=RunChanges(definitions=[build_definition_row(definition)], new=[run]))
    started_s = time.monotonic()
    await installation.store.transact(lambda tx: tx.write(changes))
    await _wait_for_state(
        installation, run.id, {RunState.RUNNING}, lambda states: states.keys() <= {TaskState.READY, TaskState.DEFERRED}
    )
    yield "write", started_s, time.monotonic()
    steps: list[tuple[CommandAction, Collection[str], Callable[[dict[str, int]], bool]]] = [
        ("pause", {RunState.RUNNING}, lambda states: TaskState.READY not in states),
        ("resume", {RunState.RUNNING}, lambda states: TaskState.WAITING not in states),
        ("cancel", {RunState.CANCELLED}, lambda states: states.keys() <= FINAL_TASK_STATES),
    ]
    for action, run_states, is_done in steps:
        started_s = time.monotonic()
        command = NewRunCommand(run.id, action, await installation.store.now())
        await installation.store.transact(methodcaller("write", ChangeSet(commands=RunCommandChanges(new=[command]))))
        await _wait_for_state(installation, run.id, run_states, is_done)
        yield action, started_s, time.monotonic()


async def _wait_for_state(
    installation: BenchmarkInstallation, run: RunId, states: Collection[str], is_done: Callable[[dict[str, int]], bool]
) -> None:
    """Wait until the run is in one of `states`, and `is_done` accepts the counts of its task states."""

    async def poll() -> tuple[str, dict[str, int]]:
        await asyncio.sleep(_POLL_INTERVAL_S)
        return await installation.store.read(lambda tx: (tx.runs.load([run])[run].state, tx.tasks.count_by_state(run)))

    await wait_until(poll, lambda found: found[0] in states and is_done(found[1]), timeout_s=_TIMEOUT_S)
