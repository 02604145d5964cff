"""One worker: it takes orders, performs them, and reports to their owners, until it is stopped."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any

import structlog

from warrener.broker.base import Delivery, Queue
from warrener.core.errors import InvalidMessage, InvalidSettings
from warrener.core.ids import NO_ATTEMPT
from warrener.core.kinds import Kind
from warrener.membership.tags import WorkerTag
from warrener.messages import topology
from warrener.messages.base import decode
from warrener.messages.dispatches import Answers
from warrener.runtime.messaging import listen
from warrener.worker.attempts import Attempts, Owners
from warrener.worker.consumer import OrderIntake
from warrener.worker.control import Control
from warrener.worker.executor import Performer
from warrener.worker.host.site_inventory import site_folder_id
from warrener.worker.host.slot_limiter import Restraint
from warrener.worker.instance import Life, Manners, World
from warrener.worker.models import Identity, Work
from warrener.worker.persistence.instances import Lives
from warrener.worker.persistence.spool import FolderSpool
from warrener.worker.protocol.claims import OpenClaims
from warrener.worker.protocol.heartbeats import Facts, Heartbeats
from warrener.worker.protocol.leases import Leases
from warrener.worker.protocol.log_sender import Printer
from warrener.worker.protocol.reports import DirectReports, SpooledReports
from warrener.worker.slots import Slots

_LAST_WORDS_S = 3.0

log = structlog.get_logger("warrener.worker")


class WorkerService:
    """A worker of one kind. Each object runs once: a new life is a new object, with a new boot id."""

    def __init__(self, performer: Performer, who: Identity, world: World, manners: Manners | None = None) -> None:
        manners = manners or Manners()
        life = self._life = Life(who, world)
        kept = world.spool or FolderSpool(who.site.spool(who.name))
        self.who = who
        self.up = asyncio.Event()
        """Set once orders are taken."""
        self._broker, self._load, self._grace_s = world.broker, world.load, manners.grace_s
        self.slots = Slots(who.slots, manners.most_slots, world.stock)
        self._printer = Printer(life)
        self._lives = Lives(who, kept)
        self._restraint = Restraint(
            self.slots, kept, life.clock, thresholds=manners.thresholds, host=world.look_at_host, changed=self.resized
        )
        self._spooled = SpooledReports(life, kept, performer, self._printer)
        self._asking = OpenClaims(life)
        self._leases = Leases(life, performer, self._lives)
        told = Facts(self.slots, self._restraint, self._spooled.held, world.load, world.attributes)
        self.heartbeats = Heartbeats(life, self._leases, self._lives, told, manners.lease_s)
        if world.keeper is not None:
            self.heartbeats.beside = world.keeper.hosts_beside
        self._intake = OrderIntake(life, world.broker, world.verifier, self.slots, self.heartbeats.tell_lost)
        self._direct = DirectReports(life, self._printer, self._settled)
        owners = Owners(self._asking, self._leases, self._direct, self._spooled, self._printer)
        self._attempts = Attempts(
            life, performer, self.slots, owners, in_hand=self._lives.in_hand, heard=self._intake.heard
        )
        self._control = Control(life, world.verifier, performer, self.heartbeats, self._again)

    def tag(self) -> WorkerTag:
        """Return the worker's tag for gossip."""
        who, heartbeats = self.who, self.heartbeats
        return WorkerTag(
            who.kind, heartbeats.state, who.boot, max(0, self.slots.open), self.slots.count,
            site=who.site.name, load=self._load(), digest=heartbeats.digest,
        )  # fmt: skip

    def stop(self) -> None:
        """Have `run` end as planned, like a cancellation."""
        self._life.stopping.set()

    def drain(self) -> None:
        """Take no more orders, and have `run` end as planned after the last attempt, however long that takes."""
        if self.heartbeats.state == "up":
            self.heartbeats.state = "draining"
            self._life.spawn(self._drain())

    async def _drain(self) -> None:
        log.info("worker drains: it takes no more orders, and ends with its last attempt", worker=self.who.name)
        self.heartbeats.answer_roll_call()
        await self._intake.stop()
        await self._attempts.idle()
        await self._direct.drain()
        await self._spooled.drain()
        self.stop()

    def resized(self) -> None:
        """Tell the schedulers that more or fewer slots may be filled, and start the orders that fit now."""
        self.heartbeats.answer_roll_call()
        self._attempts.dispatch()

    @property
    def takes_work(self) -> bool:
        """Whether it may be given work at all: it neither drains nor is drained."""
        return self.heartbeats.state == "up" and self._restraint.limit != 0

    async def run(self) -> None:
        """Work until stopped or cancelled; a second cancellation ends it at once, as a crash would.

        Raises InvalidSettings when another worker has its name.
        """
        async with asyncio.TaskGroup() as group:
            self._life.begin(group)
            parts = [group.create_task(self._start())]
            try:
                await self._life.stopping.wait()
            except asyncio.CancelledError:
                # Here, too, the children go on until they have said their last words.
                # A task of its own: in one that was cancelled, early Pythons 3.11 end no time-out as TimeoutError.
                await asyncio.create_task(self._end(parts))
                raise
            await self._end(parts)
        if self._control.name_taken:
            raise InvalidSettings(self._control.name_taken)

    async def _start(self) -> None:
        who = self.who
        log.info("worker starts", worker=who.name, boot=who.boot, kind=str(who.kind), slots=who.slots)
        try:
            await self._lives.load()
            await self._restraint.load()
            await self._spooled.load()
        except OSError as error:
            raise InvalidSettings(
                f"WARRENER_SITE_ROOT: the spool of {who.name} below {who.site.root} cannot be used: {error}"
            ) from error
        if who.kind is not Kind.CALL:  # a user's worker may have files of its own, if any
            self.heartbeats.site_folder = await asyncio.to_thread(site_folder_id, who.site.root)
        # Before any step that needs the broker: the attempts of an earlier life are held, and fenced, also without one.
        self.heartbeats.knows_all = await self._attempts.recover()
        async with asyncio.TaskGroup() as parts:
            parts.create_task(self._spooled.keep())
            parts.create_task(self._spooled.send())
            parts.create_task(self._leases.fence(self._attempts.lose))
            parts.create_task(self._printer.send())
            parts.create_task(self._restraint.watch())
            parts.create_task(self._listen([topology.answers(who.name)], self._on_answers))
            parts.create_task(self._listen([topology.control_of_worker(who.name, who.boot)], self._control.heed))
            parts.create_task(self._announce())
            parts.create_task(_unending(lambda: self._intake.run(self._attempts, self.up.set)))

    async def _announce(self) -> None:
        """Send heartbeats for ever, once the queues for their answers exist."""
        who = self.who
        own = [topology.answers(who.name), *(topology.orders(lane) for lane in who.lanes), topology.PARKED_QUEUE]
        await self._life.post.persist(lambda: self._broker.declare(own))
        await self.heartbeats.beat()

    async def _end(self, parts: list[asyncio.Task[None]]) -> None:
        """Stop in order: no new work, then the ends of attempts, their reports, and a last heartbeat."""
        log.info("worker stops", worker=self.who.name)
        self.heartbeats.state = "draining"
        self.heartbeats.answer_roll_call()
        try:
            await self._intake.stop()
            await self._attempts.close(self._grace_s)
            await self._last_words()
        finally:
            await self._life.end(parts)
            await self._intake.close()
        log.info("worker stopped", worker=self.who.name)

    async def _last_words(self) -> None:
        try:
            async with asyncio.timeout(_LAST_WORDS_S):
                await self._direct.drain()
                await self._spooled.drain()
                await self._printer.flush()  # of jobs that go on without this worker
                self.heartbeats.state = "leaving"
                await self._lives.leave()
                await self.heartbeats.send_heartbeat()
        except TimeoutError:
            log.warning("not everything could be reported; the spool is sent again at the next start")

    async def _listen(self, queues: Sequence[Queue], heed: Callable[[Sequence[Delivery]], Awaitable[None]]) -> None:
        await listen(self._broker, queues, heed, rng=self._life.rng, away=self._life.post.say_away)

    async def _on_answers(self, deliveries: Sequence[Delivery]) -> None:
        for delivery in deliveries:
            try:
                answers = decode(delivery.kind, delivery.body, Answers)
            except InvalidMessage as error:
                await self._life.post.park(delivery, str(error))
            else:
                await self._heed(answers)

    async def _heed(self, answers: Answers) -> None:
        if answers.boot == self.who.boot:
            self._asking.heed(answers)
            for extension in answers.extensions:
                self.heartbeats.heed(extension)
        if not self.heartbeats.believes(answers):
            log.debug("ignored an answer that no scheduler can have sent")
            return
        if answers.boot == self.who.boot and answers.proof is not None:
            self._life.spawn(self._lives.prove(NO_ATTEMPT, answers.proof))
        if answers.boot == self.who.boot and answers.limit is not None:
            await self._restraint.heed(answers.limit)
        for receipt in answers.receipts:
            self._spooled.heed(receipt.ref)
        for stop in answers.stops:
            self._attempts.heed_stop(stop)

    def _again(self) -> None:
        """Say everything once more: a restarted scheduler has lost the answers of its earlier life."""
        self._asking.again()
        self._intake.again()
        self._spooled.again()

    def _settled(self, work: Work) -> None:
        self._attempts.settled(work)


async def _unending(what: Callable[[], Coroutine[Any, Any, None]]) -> None:
    """Run work that must never end by itself; raises when it does.

    A task group ignores a child that cancels itself, and the worker would beat on and take nothing.
    """
    task = asyncio.current_task()
    try:
        await what()
    except asyncio.CancelledError:
        if task is None or task.cancelling():
            raise
    raise RuntimeError("the intake of orders ended by itself")
