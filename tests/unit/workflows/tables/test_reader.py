"""Tests for reading tables as people save them."""

from __future__ import annotations

import csv
from contextlib import suppress
from io import StringIO

import pytest
from hypothesis import given
from hypothesis import strategies as st

from warrener.workflows.tables.reader import decode_table, parse_table
from warrener.workflows.tables.records import TableError

NEEDED = ("sample", "group")
CLEAN = [{"sample": "A", "group": "x"}, {"sample": "B", "group": "y"}]


def read(text: str, name: str = "s.csv", needed: tuple[str, ...] = NEEDED) -> tuple[list[dict[str, str]], str]:
    table = parse_table(name, text, needed)
    rows = [{key: cell for key, cell in zip(table.columns, row.cells, strict=True) if key} for row in table.iter_rows()]
    return rows, table.describe_skipped()


@pytest.mark.parametrize(("text", "skipped"), [
    ("sample;group\r\nA;x\r\nB;y", ""),
    ("sample\tgroup\rA\tx\rB\ty\r", ""),
    ("sample|group\nA|x\nB|y\n", ""),
    (' sample , group\nA\xa0, "x" \n B,y\t\n', ""),
    ("Sample,GROUP\nA,x\nB,y\n", ""),
    ("\n,\nsample,group\nA,x\n , \n\nB,y\n,,,\n", ""),
    ("sample,group\nA,x,\nB,y,,\n", ""),
    ("sample\tgroup\nA\tx\t\nB\ty\t\n", ""),
    (",sample,group\n,A,x\n,B,y\n", ""),
    ("#sample\tgroup\n#q2:types\tcategorical\nA\tx\nB\ty\n", "skipped line 2"),
    ("sample,group\nA,x\nsample,group\nB,y\n", "skipped line 3"),
    ("sep=;\nsample;group\nA;x\nB;y\n", "skipped line 1"),
    ('# a,"b\nsample,group\nA,x\n# later,\n#one, two, three\nB,y\n', "skipped lines 1 and 4-5"),
    ("# sample,group\nsample,group\nA,x\nB,y\n", "skipped line 1"),
    ('"Liver" study\nsample,group\nA,x\nB,y\n', "skipped line 1"),
    ("Sample,\nsample,group\nA,x\nB,y\n", "skipped line 1"),
    ("Project,Liver\nDate,2026\nsample,group\nA,x\nB,y\n", "skipped lines 1-2"),
    ("[Header],\nDate,2026\n[Reads],\n151,\n[Data],\nsample,group\nA,x\nB,y\n", "skipped lines 1-5"),
    ("[Header]\nv,2\n[BCLConvert_Data]\nsample,group\nA,x\nB,y\n\n[Cloud_Data]\nsample,group\nC,z\n",
     "skipped lines 1-3 and 8-10"),
    ("sample,group,\nA,x,late\nB,y,\n", "skipped the unnamed column 3"),
])  # fmt: skip
def test_sheet_gives_the_rows_of_a_clean_one(text: str, skipped: str) -> None:
    assert read(text) == (CLEAN, skipped)


@pytest.mark.parametrize("above", ["# note\n", "Liver study\n", "Liver study,\n", "sep=,\n", "[Header]\nv,2\n[Data]\n"])
def test_header_is_found_without_needed_columns(above: str) -> None:
    assert read(f"{above}sample,group\nA,x\nB,y\n", needed=())[0] == CLEAN


@pytest.mark.parametrize(("name", "text", "rows"), [
    ("s.tsv", "sample\tgroup\nA\n", [{"sample": "A", "group": ""}]),
    ("s.csv", "sample,dose (mg;ml)\nA,1\n", [{"sample": "A", "dose (mg;ml)": "1"}]),
    ("s.csv", "sample;dose, mg\nA;1,5\n", [{"sample": "A", "dose, mg": "1,5"}]),
    ("s.tsv", "full name\nDoe, J\n", [{"full name": "Doe, J"}]),
    ("s.tsv", '"sample"\t"n"\n"r1"\t"A"\t1\n', [{"row_name": "r1", "sample": "A", "n": "1"}]),
    ("s.tsv", '"sample"\t"n"\n"1"\t"5\\" x"\t\n"2"\t"B"\t2\n', [
        {"row_name": "1", "sample": '5" x', "n": ""}, {"row_name": "2", "sample": "B", "n": "2"}]),
    ("s.csv", ",group\nA,x\n", [{"row_name": "A", "group": "x"}]),
    ("s.csv", 'sample,group\n"#1"," x"\n', [{"sample": "#1", "group": " x"}]),
    ("s.tsv", 'sample\tgroup\nA\t"5\nB\t6 "in"\n',
     [{"sample": "A", "group": '"5'}, {"sample": "B", "group": '6 "in"'}]),
    ("s.csv", "Sample,sample\nA,B\n", [{"Sample": "A", "sample": "B"}]),
    ("s.tsv", "#SampleID\tsite\nA\tgut\n", [{"#SampleID": "A", "site": "gut"}]),
    ("s.tsv", "#SampleID\nA\n", [{"#SampleID": "A"}]),
    ("s.tsv", "\tmean\ng\thigh\n", [{"row_name": "g", "mean": "high"}]),
    ("s.csv", "#id,group\nA,group\n", [{"#id": "A", "group": "group"}]),
    ("s.tsv", 'x y,a\n1,"q;"\n', [{"x y": "1", "a": "q;"}]),
    ("s.csv", "#id,group\n[x],\nA,y\n", [{"#id": "[x]", "group": ""}, {"#id": "A", "group": "y"}]),
    ("s.csv", "id,type\nA,sample\nB,blank\n", [{"id": "A", "type": "sample"}, {"id": "B", "type": "blank"}]),
])  # fmt: skip
def test_cells_are_in_their_columns(name: str, text: str, rows: list[dict[str, str]]) -> None:
    assert read(text, name)[0] == rows


