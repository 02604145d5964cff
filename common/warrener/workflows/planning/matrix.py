"""Turns a `matrix` into a table with a row for each combination, and joins it with the sheets of its `for_each`.

The values of a matrix keep their types, while the cells of a sheet are text. A cell therefore equals a number if it has
the same value, as `0.10` and 0.1 do, and the joined row has the number. Two texts are equal only if they are the same.
"""

from __future__ import annotations

import json
import math
from collections.abc import Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from decimal import Decimal
from itertools import product
from typing import NamedTuple

from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import format_name, suggest_name
from warrener.workflows.planning.tables import ItemTable, TableRow, format_values
from warrener.workflows.templates.filters import TemplateError, check_cpu_limit
from warrener.workflows.templates.number_formats import DECIMAL_COMMA_PATTERN, NUMBER_PATTERN

Cells = Mapping[str, Json]


class Matrix(NamedTuple):
    """A matrix whose expressions have been evaluated. `max_combinations` applies before any are excluded."""

    axes: Mapping[str, Sequence[Json]]
    include: Sequence[Cells]
    exclude: Sequence[Cells]
    max_combinations: int

    def check_count(self, count: int) -> None:
        """Raise `TemplateError` if this many combinations are too many to examine."""
        if count > self.max_combinations:
            raise TemplateError(f"{count:,} combinations exceed max_items; raise max_items if this is intended")

    def to_table(self, sheet: ItemTable | None = None) -> ItemTable:
        """Return the combinations that are not excluded, for each row of a sheet, and then the rows of `include`.

        A name that is also a column of the sheet joins the two. A row of either that has no partner is an error.
        """
        # Without a sheet, an included row may have further fields. With one, they would pass for a misspelled column.
        entries = {"exclude": self.exclude, "include": self.include if sheet else ()}
        sheet = sheet or ItemTable("", "", (), iter([TableRow({}, "")]))
        columns = sorted(dict.fromkeys((*sheet.columns, *self.axes)), key=sheet.labels.__contains__)
        for field, rows in entries.items():
            for name in (name for row in rows for name in row if name not in columns):
                hint = suggest_name(name, columns) or f"; it can name {', '.join(map(format_name, columns[:30]))}"
                raise TemplateError(f"{field} has the unknown name '{format_name(name)}'{hint}")
        spellings = {column.lower(): column for column in sheet.columns}
        for name in (name for name in self.axes if name.lower() in spellings and name not in sheet.columns):
            other = f"the column '{format_name(spellings[name.lower()])}' of {sheet.name}"
            raise TemplateError(f"'{format_name(name)}' in the matrix differs from {other} only in case; rename one")
        return sheet._replace(columns=columns, rows=_MatrixJoin(self, sheet).iter_rows())


class _MatrixJoin:
    def __init__(self, matrix: Matrix, sheet: ItemTable) -> None:
        self._matrix = matrix
        self._sheet = sheet
        self._excluded = _EntryIndex(matrix.exclude)
        self._common = [name for name in matrix.axes if name in sheet.columns]
        self._values = {name: _EntryIndex({name: value} for value in matrix.axes[name]) for name in self._common}
        self._joined: set[tuple[int, ...]] = set()
        """The positions in the common lists that have found a row of the sheet."""
        self._count = 0

    def iter_rows(self) -> Iterator[TableRow]:
        include = self._matrix.include
        shared = [{name: value for name, value in entry.items() if name in self._sheet.columns} for entry in include]
        included = _EntryIndex(shared)
        partners: list[list[TableRow]] = [[] for _ in include]
        for row in self._sheet.rows:
            entries = included.find(row.cells)
            self._add_count(len(entries))
            for n in entries:
                partners[n].append(self._convert_cells(row))
            yield from self._combine(row, included={name for n in entries for name in shared[n]})
        self._check_unjoined()
        for entry, cells, rows in zip(include, shared, partners, strict=True):
            if cells and not rows:
                raise self._build_missing_row_error(cells)
            yield from (TableRow({**row.cells, **entry}, row.origin) for row in rows)

    def _add_count(self, count: int) -> None:
        self._count += count
        self._matrix.check_count(self._count)

    def _convert_cells(self, row: TableRow) -> TableRow:
        """Return a row of the sheet with the matrix's value for each cell that equals one."""
        found = {name: self._matrix.axes[name][n] for name in self._common for n in self._values[name].find(row.cells)}
        return TableRow({**row.cells, **found}, row.origin)

    def _combine(self, row: TableRow, included: Collection[str]) -> Iterator[TableRow]:
        """Yield the combinations for a row of the sheet. `included` has the columns by which `include` names it."""
        axes = dict(self._matrix.axes)
        positions = [self._values[name].find(row.cells) for name in self._common]
        self._joined.update(product(*positions))
        for name, found in zip(self._common, positions, strict=True):
            axes[name] = [axes[name][n] for n in found]
            if not (found or name in included or self._excluded.find(row.cells)):
                values = format_values([(name, row.cells[name])])
                has_comma = DECIMAL_COMMA_PATTERN.fullmatch(row.cells[name])
                advice = "write it with a decimal point" if has_comma else "add it to the matrix, or to its exclude"
                raise TemplateError(f"{row.origin}: the matrix has no {values}; {advice}")
        self._add_count(math.prod(map(len, axes.values())) or 1)
        for combination in product(*axes.values()):
            check_cpu_limit()
            cells = {**row.cells, **dict(zip(axes, combination, strict=True))}
            if not self._excluded.find(cells):
                yield TableRow(cells, row.origin)

    def _check_unjoined(self) -> None:
        lists = [self._matrix.axes[name] for name in self._common]
        for positions in product(*(range(len(values)) for values in lists)) if lists else ():
            cells = {name: values[n] for name, values, n in zip(self._common, lists, positions, strict=True)}
            if positions not in self._joined and not self._excluded.find(cells):
                raise self._build_missing_row_error(cells)

    def _build_missing_row_error(self, cells: Cells) -> TemplateError:
        values = format_values(cells.items())
        return TemplateError(f"no row of {self._sheet.name} has {values}; add one, or remove that from the matrix")


class _EntryIndex:
    """Finds the entries of which a row has all values, without trying each of them."""

    def __init__(self, entries: Iterable[Cells]) -> None:
        self._entries = [*entries]
        self._by_names: dict[tuple[str, ...], dict[Hashable, list[int]]] = {}
        for n, entry in enumerate(self._entries):
            names = tuple(sorted(entry))
            self._by_names.setdefault(names, {}).setdefault(_get_key(entry, names), []).append(n)

    def find(self, cells: Cells) -> list[int]:
        """Return the positions of those entries."""
        found = []
        for names, by_key in self._by_names.items():
            if all(name in cells for name in names):
                candidates = by_key.get(_get_key(cells, names), ())
                found += [n for n in candidates if not _has_other_text(self._entries[n], cells)]
        return found


def _get_key(cells: Cells, names: Sequence[str]) -> Hashable:
    """Return a key that is the same for all spellings of a number, or of true and false."""
    texts = (value if isinstance(value, str) else json.dumps(value, sort_keys=True) for value in map(cells.get, names))
    return tuple(Decimal(text) if NUMBER_PATTERN.fullmatch(text) else text.lower() for text in texts)


def _has_other_text(entry: Cells, cells: Cells) -> bool:
    """Return whether two rows with the same key differ in a value of which neither needs to be converted."""
    return any(
        isinstance(value, str) == isinstance(cells[name], str) and value != cells[name] for name, value in entry.items()
    )
