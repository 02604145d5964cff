"""Run each example as its README says, and check its results."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
from datetime import datetime
from pathlib import Path
from typing import Any

import duckdb
import numpy as np
import pytest
from matplotlib.cbook import get_sample_data

from tests.support.examples import EXAMPLES, Command, Example, copy_example, read_commands

PNG_SIGNATURE = b"\x89PNG"


def list_jobs(example: Example, run: str) -> list[dict[str, Any]]:
    """Return the jobs of a run, with the items of a map in place of the map."""
    tasks = json.loads(example.terminal.check_output("tasks", "list", run, "--json"))["tasks"]
    return [task for task in tasks if task["kind"] == "job" and task["items"] is None]


# ── variant-calling ─────────────────────────────────────────────────────────────────────────────────────────────


def test_variant_calling_has_at_most_28_lines() -> None:
    assert len((EXAMPLES / "variant-calling/variants.yaml").read_text().splitlines()) <= 28


def run_as_predicted(example: Example) -> set[str]:
    """Do a dry run and a run, check that they agree, and return the names of the jobs that ran."""
    predicted = set(re.findall(r"^(\S+) +will run", example.run("warrener run variants.yaml --dry-run"), re.MULTILINE))
    example.run("warrener run variants.yaml")
    jobs = list_jobs(example, "last")
    assert len(jobs) == 11
    assert {job["name"] for job in jobs if not job["cache_hit"]} == predicted
    return predicted


def call_variants(example: Example) -> None:
    example.run("./prepare.sh")
    example.run("warrener run variants.yaml")
    variants = [line.split()[:2] for line in example.run("bcftools query").splitlines()]
    assert variants == [["seq1:548", "C>A"], ["seq1:1294", "A>G"], ["seq2:505", "A>G"], ["seq2:1344", "A>C"]]
    assert "seq2:1344" in (example.directory / "results/plots/quality.svg").read_text()


@pytest.mark.samtools
def test_variant_calling_finds_the_known_variants(tmp_path: Path) -> None:
    call_variants(Example("variant-calling", tmp_path))


@pytest.mark.slow
@pytest.mark.samtools
@pytest.mark.timeout(600)
def test_variant_calling_reruns_only_the_jobs_that_a_change_affects(tmp_path: Path) -> None:
    with copy_example("variant-calling", tmp_path) as example:
        calls, plot = example.directory / "results/calls/all.vcf", example.directory / "results/plots/quality.svg"
        call_variants(example)
        assert run_as_predicted(example) == set()

        example.run("sed -i 1,1000d data/samples/B.fastq")
        calls_before = calls.read_text().partition("#CHROM")[2]
        assert run_as_predicted(example) == {"align[B]", "sort[B]", "index[B]", "call", "plot"}
        assert calls.read_text().partition("#CHROM")[2] != calls_before

        example.run("sed -i s/steelblue/tomato/ plot.py")
        assert run_as_predicted(example) == {"plot"}
        assert "#ff6347" in plot.read_text()


@pytest.mark.samtools
def test_variant_calling_finds_the_reads_of_a_conda_installation(tmp_path: Path) -> None:
    place = "env/share/samtools-1.21/examples"
    for directory in ("env/bin", place):
        (tmp_path / directory).mkdir(parents=True)
    shutil.copy(shutil.which("samtools"), tmp_path / "env/bin")
    (tmp_path / place / "ex1.fa").write_text(">conda\nACGTACGTTTGA\n")
    (tmp_path / place / "ex1.sam").write_text("read\t0\tconda\t1\t60\t4M\t*\t0\t0\tACGT\tIIII\n")
    subprocess.run(["gzip", tmp_path / place / "ex1.sam"], check=True)
    script = shutil.copy(EXAMPLES / "variant-calling/prepare.sh", tmp_path)
    subprocess.run([script], env={"PATH": f"{tmp_path}/env/bin:{os.environ['PATH']}"}, check=True)
    assert (tmp_path / "data/samples/B.fastq").read_text() == "@read\nACGT\n+\nIIII\n"


# ── the other examples ──────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.slow
def test_daily_etl_loads_each_row_once_and_keeps_its_watermark_after_a_failure(tmp_path: Path) -> None:
    with copy_example("daily-etl", tmp_path) as example:
        example.run("python deliver.py")
        example.run("warrener run")
        example.run("warrener run")
        example.run("python deliver.py")
        report = example.directory / "report.txt"
        report.unlink()
        report.mkdir()
        with pytest.raises(AssertionError, match="IsADirectoryError"):
            example.terminal.check_output("run", "etl.py")
        report.rmdir()
        example.run("warrener run")
        example.run("tail")
        with example.serve("warrener up"):
            example.run("warrener deploy")
    with duckdb.connect(example.directory / "warehouse.duckdb") as db:
        loaded = db.sql("SELECT day, close FROM prices ORDER BY day").fetchall()
    assert loaded == get_sample_data("goog.npz")["price_data"][["date", "close"]].tolist()


@pytest.mark.slow
def test_parameter_sweep_converges_and_scores_only_new_points(tmp_path: Path) -> None:
    with copy_example("parameter-sweep", tmp_path) as example:
        example.run("python sweep.py")
        example.run("warrener run sweep.py")
        ran = {job["name"] for job in list_jobs(example, "last") if not job["cache_hit"]}
    assert ran - {"workflow"} == {"score-4[1]", "score-4[3]", "fit"}


@pytest.mark.slow
def test_satellite_downlink_overtakes_reprocessing(tmp_path: Path) -> None:
    with copy_example("satellite-ingest", tmp_path) as example, example.serve("warrener up"):
        example.run("python prepare.py")
        example.run("warrener admin apply")
        example.run("warrener pause")
        archive = example.run("warrener submit ingest.yaml -p source=archive").strip()
        downlink = example.run("warrener submit ingest.yaml -p source=downlink").strip()
        example.poll("warrener tasks list")
        example.run("warrener resume")
        example.run("warrener status last --watch")
        example.terminal.check_output("status", archive, "--watch")
        granules = list_jobs(example, archive) + list_jobs(example, downlink)
        example.run("ls -tr results/slopes")
    order = [job["name"] for job in sorted(granules, key=lambda job: datetime.fromisoformat(job["finished_at"]))]
    assert len(order) == 12
    assert sorted(order[:2]) == ["slope[g11]", "slope[g12]"]
    assert 20 < np.load(example.directory / "results/slopes/downlink/g11.npy").max() < 60


@pytest.mark.slow
def test_query_service_runs_identical_queries_once(tmp_path: Path) -> None:
    with copy_example("query-service", tmp_path) as example, example.serve("warrener up"):
        example.terminal.environment["PORT"] = "0"
        with example.serve("python service.py") as banner:
            example.terminal.environment["PORT"] = banner.rpartition(":")[2].strip()
            example.run("python ask.py snowman snowman")
            example.run("python ask.py")
        statistics = example.terminal.check_output("data", "cache", "stats")
    assert re.match(r"7 lookups = .* \+ 2 executed", statistics), statistics


@pytest.mark.slow  # It downloads and compiles the packages of its environment.
def test_gateway_experiment_delivers_a_plot_and_a_report(tmp_path: Path) -> None:
    with copy_example("gateway-experiment", tmp_path) as example:
        example.run("warrener run experiment.yaml")
        example.run("cat results/")
        example.run("warrener run experiment.yaml -p first_year=2015")
    for years in ("2012-2015", "2015-2015"):
        assert (example.directory / "results" / years / "seattle-weather.png").read_bytes().startswith(PNG_SIGNATURE)
    assert len(list(example.directory.glob(".warrener/site/envs/*/lib/*/site-packages/matplotlib"))) == 1


# ── the READMEs ─────────────────────────────────────────────────────────────────────────────────────────────────


def test_every_example_is_in_the_index_and_is_run_here() -> None:
    index, tests = (EXAMPLES / "README.md").read_text(), Path(__file__).read_text()
    names = {path.name for path in EXAMPLES.iterdir() if not path.name.startswith((".", "_", "README"))}
    assert [name for name in names if f"[{name}]" not in index] == []
    with_commands = {readme.parent.name for readme in EXAMPLES.glob("*/README.md") if read_commands(readme)}
    assert with_commands == set(re.findall(r'copy_example\("([\w-]+)"', tests))


def test_readme_may_differ_from_the_output_only_in_ids_and_times() -> None:
    command = Command("true", "…\nRun mde0dd2s92rthh09 succeeded in 1.5 s: 5 ran\nhit\nhit\n")
    assert command.find_missing_lines("hit\nmore\nRun m3ezpd2s9310tg1z  succeeded in 1 min 2 s: 5 ran\nhit") == []
    assert command.find_missing_lines("hit\nRun m3ezpd2s9310tg1z succeeded in 1.5 s: 6 ran") == [
        "Run * succeeded in *: 5 ran",
        "hit",
    ]
