"""Accepts submitted runs and expands them into tasks.

Runs arrive either as broker messages or as rows that a gateway has written. An accepted run is a single row, which the
leader of its shard expands into tasks. If a message reaches that leader, both steps happen in one tick. Otherwise the
run stays `accepted` until the leader polls the database. A large run is planned in the background, and stays `accepted`
until all of its chunks are written.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Sequence
from datetime import datetime
from typing import NamedTuple

import structlog
from pydantic_core import to_json

from warrener.broker.base import BrokerDelivery
from warrener.core.errors import InvalidMessageError, InvalidWorkflowError
from warrener.formats.timezones import format_timestamp
from warrener.messages.submissions import MAX_RUNS_PER_MESSAGE, RunSubmission, SubmissionResult, SubmitMessage
from warrener.model.ids import RunId, RunIdempotencyKey
from warrener.model.run_states import RunState, RunTransition
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunPlan
from warrener_services.control_plane.db.rows.runs import RunRow, build_annotations
from warrener_services.control_plane.runs.run_admission import SubmissionPlanner, defer_if_slow, get_run_context
from warrener_services.scheduler.lifecycle.admission import (
    cancel_waiting_run,
    check_admission,
    check_limits,
    is_admitted,
)
from warrener_services.scheduler.lifecycle.expansion import expand_run, is_large_plan
from warrener_services.scheduler.state.runs import RejectedRunPlan, RunPlanChunk
from warrener_services.scheduler.tick.alerts import build_run_rejected_alert
from warrener_services.scheduler.tick.cpu_budget import SHARE_S
from warrener_services.scheduler.tick.tick import Tick

log = structlog.get_logger(__name__)

_REPLY_QUEUE_PATTERN = re.compile(r"(?:replies|amq\.rabbitmq\.reply-to)\.[!-~]{1,230}")
_MAX_KEY_LENGTH = 200
_MAX_NAME_LENGTH = 64
_MAX_INLINE_PLANNING_S = 0.3
"""The CPU time after which the planning of a run is interrupted, and repeated in the planning subprocess."""


def check_reply_to(delivery: BrokerDelivery) -> None:
    """Raise `InvalidMessageError` if a submission's `reply_to` does not name a reply queue."""
    if delivery.reply_to and not _REPLY_QUEUE_PATTERN.fullmatch(delivery.reply_to):
        raise InvalidMessageError("reply_to must name a queue `replies.…`, or be amq.rabbitmq.reply-to")


def build_rejections(raw: bytes, problem: str) -> list[SubmissionResult]:
    """Build the reply to an invalid submission, with an error for each run whose key can be extracted."""
    try:
        runs = json.loads(raw)["runs"]
        texts = [run["key"] for run in runs if isinstance(run["key"], str) and len(run["key"]) <= _MAX_KEY_LENGTH]
        # A lone surrogate cannot be encoded as UTF-8.
        keys = [text.encode(errors="replace").decode() for text in texts]
    except (ValueError, TypeError, KeyError, RecursionError):
        keys = []
    named = keys[:MAX_RUNS_PER_MESSAGE] or [""]
    return [SubmissionResult(key=key, new=False, state="", problems=[problem]) for key in named]


def handle_submit(
    tick: Tick, message: SubmitMessage, earlier: Sequence[SubmissionResult] = ()
) -> list[SubmissionResult]:
    """Accept the runs of a submission. Submitting the same owner and key again returns the existing run.

    Args:
        tick: The current tick.
        message: The submission.
        earlier: The results of the runs at the start of the submission that earlier ticks have handled.

    Returns:
        The results so far. If there are fewer results than runs, the CPU budget has postponed the remaining runs.
    """
    name = message.workflow.get("workflow")
    sender = _SubmitterIdentity(
        message.owner, name[:_MAX_NAME_LENGTH] if isinstance(name, str) else "", message.project
    )
    if not tick.cpu.allows(sender):
        return [*earlier]
    with tick.cpu.step(sender):
        return [*earlier, *_accept_runs(tick, sender, message, message.runs[len(earlier) :])]


class _SubmitterIdentity(NamedTuple):
    owner: str
    workflow: str
    project: str


def _accept_runs(
    tick: Tick, sender: _SubmitterIdentity, message: SubmitMessage, requests: Sequence[RunSubmission]
) -> list[SubmissionResult]:
    text = to_json(message.workflow, inf_nan_mode="constants").decode()
    try:
        definition = WorkflowDefinition.parse_json(text)
        problems = check_limits(tick, definition)
    except InvalidWorkflowError as error:
        # Only the first result lists all problems. Repeating them for every run would make the reply too large.
        return [
            SubmissionResult(key=run.key, problems=list(error.problems[: None if n == 0 else 1]))
            for n, run in enumerate(requests)
        ]
    planner = SubmissionPlanner(definition, len(tick.runs.new))
    results: list[SubmissionResult] = []
    parsed_s = tick.config.cpu_clock()
    for request in requests:
        with tick.cpu.step(sender):
            results.append(_accept_run(tick, message, planner, request, problems))
        # Allow twice the usual share, because the next tick has to parse the message again.
        if tick.config.cpu_clock() - parsed_s > 2 * SHARE_S:
            break
    if any(result.new and result.run for result in results):
        tick.runs.save_definition(definition)
    return results


def accept_generated_run(tick: Tick, run: RunRow, text: str) -> None:
    """Accept a run that this scheduler has created from a stored definition."""
    tick.runs.add(run)
    if _should_expand_now(tick, run):
        expand_accepted_run(tick, run, text)


