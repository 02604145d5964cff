"""Previews are bounded, and survive whatever a job has written."""

from __future__ import annotations

import gzip
import json
import pickle
from collections import defaultdict
from fractions import Fraction
from importlib import import_module
from io import BytesIO
from types import SimpleNamespace
from typing import Any

import pytest
from openpyxl import Workbook

from warrener.sdk.encoding import strip_previews
from warrener.sdk.redaction import SecretRedactor
from warrener.sdk.storage import ConstantStore
from warrener.sdk.values.previews import add_previews
from warrener.sdk.values.serialization import Encoder
from warrener_services.gateway.storage.run_reader import FileStart
from warrener_services.gateway.web.formatting import format_param
from warrener_services.gateway.web.previews import Preview, preview_file, preview_value


def preview(path: str, content: bytes) -> Preview:
    return preview_file(path, FileStart(len(content), "", content))


def encode(value: Any) -> Any:
    node = Encoder(ConstantStore()).encode(value)
    plain = json.dumps(node)
    add_previews(node, value)
    assert json.dumps(strip_previews(node)) == plain
    assert len(json.dumps(node)) < len(plain) + 8_500
    return node


def test_compressed_table_shows_its_first_rows() -> None:
    found = preview("a.CSV.gz", gzip.compress(b"a,b\n" + b'1,"x,y"\n' * 100_000))
    assert found == Preview(columns=["a", "b"], rows=[["1", "x,y"]] * 50, is_partial=True)


@pytest.mark.parametrize(("path", "text", "table", "note"), [
    ("a.tsv", '"mean"\t"p"\n"g1"\t1\t2\n', [["", "mean", "p"], ["g1", "1", "2"]], ""),
    ("a.tsv", 'a\tb\n1\t"x\n2\ty\n', [["a", "b"], ["1", '"x'], ["2", "y"]], ""),
    ("a.csv", "a,b\n##1,x\n", [["a", "b"], ["##1", "x"]], ""),
    ("a.csv", "# by R, 4.1, today\na,b\n1,2\n", [["a", "b"], ["1", "2"]], "skipped line 1"),
    ("a.csv", "# x,y\n1,2\n", [["# x", "y"], ["1", "2"]], ""),
    ("a.csv", "a;a\n1,5;2\n", [["a", "a"], ["1,5", "2"]], ""),
])  # fmt: skip
def test_values_are_under_their_headings(path: str, text: str, table: list[list[str]], note: str) -> None:
    assert preview(path, text.encode()) == Preview(columns=table[0], rows=table[1:], note=note)


@pytest.mark.parametrize(
    "text",
    [
        "a,b\n1,5,2\n",
        "# note, by me\na,b\n1,2\n",
        "Project,Liver,\na,b,c\n1,2,3\n",
        "Counts\na\tb\nc\t2\n",
        'a\tb\n1\t"x\n2\ty"\n',
    ],
)
def test_ambiguous_table_is_shown_as_text(text: str) -> None:
    assert preview("a.csv", text.encode()) == Preview(text=text)


def test_vcf_shows_its_variants_below_thousands_of_contigs() -> None:
    contigs = b"##contig=<ID=chrUn_KI270302v1,length=2274,assembly=GRCh38>\n" * 1_500
    parts = (contigs, contigs, b"#CHROM\tPOS\tINFO\nchr1\t7\tDP=3;AF=0.5,0.1\n", b"")
    rows = [["chr1", "7", "DP=3;AF=0.5,0.1"]]
    expected = Preview(columns=["#CHROM", "POS", "INFO"], rows=rows, note="skipped lines 1-3000")
    assert preview("a.vcf", b"".join(parts)) == preview("a.vcf.gz", b"".join(map(gzip.compress, parts))) == expected


