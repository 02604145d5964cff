"""Chooses the values by which the rows of a table or a matrix, and the items of a gather, are named."""

from __future__ import annotations

from collections.abc import Generator, Iterable, Mapping, Sequence
from dataclasses import dataclass

from warrener.formats.json_utils import Json
from warrener.workflows.planning.item_names import choose_names, is_valid_name
from warrener.workflows.planning.item_paths import ItemPath
from warrener.workflows.planning.map_items import MapItem


@dataclass(frozen=True, slots=True)
class RowNamer:
    """Names the items of a task that has these `for_each` fields, outputs and keys. See `RunRow.has_old_names`."""

    fields: Mapping[str, Json]
    outputs: Sequence[ItemPath]
    keys: Sequence[str]
    has_old_names: bool

    def name_items(self, items: Sequence[MapItem]) -> Generator[None, None, list[MapItem]]:
        """Name items by the first values that tell them apart, or else by their indexes. This yields after each."""
        for paths in self._list_choices(items[0]):
            described = yield from self._describe_items(items, paths)
            if not described:  # All of them are skipped.
                return []
            if names := choose_names([item.key for item in described], has_old_names=self.has_old_names):
                return [MapItem(name, *item[1:]) for name, item in zip(names, described, strict=True)]
        return [item._replace(key=str(n)) for n, item in enumerate(items)]

    def _list_choices(self, first: MapItem) -> list[Sequence[ItemPath]]:
        """Return the groups of templates whose values may name the items, the best one first."""
        if self.has_old_names and "matrix" in self.fields and "table" not in self.fields:
            return []
        types = str if self.has_old_names else (str, int, float)
        columns = [name for name, value in first.variables.items() if isinstance(value, types)]
        choices = [self.outputs, *map(_to_paths, (self.keys, columns[:1], columns[:2], columns[:3]))]
        matrix = [name for name in self.fields.get("matrix", ()) if name in first.variables]
        if matrix and "table" in self.fields:
            choices.insert(2, _to_paths(dict.fromkeys((*columns[:1], *matrix))))
        elif matrix:
            choices.insert(0, _to_paths(matrix))
        return [paths for paths in choices if any(path.names for path in paths)]

    def _describe_items(
        self, items: Sequence[MapItem], paths: Sequence[ItemPath]
    ) -> Generator[None, None, list[MapItem]]:
        """Return the items with their values for some templates as their keys.

        `when` may select one of several rows for each output, so a skipped row gives way to another with its outputs.
        """
        described: dict[int, MapItem] = {}
        positions: dict[str, int] = {}
        for n, item in enumerate(items):
            values = {label: value for path in paths for label, value in path.list_values(item.variables).items()}
            key = ",".join(map(str, values.values()))
            yield
            if paths is self.outputs:
                if item.is_skipped and (key in positions or not is_valid_name(key, has_old_names=self.has_old_names)):
                    continue
                if key in positions and items[positions[key]].is_skipped:
                    del described[positions[key]]
                positions[key] = n
            described[n] = MapItem(key, *item[1:])
        return [*described.values()]


def _to_paths(names: Iterable[str]) -> list[ItemPath]:
    return [ItemPath(f"{{{{ {name} }}}}", {}) for name in names]
