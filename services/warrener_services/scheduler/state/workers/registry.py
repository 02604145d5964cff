"""The workers that a scheduler knows, by their heartbeats, and their hosts, by gossip.

The sites of our runs: when each was last heard, and the round through the runs at lost ones.
"""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from operator import attrgetter

from warrener.core.ids import RunId
from warrener.core.kinds import SITE_BOUND
from warrener.core.run_states import site_name
from warrener.core.task_queues import Lane, of_kind, of_worker
from warrener.messages.control import Members
from warrener.messages.heartbeats import HEARD_FOR, MISSED_AFTER, Heartbeat
from warrener_services.scheduler.state.workers.hosts import KnownRestraints, Speeds
from warrener_services.scheduler.state.workers.models import Doubles, KnownWorker
from warrener_services.scheduler.state.workers.site_directories import SiteFolders

DOUBTED = timedelta(minutes=5)
"""A worker that let an order for it alone lapse gets such orders after all others, for this long."""

FORGOTTEN = timedelta(minutes=10)
"""A worker that has been silent for this long is forgotten."""

MOST = 5_000
"""The default for the number of workers that are known at a time."""

_ASK_AGAIN, _ASKED_AT_ONCE = timedelta(seconds=5), 500
_able = attrgetter("boot", "site", "state", "whole", "withheld", "is_described", "digest", "speed")
_RECKONED_FOR = timedelta(seconds=1)


