"""Group commit: submissions that come while the database writes go into the next transaction together.

A commit costs the same for one run as for hundreds. No submission waits for others: the first one is written at once.

The backlog: accepted runs that no scheduler has taken up yet.

They are rows, and take no memory. But each new run waits for all of them, and without any scheduler only the disk
bounds them. So the gateway accepts no more runs beyond a limit. The runs are counted now and then, which is cheap. In
between this gateway adds its own runs, and sees those of others at the next count.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from warrener.api.runs import Submitted, SubmittedRun
from warrener.core.errors import Overloaded, StoreRefused, Unavailable
from warrener.db.base import Changes, Store, Transaction
from warrener.db.rows.runs import DefinitionRow, RunRow
from warrener_services.gateway.submissions.validation import Checked

_MOST_RUNS = 1_000
"""The most runs in a transaction, if several submissions share it."""
_LATELY_S = 15.0
_LOOKS = 3
"""How often a refused insertion is tried again: another gateway may have taken its key meanwhile."""


@dataclass(slots=True, eq=False)
class _PendingSubmission:
    """A submission that passed its check, and waits for its answer."""

    checked: Checked
    answer: asyncio.Future[Submitted] = field(default_factory=asyncio.Future)


class Intake:
    """The submissions that wait to be committed."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._refused_s = float("-inf")
        self._waiting: list[_PendingSubmission] = []
        self._came = asyncio.Event()

    async def add(self, checked: Checked) -> Submitted:
        """Return once the runs are committed: all of a submission, or none."""
        asked = _PendingSubmission(checked)
        self._waiting.append(asked)
        self._came.set()
        return await asked.answer

    @property
    def is_refused(self) -> bool:
        """Whether the database refused the last submission: it may answer reads while its disk is full."""
        return asyncio.get_running_loop().time() < self._refused_s + _LATELY_S

    async def keep_writing(self) -> None:
        """Commit the collected submissions, until cancelled."""
        while True:
            await self._came.wait()
            self._came.clear()
            while self._waiting:
                await self._write(self._next())

    def _next(self) -> list[_PendingSubmission]:
        runs = number = 0
        for asked in self._waiting:
            runs += len(asked.checked.rows)
            if number and runs > _MOST_RUNS:
                break
            number += 1
        batch, self._waiting = self._waiting[:number], self._waiting[number:]
        return batch

    async def _write(self, batch: Sequence[_PendingSubmission]) -> None:
        """Commit some submissions together. If that fails while the database is there, commit each alone."""
        try:
            answers = await self._commit(batch)
        except Unavailable as error:
            self._refused_s = asyncio.get_running_loop().time()
            _fail(batch, error)
        except Exception as error:  # noqa: BLE001 - whoever asked hears of it
            if len(batch) == 1:
                _fail(batch, error)
            for asked in batch if len(batch) > 1 else ():
                await self._write([asked])
        else:
            self._refused_s = float("-inf")
            for asked, answer in zip(batch, answers, strict=True):
                if not asked.answer.done():
                    asked.answer.set_result(answer)

    async def _commit(self, batch: Sequence[_PendingSubmission]) -> Sequence[Submitted]:
        for look in range(_LOOKS):
            try:
                return await self._store.apply(lambda tx: _add(tx, batch))
            except StoreRefused:
                if look == _LOOKS - 1:
                    raise
        raise AssertionError("unreachable")


def _fail(batch: Sequence[_PendingSubmission], error: Exception) -> None:
    for asked in batch:
        if not asked.answer.done():
            asked.answer.set_exception(error)


def _add(tx: Transaction, batch: Sequence[_PendingSubmission]) -> tuple[list[Submitted], Changes]:
    known = tx.runs.known([row.name for asked in batch for row in asked.checked.rows])
    new: list[RunRow] = []
    definitions: dict[str, DefinitionRow] = {}
    answers: list[Submitted] = []
    for asked in batch:
        results: list[SubmittedRun] = []
        for row in asked.checked.rows:
            there = known.setdefault(row.name, row)
            if there is row:
                new.append(row)
                definitions[row.digest] = asked.checked.definition
            results.append(
                SubmittedRun.model_construct(id=there.id, key=row.key, new=there is row, note=_difference(there, row))
            )
        answers.append(Submitted.model_construct(runs=results))
    # All gateways write in one order. Otherwise two with the same keys or definitions would wait for each other for
    # ever.
    new.sort(key=lambda row: row.name)
    ids = {row.id for row in new}
    marks = [mark for asked in batch for mark in asked.checked.marks if mark.run in ids]
    wishes = [wish for asked in batch for wish in asked.checked.wishes if wish.run in ids]
    fires = [fire for asked in batch for fire in asked.checked.fires if fire.run in ids]
    kept = [definitions[digest] for digest in sorted(definitions)]
    return answers, Changes(definitions=kept, new_runs=new, marks=marks, wanted=wishes, fires=fires)


def _difference(there: RunRow, asked: RunRow) -> str:
    """Say how the run of a key differs from the present request; empty if it does not."""
    if there is asked:
        return ""
    if there.digest != asked.digest:
        other = "another workflow"
    elif there.params != asked.params and json.loads(there.params) != json.loads(asked.params):
        other = "other parameters"
    else:
        return ""
    return f"this key was submitted before, with {other}: that run stands, and no new one was started"


_COUNT_EVERY = timedelta(seconds=5)
_COUNT_FULL_EVERY = timedelta(seconds=1)
_RETRY_AFTER_S = 5.0


class Backlog:
    """The backlog, as far as this gateway knows."""

    def __init__(self, limit: Callable[[], int]) -> None:
        """`limit` returns the present limit."""
        self._told = limit
        self._known = 0
        self._counted_at: datetime | None = None
        self._counting = asyncio.Lock()

    async def add(self, runs: int, now: datetime, count: Callable[[int], Awaitable[int]]) -> None:
        """Let this many runs come in, or raise Overloaded; `count` returns the backlog, up to a number."""
        async with self._counting:
            limit = self._told()
            every = _COUNT_EVERY if self._known < limit else _COUNT_FULL_EVERY
            if self._counted_at is None or abs(now - self._counted_at) >= every:  # a clock may be set back
                self._known = await count(limit)
                self._counted_at = now
            if self._known >= limit:
                raise Overloaded(
                    f"{limit:,} accepted runs wait for a scheduler to take them up, and no more may"
                    f" (WARRENER_BACKLOG of the gateway); nothing was accepted, try again in {_RETRY_AFTER_S:g} s."
                    " If it stays so, see whether a scheduler runs and has its broker",
                    retry_after_s=_RETRY_AFTER_S,
                )
            self._known += runs
