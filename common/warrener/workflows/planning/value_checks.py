"""Finds the values of items that would silently give another result than they seem to."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from warrener.formats.json_utils import Json
from warrener.workflows.planning.item_paths import ItemPath
from warrener.workflows.planning.map_items import MapItem
from warrener.workflows.templates.number_formats import DECIMAL_COMMA_PATTERN, NUMBER_PATTERN


def find_decimal_commas(items: Sequence[MapItem], columns: Sequence[str]) -> Iterator[tuple[MapItem, str]]:
    """Yield an item and an error for each column of numbers with a comma, of which most programs read only a part."""
    for column in columns:
        rows = [item for item in items if item.origin and not item.is_skipped]
        cells = [(item, cell) for item in rows if isinstance(cell := item.variables.get(column), str) and cell]
        others = [(item, cell) for item, cell in cells if not NUMBER_PATTERN.fullmatch(cell)]
        if others and all(DECIMAL_COMMA_PATTERN.fullmatch(cell) for _, cell in others):
            item, cell = others[0]
            advice = (
                f"for a number, save it with a decimal point, or write {{{{ {column} | replace(',', '.') }}}}; "
                f"to pass it on as it is, write {{{{ {column} | string }}}}"
            )
            yield item, f"the cell {column}, {cell!r}, seems to have a decimal comma; {advice}"


def find_unmatched_outputs(
    items: Sequence[MapItem], readers: Sequence[Sequence[Json]], known: Mapping[str, Json]
) -> Iterator[tuple[MapItem, str]]:
    """Yield an item and an error for each of the `wildcard_readers` of a map that a slash in a value would miss."""
    for output, pattern, named in readers:
        path = ItemPath(output, known)
        depths = [name.count("/") for name in path.render({})]
        for item in (item for item in items if not item.is_skipped):
            names = path.render({**item.variables, **dict.fromkeys(named, "name")})
            if [name.count("/") for name in names] > depths:
                missed = path.render(item.variables)[0]
                advice = "write ** for any depth, or the path as it is in outputs, or remove the slash"
                yield item, f"{pattern[:200]} would leave out {missed[:200]}, because * matches no slash; {advice}"
                break
