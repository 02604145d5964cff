"""The states of attempts, kept from one look to the next.

Most of 10,000 attempts are as they were. Files are read of those only that have news, and of those whose files and
whose batch system do not agree.

How a member ended that has left no report, from the words of its batch system.

Only a report says how a command ended: batch systems change exit codes, and call jobs completed that never began.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import signal
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from warrener.core.ids import AttemptRef
from warrener.targets.base import NEVER_BEGAN, CannotTell, Ended, Lost, Seen, State
from warrener.targets.batch.base import BatchMember, BatchSystem, Row
from warrener.targets.batch.queue import BatchQueue, pending
from warrener.targets.batch.starter import BatchStarter
from warrener.targets.batch.status_files import NodeNews, Signs, hand_over, keep_verdict, read_signs, taken_by_nobody
from warrener.targets.batch.store import BatchFolders
from warrener.targets.batch.submitter import BatchPatience, Present

_KILLED: Final[dict[str, Ended]] = {
    "time": Ended(-signal.SIGKILL, 0.0, "timeout"), "memory": Ended(-signal.SIGKILL, 0.0, out_of_memory=True),
}  # fmt: skip

_NODE: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,100}")


def without_report(rows: Sequence[Row], *, has_begun: bool, said: str = "") -> Ended | Lost:
    """Return the end of an attempt whose members are all gone. `said`: the last lines of their log."""
    if not rows:
        return Lost(f"its job is gone, and the batch system knows nothing of its end{_told(said)}")
    row = rows[-1]
    if row.ended_by in _KILLED:
        return _KILLED[row.ended_by]
    if row.ended_by == "a person" and row.node and not has_begun:  # Slurm itself cancels what a node cannot start
        return Lost(f"job {row.id} did not begin on node {row.node}", by_its_place=True)
    if row.ended_by == "a person":
        return Ended(-signal.SIGTERM, 0.0, error=f"job {row.id} was cancelled there {row.reason}".strip())
    if row.phase != "ended":
        then = "the batch system does not say by whom" if row.phase == "running" else "put back into the queue"
        return Lost(f"job {row.id} was interrupted there, and {then} ({row.reason or row.word})", True)
    how = "was ended by the site" if row.ended_by else "ended without a report"
    where = f" on node {row.node}" if row.node else ""
    return Lost(f"job {row.id} {how}{where} ({row.word}){_told(said)}", row.ended_by in ("the site", "its node"))


def lost_by(rows: Sequence[Row], node: str) -> str:
    """Return the node that has lost an attempt, or could not begin it; empty if the site took the attempt from there.

    `node` is where it has begun, if it has: a job that was put back into the queue has none any more.
    """
    if rows and rows[-1].ended_by == "the site":
        return ""
    found = node or (rows[-1].node if rows else "")
    return found if _NODE.fullmatch(found) else ""


def ended_by_others(end: Ended, rows: Sequence[Row]) -> Ended | Lost:
    """Return the end of an attempt that another program than its worker has ended, as far as its runner can tell.

    The runner cannot know who that was: the job itself, a person, or the site that needs the node for something else.
    """
    if not rows or (rows[-1].phase == "ended" and not rows[-1].ended_by):
        return end
    why = without_report(rows, has_begun=True)
    if isinstance(why, Lost):
        return why
    return replace(end, stopped=why.stopped, error=why.error, out_of_memory=why.out_of_memory)


def _told(said: str) -> str:
    return f": {said}" if said else ""


_NOT_SUBMITTED: Final = Seen("waiting", "it is not submitted yet")
_JUDGED_TOGETHER: Final = 50
"""The verdicts of so many share one thread, and one check of the keeper."""


@dataclass(slots=True, eq=False)
class Known:
    """An attempt, as the last look has it."""

    ref: AttemptRef
    folder: Path
    secrets: Mapping[str, str] | None = None
    is_starting: bool = False
    told_s: float | None = None
    """When it was told to end."""
    signs: Signs | None = None
    state: State = _NOT_SUBMITTED
    news: int = 1
    """How often something was heard of it, and how often before its files were read."""
    read: int = 0
    answer: int = -1
    """The number of the batch system's answer by which it was judged."""
    gone_s: float | None = None
    """Since when the batch system has nothing at work of it, while it has told no end."""
    shown: int = 0
    """The last sign of life of its runner, if the batch system does not have its job at work."""
    told: str = ""
    """The phase that the worker has heard of last."""
    never_s: float | None = None
    """Since when the batch system says that it will never start."""

    @property
    def is_over(self) -> bool:
        return isinstance(self.state, Ended | Lost)


