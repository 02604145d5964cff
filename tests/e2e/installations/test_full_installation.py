"""A full installation on RabbitMQ, PostgreSQL and Serf: the mock orchestrator submits runs, and a worker is killed."""

from __future__ import annotations

import asyncio
import json
import os
import sys
from pathlib import Path

import pytest

from tests.support.asyncio_debug import DEBUG_ENV, list_unsafe_calls
from tests.support.mail_server import CertificateAuthority, run_mail_server
from tests.support.sampling import case_count
from tests.support.servers.installation import SERVICES, LocalInstallation
from tests.support.waiting import wait_until
from warrener import AsyncClient
from warrener.core.errors import UnavailableError

ROOT = Path(__file__).parents[3]
RUNS = case_count(40)
VICTIM = "job-submission"


@pytest.mark.serf
async def test_killed_worker_loses_no_run_and_causes_alert_email(
    tmp_path: Path, amqp_url: str, postgresql_url: str
) -> None:
    authority = CertificateAuthority(tmp_path)
    async with run_mail_server(tls=authority.make_server_context("127.0.0.1")) as smtp:
        settings = {
            "WARRENER_BROKER": amqp_url,
            "WARRENER_STORE": postgresql_url,
            "WARRENER_LISTEN": f"unix:{tmp_path}/gateway",
            "WARRENER_PUBLIC_URL": "https://lab.example",
            "WARRENER_SLOTS": "4",
            "WARRENER_LEASE": "10s",
            "WARRENER_MAIL_SERVERS": f"smtp://127.0.0.1:{smtp.port}",
            "WARRENER_MAIL_CA": str(authority.file),
            "WARRENER_MAIL_FROM": "warrener@lab.example",
            "WARRENER_MAIL_TO": "admin@lab.example",
            **DEBUG_ENV,
        }
        # "sqlite" only prevents the installation from starting its own PostgreSQL. WARRENER_STORE selects the database.
        with LocalInstallation(tmp_path / "fleet", database="sqlite", with_serf=True, settings=settings) as fleet:
            fleet.start()
            async with AsyncClient(settings["WARRENER_LISTEN"]) as client:
                await wait_until(
                    client.list_workers, lambda workers: len(workers) == 3, ignore=UnavailableError, timeout_s=90
                )
                orchestrator = await asyncio.create_subprocess_exec(
                    *[sys.executable, "-m", "scripts.orchestrator", "--runs", str(RUNS)],
                    *["--slow", "0.3", "--timeout", "200", "--history", str(tmp_path / "history.jsonl")],
                    cwd=ROOT,
                    env=os.environ | fleet.settings,
                    stdout=asyncio.subprocess.PIPE,
                    stderr=asyncio.subprocess.PIPE,
                )
                try:
                    await wait_until(lambda: _has_running_job(client), timeout_s=90)
                    held = await client.submit(
                        {"workflow": "held", "tasks": {"t": {"shell": "sleep 30", "priority": 9, "on_lost": "hold"}}}
                    )
                    await wait_until(
                        lambda: client.get_status(held.id),
                        lambda run: "running" in [t.state for t in run.tasks],
                        timeout_s=90,
                    )
                    await asyncio.to_thread(fleet.kill, "job_submission")
                    fleet.start("job_submission@2")
                    output, errors = await orchestrator.communicate()
                finally:
                    if orchestrator.returncode is None:
                        orchestrator.kill()
                        await orchestrator.communicate()
            (alert, *_) = await smtp.wait_for_mails(1)

    assert list_unsafe_calls(*map(fleet.read_log, (*SERVICES, "job_submission@2"))) == []
    assert orchestrator.returncode == 0, errors.decode()
    totals = json.loads(output.splitlines()[-1])
    assert (totals["accepted"], totals["lost"], totals["duplicated"]) == (RUNS, 0, 0)
    assert alert["Subject"].startswith(f"[warrener] Worker lost: {VICTIM}")
    assert f"https://lab.example/runs/{held.id}" in alert.get_body("plain").get_content()
    assert smtp.recipients[0] == "admin@lab.example"


@pytest.mark.serf
@pytest.mark.slow
async def test_label_set_through_serf_starts_a_waiting_task(tmp_path: Path, amqp_url: str, postgresql_url: str) -> None:
    address = f"unix:{tmp_path}/gateway"
    settings = {"WARRENER_BROKER": amqp_url, "WARRENER_STORE": postgresql_url, "WARRENER_LISTEN": address}
    workflow = {"workflow": "train", "tasks": {"fit": {"shell": "true", "requires": ["cuda == '12.4'"]}}}
    with LocalInstallation(tmp_path / "fleet", database="sqlite", with_serf=True, settings=settings) as fleet:
        fleet.start("gateway", "scheduler", "gossip", "job_submission")
        async with AsyncClient(address) as client:
            await wait_until(client.list_workers, ignore=UnavailableError, timeout_s=90)
            run = await client.submit(workflow)
            other = await client.submit({"workflow": "w", "tasks": {"t": {"shell": "true"}}})
            await other.wait(60)
            assert [task.state for task in (await client.get_status(run.id)).tasks] == ["ready"]

            await asyncio.to_thread(fleet.get_agent("job_submission").set_tag, "cuda", "12.4")
            assert (await run.wait(60)).state == "succeeded"


async def _has_running_job(client: AsyncClient) -> bool:
    for run in (await client.list_runs(state=["running"])).runs:
        if any(task.state == "running" for task in (await client.get_status(run.id)).tasks):
            return True
    return False
