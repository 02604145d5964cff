"""A week in the life of a research institute's installation, created by running workflows on the sample fleet."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, TypeVar

from tests.support.waiting import wait_until
from warrener.api.runs import RunPage
from warrener.broker.base import Broker, Message
from warrener.broker.topology import REPORTS_EXCHANGE
from warrener.client.async_client import AsyncClient
from warrener.model.run_states import FINAL_RUN_STATES
from warrener.workflows.yaml_reader import parse_yaml

T = TypeVar("T")

WORKFLOWS = Path(__file__).with_name("workflows")
_FAMILY = ["NA12878", "NA12891", "NA12892", "NA19238", "NA19239", "NA19240"]
_DEPLOYMENTS = {
    "daily-sales": "grace",
    "sales-report": "grace",
    "weekly-forecast": "grace",
    "satellite-ingest": "kenji",
    "variant-calling": "ada",
    "model-sweep": "noor",
}


def read_workflow(name: str) -> dict[str, Any]:
    """Return the definition of a sample workflow."""
    definition, _ = parse_yaml((WORKFLOWS / f"{name}.yaml").read_text(), name)
    assert isinstance(definition, dict)
    return definition


async def poll_until(poll: Callable[[], Awaitable[T]], condition: Callable[[T], object] = bool) -> T:
    """Poll the gateway until `condition` accepts the result. Polling faster would cost more than the runs do."""
    result: T = await wait_until(poll, condition, timeout_s=240, interval_s=0.3)
    return result


async def wait_for_tasks(client: AsyncClient, run: str, state: str, count: int = 1) -> None:
    """Wait until at least `count` tasks or map items of a run are in a state."""
    await poll_until(lambda: client.list_tasks(run, state=[state]), lambda page: len(page.tasks) >= count)


async def acknowledge_alert(client: AsyncClient, text: str, *, by: str, note: str) -> None:
    """Wait for the first alert that mentions a text, and acknowledge it."""

    async def find() -> list[int]:
        return [alert.id for alert in await client.get("alerts") if text in alert.model_dump_json()]

    await client.request("ack", f"alert/{min(await poll_until(find))}", by=by, note=note)


async def create_realistic_data(client: AsyncClient, broker: Broker) -> dict[str, str]:
    """Run the sample workflows, and return the IDs of the notable runs by a name for each, such as `failed`."""
    builder = _Builder(client)
    await builder.configure()
    await builder.run_history()
    await builder.start_unfinished_runs()
    await _cause_incidents(client, broker)
    return builder.runs


class _Builder:
    def __init__(self, client: AsyncClient) -> None:
        self.runs: dict[str, str] = {}
        self._client = client
        self._today = datetime.now(UTC).date()

    async def configure(self) -> None:
        client = self._client
        await client.apply(
            {"limits": {"warehouse-writers": {"maximum": 2, "reason": "More writers cause lock timeouts."}}}
        )
        await client.apply(
            {"limits": {"copernicus-api": {"maximum": 4, "rate": "60/m", "reason": "The archive's terms of use."}}}
        )
        policy = {"shares": {"by": "owner", "weights": {"ada": 3, "grace": 2, "kenji": 2}, "half_life": "1d"}}
        await client.apply({"policy": policy})
        cluster = {
            "max": {"cpus": 128, "memory": "500GiB", "timeout": "2d"},
            "defaults": {"memory": "2GiB", "timeout": "1h"},
        }
        programs = {"gromacs": {"hpc": {"modules": ["gromacs/2024"], "argv": ["gmx"]}}}
        await client.apply({"targets": {"hpc": cluster}, "programs": programs})
        first_version: dict[str, Any] = read_workflow("daily-sales") | {"version": "1.7"}
        first_version["schedule"]["cron"] = "0 3 * * *"
        await client.deploy(first_version, owner="grace", by="grace")
        for name, owner in _DEPLOYMENTS.items():
            await client.deploy(read_workflow(name), owner=owner, by=owner)

    async def run_history(self) -> None:
        """Create the finished runs, oldest first."""
        client = self._client
        await self._submit("deleted", "daily-sales", "grace", {"day": self._get_day(90), "currency": "CHF"})
        await self._wait_until_idle()
        await client.create_backfill("daily-sales", self._get_day(9), self._get_day(6), parallel=2, by="grace")
        await self._wait_until_idle()
        for days_ago in (5, 4, 3, 2):
            await client.trigger("satellite-ingest", {"orbit": 22 + 14 * days_ago})
            await client.trigger("daily-sales", {"day": self._get_day(days_ago)})
            await self._wait_until_idle()

        family = {"cohort": "ceph-trios", "samples": _FAMILY}
        await self._submit("succeeded", "variant-calling", "ada", family, tags=["grant=r01-2291", "wgs"])
        await self._submit("map", "model-sweep", "noor", note="A first look at deeper networks.", tags=["land-cover"])
        await self._wait_until_idle()

        cancelled = await self._submit("cancelled", "rebuild-table", "tomas", {"table": "dim_customer"})
        await wait_for_tasks(client, cancelled, "succeeded")
        await wait_for_tasks(client, cancelled, "running")
        await client.cancel(cancelled, reason="Started against the wrong replica.")
        await self._submit("cached", "variant-calling", "ada", family | {"min_quality": 30}, tags=["wgs"])
        tiles = {"orbit": 108, "tiles": ["32UMU", "32UNU", "32UPU", "32TMT", "32TNT"]}
        self.runs["chained-maps"] = (await client.trigger("satellite-ingest", tiles)).id
        cohort = {"cohort": "finnish-pilot", "samples": ["HG00171", "HG00173", "HG00174"]}
        await self._submit("failed-job", "variant-calling", "ada", cohort, tags=["wgs", "pilot"])
        self.runs["failed"] = (await client.trigger("daily-sales", {"day": self._get_day(1), "currency": "CHF"})).id
        await self._wait_until_idle()

    async def start_unfinished_runs(self) -> None:
        """Start runs that stay as they are: running, paused, or waiting for one of many reasons."""
        client = self._client
        cohort = {"cohort": "han-chinese", "samples": [f"HG00{n}" for n in (403, 404, 406, 407, 513, 514)]}
        running = await self._submit("running", "variant-calling", "ada", cohort, tags=["grant=r01-2291", "wgs"])
        sweep = await self._submit("waits-for-slot", "model-sweep", "noor", {"epochs": 300}, tags=["land-cover"])
        for name, table in (("holds-limit", "fact_sales"), ("paused", "fact_refunds")):
            run = await self._submit(name, "rebuild-table", "tomas", {"table": table})
            await wait_for_tasks(client, run, "succeeded")
            await wait_for_tasks(client, run, "running")
        await client.pause(self.runs["paused"], reason="Waiting for the database upgrade.")
        self.runs["waits-for-limit"] = (await client.trigger("daily-sales", {"day": self._get_day(1)})).id
        await self._submit("waits-for-approval", "publish-catalogue", "tomas")
        self.runs["waits-for-sensor"] = (await client.trigger("weekly-forecast")).id
        await self._submit("waits-for-worker", "protein-folding", "ada", priority=7)
        await self._submit("waits-for-retry", "partner-export", "grace")

        await wait_for_tasks(client, running, "succeeded", 9)
        await wait_for_tasks(client, sweep, "running", 4)
        await wait_for_tasks(client, self.runs["waits-for-limit"], "succeeded", 4)
        for name in ("waits-for-approval", "waits-for-worker", "waits-for-retry"):
            await wait_for_tasks(client, self.runs[name], "succeeded")
        await client.pause("schedule/weekly-forecast", reason="The price list is late.")

    async def _submit(
        self, name: str, workflow: str, owner: str, params: Mapping[str, Any] | None = None, **options: Any
    ) -> str:
        self.runs[name] = (await self._client.submit(read_workflow(workflow), params, owner=owner, **options)).id
        return self.runs[name]

    async def _wait_until_idle(self) -> None:
        """Wait until all runs have finished, including the report that each loaded day triggers."""

        def is_idle(page: RunPage) -> bool:
            loads = sum(run.workflow == "daily-sales" and run.state == "succeeded" for run in page.runs)
            reports = sum(run.workflow == "sales-report" for run in page.runs)
            return reports >= loads and all(run.state in FINAL_RUN_STATES for run in page.runs)

        await poll_until(lambda: self._client.list_runs(limit=200), is_idle)

    def _get_day(self, days_ago: int) -> str:
        return str(self._today - timedelta(days=days_ago))


async def _cause_incidents(client: AsyncClient, broker: Broker) -> None:
    """Create a drain, dead letters and alerts, one of which is acknowledged."""
    await client.pause("host/node-03", reason="Kernel update on Friday.")
    await client.announce("prices/last-week", uri="s3://pricing/2026/week-52.parquet")
    await client.apply({"sources": {"price-feed": {"map": {"announce": "prices/{{ event.week }}"}}}})
    await client.ingest("price-feed", ['{"week": '])
    bodies = [b'{"owner": "portal", "workflow": {"workflow": "blast", "tasks"', b'{"owner": "portal", "runs": []}']
    for number, body in enumerate(bodies):
        await broker.publish(Message(REPORTS_EXCHANGE, "submissions", "submit/1", body, f"portal-{number}"))
    await broker.publish(Message(REPORTS_EXCHANGE, "0", "reports/9", b'{"worker": "job-node-07"}', "job-node-07-1"))
    await poll_until(lambda: client.get("dead-letters"), lambda letters: len(letters) >= 3)
    await acknowledge_alert(client, "price-feed", by="tomas", note="I have asked the provider to send it again.")
