"""One cleaning of a site: find the folders, ask which runs are over, and remove those that may go.

The folders at a site: those that runs left, and environments with their uses.

The rule that cleans a site: the folder that was unneeded for the longest time goes first; needed folders stay.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from typing import Final, Literal, Protocol

from warrener.core.ids import RunId, is_project_name
from warrener.environments.lifecycle import UNMARKED, mark_use, unused, uses_folder, uses_of
from warrener.fs.cache import is_in_use
from warrener.fs.removal import Measured, Step, empty_aside, measure, set_aside
from warrener.fs.safe_io import append_regular, disk_time_s, entered
from warrener.fs.site import Site
from warrener.targets.attempt_dir import is_at_work

_RUN: Final = re.compile(r"([0-9a-hjkmnp-tv-z]{16})")
_PROJECT: Final = re.compile(r"([a-z0-9-]{1,64})")
_ATTEMPT: Final = re.compile(r"(?:lost-)?([0-9a-hjkmnp-tv-z]{16})-\d{1,9}-\d{1,9}")
_ENVIRONMENT: Final = re.compile(r"([0-9a-f]{32})")
_INPUT: Final = re.compile(r"([0-9a-f]{64}|\.[0-9a-f]{16}\.part)")

Place = tuple[Path, str]
"""A folder, and a name in it."""


@dataclass(frozen=True, slots=True)
class UsedEnvironment:
    """An environment, and its runs, each with the time of its last use."""

    folder: Path
    uses: Mapping[RunId, float]
    marks: Mapping[str, float]
    """All marks as they stand there, also unknown ones."""

    @property
    def places(self) -> list[Place]:
        return [(self.folder.parent, self.folder.name), (self.folder.parent, uses_folder(self.folder).name)]


def left_by_runs(site: Site) -> dict[RunId, list[Place]]:
    """Return the places with folders of runs."""
    found: dict[RunId, list[Place]] = {}
    folders = [(folder, _RUN) for folder in (*run_folders(site), site.replaced)]
    folders += [(folder, _ATTEMPT) for folder in (site.attempts, site.outputs, site.work)]
    for folder, pattern in folders:
        for run, name in _named(folder, pattern):
            found.setdefault(RunId(run), []).append((folder, name))
    return found


def run_folders(site: Site) -> list[Path]:
    """Return the folders that hold the folders of runs: one for each project."""
    named = sorted(name for _, name in _named(site.runs, _PROJECT) if is_project_name(name))
    return [site.runs, *(site.runs / name for name in named if _is_open(site.runs / name))]


def _is_open(folder: Path) -> bool:
    """Tell whether a name leads to a readable folder: other things beside runs may come from jobs."""
    try:
        with entered(folder):
            return True
    except OSError:
        return False


def environments_of(site: Site) -> list[UsedEnvironment]:
    """Return the environments of a site."""
    return [_used(site.environments / name) for _, name in _named(site.environments, _ENVIRONMENT)]


def inputs_of(site: Site) -> list[str]:
    """Return the names of the files that are kept for other runs, and of those that did not arrive as a whole."""
    return [name for _, name in _named(site.inputs, _INPUT)]


def _used(folder: Path) -> UsedEnvironment:
    marks = uses_of(folder)
    if not marks:
        with suppress(OSError):
            mark_use(folder, UNMARKED)
            marks = uses_of(folder)
    uses = {RunId(name): at for name, at in marks.items() if _RUN.fullmatch(name)}
    return UsedEnvironment(folder, uses, marks)


def _named(folder: Path, pattern: re.Pattern[str]) -> Iterator[tuple[str, str]]:
    """Yield the names of one kind in a folder; other names belong to somebody else."""
    with suppress(FileNotFoundError), entered(folder) as inside, os.scandir(inside) as entries:
        for entry in entries:
            if match := pattern.fullmatch(entry.name):
                yield match[1], entry.name


RETRIED_WITHIN_S: Final = 30 * 86_400.0
"""How long the folders of a failed run go by age alone, however full the disk is: the run may be retried."""

KEPT_S: Final = 30 * 86_400.0
"""How long every folder stays, unless a setting or option says otherwise."""
_ENOUGH_BYTES: Final = 10 * 10**9


@dataclass(frozen=True, slots=True)
class FoundFolders:
    """The folders of a run at a site, an environment, or a file that was kept for other runs."""

    what: Literal["run", "environment", "input"]
    name: str
    size_bytes: int
    unneeded_s: float | None
    """How long it has been unneeded; None while it is needed."""
    retriable: bool = False
    """Whether it belongs to a run that may be retried."""


@dataclass(frozen=True, slots=True)
class Retention:
    """The rule for folders. Each of the first three fields is a reason by itself; None is none."""

    older_than_s: float | None = None
    """Folders go that were unneeded for this long."""
    most_bytes: int | None = None
    """Folders go until the rest has no more bytes than this."""
    free_bytes: int | None = None
    """Folders go until this much of the disk is free."""
    at_least_s: float = 0.0
    """Folders that were needed within this time stay, however full the disk is."""


def keeping_of(keep_s: float | None, disk_bytes: int) -> Retention:
    """Return the default rule of a site: by age as the setting says, otherwise by age once its disk is nearly full."""
    if keep_s is not None:
        return Retention(older_than_s=keep_s)
    return Retention(free_bytes=min(disk_bytes // 10, _ENOUGH_BYTES), at_least_s=KEPT_S)


@dataclass(frozen=True, slots=True)
class Going:
    """A folder that should go, and the reason."""

    found: FoundFolders
    why: Literal["age", "size", "free space"]


def what_goes(found: Iterable[FoundFolders], keeping: Retention, free_bytes: int) -> Sequence[Going]:
    """Choose the folders that go, in this order. `free_bytes` are the free bytes of the site's disk."""
    there = list(found)
    taken_bytes = sum(one.size_bytes for one in there)
    going: list[Going] = []
    for unneeded_s, one in sorted(
        ((one.unneeded_s, one) for one in there if one.unneeded_s is not None), key=lambda pair: -pair[0]
    ):
        spared_s = max(keeping.at_least_s, RETRIED_WITHIN_S if one.retriable else 0.0)
        if keeping.older_than_s is not None and unneeded_s >= keeping.older_than_s:
            going.append(Going(one, "age"))
        elif unneeded_s < spared_s:
            continue
        elif keeping.most_bytes is not None and taken_bytes > keeping.most_bytes:
            going.append(Going(one, "size"))
        elif keeping.free_bytes is not None and free_bytes < keeping.free_bytes:
            going.append(Going(one, "free space"))
        else:
            continue
        taken_bytes -= one.size_bytes
        free_bytes += one.size_bytes
    return going


