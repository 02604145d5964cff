"""The book: a scheduler's memory between ticks.

The book is a part of the store, and knows nothing more.

It holds the attempts in flight of its shards (bounded by credit), the best of the ready tasks (bounded by windows), and
facts that can be learned again: workers, rates, leases. After any doubt the book is thrown away and read anew.

Which owners and workflows have recently used much of the scheduler's CPU time. See `tick/cpu_budget.py`.

The rows of the dispatcher that ticks go by: circuits and subscriptions, read once a second.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import NamedTuple

import structlog

from warrener.core.ids import AttemptRef, BootId, RunId, TaskRef
from warrener.core.task_queues import Lane
from warrener.core.task_states import IN_FLIGHT, State
from warrener.db.rows.diagnostics import Stray
from warrener.db.rows.host_restrictions import Death
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.events.journal import EventFilter
from warrener.messages.reports import Report, Reports
from warrener.messages.submissions import Acceptance
from warrener.messages.usage import KnownProgress
from warrener.scheduling.alerts import Alert
from warrener.scheduling.circuits import Circuit
from warrener.scheduling.credit import smooth_rate
from warrener.scheduling.ordering import Arrivals
from warrener.scheduling.placement.capacity import Vacancy
from warrener.scheduling.placement.costs import Attribute
from warrener.scheduling.placement.resources import NOTHING, Amounts
from warrener.scheduling.scheduling_key import read_profile
from warrener.workflow.planning.submission import OpenRuns
from warrener.workflow.run_throttle import Throttle
from warrener.workflow.scheduling_policy import InForce
from warrener.workflow.targets_config import NO_FILE, Holding
from warrener_services.scheduler.state.fair_share import OwnCharges
from warrener_services.scheduler.state.large_runs import Bookmarks, Growth
from warrener_services.scheduler.state.limits import OwnPortions
from warrener_services.scheduler.state.lost_queues import GoneQueues
from warrener_services.scheduler.state.maps import OpenMaps
from warrener_services.scheduler.state.peers import Peers
from warrener_services.scheduler.state.ready_queues import Lines
from warrener_services.scheduler.state.run_times import ExpectedEnds, History
from warrener_services.scheduler.state.workers.hosts import Troubles
from warrener_services.scheduler.state.workers.pending_claims import Early
from warrener_services.scheduler.state.workers.registry import Fleet, SiteWatch


@dataclass(slots=True)
class CpuUsage:
    """Recent heavy users of the scheduler's CPU time, each with the time at which its entry expires."""

    busy_owners: dict[str, datetime] = field(default_factory=dict)
    busy_workflows: dict[tuple[str, str], datetime] = field(default_factory=dict)
    """By owner and workflow name."""
    paused_owners: dict[str, datetime] = field(default_factory=dict)
    next_search_at: dict[str, datetime] = field(default_factory=dict)
    """When each table may next be searched for work that is queued behind the backlog of a busy workflow."""

    def expire(self, now: datetime) -> None:
        """Remove the entries that have expired."""
        if self.busy_owners or self.busy_workflows or self.paused_owners:
            self.busy_owners = {key: until for key, until in self.busy_owners.items() if now < until}
            self.busy_workflows = {key: until for key, until in self.busy_workflows.items() if now < until}
            self.paused_owners = {key: until for key, until in self.paused_owners.items() if now < until}


@dataclass(slots=True)
class DispatchNews:
    """`probed`: the `try_at` of each circuit when we last sent a probe; `asked`: when we last asked for one.

    A subscription has a name and a project.
    """

    circuits: dict[str, Circuit] = field(default_factory=dict)
    probed: dict[str, datetime | None] = field(default_factory=dict)
    asked: dict[str, datetime | None] = field(default_factory=dict)
    knocking: dict[AttemptRef, str] = field(default_factory=dict)
    """Attempts that try an unreachable target by themselves, with its circuit; it needs no other probe."""
    subscriptions: Sequence[tuple[str, str, EventFilter]] = ()
    read_at: datetime | None = None
    is_woken: bool = True
    """Whether the store may have wakeups."""
    is_called: bool = False
    """Whether another program has work for the dispatcher."""


log = structlog.get_logger(__name__)

