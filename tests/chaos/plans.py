"""Every campaign: a row of the table in docs/reliability.md."""

from __future__ import annotations

from collections.abc import Iterator

from tests.chaos.campaign import Options, Plan
from tests.chaos.campaigns.clock_skew import LEASE_S, clock, wrong_clocks
from tests.chaos.campaigns.gossip import gossip
from tests.chaos.campaigns.host_failures import freezes, hosts
from tests.chaos.campaigns.hostile import hostile
from tests.chaos.campaigns.message_replay import messages
from tests.chaos.campaigns.mixed import disk, mixed, small_disks
from tests.chaos.campaigns.network import loss, partitions
from tests.chaos.campaigns.server_failures import broker, database, rebuild
from tests.chaos.campaigns.service_kills import kills
from tests.chaos.installation import QUICK
from tests.support.load.generator import Load, Request


def _long(load: Load, options: Options) -> Iterator[Request]:
    return load.leased(None, 8, 12) if options.short else load.leased(None, 40, 60)


def _leased(load: Load, options: Options) -> Iterator[Request]:
    lease_s = options.lease_s or 3.0
    return load.leased(lease_s, 1.0, 2 * lease_s + 6)


def _steady(load: Load, options: Options) -> Iterator[Request]:
    return load.leased(None, 5, 10) if options.short else load.leased(None, 10, 40)


def _rude(load: Load, _: Options) -> Iterator[Request]:
    return load.rude()


PLANS: dict[str, Plan] = {
    "kills": Plan(kills, "kill -9 of any program under load", minutes=8),
    "hosts": Plan(
        hosts, "worker hosts lose their power, or their cable is pulled", minutes=6, meadows=10, slots=8, rate=0.8,
        load=_long, settings={**QUICK, "WARRENER_LEASE": "30s"}, short_settings={"WARRENER_LEASE": "6s"},
    ),
    "freezes": Plan(
        freezes, "workers or whole hosts freeze beyond their leases, and come back", minutes=4, meadows=9,
        slots=6, rate=3, load=_leased,
    ),
    "broker": Plan(
        broker, "the broker is killed, frozen, emptied, or loses its disk", minutes=5, meadows=3, slots=100, rate=4,
    ),
    "rebuild": Plan(
        rebuild, "a broker that holds 10,000 orders loses its disk", minutes=2, meadows=4, slots=2_500, rate=0,
        settings={**QUICK, "WARRENER_LEASE": "30s", "WARRENER_ORDER_TIMEOUT": "30s"},
        short_settings={"WARRENER_ORDER_TIMEOUT": "15s"},
    ),
    "partitions": Plan(partitions, "services are cut off from the broker", minutes=4, meadows=8, rate=10),
    "messages": Plan(
        messages, "messages come again: doubled, reordered, a day old", minutes=3, meadows=3, slots=8, rate=10,
    ),
    "gossip": Plan(
        gossip, "Serf agents freeze, die, are split, and lie", minutes=9, meadows=10, slots=8, rate=1.5, single=True,
        load=_steady, settings={**QUICK, "WARRENER_LEASE": "30s", "WARRENER_ORDER_TIMEOUT": "60s"},
    ),
    "database": Plan(database, "the database is killed, restarted, frozen, cut", minutes=6, meadows=3, slots=8, rate=8),
    "loss": Plan(loss, "hosts lose a part of their packets", minutes=3, meadows=5, rate=6),
    "disk": Plan(
        disk, "disks of worker hosts fill up", minutes=2, meadows=3, rate=6, before=small_disks,
        load=lambda load, _: load.hindered(),
    ),
    "clock": Plan(
        clock, "programs start under clocks that are hours or years off, and clocks step", minutes=4,
        load=lambda load, _: load.timed(), surroundings=wrong_clocks,
        settings={**QUICK, "WARRENER_LEASE": f"{LEASE_S}s"},
    ),
    "hostile": Plan(
        hostile, "jobs and calls attack their workers, and a worker everybody", minutes=3, slots=8, rate=4, load=_rude,
    ),
    "mixed": Plan(mixed, "everything, at once", minutes=7, meadows=4, rate=6, load=_rude),
}  # fmt: skip
