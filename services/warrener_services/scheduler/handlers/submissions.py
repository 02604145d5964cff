"""Submissions: runs come in by message, or from a gateway through the store.

A run is one row when it is accepted; the owner of its shard expands it into tasks. By message to an owner both happen
in one tick; a run of a shard that is not ours stays `accepted` until its owner looks. A large run is planned beside the
ticks, and stays `accepted` until they have written all of its parts.
"""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from datetime import datetime
from typing import NamedTuple

import structlog
from pydantic_core import to_json

from warrener.broker.base import Delivery
from warrener.core.cpu_limit import CpuLimit
from warrener.core.errors import InvalidMessage, InvalidWorkflow
from warrener.core.ids import RunKey
from warrener.core.run_states import RunMove, RunState
from warrener.core.timezones import stamp
from warrener.db.rows.limits import bounds_in
from warrener.db.rows.runs import RunRow, marks_of
from warrener.messages.submissions import MOST_RUNS, Acceptance, RunRequest, Submit
from warrener.scheduling.limits import unfit
from warrener.scheduling.ordering import NEVER
from warrener.workflow.planning.definition import Definition
from warrener.workflow.planning.plan import Plan
from warrener.workflow.planning.submission import Planner, facts_of
from warrener.workflow.spec.policy import policy_of
from warrener.workflow.templates.compiler import READ_AT_ONCE_S, reading_s
from warrener.workflow.templates.filters import Effort
from warrener_services.scheduler.dispatch.estimates import longest_paths
from warrener_services.scheduler.dispatch.limits import read_bounds
from warrener_services.scheduler.lifecycle.admission import drop, is_admitted, refusal, release_intents
from warrener_services.scheduler.lifecycle.expansion import is_large, items_rows, task_row
from warrener_services.scheduler.state.large_runs import PlanPart, RefusedPlan
from warrener_services.scheduler.tick.alerts import run_refused
from warrener_services.scheduler.tick.cpu_budget import SHARE_S
from warrener_services.scheduler.tick.tick import Tick

log = structlog.get_logger(__name__)

_REPLIES = re.compile(r"(?:replies|amq\.rabbitmq\.reply-to)\.[!-~]{1,230}")
_MAX_KEY, _MAX_NAME = 200, 64
_MOST_READING_S = 1.0
"""The most time for reading a definition in a tick: all other runs wait meanwhile."""
_TOO_COSTLY = (
    "workflow: its templates take too long to read for a message; submit it to the gateway, or let tasks share"
    " templates"
)
_A_CHARACTER = 1_000
"""The cost of reading a character of a definition, as a number of characters that are looked through in the same time.
"""


def check_reply_to(delivery: Delivery) -> None:
    """Raise InvalidMessage if a submission names a queue that is not for replies."""
    if delivery.reply_to and not _REPLIES.fullmatch(delivery.reply_to):
        raise InvalidMessage("reply_to must name a queue `replies.…`, or be amq.rabbitmq.reply-to")


def refusal_of(raw: bytes, problem: str) -> list[Acceptance]:
    """Answer a submission that cannot be read, with a result for each run whose key is readable."""
    try:
        runs = json.loads(raw)["runs"]
        texts = [run["key"] for run in runs if isinstance(run["key"], str) and len(run["key"]) <= _MAX_KEY]
        keys = [text.encode(errors="replace").decode() for text in texts]  # half a surrogate pair has no UTF-8
    except (ValueError, TypeError, KeyError, RecursionError):
        keys = []
    named = keys[:MOST_RUNS] or [""]
    return [Acceptance(key=key, new=False, state="", problems=[problem]) for key in named]


