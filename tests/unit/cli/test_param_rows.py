"""Tests for reading parameter rows from CSV and JSON Lines files, using the workflow's parameter types."""

from __future__ import annotations

from itertools import islice
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from warrener.core.errors import InvalidRequestError, InvalidWorkflowError
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener_services.cli.sweep import MAX_LINE_CHARS, SweepFileEntry, read_param_rows

PARAMS = WorkflowDefinition.parse(
    {
        "workflow": "plots",
        "params": {
            "day": {"type": "string"}, "n": 1, "rate": 0.5, "deep": False, "sizes": [1], "any": None,
            "table": {"type": "url", "required": False},
        },
        "tasks": {"plot": {"argv": ["plot"]}},
    }
).params  # fmt: skip


def rows(file: Path, text: str | bytes) -> list[SweepFileEntry]:
    file.write_bytes(text if isinstance(text, bytes) else text.encode())
    return list(read_param_rows(file, PARAMS))


def test_csv_cells_are_parsed_by_parameter_type(tmp_path: Path) -> None:
    table = (
        '\ufeffday, n ,rate,deep,sizes,any,table\r\n007,7,2,true,"[1, 2]",x,http://h\n\n"a\nb",,,,,,\n'
        "c, 8 ,1e3,no,3,4,\n"
    )
    assert rows(tmp_path / "rows.csv", table) == [
        SweepFileEntry(
            2, {"day": "007", "n": 7, "rate": 2, "deep": True, "sizes": [1, 2], "any": "x", "table": "http://h"}
        ),
        SweepFileEntry(4, {"day": "a\nb"}),
        SweepFileEntry(6, {"day": "c", "n": 8, "rate": 1000.0, "deep": "no", "sizes": 3, "any": 4}),
    ]


def test_concatenated_files_with_byte_order_marks_are_read(tmp_path: Path) -> None:
    found = rows(tmp_path / "rows.jsonl", '\ufeff{"n": 1}\n\ufeff\n\ufeff{"n": 2}\n')
    assert found == [SweepFileEntry(1, {"n": 1}), SweepFileEntry(3, {"n": 2})]


def test_json_lines_keep_their_types_and_report_invalid_rows(tmp_path: Path) -> None:
    found = rows(tmp_path / "rows.jsonl", '{"n": 7}\n\n[1]\n{"n": \n{"day": "x"}')
    assert [(row.line, row.params, len(row.problems)) for row in found] == [
        (1, {"n": 7}, 0), (3, {}, 1), (4, {}, 1), (5, {"day": "x"}, 0),
    ]  # fmt: skip


@pytest.mark.parametrize(
    ("text", "description"),
    [
        ("dya,n\nx,1\n", "rows.csv:1: the header must list .* has no 'dya'; did you mean 'day'"),
        ("day,day\nx,1\n", "rows.csv:1: the column day appears twice"),
        ('day,n\nx,1\n"y,2\nz,3\n', "rows.csv:3: this row is not valid CSV"),
        ("day\n" + "x" * (MAX_LINE_CHARS + 1), "rows.csv:2: the line is longer"),
    ],
)  # fmt: skip
def test_invalid_csv_error_includes_line_number(tmp_path: Path, text: str, description: str) -> None:
    with pytest.raises(InvalidWorkflowError, match=description):
        rows(tmp_path / "rows.csv", text)


def test_row_with_wrong_cell_count_is_reported(tmp_path: Path) -> None:
    (row,) = rows(tmp_path / "rows.csv", "day,n\nx\n")
    assert row.problems == ["the row has 1 cells, but the header has 2"]


def test_unsupported_or_unreadable_file_is_rejected(tmp_path: Path) -> None:
    for name, content, description in (
        ("rows.xlsx", b"", "must end in .csv"), ("rows.csv", b"day\n\xff\xfe\n", "not valid UTF-8"),
    ):  # fmt: skip
        with pytest.raises(InvalidRequestError, match=description):
            rows(tmp_path / name, content)
    with pytest.raises(InvalidRequestError, match="cannot be read: No such file"):
        list(read_param_rows(tmp_path / "none.csv", PARAMS))


def test_large_file_is_read_lazily(tmp_path: Path) -> None:
    endless = tmp_path / "endless.jsonl"
    endless.write_text('{"n": 1}\n' * 200_000)
    assert len(list(islice(read_param_rows(endless, PARAMS), 3))) == 3


@given(st.text(alphabet='ab1,"\n\r [{:}]*&!', max_size=60))
def test_any_text_yields_rows_or_validation_error(tmp_path_factory: pytest.TempPathFactory, text: str) -> None:
    for name in ("rows.csv", "rows.jsonl"):
        try:
            rows(tmp_path_factory.getbasetemp() / name, f"day,any\n{text}" if name == "rows.csv" else text)
        except InvalidWorkflowError as error:
            assert error.problems  # noqa: PT017 - most inputs are valid