@pytest.mark.parametrize(("text", "message"), [
    ("# only a comment\n", "s.csv:1: the table is empty"),
    ("sample,group\nA,x\n#B,y\n", 's.csv:3: the row starts with #, so it may be data or a comment.* "#B"'),
    ("sample,dose\nA,1,5\n", "s.csv:2: the header has 2 cells, but this row has 3; .* decimal comma"),
    ("sample,dose,note\nA,1,5,\n", "s.csv:2: .* decimal comma"),
    ("sample\tgroup\nA\tx\ty\nB\tx\n", "s.csv:2: the header has 2 cells, but this row has 3"),
    ("sample\tgroup\nA\tx\nB y\n", "s.csv:3: the line has only the cell 'B y'"),
    ("sample,group\nA,x\n\nTotal: 1\n", "s.csv:4: .* may be a note or a row"),
    ("sample,group\nA,x\n-----\n", "s.csv:3: .* may be a note or a row"),
    ("Sample,SAMPLE\nA,B\n", "s.csv:1: the columns 'Sample' and 'SAMPLE' could both be sample"),
    ("Title\nsample,sample\n", "s.csv:2: two columns have the name 'sample'"),
    ('sample,group\nA,"x\ny"\nB,"z\n', "s.csv:4: the row cannot be parsed"),
    ('sample\tgroup\nA\t"x\nB\ty"\n', "s.csv:2: a quote makes one cell of the following rows"),
    ("[A_Data]\nsample\nA\n[B_Data]\nsample\nB\n",
     r"s.csv:2: the table could be in the section \[A_Data\] or \[B_Data\]"),
])  # fmt: skip
def test_error_names_the_line_and_the_cause(text: str, message: str) -> None:
    with pytest.raises(TableError, match=message):
        read(text)


def test_empty_rows_count_as_lines() -> None:
    table = parse_table("s.csv", "a,b\r\n,\r\n\r\n , \r\n,1\r\n")
    assert [*table.iter_rows()] == [(5, ["", "1"])]


def test_comments_are_bounded() -> None:
    with pytest.raises(TableError, match="more than 100,000 lines start with #"):
        read("sample" + "\n#" * 100_001)


def test_workbook_with_another_ending_is_recognized() -> None:
    with pytest.raises(TableError, match=r"s.xls: it is not text; save a workbook as \.xlsx"):
        decode_table("s.xls", b"\xd0\xcf\x11\xe0\0")


CELLS = st.sampled_from(["007", "NA", "1e3", "1,5", "sample", "[x]", ""]) | st.text(',;|"\r\n #ü1')


@given(
    st.lists(st.tuples(CELLS.filter(lambda cell: not cell.lstrip().startswith("#")), CELLS, CELLS), max_size=5),
    st.sampled_from(",;\t"),
    st.sampled_from([csv.QUOTE_MINIMAL, csv.QUOTE_ALL]),
    st.sampled_from(["s.csv", "s.tsv"]),
    st.sampled_from([(), ("a",), ("a", "c", "sample")]),
)
def test_sheet_in_rfc_4180_keeps_its_rows_apart_from_spaces(
    rows: list[tuple[str, ...]], separator: str, quoting: int, name: str, needed: tuple[str, ...]
) -> None:
    csv.writer(text := StringIO(), delimiter=separator, quoting=quoting).writerows(["abc", *rows])  # type: ignore[arg-type]
    _, *records = csv.reader(StringIO(text.getvalue(), newline=""), delimiter=separator, strict=True)
    expected = [[*map(str.strip, cells)] for cells in records if any(map(str.strip, cells))]
    table = parse_table(name, text.getvalue(), needed)
    assert table.columns == ["a", "b", "c"]
    assert [[*map(str.strip, row.cells)] for row in table.iter_rows()] == expected


@given(st.lists(st.sampled_from([*',;\t"\r\n #a1\ufeff', "sample", "[Data]", "sep="])), st.booleans())
def test_any_text_gives_full_rows_or_our_error(parts: list[str], is_preview: bool) -> None:
    with suppress(TableError):
        table = parse_table("s.csv", "".join(parts), NEEDED, is_preview=is_preview)
        assert {len(row.cells) for row in table.iter_rows()} <= {len(table.columns)}


@pytest.mark.parametrize("rows", ["A\t1\tredo\nB\t2\t\n", "1\tA\t\n2\tB\t\n"])
def test_surplus_cell_that_may_be_at_either_end_is_refused(rows: str) -> None:
    with pytest.raises(TableError, match=r"s\.tsv:1: each row has one cell more than the header"):
        parse_table("s.tsv", f"sample\tdose\n{rows}", ["sample", "dose"])