def on_submit(tick: Tick, message: Submit, earlier: Sequence[Acceptance] = ()) -> list[Acceptance]:
    """Accept runs; the same owner and key always give the same run.

    Args:
        tick: The current tick.
        message: The submission.
        earlier: The results of its first runs, which earlier ticks have handled.

    Returns:
        The results so far. If there are fewer than runs, the CPU budget has left the others to a later tick.
    """
    name = message.workflow.get("workflow")
    sender = _Sender(message.owner, name[:_MAX_NAME] if isinstance(name, str) else "", message.project)
    if not tick.cpu.allows(sender):
        return [*earlier]
    with tick.cpu.step(sender):
        return [*earlier, *_accept_some(tick, message, message.runs[len(earlier) :])]


class _Sender(NamedTuple):
    owner: str
    workflow: str
    project: str


def _accept_some(tick: Tick, message: Submit, requests: Sequence[RunRequest]) -> list[Acceptance]:
    text = to_json(message.workflow, inf_nan_mode="constants").decode()
    if reading_s(text) > _MOST_READING_S:
        return [Acceptance(key=run.key, problems=[_TOO_COSTLY]) for run in requests]
    try:
        definition = Definition.read(text)
        misfits = deployment_problems(tick, definition)
    except InvalidWorkflow as error:
        tick.planning += _A_CHARACTER * len(text)
        # Of many runs, only the first result has all problems: a thousand sentences for each would be too much.
        return [
            Acceptance(key=run.key, problems=list(error.problems[: None if n == 0 else 1]))
            for n, run in enumerate(requests)
        ]
    planner = Planner(definition, len(tick.runs.new))
    results: list[Acceptance] = []
    parsed_s = tick.terms.cpu_clock()
    for request in requests:
        results.append(_accept(tick, message, planner, request, misfits))
        if tick.terms.cpu_clock() - parsed_s > 2 * SHARE_S:  # the next tick has to read the message again
            break
    tick.planning += _A_CHARACTER * len(text) + planner.done
    if any(result.new and result.run for result in results):
        tick.runs.define(definition)
    return results


def deployment_problems(tick: Tick, definition: Definition) -> list[str]:
    """Return why this deployment cannot run a valid definition: the targets of its sub-workflows, and its limits."""
    return [*tick.files.wrong_within(definition), *_unknown_limits(tick, definition)]


def _unknown_limits(tick: Tick, definition: Definition) -> list[str]:
    """Return the problems of limits that nobody has set, or that are too small, as far as the store knows now."""
    uses = definition.limits
    if not uses or not unfit(uses, tick.book.limits.bounds):
        return []
    read_bounds(tick.tx, tick.book.limits)
    return unfit(uses, bounds_in(tick.tx.limits))


def take_in(tick: Tick, run: RunRow, text: str) -> None:
    """Accept a run that this scheduler has made of a definition of the store."""
    tick.runs.add(run)
    tick.planning += _A_CHARACTER * len(text)
    if _begins_here(tick, run):
        take_up(tick, run, text)


def _begins_here(tick: Tick, run: RunRow) -> bool:
    """Tell whether this tick expands a new run; if not, its owner takes it up from the store."""
    if not tick.book.owns(run.shard):
        tick.out.wake(run.shard)
    elif tick.full or run.concurrency is not None or run.not_before or run.expires_at:
        tick.book.look_at = tick.now
    else:
        return True
    return False


def _accept(tick: Tick, message: Submit, planner: Planner, request: RunRequest, misfits: Sequence[str]) -> Acceptance:
    project = request.project or message.project
    known, terms = tick.runs.known(RunKey(message.owner, request.key, project)), tick.terms
    if known is not None:
        return Acceptance(key=request.key, run=known.id, new=False, state=known.state)
    if misfits:
        return Acceptance(key=request.key, problems=list(misfits))
    try:
        run = planner.run(message.owner, request, now=tick.now, shards=terms.shards, rng=terms.rng, project=project)
        plan = tick.fitted(planner.plan(run, request.params))
    except InvalidWorkflow as error:
        return Acceptance(key=request.key, problems=list(error.problems))
    if says := refusal(tick, run):
        return Acceptance(key=request.key, problems=[says])
    tick.runs.add(run)
    if request.tags or request.note:
        tick.changes.marks += marks_of(run.id, request.tags, request.note)
    if _begins_here(tick, run):
        _begin(tick, run, plan)
    return Acceptance(key=request.key, run=run.id, state=run.state)


