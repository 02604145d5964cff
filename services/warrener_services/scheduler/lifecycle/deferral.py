"""Attempts that do not end their task as usual: errands of the cache, and programs that defer.

Only a worker sees files. So a cached job with `inputs` has an errand that digests them, and a hit with `outputs` one
that fetches them from the folder of the run that made them.
"""

from __future__ import annotations

from datetime import timedelta

from warrener.core.errors import Cause
from warrener.core.json_utils import Json
from warrener.core.kinds import Kind
from warrener.core.task_queues import app_of
from warrener.core.task_states import Move, State
from warrener.db.rows.events import About
from warrener.db.rows.tasks import TaskRow
from warrener.events.topics import ANSWER, short_digest, task_name
from warrener.messages.reports import Outcome, Report
from warrener.workflow.spec.external import TOKEN_ARGUMENT
from warrener_services.scheduler.lifecycle.datasets import succeed
from warrener_services.scheduler.lifecycle.waits import attempt_again, begin_wait, note_passed, packed_of
from warrener_services.scheduler.tick.tick import Tick

_LONGEST_ID = 200
_CLOCKS_APART = timedelta(seconds=2)


def ends_errand(tick: Tick, row: TaskRow, report: Report) -> bool:
    """Go on after an errand; return False if the attempt was none, or has failed like any other."""
    packed = packed_of(row)
    errand, is_done = packed["passed"].get("errand"), report.outcome is Outcome.SUCCEEDED
    if errand is None or report.cause is Cause.LOST or ("digest" in errand and not is_done):
        return False
    if row.state is State.CANCELLING:
        tick.move(row, Move.CONFIRM_CANCEL, cause=Cause.CANCELLED)
    elif "digest" in errand:
        note_passed(tick, row, packed, errand=None, inputs=short_digest(str(report.output)))
        attempt_again(tick, row, None, "its inputs are digested for the cache")
    elif is_done:
        hit = packed["passed"]["hit"]
        succeed(tick, row, Move.SUCCEED, output=hit["output"], cause=None, message=hit["says"])
    else:
        note_passed(tick, row, packed, errand=None)
        attempt_again(tick, row, None, f"a miss of the cache: {report.message}")
    return True


def defers(tick: Tick, row: TaskRow, output: Json) -> bool:
    """Defer a task whose program says `{"deferred": true}`; return whether it does.

    The launch of a framework adds the `id` of its job, and the `job` that looks need. In the output of any other
    task these words mean nothing: no worker would answer its looks.
    """
    if not isinstance(output, dict) or output.get("deferred") is not True:
        return False
    packed = packed_of(row)
    if (fields := packed["data"].get("defer")) is None:
        return False
    since = ((row.ready_at or tick.now) - _CLOCKS_APART).isoformat()
    asked = {"sort": ANSWER, "key": short_digest(packed["passed"]["tokens"][-1]), "since": since, **fields}
    job, is_cancelled = output.get("id"), row.state is State.CANCELLING
    if (
        row.kind == Kind.CALL
        and TOKEN_ARGUMENT in packed["template"].get("args", ())
        and "job" in output
        and isinstance(job, str)
        and job.isprintable()
        and len(job) <= _LONGEST_ID
    ):
        asked |= {"framework": app_of(row.lane), "id": job, "job": output["job"]}
        if "timeout" in asked:
            asked["kill_after"] = asked.pop("timeout")
    elif is_cancelled:
        tick.move(row, Move.CONFIRM_CANCEL, cause=Cause.CANCELLED)
        return True
    packed["passed"]["job"] = asked.get("id")
    begin_wait(tick, row, packed, ANSWER, [asked])
    if is_cancelled:
        stop_job(tick, row)
    return True


def stop_job(tick: Tick, row: TaskRow) -> bool:
    """Have the job of a deferred task killed at its framework; return False without one. The task ends with it."""
    if row.cause not in (ANSWER, Cause.CANCELLED) or "job" not in packed_of(row)["passed"]:
        return False
    if row.cause == ANSWER:
        tick.note(row)
        row.cause = Cause.CANCELLED
        tick.memo(About.STOP, task_name(row.ref))
    return True
