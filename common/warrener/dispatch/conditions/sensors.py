"""Waiting for files and URLs. Workers take the looks, and all waits for one place share them."""

from __future__ import annotations

from contextlib import suppress
from datetime import datetime, timedelta
from functools import partial
from urllib.parse import urlsplit

from warrener.dispatch.circuits import CIRCUIT, grant_probe
from warrener.dispatch.conditions.findings import Fields, Inquiry, WaitFinding, WantedLook
from warrener.dispatch.topics import short_digest
from warrener.kinds import Kind
from warrener.messages.looks import LookAt, Sighting
from warrener.rules.data.circuits import LONGEST, Circuit
from warrener.store.dispatch import WaitRow, WakeReason
from warrener.values.zones import SECOND, stamp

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
