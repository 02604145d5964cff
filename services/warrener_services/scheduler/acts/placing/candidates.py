"""Candidates and places: the ready tasks of a lane and its workers, as the rule of placement sees them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from warrener.ids import TaskRef
from warrener.rules.credit import LONG
from warrener.rules.placing import Candidate, Place
from warrener.store.tasks import TaskRow
from warrener.workflows.fields.policy import policy_of
from warrener_services.scheduler.acts.hosts.suspicion import hosts_of_suspects
from warrener_services.scheduler.acts.sites import site_of
from warrener_services.scheduler.book.fleet.workers import KnownWorker
from warrener_services.scheduler.book.soundness import IMPOSSIBLE, has_possible_numbers, set_aside
from warrener_services.scheduler.tick.tick import Tick

from .paths import expected_s

_LONG_S = LONG.total_seconds()


def candidates(
    tick: Tick, ready: Iterable[TaskRow], workers: Sequence[KnownWorker], taken: dict[TaskRef, TaskRow]
) -> Iterator[Candidate]:
    """Take the next ready task of a lane whenever one is asked for; `taken` gets their rows."""
    deaths = tick.book.deaths
    sites = {worker.site for worker in workers}
    for row in ready:
        if tick.book.is_aside(row.ref, tick.now):
            continue
        if not has_possible_numbers(row):  # the row was damaged while it waited
            set_aside(tick.book, row.ref, IMPOSSIBLE, tick.now)
            continue
        tick.doing = row.ref
        taken[row.ref] = row
        seconds = expected_s(tick.book.history, row)  # raises here, where the row is known, if the store has nonsense
        site = site_of(tick, row)
        yield Candidate(
            row.ref,
            row.weight,
            seconds if seconds is not None and seconds >= _LONG_S else None,
            None if sites == {site} else site,
            row.attempt == 0 and policy_of(row.policy).grace_s is not None,
            len(deaths[row.ref]) if row.ref in deaths else 0,
            seconds is not None,
        )


def places(tick: Tick, workers: Sequence[KnownWorker]) -> Iterator[Place]:
    """Return the workers that are heard, with what they hold for us and for other schedulers."""
    elsewhere = tick.book.peers.used(tick.now)
    suspected = hosts_of_suspects(tick)
    for worker in workers:
        if not tick.book.fleet.is_heard(worker.name, tick.now):
            continue
        used = tick.book.used.get(worker.name, 0) + elsewhere.get(worker.name, 0)
        doubted = tick.book.fleet.is_doubted(worker.name, tick.now)
        yield Place(
            worker.name, worker.site, worker.slots, used, doubted, worker.host, has_suspect=worker.host in suspected
        )
