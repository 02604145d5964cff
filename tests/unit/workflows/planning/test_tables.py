"""Tests for reading tables, and for the mistakes in them that are reported before a run."""

from __future__ import annotations

import csv
import json
import sqlite3
from contextlib import closing
from io import StringIO
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from warrener.core.errors import InvalidWorkflowError
from warrener.workflows.loader import load_workflow
from warrener.workflows.planning.tables import ItemTable, join_tables, read_item_table
from warrener.workflows.sources import KnownRun, find_missing_inputs

ALIGN = {"for_each": {"table": "s.csv"}, "inputs": "{{ fq }}", "outputs": "out/{{ sample }}_{{ lane }}.bam"}
MERGE = {"inputs": ALIGN["outputs"], "outputs": "bam/{{ sample }}"}
HEADER = "sample,lane,fq\n"


def to_table(rows: list[Any], delimiter: str = ",") -> ItemTable:
    csv.writer(text := StringIO(), delimiter=delimiter).writerows(rows)
    return read_item_table("t", text.getvalue(), (), print)


@given(
    *[st.lists(st.tuples(st.sampled_from("12"), st.sampled_from("12")), max_size=4)] * 2,
    st.sampled_from(["cd", "bc", "ba"]),
)
def test_join_equals_that_of_sqlite(left: list[Any], right: list[Any], columns: str) -> None:
    right = [*right, *((b, a) for a, b in left)]
    with closing(sqlite3.connect(":memory:")) as db:
        for name, names, rows in (("l", "ab", left), ("r", columns, right)):
            db.execute(f"create table {name} ({','.join(names)})").executemany(
                f"insert into {name} values (?, ?)", rows
            )
        expected = db.execute("select * from l natural join r order by l.rowid, r.rowid").fetchall()
    assert [
        (*row.cells.values(),) for row in join_tables(to_table(["ab", *left]), to_table([columns, *right])).rows
    ] == expected


def save(directory: Path, sheet: bytes, tasks: dict[str, Any]) -> Path:
    jobs = {name: {"shell": "true", **task} for name, task in ({"align": ALIGN} | tasks).items()}
    files = {"a.fq": b"", "b.fq": b"", "s.csv": sheet, "p.csv": b"sample\nA\nB\n"}
    for name, data in (files | {"w.yaml": json.dumps({"workflow": "w", "tasks": jobs}).encode()}).items():
        (directory / name).write_bytes(data)
    return directory / "w.yaml"


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_sheet_from_excel_names_its_items(tmp_path: Path, encoding: str) -> None:
    sheet = "sample,lane,fq,run,\r\n007,1,a.fq,x,\r\nNA,01,a.fq,y,\r\n,,,,\r\n".encode(encoding)
    run = KnownRun(load_workflow(save(tmp_path, sheet, {})), {})
    assert [(item.key, item.variables["item"]["run"], "run" in item.variables) for item in run.items[0]] == [
        ("007,1", "x", False),
        ("NA,01", "y", False),
    ]


