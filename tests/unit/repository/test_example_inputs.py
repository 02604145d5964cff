"""Tests that the examples read files as people save them, or else name the file, the line and the cause."""

from __future__ import annotations

import runpy
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from tests.support.examples import EXAMPLES
from warrener_services.control_plane.db.rows.monitoring import RunFailure

pytestmark = pytest.mark.usefixtures("_work_in_tmp_path")

DOSES = "dose,response\n0.5,99\n1.25,74.9\n10,50\n100,8\n1000,-1.5\n"
GERMAN_DOSES = DOSES.replace(",", ";").replace(".", ",")
WEATHER = "date,precipitation,temp_max,temp_min\n2012/01/01,0,12.5,-1.5\n2012/02/01,3,9,2\n2012/01/02,10.9,10.5,3\n"


@pytest.fixture
def _work_in_tmp_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def run_script(script: str, *arguments: str) -> dict[str, Any]:
    """Run a script of an example in this process, and return its variables."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "argv", [script, *arguments])
        return runpy.run_path(str(EXAMPLES / script), run_name="__main__")


def get_error(script: str, *arguments: str) -> str:
    with pytest.raises(SystemExit) as raised:
        run_script(script, *arguments)
    return str(raised.value)


def read_points(data: bytes) -> Any:
    Path("a.csv").write_bytes(data)
    return run_script("dose-response/measurements.py", "a.csv")["read_files"]("a.csv")[0]


@pytest.mark.parametrize(
    "data",
    [
        DOSES.encode(),
        DOSES.replace("\n", "\r\n").encode("utf-8-sig"),
        DOSES.replace(",", "\t").encode("utf-16"),
        DOSES.replace("dose,response", " Dose , RESPONSE\n,\n\n# plate 1").encode(),
        DOSES.replace("1.25,74.9", '"1,25", "74,9"').encode(),
        f"Dose, response in µM;\n\n{GERMAN_DOSES};\n".encode("cp1252"),
        GERMAN_DOSES.replace("1,25;", "1,250;").encode(),
    ],
)
def test_measurements_are_the_same_however_they_are_saved(data: bytes) -> None:
    assert read_points(data) == [(0.5, 99), (1.25, 74.9), (10, 50), (100, 8), (1000, -1.5)]


@pytest.mark.parametrize(
    "text", ["dose,response\n1,9.125\n2,8\n3,7\n4,6\n5,5", "dose;response\n1;9,125\n2;8\n3;7\n4;6\n5;5"]
)
def test_separator_decides_the_decimal_mark_if_no_number_does(text: str) -> None:
    assert read_points(text.encode())[0] == (1, 9.125)


@pytest.mark.parametrize(
    ("text", "error"),
    [
        (DOSES + "1,25,74,9", " (line 7): there are more cells than column names; if 1,25 is one number, write 1.25."),
        ("dose,response,,\n1,25,74,9", " (line 2): there are more cells than column names; if 1,25 is one number"),
        ("dose,response,note\n1,25,74,", " (line 2): there are more cells than column names; if 1,25 is one number"),
        ("dose\tresponse\nA\t1\t2", " (line 2): there are more cells than column names."),
        (DOSES + '"1,000",5', " (line 7): a dose such as 1,250 has two readings"),
        (GERMAN_DOSES + "1.000;5", " (line 7): a dose such as 1.250 has two readings"),
        ("dose\tresponse\n1,000\t5", " (line 2): a dose such as 1,250 has two readings"),
        (DOSES + "1,nan\n2,inf\n3,1\n4,#N/A", " (lines 7-8, 10): the response must be a plain number"),
        (DOSES + "1,1e999", " (line 7): the response is too large."),
        (DOSES + "0,5\n-1,5", " (lines 7-8): the dose must be above 0"),
        (DOSES + "1", " (line 7): the response is missing."),
        (DOSES + '1,"5\n2,3', " (line 7): a quote is not closed"),
        ("dose,response\n,\n", ": there are no measurements below the column names."),
        ("dose,response\n1,2\n", ": a curve needs at least 5 different doses."),
        ("dose,response,Response\n1,2,3", ": it must be a CSV file with one column named dose and one named response."),
    ],
)
def test_mistake_in_measurements_is_named(text: str, error: str) -> None:
    Path("a.csv").write_text(text)
    assert get_error("dose-response/measurements.py", "a.csv").startswith(f"In a.csv{error}")


def test_mistakes_of_all_files_are_in_one_line() -> None:
    Path("a.csv").write_text(DOSES + "1,\n,2\n")
    Path("b.csv").write_text(DOSES)
    Path("c.csv").write_text(GERMAN_DOSES + "\n1;\n")
    assert get_error("dose-response/measurements.py", "a.csv", "b.csv", "c.csv") == (
        "In a.csv (line 7) and c.csv (line 8): the response is missing. In a.csv (line 8): the dose is missing."
    )


def test_report_needs_a_compound() -> None:
    assert get_error("dose-response/report.py", "nM").startswith("The sheet of compounds has no rows.")


def test_longest_list_of_mistakes_reaches_the_user_whole() -> None:
    Path("a.csv").write_text(DOSES + "1,\n\n" * 1000)
    error = get_error("dose-response/measurements.py", "a.csv")
    shown = RunFailure("check", "exit", f"the command ended with exit code 1\n{error}").describe_for_user()
    assert shown.startswith("check: In a.csv (lines 7, 9, 11, ")
    assert shown.endswith(" … Correct these to see the other mistakes.")


@pytest.mark.parametrize(
    "data",
    [
        WEATHER.encode(),
        f"Seattle in °C\n{WEATHER.title()};;;\n".replace(",", ";").replace(".", ",").encode("cp1252"),
        WEATHER.replace(",", "\t").replace("/", "-").replace("\n", "\r\n").encode("utf-16"),
    ],
)
def test_weather_is_the_same_however_it_is_saved(data: bytes) -> None:
    Path("days.csv").write_bytes(data)
    run_script("seattle-weather/analyze.py", "monthly", "days.csv", "out.csv")
    assert Path("out.csv").read_text().splitlines()[1:] == ["1,11.5,12.5,-1.5,11,1", "2,9.0,9.0,2.0,3,0"]


def test_every_wrong_day_is_named() -> None:
    Path("days.csv").write_text(WEATHER + "2012/01/01,0,1,1\n03/01/2012,0,1,1\n2012/3/2,-1,1,1\n2012/3/3,0,1,5,1\n")
    assert get_error("seattle-weather/analyze.py", "split", "days.csv", ".").splitlines() == [
        "days.csv, line 5: an earlier line also has 2012-01-01.",
        "days.csv, line 6: write the date as 2012-01-31, not as '03/01/2012'.",
        "days.csv, line 7: precipitation must be a number from 0 to 999, not '-1'.",
        "days.csv, line 8: the row needs 4 cells, but has 5; if 1,5 is one number, write 1.5.",
    ]


def test_granule_with_gaps_has_no_slopes() -> None:
    np.save("g.npy", np.array([[1, np.nan], [-32768, -5]]))
    error = get_error("satellite-ingest/slope.py", "g.npy", "out.npy")
    assert error == "g.npy lacks a valid elevation in 2 of its cells, first at [0, 1]."


@pytest.mark.slow
@pytest.mark.parametrize("close", [None, -1.0, float("inf"), "1,25"])
def test_invalid_price_is_not_extracted(close: float | str | None) -> None:
    with closing(sqlite3.connect("vendor.db")) as db, db:
        db.execute("CREATE TABLE prices (day TEXT, close REAL, volume INTEGER, updated_at TEXT)")
        db.execute("INSERT INTO prices VALUES ('2008-10-14', ?, 5, '2008-10-15T00:00:00+00:00')", [close])
    extract = runpy.run_path(str(EXAMPLES / "daily-etl/etl.py"))["extract"]
    with pytest.raises(ValueError, match=r"(?s)rows of vendor\.db lack a valid .*2008-10-14"):
        extract(None, datetime(2009, 1, 1, tzinfo=UTC))


@pytest.mark.samtools
def test_reads_are_simulated_for_sheets_from_a_spreadsheet() -> None:
    shutil.copy(EXAMPLES / "variant-calling/prepare.py", ".")
    Path("pairs.csv").write_text("Study 1;;\n Patient;Normal;Tumour\n;;\nP1; P1N ;P1T\n", encoding="utf-8-sig")
    Path("samples.csv").write_text("Sample\tLane\tFASTQ_1\nP1N\tL1\tdata/n.fq\n", encoding="utf-16")
    assert subprocess.check_output([sys.executable, "prepare.py"], text=True) == "P1 chr2:1308 chr10:496\n"
    assert Path("data/n.fq").read_text().startswith("@L1.0\n")