_ASKED_AT_ONCE = 500
REMOVED_AT_ONCE = 50
_DOUBTED_S = 7 * 86_400.0
"""How long folders stay that may belong to an unknown run: of another store, or with an unmarked use."""
_TOLD_FOR_S = 90 * 86_400.0
"""How long the site remembers that a run lost its folder."""


class KnownEnd(Protocol):
    """The end of a run, as `warrener.messages.control.RunEnd` has it. Hosts behind SSH cannot load that module."""

    @property
    def over_s(self) -> float | None: ...
    @property
    def retriable(self) -> bool: ...


AskEnds = Callable[[Collection[RunId]], Mapping[RunId, KnownEnd]]
"""Asks which of some runs are over; a run that is missing in the answer is unknown. Raises without an answer."""


class Stopped(Exception):
    """Raised by a `step` to end a cleaning; the next one finishes it."""


@dataclass(slots=True)
class Cleaned:
    """The result of a cleaning."""

    gone: list[Going] = field(default_factory=list)
    trouble: list[str] = field(default_factory=list)


class Cleaning:
    """Cleans one site. Its methods wait for the disk, and call `step` before each file."""

    def __init__(self, site: Site, ask: AskEnds, *, step: Step = lambda: None) -> None:
        self._site, self._ask, self._step = site, ask, step
        self._places: dict[str, list[Place]] = {}
        self._used: dict[str, UsedEnvironment] = {}
        self._spent: list[Place] = []
        self._known: set[RunId] = set()
        self._looked_s = 0.0
        """When the last look began, by the clock of the disk."""
        self.is_doubtful = False
        """Whether the site has runs and the store knows none of them: perhaps it is that of another deployment, so all
        stays."""

    def free_bytes(self) -> int:
        """Return the free bytes of the site's disk; raises OSError without a site."""
        disk = os.statvfs(self._site.root)
        return disk.f_bavail * disk.f_frsize

    def disk_bytes(self) -> int:
        """Return the size of the site's disk; raises OSError without a site."""
        disk = os.statvfs(self._site.root)
        return disk.f_blocks * disk.f_frsize

    def look(self, keeping: Retention) -> Sequence[FoundFolders]:
        """Return the folders of the site.

        Those that must stay by this rule are measured only as far as their size counts.
        """
        self._looked_s, since_s = disk_time_s(self._site.root), _youngest_s(keeping)
        left, environments = left_by_runs(self._site), environments_of(self._site)
        runs = {*left, *(run for one in environments for run in one.uses)} - {UNMARKED}
        ends = ends_by(self._ask, runs)
        self._known = set(ends)
        self.is_doubtful = bool(runs) and not ends
        if self.is_doubtful:
            return []
        found = [self._left(run, places, ends, since_s) for run, places in left.items()]
        found += [self._environment(one, ends, since_s) for one in environments]
        return [one for one in found if one is not None] + [self._input(name) for name in inputs_of(self._site)]

    def remove(self, going: Sequence[Going]) -> Cleaned:
        """Remove these folders, unless they are needed again by now; also finish the work of earlier cleanings."""
        cleaned = Cleaned()
        self._empty(cleaned)
        rest = iter(going)
        while some := list(islice(rest, REMOVED_AT_ONCE)):
            runs = {RunId(one.found.name) for one in some if one.found.what == "run"}
            uses = {run for one in some if one.found.what == "environment" for run in self._used[one.found.name].uses}
            ends = ends_by(self._ask, runs | uses)
            for one in some:
                try:
                    if self._set_aside(one.found, ends):
                        cleaned.gone.append(one)
                except OSError as error:
                    cleaned.trouble.append(f"{one.found.what} {one.found.name}: {error.strerror or error}")
            self._empty(cleaned)
        self._forget()
        return cleaned

    # ── looking ─────────────────────────────────────────────────────────────────────────────────────────────────

    def _left(
        self, run: RunId, places: list[Place], ends: Mapping[RunId, KnownEnd], since_s: float | None
    ) -> FoundFolders | None:
        """Return the folders of a run. They are unneeded since the run's end, or since their last change."""
        end = ends.get(run)
        over_s = float("inf") if end is None else end.over_s
        if since_s is not None and (over_s is None or over_s < since_s):
            return None
        self._places[run] = places
        taken = self._measured(places)
        unneeded_s = None if over_s is None else max(0.0, min(over_s, self._looked_s - taken.changed_s))
        if end is None and unneeded_s is not None:
            unneeded_s = _undoubted(unneeded_s) if taken.files else None
        return FoundFolders("run", run, taken.size_bytes, unneeded_s, retriable=end is not None and end.retriable)

    def _environment(
        self, used: UsedEnvironment, ends: Mapping[RunId, KnownEnd], since_s: float | None
    ) -> FoundFolders | None:
        """Return an environment. It is unneeded since the end of its last run."""
        since: dict[RunId, float | None] = {
            run: ends[run].over_s if run in ends else _undoubted(self._looked_s - at) for run, at in used.uses.items()
        }
        over = {run: over_s for run, over_s in since.items() if over_s is not None}
        last_s = min(over.values(), default=None)
        unneeded_s = last_s if len(over) == len(since) else None
        retriable = {run for run in over if run in ends and ends[run].retriable}
        last = min(over, key=lambda run: over[run], default=None)
        self._spent += [(uses_folder(used.folder), run) for run in over.keys() - retriable - {last}]
        if since_s is not None and (unneeded_s is None or unneeded_s < since_s):
            return None
        name = used.folder.name
        self._used[name], self._places[name] = used, used.places
        return FoundFolders(
            "environment", name, self._measured(used.places).size_bytes, unneeded_s, retriable=bool(retriable)
        )

    def _input(self, name: str) -> FoundFolders:
        """Return a kept file. It is unneeded since its last use."""
        self._places[name] = [(self._site.inputs, name)]
        taken = self._measured(self._places[name])
        unneeded_s = None if self._is_in_use(name) else max(0.0, self._looked_s - taken.changed_s)
        return FoundFolders("input", name, taken.size_bytes, unneeded_s)

    def _is_in_use(self, name: str) -> bool:
        try:
            return is_in_use(name, (self._site.inputs / name).lstat(), self._looked_s)
        except OSError:
            return False

    def _measured(self, places: Sequence[Place]) -> Measured:
        taken = Measured()
        for folder, name in places:
            measure(folder, name, taken, self._step)
        return taken

    # ── removing ────────────────────────────────────────────────────────────────────────────────────────────────

    def _set_aside(self, found: FoundFolders, ends: Mapping[RunId, KnownEnd]) -> bool:
        """Set a folder aside, unless it is needed again; raises OSError if it cannot go."""
        if found.what == "input":
            return not self._is_in_use(found.name) and self._vanish(found.name)
        if found.what == "environment":
            used = self._used[found.name]
            if any(self._lives(run, ends, found) for run in used.uses):
                return False
            self._tell({run for run in used.uses if run in ends and ends[run].retriable})
            with unused(used.folder, used.marks) as free:
                return free and self._vanish(found.name)
        if self._lives(RunId(found.name), ends, found) or self._is_at_work(found.name):
            return False
        if found.retriable:
            self._tell([RunId(found.name)])
        return self._vanish(found.name)

    def _is_at_work(self, run: str) -> bool:
        """Tell whether a job of a run still works here: a job without a copy may outlive its run."""
        return any(is_at_work(folder / name) for folder, name in self._places[run] if folder == self._site.attempts)

    def _lives(self, run: RunId, ends: Mapping[RunId, KnownEnd], found: FoundFolders) -> bool:
        """Tell whether a run goes on, ended only after the look, or is not known any more."""
        end = ends.get(run)
        if end is None:
            return run in self._known
        return end.over_s is None or end.over_s < (found.unneeded_s or 0.0)

    def _tell(self, runs: Collection[RunId]) -> None:
        """Leave a remark for runs that may be retried, so that a task without its files can say why."""
        if runs:
            self._site.removed.mkdir(exist_ok=True)
            with entered(self._site.removed) as removed:
                for run in runs:
                    os.close(append_regular(run, folder=removed))

    def _vanish(self, name: str) -> bool:
        return sum(set_aside(folder, place) for folder, place in self._places[name]) > 0

    def _empty(self, cleaned: Cleaned) -> None:
        site = self._site
        folders = (site.environments, site.attempts, site.outputs, site.inputs, site.work, site.replaced)
        for folder in (*run_folders(site), *folders):
            try:
                left = empty_aside(folder, self._step)
            except OSError as error:
                left, why = 1, f"{folder}: {error.strerror or error}"
            else:
                why = f"{folder}/.gone-*: something there belongs to another user, or is a mount; remove it as root"
            if left and why not in cleaned.trouble:
                cleaned.trouble.append(why)

    def _forget(self) -> None:
        """Drop outdated remarks."""
        for folder, name in self._spent:
            with suppress(OSError), entered(folder) as uses:
                os.unlink(name, dir_fd=uses)
        with suppress(OSError), entered(self._site.removed) as removed, os.scandir(removed) as marks:
            for mark in marks:
                if self._looked_s - mark.stat(follow_symlinks=False).st_mtime > _TOLD_FOR_S:
                    os.unlink(mark.name, dir_fd=removed)


def ends_by(ask: AskEnds, runs: Collection[RunId]) -> dict[RunId, KnownEnd]:
    """Ask for the ends of any number of runs."""
    rest = iter(sorted(runs))
    found: dict[RunId, KnownEnd] = {}
    while some := list(islice(rest, _ASKED_AT_ONCE)):
        found.update(ask(some))
    return found


def _youngest_s(keeping: Retention) -> float | None:
    """Return how long the youngest removable folder is unneeded; None if the size of every folder counts."""
    if keeping.most_bytes is not None:
        return None
    ages = [keeping.older_than_s, None if keeping.free_bytes is None else keeping.at_least_s]
    return min((age for age in ages if age is not None), default=float("inf"))


def _undoubted(unneeded_s: float) -> float | None:
    """Return how long a folder of an unknown run is unneeded; None while that is not long enough."""
    return unneeded_s if unneeded_s >= _DOUBTED_S else None
