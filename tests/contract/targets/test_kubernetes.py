"""Runs the conformance suites against a real Kubernetes cluster, with only a namespaced Role.

All tests share one namespace and the same attempt IDs, but each is a separate installation.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.contract.suites.targets import FailoverStoreTestSuite, TargetTestbed, TargetTestSuite, WorkerFactory
from tests.support.kubernetes import ApiRelay, build_config, close_providers, make_provider, make_target
from tests.support.servers.kubernetes import KubernetesCluster, Namespace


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
