"""The files of jobs on a host behind a real sshd: what travels, and what does not."""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
from collections import Counter
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest

from tests.support.job_executor_harness import Worker
from tests.support.servers.sshd import SshServer
from tests.support.ssh import close_hosts, remote_target, shared_sshd
from tests.support.waiting import until
from warrener.core.errors import TaskFailed
from warrener.core.ids import WorkerName
from warrener.fs.site import Site
from warrener.targets.remote.channel import Channel
from warrener_services.job_submission.executor import JobPerformer
from warrener_services.job_submission.file_stager import Carried

MIB = 1024 * 1024


def worker_at(folder: Path, root: Path, **said: Any) -> Worker:
    """Return a life of a worker whose jobs have this root behind SSH."""
    server, there = shared_sshd(), Site("there", root)
    target = remote_target(server.client, server.port, {"root": str(root), "batch_system": "", **said})
    worker = Worker(folder, target=target)
    worker.run_folder.mkdir(parents=True, exist_ok=True)
    worker.performer = JobPerformer(
        target,
        worker.secrets,
        site=worker.site,
        worker=WorkerName("job-here"),
        carried=Carried(target, worker.site, there),
    )
    return worker


@pytest.fixture
async def worker(sshd: SshServer, tmp_path: Path) -> AsyncIterator[Worker]:
    yield worker_at(tmp_path, tmp_path / "there")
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
        for kept in (worker.folder / "there/inputs").iterdir():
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
    sshd: SshServer, worker: Worker, question: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    server, ask = sshd, Channel.ask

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


async def test_a_job_says_that_its_host_is_down_until_it_has_started(
    sshd: SshServer, worker: Worker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("warrener.targets.remote.target._AGAIN_S", 0.1)
    server, job = sshd, worker.assignment("true")
    server.drop()
    performing = asyncio.create_task(worker.performer.perform(job))
    try:
        await until(lambda: job.progress and job.progress.down)
    finally:
        server.start()
    await performing
    assert not job.progress.down


async def test_another_run_finds_its_file_in_the_cache(worker: Worker, travelled: Counter[str]) -> None:
    for run in ("000000000000000a", "000000000000000b"):
        job = worker.assignment(f"cat {run}", inputs=[run])
        job.order = job.order.model_copy(update={"run": run})
        worker.site.run_folder(run).mkdir()
        (worker.site.run_folder(run) / run).write_text("same")
        await worker.performer.perform(job)
        await worker.performer.forget(job.ref)
    assert (worker.said["stdout"], travelled) == ("samesame", {"write": 1})


@pytest.mark.parametrize("is_damaged", [False, True])
async def test_the_next_life_goes_on_with_half_a_file(
    worker: Worker, travelled: Counter[str], is_damaged: bool
) -> None:
    data, there = os.urandom(4 * MIB), worker.folder / "there"
    (worker.run_folder / "data").write_bytes(data)

    def die(sentence: str) -> None:
        if sentence == "its inputs travel: 3 MiB of 4 MiB":
            raise InterruptedError

    first = worker.assignment(inputs=["data"])
    with pytest.raises(TaskFailed):
        await Carried(worker.target, worker.site, Site("there", there)).bring(first.order, ["data"], die)
    if is_damaged:
        next(there.glob("inputs/.*.part")).write_bytes(bytes(3 * MIB))
    travelled.clear()
    again = worker_at(worker.folder, there)
    await again.performer.perform(again.assignment("sha256sum data", attempt=2, inputs=["data"]))
    assert again.said["stdout"].startswith(sha256(data).hexdigest())
    assert travelled == {"write": 5 if is_damaged else 1}


async def test_a_job_waits_for_room_and_says_so(worker: Worker, small_disk: Path) -> None:
    subprocess.run(["mount", "-o", "remount,size=8m", small_disk], check=True)
    tight = worker_at(worker.folder, small_disk)
    (small_disk / "of others").write_bytes(bytes(4 * MIB))
    (tight.run_folder / "data").write_bytes(os.urandom(2 * MIB))
    (tight.run_folder / "huge").write_bytes(bytes(5 * MIB))
    job = tight.assignment("wc -c < data", inputs=["data"])
    performing = asyncio.create_task(tight.performer.perform(job))
    await until(lambda: job.progress and "are free there, 4 MiB are to come" in job.progress.words)
    (small_disk / "of others").unlink()
    await performing
    assert (tight.said["stdout"], job.progress.words) == (f"{2 * MIB}\n", "")
    never = tight.assignment(attempt=2, inputs=["huge"])
    assert "they need 10 MiB with their copies, and the disk has 8 MiB" in str(await tight.failure(never))
    for one in (job, never):
        await tight.performer.forget(one.ref)
    assert not list(small_disk.glob("work/*"))


async def test_modules_that_were_purged_or_changed_there_come_again(worker: Worker) -> None:
    await worker.target.found()
    (program,) = (worker.folder / "there/bin").iterdir()
    (program / "warrener/ids.py").unlink()
    (program / "warrener/targets/runner.py").write_text("raise SystemExit(3)")
    worker.target.close()
    assert await asyncio.wait_for(worker.performer.perform(worker.assignment()), 60) == {"exit_code": 0}


async def test_readers_leave_the_threads_free_that_a_new_login_needs(
    sshd: SshServer, worker: Worker, monkeypatch: pytest.MonkeyPatch
) -> None:
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
    server, ask = sshd, Channel.ask

    async def cutting(channel: Channel, do: str, **said: Any) -> Any:
        answer = await ask(channel, do, **said)
        if do == "skip":  # its thread goes on to read
            monkeypatch.setattr(Channel, "ask", ask)
            server.drop()
            server.start()
            await until(lambda: channel.is_cut)
        return answer

    monkeypatch.setattr(Channel, "ask", cutting)
    assert await asyncio.wait_for(worker.performer.perform(worker.assignment()), 45) == {"exit_code": 0}


async def test_a_job_has_all_inputs_though_its_folder_was_given_back_unheard(worker: Worker) -> None:
    there = Site("there", worker.folder / "there")
    carried, (first, second) = (
        Carried(worker.target, worker.site, there),
        (worker.assignment(attempt=n) for n in (1, 2)),
    )
    for name in ("cached", "new"):
        (worker.run_folder / name).write_text(name)
    await carried.bring(first.order, ["cached"])
    folder = carried.folder_of(second.ref)
    await carried.bring(second.order, ["cached", "new"], lambda _: shutil.rmtree(folder.parent))
    assert sorted(path.name for path in folder.iterdir()) == ["cached", "new"]


async def test_a_job_goes_on_from_the_state_that_it_has_saved_there(worker: Worker) -> None:
    script = 'cd "$WARRENER_CHECKPOINT"; [ -z "$WARRENER_RESUME" ] || exec cat state; echo half > state; exit 85'
    assert (await worker.failure(worker.assignment(script, checkpoint={"exit": 85}))).exit_code == 85
    await worker.performer.perform(worker.assignment(script, checkpoint={"exit": 85}, attempt=2))
    assert worker.said["stdout"] == "half\n"


async def test_new_work_finds_no_checkpoint_and_the_old_one_is_removed(worker: Worker) -> None:
    script = 'cd "$WARRENER_CHECKPOINT"; echo "resume=${WARRENER_RESUME:-}" $(ls -A . ..); echo old > state'
    await worker.performer.perform(worker.assignment(script, checkpoint={"exit": 85}))
    worker.said["stdout"] = ""
    await worker.performer.perform(worker.assignment(script, checkpoint={"exit": 85}, attempt=2, first_attempt=2))
    assert worker.said["stdout"] == "resume= .: ..: 2\n"