_TIDY_EVERY = timedelta(minutes=1)
_LOST_KEPT = timedelta(minutes=10)

ASIDE = timedelta(minutes=1)
"""How long a row is left aside that no scheduler can work with."""

MAX_RUNS = 2_000
"""How many runs are kept in memory."""

MAX_STRAYS = 20
"""How many reports that were not applied are kept for each task."""

MAX_DEFINED = 10_000
"""For how many definitions the book remembers that the store has them."""
DEFINED_FOR = timedelta(minutes=1)
"""How long the book remembers that: a definition without runs leaves the store."""


class Reservation(NamedTuple):
    """Room on a worker that is kept for a ready task, and its vacancy as it was reckoned at some moment."""

    task: TaskRef
    worker: str
    vacancy: Vacancy
    at: datetime


@dataclass(slots=True)
class LaneLoad:
    """The load of a lane: the slots in flight, and how fast tasks complete."""

    in_flight: int = 0
    per_second: float = 0.0
    mean_s: float = 0.0
    completed: int = 0
    finished: int = 0
    typical_s: float = 0.0
    """The mean run time of late; right also after the first few tasks."""
    endings: ExpectedEnds = field(default_factory=ExpectedEnds)
    arrivals: Arrivals = field(default_factory=Arrivals)
    classes: Counter[str] = field(default_factory=Counter)
    """The slots in flight by class."""
    reservations: dict[tuple[int, Hashable], Reservation] = field(default_factory=dict)
    """By priority and class of requirement."""
    is_cut_short: bool = False
    """Whether the last release left lines to the next one."""
    method: str = ""
    idle_since: datetime | None = None
    """As in our demand."""
    turn_since: datetime | None = None
    """Since when the other schedulers have had to wait for our next task."""

    def learn(self, elapsed_s: float) -> None:
        """Fold the completions since the last tick into the rate."""
        self.per_second = smooth_rate(self.per_second, self.completed, elapsed_s)
        self.completed = 0

    def finish(self, seconds: float) -> None:
        self.completed += 1
        self.mean_s += (seconds - self.mean_s) * 0.05
        self.finished += 1
        self.typical_s += (seconds - self.typical_s) * max(0.05, 1 / self.finished)


@dataclass(frozen=True, slots=True)
class Paths:
    """The longest paths of the tasks of a definition.

    `version`: that of the history behind them; None without a history.
    """

    version: int | None
    seconds: Sequence[float]