def _should_expand_now(tick: Tick, run: RunRow) -> bool:
    """Return whether this tick should create a new run's tasks. If not, make its shard's leader poll for the run."""
    if not tick.state.owns(run.shard):
        tick.outbox.wake(run.shard)
    elif tick.is_full or run.concurrency is not None or run.not_before or run.expires_at:
        tick.state.next_poll_at = tick.now
    else:
        return True
    return False


def _accept_run(
    tick: Tick, message: SubmitMessage, planner: SubmissionPlanner, request: RunSubmission, problems: Sequence[str]
) -> SubmissionResult:
    project = request.project or message.project
    known = tick.runs.find_by_key(RunIdempotencyKey(message.owner, request.key, project))
    config = tick.config
    if known is not None:
        return SubmissionResult(key=request.key, run=known.id, new=False, state=known.state)
    if problems:
        return SubmissionResult(key=request.key, problems=list(problems))
    try:
        request = request.model_copy(update={"params": planner.read_params(request.params)})
        run = planner.create_run(
            message.owner, request, now=tick.now, shards=config.shards, rng=config.rng, project=project
        )
        run.target = config.default_target
        plan = _plan_inline(tick, lambda: planner.plan(run, request.params))
    except InvalidWorkflowError as error:
        return SubmissionResult(key=request.key, problems=list(error.problems))
    if reason := check_admission(tick, run):
        return SubmissionResult(key=request.key, problems=[reason])
    tick.runs.add(run)
    if request.tags or request.note:
        tick.changes.runs.annotations += build_annotations(run.id, request.tags, request.note)
    if _should_expand_now(tick, run):
        _start_expansion(tick, run, plan)
    return SubmissionResult(key=request.key, run=run.id, state=run.state)


def expand_accepted_run(tick: Tick, loaded: RunRow, text: str | None) -> None:
    """Create the tasks of a run in the `accepted` state if it may start, or have them planned in the background.

    `text` is the run's definition, or None if that was too large to load with the run.
    """
    run = tick.runs.get_current(loaded)
    if run.state != RunState.ACCEPTED or run.id in tick.state.runs.expansions:
        return  # The run was cancelled in this tick, or it is already being planned in the background.
    if run.expires_at is not None and run.expires_at <= tick.now and not run.tasks:
        cancel_waiting_run(tick, run, format_expiry_reason(run.expires_at))
        return
    if not is_admitted(tick, run):
        return
    if run.paused_at is not None:
        tick.state.runs.paused.add(run.id)
    if text is None or run.tasks:
        tick.runs.expand_in_chunks(run)
        return
    try:
        plan = _plan_inline(
            tick,
            lambda: tick.runs.load_definition(run.digest, text).plan(json.loads(run.params), run=get_run_context(run)),
        )
    except InvalidWorkflowError as error:
        # The run was accepted by a different software version, or under a different targets file.
        _fail_unplannable_run(tick, run, str(error))
        return
    _start_expansion(tick, run, plan)


def _plan_inline(tick: Tick, plan: Callable[[], RunPlan]) -> RunPlan | None:
    """Plan a run, or return None if that takes too long for a tick. Raise `InvalidWorkflowError` if it is invalid."""
    prepared = None
    with defer_if_slow(tick.config.cpu_clock, _MAX_INLINE_PLANNING_S):
        prepared = tick.config_files.prepare_plan(plan())
    return prepared  # noqa: RET504 - the block above can be left early


def _start_expansion(tick: Tick, run: RunRow, plan: RunPlan | None) -> None:
    if plan is None or is_large_plan(plan):
        tick.runs.expand_in_chunks(run)
    else:
        expand_run(tick, run, plan)


def format_expiry_reason(moment: datetime) -> str:
    """Return the cancellation reason for a run that has reached its `expires` time."""
    return f"expired: none of its tasks had started by {format_timestamp(moment)}"


def _fail_unplannable_run(tick: Tick, run: RunRow, reason: str) -> None:
    log.error("cannot create tasks of accepted run", run=run.id, reason=reason)
    tick.alert(build_run_rejected_alert(run, reason))
    tick.runs.transition(run, RunTransition.FAIL)


def write_next_chunk(tick: Tick) -> None:
    """Write the next planned chunk of a large run, if one is available."""
    expansions = tick.state.runs.expansions
    run_id = next((run_id for run_id, expansion in expansions.items() if expansion.chunks or expansion.error), None)
    if run_id is not None:
        _write_next_chunk_of_run(tick, run_id)


def _write_next_chunk_of_run(tick: Tick, run_id: RunId) -> None:
    expansions = tick.state.runs.expansions
    if (error := expansions[run_id].error) is not None:
        raise error  # It counts against the run like any other error. After the reload, the run is planned again.
    chunk = expansions[run_id].chunks.popleft()
    run = tick.runs.get_for_update(run_id)
    if run is None or _write_chunk(tick, run, chunk):
        del expansions[run_id]
    else:
        tick.runs.crash_points.append("scheduler.half-written")
    tick.state.schedule_poll(tick.now)  # The next chunk may already be available.


def _write_chunk(tick: Tick, run: RunRow, chunk: RunPlanChunk | RejectedRunPlan) -> bool:
    """Write one chunk of a new large run, and return whether the expansion is finished."""
    if run.state != RunState.ACCEPTED:
        return True  # The run was cancelled before any chunk was written.
    if isinstance(chunk, RejectedRunPlan):
        _fail_unplannable_run(tick, run, chunk.reason)
        return True
    if not run.tasks:
        run.tasks = run.unfinished = chunk.total
    if chunk.is_last:
        tick.runs.transition(run, RunTransition.EXPAND)
    if chunk.grouping is not None:
        tick.changes.tasks.groupings = [*tick.changes.tasks.groupings, chunk.grouping]
    tick.changes.maps.new_items.extend(chunk.items)
    tick.expand(run, chunk.tasks, chunk.needs)
    return chunk.is_last
