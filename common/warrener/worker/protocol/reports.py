"""The reports of claimed attempts: into the spool, then sent again and again until their receipt.

The reports of direct calls: reports that come together share a message, and a lone one goes at once.

While the most messages are under way, the next ones grow. An order is settled when the reports of all its calls are
confirmed, so after a crash the calls come back, and only those.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

import structlog

from warrener.core.backoff import backoff_s
from warrener.core.ids import AttemptRef, BootId, shard_of
from warrener.messages.heartbeats import Held
from warrener.messages.reports import LogChunk, Report, Reports
from warrener.messages.topology import REPORTS
from warrener.runtime.crash_points import crash_point
from warrener.worker.executor import Outliving, Performer
from warrener.worker.instance import Life
from warrener.worker.models import Bundle, Work, as_held, finish
from warrener.worker.persistence.spool import Spool, Spooled
from warrener.worker.protocol.log_sender import Printer, size_of

MAX_REPORTS = 200
MAX_BATCH_BYTES = 512 * 1024
MAX_UNDER_WAY = 2
MAX_WAITING_BYTES = 16 * 1024 * 1024
"""While this much of reports, and of their calls' logs, waits for confirms, no more orders are taken. Orders that were
taken are carried out."""


class DirectReports:
    """Sends the ends of direct calls; `settled` hears of each call whose report is confirmed."""

    def __init__(self, life: Life, printer: Printer, settled: Callable[[Work], None]) -> None:
        self._life, self._printer, self._settled = life, printer, settled
        self._waiting: dict[int, list[Work]] = {}
        self._senders = 0
        self._starting = False
        self._bytes = 0
        self.room = asyncio.Event()
        """Set while the waiting reports leave room for more orders."""
        self.room.set()
        self._idle = asyncio.Event()
        self._idle.set()

    def add(self, work: Work) -> None:
        """Take a call that has ended; its report goes to the home of its bundle."""
        home = work.bundles[0].home if work.bundles else shard_of(work.order.run)
        self._waiting.setdefault(home, []).append(work)
        assert work.ending is not None
        self._count(work.ending.bytes + size_of(work.printed))
        self._idle.clear()
        self._start_sender()

    async def drain(self) -> None:
        """Wait until every report is confirmed."""
        await self._idle.wait()

    def _count(self, size: int) -> None:
        self._bytes += size
        if self._bytes < MAX_WAITING_BYTES:
            self.room.set()
        else:
            self.room.clear()

    def _start_sender(self) -> None:
        """Have the waiting reports sent in the next turn of the loop, with all others of this one."""
        if self._waiting and not self._starting and self._senders < MAX_UNDER_WAY:
            self._starting = True
            self._senders += 1
            self._life.spawn(self._send_waiting())

    async def _send_waiting(self) -> None:
        self._starting = False
        try:
            while self._waiting:
                home = next(iter(self._waiting))
                batch = self._next_batch(home)
                self._start_sender()
                await self._send(home, batch)
        finally:
            self._senders -= 1
            if not self._waiting and not self._senders:
                self._idle.set()

    def _next_batch(self, home: int) -> list[Work]:
        waiting = self._waiting.pop(home)
        size, count = 0, 0
        for work in waiting[:MAX_REPORTS]:
            assert work.ending is not None
            size += work.ending.bytes
            if count and size > MAX_BATCH_BYTES:
                break
            count += 1
        if len(waiting) > count:
            self._waiting[home] = waiting[count:]  # behind the other shards
        return waiting[:count]

    async def _send(self, home: int, batch: list[Work]) -> None:
        body = Reports(worker=self._life.who.name, boot=self._life.who.boot, reports=[_report(work) for work in batch])
        tries = 0
        while not (await self._send_printed(home, batch) and await self._life.post.send(REPORTS, str(home), body)):
            tries += 1
            await asyncio.sleep(backoff_s(tries, self._life.rng, first_s=0.5, longest_s=10))
        crash_point("worker.direct-reported")
        bundles: list[Bundle] = []
        for work in batch:
            bundles += work.bundles
            assert work.ending is not None
            self._count(-work.ending.bytes)
            self._settled(work)
        await finish(bundles)

    async def _send_printed(self, home: int, batch: list[Work]) -> bool:
        chunks = [chunk for work in batch for chunk in work.printed]
        if chunks and not await self._printer.deliver(home, chunks):
            return False
        self._count(-size_of(chunks))
        for work in batch:
            work.printed = ()
        return True


def _report(work: Work) -> Report:
    assert work.ending is not None
    return work.ending.report(work.ref, work.assignment.token)


_FIRST_S = 2.0
_LONGEST_S = 60.0
_FORGOTTEN_AT_ONCE = 16
"""How many attempts lose their files at a time: each waits for a disk, and sometimes for another host."""

log = structlog.get_logger("warrener.worker")


@dataclass(slots=True, eq=False)
class _Entry:
    spooled: Spooled
    bytes: int
    tries: int = 0
    due_s: float = 0.0
    """The next time to send, on the loop's clock."""
    printed: Sequence[LogChunk] = ()
    """The pieces of its log that must travel before the report."""