@dataclass(slots=True)
class Book:
    """A scheduler's memory."""

    epochs: Mapping[int, int] = field(default_factory=dict)
    fleet: Fleet = field(default_factory=Fleet)
    history: History = field(default_factory=History)
    bookmarks: Bookmarks = field(default_factory=Bookmarks)
    paths: dict[str, Paths] = field(default_factory=dict)  # by the digests of definitions
    peers: Peers = field(default_factory=Peers)
    in_flight: dict[TaskRef, TaskRow] = field(default_factory=dict)
    ready: dict[TaskRef, TaskRow] = field(default_factory=dict)
    lines: Lines = field(default_factory=Lines)
    charges: OwnCharges = field(default_factory=OwnCharges)
    scheduling: InForce = field(default_factory=InForce)
    open_runs: OpenRuns = field(default_factory=OpenRuns)
    resources: dict[str, Amounts] = field(default_factory=dict)  # that jobs take, by worker
    company: dict[RunId, dict[TaskRef, TaskRow]] = field(default_factory=dict)  # in flight, with spread or together
    anchors: dict[RunId, dict[Hashable, Attribute]] = field(default_factory=dict)  # the places of `together`
    unmatched: set[str] = field(default_factory=set)  # requirements of which the admins know that no worker meets them
    recalled_at: datetime | None = None  # when overbooked workers were last looked for
    broken_reserves: dict[Lane, tuple[datetime, bool]] = field(default_factory=dict)  # since when; whether alerted
    matched_at: datetime | None = None
    told_apart: frozenset[str] = frozenset()  # `owner` and `project`, if each has lines of its own
    lanes: dict[Lane, LaneLoad] = field(default_factory=lambda: defaultdict(LaneLoad))
    used: dict[str, int] = field(default_factory=lambda: defaultdict(int))  # slots by worker, claimed or reserved
    runs: dict[RunId, RunRow] = field(default_factory=dict)  # the last ones that changed, of our shards
    sites: dict[RunId, str] = field(default_factory=dict)
    watch: SiteWatch = field(default_factory=SiteWatch)
    leases: dict[TaskRef, datetime] = field(default_factory=dict)  # extended beyond the time in the store
    progress: dict[TaskRef, KnownProgress] = field(default_factory=dict)  # of attempts that say how far they are
    deaths: dict[TaskRef, list[Death]] = field(default_factory=dict)  # that tasks of ours are suspected of
    silences: dict[TaskRef, set[int]] = field(default_factory=lambda: defaultdict(set))
    """The attempts of a task whose workers fell silent, or reported them too late."""
    dead: set[BootId] = field(default_factory=set)  # lives that these deaths, or deaths forgotten since, concern
    troubles: Troubles = field(default_factory=Troubles)
    aside: dict[Hashable, datetime] = field(default_factory=dict)  # rows that no scheduler can work with, until when
    faults: list[Alert] = field(default_factory=list)  # those of them that the next tick tells
    has_parked: bool = True
    """Whether messages were parked since the last look; unknown at the beginning."""
    strays: Counter[TaskRef] = field(default_factory=Counter)
    """How many reports were kept as evidence, by task."""
    lost: GoneQueues = field(default_factory=GoneQueues)
    missing: set[str] = field(default_factory=set)  # workers that the admins know to be lost
    early: Early = field(default_factory=Early)
    ignored: Counter[str] = field(default_factory=Counter)  # words without effect, since they were last told
    paused: set[RunId] = field(default_factory=set)
    limits: OwnPortions = field(default_factory=OwnPortions)
    throttles: dict[RunId, Throttle] = field(default_factory=dict)
    dispatch: DispatchNews = field(default_factory=DispatchNews)
    maps: OpenMaps = field(default_factory=OpenMaps)
    cpu_usage: CpuUsage = field(default_factory=CpuUsage)
    partial_submissions: dict[bytes, Sequence[Acceptance]] = field(default_factory=dict)
    """The results so far of submissions that take several ticks, by the body of their message."""
    postponed_reports: dict[AttemptRef, tuple[Reports, Report]] = field(default_factory=dict)
    """Reports that the CPU budget has left for a later tick, each with its message. They have no receipt yet."""
    growths: dict[RunId, Growth] = field(default_factory=dict)  # accepted runs that are too large for one tick
    defined: set[str] = field(default_factory=set)  # digests of definitions that the store has
    defined_since: datetime | None = None
    targets: Holding = NO_FILE  # the targets file, as it was when runs were last planned
    look_at: datetime | None = None  # when to look into the store by itself
    fire_at: datetime | None = None  # when to look at schedules
    recheck_after: str | None = ""  # the id after which waiting runs are checked next; None: no run needs that
    rechecked_at: datetime | None = None
    is_firing: bool = False  # whether one is due then; if not, the next look is soon enough
    ticked_at: datetime | None = None
    tidied_at: datetime | None = None

    def owns(self, shard: int) -> bool:
        return shard in self.epochs

    def find(self, ref: TaskRef) -> TaskRow | None:
        return self.in_flight.get(ref) or self.ready.get(ref)

    def is_aside(self, name: Hashable, now: datetime) -> bool:
        until = self.aside.get(name)
        return until is not None and now < until

    def ends_aside(self, now: datetime) -> bool:
        """Forget rows that were left aside long enough; return whether there were any, to be tried again."""
        over = [name for name, until in self.aside.items() if until <= now]
        for name in over:
            del self.aside[name]
        return bool(over)

    def enter(self, row: TaskRow) -> None:
        """Count a task by its state."""
        if row.state is State.READY:
            self.ready[row.ref] = row
            for spilled in self.lines.stir(row.line).push(row):
                self.ready.pop(spilled.ref, None)
        elif row.state in IN_FLIGHT:
            self.in_flight[row.ref] = row
            self._fill(row, row.weight)
            if row.limits:
                self.limits.count(row.limits, 1)

    def leave(self, row: TaskRow) -> None:
        """Undo `enter`, before the row changes."""
        if row.state is State.READY:
            if self.ready.pop(row.ref, None) is not None:
                self.lines.stir(row.line).discard(row.ref)
        elif self.in_flight.pop(row.ref, None) is not None:
            self._fill(row, -row.weight)
            if row.limits:
                self.limits.count(row.limits, -1)

    def _fill(self, row: TaskRow, slots: int) -> None:
        """Count slots in use. Slots of a host that is out of reach count for nobody until the host is back."""
        if row.profile:
            self._fill_by_profile(row, slots)
        if row.state is State.UNREACHABLE:
            return
        self.lanes[row.lane].in_flight += slots
        if row.worker is not None:
            self.used[row.worker] += slots
            if not self.used[row.worker]:
                del self.used[row.worker]

    def _fill_by_profile(self, row: TaskRow, slots: int) -> None:
        profile = read_profile(row.profile)
        if profile.task_class and row.state is not State.UNREACHABLE:
            self.lanes[row.lane].classes[profile.task_class] += slots
        if row.worker is not None and any(profile.need[1:]):
            taken = self.resources.pop(row.worker, NOTHING).minus(
                profile.need._replace(slots=0), -1 if slots > 0 else 1
            )
            if any(taken):
                self.resources[row.worker] = taken
        if profile.run:
            company = self.company.setdefault(row.run, {})
            company[row.ref] = row
            if slots < 0:
                del company[row.ref]
            if not company:
                del self.company[row.run]

    def forget(self, ref: TaskRef) -> None:
        """Drop the facts about an attempt that is over."""
        self.leases.pop(ref, None)
        if self.progress:
            self.progress.pop(ref, None)

    def remember(self, runs: Iterable[RunRow]) -> None:
        """Keep unfinished runs of our shards in memory; no other program changes them.

        The oldest go when there are many.
        """
        for run in runs:
            self.runs.pop(run.id, None)
            if run.finished_at is None and self.owns(run.shard):
                self.runs[run.id] = run
        while len(self.runs) > MAX_RUNS:
            del self.runs[next(iter(self.runs))]

    def ignore(self, what: str) -> None:
        """Count a message that had no effect for want of a proof."""
        self.ignored[what] += 1

    def first_strays(self, strays: Iterable[Stray]) -> list[Stray]:
        """Return the reports to keep: the first few of each task tell enough."""
        found: list[Stray] = []
        for stray in strays:
            ref = TaskRef(stray.run, stray.n)
            self.strays[ref] += 1
            if self.strays[ref] <= MAX_STRAYS:
                found.append(stray)
        if len(self.strays) > MAX_RUNS:
            self.strays.clear()
        return found

    def look_by(self, moment: datetime | None) -> None:
        """Look into the store no later than this."""
        if moment is not None and (self.look_at is None or moment < self.look_at):
            self.look_at = moment

    def tidy(self, now: datetime) -> None:
        """Forget, now and then, idle lanes and workers that were silent for long: names come and go."""
        if self.tidied_at is not None and now - self.tidied_at < _TIDY_EVERY:
            return
        self.tidied_at = now
        if self.ignored:
            log.warning(
                "ignored messages without proof: a stranger may be writing to the broker", **self._told_ignored()
            )
        self.fleet.forget(now)
        self.lost.forget(now - _LOST_KEPT)
        self.lines.tidy()
        idle = [lane for lane, load in self.lanes.items() if not load.in_flight and lane not in self.lines.lanes]
        for lane in idle:
            if not self.fleet.of_lane(lane, now):  # lanes whose rate and mean are worth keeping
                del self.lanes[lane]

    def _told_ignored(self) -> dict[str, int]:
        told, self.ignored = dict(self.ignored), Counter()
        return {what.replace(" ", "_"): count for what, count in told.items()}

    def learn(self, now: datetime) -> None:
        """Fold completions into the lanes' rates, at most every ten milliseconds."""
        if self.ticked_at is None:
            self.ticked_at = now
        elapsed = now - self.ticked_at
        if elapsed >= timedelta(milliseconds=10):
            for lane in self.lanes.values():
                lane.learn(elapsed.total_seconds())
            self.ticked_at = now
