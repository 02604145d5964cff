"""Run each example as its README says, and check its results."""

from __future__ import annotations

import json
import re
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path
from typing import Any

import duckdb
import httpx
import numpy as np
import psutil
import pytest
from bs4 import BeautifulSoup
from matplotlib.cbook import get_sample_data
from scipy.optimize import curve_fit

from tests.support.examples import EXAMPLES, Command, Example, copy_example, read_commands
from tests.support.waiting import wait_until_sync

PNG_SIGNATURE = b"\x89PNG"


def list_jobs(example: Example, run: str) -> list[dict[str, Any]]:
    """Return the jobs of a run, with the items of a map in place of the map."""
    tasks = json.loads(example.terminal.check_output("tasks", "list", run, "--json"))["tasks"]
    return [task for task in tasks if task["kind"] == "job" and task["items"] is None]


# ── variant-calling ─────────────────────────────────────────────────────────────────────────────────────────────


def test_variant_calling_is_no_longer_than_its_snakefile() -> None:
    own, other = ((EXAMPLES / "variant-calling" / name).read_text() for name in ("variants.yaml", "Snakefile"))
    assert len(own.splitlines()) <= len(other.splitlines())


def call_variants(example: Example) -> None:
    planted = example.run("./prepare.py").splitlines()[0].split()[1:]
    example.run("warrener run variants.yaml vcf/P1.vcf")
    assert [line.split()[0] for line in example.run("bcftools query").splitlines()] == planted


def list_executed(example: Example) -> set[str]:
    return {job["name"] for job in list_jobs(example, "last") if job["state"] == "succeeded" and not job["cache_hit"]}


@pytest.mark.samtools
def test_variant_calling_finds_the_known_variants(tmp_path: Path) -> None:
    call_variants(Example("variant-calling", tmp_path))


@pytest.mark.slow
@pytest.mark.samtools
def test_variant_calling_reruns_only_the_jobs_that_a_change_affects(tmp_path: Path) -> None:
    with copy_example("variant-calling", tmp_path) as example:
        call_variants(example)
        for command in ("warrener run", "warrener why", "sed"):
            example.run(command)
        predicted = re.findall(r"^(\S+) +will run", example.run("warrener run variants.yaml --dry-run"), re.MULTILINE)
        example.run("warrener run")
        assert list_executed(example) == {*predicted}
        assert "P0 chr10:1500" in (example.directory / "results/somatic.svg").read_text()

        (example.directory / "data/P1T_L2_1.fq").write_text("@unpaired\nACGT\n+\nIIII\n")
        assert example.terminal.run("run", "variants.yaml", "--force").returncode == 1
        gathers = {name for name in list_executed(example) if name.startswith(("somatic", "merge[P1"))}
        assert gathers == {"merge[P1N]", "somatic[P0]", "somatic[P2]"}


# ── ising-sweep ─────────────────────────────────────────────────────────────────────────────────────────────────

ISING_IN_BASH = """
cc -O2 -o plain ising.c -lm
tail -n +2 conditions.csv | while IFS=, read -r condition temperature size; do
    for seed in 0 1 2; do ./plain <(echo temperature $temperature size $size sweeps 500 seed $seed); done |
        awk -v T=$temperature '{sum += $1} END {print T, sum / NR}' | cmp - "results/means/$condition.txt"
done
"""


def test_ising_sweep_is_no_longer_than_its_snakefile() -> None:
    own, other = ((EXAMPLES / "ising-sweep" / name).read_text() for name in ("ising.yaml", "Snakefile"))
    assert len(own.splitlines()) <= len(other.splitlines())


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("cc") is None, reason="This needs a C compiler.")
def test_ising_sweep_equals_bash_and_reruns_only_what_a_change_concerns(tmp_path: Path) -> None:
    with copy_example("ising-sweep", tmp_path) as example:
        example.run("warrener run")
        example.run("cat")
        subprocess.run(["bash", "-euo", "pipefail", "-c", ISING_IN_BASH], cwd=example.directory, check=True)
        assert (example.directory / "results/magnetization.png").read_bytes().startswith(PNG_SIGNATURE)

        example.run("warrener run ising.yaml -p seeds=4")
        assert {name[-2:] for name in list_executed(example) if name.startswith("simulate")} == {"3]"}
        example.terminal.check_output("run", "ising.yaml")

        with (example.directory / "conditions.csv").open("a") as sheet:
            sheet.write("frozen,1,8\n")
        example.terminal.check_output("run", "ising.yaml")
        assert list_executed(example) == {*(f"simulate[frozen,{seed}]" for seed in range(3)), "mean[frozen]", "plot"}

        deck = example.directory / "deck.template"
        deck.write_text(deck.read_text().replace("{{ size | int }}", "{{ [size | int, 16] | max }}"))
        example.terminal.check_output("run", "ising.yaml")
        assert list_executed(example) == {*(f"simulate[frozen,{seed}]" for seed in range(3)), "mean[frozen]", "plot"}


