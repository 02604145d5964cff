"""A submission becomes a run: pure rules, shared by every way in.

A run is accepted when its row is committed. The owner of its shard expands it into tasks.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from random import Random

from warrener.errors import InvalidWorkflow
from warrener.ids import DEFAULT_PROJECT, RunKey, new_run_id, shard_for
from warrener.messages.submissions import RunRequest
from warrener.runs import RunState
from warrener.store.runs import DefinitionRow, RunRow
from warrener.values.json_text import Json, compact
from warrener.workflows.definition import Definition
from warrener.workflows.planning import Plan, RunFacts
from warrener.workflows.templates.filters import Effort

_MOST_WORK = 3_000_000_000
"""The most cost of planning the runs of one submission, in characters that are looked through: some seconds."""
_A_PROBLEM = 5_000_000
"""The cost of explaining a problem."""


class Planner:
    """Plans the runs of one submission, within a bound, because all others wait meanwhile.

    Ten thousand runs of a workflow of thousands of tasks fit into a short message. The bound depends neither on time
    nor on the host, so that every scheduler plans the same runs.
    """

    def __init__(self, definition: Definition) -> None:
        self._definition = definition
        self.done = 0
        """The cost of planning so far, in characters that are looked through."""

    def plan(self, run: RunRow, params: Mapping[str, Json]) -> Plan:
        """Plan a run; raises InvalidWorkflow with all its problems, or if the runs before it cost too much."""
        if self.done > _MOST_WORK:
            raise InvalidWorkflow(
                ["the runs before it take as long to plan as one submission may: submit it in another"]
            )
        work = Effort()
        try:
            return self._definition.plan(params, run=facts_of(run), work=work)
        except InvalidWorkflow as error:
            self.done += _A_PROBLEM * len(error.problems)
            raise
        finally:
            self.done += work.done


def make_run(
    owner: str,
    definition: Definition,
    request: RunRequest,
    *,
    now: datetime,
    shards: int,
    rng: Random,
    project: str = DEFAULT_PROJECT,
) -> RunRow:
    """Make the row of a new run, accepted and not expanded."""
    shard = shard_for(RunKey(owner, request.key, project), shards)
    return RunRow(
        id=new_run_id(now, shard, rng),
        shard=shard,
        owner=owner,
        key=request.key,
        workflow=definition.name,
        digest=definition.digest,
        params=compact(request.params) if request.params else "{}",
        priority=request.priority,
        logical_time=request.logical_time,
        state=RunState.ACCEPTED,
        accepted_at=now,
        project=project,
        closing=definition.closing,
        on_failure=definition.on_failure,
        groups=compact(definition.groups) if definition.groups else None,
    )


def facts_of(run: RunRow) -> RunFacts:
    """Return the facts of a run for its templates."""
    return RunFacts(id=run.id, owner=run.owner, logical_time=run.logical_time, priority=run.priority)


def definition_row(definition: Definition, now: datetime) -> DefinitionRow:
    """Return a definition in the form of the store, with its tasks in their order."""
    text = compact(definition.definition)
    return DefinitionRow(definition.digest, definition.name, definition.version, text, now)
