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


def read_merged(rows: list[list[Any]], *ranges: str, needed: tuple[str, ...] = ("sample", "group")) -> list[str]:
    workbook = build(notes=[["read me"]], s=rows)
    merges = "".join(f'<mergeCell ref="{one}"/>' for one in ranges)
    data = save(workbook, b"</sheetData>", f"</sheetData><mergeCells>{merges}</mergeCells>".encode())
    return [",".join(row.cells) for row in parse_table("s.xlsx", decode_table("s.xlsx", data), needed).iter_rows()]


def test_merged_cell_gives_its_value_to_all_of_its_rows() -> None:
    rows: list[list[Any]] = [["Liver study"], ["sample", "group"], ["A", "tumour"], ["B 2"], ["# from May"], [], ["C"]]
    rows += [["D", 2], [None, 3], ["E"]]
    expected = ["A,tumour", "B 2,tumour", "C,tumour", "D,2", "D,3", "E,"]
    assert read_merged(rows, "A1:B1", "B3:B7", "A5:A5", "A8:A9") == expected


def test_merged_cells_add_no_rows() -> None:
    rows: list[list[Any]] = [["sample", "group"], [], ["A", "x"], [], ["B", "y"]]
    assert read_merged(rows, "A1:A2", "B1:B2", "A3:A4", "B3:B4", "B5:XFD1048576") == ["A,x", "B,y"]


def test_merged_cell_may_reach_into_a_column_that_is_not_needed() -> None:
    assert read_merged([["sample", "group", "note"], ["A", "x"], ["B"]], "B2:C3") == ["A,x,", "B,x,"]


@pytest.mark.parametrize(
    ("row", "merged", "needed"), [(["A", "x"], "B2:C2", ("sample", "group")), (["Controls"], "A2:C2", ("sample",))]
)
def test_value_across_columns_is_refused(row: list[str], merged: str, needed: tuple[str, ...]) -> None:
    with pytest.raises(TableError, match=r"s\.xlsx:2: the merged cell '\w+' reaches into the column"):
        read_merged([["sample", "batch", "group"], row], merged, needed=needed)
