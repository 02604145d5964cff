"""What the runner in a Pod guarantees beyond the conformance suite, in an image without Python or a C library."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from tests.contract.suites.targets import is_running, output_contains, read_output, shell, start_job, wait_for_end
from tests.support.kubernetes import build_config, close_providers, evict_pod, make_target
from tests.support.servers.kubernetes import BUSYBOX_IMAGE, Namespace
from tests.support.waiting import wait_until
from warrener.targets.base import Job, JobHandle, JobLost, Target
from warrener_plugins.kubernetes import protocol


@pytest.fixture
async def start(kubernetes_namespace: Namespace, runner_image: str, tmp_path: Path) -> AsyncIterator[Any]:
    """Provide a function that starts a script as root."""
    config = build_config(kubernetes_namespace.kubeconfig, runner_image, tmp_path, image=BUSYBOX_IMAGE, run_as_user=0)
    target = make_target(tmp_path / "state", config)

    async def start(script: str, **fields: Any) -> tuple[Target, JobHandle]:
        return target, await start_job(target, Job(shell(script), **{"directory": tmp_path / "run", **fields}))

    yield start
    await close_providers()


async def test_job_can_neither_forge_records_nor_leak_secrets(start, kubernetes_namespace: Namespace) -> None:
    script = r"""exec 2>/dev/null
        printf 'result\t0\t1\t\n'
        printf 'stderr\t0\tforged\t\n' >/proc/1/fd/1
        seq 2000 >/dev/termination-log
        kill -KILL 1
        echo $KEY | head -c 4; sleep 0.1; echo $KEY | tail -c +5
        echo "1/2 $KEY" >$WARRENER_PROGRESS; echo "[\"$KEY\"]" >$WARRENER_OUTPUT
        exit 3"""
    target, job = await start(script, secrets={"KEY": "canary-bird"})
    assert (await wait_for_end(target, job)).exit_code == 3
    assert (await read_output(target, job))["both"] == "result\t0\t1\t\n***\n"
    assert await asyncio.to_thread(target.open_output(job).read_result, 100) == b'{"$withheld":true}'
    (pod,) = kubernetes_namespace.list_objects("pods")
    assert "ry-bird" not in f"{pod} {kubernetes_namespace.kubectl('logs', pod['metadata']['name'])}"


async def test_large_result_survives_log_rotation(start, kubernetes_namespace: Namespace, tmp_path: Path) -> None:
    script = "seq 9000 >$WARRENER_OUTPUT; echo first; head -c 3000000 /dev/zero; touch written"
    target, job = await start(f"{script}; until [ -e go ]; do sleep 1; done")
    await wait_until((tmp_path / "run/written").exists, timeout_s=300)
    name = kubernetes_namespace.list_objects("pods")[0]["metadata"]["name"]
    while not is_running((await target.poll([job], 1))[job.ref]):
        pass
    while "first" in kubernetes_namespace.kubectl("logs", name, "--limit-bytes=100"):
        await asyncio.sleep(2)
    (tmp_path / "run/go").touch()
    assert (await wait_for_end(target, job)).exit_code == 0
    result = await asyncio.to_thread(target.open_output(job).read_result, 100_000)
    assert [*map(int, result.split())] == [*range(1, 9001)]


async def test_evicted_job_that_exits_with_zero_is_lost(start, kubernetes_namespace: Namespace) -> None:
    target, job = await start("trap 'exit 0' TERM; echo started; while :; do sleep 1; done")
    await wait_until(lambda: output_contains(target, job, "started"), timeout_s=300)
    evict_pod(kubernetes_namespace, kubernetes_namespace.list_objects("pods")[0]["metadata"]["name"])
    assert isinstance(await wait_for_end(target, job), JobLost)


async def test_runner_image_of_another_version_is_rejected(start, runner_image: str, monkeypatch) -> None:
    actual = protocol.get_runtime_version()
    monkeypatch.setattr(protocol, "get_runtime_version", lambda: "Warrener 99")
    ended = await wait_for_end(*await start("true"))
    assert ended.stop_reason == "rejected"
    assert f"{runner_image} has {actual}, but the worker is Warrener 99" in ended.error
