"""The limits as a scheduler knows them: their bounds, its portions and tokens, and what its tasks take and want."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from heapq import nsmallest
from typing import NamedTuple

from warrener.core.ids import TaskRef
from warrener.core.task_queues import Lane
from warrener.db.rows.limits import KeptLimit
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.limits import ATTEMPT, LARGEST, QUOTA, Portion, StartRate, Use, bound_of, entry_of, uses_of
from warrener.scheduling.placement.resources import ONE_SLOT
from warrener.scheduling.scheduling_key import read_profile
from warrener_services.scheduler.state.ready_queues import LIMIT, RATE, Condition

TOKENS_LAST = timedelta(seconds=2)
"""How long drawn tokens may be spent. The bucket fills meanwhile, so old ones would add to its burst."""
_MOST_OVERDUE = 100


class LimitsWanted(NamedTuple):
    """The limits that the tasks of a line wait for, the last condition that blocked the first one, and since when."""

    uses: Sequence[Use]
    tasks: int
    condition: Condition
    since: datetime
    priority: int
    is_heavy: bool
    """Whether it needs more than one slot, so that its limits may be taken again before it has room."""

    @property
    def can_starve(self) -> bool:
        """Whether it needs more at once than one end sets free."""
        return self.is_heavy or sum(use.weight for use in self.uses) > 1


class _Overdue(NamedTuple):
    """A line that was passed for too long, and the part of a limit that tasks up to its priority leave free."""

    line: Lane
    weight: int
    priority: int


@dataclass(slots=True)
class DrawnTokens:
    """The tokens that a scheduler drew from the bucket of a rate at some moment, and when there will be another."""

    left: int
    at: datetime
    next_at: datetime


@dataclass(slots=True)
class OwnPortions:
    """One scheduler's portion of each limit, by name. Portions and tokens come from beside the ticks."""

    bounds: Mapping[str, int] = field(default_factory=dict)
    """The limits as people have set them, families among them, less their holds."""
    rates: Mapping[str, StartRate | None] = field(default_factory=dict)
    looked_at: datetime | None = None
    caps: dict[str, int] = field(default_factory=dict)
    """Up to how much of each limit the attempts of this scheduler may use."""
    used: Counter[str] = field(default_factory=Counter)
    tokens: dict[str, DrawnTokens] = field(default_factory=dict)
    kept: dict[TaskRef, dict[str, int]] = field(default_factory=dict)
    """The weights of the limits that tasks keep."""
    wants: dict[Lane, LimitsWanted] = field(default_factory=dict)
    overdue: dict[str, _Overdue] = field(default_factory=dict)
    passed_at: dict[str, datetime] = field(default_factory=dict)
    """When a task last took each of the limits that others wait for."""
    eased: deque[Condition] = field(default_factory=deque)
    """The conditions that may block less than at the last release."""
    is_declared: bool = False
    """Whether all that is in use has been read, and told to the other schedulers."""
    is_short: bool = False
    """Whether a trade is due: a larger portion would let tasks begin, or a bound has changed."""

    def bound(self, bounds: Mapping[str, int]) -> None:
        """Take over the bounds that people have set; a lower one counts at once."""
        if bounds != self.bounds:
            self.bounds, self.is_short = bounds, bool(self.caps)
            self.caps = {name: min(cap, bound_of(name, bounds) or 0) for name, cap in self.caps.items()}

    def cap(self, caps: dict[str, int]) -> bool:
        """Take over the result of a trade; return whether a portion has grown."""
        grown = [(LIMIT, name) for name, cap in caps.items() if cap > self.caps.get(name, 0)]
        self.caps = caps
        self.eased.extend(grown)
        return bool(grown)

    def fill(self, drawn: Mapping[str, DrawnTokens]) -> bool:
        """Take over drawn tokens; return whether there are any."""
        self.tokens.update(drawn)
        self.eased.extend((RATE, name) for name, one in drawn.items() if one.left)
        return any(one.left for one in drawn.values())

    def count(self, limits: str, attempts: int) -> None:
        """Count attempts that take these limits, or, with a negative number, give them back."""
        for name, weight, keep in uses_of(limits):
            if keep == ATTEMPT:
                self._use(name, weight * attempts)

    def keep(self, limit: KeptLimit) -> None:
        self.kept.setdefault(TaskRef(limit.run, limit.n), {})[limit.name] = limit.weight
        self._use(limit.name, limit.weight)

    def give_back(self, keeper: TaskRef) -> Iterable[str]:
        """Free the limits that a task keeps; return their names."""
        kept = self.kept.pop(keeper, {})
        for name, weight in kept.items():
            self._use(name, -weight)
        return kept

    def needed(self, row: TaskRow) -> Sequence[Use]:
        """Return the limits of a task without those that it has already."""
        uses = uses_of(row.limits)
        if not self.kept:
            return uses
        return [use for use in uses if use.keep == ATTEMPT or use.name not in self.kept.get(row.ref, ())]

    def keeps_any(self, row: TaskRow) -> bool:
        """Tell whether a task keeps a limit. It leaves nothing free for others, who may wait for its end."""
        return bool(self.kept) and row.ref in self.kept

    def lacking(self, row: TaskRow, line: Lane, now: datetime) -> tuple[Condition, Hashable] | None:
        """Return the first limit without room for a task, or else its first rate without a token; and its weight."""
        for name, weight, _ in self.needed(row):
            first = self.overdue.get(name)
            passes = first is None or first.line == line or row.priority > first.priority or self.keeps_any(row)
            room = weight if first is None or passes else weight + first.weight
            if self.used[name] + room > self.caps.get(name, 0):
                return (LIMIT, name), (weight, first is not None and first.line == line, self.keeps_any(row))
        for name in self._rated(row):
            tokens = self.tokens.get(name)
            if tokens is None or tokens.left <= 0 or abs(now - tokens.at) >= TOKENS_LAST:
                return (RATE, name), None
        return None

    def want(self, row: TaskRow, line: Lane, tasks: int, condition: Condition, now: datetime) -> None:
        """Note that so many tasks of a line wait for the limits of this one."""
        before, uses = self.wants.get(line), self.needed(row)
        since, is_heavy = now if before is None else before.since, read_profile(row.profile).need != ONE_SLOT
        self.wants[line] = LimitsWanted(uses, tasks, condition, since, row.priority, is_heavy)
        self.is_short |= any(self.caps.get(use.name, 0) < (bound_of(use.name, self.bounds) or 0) for use in uses)

    def start(self, row: TaskRow, line: Lane, now: datetime) -> None:
        """Spend the tokens of a task, and let its line wait anew."""
        for name in self._rated(row):
            self.tokens.get(name, DrawnTokens(0, now, now)).left -= 1
        self.wants.pop(line, None)
        for name, _, _ in uses_of(row.limits) if self.wants or self.overdue else ():
            self.passed_at[name] = now
            if name in self.overdue and self.overdue[name].line == line:
                del self.overdue[name]
                self.eased.append((LIMIT, name))

    def review(self, waits: Callable[[Lane], bool], has_worker: Callable[[Lane], bool], passed_since: datetime) -> None:
        """Forget the lines that wait no more, and find the overdue ones. Each has all of its limits kept, or none."""
        self.wants = {line: want for line, want in self.wants.items() if waits(line)}
        wanted = {use.name for want in self.wants.values() for use in want.uses}
        self.passed_at = {name: at for name, at in self.passed_at.items() if name in wanted}
        self.overdue = {}
        old = [one for one in self.wants.items() if one[1].since <= passed_since and self._is_passed(one[1])]
        for line, want in nsmallest(_MOST_OVERDUE, old, key=lambda one: (-one[1].priority, one[1].since)):
            if all(use.name not in self.overdue for use in want.uses) and has_worker(line):
                self.overdue |= {name: _Overdue(line, weight, want.priority) for name, weight, _ in want.uses}

    def _is_passed(self, want: LimitsWanted) -> bool:
        """Tell whether a line waits because others take its limits, and not for a token or for one long holder."""
        if not want.can_starve or want.condition[0] == RATE:
            return False
        passed = {name for name, _, _ in want.uses if name in self.passed_at and self.passed_at[name] >= want.since}
        return bool(passed) and all(
            weight + self.used[name] * (name not in passed) <= (bound_of(name, self.bounds) or 0)
            for name, weight, _ in want.uses
        )

    def are_strict(self, limits: str) -> bool:
        """Tell whether no attempt may run beyond these limits, not even one that was taken back a moment ago."""
        return any(
            bound_of(name, self.bounds) != LARGEST and not name.startswith(QUOTA) for name, _, _ in uses_of(limits)
        )

    def room(self, limits: str) -> int:
        """Return how many more tasks with these limits could begin if other schedulers used nothing of them."""
        uses = uses_of(limits)
        left = (max(0, (bound_of(name, self.bounds) or 0) - self.used[name]) // weight for name, weight, _ in uses)
        return min(left, default=LARGEST)

    def asked(self) -> dict[str, tuple[Portion, int]]:
        """Return, for each limit in use or wanted, what is known of the own portion, and how much may be in use."""
        wanted, heaviest = Counter[str](), Counter[str]()
        for want in list(self.wants.values()):
            for name, weight, _ in want.uses:
                if weight <= (bound_of(name, self.bounds) or 0):  # else others would leave room for it in vain
                    wanted[name] = min(wanted[name] + weight * want.tasks, 1_000 * LARGEST)
                    heaviest[name] = max(heaviest[name], weight)
        return {
            name: (
                Portion(0, self.used[name], wanted[name], heaviest[name]),
                max(self.used[name], self.caps.get(name, 0)),
            )
            for name in self.caps.keys() | self.used.keys() | wanted.keys()
        }

    def to_draw(self, now: datetime) -> Counter[str]:
        """Return the rates whose buckets should be visited, with the tokens that are wanted; 0 to give some back."""
        known = dict(self.tokens)
        wanted = Counter({name: 0 for name, one in known.items() if abs(now - one.at) >= TOKENS_LAST})
        for want in list(self.wants.values()):
            word, name = want.condition
            if word == RATE and (
                name in wanted or name not in known or (known[name].left <= 0 and known[name].next_at <= now)
            ):
                wanted[name] += want.tasks
        return wanted

    def _rated(self, row: TaskRow) -> list[str]:
        return [use.name for use in uses_of(row.limits) if entry_of(use.name, self.rates)] if self.rates else []

    def _use(self, name: str, weight: int) -> None:
        self.used[name] += weight
        if weight < 0:
            self.eased.append((LIMIT, name))
        if not self.used[name]:
            del self.used[name]
