"""An incremental ETL and a model search that are written as ordinary Python, deployed on one machine and on a fleet."""

from __future__ import annotations

import sqlite3
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from tests.support.servers.installation import LocalInstallation
from tests.support.servers.slurm import SlurmServer
from tests.support.servers.sshd import SshServer
from tests.support.terminal import Terminal
from tests.support.waiting import wait_until_sync
from warrener import Client
from warrener.api.runs import RunDetailView

pytestmark = pytest.mark.slow

FLOWS = """
import os, sqlite3
from pathlib import Path
import pandas
from sklearn.linear_model import Ridge
from sklearn.pipeline import Pipeline, make_pipeline
from warrener import approve, current_run, now, task, workflow

@task
def extract(watermark, until):
    rows = pandas.read_sql("select * from orders", sqlite3.connect("shop.db"))
    rows["updated_at"] = pandas.to_datetime(rows.updated_at, utc=True)
    return rows[(rows.updated_at <= until) & (watermark is None or rows.updated_at > watermark)]

@task
def load(rows):
    rows.to_sql("loaded", sqlite3.connect("shop.db"), if_exists="append")

@workflow(schedule="0 2 * * *")
def sync_orders() -> int:
    state = current_run().state
    rows = extract(state.get("watermark"), until=now())
    if rows.empty:
        return 0
    load(rows)
    state["watermark"] = rows.updated_at.max()
    return len(rows)

def note(text):
    with open("events", "a") as file:
        print(text, file=file)

@task
def prepare():
    return pandas.DataFrame({"x": range(100_000), "y": range(0, 300_000, 3)})

@task
def start_cluster():
    note("start")
    return "c1"

@task
def stop_cluster(cluster):
    note(f"stop {cluster}")

@task
def score(alpha, data):
    return Ridge(alpha).fit(data[["x"]], data.y).score(data[["x"]], data.y)

def narrow(grid, scores):
    return [alpha for _, alpha in sorted(zip(scores, grid), reverse=True)][: len(grid) // 2]

@task
def fit(alpha, data):
    if alpha > 1:
        raise MemoryError
    model = make_pipeline(Ridge(alpha)).fit(data[["x"]], data.y)
    model.origin = "slurm" if "SLURM_JOB_ID" in os.environ else "local"
    return model

@task
def fit_sample(alpha, data):
    model = make_pipeline(Ridge(alpha)).fit(data[["x"]][:1000], data.y[:1000])
    model.origin = "sample"
    return model

@task
def publish(model):
    note(f"publish {model.origin} {model[0].alpha} {model[0].coef_[0]:.1f}")

@workflow
def tune(grid: list[float]) -> Pipeline:
    data = prepare.submit()
    cluster = start_cluster()
    try:
        while len(grid) > 1:
            grid = narrow(grid, score.map(grid, data=data))
        try:
            model = fit.options(target=TARGET)(grid[0], data)
        except MemoryError:
            model = fit_sample(grid[0], data)
    finally:
        stop_cluster(cluster)
    if approve("Publish this model?"):
        publish(model)
    return model
"""


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as opened:
        yield opened


def has_stopped(run: RunDetailView) -> bool:
    return run.finished_at is not None or any(task.name == "approve" for task in run.tasks)


def check_workflows(terminal: Terminal, client: Client, target: str) -> None:
    (terminal.directory / "flows.py").write_text(FLOWS.replace("TARGET", repr(target)))
    for name in ("sync_orders", "tune"):
        terminal.check_output("deploy", f"flows.py:{name}")
    with closing(sqlite3.connect(terminal.directory / "shop.db", isolation_level=None)) as database:
        database.execute("create table orders (updated_at text)")
        for days in (["2020-01-01", "2020-01-02"], [], ["2020-01-03", "2999-01-01"]):
            database.executemany("insert into orders values (?)", [(day,) for day in days])
            run = client.get_run(client.start_run("sync_orders").id)
            assert run.result(timeout=200) == sum(day < "2999" for day in days)
        assert database.execute("select count(*) from loaded").fetchone() == (3,)
    for grid in ([1e13, 0.5, 1e14, 1e12], [2.0]):
        run = client.get_run(client.start_run("tune", {"grid": grid}).id)
        tasks = wait_until_sync(run.status, has_stopped, timeout_s=200).tasks
        assert tasks[-1].name == "approve", tasks
        client.approve(run.id, "approve")
        assert run.wait(timeout=200).state == "succeeded"
    events = ["start", "stop c1", f"publish {target} 0.5 3.0", "start", "stop c1", "publish sample 2.0 3.0"]
    assert (terminal.directory / "events").read_text().splitlines() == events


def test_on_one_machine(tmp_path: Path) -> None:
    terminal = Terminal.create(tmp_path)
    with terminal.run_up(), Client(f"unix:{tmp_path}/state/gateway.sock") as client:
        check_workflows(terminal, client, "local")


@pytest.mark.rabbitmq
@pytest.mark.postgresql
@pytest.mark.ssh
def test_on_a_fleet_with_slurm_behind_ssh(slurm: SlurmServer, tmp_path: Path, stack: ExitStack) -> None:
    sshd = SshServer(tmp_path / "sshd", SetEnv=f"SLURM_CONF={slurm.env['SLURM_CONF']}")
    sshd.start()
    stack.callback(sshd.stop)
    cluster = {
        "WARRENER_TARGET_NAME": "slurm",
        "WARRENER_TARGET": f"slurm+ssh://127.0.0.1:{sshd.port}{tmp_path}/there",
        "WARRENER_TARGET_PYTHON": sys.executable,
        "WARRENER_SSH": str(sshd.client),
    }
    (project := tmp_path / "project").mkdir()
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    fleet = stack.enter_context(LocalInstallation(directory, settings={"WARRENER_STAGE_ROOTS": str(project)}))
    fleet.start("scheduler", "gateway", "job_submission", "data_staging")
    fleet.run("cluster", [sys.executable, "-m", "warrener_services.job_submission"], **cluster)
    wait_until_sync((fleet.state / "gateway.sock").exists, timeout_s=200)
    client = stack.enter_context(Client(gateway := f"unix:{fleet.state}/gateway.sock"))
    client.apply({"targets": {"slurm": {}}})
    check_workflows(Terminal.create(project, WARRENER_GATEWAY=gateway), client, "slurm")
