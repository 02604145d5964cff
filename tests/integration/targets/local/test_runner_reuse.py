"""A runner takes one job after another, and nothing of one job affects the next."""

from __future__ import annotations

import asyncio
import itertools
import os
import signal
import socket
from pathlib import Path
from random import Random

import psutil
import pytest

from tests.contract.suites.targets import REF, read_output, shell, start_job, wait_for_end
from tests.support.attempts import get_runner_pid, is_alive, python
from tests.support.waiting import wait_until
from warrener.targets import attempt_dir, local
from warrener.targets.base import JobLost, JobResources
from warrener.targets.local import LocalTarget

WAIT_FOR_GO = shell("until [ -e go ]; do sleep 0.02; done")
DESCRIBE_SELF = shell(
    "env | grep -v ^WARRENER_; umask; nice; ionice; chrt -p $$ | cut -d: -f2; ls /proc/self/fd; cd /proc/self;"
    "cat coredump_filter /proc/self/timerslack_ns;"
    "grep -v locks limits; cat cgroup oom_score_adj fdinfo/0; grep -E 'Sig(Blk|Ign)|Cpus_allowed' /proc/self/status"
    "| sed -E 's/(SigIgn:.).{8}/\\1/'"  # The C library changes its internal signal 33 when it starts a thread.
)


@pytest.fixture
def start(target):
    """Provide a function that starts a job as a new attempt."""
    numbers = itertools.count()
    return lambda work: start_job(target, work, ref=REF._replace(n=next(numbers)))


@pytest.fixture
def run(target, start):
    """Provide a function that runs a job to its end, and returns its handle."""

    async def run_job(work):
        await wait_for_end(target, started := await start(work))
        return started

    return run_job


async def test_consecutive_jobs_share_runner_without_leaking_descriptors(target, job, run):
    seen = set()
    for work in [job("true"), job("echo", "a", timeout_s=60), job("no-such-command"), job("/etc"), job("false")] * 2:
        pid = get_runner_pid(target, await run(work))
        seen.add((pid, len(list(Path(f"/proc/{pid}/fd").iterdir()))))
    assert len(seen) == 1


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("script", "fields"),
    [
        ("renice -n 19 $PPID", {}),
        ("ionice -c 3 -p $PPID", {}),
        ("chrt --idle -p 0 $PPID", {}),
        ("taskset -p 1 $PPID", {}),
        ("prlimit --nofile=50 --pid $PPID", {}),
        ("echo 0 > /proc/$PPID/coredump_filter", {}),
        ("echo 9000000 > /proc/$PPID/timerslack_ns", {}),
        ("flock 0", {}),
        ("kill $PPID", {}),
        ('setsid sh -c "sleep 0.3; kill $PPID" &', {}),
        ("true", {"env": {"LEFT": "over"}, "resources": JobResources(memory_bytes=2**28, disk_bytes=1000)}),
    ],
)
async def test_job_does_not_affect_next_job(target, job, run, script, fields):
    expected = await read_output(target, await run(job(*DESCRIBE_SELF, timeout_s=60)))
    assert not expected["stderr"]
    await run(job(*shell(script), **fields))
    assert await read_output(target, await run(job(*DESCRIBE_SELF))) == expected


async def test_runner_that_has_seen_secrets_exits(target, job, run):
    assert not is_alive(get_runner_pid(target, await run(job("true", secrets={"PASSWORD": "canary"}))))


@pytest.mark.slow
async def test_usage_covers_only_own_job(target, job, run):
    large = await run(job(*python("import time; data = b'x' * 2**27\nwhile time.process_time() < 0.3: pass")))
    small = await run(job("true"))
    assert get_runner_pid(target, large) == get_runner_pid(target, small)
    first, second = [(await wait_for_end(target, started)).usage for started in (large, small)]
    assert second.memory_bytes < 2**25 < 2**27 < first.memory_bytes
    assert second.cpu_s < first.cpu_s


