"""Tasks that add tasks: the output of an attempt with `adds` has further tasks for its run."""

from __future__ import annotations

import json

from warrener.dispatch.door import unmeetable, windows_of
from warrener.errors import InvalidWorkflow
from warrener.runs import RunState
from warrener.store.runs import RunRow
from warrener.store.tasks import TaskRow
from warrener.values.json_text import Json
from warrener.workflows.definition import Definition
from warrener.workflows.fields.policy import is_said
from warrener.workflows.mending.revision import added_in, has_tasks, with_added
from warrener_services.scheduler.acts.submissions import deployment_problems
from warrener_services.scheduler.tick.tick import Tick

from .closing import close
from .reopening import Unfit, course_of
from .revising import refuse_large, revise
from .successors import is_joining, take_in


def add_tasks(tick: Tick, row: TaskRow, output: str) -> str:
    """Add the tasks of an output to the run before the task succeeds; return why they cannot be, or an empty text."""
    close(tick)  # what follows of the ends of this tick has to come first
    run = tick.runs.get(row.run)
    text = None if run is None else tick.runs.definition(run.digest)
    if run is None or text is None:
        return "the definition of its run is gone"
    if run.state == RunState.ACCEPTED:
        return "its large run was still being written, and could take no further tasks yet; run the task again"
    try:
        course = course_of(tick, run)
    except ValueError as error:  # a damaged row
        return f"its run can take no further tasks: {error}"
    try:
        definition = _with_added(tick, run, text, row.name, json.loads(output))
        tick.runs.define(definition)
        revise(tick, run, course, {"digest": definition.digest})
    except (InvalidWorkflow, Unfit) as error:
        return f"its output adds no right tasks: {error}"
    remove_outdated_tasks(tick, run)
    return ""


def remove_outdated_tasks(tick: Tick, run: RunRow) -> None:
    """Remove the added tasks of each task that this tick has reopened.

    A fresh run would not have them until that task succeeds, and never if it fails or is skipped. They stay only if
    the run cannot do without them, for example because a task that an operator has added needs one.
    """
    while (outdated := tick.outdated_additions.pop(run.id, None)) is not None:
        definition = json.loads(tick.runs.definition(run.digest) or "{}")
        for adder in sorted(outdated.adders):
            definition = with_added(definition, adder, {"tasks": {}})
        try:
            smaller = Definition.parse(definition, converts=False)
            tick.runs.define(smaller)
            revise(tick, run, course_of(tick, run), {"digest": smaller.digest})
        except (InvalidWorkflow, Unfit):
            for need, condition, row in outdated.held_back:
                if is_joining(row):
                    take_in(tick, need, condition, row)


def grown_by(tick: Tick, run: RunRow, row: TaskRow, output: Json) -> dict[str, str] | None:
    """Return the revision that follows if a person gives a task this output; None if none does. Raises Unfit."""
    text = tick.runs.definition(run.digest) if is_said(row.policy, "adds") else None
    if text is None or not (has_tasks(output) or row.name in added_in(json.loads(text))):
        return None
    refuse_large(run)
    try:
        grown = _with_added(tick, run, text, row.name, output if has_tasks(output) else {"tasks": {}})
    except InvalidWorkflow as error:
        raise Unfit(f"this output of {row.name} adds no right tasks: {error}") from error
    tick.runs.define(grown)
    return {"digest": grown.digest}


def _with_added(tick: Tick, run: RunRow, text: str, parent: str, output: Json) -> Definition:
    """Return the definition of a run with the tasks of an output, which get the checks of a submission.

    Raises:
        InvalidWorkflow: The added tasks have problems. Those that the run already had do not count.
    """
    definition = Definition.parse(with_added(json.loads(text), parent, output), converts=False)
    if problems := deployment_problems(tick, definition):
        known = set(deployment_problems(tick, Definition.accepted(text)))
        problems = [problem for problem in problems if problem not in known]
    grown = definition.definition
    added = {
        "workflow": grown["workflow"],
        "schedule": grown.get("schedule"),
        "tasks": {name: grown["tasks"][name] for name in output["tasks"]},
        "workflows": output.get("workflows") if output["tasks"] else None,
    }
    if problems := [*problems, *unmeetable(tick.tx, run, windows_of(added))]:
        raise InvalidWorkflow(problems)
    return definition
