"""Tests for reading tables from Excel workbooks."""

from __future__ import annotations

import zipfile
from datetime import date, datetime, time, timedelta
from io import BytesIO
from typing import Any

import pytest
from openpyxl import Workbook

from warrener.workflows.tables.reader import decode_table, parse_table
from warrener.workflows.tables.records import TableError
from warrener.workflows.tables.workbooks import convert_workbook


def build(**sheets: list[list[Any]]) -> Workbook:
    workbook = Workbook()
    workbook.remove(workbook.worksheets[0])
    for title, rows in sheets.items():
        sheet = workbook.create_sheet(title)
        for row in rows:
            sheet.append(row)
    return workbook


def save(workbook: Workbook, old: bytes = b"", new: bytes = b"") -> bytes:
    """Return the file, with a replacement in its XML."""
    workbook.save(plain := BytesIO())
    with zipfile.ZipFile(plain) as source, zipfile.ZipFile(edited := BytesIO(), "w") as target:
        for name in source.namelist():
            target.writestr(name, source.read(name).replace(old, new))
    return edited.getvalue()


def read(data: bytes) -> tuple[list[tuple[int, list[str]]], str]:
    table = parse_table("s.xlsx", decode_table("s.xlsx", data), ["sample"])
    return [*table.iter_rows()], table.describe_skipped()


def test_cells_become_the_text_of_a_clean_sheet() -> None:
    cells = {
        "007": 7, "A": " A ", "3": 3.0, "0.3": 0.1 + 0.2, "1.10": "1.10", "TRUE": True, "2026-03-01": date(2026, 3, 1),
        "2026-03-01T08:30:00": datetime(2026, 3, 1, 8, 30), "08:30:00": time(8, 30), "26:00:00": timedelta(hours=26),  # noqa: DTZ001
    }  # fmt: skip
    workbook = build(s=[["Liver study"], [], ["Sample", "value"], *(["a", value] for value in cells.values())])
    workbook["s"]["B4"].number_format = "000"
    assert read(save(workbook)) == ([(n, ["a", text]) for n, text in enumerate(cells, 4)], "skipped line 1")


def test_worksheet_is_chosen_by_its_columns() -> None:
    workbook = build(notes=[["read me"], ["#REF!"]], old=[["sample"], ["X"]], samples=[["sample"], ["A"]], empty=[])
    workbook["old"].sheet_state = "hidden"
    assert read(save(workbook)) == ([(2, ["A"])], "skipped all worksheets but 'samples'")


def test_formula_gives_its_stored_result() -> None:
    data = save(build(s=[["sample"], ["A"], ["=1+1"]]), b"</f><v />", b"</f><v>2</v>")
    assert read(data) == ([(2, ["A"]), (3, ["2"])], "")


@pytest.mark.parametrize(("sheets", "message"), [
    ({"a": [["sample"], ["A"]], "b": [["sample"], ["B"]]}, "s.xlsx: the table could be in the worksheets 'a' and 'b'"),
    ({"a": [["sample"], ["=1+1"]]}, "s.xlsx:2: the formula in A2 has no stored result"),
    ({"a": [["sample", "n"], ["A", "#DIV/0!"]]}, "s.xlsx:2: the cell B2 has the error #DIV/0!"),
    ({"a": [["sample", "n"], ["A", 1], ["Sent in May"]]}, "s.xlsx:3: .* may be a note or a row"),
])  # fmt: skip
def test_doubtful_workbook_is_refused(sheets: dict[str, Any], message: str) -> None:
    with pytest.raises(TableError, match=message):
        read(save(build(**sheets)))


def test_damaged_workbook_is_refused() -> None:
    entity = b'<!DOCTYPE w [<!ENTITY a "b">]><worksheet'
    for data in (b"sample\nA\n", save(build(s=[["sample"]]), b"</row>"), save(build(s=[["a"]]), b"<worksheet", entity)):
        with pytest.raises(TableError, match="it is not an Excel workbook, is damaged"):
            read(data)


def test_unpacked_size_is_bounded() -> None:
    with pytest.raises(TableError, match="more than 1,000 bytes when it is unpacked"):
        convert_workbook("s.xlsx", save(build(s=[["sample"]])), max_bytes=1_000)
