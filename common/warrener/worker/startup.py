"""The program of every worker: settings become a `WorkerService` that runs until it is cancelled."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Coroutine, Sequence
from contextlib import nullcontext
from pathlib import Path
from random import SystemRandom
from typing import TYPE_CHECKING, Any, NamedTuple

import structlog

from warrener.broker.base import Broker
from warrener.broker.factory import lent_or_own
from warrener.config.base import CommonSettings
from warrener.config.dynamic import live
from warrener.config.settings import Settings, SiteSettings, WorkerSettings
from warrener.core import task_queues
from warrener.core.clock import SystemClock
from warrener.core.errors import GossipUnavailable
from warrener.core.ids import WorkerName, new_boot_id
from warrener.core.kinds import Kind
from warrener.fs.site import Site
from warrener.membership.base import Gossip
from warrener.membership.factory import open_gossip
from warrener.messages.heartbeats import Attributes, resources_of
from warrener.messages.signing import read_verifier
from warrener.runtime.service import end_after
from warrener.runtime.watchdog import watched
from warrener.scheduling.placement.resources import MIB
from warrener.worker.executor import Outliving, Performer
from warrener.worker.failover import Keeper
from warrener.worker.host.attributes import attributes_of_host, gpu_devices
from warrener.worker.host.drain_signal import drained_by_signal
from warrener.worker.host.load import LoadThresholds, look_at_host
from warrener.worker.host.site_cleaner import Housekeeper
from warrener.worker.host.site_inventory import watch_site
from warrener.worker.host.tag_publisher import Beacon
from warrener.worker.instance import Manners, World
from warrener.worker.models import Identity
from warrener.worker.multi_kind import Several
from warrener.worker.persistence.instances import one_life
from warrener.worker.service import WorkerService
from warrener.worker.slots import Stock

if TYPE_CHECKING:
    from warrener.targets.remote.channel import Connect

LAST_WORDS_S = 4.0
"""The part of the stop time-out that is left for reports, after the grace of the work."""

log = structlog.get_logger("warrener.worker")


class JobsAway(NamedTuple):
    """The parts of a worker whose jobs run in a batch system or behind SSH. `cleaner` leads to a site of their own."""

    keeper: Keeper | None = None
    cleaner: Connect | None = None


_NOT_AWAY = JobsAway()


def worker_name(settings: WorkerSettings, kind: Kind, apps: Sequence[str] = ()) -> WorkerName:
    """Return the name of the settings, or `<kind>-<host>` (calls: `call-<app>-<host>`)."""
    parts = (str(kind), *apps, settings.host)
    return WorkerName(settings.worker or "-".join(parts)[:64].strip("-"))


def site_of(settings: SiteSettings) -> Site:
    """Return the site of the settings."""
    return Site(settings.site, settings.site_folder)


async def run_worker(
    settings: Settings,
    broker: Broker | None,
    performer: Performer,
    *,
    apps: Sequence[str] = (),
    several: Several | None = None,
    away: JobsAway = _NOT_AWAY,
) -> None:
    """Run a worker until cancelled, on the broker given or on that of the settings.

    A worker of `several` shares their budget instead of the settings' slots. One with a keeper stands by first while
    another one has its name, and raises Fenced when another one takes it.
    """
    if away.keeper is None:
        await _run_worker(settings, broker, performer, apps, several, away)
        return
    async with away.keeper.held(lambda: end_after(settings.stop_timeout, str(performer.kind))):
        await _run_worker(settings, broker, performer, apps, several, away)


async def _run_worker(  # noqa: PLR0917 - as above
    settings: Settings,
    broker: Broker | None,
    performer: Performer,
    apps: Sequence[str],
    several: Several | None,
    away: JobsAway,
) -> None:
    name, keeper = worker_name(settings, performer.kind, apps), away.keeper
    verifier = read_verifier(settings.keys_folder)
    lane = task_queues.of_kind(performer.kind, apps if performer.kind is Kind.CALL else ())[0]
    slots, most_slots = several.slots(lane) if several else (settings.slots, settings.slots)
    site, clock, rng = site_of(settings), SystemClock(), SystemRandom()
    async with open_gossip(settings.gossip) as gossip, lent_or_own(broker, settings.broker, name=name) as connection:
        who = Identity(
            name, new_boot_id(clock.now(), rng), performer.kind, tuple(apps), site, slots, settings.host,
            await _member(gossip), outlives=isinstance(performer, Outliving) and not performer.leased,
            dedicated=settings.dedicated,
        )  # fmt: skip
        attributes = await asyncio.to_thread(_attributes, settings, performer.kind, site.root)
        world = World(
            connection, verifier, clock, rng, attributes=attributes, load=host_load,
            look_at_host=look_at_host, spool=keeper.spool(site.spool(name)) if keeper else None,
            keeper=keeper, stock=_stock(who, attributes, settings),
        )  # fmt: skip
        service = WorkerService(performer, who, world, _manners(settings, most_slots, is_elsewhere=who.outlives))
        beside_work = _begin_beside(settings, service, world, gossip, away)
        what = f"worker of {' '.join(apps) or performer.kind}"
        try:
            async with (
                watched(settings, what, name, broker=connection, gossip=gossip),
                one_life(site.spool(name), name) if keeper is None else nullcontext(),
            ):
                if several is not None:
                    several.join(lane, service)
                with drained_by_signal(service.drain):
                    await service.run()
        finally:
            for task in beside_work:
                task.cancel()
            await asyncio.wait(beside_work)


def _begin_beside(
    settings: Settings, service: WorkerService, world: World, gossip: Gossip, away: JobsAway
) -> list[asyncio.Task[None]]:
    """Begin the tasks beside a worker: its tag in the gossip pool, and the cleaning of its site."""
    who = service.who
    works: list[Coroutine[Any, Any, None]] = [
        Beacon(gossip, who.name, service.tag, service.heartbeats.has_beside).run()
    ]
    if who.kind is not Kind.CALL:  # a user's worker may have files of its own, if any
        housekeeper = Housekeeper(
            who.site, who.name, broker=world.broker, verifier=world.verifier, rng=world.rng,
            keep=lambda: live(settings).keep_folders,
        )  # fmt: skip
        works += [housekeeper.run(), watch_site(who.site, who.kind, service.heartbeats.has_at_site)]
        if away.cleaner is not None:
            works.append(housekeeper.run(away.cleaner))
    return [asyncio.create_task(work) for work in works]


def _manners(settings: Settings, most_slots: int, *, is_elsewhere: bool = False) -> Manners:
    """`is_elsewhere`: the work is on other hosts, so the load of this one does not count."""
    return Manners(
        lease_s=settings.lease.total_seconds(),
        grace_s=max(0.0, settings.stop_timeout.total_seconds() - LAST_WORDS_S),
        most_slots=most_slots,
        thresholds=None if is_elsewhere else lambda: _thresholds(live(settings), most_slots),
    )


def _thresholds(settings: WorkerSettings, most_slots: int) -> LoadThresholds:
    kept = int(is_alone(settings)) if settings.honour_load else most_slots
    return LoadThresholds(settings.load_from, settings.load_full, settings.memory_from, settings.memory_full, kept)


def is_alone(settings: CommonSettings) -> bool:
    """Tell whether all programs are in this process, so that no other host could do its work."""
    return settings.broker.startswith("memory:")


def host_load() -> float:
    """Return the load of this host per core, averaged over a minute."""
    return os.getloadavg()[0] / (os.cpu_count() or 1)


def _attributes(settings: WorkerSettings, kind: Kind, folder: Path) -> Attributes:
    """Return the attributes of this host, and those that the settings say instead."""
    targets = ("local",) if kind is Kind.JOB else ()
    found = attributes_of_host(software=settings.software, labels=settings.labels, targets=targets, folder=folder)
    said = {
        "cores": settings.cpus, "memory_mib": settings.memory // MIB, "gpus": len(settings.gpus),
        "build": settings.build,
    }  # fmt: skip
    return found.model_copy(update={name: value for name, value in said.items() if value})


def _stock(who: Identity, attributes: Attributes, settings: WorkerSettings) -> Stock | None:
    if who.kind is not Kind.JOB or who.outlives:
        return None
    return Stock(resources_of(attributes, is_elsewhere=False), settings.gpus or gpu_devices())


async def _member(gossip: Gossip) -> str | None:
    try:
        return await gossip.own_name()
    except GossipUnavailable as error:
        log.warning("no gossip: a failure of this host will be known by its silence only", error=str(error))
        return None
