"""Runs the conformance suites against a real Kubernetes cluster, with only a namespaced Role.

All tests share one namespace and the same attempt IDs, but each is a separate installation.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.support.kubernetes import ApiRelay, build_config, close_providers, make_provider, make_target
from tests.support.servers.kubernetes import KubernetesCluster, Namespace
from tests.support.servers.s3 import Bucket
from warrener.targets.base import Target
from warrener_plugins.testing.targets import FailoverStoreTestSuite, TargetTestbed, TargetTestSuite, WorkerFactory


@pytest.fixture(scope="module")
def namespace(kubernetes: KubernetesCluster) -> Iterator[Namespace]:
    with kubernetes.create_namespace() as created:
        yield created


class TestKubernetesTarget(TargetTestSuite):
    @pytest.fixture(params=["kubernetes"])
    async def testbed(self, namespace: Namespace, runner_image: str, tmp_path: Path) -> AsyncIterator[TargetTestbed]:
        with ApiRelay(namespace, tmp_path) as relay:
            config = build_config(relay.kubeconfig, runner_image, tmp_path)
            yield TargetTestbed(partial(make_target, tmp_path, config), relay.cut)
            await close_providers()


def make_staging_target(state: Path, config: str, storage: str) -> Target:
    return make_provider(state, config, storage=storage)._staging_target


class TestKubernetesTargetWithBucket(TargetTestSuite):
    @pytest.fixture(params=["kubernetes"])
    async def testbed(
        self,
        *,
        namespace: Namespace,
        runner_image: str,
        bucket: Bucket,
        tmp_path: Path,
        monkeypatch: pytest.MonkeyPatch,
    ) -> AsyncIterator[TargetTestbed]:
        for name, value in bucket.server.env.items():
            monkeypatch.setenv(name, value)
        with ApiRelay(namespace, tmp_path) as relay, namespace.cluster.forward_to_host(bucket.server.port) as address:
            access = {"storage_endpoint": f"http://{address}", "share_credentials": True}
            config = build_config(relay.kubeconfig, runner_image, None, **access)
            yield TargetTestbed(partial(make_staging_target, tmp_path, config, f"{bucket.url}/w"), relay.cut)
            await close_providers()


class TestKubernetesFailover(FailoverStoreTestSuite):
    @pytest.fixture
    async def make_worker(
        self, namespace: Namespace, runner_image: str, tmp_path: Path
    ) -> AsyncIterator[WorkerFactory]:
        def make():
            provider = make_provider(tmp_path, build_config(namespace.kubeconfig, runner_image, tmp_path))
            return provider.target, provider.get_failover_store(provider.target)

        yield make
        await close_providers()