class Looker:
    """Tells the states of attempts, from their files and from what the batch system says."""

    def __init__(
        self, attempts: Path, folders: BatchFolders, system: BatchSystem, queue: BatchQueue, starter: BatchStarter, *,
        patience: BatchPatience,
    ) -> None:  # fmt: skip
        self._attempts, self._folders, self._news = attempts, folders, NodeNews(attempts)
        self._system, self._queue, self._starter, self._patience = system, queue, starter, patience
        self._named: dict[str, Known] = {}
        """All of them, by the names of their folders."""
        self._known: dict[AttemptRef, Known] = {}
        self.present = Present(0, 0)
        self._unread: set[Known] = set()
        self._looked_at: tuple[Sequence[Known], int] = ((), -1)
        self._told_of: Sequence[Known] = ()
        self._is_any_left = self._is_judged = False

    def known(self, ref: AttemptRef) -> Known:
        """Return what is kept of an attempt."""
        known = self._known.get(ref)
        if known is None:
            known = self._known[ref] = self._named[ref.file_name] = Known(ref, self._attempts / ref.file_name)
        return known

    def all(self) -> Sequence[Known]:
        return list(self._known.values())

    def forget(self, ref: AttemptRef) -> None:
        """Forget an attempt; this waits for a disk."""
        known = self._known.pop(ref, None)
        if known is not None:
            self._unread.discard(known)
        self._named.pop(ref.file_name, None)
        self._news.forget(ref.file_name)

    def clear_news(self) -> None:
        self._news.clear()

    async def look(self, some: Sequence[Known]) -> CannotTell | None:
        """Bring the states of some attempts up to date; return why that is not possible, if so."""
        await self._starter.recall()
        try:
            fresh = await asyncio.to_thread(self._news.listen)
        except OSError as error:
            return CannotTell(f"the folder of the attempts cannot be read: {error}")
        for name in fresh:
            if name in self._named:
                self.hear(self._named[name])
        answers = self._queue.answers
        if self._unread or (some, answers) != self._looked_at:  # compared by identity first, so this takes no time
            await self._judge_changed([one for one in some if self._has_changed(one, answers)], answers)
            self._looked_at = some, answers
            self._is_any_left = not all(one.is_over for one in some)
        if self._is_any_left:
            self._queue.ask_if_due()
        return None

    def hear(self, one: Known) -> None:
        """Take it that something has happened to an attempt."""
        one.news += 1
        self._unread.add(one)

    def tell(self, some: Sequence[Known]) -> bool:
        """Take the present phases for told; return whether one of them is new, or an end."""
        if self._told_of is some and not self._is_judged:
            return False
        self._told_of, self._is_judged, is_new = some, False, False
        for one in some:
            phase = one.state.phase if isinstance(one.state, Seen) else type(one.state).__name__
            is_new = is_new or one.is_over or phase != one.told
            one.told = phase
        return is_new

    def _has_changed(self, one: Known, answers: int) -> bool:
        return (one.news != one.read or one.answer != answers) and not one.is_over

    async def _judge_changed(self, changed: Sequence[Known], answers: int) -> None:
        await self._read([one for one in changed if one.news != one.read or not self._is_as_it_was(one)])
        for first in range(0, len(changed), _JUDGED_TOGETHER):
            for one, state in (await self._judge(changed[first : first + _JUDGED_TOGETHER])).items():
                one.state, one.answer = state, answers
                if isinstance(state, CannotTell):
                    self.hear(one)  # read it again
                elif one.is_over:
                    self._unread.discard(one)
        if changed:
            self._is_judged, self.present = True, self._count()

    def _count(self) -> Present:
        there = [one.state for one in self.all() if not one.is_starting and isinstance(one.state, Seen)]
        return Present(len(there), sum(state.phase == "waiting" for state in there))

    async def _read(self, some: Sequence[Known]) -> None:
        """Read the files of some attempts, and bring their members the secrets that they ask for."""
        if not some:
            return
        heard = [one.news for one in some]
        for one, news, signs in zip(some, heard, await asyncio.to_thread(_read_all, some), strict=True):
            one.signs, one.read = signs, news
            if signs.told and one.told_s is None:  # by an earlier life
                one.told_s = asyncio.get_running_loop().time()
            if one.news == news:
                self._unread.discard(one)
            if signs.asks:
                self.hear(one)  # until it has them, or has left
                if one.secrets is not None:
                    with contextlib.suppress(OSError):  # the disk is full, say; it goes on asking
                        await asyncio.to_thread(hand_over, one.folder, one.secrets)

    def _is_as_it_was(self, one: Known) -> bool:
        """Tell whether the batch system says of an attempt what its files have said."""
        if one.signs is None or one.signs.end is not None:
            return False
        rows = self._rows_of(one.signs, self._starter.members_of(one.ref))
        if one.signs.has_begun:
            return any(row.phase == "running" for row in rows)
        return bool(rows) and len(pending(rows)) == len(rows)

    async def _judge(self, some: Sequence[Known]) -> Mapping[Known, State]:
        """Return the states of some attempts, once the new verdicts among them are written down."""
        states: dict[Known, State] = {}
        concluded: dict[Known, State] = {}
        for one in some:
            signs = one.signs
            assert signs is not None
            if (kept := self._kept_end(one, signs)) is not None:
                states[one] = kept
            elif signs.end is None:
                concluded[one] = await self._without_end(one, signs)
            else:
                concluded[one] = self._ended_by_others(one, signs, signs.end)
        if stopped := [one for one, state in concluded.items() if state is NEVER_BEGAN]:
            concluded |= await asyncio.to_thread(lambda: {one: _closed(one, NEVER_BEGAN) for one in stopped})
        states |= concluded
        verdicts = {one: state for one, state in concluded.items() if isinstance(state, Ended | Lost)}
        if verdicts and not await self._starter.is_fenced():
            states.update(await asyncio.to_thread(_keep_all, verdicts))
        return states

    def _kept_end(self, one: Known, signs: Signs) -> State | None:
        """Return the end that the files of an attempt have; None if they do not settle it."""
        if signs.end is not None and signs.is_over:
            return signs.end
        if signs.verdict is not None and self._queue.answers:  # the answer says what is left to cancel or to avoid
            return self._over(one, signs.verdict, self._rows_of(signs, self._starter.members_of(one.ref)))
        return None

    def _ended_by_others(self, one: Known, signs: Signs, end: Ended) -> State:
        """Let the batch system say who has ended an attempt, if it does so soon."""
        now_s = asyncio.get_running_loop().time()
        since_s = one.gone_s = now_s if one.gone_s is None else one.gone_s
        rows = self._rows_of(signs, ())
        is_known = self._queue.looked_s > since_s and all(row.phase != "running" for row in rows)
        if not is_known and now_s - since_s < self._patience.settle:
            self._queue.ask_soon()
            self.hear(one)
            return Seen("running")
        return self._over(one, ended_by_others(end, rows), rows)

    async def _without_end(self, one: Known, signs: Signs) -> State:
        members = self._starter.members_of(one.ref) if signs.owner is None else {signs.owner.member}
        if not members and not signs.has_begun and one.told_s is None:
            return _NOT_SUBMITTED
        rows = self._rows_of(signs, members)
        # A job that has begun and waits was put back into the queue; nothing runs twice, so it is gone.
        could_begin = [row for row in pending(rows) if not row.ended_by]
        if there := [row for row in rows if row.phase == "running"] or (could_begin if not signs.has_begun else []):
            one.gone_s = None
            # Files are newer than the answers of the batch system.
            return Seen("running") if signs.has_begun else await self._waits(one, there[0])
        return await self._gone(one, signs, rows, members)

    async def _waits(self, one: Known, row: Row) -> State:
        """Return what an attempt waits for. One that will never start is given up after some time."""
        why = self._system.says(row)
        if row.phase != "never" or self._queue.silence:
            one.never_s = None if row.phase != "never" else one.never_s
            return Seen("waiting", self._queue.silence or why)
        one.never_s = self._queue.looked_s if one.never_s is None else one.never_s
        if self._queue.looked_s - one.never_s < self._patience.never:
            return Seen("waiting", why)
        return await asyncio.to_thread(_closed, one, Ended(0, 0.0, "refused", why))

    def _rows_of(self, signs: Signs, members: Collection[BatchMember]) -> Sequence[Row]:
        """Return the job that has an attempt, or all those that could still take it."""
        if signs.owner is not None:
            self._queue.add_id(signs.owner.member.batch, signs.owner.batch_id)
            return [row for row in self._queue.rows(signs.owner.member) if row.id == signs.owner.id]
        return [row for member in members for row in self._queue.rows(member)]

    async def _gone(self, one: Known, signs: Signs, rows: Sequence[Row], members: Collection[BatchMember]) -> State:
        """Judge an attempt that the batch system does not have at work, and that has told no end."""
        present = Seen("running") if signs.has_begun else Seen("waiting", self._queue.silence or "it was submitted")
        looked_s = self._queue.looked_s
        if one.is_starting or looked_s == float("-inf"):
            return present
        if one.told_s is not None and not signs.has_begun and looked_s > one.told_s:
            return NEVER_BEGAN  # unless a job takes it before `_judge` has closed it
        if one.shown != signs.shown:  # the batch system has forgotten it, and it runs on
            one.shown, one.gone_s = signs.shown, None
        one.gone_s = looked_s if one.gone_s is None else one.gone_s
        if looked_s - one.gone_s < self._patience.settle:
            self._queue.ask_soon()
            return present
        names = sorted({member.batch for member in members})
        if not rows and names:
            rows = [row for row in await self._queue.past(names) if row.member in members]
        said = await asyncio.to_thread(self._folders.said, names[0]) if names else ""
        end = self._over(one, without_report(rows, has_begun=signs.has_begun, said=said), rows)
        return end if signs.has_begun else await asyncio.to_thread(_closed, one, end)

    def _over(self, one: Known, end: Ended | Lost, rows: Sequence[Row]) -> Ended | Lost:
        """Keep the next attempt off the node that has lost this one."""
        owner = one.signs.owner if one.signs is not None else None
        if isinstance(end, Lost) and (node := lost_by(rows, owner.node if owner is not None else "")):
            self._starter.avoid(node, one.ref.task)
        return end


def _closed(one: Known, end: Ended | Lost) -> State:
    """Return the end of an attempt that has not begun, once no job can take it any more."""
    try:
        return end if taken_by_nobody(one.folder) else Seen("running")
    except OSError as error:
        return CannotTell(f"its end cannot be written down: {error}")


def _keep_all(verdicts: Mapping[Known, Ended | Lost]) -> Mapping[Known, Ended | Lost]:
    return {one: keep_verdict(one.folder, verdict) for one, verdict in verdicts.items()}


def _read_all(some: Sequence[Known]) -> Sequence[Signs]:
    return [read_signs(one.folder) for one in some]
