"""The look at the waits that are due: by news of their conditions, or by their time."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Callable, Container, Mapping, Sequence

from warrener.core.errors import TaskFailed
from warrener.core.ids import shard_of
from warrener.core.json_utils import compact
from warrener.core.timezones import SECOND
from warrener.db.rows.events import LOAN, ReadRow, WaitRow, WakeReason, Wakeup
from warrener.events.conditions.base import Fields, Inquiry, Lookout, WaitFinding
from warrener.events.conditions.events import look_at_events, look_at_partitions
from warrener.events.conditions.run_windows import look_at_window
from warrener.events.conditions.sensors import look_at_answer, look_at_place
from warrener.events.conditions.single_flight import look_at_cache
from warrener.events.journal import Journal
from warrener.events.wait_changes import ChangedWaits
from warrener.scheduling.alerts import Alert, AlertKind, one_line
from warrener.scheduling.retries import duration_text

_LOOKS: Mapping[str, Callable[[Inquiry, WaitRow, Fields, Fields], WaitFinding]] = {
    "workflow": look_at_window, "dataset": look_at_partitions, "event": look_at_events, "file": look_at_place,
    "http": look_at_place, "cache": look_at_cache, "answer": look_at_answer,
}  # fmt: skip
_WELL = (WakeReason.MET, WakeReason.LEAD, WakeReason.HIT)
_LONGEST_SAYS, _LONGEST_VALUE = 900, 512 * 1024
_A_WAIT, _A_CHARACTER = 50_000, 100
_MOST_SEARCHES = 20_000
_TOO_LONG = f"the values that it has awaited exceed {_LONGEST_VALUE:,} characters; await fewer, or shorter ones"
_TOO_WIDE = (
    f"the members of its windows, times their cron lines, exceed {_MOST_SEARCHES:,}; spread them over several tasks"
)


def look_at_waits(
    journal: Journal, due: Sequence[WaitRow], lookout: Lookout, last: Container[tuple[str, str]] = ()
) -> list[tuple[str, str]]:
    """Look at waits, the oldest first, and wake the tasks of those that are over.

    Args:
        journal: The current turn.
        due: The waits to check.
        lookout: The sensor results.
        last: The owners and top-level runs whose waits come after the others, as `("owner", …)` and `("root", …)`.

    Returns:
        The owner and the top-level run that used the most CPU time, if the turn ended early; otherwise nothing.
    """
    by_owner_s, by_run_s = defaultdict[str, float](float), defaultdict[str, float](float)
    inquiry, waits, reads = Inquiry(journal, lookout), ChangedWaits(journal, due), set[ReadRow]()
    in_turn = sorted(
        due,
        key=lambda one: (("owner", one.owner) in last, ("root", one.root) in last, one.due_at, one.at, one.run, one.n),
    )
    for wait in in_turn:
        started_s = journal.cpu_clock()
        conditions = json.loads(wait.conditions)
        findings = _findings(inquiry, wait, conditions)
        wrong = next((one for one in findings if one.reason not in (None, *_WELL)), None)
        if wrong is not None or all(one.reason for one in findings):
            whole = WaitFinding(
                findings[0].reason, "; ".join(one.says for one in findings), [one.value for one in findings]
            )
            end_wait(
                journal, waits, wait._replace(progress=compact([one.progress for one in findings])), wrong or whole
            )
            reads.update(
                ReadRow(wait.root, offset, journal.offset) for one in findings if not wrong for offset in one.reads
            )
        else:
            waits.now[wait.name] = _going_on(journal, wait, conditions, findings)
        journal.work += _A_WAIT + _A_CHARACTER * (len(wait.conditions) + len(waits.now[wait.name].progress))
        used_s = journal.cpu_clock() - started_s
        by_owner_s[wait.owner] += used_s
        by_run_s[wait.root] += used_s
        if journal.is_long:
            break
    journal.rows.reads.put(*sorted(reads), keep=True)
    waits.save()
    if not journal.is_long or not any(by_run_s.values()):
        return []
    return [("owner", max(by_owner_s, key=by_owner_s.__getitem__)), ("root", max(by_run_s, key=by_run_s.__getitem__))]


def end_wait(journal: Journal, waits: ChangedWaits, wait: WaitRow, finding: WaitFinding) -> None:
    """End a wait, and wake its task."""
    reason, says, value = (
        finding.reason or WakeReason.REFUSED,
        one_line(finding.says, _LONGEST_SAYS),
        compact(finding.value),
    )
    if len(value) > _LONGEST_VALUE:
        reason, says, value = WakeReason.TEMPLATE, _TOO_LONG, "null"
    journal.work += _A_CHARACTER * len(value)
    waits.close(wait._replace(says=says))
    journal.changes.wakeups.append(Wakeup(0, shard_of(wait.run), wait.run, wait.n, wait.ticket, reason, says, value))
    journal.shards.add(shard_of(wait.run))


def _findings(inquiry: Inquiry, wait: WaitRow, conditions: Sequence[Fields]) -> list[WaitFinding]:
    progress = json.loads(wait.progress) or [{}] * len(conditions)
    found, gathered = [], 0
    for n, asked in enumerate(conditions):
        more = (
            {"taken": {offset for one in progress for offset, _ in one.get("found", ())}}
            if asked["sort"] == "event"
            else {}
        )
        found.append(_finding(inquiry, wait, asked, {**progress[n], **more}))
        progress[n] = found[-1].progress
        gathered += len(compact(found[-1].value or progress[n].get("events"))) if asked["sort"] == "event" else 0
        if gathered > _LONGEST_VALUE:
            return [WaitFinding(WakeReason.TEMPLATE, _TOO_LONG)] * len(conditions)
        if sum(one.searches for one in found) > _MOST_SEARCHES:
            return [WaitFinding(WakeReason.REFUSED, _TOO_WIDE)] * len(conditions)
    return found


def _finding(inquiry: Inquiry, wait: WaitRow, asked: Fields, progress: Fields) -> WaitFinding:
    if "met" in progress:
        says, value = progress["met"]
        return WaitFinding(
            WakeReason.MET, says, value, {at: progress[at] for at in ("found", "members") if at in progress}
        )
    try:
        found = _LOOKS[asked["sort"]](inquiry, wait, asked, progress)
    except TaskFailed as error:
        return WaitFinding(WakeReason(error.cause), str(error))
    now = inquiry.journal.now
    is_behind = asked["sort"] == "event" and found.again_at is not None  # its event may be on the next page
    if found.reason is None and not is_behind and "timeout" in asked and now >= wait.at + asked["timeout"] * SECOND:
        says = f"it has waited in vain for {duration_text(asked['timeout'])}, its timeout, for {found.says}"
        return found._replace(reason=WakeReason.TIMEOUT, says=says)
    return found


def _going_on(
    journal: Journal, wait: WaitRow, conditions: Sequence[Fields], findings: Sequence[WaitFinding]
) -> WaitRow:
    """Return a wait that goes on. A condition stays met, unless it is one of data, which can be retracted."""
    unmet = [(asked, one) for asked, one in zip(conditions, findings, strict=True) if one.reason is None]
    says = one_line("; and for ".join(one.says for _, one in unmet), _LONGEST_SAYS)
    moments, is_stuck = [one.again_at for _, one in unmet], wait.is_stuck
    if timeout := min((asked["timeout"] * SECOND for asked, _ in unmet if "timeout" in asked), default=None):
        is_stuck = is_stuck or journal.now >= wait.at + timeout / 2
        moments.append(wait.at + (timeout if is_stuck else timeout / 2))
    if is_stuck and not wait.is_stuck:
        text = f"A task of run {wait.run} has waited half of its timeout for {says}."
        journal.alert(
            Alert(AlertKind.WAIT_STUCK, wait.run, text, project=wait.project, look=f"warrener why {wait.run}")
        )
    progress = [
        {**one.progress, "met": [one.says, one.value]} if one.reason and not one.reads else one.progress
        for one in findings
    ]
    interests = {its for _, one in unmet for its in one.interests} - {(LOAN, wait.run), (LOAN, wait.root)}
    return wait._replace(
        progress=compact(progress), interests=compact(sorted(interests)), says=says, is_stuck=is_stuck,
        due_at=min(filter(None, moments), default=None),
    )  # fmt: skip