@pytest.mark.parametrize(("rows", "tasks", "expected"), [
    ("A,1,a.fq\n\nA,1,b.fq", {}, "s.csv:4: duplicate key: s.csv:2 also has sample 'A' and lane '1'"),
    ("A_1,1,a.fq\nA,1_1,a.fq", {}, "s.csv:3: the items with sample 'A' and lane '1_1' and with sample 'A_1'"),
    ("A,1,a.fq\nB,1", {}, "s.csv:3: the cell fq is empty"),
    ('A,1,"a.fq\nB,1,b.fq', {}, "s.csv:2: the row cannot be parsed"),
    ("A,1,a.fq\nB,1,c.fq", {}, "s.csv:3: c.fq does not exist"),
    ("A,1,", {}, "s.csv:2: the cell fq is empty"),
    (",1,a.fq", {}, "s.csv:2: the cell sample, '', is empty"),
    ('"A ",1,a.fq', {}, "s.csv:2: the cell sample, 'A ', starts or ends with a space"),
    ("A,1,*.fq", {}, "s.csv:2: the cell fq, '*.fq', has *"),
    ("../../A,1,a.fq", {}, "s.csv:2: the output out/../../A_1.bam would be outside the run"),
    ("A,1,a.fq", {"m": MERGE | {"shell": "echo {{ smaple }}"}}, "s.csv:1: the task uses smaple, but has no such"),
    ("A,1,a.fq\nA,2,b.fq", {"m": MERGE | {"shell": "echo {{ fq }}"}}, "s.csv:3: the task uses one fq for all"),
    ("A,1,a.fq", {"m": MERGE | {"for_each": {"table": "p.csv"}}}, "p.csv:3: no item of align has sample 'B'"),
    ("A,1,a.fq", {"m": MERGE, "n": {"for_each": {"table": "p.csv"}, "inputs": "bam/{{ sample }}"}},
     "p.csv:3: no item of m writes bam/B"),
    ("C,1,a.fq", {"m": {"for_each": {"table": ["s.csv", "p.csv"]}}}, "s.csv:2: no row of p.csv has sample 'C'"),
    ("A,1,a.fq\nA_x,1,a.fq", {"m": MERGE | {"inputs": "out/{{ sample }}_*.bam"}},
     "s.csv:2: out/A_*.bam also matches the output of align[A_x,1]"),
    ("A,1,a.fq\nA_x,1,a.fq", {"align": ALIGN | {"inputs": "{{ sample }}_*.fq", "when": "sample == 'A'"}},
     "s.csv:2: the input A_*.fq also matches A_x_*.fq, the files of the item with sample 'A_x'"),
    ("A,1,a.fq", {"m": {"outputs": "a.fq"}}, "s.csv:2: a.fq is an output of 'm'; to wait for it, add needs: [m]"),
    ("A,1,a.fq", {"m": {"outputs": "out/A_1.bam"}}, "s.csv:2: 'm' may write out/A_1.bam at the same time"),
])  # fmt: skip
def test_mistake_is_reported_with_the_line(tmp_path: Path, rows: str, tasks: dict[str, Any], expected: str) -> None:
    [problem] = find_missing_inputs(load_workflow(save(tmp_path, (HEADER + rows).encode(), tasks)), {})
    assert problem.message.startswith(expected)


@pytest.mark.parametrize(("for_each", "pattern", "expected"), [
    ("{s}_R*.fq", "{{ s }}_R*.fq", [
        ("the input WT_R*.fq also matches WT_Rescue_R*.fq, the files of the item with s 'WT_Rescue'; list the files "
        'without *, as in inputs: ["{{ s }}_R1.fq", "{{ s }}_R2.fq"], or rename them')
    ]),
    (["R1", "Rescue_R1"], "*_{{ item }}.fq", [
        ("the input *_R1.fq also matches *_Rescue_R1.fq, the files of the item with item 'Rescue_R1'; list the files "
        'without *, as in inputs: ["1_{{ item }}.fq", "2_{{ item }}.fq"], or rename them')
    ]),
    ("{s}_R*.fq", "{{ s }}_R1.*", []),
    ("{s}_R{read}.fq", "{{ s }}_R1*", []),
])  # fmt: skip
def test_pattern_must_not_take_the_files_of_another_item(
    tmp_path: Path, for_each: Any, pattern: str, expected: list[str]
) -> None:
    for name in ("WT_R1.fq", "WT_R2.fq", "WT_Rescue_R1.fq"):
        (tmp_path / name).touch()
    workflow = load_workflow(save(tmp_path, b"", {"align": {"for_each": for_each, "inputs": pattern}}))
    assert [problem.message for problem in find_missing_inputs(workflow, {})] == expected


SHEET = b"sample,lane,fq,other\nB,2,a.fq,A\nB,1,b.fq,A\nA,1,a.fq,A\n"