# ── sequence-portal ─────────────────────────────────────────────────────────────────────────────────────────────


@contextmanager
def open_portal(scratch: Path, options: str = "") -> Iterator[tuple[Example, httpx.Client]]:
    with copy_example("sequence-portal", scratch) as example, example.serve("warrener up"):
        example.terminal.environment["GUNICORN_CMD_ARGS"] = f"--bind 127.0.0.1:0 --no-control-socket {options}"
        with example.serve("gunicorn") as output:
            (url,) = re.findall(r"The portal is at (\S+)", output)
            with httpx.Client(base_url=url, timeout=120, trust_env=False) as browser:
                yield example, browser


def wait_for_job(browser: httpx.Client, submission: httpx.Response) -> httpx.Response:
    assert submission.status_code == 303
    return wait_until_sync(lambda: browser.get(submission.headers["Location"]), lambda page: "refresh" not in page.text)


def select_texts(page: httpx.Response, selector: str) -> list[str]:
    return [element.get_text() for element in BeautifulSoup(page.text, "html.parser").select(selector)]


@pytest.mark.parametrize("options", [pytest.param("", marks=pytest.mark.slow, id="plain"), "--preload"])
def test_sequence_portal_reports_a_result_from_its_other_process(tmp_path: Path, options: str) -> None:
    with open_portal(tmp_path, options) as (_, browser):
        submission = browser.post("/jobs", data={"name": "x", "sequence": "ccATGGCCAAATAGg\nTTACCAGAACAT"})
        first = psutil.Process(int(submission.headers["X-Process"]))
        first.suspend()  # It cannot accept the next requests.
        try:
            wait_until_sync(lambda: first.status() == psutil.STATUS_STOPPED)
            page = wait_for_job(browser, submission)
        finally:
            first.resume()
        second = psutil.Process(int(page.headers["X-Process"]))
        assert (second.pid != first.pid, second.ppid()) == (True, first.ppid())
    assert select_texts(page, "td") == ["+", "3", "14", "MAK", "-", "16", "27", "MFW"]


@pytest.mark.slow
def test_sequence_portal_shows_errors_and_keeps_the_text_of_users_as_text(tmp_path: Path) -> None:
    markup = "<script>{{ 7 * 7 }}</script>"
    with open_portal(tmp_path) as (example, browser):
        named, failed = (
            wait_for_job(browser, browser.post("/jobs", data={"name": markup, "sequence": sequence}))
            for sequence in ("ATGTAA", "AT<b>")
        )
        script = "import warrener; print(warrener.Client().submit_call('payroll.pay').id)"
        other = subprocess.check_output(
            [sys.executable, "-c", script], cwd=example.directory, env=example.terminal.environment, text=True
        ).strip()
        assert [browser.get(f"/jobs/{one}").status_code for one in ("0" * 16, "last", other)] == [404] * 3
        assert select_texts(browser.get("/"), "button") == ["Search"]
    assert select_texts(named, "h2, script") == [markup]
    assert select_texts(failed, "[role=alert], b") == [
        "Position 3 has '<', but a sequence may only have A, C, G and T."
    ]


@pytest.mark.slow
def test_sequence_portal_reports_an_unreachable_server(tmp_path: Path) -> None:
    example = Example("sequence-portal", tmp_path)
    script = "import portal; print(portal.app.test_client().post('/jobs', data=dict(name='', sequence='')).status)"
    with socket.socket() as closed_port:
        closed_port.bind(("127.0.0.1", 0))
        env = example.terminal.environment | {"WARRENER_GATEWAY": f"http://127.0.0.1:{closed_port.getsockname()[1]}"}
        output = subprocess.check_output([sys.executable, "-c", script], cwd=example.directory, env=env, text=True)
    assert output == "503 SERVICE UNAVAILABLE\n"


