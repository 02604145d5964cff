"""Creates Kubernetes targets and their settings for tests."""

from __future__ import annotations

import json
import os
import socket
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self

from tests.support.servers.kubernetes import CLUSTER_VARIABLE, TOOLS, KubernetesCluster, Namespace, run_cluster
from tests.support.servers.process import ManagedProcess, find_free_port
from tests.support.waiting import wait_until_sync
from warrener.config.settings import Settings
from warrener.model.ids import WorkerName
from warrener_plugins.kubernetes.provider import KubernetesTargetProvider

if TYPE_CHECKING:  # `scripts/chaos` imports this module even without the extra.
    from warrener_plugins.kubernetes.target import KubernetesTarget

_providers: list[KubernetesTargetProvider] = []


@contextmanager
def open_cluster() -> Iterator[KubernetesCluster]:
    """Provide a script with the cluster that `TEST_KUBERNETES_DIR` names, or else with one of its own."""
    if given := os.environ.get(CLUSTER_VARIABLE):
        yield KubernetesCluster(Path(given))
        return
    with tempfile.TemporaryDirectory(prefix="warrener-") as parent, run_cluster(Path(parent, "cluster")) as cluster:
        yield cluster


def build_config(kubeconfig: Path, runner_image: str, volume: Path | None, **others: Any) -> str:
    """Return a `target_config` whose jobs request little CPU, with a directory of this machine as the shared volume."""
    shared = {"volume": {"hostPath": {"path": str(volume)}}} if volume else {}
    return json.dumps(
        {
            "kubeconfig": str(kubeconfig),
            "runner_image": runner_image,
            "resources": {"requests": {"cpu": "30m"}},
            **shared,
            **others,
        }
    )


def make_provider(state: Path, config: str, **settings: Any) -> KubernetesTargetProvider:
    """Return the provider of a new worker process. `close_providers` closes it."""
    values = Settings.read(**{"state": state, "target": "kubernetes", "target_config": config, **settings})
    _providers.append(KubernetesTargetProvider(values, WorkerName("job")))
    return _providers[-1]


def make_target(state: Path, config: str, **settings: Any) -> KubernetesTarget:
    return make_provider(state, config, **settings).target


async def close_providers() -> None:
    while _providers:
        await _providers.pop().close()


def evict_pod(namespace: Namespace, name: str) -> None:
    """Evict a Pod as `kubectl drain` does."""
    eviction = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}})
    path = f"/api/v1/namespaces/{namespace.name}/pods/{name}/eviction"
    namespace.kubectl("create", f"--raw={path}", "-f-", stdin=eviction)


class ApiRelay:
    """A route to the API server that one test can cut without affecting others. `kubeconfig` uses it."""

    def __init__(self, namespace: Namespace, directory: Path) -> None:
        self.kubeconfig, self._url, self._port = directory / "kubeconfig", namespace.cluster.url, find_free_port()
        self.kubeconfig.write_text(
            namespace.kubeconfig.read_text().replace(self._url, f"https://127.0.0.1:{self._port}")
        )

    def __enter__(self) -> Self:
        addresses = (
            f"TCP-LISTEN:{self._port},bind=127.0.0.1,fork,reuseaddr,backlog=64",
            self._url.replace("https://", "TCP:"),
        )
        self._process = ManagedProcess.start(
            "socat", [TOOLS / "socat", *addresses], log=self.kubeconfig.with_name("relay.log")
        )
        wait_until_sync(lambda: socket.create_connection(("127.0.0.1", self._port)), ignore=OSError).close()
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._process.kill()

    @contextmanager
    def cut(self) -> Iterator[None]:
        self._process.kill()
        try:
            yield
        finally:
            self.__enter__()
