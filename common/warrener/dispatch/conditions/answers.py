"""Waiting for the answer to a deferred task. The first one counts.

The job of a framework is also looked at, and may end by a notification. At a timeout or a cancel it is killed by its
id, and the wait goes on until it is seen gone.
"""

from __future__ import annotations

import json
from datetime import datetime, timedelta
from functools import partial

from warrener import lanes
from warrener.dispatch.conditions.findings import Fields, Inquiry, WaitFinding, WantedLook
from warrener.dispatch.conditions.sensors import sight
from warrener.dispatch.topics import answers_topic, topic
from warrener.ids import TaskRef
from warrener.messages.looks import LookAt
from warrener.rules.data.circuits import circuit_of
from warrener.rules.retries import duration_text
from warrener.store.dispatch import WaitRow, WakeReason
from warrener.values.zones import SECOND

_KILLED_EVERY, _KILLED_FOR = timedelta(seconds=2), timedelta(hours=1)


def look_at_answer(inquiry: Inquiry, wait: WaitRow, asked: Fields, progress: Fields) -> WaitFinding:
    """Look for an answer, `{"output": …}` or `{"error": …}`; `progress["ends"]` says why a job is being killed."""
    rows, places = inquiry.journal.rows, [(answers_topic(TaskRef(wait.run, wait.n)), asked["key"])]
    if "id" in asked:
        places.append((topic("jobs", wait.project, asked["framework"]), asked["id"]))
    found = (
        inquiry.once((name, key), partial(rows.entries.find, 1, backwards=True, topic=name, key=key))
        for name, key in places
    )
    since = datetime.fromisoformat(asked["since"])  # a framework may use an id again
    answers = sorted(one for some in found for one in some if one.key == asked["key"] or one.at >= since)
    if answers and "ends" not in progress:
        answer = json.loads(answers[0].body)
        if answer.get("error") is not None:
            return WaitFinding(WakeReason.FAILED, answer["error"], progress={"answer": answers[0].offset})
        return WaitFinding(WakeReason.MET, "its answer", answer.get("output"), {"answer": answers[0].offset})
    if "id" not in asked:
        return WaitFinding(None, "its answer, by `warrener complete TOKEN`", interests=places)
    finding = _look_at_job(inquiry, wait, asked, progress)
    return finding._replace(interests=[*places, *finding.interests])


def ending(why: str, now: datetime) -> Fields:
    """Return the progress of a job that has to be killed."""
    return {"ends": why, "ends_since": now.isoformat()}


def _look_at_job(inquiry: Inquiry, wait: WaitRow, asked: Fields, progress: Fields) -> WaitFinding:
    now, lane, job = (
        inquiry.journal.now,
        lanes.of_app(asked["framework"]),
        f"the job {asked['id']} of {asked['framework']}",
    )
    until = wait.at + asked["kill_after"] * SECOND if "kill_after" in asked else None
    if "ends" not in progress and until is not None and now >= until:
        progress = ending(f"took longer than its timeout of {duration_text(asked['kill_after'])}", now)
    ends = progress.get("ends")
    look = LookAt(what="end" if ends else "job", at=asked["id"], framework=asked["framework"], job=asked["job"])
    every = _KILLED_EVERY if ends else asked["every"] * SECOND
    seen, goes_on = sight(inquiry, wait, WantedLook(look, lane, None, circuit_of(lane)), every, progress)
    if seen is not None and seen.state == "succeeded":
        return WaitFinding(WakeReason.MET, job, seen.output)
    if seen is not None and seen.state in ("failed", "absent"):
        how = f"{ends}, and was ended" if ends else "has failed" if seen.state == "failed" else "is unknown there"
        return WaitFinding(
            WakeReason.TIMEOUT if ends else WakeReason.FAILED, f"{job} {how}{': ' * bool(seen.says)}{seen.says}"
        )
    if ends:
        until = datetime.fromisoformat(progress["ends_since"]) + _KILLED_FOR
    if (seen is not None and seen.state == "refused") or (until is not None and now >= until):
        return WaitFinding(
            WakeReason.REFUSED, f"{job} {ends or 'cannot be looked at'}, and may still run: {goes_on.says}"
        )
    again_at = min(filter(None, (goes_on.again_at, until)), default=None)
    return goes_on._replace(says=f"{'the end of ' * bool(ends)}{job} ({goes_on.says})", again_at=again_at)
