"""The check of a submission: from the body of a request to the rows for the store. It knows neither store nor loop."""

from __future__ import annotations

import gc
import pickle
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from itertools import islice
from random import SystemRandom
from typing import NamedTuple

from pydantic import ValidationError

from warrener.api.runs import RunAsked, Submission
from warrener.core.errors import InvalidWorkflow
from warrener.core.ids import new_token
from warrener.core.json_utils import compact
from warrener.core.validation import ENOUGH, sentences
from warrener.db.rows.commands import Wish
from warrener.db.rows.runs import DefinitionRow, Mark, RunRow, marks_of
from warrener.db.rows.schedules import FireRow
from warrener.events.graph import windows_of
from warrener.messages.submissions import RunRequest
from warrener.scheduling.limits import Use
from warrener.scheduling.placement.resources import need_of
from warrener.workflow.loader import read_workflow
from warrener.workflow.planning.definition import Definition
from warrener.workflow.planning.plan import Plan, TaskPlan
from warrener.workflow.planning.submission import Planner, definition_row
from warrener.workflow.scheduling_policy import USUAL, Scheduling, classed
from warrener.workflow.spec.triggers import Mention
from warrener.workflow.targets_config import NOTHING, Described, fitted, wrong_within
from warrener_services.gateway.request_errors import NoJson, UnreadableRequest
from warrener_services.gateway.rescue_files import Rescued, rescued, still_done

_rng = SystemRandom()


_MOST_CHOOSY = 20


class AdminFiles(NamedTuple):
    """The targets file and the scheduling file."""

    described: Described = NOTHING
    scheduling: Scheduling = USUAL


@dataclass(frozen=True, slots=True)
class Checked:
    """A submission that passed its check, with its rows for the store."""

    definition: DefinitionRow
    rows: Sequence[RunRow]
    marks: Sequence[Mark] = ()
    wishes: Sequence[Wish] = ()
    """The wishes of the submission for its runs, such as a pause."""
    limits: frozenset[Use] = frozenset()
    """The limits that its tasks name."""
    misfits: Sequence[str] = ()
    """Why new runs are refused: their targets or classes do not take them. Those that are there were planned before."""
    choosy: Sequence[TaskPlan] = ()
    """Some different tasks of its first run that not every worker can do."""
    strict: bool = False
    fires: Sequence[FireRow] = ()
    """Those of runs that a person has triggered."""
    windows: Sequence[Mention] = ()


Refusal = tuple[type[InvalidWorkflow | UnreadableRequest], Sequence[str]]
"""The parts of an error, because such errors do not travel between processes."""


def check(body: bytes, now: datetime, shards: int, project: str, files: AdminFiles) -> Checked:
    """Check a submission to a project; raises InvalidWorkflow with every problem, and Unreadable."""
    if not body:
        raise NoJson(["the body is missing; send JSON"])
    try:
        asked = Submission.model_validate_json(body)
    except ValidationError as error:
        raise UnreadableRequest.of(error, Submission) from None
    definition = _definition(asked.workflow)
    wanted = _wanted(asked)
    planner = Planner(definition)
    rows: list[RunRow] = []
    marks: list[Mark] = []
    wishes: list[Wish] = []
    problems: list[str] = []
    misfits = sentences(wrong_within(definition, files.described))
    choosy: list[TaskPlan] = []
    for n, one in enumerate(wanted):
        request = RunRequest.model_construct(  # with every field: it would take long to find a default
            key=one.key or new_token(_rng), params=one.params, priority=one.priority, logical_time=one.logical_time,
            tags=one.tags, note=one.note, task_class=one.task_class, not_before=one.not_before, expires=one.expires,
            project=None,
        )  # fmt: skip
        place = "" if asked.runs is None else f"runs[{n}]: "
        try:
            row = planner.run(asked.owner, request, now=now, shards=shards, rng=_rng, project=one.project or project)
            rows.append(row)
            marks += marks_of(row.id, one.tags, one.note)
            if one.rescue is None:
                plan = planner.plan(row, one.params)
            else:
                definition, plan, done = _rescued(definition, planner, row, one, alone=len(wanted) == 1)
                row.digest, row.closing = definition.digest, definition.closing
                row.paused_at = now  # nothing begins before it is known what is done
                wishes.append(Wish(row.id, "rescue", now, None, compact({"done": done})))
            if len(misfits) <= ENOUGH:
                misfits += [place + misfit for misfit in _misfits(plan, files, None if n else choosy)]
        except InvalidWorkflow as error:
            problems += [place + problem for problem in error.problems]
            if len(problems) > ENOUGH:
                break
    if problems:
        raise InvalidWorkflow(problems + misfits)
    strict = any(one.strict for one in wanted)
    kept = definition_row(definition, now)
    windows = windows_of(definition.definition) if '"awaits"' in kept.definition else ()
    return Checked(kept, rows, marks, wishes, definition.limits, misfits, choosy, strict, windows=windows)


def _rescued(definition: Definition, planner: Planner, row: RunRow, asked: RunAsked, *, alone: bool) -> Rescued:
    """Plan a run with a rescue file. The runs of a submission share a definition, so it grows for a single one only."""
    assert asked.rescue is not None
    if row.not_before is not None:
        raise InvalidWorkflow(["not_before: a run with a rescue file begins at once; submit it when it is time"])
    if alone:
        return rescued(definition, asked.rescue, lambda grown: Planner(grown).plan(row, asked.params))
    plan = planner.plan(row, asked.params)
    return Rescued(definition, plan, still_done(plan, asked.rescue))


def _misfits(plan: Plan, files: AdminFiles, choosy: list[TaskPlan] | None) -> Sequence[str]:
    """Return why the files of admins refuse a plan; `choosy` gets some of its tasks."""
    try:
        tasks = fitted(classed(plan, files.scheduling), files.described).tasks
    except InvalidWorkflow as error:
        return error.problems
    if choosy is not None:
        some = filter(_is_choosy, reversed(tasks))
        different = {(one.lane, one.policy_text, need_of(one.weight, one.section)): one for one in some}
        choosy += islice(reversed(different.values()), _MOST_CHOOSY)
    return ()


def _is_choosy(task: TaskPlan) -> bool:
    policy = task.policy
    return bool(policy.requires or policy.spread or policy.together or task.weight > 1 or "resources" in task.section)


def _definition(workflow: dict[str, object] | str) -> Definition:
    return read_workflow(workflow, "workflow") if isinstance(workflow, str) else Definition.parse(workflow)


def _wanted(asked: Submission) -> Sequence[RunAsked]:
    if asked.runs is None:
        return [asked]
    given = sorted(asked.model_fields_set & RunAsked.model_fields.keys())
    if given:
        raise InvalidWorkflow([f"{', '.join(given)}: beside `runs`; move it into each entry of `runs`"])
    return asked.runs


def main() -> None:
    """Check the submission on standard input, for another process: see `accepting`."""
    gc.disable()  # the process ends before garbage matters, and collecting it among 100,000 tasks takes long
    moment, shards, project = sys.argv[1:]
    found: Checked | Refusal
    try:
        body, files = pickle.load(sys.stdin.buffer)  # noqa: S301 - the gateway has written it
        found = check(body, datetime.fromisoformat(moment), int(shards), project, files)
    except (InvalidWorkflow, UnreadableRequest) as error:
        found = type(error), error.problems
    pickle.dump(found, sys.stdout.buffer)