# ── django-lab ──────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.django
def test_django_lab_analyzes_samples_and_shows_the_progress(tmp_path: Path) -> None:
    with copy_example("django-lab", tmp_path) as example:
        environment = example.terminal.environment
        environment["DJANGO_SETTINGS_MODULE"] = "portal.settings"
        environment["GUNICORN_CMD_ARGS"] = "--bind 127.0.0.1:0 --no-control-socket"
        environment["no_proxy"] = "127.0.0.1"
        example.run("python manage.py migrate")
        with example.serve("warrener up"), example.serve("gunicorn") as output:
            (environment["LAB"],) = re.findall(r"The lab is at (\S+)", output)
            example.run("curl -s -d")
            example.poll("curl -s $LAB/samples/1")
            example.run("curl -s -X POST")
            with httpx.Client(base_url=environment["LAB"], timeout=120, trust_env=False) as browser:
                assert browser.post("/samples", data={"sequence": "ACGU"}).status_code == 400
                browser.post("/samples", data={"sequence": "A" * 500_000})
                example.run("warrener deploy")
                _, message = wait_until_sync(lambda: browser.get("/samples/2").json()["progress"])
            example.terminal.check_output("cancel", "last")
    assert message == "counting G and C"


# ── the other examples ──────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.slow  # It downloads its data.
def test_seattle_weather_repeats_only_the_year_that_has_changed(tmp_path: Path) -> None:
    with copy_example("seattle-weather", tmp_path) as example:
        for command in ("python prepare.py", "warrener run", "cat", "sed", "warrener run"):
            example.run(command)
        assert list_executed(example) == {"split", "yearly[2015]", "monthly[2015]", "table", "plot"}
    assert (example.directory / "results/months.svg").read_text().count("<polyline") == 8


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
        runs = json.loads(example.terminal.check_output("runs", "list", "--json"))["runs"]
        searches = [job for run in runs for job in list_jobs(example, run["id"]) if job["name"] != "workflow"]
    assert sorted(job["cache_hit"] for job in searches) == [False] * 2 + [True] * 5


@pytest.mark.slow  # It downloads and compiles the packages of its environment.
def test_staged_job_delivers_a_plot_and_a_report(tmp_path: Path) -> None:
    with copy_example("staged-job", tmp_path) as example:
        example.run("warrener run experiment.yaml")
        example.run("cat results/")
        example.run("warrener run experiment.yaml -p first_year=2015")
    for years in ("2012-2015", "2015-2015"):
        assert (example.directory / "results" / years / "seattle-weather.png").read_bytes().startswith(PNG_SIGNATURE)
    assert len(list(example.directory.glob(".warrener/site/envs/*/lib/*/site-packages/matplotlib"))) == 1


def test_dose_response_finds_the_same_curve_as_scipy(tmp_path: Path) -> None:
    def predict(dose: np.ndarray, ic50: float, slope: float, bottom: float, top: float) -> np.ndarray:
        return bottom + (top - bottom) / (1 + (dose / ic50) ** slope)

    example = Example("dose-response", tmp_path)
    path = example.directory / "samples/c.csv"
    fit = json.loads(subprocess.check_output([sys.executable, example.directory / "fit.py", "C", path]))
    doses, responses = np.loadtxt(path, delimiter=",", skiprows=1, unpack=True)
    expected, _ = curve_fit(predict, doses, responses, p0=[950, 1, 25, 100])
    assert [fit["ic50"], fit["slope"], fit["bottom"], fit["top"]] == pytest.approx(expected, rel=1e-3)


def test_dose_response_reports_each_compound(tmp_path: Path) -> None:
    with copy_example("dose-response", tmp_path) as example:
        example.run("warrener run")
        example.run("cat results/")
    report = (example.directory / "results/report.html").read_text()
    assert (report.count("<svg"), report.count("<polyline")) == (4, 3)


@pytest.mark.slow
def test_dose_response_tells_its_user_all_mistakes_of_an_upload(tmp_path: Path) -> None:
    example = Example("dose-response", tmp_path)
    (example.directory / "samples/a.csv").write_text("dose,response\n1,25,74,9\n")
    (example.directory / "samples/c.csv").write_text("Dose;Response\n1;n/a\n")
    done = example.terminal.run("run", "dose-response.yaml", "-p", "compounds=samples/compounds.csv")
    assert done.returncode == 1
    assert "In a.csv (line 2): there are more cells" in done.stdout + done.stderr
    assert "In c.csv (line 2): the response must be" in done.stdout + done.stderr


@pytest.mark.slow
def test_dose_response_fails_on_a_sheet_without_rows(tmp_path: Path) -> None:
    example = Example("dose-response", tmp_path)
    (example.directory / "empty.csv").write_text("compound,file\n")
    done = example.terminal.run("run", "dose-response.yaml", "-p", "compounds=empty.csv")
    assert done.returncode != 0
    assert "has no rows" in done.stdout + done.stderr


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
