"""The lines of ready tasks. A line opens with its first task, and closes with its last.

A line whose first task cannot start is blocked on that condition, and costs nothing until the condition wakes it. Of
the lines that are blocked alike only the first one wakes. It wakes the next one, unless it is blocked there again.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Hashable, Iterator
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from itertools import chain, islice

from warrener.core.task_queues import Lane, lane_in, profile_in
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.ordering import Floor, Turn
from warrener.scheduling.scheduling_key import Profile, read_profile
from warrener_services.scheduler.state.priority_bands import CAPACITY, Band, Ledger, Rank, ReadyLine, Window

Condition = tuple[str, str]
"""One of the following words, and the name of a limit or of a lane."""
LIMIT, RATE, ROOM, MATCH, PAUSE, RESERVE = "limit", "rate", "room", "match", "pause", "reserve"

_ROWS = 20_000
_LEAST_ROWS = 32
"""A new window has its part of so many rows, and at least so many."""
_COUNTED = 200
"""How many lines of a lane are counted for its demand."""
_MATCHED_AT_ONCE, _REST_FOR_EACH = 100, timedelta(milliseconds=5)


@dataclass(slots=True)
class LaneLines:
    """The lines of a lane. `bands` has those that are not blocked, by `Profile.tier` and class."""

    ledger: Ledger = field(default_factory=Ledger)
    floor: Floor = field(default_factory=Floor)
    lines: dict[Lane, ReadyLine] = field(default_factory=dict)
    bands: dict[tuple[int, str], Band] = field(default_factory=dict)
    stirred: dict[ReadyLine, None] = field(default_factory=dict)
    """Lines that may have another first task than their bands know."""
    keys: Counter[str] = field(default_factory=Counter)


class Lines:
    """All lines of a scheduler. `shared_by`: `owner` or `project`; empty without fair shares."""

    def __init__(self) -> None:
        self.lanes: dict[Lane, LaneLines] = defaultdict(LaneLines)
        self.shared_by = ""
        self._all: dict[Lane, ReadyLine] = {}
        self._low: dict[ReadyLine, None] = {}
        self._blocked: dict[Condition, dict[Hashable, Band]] = {}
        self._matched: tuple[datetime, timedelta] | None = None  # when, and the rest that follows

    def __iter__(self) -> Iterator[ReadyLine]:
        return iter(self._all.values())

    def get(self, name: Lane) -> ReadyLine | None:
        return self._all.get(name)

    def stir(self, name: Lane, *, spilled: bool = False) -> Window:
        """Return the window of a line for a change; `spilled`: if the line is new, the store has its rows."""
        line = self._all.get(name) or self._open(name, spilled=spilled)
        self.lanes[line.lane].stirred[line] = None
        return line.window

    def fronts(self, lane: LaneLines) -> list[tuple[Rank, ReadyLine]]:
        """Return the first line of each band of a lane."""
        while lane.stirred:
            self._sort(lane, lane.stirred.popitem()[0])
        return [band.first() for band in lane.bands.values() if band]

    def low(self, most: int) -> list[ReadyLine]:
        """Take out lines whose windows have to be filled."""
        for lane in self.lanes.values():
            self._low.update((line, None) for line in lane.stirred if line.window.low)
        found = list(islice(self._low, most))
        for line in found:
            del self._low[line]
        return [line for line in found if line.window.low]

    def block(self, line: ReadyLine, condition: Condition, alike: Hashable = None) -> None:
        """Block a line; the condition holds back all lines of its priority and class that have the same `alike`."""
        self.put_back(line)
        lane, bands = self.lanes[line.lane], self._blocked.setdefault(condition, {})
        key, turn = (line.lane, line.profile[:2], alike), line.window.turn
        if key not in bands:
            bands[key] = Band(lane.ledger, condition)
        if turn is not None:
            lane.stirred.pop(line, None)
            bands[key].put(line, turn)
            self._settle(line)

    def pass_over(self, line: ReadyLine, row: TaskRow) -> None:
        """Look behind a task of a line, until `put_back`."""
        self.stir(line.name).discard(row.ref)
        line.passed.append(row)

    def put_back(self, line: ReadyLine) -> None:
        if line.passed:
            self.stir(line.name).put_back(line.passed)
            line.passed.clear()

    def wake(self, condition: Condition) -> bool:
        """Let the lines have their turn again that are blocked on a condition; return whether there were any."""
        bands = {key: band for key, band in self._blocked.pop(condition, {}).items() if band}
        if bands:
            self._blocked[condition] = bands
        for band in bands.values():
            self._wake_first(band)
        return bool(bands)

    def wake_all(self, *words: str) -> None:
        for condition in [one for one in self._blocked if one[0] in words]:
            self.wake(condition)

    def match_anew(self, now: datetime) -> bool:
        """Wake the lines that no worker matched; False if it is too soon, as they are so many."""
        if self._matched is not None and abs(now - self._matched[0]) < self._matched[1]:
            return False
        sorts = sum(len(bands) for (word, _), bands in self._blocked.items() if word == MATCH)
        self._matched = now, (sorts - _MATCHED_AT_ONCE) * _REST_FOR_EACH
        self.wake_all(MATCH)
        return True

    def wanting(self, lane: Lane) -> Iterator[ReadyLine]:
        """Yield the first few lines of a lane that wait for nothing but slots."""
        bands = (*self.lanes[lane].bands.values(), *self._blocked.get((ROOM, lane), {}).values())
        return islice(chain.from_iterable(bands), _COUNTED)

    def sort_anew(self, shared_by: str) -> None:
        """Sort all lines again, because their keys or their tags have changed."""
        self.shared_by, self._blocked = shared_by, {}
        for lane in self.lanes.values():
            for line in lane.lines.values():
                line.key, line.band, line.woken_from = self.key_of(line.profile), None, None
            lane.bands, lane.stirred = {}, dict.fromkeys(lane.lines.values())
            lane.keys = Counter(line.key for line in lane.lines.values())

    def key_of(self, profile: Profile) -> str:
        """Return the key of the share that tasks with a profile are charged to."""
        return getattr(profile, self.shared_by) if self.shared_by else ""

    def tidy(self) -> None:
        """Forget idle lanes, and conditions that block nothing."""
        self._blocked = {condition: bands for condition, bands in self._blocked.items() if any(bands.values())}
        for name in [name for name, lane in self.lanes.items() if not lane.lines and not lane.ledger.tags]:
            del self.lanes[name]

    def _open(self, name: Lane, *, spilled: bool) -> ReadyLine:
        profile, capacity = read_profile(profile_in(name)), _ROWS // (len(self._all) + 1)
        window = Window(min(max(capacity, _LEAST_ROWS), CAPACITY), spilled=spilled)
        line = self._all[name] = ReadyLine(name, lane_in(name), profile, self.key_of(profile), window)
        lane = self.lanes[line.lane]
        if not lane.keys[line.key]:
            self._come_back(lane, line.key)
        lane.lines[name] = line
        lane.keys[line.key] += 1
        return line

    def _come_back(self, lane: LaneLines, key: str) -> None:
        if key:
            firsts = [band.first() for band in lane.bands.values() if band]
            tags = [rank[1] for rank, line in firsts if line.woken_from is None]  # a blocked key may lag far behind
            lane.ledger.come_back(key, min(tags, default=None))

    def _sort(self, lane: LaneLines, line: ReadyLine) -> None:
        turn = line.window.turn
        if turn is not None:
            self._enter(lane, line, turn)
        elif line.band is not None:
            line.band.drop(line)
        self._settle(line)
        if turn is None and line.window.spent and not line.passed:
            del self._all[line.name], lane.lines[line.name]
            lane.keys[line.key] -= 1
            if not lane.keys[line.key]:
                del lane.keys[line.key]

    def _enter(self, lane: LaneLines, line: ReadyLine, turn: Turn) -> None:
        if line.key and blocked_on(line) in (PAUSE, MATCH):
            self._come_back(lane, line.key)  # its end is no burst
        key = line.profile.tier, line.profile.task_class
        if key not in lane.bands:
            lane.bands[key] = Band(lane.ledger)
        lane.bands[key].put(line, turn)

    def _settle(self, line: ReadyLine) -> None:
        """Do what follows when a line has had its turn, or has changed."""
        if line.window.low:
            self._low[line] = None
        before, line.woken_from = line.woken_from, None
        if before and before is not line.band:
            self._wake_first(before)

    def _wake_first(self, band: Band) -> None:
        (_, _, turn), line = band.first()
        self._enter(self.lanes[line.lane], line, turn)
        line.woken_from = band


def blocked_on(line: ReadyLine) -> str:
    """Return the word of the condition that a line is blocked on; empty if it is not."""
    return line.band.condition[0] if line.band is not None and line.band.condition else ""