@pytest.mark.parametrize("observer", ["same worker", "other worker", "other worker without report"])
async def test_finished_job_is_not_confused_with_next_job(target, job, start, tmp_path, monkeypatch, observer):  # noqa: PLR0917
    monkeypatch.setattr(local, "STOP_TIMEOUT_S", 0)
    await wait_for_end(target, first := await start(job("true")))
    second = await start(job(*WAIT_FOR_GO))
    assert get_runner_pid(target, first) == get_runner_pid(target, second)
    assert [attempt_dir.is_running(target.get_attempt_dir(one.ref)) for one in (first, second)] == [False, True]
    if is_lost := observer.endswith("without report"):
        (target.get_attempt_dir(first.ref) / "exit.json").unlink()
    other = target if observer == "same worker" else LocalTarget(tmp_path / "attempts")
    await other.kill(first, "cancelled")
    assert isinstance(await wait_for_end(other, first), JobLost) == is_lost
    (tmp_path / "go").touch()
    ended = await wait_for_end(target, second)
    assert (ended.exit_code, ended.error) == (0, None)


@pytest.mark.slow
async def test_stop_at_any_moment_never_reaches_next_job(target, job, start, tmp_path):
    rng, other = Random(1), LocalTarget(tmp_path / "attempts")

    async def stop_soon(started):
        await asyncio.sleep(rng.uniform(0, 0.004))
        await rng.choice([target, other]).kill(started, "cancelled")

    for _ in range(60):
        stopping = asyncio.create_task(stop_soon(first := await start(job("true"))))
        await wait_for_end(target, first)
        ended = await wait_for_end(target, await start(job("sleep", "0.005")))
        await stopping
        assert (ended.exit_code, ended.stop_reason, ended.error) == (0, None, None)


async def test_runner_that_another_worker_watches_exits_after_its_job(target, job, start, tmp_path):
    started = await start(job(*WAIT_FOR_GO))
    await LocalTarget(tmp_path / "attempts").poll([started], 0)
    (tmp_path / "go").touch()
    assert (await wait_for_end(target, started)).exit_code == 0
    assert not is_alive(get_runner_pid(target, started))


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM, signal.SIGHUP])
async def test_signalled_idle_runner_is_replaced(target, job, run, number):
    os.kill(get_runner_pid(target, await run(job("true"))), number)
    ended = await wait_for_end(target, await run(job("true")))
    assert (ended.exit_code, ended.error) == (0, None)


async def test_signal_that_arrives_together_with_a_job_does_not_stop_the_job(target, job, run, monkeypatch):
    """The runner shares a core with this process and cannot preempt it, so it wakes up after both have arrived."""
    cores = os.sched_getaffinity(0)
    pid = get_runner_pid(target, await run(job("true")))
    send_fds = socket.send_fds

    def signal_and_send(*args):
        monkeypatch.setattr(socket, "send_fds", send_fds)
        os.kill(pid, signal.SIGTERM)
        return send_fds(*args)

    await wait_until(lambda: psutil.Process(pid).status() == psutil.STATUS_SLEEPING)
    os.sched_setaffinity(pid, [min(cores)])
    os.sched_setscheduler(pid, os.SCHED_BATCH, os.sched_param(0))
    monkeypatch.setattr(socket, "send_fds", signal_and_send)
    os.sched_setaffinity(0, [min(cores)])
    try:
        started = await run(job("true"))
    finally:
        os.sched_setaffinity(0, cores)
    assert socket.send_fds is send_fds
    assert get_runner_pid(target, started) != pid
    assert (await wait_for_end(target, started)).exit_code == 0


async def test_runners_exit_without_worker_once_they_are_idle(target, job, start, run, tmp_path):
    busy, idle = await start(job(*WAIT_FOR_GO)), await run(job("true"))
    target.close()
    await wait_until(lambda: not is_alive(get_runner_pid(target, idle)), timeout_s=8)  # Less than the idle timeout.
    (tmp_path / "go").touch()
    await wait_until(lambda: not is_alive(get_runner_pid(target, busy)), timeout_s=8)
    assert attempt_dir.read_exit_status(target.get_attempt_dir(busy.ref)).exit_code == 0


@pytest.mark.slow
async def test_sockets_of_exited_idle_runners_are_closed(target, job, start, run, tmp_path):
    *burst, last = [await start(job(*shell(f"until [ -e go{n} ]; do sleep 0.02; done"))) for n in range(6)]
    for n, started in enumerate([*burst, last]):
        (tmp_path / f"go{n}").touch()
        await wait_for_end(target, started)
    open_count = len(list(Path("/proc/self/fd").iterdir()))
    for pid in (pids := [get_runner_pid(target, started) for started in burst]):
        os.kill(pid, signal.SIGTERM)
    await wait_until(lambda: not any(map(is_alive, pids)))
    await run(job("true"))
    assert len(list(Path("/proc/self/fd").iterdir())) <= open_count - len(burst)