@pytest.mark.parametrize(("task", "expected"), [
    ({"inputs": [MERGE["inputs"], "out/{{ other }}_{{ lane }}.bam"], "outputs": "x/{{ other }}"},
     {"A": [["out/B_2.bam", "out/B_1.bam", "out/A_1.bam"], ["out/A_1.bam"]]}),
    ({"inputs": "out/{{ sample }}_1.bam", "outputs": "x"}, {"0": [["out/B_1.bam", "out/A_1.bam"]]}),
    ({"inputs": ["p/{{ sample }}", "bam/{{ sample }}"], "outputs": "x"}, {"0": [["p/A", "p/B"], ["bam/A", "bam/B"]]}),
    ({"inputs": ["none/{{ item }}", "bam/{{ sample }}"], "outputs": "x/{{ other }}"}, {"A": [[], ["bam/B", "bam/A"]]}),
    ({"for_each": {"table": "s.csv", "group_by": "sample"}, "when": "lane == '1'", "inputs": "{{ fq }}"},
     {"B": [["b.fq"]], "A": [["a.fq"]]}),
    ({"for_each": {"table": "s.csv", "group_by": []}, "inputs": "{{ sample }}{{ lane }}.fq", "outputs": "x"},
     {"0": [["B2.fq", "B1.fq", "A1.fq"]]}),
])  # fmt: skip
def test_gathered_files(tmp_path: Path, task: dict[str, Any], expected: dict[str, Any]) -> None:
    others = {"p": {"for_each": {"table": "p.csv"}, "outputs": "p/{{ sample }}"}, "m": MERGE}
    tasks = {"t": task, **others, "none": {"for_each": [], "outputs": "none/{{ item }}"}}
    items = KnownRun(load_workflow(save(tmp_path, SHEET, tasks)), {}).items[1]
    assert {item.key: [[file.path for file in files] for files in item.files.values()] for item in items} == expected


def test_later_tasks_find_columns_in_another_case(tmp_path: Path) -> None:
    tasks = {"m": MERGE | {"outputs": "pool/{{ group }}"}}
    run = KnownRun(load_workflow(save(tmp_path, b"Liver study\nSample;LANE;Fq;Group\nA;1;a.fq;x\n", tasks)), {})
    assert [[item.outputs for item in run.items[n]] for n in (0, 1)] == [[["out/A_1.bam"]], [["pool/x"]]]
    assert run.notes == ["s.csv: skipped line 1"]


def test_attribute_of_the_item_finds_its_column(tmp_path: Path) -> None:
    task = {"for_each": {"table": "s.csv"}, "shell": "echo {{ item.run }} {{ item['read length'] }}"}
    [item] = KnownRun(load_workflow(save(tmp_path, b"Run,Read Length\nSRR1,150\n", {"align": task})), {}).items[0]
    assert item.variables["item"] == {"run": "SRR1", "read length": "150"}


def test_missing_column_is_reported_with_the_header(tmp_path: Path) -> None:
    [problem] = find_missing_inputs(load_workflow(save(tmp_path, b"# note\nid,lane,fq\nA,1,a.fq\n", {})), {})
    assert problem.message.startswith("s.csv:2: the task uses sample, but has no such column; the header has id, lane")


def test_row_names_do_not_join_tables_unless_they_are_used() -> None:
    def join(*needed: str) -> list[str]:
        tables = (read_item_table("t.csv", text, needed, print) for text in (",a\n0,x\n1,y\n", ",b\n0,p\n1,q\n"))
        return [row.cells["a"] + row.cells["b"] for row in join_tables(*tables).rows]

    assert (join(), join("row_name")) == (["xp", "xq", "yp", "yq"], ["xp", "yq"])


@pytest.mark.parametrize("fields", [{}, {"outputs": "x"}, {"inputs": "a.fq"}])
def test_one_group_of_all_rows_has_columns_as_lists(tmp_path: Path, fields: dict[str, str]) -> None:
    task = {"for_each": {"table": "s.csv", "group_by": []}, "shell": "echo {{ sample }}", **fields}
    [item] = KnownRun(load_workflow(save(tmp_path, SHEET, {"align": task})), {}).items[0]
    assert item.variables["sample"] == ["B", "B", "A"]


@pytest.mark.parametrize(("name", "field"), [("samples.tsv", "table"), ("config/my-samples.txt", "lines")])
def test_file_name_as_items_suggests_the_field(name: str, field: str) -> None:
    with pytest.raises(InvalidWorkflowError, match=f"write for_each: {{{field}: {name}}}"):
        load_workflow(f"workflow: w\ntasks: {{t: {{for_each: {{over: {name}}}, argv: [plot]}}}}")
