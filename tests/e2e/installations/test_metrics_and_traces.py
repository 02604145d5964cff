"""Real installations do real work, and their metrics, traces and dashboard say what has happened."""

from __future__ import annotations

import asyncio
import json
import math
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import httpx
import pytest

from generators.metrics import list_metrics
from tests.support.metrics import MONITORING, Scrape, run_promtool
from tests.support.servers.collector import TraceCollector
from tests.support.servers.installation import LocalInstallation
from tests.support.servers.process import ManagedProcess, find_free_port, is_listening, run_server
from tests.support.servers.prometheus import PrometheusServer
from tests.support.terminal import WARRENER
from tests.support.waiting import wait_until
from warrener import AsyncClient
from warrener.core.errors import UnavailableError

pytestmark = pytest.mark.prometheus

APP = "tests.support.load.app"
ROOT = Path(__file__).parents[3]
CALL = {"call": {"function": "load.plain", "args": {"n": 1}}}
PRINT_CONTEXT = 'printf \'"%s"\' "$TRACEPARENT" > "$WARRENER_OUTPUT"'
GOOD = {
    "workflow": "good",
    "tasks": {"call": CALL, "job": {"argv": ["sh", "-c", PRINT_CONTEXT], "cache": True}},
}
BAD = {"workflow": "bad", "tasks": {"job": {"argv": ["false"], "retries": {"count": 1, "delay": 0}}}}
STUCK = {"workflow": "stuck", "tasks": {"call": {"call": {"function": "absent.f"}}}}


async def scrape(port: int) -> Scrape:
    async with httpx.AsyncClient(timeout=60, verify=False) as http:
        return Scrape((await http.get(f"http://127.0.0.1:{port}/metrics")).raise_for_status().text)


@asynccontextmanager
async def run_up(directory: Path, port: int, **variables: str) -> AsyncIterator[AsyncClient]:
    env = {"WARRENER_STATE": str(directory / "state"), "WARRENER_HEALTH": f"http://127.0.0.1:{port}", **variables}
    env["PYTHONPATH"] = str(ROOT)
    command = [WARRENER, "up", "--app", APP, "--slots", "2"]
    up = ManagedProcess.start("up", command, log=directory / "up.log", env=env | {"WARRENER_LOAD_THROTTLE": "false"})
    try:
        async with AsyncClient(f"unix:{directory}/state/gateway.sock") as client:
            await wait_until(client.list_workers, lambda found: len(found) == 4, ignore=UnavailableError, timeout_s=120)
            yield client
    finally:
        await asyncio.to_thread(up.stop, grace_s=60)


@pytest.mark.slow
@pytest.mark.collector
async def test_up_exports_every_service_once_and_traces_a_rerun_after_a_restart(tmp_path: Path) -> None:
    port = find_free_port()
    async with run_server(TraceCollector(tmp_path)) as collector:
        tracing = {"OTEL_EXPORTER_OTLP_ENDPOINT": collector.url}
        async with run_up(tmp_path, port, **tracing, TRACEPARENT="inherited-1") as client:
            good, bad = await client.submit(GOOD), await client.submit(BAD)
            await client.submit(STUCK)
            assert [(await run.wait()).state for run in (good, bad)] == ["succeeded", "failed"]
            traceparent = (await client.get_task(good.id, "job")).output
            found = await wait_until(
                lambda: scrape(port),
                lambda found: (
                    found.has("warrener_runs")
                    and found.sum("warrener_runs") == found.sum("warrener_tasks") == 1
                    and found.sum("warrener_slots", state="free") == 8
                ),
                timeout_s=150,
            )
            transport = httpx.AsyncHTTPTransport(uds=str(tmp_path / "state/gateway.sock"))
            async with httpx.AsyncClient(transport=transport, timeout=60) as gateway:
                from_gateway = Scrape((await gateway.get("http://up/metrics")).text)

        async with run_up(tmp_path, port, **tracing, TRACEPARENT="inherited-2") as client:
            linked = await client.rerun(bad.id)
            for run in (await client.get_run(linked.id), await client.submit(GOOD)):
                await run.wait()
            restarted = await wait_until(
                lambda: scrape(port), lambda found: found.sum("warrener_runs_finished_total") == 2
            )
        spans = await wait_until(collector.list_spans, lambda spans: len(spans) == 11, ignore=KeyError)

    run_promtool("check", "metrics", stdin=found.text)
    documented = {item.name for title, group in list_metrics().items() for item in group if "autoscaler" not in title}
    documented.remove("warrener_gossip_members")  # A local server has no Serf cluster. The fleet's test checks this.
    exported = {family.name + "_total" * (family.type == "counter") for family in found.families}
    assert {name for name in exported if name.startswith("warrener")} == documented
    workers = [f"worker of {name}" for name in ("env", "stage", "job", "load")]
    services = dict.fromkeys(("up", "scheduler", "gossip", "gateway", *workers), 1)
    for same in (found, from_gateway):
        assert same.sum_by("warrener_build_info", "service") == services
        assert same.sum_by("warrener_runs_finished_total", "state") == {"succeeded": 1, "failed": 1}
    for attempts in ("warrener_attempts_finished_total", "warrener_worker_attempts_total"):
        assert found.sum_by(attempts, "queue", outcome="succeeded") == {"job": 1, "call.load": 1}
        assert found.sum_by(attempts, "queue", outcome="failed") == {"job": 2}
    assert found.sum_by("warrener_tasks", "queue", state="ready") == {"call.absent": 1}
    assert found.sum_by("warrener_worker_slots", "state") == {"free": 8}
    assert found.sum("warrener_gateway_requests_total", route="/api/v1/runs", method="POST") == 3
    assert restarted.sum("warrener_cache_hits_total") == 1  # Neither trace context is part of the cache key.

    (job,) = [span for span in spans if span.name == "job" and not span.is_error]
    assert traceparent == f"00-{job.trace_id}-{job.span_id}-01"
    first, second = roots = [span for span in spans if span.name == "bad"]
    assert first.trace_id != second.trace_id
    attempts = [span for span in spans if span.trace_id in (first.trace_id, second.trace_id) and span not in roots]
    assert [span.parent_id for span in attempts] == [first.span_id] * 2 + [second.span_id] * 2


