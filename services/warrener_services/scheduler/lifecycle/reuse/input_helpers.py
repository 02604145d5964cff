"""Has the helper task `T[inputs][]` answer the queries of a tick."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from pydantic import TypeAdapter, ValidationError

from warrener.core.errors import FailureCause
from warrener.messages.file_requests import get_query_kind
from warrener.messages.files import FILES_FIELD, InputDigests, parse_task_files
from warrener.model.alerts import to_single_line
from warrener.model.ids import TaskRef
from warrener.model.run_states import COUNTS_AS_FAILED
from warrener.model.task_states import DeferredWaitType, TaskState
from warrener.scheduling.wait_state import ExaminedInputs
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.rules.stored_spec import StoredSpec
from warrener_services.scheduler.lifecycle.files.helper_waits import ENDED_REQUEST
from warrener_services.scheduler.lifecycle.files.recreation import record_missing
from warrener_services.scheduler.lifecycle.reuse.input_queries import add_input_helper, split_queries
from warrener_services.scheduler.lifecycle.reuse.prechecks import look_ahead, preload_prechecks
from warrener_services.scheduler.state.runs import Precheck
from warrener_services.scheduler.tick.tasks import PendingQuery
from warrener_services.scheduler.tick.tick import Tick

_MAX_REASON_LENGTH = 500
_ANSWERS: TypeAdapter[list[InputDigests]] = TypeAdapter(list[InputDigests], config={"defer_build": True})


def send_input_queries(tick: Tick) -> None:
    """Add the helpers that answer this tick's queries."""
    groups: dict[object, list[PendingQuery]] = {}
    for query in tick.tasks.input_queries.values():
        if query.row.wait_type is DeferredWaitType.CACHE:
            groups.setdefault(query.group, []).append(query)
    tick.tasks.input_queries.clear()
    for queries in groups.values():
        for batch in split_queries(queries):
            helper = add_input_helper(tick, batch[0].row, [*batch, *look_ahead(tick, batch)])
            tick.update_wait_state(helper, waiters=tuple(query.row.n for query in batch))
            for query in batch:
                tick.update_wait_state(query.row, awaited_helper=helper.n)


def apply_answers(tick: Tick, helper: TaskRow, waiters: Sequence[TaskRow]) -> None:
    """Give jobs the answers of a finished helper. A job without an answer asks again, unless the helper has failed."""
    answers: dict[int, InputDigests] = {}
    problem = helper.message if helper.state in COUNTS_AS_FAILED else None
    if helper.state is TaskState.SUCCEEDED:
        with suppress(ValidationError):
            answers = {answer.n: answer for answer in _ANSWERS.validate_json(helper.output or "")}
        problem = None if answers.keys() & {*helper.wait_state.waiters} else "its inputs could not be examined"
        helper.output = "null"
    request = helper.spec
    tick.tasks.replace_spec(helper, ENDED_REQUEST, templated=False)  # It is large, and of no more use.
    prechecks = tick.state.runs.prechecks.get(helper.run, {})
    for n in answers.keys() & prechecks.keys():
        _answer_precheck(prechecks[n], answers[n])
    preload_prechecks(tick, helper.run, (row.n for row in waiters))
    for row in waiters:
        answer = answers.get(row.n)
        if row.spec.reads_input_size and _is_size_query(request, row):
            _apply_size(tick, helper, row, answer, problem)
        elif answer is None or not (row.n in prechecks or answer.is_outdated):
            _apply_answer(tick, helper, row, answer, problem)
    active_map = None if helper.parent is None else tick.state.maps.get(TaskRef(helper.run, helper.parent))
    if active_map is not None:
        active_map.awaited_helpers.discard(helper.n)
        tick.state.maps.mark_pending(active_map.row.ref)


def _answer_precheck(precheck: Precheck, answer: InputDigests) -> None:
    precheck.inputs = answer.to_examined()
    for sharer in precheck.sharers:
        sharer.inputs = ExaminedInputs(parse_task_files(sharer.result.files).input_digest if answer.digest else "")


def _is_size_query(request: StoredSpec, row: TaskRow) -> bool:
    queries = request.fields.get(FILES_FIELD, {}).get("queries", ())
    return any(query["n"] == row.n and get_query_kind(query) == "total_size" for query in queries)


def _apply_size(tick: Tick, helper: TaskRow, row: TaskRow, answer: InputDigests | None, problem: str | None) -> None:
    if answer is not None and answer.missing:
        record_missing(tick, row, helper, answer.missing, "")
    elif answer is not None and answer.size_bytes is not None:
        tick.update_wait_state(row, input_size_bytes=answer.size_bytes)
    elif answer is not None or problem:
        tick.fail(row, FailureCause.ERROR, f"its inputs cannot be measured: {answer.problem if answer else problem}")


def _apply_answer(tick: Tick, helper: TaskRow, row: TaskRow, answer: InputDigests | None, problem: str | None) -> None:
    if answer is not None and (answer.digest or answer.change is not None):
        tick.update_wait_state(row, input_change=answer.change or "", input_doubt=answer.doubt)
    if answer is not None and answer.missing:
        record_missing(tick, row, helper, answer.missing, "")
    elif answer is not None and answer.digest:
        tick.update_wait_state(row, inputs=answer.to_examined())
    elif problem if answer is None else answer.change is None:
        # The job runs without the cache, and reports a missing input itself.
        tick.update_wait_state(row, is_uncacheable=True)
        row.cache_miss = to_single_line(answer.problem if answer else problem or "", _MAX_REASON_LENGTH)