class SpooledReports:
    """Keeps and sends the reports of claimed attempts. A receipt ends this, whatever life it is meant for."""

    def __init__(self, life: Life, spool: Spool, performer: Performer, printer: Printer) -> None:
        self._life, self._spool, self._performer, self._printer = life, spool, performer, printer
        self._entries: dict[AttemptRef, _Entry] = {}
        self._unwritten: list[_Entry] = []
        self._received: list[AttemptRef] = []
        self._forgotten: set[AttemptRef] = set()
        """The attempts whose files are on their way out."""
        self._forgetting = asyncio.Semaphore(_FORGOTTEN_AT_ONCE)
        self._to_keep = asyncio.Event()
        self._to_send = asyncio.Event()
        self._calm = asyncio.Event()

    def __contains__(self, ref: AttemptRef) -> bool:
        return ref in self._entries

    def held(self) -> Iterator[Held]:
        """Yield the ended attempts without a receipt."""
        for ref, entry in self._entries.items():
            yield as_held(ref, entry.spooled.report.token, entry.spooled.boot, self._life.who)

    async def load(self) -> None:
        """Take over the reports of an earlier life of this worker; they are sent again at once."""
        for spooled in await self._spool.load():
            size = len(spooled.report.model_dump_json(exclude_defaults=True))
            self._entries[spooled.ref] = _Entry(spooled, size, printed=spooled.printed)
        if self._entries:
            log.info("sending spooled reports again", count=len(self._entries))
        self._to_send.set()

    def add(self, report: Report, boot: BootId, size_bytes: int, printed: Sequence[LogChunk]) -> None:
        """Take the report of an attempt that was granted to this life, and the chunks that must travel before it."""
        spooled = Spooled(worker=self._life.who.name, boot=boot, report=report, printed=printed)
        entry = _Entry(spooled, size_bytes, printed=printed)
        self._entries[report.ref] = entry
        self._unwritten.append(entry)
        self._calm.clear()
        self._to_keep.set()

    def heed(self, ref: AttemptRef) -> None:
        """Take a receipt: the report is committed, or will never be applied. Either way it is done."""
        if self._entries.pop(ref, None) is not None:
            crash_point("worker.receipt")
            self._received.append(ref)
            self._to_keep.set()

    def again(self) -> None:
        """Send everything now: a scheduler has just started, and perhaps none listened before."""
        now_s = asyncio.get_running_loop().time()
        for entry in self._entries.values():
            entry.due_s = min(entry.due_s, now_s)
        self._to_send.set()

    async def drain(self) -> None:
        """Wait until every report is in the spool and was handed to the broker once, or has its receipt.

        The files of those with a receipt are gone then, too.
        """
        while (
            self._unwritten
            or self._received
            or self._forgotten
            or any(entry.tries == 0 for entry in self._entries.values())
        ):
            self._calm.clear()
            await self._calm.wait()

    # ── keeping ──────────────────────────────────────────────────────────────────────────────────────────────────

    async def keep(self) -> None:
        """Write new reports and drop those with a receipt, for ever; entries that wait together share the syncs."""
        async with asyncio.TaskGroup() as forgetting:
            while True:
                self._calm.set()
                await self._to_keep.wait()
                self._to_keep.clear()
                await self._write_new()
                for ref in await self._drop_received():
                    self._forgotten.add(ref)
                    forgetting.create_task(self._forget(ref))

    async def _write_new(self) -> None:
        fresh = list(self._unwritten)
        if not fresh:
            return
        try:
            await self._spool.put([entry.spooled for entry in fresh])
        except OSError as error:
            # Better sent from memory than not at all: only a crash before the receipt would lose it.
            log.error("cannot write to the spool; reports are sent unkept", count=len(fresh), error=str(error))
        crash_point("worker.spooled")
        del self._unwritten[: len(fresh)]
        for entry in fresh:
            entry.due_s = asyncio.get_running_loop().time()
        self._to_send.set()

    async def _drop_received(self) -> Sequence[AttemptRef]:
        done, self._received = self._received, []
        if not done:
            return done
        try:
            await self._spool.drop(done)
        except OSError as error:
            log.error("cannot remove from the spool; these reports will be sent again", error=str(error))
        crash_point("worker.unspooled")
        return done

    async def _forget(self, ref: AttemptRef) -> None:
        """Remove the files of an attempt. It may have left millions, and no other report waits for that."""
        async with self._forgetting:
            await forget(self._performer, ref)
        self._forgotten.discard(ref)
        self._calm.set()

    # ── sending ──────────────────────────────────────────────────────────────────────────────────────────────────

    async def send(self) -> None:
        """Send the due reports, for ever."""
        while True:
            self._to_send.clear()
            now_s = asyncio.get_running_loop().time()
            written = self._written()
            due = [entry for entry in written if entry.due_s <= now_s]
            for batch in _batches(due):
                await self._send_batch(batch)
            self._calm.set()
            if not due:
                await self._wait(min((entry.due_s for entry in written), default=None))

    def _written(self) -> list[_Entry]:
        unwritten = set(map(id, self._unwritten))
        return [entry for entry in self._entries.values() if id(entry) not in unwritten]

    async def _wait(self, until_s: float | None) -> None:
        try:
            async with asyncio.timeout_at(until_s):
                await self._to_send.wait()
        except TimeoutError:
            pass

    async def _send_batch(self, batch: Sequence[_Entry]) -> None:
        reports = [entry.spooled.report for entry in batch]
        first = batch[0].spooled
        shard = shard_of(first.report.run)
        arrived = await self._send_printed(shard, batch) and await self._life.post.send(
            REPORTS, str(shard), Reports(worker=first.worker, boot=first.boot, reports=reports)
        )
        now_s = asyncio.get_running_loop().time()
        for entry in batch:
            entry.tries += 1
            entry.due_s = now_s + backoff_s(entry.tries, self._life.rng, first_s=_FIRST_S, longest_s=_LONGEST_S)
        if arrived:
            crash_point("worker.reported")

    async def _send_printed(self, shard: int, batch: Sequence[_Entry]) -> bool:
        chunks = [chunk for entry in batch for chunk in entry.printed]
        if chunks and not await self._printer.deliver(shard, chunks):
            return False
        for entry in batch:
            entry.printed = ()
        return True


async def forget(performer: Performer, ref: AttemptRef) -> None:
    """Have a performer drop the files of an attempt, if it keeps any."""
    if isinstance(performer, Outliving):
        try:
            await performer.forget(ref)
        except Exception as error:
            log.exception("the performer could not forget an attempt", attempt=str(ref), error=str(error))


def _batches(due: Sequence[_Entry]) -> Iterator[list[_Entry]]:
    """Divide reports by shard and by the life in which they were written."""
    groups: dict[tuple[int, BootId], list[_Entry]] = {}
    for entry in due:
        groups.setdefault((shard_of(entry.spooled.report.run), entry.spooled.boot), []).append(entry)
    for group in groups.values():
        batch: list[_Entry] = []
        size = 0
        for entry in group:
            if batch and (size + entry.bytes > MAX_BATCH_BYTES or len(batch) == MAX_REPORTS):
                yield batch
                batch, size = [], 0
            batch.append(entry)
            size += entry.bytes
        yield batch