def test_workbook_shows_its_first_worksheet() -> None:
    workbook = Workbook()
    for row in (["a", "b"], [1.0, "#N/A"]):
        workbook.worksheets[0].append(row)
    workbook.create_sheet("other").append(["c"])
    workbook.save(file := BytesIO())
    expected = Preview(columns=["a", "b"], rows=[["1", "#N/A"]], note="skipped all worksheets but 'Sheet'")
    assert preview("a.xlsx", file.getvalue()) == expected


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
@pytest.mark.parametrize("start", ["", "a", "ab", "abc"])
def test_text_that_is_cut_inside_a_character_keeps_its_encoding(start: str, encoding: str) -> None:
    text = start + "é日😀" * 3_000
    shown = preview("a.txt", text.encode(encoding)).text
    assert shown[:1_000] == text[:1_000]
    assert text.startswith(shown)


def test_endless_line_is_inflated_only_in_part() -> None:
    assert preview("a.gz", gzip.compress(b"a" * 1_000_000)) == Preview(text="a" * 16_384, is_partial=True)


@pytest.mark.parametrize(
    ("content", "problem"),
    [
        (b"", "is empty"),
        (b"\x1f\x8bnonsense", "is damaged"),
        (pickle.dumps(Fraction(1, 3)), "neither text nor an image"),
        (b"\x89PNG\r\n" + b"\x7f" * 30, "100,000,000 pixels"),
    ],
    ids=["empty", "gzip", "pickle", "png"],
)
def test_file_without_a_preview_says_why(content: bytes, problem: str) -> None:
    assert problem in preview("a.csv", content).problem


@pytest.mark.parametrize("text", ["<html><svg >", '<!DOCTYPE svg [<!ENTITY a "b">]><svg >'])
def test_html_and_entities_are_text(text: str) -> None:
    assert preview("a.svg", text.encode()) == Preview(text=text)


@pytest.mark.slow
@pytest.mark.parametrize(("module", "name"), [("pandas", "DataFrame"), ("polars", "DataFrame"), ("pyarrow", "table")])
def test_table_in_a_result_has_its_types_and_first_rows(module: str, name: str) -> None:
    table = getattr(import_module(module), name)({"n": [7] * 99, "text": ["x" * 999] * 99})
    _, found = preview_value(encode({"count": 99, "rows": table}))
    assert (found.columns, found.types[0].lower()) == (["n", "text"], "int64")
    assert found.rows == [["7", "<999 characters>"]] * 10


def test_object_is_described_by_its_job() -> None:
    assert [(one.title, one.text) for one in preview_value(encode(Fraction(1, 3)))] == [("Fraction", "Fraction(1, 3)")]


def test_preview_adds_no_keys_to_a_defaultdict() -> None:
    groups = defaultdict(list, a=[Fraction(1, 3)])
    assert preview_value(encode(groups))[-1].text == "Fraction(1, 3)"
    assert [*groups] == ["a"]


def test_endless_repr_is_interrupted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("warrener.sdk.values.previews._MAX_CPU_S", 0.01)
    nodes: list[SimpleNamespace] = [SimpleNamespace() for _ in range(20)]
    for node in nodes:
        node.neighbours = [*nodes]
    assert "preview" not in encode(nodes[0])


def test_large_cell_is_not_formatted() -> None:
    assert preview_value(encode([bytes(900)] * 99))[0].rows[0] == ["<bytes of length 900>"]


def test_integer_that_python_cannot_format_is_described() -> None:
    assert preview_value(encode(10**5_000)) == [Preview(text='"<a large integer>"')]


@pytest.mark.parametrize(
    ("name", "value", "shown"), [("max_tokens", 512, "512"), ("tokens", "a1,b2", "***"), ("token", 123456, "***")]
)
def test_number_of_tokens_is_no_secret(name: str, value: Any, shown: str) -> None:
    assert format_param(value, name, 40) == shown


def test_preview_with_a_secret_is_dropped_without_failing_the_task() -> None:
    node = encode([dict.fromkeys("abcdefgh", "hunter2" * 20)] * 100)
    assert "hunter2" in json.dumps(node)
    assert SecretRedactor(["hunter2"]).withhold_result(node) == strip_previews(node)


@pytest.mark.parametrize("forged", [7, [1], {"rows": []}, {"title": "t", "rows": [7]}, {"title": "t", "columns": {}}])
def test_forged_preview_is_ignored(forged: Any) -> None:
    assert [item.title for item in preview_value({"$type": "npy", "value": "", "preview": forged})] == [""]
