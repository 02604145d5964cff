"""Builds the table whose rows are the items of a map, from its sheets and its matrix."""

from __future__ import annotations

import posixpath
import re
import unicodedata
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import reduce

from warrener.files.manifest import LAUNCH_FILES_DIR
from warrener.formats.json_utils import Json
from warrener.workflows.planning.item_paths import ItemPath
from warrener.workflows.planning.map_items import MAX_ITEMS_CHARS, resolve_matrix
from warrener.workflows.planning.tables import ItemTable, TableRow, join_tables, read_item_table
from warrener.workflows.templates.filters import TemplateError, TemplateOutputBudget


@dataclass(frozen=True, slots=True)
class ItemTableReader:
    """Reads the table of a map. The map's unresolved `spec`, its paths and its `keys` say which columns it needs."""

    spec: Mapping[str, Json]
    inputs: Sequence[ItemPath]
    outputs: Sequence[ItemPath]
    keys: Sequence[str]
    on_note: Callable[[str], object]

    def read(
        self, files: Sequence[tuple[str, str]], context: Mapping[str, Json], *, is_partial: bool
    ) -> ItemTable | None:
        """Return the joined sheets and matrix, or None if they are not known yet. `files` has names and texts."""
        fields = self.spec["for_each"]
        if "table" in fields and not files:
            return None
        if "matrix" not in fields:
            return self._read_sheets(files, ())
        try:
            matrix = resolve_matrix(fields, context, TemplateOutputBudget(MAX_ITEMS_CHARS))
        except TemplateError:
            if is_partial:
                return None
            raise
        names = [name for entry in (matrix.axes, *matrix.include, *matrix.exclude) for name in entry]
        return matrix.to_table(self._read_sheets(files, names) if files else None)

    def _read_sheets(self, files: Sequence[tuple[str, str]], matrix_names: Iterable[str]) -> ItemTable:
        fields = self.spec["for_each"]
        templates = {field: value for field, value in self.spec.items() if field != "known"}
        needed = {*self.keys, *fields.get("uses", ()), *list_attributes(fields["as"], templates), *matrix_names}
        needed.discard(fields["as"])
        table = reduce(join_tables, (read_item_table(*file, needed, self.on_note) for file in files))
        # A column that names only the outputs is a label, even if an upload has the same name.
        labels = {name for path in self.outputs for name in path.names}
        labels.difference_update(name for path in self.inputs for name in path.names)
        attachments = _Attachments(fields.get("attachments", ()))

        def resolve(row: TableRow) -> TableRow:
            cells = {
                column: cell if column in labels else attachments.resolve(cell, row.origin)
                for column, cell in row.cells.items()
            }
            return TableRow(cells, row.origin)

        return table._replace(rows=map(resolve, table.rows))


def list_attributes(variable: str, value: Json) -> set[str]:
    """Return the names that a spec looks up in a variable, as in `item.run` and `item['read length']`."""
    if isinstance(value, str):
        pattern = rf"""(?<![\w.]){variable}(?:\.(\w++)(?!\()|\[['"]([^'"]++)['"]\])"""
        return {attribute or key for attribute, key in re.findall(pattern, value)}
    parts = value.values() if isinstance(value, Mapping) else value if isinstance(value, list | tuple) else ()
    return {name for part in parts for name in list_attributes(variable, part)}


_RENAMED_PATTERN = re.compile(r"^\W|[^\w .+()-]")
"""The characters that the name of an upload cannot have, and that the form replaces."""


class _Attachments:
    """The files that an application's user has uploaded beside a table, by their names."""

    def __init__(self, names: Iterable[str]) -> None:
        self._names = frozenset(names)
        self._paths: dict[str, str] = {}
        """For each name, the path on the user's machine by which the table has first referred to it."""

    def resolve(self, cell: str, origin: str) -> str:
        """Return the path of the upload with whose name a cell ends, or else the cell. The user may run Windows.

        Raises:
            TemplateError: If another path has already stood for that upload.
        """
        if not self._names:
            return cell
        path = posixpath.normpath(unicodedata.normalize("NFC", cell.replace("\\", "/")))
        name = posixpath.basename(path)
        if name not in self._names:
            name = _RENAMED_PATTERN.sub("_", name)
        if name not in self._names:
            return cell
        first = self._paths.setdefault(name, path)
        if first != path:
            raise TemplateError(
                f"{origin}: {path} and {first} have the same name, and only one file can be uploaded under it; "
                "give each file its own name"
            )
        return f"{LAUNCH_FILES_DIR}/{name}"
