"""Tests how the Kubernetes target reports each kind of failure, on a real cluster."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from tests.contract.suites.targets import (
    REF,
    is_running,
    output_contains,
    read_output,
    shell,
    start_job,
    wait_for_end,
)
from tests.support.kubernetes import ApiRelay, build_config, close_providers, evict_pod, make_provider
from tests.support.servers.kubernetes import BUSYBOX_IMAGE, Namespace
from tests.support.waiting import wait_until
from warrener.core.doctor_findings import DoctorCheckStatus
from warrener.core.errors import TaskFailedError
from warrener.targets.base import (
    Job,
    JobActive,
    JobFinished,
    JobHandle,
    JobLost,
    JobResources,
    JobStatusUnknown,
    TargetUnreachable,
)
from warrener_plugins.kubernetes.errors import KubernetesError
from warrener_plugins.kubernetes.protocol import SCRATCH_DIR
from warrener_plugins.kubernetes.provider import KubernetesTargetProvider
from warrener_plugins.kubernetes.target import KubernetesTarget

MIB = 1024 * 1024
TIMEOUT_S = 200
FOREVER = "trap 'echo bye; exit 0' TERM; echo started; sleep 600 & wait"


def make_job(script: str = "true", **fields: Any) -> Job:
    return Job(shell(script), Path(SCRATCH_DIR, "work"), **fields)


async def wait_for_reason(target: KubernetesTarget, job: JobHandle, text: str) -> JobActive | JobStatusUnknown:
    states = await wait_until(
        lambda: target.poll([job], 5), lambda found: text in found[job.ref].reason, timeout_s=TIMEOUT_S
    )
    return states[job.ref]


@dataclass
class Site:
    namespace: Namespace
    image: str
    directory: Path
    numbers: count = field(default_factory=count)

    def make_provider(self, settings: dict[str, str] | None = None, **config: Any) -> KubernetesTargetProvider:
        values = {"kubeconfig": self.namespace.kubeconfig, "runner_image": self.image, "volume": None} | config
        return make_provider(self.directory, build_config(**values), storage="s3://unused", **settings or {})

    async def start(self, target: KubernetesTarget, job: Job) -> JobHandle:
        return await start_job(target, job, REF._replace(n=next(self.numbers)))

    async def start_forever(self, target: KubernetesTarget) -> JobHandle:
        job = await self.start(target, make_job(FOREVER))
        await wait_until(lambda: output_contains(target, job, "started"), timeout_s=TIMEOUT_S)
        return job

    async def run(self, job: Job, **config: Any) -> JobFinished | JobLost:
        target = self.make_provider(**config).target
        return await wait_for_end(target, await self.start(target, job))

    def get_pod_name(self, job: JobHandle) -> str:
        names = [pod["metadata"]["name"] for pod in self.namespace.list_objects("pods")]
        return next(name for name in names if job.ref.file_name in name)

    async def wait_until_empty(self) -> None:
        await wait_until(
            lambda: not self.namespace.list_objects("jobs,pods,secrets"), timeout_s=TIMEOUT_S, interval_s=1
        )


@pytest.fixture
async def site(kubernetes_namespace: Namespace, runner_image: str, tmp_path: Path) -> AsyncIterator[Site]:
    label = "pod-security.kubernetes.io/enforce=restricted"
    kubernetes_namespace.kubectl("label", "namespace", kubernetes_namespace.name, label)
    yield Site(kubernetes_namespace, runner_image, tmp_path)
    await close_providers()


async def test_job_is_restricted_private_and_removed(site: Site) -> None:
    target = site.make_provider().target
    other = Site(site.namespace, site.image, site.directory / "other").make_provider().target
    script = 'id -u; test -e /var/run/secrets || echo no token; printf "%020000d" 0 >"$WARRENER_OUTPUT"'
    job = await start_job(target, make_job(script, secrets={"KEY": "canary"}), metadata="canary")
    assert await other.list_jobs() == []
    await other.kill(job, "cancelled")
    await wait_for_end(other, job)
    await other.clean_up(job)

    assert (await wait_for_end(target, job)).exit_code == 0
    assert (await read_output(target, job))["both"] == "1000\nno token\n"
    assert target.open_output(job).read_result(MIB) == b"0" * 20_000
    assert "canary" not in json.dumps(site.namespace.list_objects("jobs,pods"))
    await target.clean_up(job)
    await site.wait_until_empty()


async def test_pods_that_cannot_start_are_rejected_with_the_clusters_reason(site: Site) -> None:
    without_shell = site.namespace.cluster.import_image("localhost/empty:1", [bytes(1024)])
    configs = {
        "127.0.0.1:1/missing:1 cannot be pulled": {"image": "127.0.0.1:1/missing:1", "start_error_timeout": "1s"},
        "InvalidImageName": {"runner_image": "Not Valid"},
        'CreateContainerConfigError: secret "missing" not found': {"env_from_secrets": ["missing"]},
        'serviceaccount "missing" not found': {"service_account": "missing"},
        "violates PodSecurity": {"run_as_user": 0},
        "StartError": {"runner_image": without_shell},
        "no Pod runtime": {"runner_image": BUSYBOX_IMAGE},
    }
    results = await asyncio.gather(*(site.run(make_job(), **config) for config in configs.values()))
    for expected, ended in zip(configs, results, strict=True):
        assert ended.stop_reason == "rejected"
        assert expected in ended.error
    later = site.make_provider().target
    assert {(await wait_for_end(later, job)).error for job in await later.list_jobs()} == {one.error for one in results}
    with pytest.raises(TaskFailedError, match=r"unknown field.*oprator"):
        await site.run(make_job(), tolerations=[{"oprator": "Exists"}])


async def test_exceeding_memory_or_disk_is_the_jobs_fault(site: Site) -> None:
    memory, disk = await asyncio.gather(
        site.run(make_job("python3 -c 'b\"x\" * 10**9'", resources=JobResources(memory_bytes=32 * MIB))),
        site.run(make_job("head -c 140000000 /dev/zero >file && sleep 600", resources=JobResources(disk_bytes=MIB))),
    )
    assert memory.out_of_memory
    assert memory.exit_code
    assert "too much disk space (Evicted" in disk.error


async def test_job_waits_for_quota_and_node_and_can_be_cancelled(site: Site) -> None:
    target = site.make_provider().target
    site.namespace.kubectl("create", "quota", "none", "--hard=pods=0")
    await wait_until(lambda: site.namespace.list_objects("quota")[0].get("status"))
    job = await site.start(target, make_job(resources=JobResources(gpus=1)))
    assert (await wait_for_reason(target, job, "exceeded quota: none")).phase == "queued"
    site.namespace.kubectl("delete", "quota", "none")
    assert (await wait_for_reason(target, job, "Insufficient nvidia.com/gpu")).phase == "queued"
    await target.kill(job, "cancelled")
    assert (await wait_for_end(target, job)).never_started


async def test_evictions_and_deletions_are_noticed_even_during_an_outage(site: Site) -> None:
    with ApiRelay(site.namespace, site.directory) as relay:
        target = site.make_provider(kubeconfig=relay.kubeconfig).target
        seen, unseen, deleted = await asyncio.gather(*(site.start_forever(target) for _ in range(3)))
        evict_pod(site.namespace, site.get_pod_name(seen))
        assert "its Pod was evicted (EvictionByEvictionAPI" in (await wait_for_end(target, seen)).reason
        assert await output_contains(target, seen, "started")
        name = (await target.poll([deleted], 0))[deleted.ref].job_id
        with relay.cut():
            evict_pod(site.namespace, site.get_pod_name(unseen))
            site.namespace.kubectl("delete", "job", name)
            await wait_until(lambda: not site.namespace.list_objects("pods"), timeout_s=TIMEOUT_S, interval_s=1)
            assert isinstance(await wait_for_reason(target, unseen, "cannot be reached"), JobStatusUnknown)
        await start_job(target, make_job(), deleted.ref)  # This must not run the attempt again.
        for job, expected in ((unseen, "evicted"), (deleted, "its Job was deleted")):
            ended = await wait_for_end(target, job)
            assert ended.can_requeue
            assert expected in ended.reason


async def test_job_on_an_unreachable_node_is_not_lost_until_its_pod_is_gone(site: Site) -> None:
    """The node has no kubelet, so the test reports the Pod as running. The controllers do the rest."""
    name, kubectl = site.namespace.name, site.namespace.kubectl
    node = {
        "apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": {"name": name}},
        "spec": {"taints": [{"key": "test", "effect": "NoSchedule"}]},
        "status": {"capacity": {"pods": "1", "cpu": "1"}},
    }  # fmt: skip
    kubectl("create", "--validate=false", "-f-", stdin=json.dumps(node))
    try:
        target = site.make_provider(tolerations=[{"operator": "Exists", "effect": "NoSchedule"}]).target
        job = await site.start(target, make_job(options={"constraint": f"name={name}"}))
        await wait_until(lambda: target.poll([job], 5), lambda found: found[job.ref].node == name, timeout_s=TIMEOUT_S)
        running = {"name": "task", "state": {"running": {"startedAt": "2026-01-01T00:00:00Z"}}}
        patch, pod = {"status": {"phase": "Running", "containerStatuses": [running]}}, site.get_pod_name(job)
        kubectl("patch", "pod", pod, "--subresource=status", "--patch", json.dumps(patch))
        kubectl("taint", "node", name, "lost:NoExecute")
        assert isinstance(await wait_for_reason(target, job, f"its node {name} is not ready"), JobStatusUnknown)
        kubectl("patch", "pod", pod, "--subresource=status", "--patch", '{"status": {"phase": "Failed"}}')
        kubectl("delete", "pod", pod, "--force", "--ignore-not-found")  # as the garbage collector does after a minute
        assert "its node was lost (DeletionByTaintManager" in (await wait_for_end(target, job)).reason
    finally:
        kubectl("delete", "node", name)


async def test_cluster_stops_a_job_only_when_no_worker_extends_its_deadline(site: Site) -> None:
    provider = site.make_provider({"orphan_after": "12s"})
    job = await site.start_forever(provider.target)
    await wait_until(
        lambda: provider.api.list_objects("jobs"), lambda found: found[0][0]["spec"]["activeDeadlineSeconds"] > 25,
        timeout_s=TIMEOUT_S, interval_s=1,
    )  # fmt: skip
    assert is_running((await provider.target.poll([job], 0))[job.ref])
    await provider.close()
    site.namespace.kubectl("wait", "jobs", "--all", "--for=condition=Failed", f"--timeout={TIMEOUT_S}s")
    assert "ORPHAN_AFTER (DeadlineExceeded" in (await wait_for_end(site.make_provider().target, job)).reason


async def test_only_the_active_worker_removes_a_job_whose_start_was_interrupted(site: Site) -> None:
    provider = site.make_provider()
    await provider.api.request("POST", "jobs", provider.target.build_manifest(REF, make_job()))
    assert await provider.target.list_jobs() == []
    assert site.namespace.list_objects("jobs")
    assert await provider.get_failover_store(provider.target).acquire(1)
    assert await provider.target.list_jobs() == []
    await site.wait_until_empty()


@pytest.mark.parametrize("source", ["token", "tokenFile", "exec"])
async def test_rejected_token_postpones_jobs_until_it_is_renewed(site: Site, source: str) -> None:
    config, file = json.loads(site.namespace.kubeconfig.read_text()), site.directory / "token"
    valid, version = config["users"][0]["user"]["token"], "client.authentication.k8s.io/v1"

    def set_token(token: str) -> None:
        file.write_text(json.dumps({"status": {"token": token}}) if source == "exec" else token)
        command = {"apiVersion": version, "command": "cat", "args": [str(file)]}
        config["users"][0]["user"] = {source: {"token": token, "tokenFile": str(file), "exec": command}[source]}
        site.namespace.kubeconfig.write_text(json.dumps(config))

    set_token("expired")
    target = site.make_provider(node_selector={"no": "node"}).target
    postponed = await target.start(REF, make_job(), metadata="")
    assert isinstance(postponed, TargetUnreachable)
    assert "token may have expired" in postponed.reason
    set_token(valid)
    await wait_until(lambda: target.start(REF, make_job(), metadata=""), lambda found: isinstance(found, JobHandle))


async def test_checks_name_an_unusable_storage_secret(site: Site) -> None:
    keys = ["--from-literal=AWS_ACCESS_KEY_ID=a", "--from-literal=AWS_SECRET_ACCESS_KEY=b"]
    site.namespace.kubectl("create", "secret", "generic", "half", keys[0])
    site.namespace.kubectl("create", "secret", "generic", "whole", *keys)
    for name, text in {"typo": "no Secret typo", "half": "no AWS_SECRET_ACCESS_KEY", "whole": "has S3 keys"}.items():
        findings = await site.make_provider(volume=site.directory, storage_secret=name).check()
        [finding] = [finding for finding in findings if text in finding.message]
        assert (finding.status is DoctorCheckStatus.FAULT) == (name != "whole")


async def test_checks_name_a_forbidden_namespace_and_a_missing_permission(site: Site) -> None:
    async def get_fault(**settings: str) -> str:
        findings = await site.make_provider(settings, volume=site.directory).check()
        return " ".join(finding.message for finding in findings if finding.status is DoctorCheckStatus.FAULT)

    assert not await get_fault()
    assert "forbidden to use the namespace default" in await get_fault(target="kubernetes:///default")
    with pytest.raises(KubernetesError, match="no context 'other'"):
        await get_fault(target="kubernetes://other")
    site.namespace.kubectl("patch", "role", "worker", "--type=json", '-p=[{"op":"remove","path":"/rules/0/verbs/0"}]')
    assert "forbidden to create jobs in" in await wait_until(get_fault)
    postponed = await site.make_provider().target.start(REF, make_job(), metadata="")
    assert 'cannot create resource "jobs"' in postponed.reason
