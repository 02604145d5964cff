"""The files of jobs on a host behind a real sshd: what travels, and what does not."""

from __future__ import annotations

import asyncio
import os
from collections import Counter
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from jobs import Worker
from ssh_servers import close_hosts, remote_target, shared_sshd
from waiting import until
from warrener.files.site import Site
from warrener.ids import WorkerName
from warrener.targets.remote.channel import Channel
from warrener_services.job_submission.performer import JobPerformer

MIB = 1024 * 1024


@pytest.fixture
async def worker(tmp_path: Path) -> AsyncIterator[Worker]:
    server, there = shared_sshd(), Site("there", tmp_path / "there")
    target = remote_target(server.client, server.port, {"root": str(there.root), "batch_system": ""})
    worker = Worker(tmp_path, target=target)
    worker.run_folder.mkdir(parents=True)
    worker.performer = JobPerformer(target, worker.secrets, site=worker.site, worker=WorkerName("job-here"), runs=there)
    yield worker
    await close_hosts()


@pytest.fixture
def travelled(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """Count the pieces of files that are written there, and fetched from there."""
    count, ask = Counter[str](), Channel.ask

    async def counted(channel: Channel, do: str, **said: Any) -> Any:
        if do in ("write", "fetch"):
            count[do] += 1
        return await ask(channel, do, **said)

    monkeypatch.setattr(Channel, "ask", counted)
    return count


async def test_a_file_travels_once_for_many_jobs_at_a_time(worker: Worker, travelled: Counter[str]) -> None:
    (worker.run_folder / "data").write_bytes(os.urandom(3 * MIB))
    jobs = [
        worker.assignment(f"tail -c 5 data > end-{n}; echo >> data", attempt=1, inputs=["data"], outputs=[f"end-{n}"])
        for n in range(8)
    ]
    for n, job in enumerate(jobs):
        job.order = job.order.model_copy(update={"n": n})
    await asyncio.gather(*map(worker.performer.perform, jobs))
    assert travelled == {"write": 3, "fetch": 8}
    assert {path.read_bytes() for path in worker.run_folder.glob("end-*")} == {
        (worker.run_folder / "data").read_bytes()[-5:]
    }


async def test_what_a_job_has_made_there_is_there_for_the_next_one(worker: Worker, travelled: Counter[str]) -> None:
    first = worker.assignment(f"head -c {2 * MIB} /dev/urandom > big", outputs=["big"])
    await worker.performer.perform(first)
    await worker.performer.forget(first.ref)
    assert travelled == {"fetch": 2}
    (worker.run_folder / "big").rename(worker.run_folder / "renamed")
    await worker.performer.perform(worker.assignment("true", attempt=2, inputs=["renamed"], outputs=["renamed"]))
    assert travelled == {"fetch": 2}


async def test_what_others_have_damaged_there_travels_again(worker: Worker, travelled: Counter[str]) -> None:
    (worker.run_folder / "data").write_text("right")
    for attempt in (1, 2):
        job = worker.assignment("cat data", attempt=attempt, inputs=["data"])
        await worker.performer.perform(job)
        for kept in (worker.folder / "there/runs").glob("*/.files/*"):
            kept.write_text("wrong")
    assert worker.said["stdout"] == "rightright"
    assert travelled == {"write": 2}


async def test_a_cut_connection_costs_a_file_nothing_but_time(worker: Worker, travelled: Counter[str]) -> None:
    data = os.urandom(20 * MIB)
    (worker.run_folder / "data").write_bytes(data)
    job = worker.assignment("cat data data > twice", inputs=["data"], outputs=["twice"])
    performing = asyncio.create_task(worker.performer.perform(job))
    for way in ("write", "fetch"):
        await until(lambda way=way: travelled[way] > 3)
        worker.target._channel.close()
    await performing
    assert (worker.run_folder / "twice").read_bytes() == data + data
    assert travelled["write"] < 25


@pytest.mark.parametrize("question", ["read", "progress", "skip", "output"])
async def test_a_job_outlasts_a_host_that_is_away_while_it_is_read(
    worker: Worker, question: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    server, ask = shared_sshd(), Channel.ask

    async def dropping(channel: Channel, do: str, **said: Any) -> Any:
        if do == question:
            monkeypatch.setattr(Channel, "ask", ask)
            server.drop()
        return await ask(channel, do, **said)

    monkeypatch.setattr(Channel, "ask", dropping)
    job = worker.assignment('echo half > "$WARRENER_PROGRESS"; sleep 0.5; echo last; echo 7 > "$WARRENER_OUTPUT"')
    performing = asyncio.create_task(worker.performer.perform(job))
    try:
        await until(lambda: performing.done() or (job.progress and "cannot be asked since" in job.progress.words))
        counts_from_s = job.runs_since_s
    finally:
        server.start()
    assert await performing == 7
    assert (worker.said["stdout"], job.progress.words, counts_from_s) == ("last\n", "half", float("inf"))