class Fleet:
    """All workers, by name and by lane.

    A bound holds, because any program that may write to the broker can invent workers.
    """

    def __init__(self, most: int = MOST) -> None:
        self.most = most
        self.turned_away = 0
        """How many new workers were turned away since the last question: the fleet has no room for them."""
        self.crowded = False
        """Whether the admins know that the fleet has no room."""
        self.heard_at: datetime | None = None
        """The time of the last heartbeat of any worker."""
        self._workers: dict[str, KnownWorker] = {}
        self._lanes: dict[Lane, dict[str, KnownWorker]] = defaultdict(dict)
        self._failed_at: dict[str, datetime] = {}
        self._returned: dict[str, tuple[datetime, datetime]] = {}
        """Members that gossip calls alive again, with the times of their failure and of their return."""
        self._lapsed_at: dict[str, datetime] = {}
        self._left_at: dict[str, datetime] = {}
        self._closed: set[str] = set()
        self._open_hosts: dict[Lane, set[str]] = {}
        self._reckoned_at: datetime | None = None
        self.restraints = KnownRestraints()
        self.folders = SiteFolders()
        self.doubles = Doubles()
        self.speeds = Speeds()
        self.dedications: set[str] = set()
        """All that known workers are dedicated to."""
        self.has_changed = False
        """Whether a worker has come, or could do other tasks, since the last release."""
        self._asked_at: dict[str, datetime | None] = {}  # workers to ask for a heartbeat with attributes

    def __iter__(self) -> Iterator[KnownWorker]:
        return iter(self._workers.values())

    def __len__(self) -> int:
        return len(self._workers)

    def forget(self, now: datetime, silent: timedelta = FORGOTTEN) -> None:
        """Forget workers that have been silent for long; names come and go, with containers for example."""
        for name in [worker.name for worker in self if now - worker.seen_at >= silent]:
            self._drop(name)
        self._lapsed_at = {name: at for name, at in self._lapsed_at.items() if now - at < DOUBTED}
        self._returned = {name: times for name, times in self._returned.items() if now - times[1] < HEARD_FOR}
        self.dedications = {word for worker in self for word in worker.dedicated}
        self._left_at = {name: at for name, at in self._left_at.items() if now - at < silent}

    def hear(self, beat: Heartbeat, now: datetime) -> bool:
        """Take a heartbeat in; forget a worker that leaves. Return whether the worker is known now."""
        known = self._workers.get(beat.worker)
        if known is not None and known.boot != beat.boot and now - known.seen_at < HEARD_FOR:
            twins = self.doubles.change(known, beat, now)
            if twins.outranks(known.boot, beat.boot):
                return True  # a life that holds nothing does not replace one that holds work
        if beat.state == "leaving":
            self.doubles.leave(beat.worker)
            if known is not None and known.boot == beat.boot:
                self._drop(beat.worker)
                self._left_at[beat.worker] = now
                while len(self._left_at) > self.most:
                    del self._left_at[next(iter(self._left_at))]
            return False
        if known is None and not self._has_room(now):
            self.turned_away += 1
            return False
        if self.folders.hear(beat.site, beat.folder, beat.host, now):
            self._place_anew(beat.site)
        worker = KnownWorker(
            beat.worker,
            beat.boot,
            beat.seq,
            beat.task_kind,
            of_kind(beat.task_kind, beat.apps),
            self.folders.place(beat.site, beat.folder),
            beat.host,
            beat.member,
            0,
            beat.state,
            now,
            beat.slots,
            beat.withheld,
            beat.limit,
            free=beat.free,
            isolates=beat.isolates,
            outlives=beat.outlives,
            folder=beat.folder,
        )
        worker.describe(beat, known, self.speeds.of(worker.kind, worker.host))
        self._put(worker, known)
        self._restrain(worker, now)
        if worker.limit.slots != worker.obeys:
            self.restraints.doubted = True
        return True

    def _place_anew(self, site: str) -> None:
        for worker in self:
            if site_name(worker.site) == site:
                worker.site = self.folders.place(site, worker.folder)

    def _has_room(self, now: datetime) -> bool:
        """Tell whether one more worker may be known; silent workers make room."""
        if len(self) >= self.most and not self.turned_away:
            self.forget(now, HEARD_FOR)
        return len(self) < self.most

    def _put(self, worker: KnownWorker, known: KnownWorker | None) -> None:
        if known is not None:
            worker.earlier_seen_at = known.earlier_seen_at if known.boot == worker.boot else known.seen_at
            if known.lanes != worker.lanes:
                self._drop(worker.name)
        self._workers[worker.name] = worker
        self._left_at.pop(worker.name, None)
        for lane in worker.lanes:
            self._lanes[lane][worker.name] = worker
        self.heard_at = worker.seen_at
        self.dedications |= worker.dedicated
        self.has_changed |= (
            known is None or worker.seen_at - known.seen_at >= MISSED_AFTER or _able(known) != _able(worker)
        )
        if worker.is_described:
            self._asked_at.pop(worker.name, None)
        else:
            self._asked_at.setdefault(worker.name)

    def to_describe(self, now: datetime) -> list[str]:
        """Return the workers that should be asked for their attributes now."""
        names = [name for name, at in self._asked_at.items() if at is None or now - at >= _ASK_AGAIN][:_ASKED_AT_ONCE]
        self._asked_at.update(dict.fromkeys(names, now))
        return names

    def _drop(self, name: str) -> None:
        worker = self._workers.pop(name, None)
        self._asked_at.pop(name, None)
        for lane in worker.lanes if worker else ():
            del self._lanes[lane][name]
            if not self._lanes[lane]:
                del self._lanes[lane]

    def restrain(self, now: datetime) -> set[str]:
        """Reckon anew how many slots each worker may fill; return the workers that have since lost all of them."""
        self._reckoned_at = None
        for worker in self:
            self._restrain(worker, now)
        before, self._closed = self._closed, {worker.name for worker in self if worker.limit.slots == 0}
        return self._closed - before

    def _restrain(self, worker: KnownWorker, now: datetime) -> None:
        worker.limit = self.restraints.of(worker, now, lambda one: self._is_alone(one, now))
        most = worker.whole if worker.limit.slots is None else min(worker.whole, worker.limit.slots)
        worker.slots = max(0, min(most, worker.whole - worker.withheld)) if worker.state == "up" else 0

    def _is_alone(self, worker: KnownWorker, now: datetime) -> bool:
        """Tell whether no other host could do this worker's tasks."""
        if self._reckoned_at is None or now - self._reckoned_at >= _RECKONED_FOR:
            self._reckoned_at, self._open_hosts = now, self._find_open_hosts(now)
        return all(self._open_hosts.get(lane, set()) <= {worker.host} for lane in worker.lanes)

    def _find_open_hosts(self, now: datetime) -> dict[Lane, set[str]]:
        """Return, for each lane, the hosts that could do its tasks."""
        found: dict[Lane, set[str]] = defaultdict(set)
        for worker in self:
            penalty = self.restraints.penalties.get(worker.host)
            able = worker.state == "up" and now - worker.seen_at < HEARD_FOR
            is_open = penalty is None or not penalty.quarantined(now)
            if able and is_open and self.restraints.drain_of(worker) is None:
                for lane in worker.lanes:
                    found[lane].add(worker.host)
        return found

    def site_of(self, host: str) -> str:
        """Return the site of a host's workers; empty if no worker there is known."""
        return next((worker.site for worker in self if worker.host == host), "")

    def taken_beyond(self, lane: Lane, used: Mapping[str, int], now: datetime) -> int:
        """Return the busy slots of workers that may take nothing more: drained, or limited.

        The capacity of a lane includes them, because their tasks are in flight.
        """
        beyond = 0
        for worker in self._of(lane):
            fillable = worker.slots if self._is_able(worker, now) else 0
            beyond += max(0, min(used.get(worker.name, 0), worker.whole) - fillable)
        return beyond

    def gossip(self, message: Members, now: datetime) -> bool:
        """Take in the news of gossip about members; return whether a member has failed since the last news."""
        named = {seen.name for seen in message.members}
        before = dict(self._failed_at)
        if message.full:
            self._failed_at = {name: at for name, at in self._failed_at.items() if name in named}
        news = False
        for seen in message.members:
            if seen.status != "failed":
                self._failed_at.pop(seen.name, None)
            elif seen.name not in self._failed_at:
                self._failed_at[seen.name], news = now, True
        if returned := {name: (at, now) for name, at in before.items() if name not in self._failed_at}:
            self._returned |= returned
            self._asked_at |= {one.name: None for one in self if one.member in returned and self.is_returning(one, now)}
        for known in (self._failed_at, self._returned):
            while len(known) > self.most:
                del known[next(iter(known))]
        return news

    def is_returning(self, worker: KnownWorker, now: datetime) -> bool:
        """Return whether the host of a worker has just come back, and the worker has not been heard since it failed.

        Such a worker needs time to reconnect. Its attempts are still unreachable, so its free slots are unknown.
        """
        times = self._returned.get(worker.member or "") if self._returned else None
        return times is not None and worker.seen_at <= times[0] and now - times[1] < HEARD_FOR

    def lost(self) -> set[str]:
        """Return the workers whose member has failed, as gossip says, and that have sent no heartbeat since.

        Gossip is a hint: a heartbeat after the news outweighs it.
        """
        return {name for name, worker in self._workers.items() if self._lost(worker)}

    def of_lane(self, lane: Lane, now: datetime) -> list[KnownWorker]:
        """Return the workers that can take orders of a lane now."""
        return [worker for worker in self._of(lane) if self._is_able(worker, now)]

    def known_of(self, lane: Lane) -> list[KnownWorker]:
        """Return all workers of a lane, also those that are away or drained."""
        return list(self._of(lane))

    def slots(self, now: datetime) -> Counter[Lane]:
        """Return the slots of each lane's workers that can take orders now."""
        found: Counter[Lane] = Counter()
        for worker in self:
            if self._is_able(worker, now):
                found.update(dict.fromkeys(worker.lanes, worker.slots))
        return found

    def is_heard(self, name: str, now: datetime) -> bool:
        """Tell whether a worker has sent its last heartbeat in time."""
        worker = self._workers.get(name)
        return worker is not None and now - worker.seen_at < MISSED_AFTER

    def left_at(self, name: str) -> datetime | None:
        """Return when a worker said goodbye; None if it has come back."""
        return self._left_at.get(name)

    def lapse(self, name: str, now: datetime) -> None:
        """Note that a worker did not take an order for it alone: it may send heartbeats, and consume nothing."""
        self._lapsed_at[name] = now

    def claimed(self, name: str) -> None:
        """Note that a worker takes orders."""
        self._lapsed_at.pop(name, None)

    def is_doubted(self, name: str, now: datetime) -> bool:
        at = self._lapsed_at.get(name)
        return at is not None and now - at < DOUBTED

    def get(self, name: str) -> KnownWorker | None:
        return self._workers.get(name)

    def serves(self, name: str, lane: Lane) -> bool:
        """Tell whether a worker takes orders from a lane, its own lane included."""
        return lane == of_worker(name) or name in self._lanes.get(lane, ())

    def number_of(self, name: str) -> int | None:
        """Return the number of a worker's last heartbeat."""
        worker = self._workers.get(name)
        return None if worker is None else worker.seq

    def _of(self, lane: Lane) -> Iterable[KnownWorker]:
        known = self._lanes.get(lane)
        return () if known is None else known.values()

    def _is_able(self, worker: KnownWorker, now: datetime) -> bool:
        is_present = now - worker.seen_at < HEARD_FOR and not self._lost(worker) and not self.is_returning(worker, now)
        return is_present and worker.slots > 0

    def _lost(self, worker: KnownWorker) -> bool:
        failed_at = self._failed_at.get(worker.member or "")
        return failed_at is not None and worker.seen_at <= failed_at