def list_dashboard_queries() -> list[str]:
    """Return the dashboard's queries, with the values that Grafana would give to their variables."""
    panels = json.loads((MONITORING / "dashboard.json").read_text())["panels"]
    return [
        target["expr"].replace("$job", "warrener").replace("$__rate_interval", "10m").replace("$__range", "1h")
        for panel in panels
        for target in panel.get("targets", ())
    ]


async def wait_for_value(prometheus: PrometheusServer, query: str, expected: float) -> None:
    async def get_values() -> list[float]:
        await asyncio.sleep(0.2)  # The values change only once a second.
        return [value for _, value in prometheus.query(query)]

    await wait_until(get_values, lambda values: values == [expected], timeout_s=120)


@pytest.mark.slow
@pytest.mark.serf
async def test_prometheus_scrapes_a_fleet_and_every_dashboard_query_has_data(
    tmp_path: Path, amqp_url: str, postgresql_url: str
) -> None:
    commands = {
        name: [sys.executable, "-m", f"warrener_services.{name.partition('@')[0]}"]
        for name in ("scheduler@1", "scheduler@2", "gateway", "gossip", "job_submission")
    }
    commands["load"] = [WARRENER, "serve", "app", APP]
    commands["autoscaler"] = [sys.executable, "-m", "warrener_plugins.autoscaler"]
    ports = {name: find_free_port() for name in commands}
    group = {
        "serves": "env",
        "minimum": 2,
        "maximum": 3,
        "command": {"argv": ["true", "{count}"], "count": ["echo", "2"]},
    }
    (tmp_path / "autoscaler.yaml").write_text(json.dumps({"groups": {"builders": group}}))
    settings = {
        "PYTHONPATH": str(ROOT),
        "WARRENER_BROKER": amqp_url,
        "WARRENER_STORE": postgresql_url,
        "WARRENER_LISTEN": f"unix:{tmp_path}/gateway",
        "WARRENER_SLOTS": "2",
        "WARRENER_AUTOSCALER": str(tmp_path / "autoscaler.yaml"),
        "WARRENER_MAIL_SERVERS": f"smtp://127.0.0.1:{find_free_port()}",  # Nothing listens there.
        "WARRENER_MAIL_TO": "admin@lab.example",
    }
    prometheus = PrometheusServer(tmp_path / "prometheus", [*ports.values()], rules=MONITORING / "alerts.yml")
    # "sqlite" only prevents the installation from starting its own PostgreSQL. WARRENER_STORE selects the database.
    with LocalInstallation(tmp_path / "fleet", database="sqlite", with_serf=True, settings=settings) as fleet:
        for name, command in commands.items():
            fleet.run(name, command, WARRENER_HEALTH=f"http://127.0.0.1:{ports[name]}")
        for name, port in ports.items():
            fleet.wait_until(name, lambda port=port: is_listening(port))
        async with run_server(prometheus), AsyncClient(settings["WARRENER_LISTEN"]) as client:
            await wait_for_value(prometheus, "count(warrener_scheduler_shards == 32)", 2)
            await wait_for_value(prometheus, 'sum(warrener_slots{state="free"})', 4)
            for _ in range(3):
                await client.submit(STUCK)
            for round_number in (1, 2):  # A rate needs two samples that differ.
                workflows = [{"workflow": "good", "tasks": {"call": CALL}}] * 10 + [BAD] * 3
                for run in [await client.submit(workflow) for workflow in workflows]:
                    await run.wait()
                await wait_for_value(prometheus, "sum(warrener_runs_finished_total)", 13 * round_number)
            await client.request("test", "alerts")

            gauges = {
                "sum(warrener_runs)": 3,
                'sum(warrener_tasks{queue="call.absent", state="ready"})': 3,
                'sum(warrener_workers{state="available"})': 2,
                "sum(warrener_shards)": 64,
            }
            for query, expected in {
                **gauges,
                "sum(up)": len(ports),
                "min(warrener_dependency_up)": 1,
                'sum(warrener_runs_finished_total{workflow="bad", state="failed"})': 6,
                'sum(warrener_attempt_failures_total{queue="job", cause="exit"})': 12,
                'sum(warrener_worker_attempts_total{queue="call.load", outcome="succeeded"})': 20,
                'warrener_gossip_members{status="alive"}': 4,
                'warrener_autoscaler_workers{group="builders", state="running"}': 2,
                'warrener_notification_sends_total{channel="email", result="retry"} > bool 0': 1,
                'count(ALERTS{alertname="WarrenerQueueWithoutWorkers", queue="call.absent"})': 1,
            }.items():
                await wait_for_value(prometheus, query, expected)
            for query in list_dashboard_queries():
                assert [value for _, value in prometheus.query(query) if math.isfinite(value)], query
            for port in ports.values():
                run_promtool("check", "metrics", stdin=(await scrape(port)).text)

            ((labels, _),) = prometheus.query("warrener_shards")
            (leader,) = [name for name, port in ports.items() if labels["instance"].endswith(f":{port}")]
            fleet.kill(leader)
            await wait_for_value(prometheus, f'warrener_shards{{instance!="{labels["instance"]}"}}', 64)
            for query, expected in gauges.items():
                await wait_for_value(prometheus, query, expected)
