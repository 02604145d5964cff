"""The memos of ticks. Those of one run are heeded in their order, because a run has one writer."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Sequence
from datetime import datetime

from warrener.dispatch.circuits import close_circuit, count_fault, grant_probe
from warrener.dispatch.conditions.answers import ending
from warrener.dispatch.conditions.partitions import PROMISED
from warrener.dispatch.datasets import Announcement, announce
from warrener.dispatch.journal import Journal
from warrener.dispatch.results import end_lead, release_lead
from warrener.dispatch.subscriptions import keep_events
from warrener.dispatch.topics import ANSWER, CACHE, WAIT_SORTS
from warrener.dispatch.wait_rows import ChangedWaits
from warrener.store.dispatch import About, InterestRow, Memo, WaitRow
from warrener.values.json_text import compact

_OF_TASKS = (About.STOP, About.LEFT, About.MADE, About.RELEASED)


class MemoReading:
    """One turn at the memos."""

    def __init__(self, journal: Journal, memos: Sequence[Memo]) -> None:
        self._journal, self._memos = journal, memos
        tasks = {memo.subject for memo in memos if memo.about in _OF_TASKS}
        names = [f"{task}/{sort}" for task in tasks for sort in WAIT_SORTS]
        names += [memo.subject for memo in memos if memo.about == About.WAIT]
        self._waits = ChangedWaits(journal, journal.rows.waits.get(names).values())
        self._promises: dict[str, list[InterestRow]] = {}
        self._products: dict[str, list[Announcement]] = defaultdict(list)

    def heed(self) -> bool:
        """Handle and remove as many memos as fit into the turn; return whether those were all."""
        journal, rows = self._journal, self._journal.rows
        handled: list[Memo] = []
        for memo in self._memos:
            self._heed(memo)
            handled.append(memo)
            if journal.is_long:
                break
        self._announce()
        old, new = (
            {*rows.interests.among("wait", self._promises)},
            {one for some in self._promises.values() for one in some},
        )
        rows.interests.drop(old - new)
        rows.interests.put(*sorted(new - old), keep=True)
        journal.news.update((one.topic.removeprefix(PROMISED), one.key) for one in old ^ new)
        self._waits.save()
        rows.memos.drop(memo.id for memo in handled)
        return len(handled) == len(self._memos)

    def _heed(self, memo: Memo) -> None:
        journal, subject = self._journal, memo.subject
        match About(memo.about):
            case About.WAIT:
                self._begin(memo)
            case About.STOP:
                self._stop(self._waits.now.get(f"{subject}/{ANSWER}"))
            case About.LEFT | About.MADE:
                self._leave(subject, **(json.loads(memo.body) if memo.about == About.MADE else {}))
            case About.RELEASED if wait := self._waits.now.get(f"{subject}/{CACHE}"):
                self._waits.now[wait.name] = release_lead(journal, wait)
            case About.PROMISE:
                self._promises[subject] = [
                    InterestRow(PROMISED + name, key, subject) for name, key in json.loads(memo.body)
                ]
            case About.PRODUCED:
                self._products[subject] += [Announcement(**fields) for fields in json.loads(memo.body)]
            case About.RUNS:
                journal.news.update(map(tuple, json.loads(memo.body)))
            case About.EVENTS:
                self._announce()  # watchers hear of data before the end of the task that made it
                keep_events(journal, subject, memo.body.split("\n"))
            case About.DOWN:
                count_fault(journal, subject, memo.body)
            case About.UP:
                close_circuit(journal, subject)
            case About.PROBE:
                grant_probe(journal, journal.rows.circuits.one(subject), int(memo.body))

    def _announce(self) -> None:
        while self._products:
            announce(self._journal, *self._products.popitem())

    def _begin(self, memo: Memo) -> None:
        """Begin a wait. One that a rerun repeats keeps the members of its windows."""
        fields = json.loads(memo.body)
        fields |= {
            "at": datetime.fromisoformat(fields["at"]) if "at" in fields else memo.at,
            "conditions": compact(fields["conditions"]),
            "deadline_at": datetime.fromisoformat(fields["deadline_at"]),
        }
        wait, old = (
            WaitRow(memo.subject, due_at=self._journal.now, **fields),
            self._waits.now.get(memo.subject),
        )
        if old is not None and old.conditions == wait.conditions:
            wait = wait._replace(
                progress=compact([{"members": one.get("members")} for one in json.loads(old.progress)])
            )
        self._waits.now[wait.name] = wait

    def _stop(self, wait: WaitRow | None) -> bool:
        """Have the job of a framework killed; return whether there is one."""
        if wait is None or not wait.is_open or "id" not in json.loads(wait.conditions)[0]:
            return False
        now = self._journal.now
        self._waits.now[wait.name] = wait._replace(progress=compact([ending("was cancelled", now)]), due_at=now)
        return True

    def _leave(self, task: str, output: str | None = None, attempt: int = 0) -> None:
        self._promises[task] = []
        for sort in WAIT_SORTS:
            wait = self._waits.now.get(f"{task}/{sort}")
            if wait is not None and wait.is_open and not self._stop(wait):
                self._waits.close(wait._replace(says=f"it stopped waiting for {wait.says or 'its first look'}"))
            elif wait is not None and sort == CACHE:
                end_lead(self._journal, wait, output, attempt)