def take_up(tick: Tick, loaded: RunRow, text: str | None) -> None:
    """Expand a run that another program accepted; `text` is its definition, None if that is long."""
    run = tick.runs.fresh(loaded)
    if run.state != RunState.ACCEPTED or run.id in tick.book.growths:
        return  # the run was cancelled in this very tick, or its parts are on their way
    if run.expires_at is not None and run.expires_at <= tick.now and not run.tasks:
        drop(tick, run, expiry(run.expires_at))
        return
    if not is_admitted(tick, run):
        return
    if run.previous_state is not None or run.paused_at is not None:
        release_intents(tick, run)
    if run.previous_state is not None:
        return  # its intent restarts it
    if run.paused_at is not None:
        tick.book.paused.add(run.id)
    if text is None or run.tasks or reading_s(text) > READ_AT_ONCE_S:
        tick.runs.grow(run)
        return
    work = Effort()
    try:
        with CpuLimit(tick.terms.cpu_clock, READ_AT_ONCE_S) as limit:
            plan = tick.fitted(Definition.accepted(text).plan(json.loads(run.params), run=facts_of(run), work=work))
    except InvalidWorkflow as error:
        if limit.exceeded:
            tick.runs.grow(run)  # a separate process has the time
        else:  # another version of a program, or of the targets file, accepted the run
            _refuse(tick, run, str(error))
        return
    finally:
        tick.planning += work.done
    _begin(tick, run, plan)


def _begin(tick: Tick, run: RunRow, plan: Plan) -> None:
    if is_large(plan):
        tick.runs.grow(run)
    else:
        expand(tick, run, plan)


def expiry(moment: datetime) -> str:
    """Return the reason of a run that is cancelled by its `expires`."""
    return f"expired: none of its tasks had started by {stamp(moment)}"


def _refuse(tick: Tick, run: RunRow, reason: str) -> None:
    log.error("cannot expand an accepted run", run=run.id, reason=reason)
    tick.alert(run_refused(run, reason))
    tick.runs.move(run, RunMove.FAIL)


def expand(tick: Tick, run: RunRow, plan: Plan) -> None:
    """Make the tasks of a run; tasks without needs are ready at once."""
    run.tasks = run.unfinished = len(plan.tasks)
    tick.runs.move(run, RunMove.EXPAND)
    fanout = [0] * len(plan.tasks)
    needs = [(run.id, need, task.n, task.conditions.get(need)) for task in plan.tasks for need in task.needs]
    for _, upstream, _, _ in needs:
        fanout[upstream] += 1
    paths_s, by = longest_paths(tick, plan), deadline_above(tick, run)
    rows = [task_row(run, task, fanout[task.n], paths_s[task.n], tick.now, by=by) for task in plan.tasks]
    tick.changes.new_items.extend(item for task in plan.tasks if task.items for item in items_rows(run, task))
    tick.expand(run, rows, needs)


def deadline_above(tick: Tick, run: RunRow) -> datetime:
    """Return the deadline of the task that a run works for; NEVER if there is none."""
    ref = run.works_for
    row = None if ref is None else tick.recent(ref) or tick.tx.tasks.load([ref]).get(ref)
    return NEVER if row is None else (policy_of(row.policy).own or row).deadline_at


def write_new_tasks(tick: Tick, run: RunRow, part: PlanPart | RefusedPlan) -> bool:
    """Write a part of a new large run; return whether it was the last one, which completes the run."""
    if run.state != RunState.ACCEPTED:
        return True  # it was cancelled before any part was written
    if isinstance(part, RefusedPlan):
        _refuse(tick, run, part.reason)
        return True
    if not run.tasks:
        run.tasks = run.unfinished = part.total
    if part.last:
        tick.runs.move(run, RunMove.EXPAND)
    tick.changes.new_items.extend(part.items)
    tick.expand(run, part.tasks, part.needs)
    return part.last
