"""Waiting for files and URLs. Workers take the looks, and all waits for one place share them.

Waiting for the answer to a deferred task. The first one counts.

The job of a framework is also looked at, and may end by a notification. At a timeout or a cancel it is killed by its
id, and the wait goes on until it is seen gone.
"""

from __future__ import annotations

import json
from contextlib import suppress
from datetime import datetime, timedelta
from functools import partial
from urllib.parse import urlsplit

from warrener.core import task_queues
from warrener.core.ids import TaskRef
from warrener.core.kinds import Kind
from warrener.core.timezones import SECOND, stamp
from warrener.db.rows.events import WaitRow, WakeReason
from warrener.events.circuits import CIRCUIT, grant_probe
from warrener.events.conditions.base import Fields, Inquiry, WaitFinding, WantedLook
from warrener.events.topics import answers_topic, short_digest, topic
from warrener.messages.sensors import LookAt, Sighting
from warrener.scheduling.circuits import LONGEST, Circuit, circuit_of
from warrener.scheduling.retries import duration_text

LOOK = "look"
"""The topic of sightings."""
_ASK_AGAIN = timedelta(seconds=10)
_OWN_FAULTS = 2


def sight(
    inquiry: Inquiry, wait: WaitRow, wanted: WantedLook, every: timedelta, progress: Fields
) -> tuple[Sighting | None, WaitFinding]:
    """Return a sighting that a wait has not had yet, and its finding if it goes on. Ask for a look when it is time."""
    journal, now, name = inquiry.journal, inquiry.journal.now, short_digest(repr(wanted))
    last = datetime.fromisoformat(progress["seen_at"]) if "seen_at" in progress else None
    says = progress.get("says", f"no worker of {wanted.lane} has looked yet")
    goes_on = WaitFinding(
        None, says, None, progress, [(LOOK, name), *([(CIRCUIT, wanted.circuit)] if wanted.circuit else ())]
    )
    seen_at, seen = inquiry.lookout.seen.get(name, (now, None))
    if seen is not None and seen_at != last and seen_at >= min(wait.at, now):
        state = "cannot be asked" if seen.state == "down" else seen.state
        says = f"{state} at {stamp(seen_at)}{': ' * bool(seen.says)}{seen.says}"
        faults = progress.get("faults", 0) + 1 if seen.state == "down" else 0
        progress = {**progress, "seen_at": seen_at.isoformat(), "says": says, "faults": faults}
        return seen, goes_on._replace(says=says, progress=progress, again_at=seen_at + every)
    if last is not None and last <= now < last + every:
        return None, goes_on._replace(again_at=last + every)
    circuit = (
        inquiry.once(wanted.circuit, partial(journal.rows.circuits.one, wanted.circuit)) if wanted.circuit else None
    )
    if circuit is not None and _is_held(circuit, progress, now):
        if not grant_probe(journal, circuit, None):
            return None, goes_on._replace(says=circuit.blockage(), again_at=circuit.try_at)
        del inquiry.answers[wanted.circuit]
    inquiry.lookout.wanted[name] = wanted
    return None, goes_on._replace(again_at=now + min(every, _ASK_AGAIN))


def _is_held(circuit: Circuit, progress: Fields, now: datetime) -> bool:
    """Tell whether a look has to wait for a circuit.

    One broken URL or job can open a circuit, and can take all of its probes. So the circuit holds only waits whose own
    looks have failed lately, unless a person has opened it.
    """
    if circuit.try_at is None:
        return circuit.opened_at is not None
    return progress.get("faults", 0) >= _OWN_FAULTS and now - datetime.fromisoformat(progress["seen_at"]) < LONGEST


def look_at_place(inquiry: Inquiry, wait: WaitRow, asked: Fields, progress: Fields) -> WaitFinding:
    """Look whether a file or a URL is there, and has rested for long enough."""
    place = asked[asked["sort"]]
    look, shown = LookAt(what=asked["sort"], at=place, done=asked.get("done", "")), place.partition("?")[0]
    wanted = WantedLook(look, Kind.STAGE.value, asked.get("site"), _circuit_of(place))
    seen, goes_on = sight(inquiry, wait, wanted, asked["every"] * SECOND, progress)
    if seen is not None and seen.state == "refused":
        return WaitFinding(WakeReason.REFUSED, f"{shown}: {seen.says}")
    if seen is not None and seen.state != "down":
        mark, at = [seen.state, seen.mark], goes_on.progress["seen_at"]
        since = progress["since"] if progress.get("mark") == mark else at
        rested = datetime.fromisoformat(at) - datetime.fromisoformat(since)
        if seen.state == "there" and (look.done or rested >= asked["stable"] * SECOND):
            return WaitFinding(WakeReason.MET, shown, seen.output)
        goes_on = goes_on._replace(progress={**goes_on.progress, "mark": mark, "since": since})
    rests = "; it has to rest for longer" * (goes_on.progress.get("mark", [""])[0] == "there")
    return goes_on._replace(says=f"{shown} ({goes_on.says}{rests})")


def _circuit_of(place: str) -> str | None:
    with suppress(ValueError):
        if host := urlsplit(place).netloc.rpartition("@")[2].lower():
            return f"host:{host[:200]}"
    return None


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
        task_queues.of_app(asked["framework"]),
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
