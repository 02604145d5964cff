"""Tests for reading parameter rows from CSV and JSON Lines files, using the workflow's parameter types."""

from __future__ import annotations

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from warrener.core.errors import InvalidRequestError, InvalidWorkflowError
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener_services.cli.sweep import SweepFileEntry, iter_param_rows, read_param_file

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
    return list(iter_param_rows(file, read_param_file(file), PARAMS))


def test_csv_cells_are_parsed_by_parameter_type(tmp_path: Path) -> None:
    table = (
        '\ufeffday, n ,rate,deep,sizes,any,table\r\n007,7,2,true,"[1, 2]",x,http://h\n\n"a\nb",,,,,,\n'
        "c, 8 ,1e3,FALSE,[3],4,\n"
    )
    assert rows(tmp_path / "rows.csv", table) == [
        SweepFileEntry(
            2, {"day": "007", "n": 7, "rate": 2, "deep": True, "sizes": [1, 2], "any": "x", "table": "http://h"}
        ),
        SweepFileEntry(4, {"day": "a\nb"}),
        SweepFileEntry(6, {"day": "c", "n": 8, "rate": 1000.0, "deep": False, "sizes": [3], "any": 4}),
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
        ("day,day\nx,1\n", "rows.csv:1: two columns have the name 'day'"),
        ('day,n\nx,1\n"y,2\nz,3\n', "rows.csv:3: the row cannot be parsed"),
        ("day,rate\nx,1,5\n", "rows.csv:2: .* decimal comma"),
        (",day\n0,x\n", "rows.csv:1: the first column has no name"),
    ],
)  # fmt: skip
def test_invalid_csv_error_includes_line_number(tmp_path: Path, text: str, description: str) -> None:
    with pytest.raises(InvalidWorkflowError, match=description):
        rows(tmp_path / "rows.csv", text)


def test_cell_without_a_column_name_is_reported(tmp_path: Path) -> None:
    (row,) = rows(tmp_path / "rows.csv", "day,\nx,1\n")
    assert row.problems == ["column 2 has no name; name it after a parameter, or remove it"]


def test_sheet_as_people_save_it_is_read_with_a_note() -> None:
    notes: list[str] = []
    found = [*iter_param_rows(Path("r.tsv"), "Pilot study\nDay\tN\n# first\nx \t 2\ny\n", PARAMS, notes.append)]
    assert found == [SweepFileEntry(4, {"day": "x", "n": 2}), SweepFileEntry(5, {"day": "y"})]
    assert notes == ["r.tsv: skipped lines 1 and 3"]


def test_unsupported_or_unreadable_file_is_rejected(tmp_path: Path) -> None:
    for name, content, description in (
        ("rows.ods", b"", "must end in .csv"), ("rows.csv", b"day\n\0\n", "it is binary"),
    ):  # fmt: skip
        with pytest.raises(InvalidRequestError, match=description):
            rows(tmp_path / name, content)
    with pytest.raises(InvalidRequestError, match="cannot be read: No such file"):
        read_param_file(tmp_path / "none.csv")


@given(st.text(alphabet='ab1,"\n\r [{:}]*&!', max_size=60))
def test_any_text_yields_rows_or_validation_error(tmp_path_factory: pytest.TempPathFactory, text: str) -> None:
    for name in ("rows.csv", "rows.jsonl"):
        try:
            rows(tmp_path_factory.getbasetemp() / name, f"day,any\n{text}" if name == "rows.csv" else text)
        except InvalidWorkflowError as error:
            assert error.problems  # noqa: PT017 - most inputs are valid
