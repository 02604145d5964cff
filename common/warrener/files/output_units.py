"""Tracks which files one job has produced as a whole, and what was made from each, so that results can be replaced.

A *unit* is a directory, a pattern or an optional file among the outputs of one job. When a later run produces a unit,
the files that it no longer has have *vanished*. An *origin* of a file is a single member of a unit from which it was
made, directly or not, as a plot is from one chunk of a split. The units that the items of a map produce for the same
entry of `outputs` are a *family*. A job that reads several members of a family gathers it, and has no origin there.
A file thus has at most one origin for each entry of `outputs` upstream, however many items and files there are.

A manifest hides the earlier contents of each output directory with a `removed` entry, which also marks it as a unit.
All other facts are *notes*: `removed` entries for paths that no job can write. They thus travel with cached results,
survive the merging of a map's manifests, and count for no digest. A note is about the task that has written its
first field, which is the path of one of that task's outputs.

    .warrener/notes/<output>/unit/<unit>
    .warrener/notes/<output>/family/<unit>/<family>
    .warrener/notes/<output>/origin/<unit>/<member>
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import NamedTuple
from urllib.parse import quote, unquote
from weakref import WeakKeyDictionary

from warrener.files.manifest import NO_TASK, Entry, FileView, Manifest, is_inner_path
from warrener.files.patterns import is_selected, iter_parents

Origin = tuple[str, str]
"""A unit, and the path of one of its members."""

_PREFIX = ".warrener/notes/"


class _Notes(NamedTuple):
    """The notes of one manifest, by the number that their task has in it."""

    units: dict[int, list[str]]
    origins: dict[int, list[Origin]]
    families: dict[str, str]
    """The family of each unit."""


_parsed = WeakKeyDictionary[Manifest, _Notes]()
"""All items of a map search the same upstream manifests."""


def build_notes(
    outputs: Manifest, task: str, declared: Sequence[str], optional: Collection[str], origins: Iterable[Origin]
) -> list[Entry]:
    """Return the notes for the outputs of a job.

    Args:
        outputs: What the job has written.
        task: The name of its task, which ends with a key in brackets if it is an item of a map.
        declared: Its `outputs`.
        optional: Those of them that may be missing.
        origins: The result of `Lineage.find_origins`.
    """
    map_name, is_item, _ = task.partition("[")
    facts: list[tuple[str, ...]] = [("origin", *origin) for origin in origins]
    for position, name in enumerate(declared):
        may_vary = "*" in name or name in optional
        facts += [("unit", name)] if may_vary else []
        if is_item and (may_vary or _is_unit_directory(name, outputs)):
            facts.append(("family", name, f"{map_name}[]{position}"))
    if not facts:
        return []
    output = min(outputs.entries.values(), key=lambda entry: (entry.kind != "file", entry.path), default=None)
    paths = ("/".join(map(_quote, (output.path if output else "/", *fact))) for fact in facts)
    return [Entry(_PREFIX + path, "removed") for path in paths if is_inner_path(_PREFIX + path)]


def _quote(text: str) -> str:
    return quote(text, safe="*", errors="surrogateescape")


def _parse_notes(manifest: Manifest) -> _Notes:
    if manifest not in _parsed:
        notes = _Notes(defaultdict(list), defaultdict(list), {})
        for path in sorted(path for path in manifest.removed if path.startswith(_PREFIX)):
            output, *fact = (unquote(part, errors="surrogateescape") for part in path.removeprefix(_PREFIX).split("/"))
            task = manifest.entries[output].task if output in manifest.entries else NO_TASK
            match fact:
                case ["unit", unit]:
                    notes.units[task].append(unit)
                case ["family", unit, family]:
                    notes.families[unit] = family
                case ["origin", unit, member]:
                    notes.origins[task].append((unit, member))
        _parsed[manifest] = notes
    return _parsed[manifest]


class Lineage:
    """Reads the units and origins of the outputs of some tasks."""

    def __init__(self, outputs: FileView) -> None:
        self._outputs = outputs
        self._layers = [(task, manifest) for task, manifest in outputs.layers if manifest.removed]

    def get_unit(self, entry: Entry) -> str:
        """Return the unit of an entry of the outputs, or an empty string if it has none."""
        units = (unit for notes, task in self._iter_notes(entry) for unit in notes.units.get(task, ()))
        if unit := next((unit for unit in units if is_selected(entry.path, unit)), ""):
            return unit
        for layer_task, manifest in self._layers:
            for name in (entry.path, *iter_parents(entry.path)):
                if _is_unit_directory(name, manifest) and entry.task in (layer_task, manifest.entries[name].task):
                    return name
        return ""

    def list_origins(self, entry: Entry) -> list[Origin]:
        """Return the origins of an entry of the outputs."""
        return [origin for notes, task in self._iter_notes(entry) for origin in notes.origins.get(task, ())]

    def list_units(self) -> set[str]:
        """Return all units, including the empty ones."""
        found = set[str]()
        for _, manifest in self._layers:
            found.update(unit for units in _parse_notes(manifest).units.values() for unit in units)
            found.update(name for name in manifest.removed if _is_unit_directory(name, manifest))
        return found

    def find_origins(self, declared: Collection[str], inputs: Sequence[Entry]) -> list[Origin]:
        """Return the origins of what a job makes from its `declared` inputs. Those that it gathers do not count."""
        by_family = defaultdict[str, set[Origin]](set)
        names = {*declared}
        for entry in inputs if self._layers else ():
            if entry.task != NO_TASK and entry.path in names:
                unit = self.get_unit(entry)
                is_whole = not unit or (entry.kind == "directory" and unit == entry.path)
                for origin in (*self.list_origins(entry), *([] if is_whole else [(unit, entry.path)])):
                    by_family[self._get_family(origin[0])].add(origin)
        return sorted(origins.pop() for origins in by_family.values() if len(origins) == 1)

    def _get_family(self, unit: str) -> str:
        found = (_parse_notes(manifest).families.get(unit) for _, manifest in reversed(self._layers))
        return next(filter(None, found), unit)

    def _iter_notes(self, entry: Entry) -> Iterator[tuple[_Notes, int]]:
        for task, manifest in self._layers:
            if task in (NO_TASK, entry.task):
                yield _parse_notes(manifest), entry.task if task == NO_TASK else NO_TASK
            elif entry.path in manifest.entries and manifest.entries[entry.path].task == entry.task:
                yield _parse_notes(manifest), entry.task


def _is_unit_directory(name: str, manifest: Manifest) -> bool:
    return name in manifest.removed and name in manifest.entries and manifest.entries[name].kind == "directory"
