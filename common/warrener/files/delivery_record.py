"""The record of what Warrener has written to a directory or bucket of the user, and the rules that follow from it.

For each path, the record has the contents that Warrener may have left there, the runs that published it, and
its unit and origins (see `output_units`). It is
saved before anything is replaced, with both the old and the new content, so a crash never makes either look like the
user's. Without a record, every file that differs counts as the user's.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from fnmatch import fnmatchcase
from functools import partial
from typing import Any, NamedTuple

from warrener.files.manifest import Entry, is_inner_path
from warrener.files.output_units import Origin
from warrener.files.patterns import PathPatterns, is_selected
from warrener.model.ids import get_creation_key, get_creation_time, is_run_id


class Publication(NamedTuple):
    """A run that publishes.

    Attributes:
        workflow: The name of its workflow.
        run: Its ID.
        patterns: The paths and patterns that it publishes.
        logical_time: Its logical time in UTC and ISO 8601, if it has one.
        variants: The forms of the outputs whose paths differ between runs, such as `daily/*.csv`, each with what
            identifies this run's paths, such as the day. A run removes only the files of its own variant.
        is_partial: Whether the run has failed, and so has only some of its results. It then removes nothing.
        may_be_empty: For a mirror, the positions of the `patterns` that are replaced even if they select nothing.
        is_mirror: Whether each of the `patterns` that selects anything is replaced as a whole.
        units: The units that it has produced, each with the paths that are there now.
        lineage: The unit and the origins of each result that has any.
    """

    workflow: str
    run: str
    patterns: Sequence[str]
    logical_time: str = ""
    variants: Sequence[tuple[str, str]] = ()
    is_partial: bool = False
    may_be_empty: Sequence[int] = ()
    is_mirror: bool = False
    units: Mapping[str, Sequence[str]] = {}
    lineage: Mapping[str, tuple[str, Sequence[Origin]]] = {}

    def get_owner(self, path: str) -> str:
        """Return a name for the runs whose results at a path replace each other."""
        values = [value for form, value in self.variants if fnmatchcase(path, form) or fnmatchcase(path, f"{form}/*")]
        suffix = hashlib.sha256(json.dumps(sorted({*values})).encode()).hexdigest()[:16] if values else ""
        return f"{self.workflow} {suffix}"

    def is_older(self, run: str, logical_time: str) -> bool:
        """Return whether this run is older than another.

        Logical times decide if both runs have one and they differ. If only one run has one, that run is older if its
        logical time precedes the creation of the other. In all other cases, the run that was created first is older.
        """
        if logical_time and self.logical_time:
            if logical_time != self.logical_time:
                return self.logical_time < logical_time
        elif _precedes_creation(self.logical_time, run):
            return True
        elif _precedes_creation(logical_time, self.run):
            return False
        return get_creation_key(self.run) < get_creation_key(run)


def _precedes_creation(logical_time: str, run: str) -> bool:
    """Return whether a logical time is in a second before the one in which a run was created."""
    if not logical_time or not is_run_id(run):
        return False
    return logical_time < f"{get_creation_time(run):%Y-%m-%dT%H:%M:%S}"


class DeliveryPlan(NamedTuple):
    """What a delivery does.

    Attributes:
        entries: The entries to deliver.
        stale: The paths that earlier runs have published and that are no longer results, innermost first.
        superseded: For each entry that is left out, the newer run whose results are there.
        orphans: Those of the `stale` paths that go to the backups in any case, because this run has not replaced them.
    """

    entries: Sequence[Entry]
    stale: Sequence[str]
    superseded: dict[str, str]
    orphans: Collection[str] = ()


class _PathRecord(NamedTuple):
    """What is known about one path.

    Attributes:
        contents: The result of `describe_content` for what Warrener may have left.
        owners: The run and the logical time of each owner.
        unit: Its unit, which is empty if it has none. It is None if that is not known.
        origins: Its origins.
    """

    contents: list[str]
    owners: dict[str, tuple[str, str]]
    unit: str | None = None
    origins: Sequence[Origin] = ()

    @classmethod
    def parse(cls, contents: Any, owners: Any, unit: Any = None, origins: Any = ()) -> _PathRecord:
        """Return the record for its fields in JSON."""
        owners = {owner: (str(run), str(time)) for owner, (run, time) in owners.items()}
        return cls([*contents], owners, unit and str(unit), [(str(each), str(member)) for each, member in origins])


def describe_content(entry: Entry) -> str:
    """Return a text that is equal for entries that differ at most in their metadata."""
    return entry.digest or f"{entry.kind} {entry.target}"


_DIRECTORY = describe_content(Entry("", "directory"))


class DeliveryRecord:
    """The record for one destination, given the result of `to_bytes`. A malformed one counts as empty.

    Attributes:
        is_unreadable: Whether it was malformed. Its owner then keeps a copy before replacing it.
    """

    def __init__(self, data: bytes = b"") -> None:
        self.is_unreadable = False
        try:
            paths = json.loads(data).items()
            self._paths = {path: _PathRecord.parse(*fields) for path, fields in paths if is_inner_path(path)}
        except (ValueError, TypeError, AttributeError, RecursionError):
            self._paths = {}
            self.is_unreadable = bool(data)

    def to_bytes(self) -> bytes:
        return json.dumps(self._paths, separators=(",", ":")).encode()

    def has_written(self, found: Entry) -> bool:
        """Return whether Warrener has written what was found at a path."""
        return found.path in self._paths and describe_content(found) in self._paths[found.path].contents

    def has_path(self, path: str) -> bool:
        """Return whether Warrener has delivered anything to a path."""
        return path in self._paths

    def is_published(self, path: str) -> bool:
        """Return whether any run has published a path."""
        return path in self._paths and bool(self._paths[path].owners)

    def get_publisher(self, path: str) -> str | None:
        """Return the newest run that has published a path, if any."""
        owners = self._paths[path].owners.values() if path in self._paths else ()
        return max((run for run, _ in owners), key=get_creation_key, default=None)

    def group_by_publisher(self, run: str) -> dict[str, list[str]]:
        """Return the files of a run and of the others of its workflow, by run, or nothing if it has none left.

        The files of another variant, such as those of other days, are left out. See `Publication.get_owner`.
        """
        owners = {owner for one in self._paths.values() for owner, (own, _) in one.owners.items() if own == run}
        owners |= {f"{owner.rpartition(' ')[0]} " for owner in owners}
        files: dict[str, list[str]] = {}
        for path, record in self._paths.items():
            if record.contents not in ([], [_DIRECTORY]) and not owners.isdisjoint(record.owners):
                files.setdefault(self.get_publisher(path) or "", []).append(path)
        return files

    def is_being_replaced(self, found: Entry) -> bool:
        """Return whether Warrener has written what was found, and `begin` has recorded its successor."""
        return self.has_written(found) and self._paths[found.path].contents[-1] != describe_content(found)

    def plan(self, entries: Iterable[Entry], run: Publication | None, exists: Callable[[str], bool]) -> DeliveryPlan:
        """Decide what to deliver and what to remove. The paths that `run` gives up lose it as their owner."""
        entries = sorted(entries)
        if run is None:
            return DeliveryPlan(entries, (), {})

        list_units = partial(self._list_units, run)
        newer_units = self._find_newer_units(run, exists)
        superseded = dict[str, str]()
        for entry in entries:
            newer = [newer_units[unit] for unit in list_units(entry.path) if unit in newer_units] if newer_units else []
            if entry.path in self._paths and not self.has_written(entry):
                others = self._paths[entry.path].owners.values()
                newer += (other[0] for other in others if run.is_older(*other) and exists(entry.path))
            if newer:
                superseded[entry.path] = newer[0]
        paths = {entry.path for entry in entries}
        stale = list[str]()
        vanished, orphans = self._find_replaced(run, paths)
        for path in sorted(vanished | orphans, reverse=True):
            owners = self._paths[path].owners
            owner = run.get_owner(path)
            is_newer = owner in owners and run.is_older(*owners[owner])
            if owner in owners and not is_newer and newer_units.keys().isdisjoint(list_units(path)):
                if len(owners) == 1:
                    stale.append(path)
                else:
                    del owners[owner]
        return DeliveryPlan([entry for entry in entries if entry.path not in superseded], stale, superseded, orphans)

    def _list_units(self, run: Publication, path: str) -> list[tuple[str, str]]:
        """Return what a run replaces as a whole together with a path, and as which owner."""
        if run.is_mirror:
            return [(pattern, run.get_owner(path)) for pattern in run.patterns if is_selected(path, pattern)]
        known = self._paths[path].unit if path in self._paths else None
        return [((run.lineage[path][0] if path in run.lineage else known) or path, run.get_owner(path))]

    def _find_newer_units(self, run: Publication, exists: Callable[[str], bool]) -> dict[tuple[str, str], str]:
        """Return the results of `_list_units` that a newer run has published, each with that run."""
        found = dict[tuple[str, str], str]()
        for path, record in self._paths.items():
            is_shared = not (run.is_mirror or record.unit) and record.contents in ([], [_DIRECTORY])
            for owner, other in () if is_shared else record.owners.items():
                if run.is_older(*other) and exists(path):
                    found |= {unit: other[0] for unit in self._list_units(run, path) if unit[1] == owner}
        return found

    def _find_replaced(self, run: Publication, results: set[str]) -> tuple[set[str], set[str]]:
        """Return the earlier results that have vanished from the units of a run, and their orphans."""
        patterns = run.patterns
        if (
            run.is_mirror
        ):  # A pattern without any results keeps the earlier ones, unless that is due to optional outputs.
            used = (each for each in patterns if any(is_selected(path, each) for path in results))
            patterns = [*used, *(each for n, each in enumerate(patterns) if n in run.may_be_empty)]
        published = PathPatterns(() if run.is_partial else patterns)
        earlier = {path: self._paths[path] for path in self._paths.keys() - results if path in published}
        if run.is_mirror:
            return {*earlier}, set()
        present = {path for paths in run.units.values() for path in paths}
        covered = PathPatterns(run.units)
        vanished, orphans = set[str](), set[str]()
        for path, record in earlier.items():
            if record.unit in run.units and path not in present:
                vanished.add(path)
            elif any(unit in run.units and member not in present for unit, member in record.origins) or (
                record.unit is None and path in covered and path not in present
            ):
                orphans.add(path)
        return vanished, orphans

    def depends_on(self, path: str, outputs: PathPatterns) -> bool:
        """Return whether a result was made from a single member of a unit among some outputs."""
        return path in self._paths and any(member in outputs for _, member in self._paths[path].origins)

    def list_removable(self, units: Collection[str]) -> list[str]:
        """Return the paths that no run has published, and the members of some replaced units, innermost first."""
        paths = self._paths.items()
        found = (path for path, one in paths if not one.owners or (len(one.owners) == 1 and one.unit in units))
        return sorted(found, reverse=True)

    def begin(self, entry: Entry, found: Entry | None, run: Publication | None) -> None:
        """Record that an entry is about to replace what was found at its path, unless that has its content."""
        content = describe_content(entry)
        old = None if found is None else describe_content(found)
        before = self._paths.get(entry.path, _PathRecord([], {}))
        if entry.kind == "directory" and old == content and content not in before.contents:
            contents = []  # The directory is the user's, and keeps its mode.
        else:
            contents = [old, content] if old and old != content and old in before.contents else [content]
        owners = before.owners if content in before.contents or not contents else {}
        lineage = before.unit, before.origins
        if run is not None:
            owners = owners | {run.get_owner(entry.path): (run.run, run.logical_time)}
            lineage = run.lineage.get(entry.path, ("", ()))
        self._paths[entry.path] = _PathRecord(contents, owners, *lineage)

    def finish(self, plan: DeliveryPlan) -> None:
        """Record that a plan has been carried out."""
        for entry in plan.entries:
            del self._paths[entry.path].contents[:-1]
        for path in plan.stale:
            del self._paths[path]