@dataclass(slots=True)
class SiteWatch:
    """The silence of sites. It counts from the moment when this scheduler began to watch a site."""

    round: deque[RunId] = field(default_factory=deque)
    """The runs at lost sites that this round has still to look at."""
    failing: set[RunId] = field(default_factory=set)
    """The runs of which this round has failed tasks: their next tasks fail without a wait of their own."""
    rests_until: datetime | None = None
    _heard_at: dict[str, datetime] = field(default_factory=dict)
    _watched_at: datetime | None = None

    def silent(self, places: Iterable[str], fleet: Fleet, now: datetime, length: timedelta) -> set[str]:
        """Watch these places; return those where no worker with files was heard for so long, drained ones included."""
        if self._watched_at is not None and now - self._watched_at >= FORGOTTEN:
            self._heard_at.clear()  # workers may have come and gone meanwhile
        workers = sorted((worker.seen_at, worker.site) for worker in fleet if worker.kind in SITE_BOUND)
        latest = {site: at for at, site in workers}
        known = {place: self._heard_at.get(place, now) for place in set(places)}
        self._heard_at = {place: max(at, latest.get(fleet.folders.called(place), at)) for place, at in known.items()}
        self._watched_at = now
        return {place for place, at in self._heard_at.items() if now - at >= length}
