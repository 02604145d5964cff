"""Installs the Helm chart on the test cluster, and connects the command line to it."""

from __future__ import annotations

import base64
import json
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from tests.support.servers.kubernetes import Namespace
from tests.support.terminal import Terminal

CHART = Path(__file__).parents[2] / "deploy/helm/warrener"


@dataclass
class Release:
    """The release `warrener` in a namespace. `stack` owns its forwarded ports. All methods block."""

    namespace: Namespace
    stack: ExitStack
    values: dict[str, Any] = field(default_factory=dict)

    def forward_url(self, url: str) -> str:
        """Return the URL at which Pods reach a server on 127.0.0.1."""
        parts = urlsplit(url)
        address = self.stack.enter_context(self.namespace.cluster.forward_to_host(parts.port))
        return url.replace(f"{parts.hostname}:{parts.port}", address)

    def create_secret(self, name: str, entries: Mapping[str, str]) -> dict[str, str]:
        """Create a Secret, and return the values that refer to it."""
        self.namespace.apply({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": entries})
        return {"existingSecret": name}

    def helm(self, *arguments: object) -> str:
        arguments = (*arguments, f"--namespace={self.namespace.name}")
        return self.namespace.cluster.helm(*arguments, stdin=json.dumps(self.values))

    def deploy(self, *options: str) -> None:
        """Install or upgrade the release, and wait until all its Pods are ready."""
        self.helm("upgrade", "--install", "warrener", CHART, "--values=-", "--wait", "--timeout=6m", *options)

    def get_object(self, name: str) -> dict[str, Any]:
        """Return an object, given as `KIND/NAME`."""
        return dict(json.loads(self.namespace.kubectl("get", name, "--output=json")))

    def list_pods(self) -> list[dict[str, Any]]:
        """Return the Pods of the services, except those that are terminating."""
        pods = self.namespace.list_objects("pods", "--selector=warrener/service=true")
        return [pod for pod in pods if "deletionTimestamp" not in pod["metadata"]]

    def connect(self, directory: Path) -> Terminal:
        """Return a terminal that reaches the gateways through their Service."""
        service_ip = self.get_object("service/warrener-gateway")["spec"]["clusterIP"]
        address = self.stack.enter_context(self.namespace.cluster.forward_to_cluster(service_ip, 8080))
        token = base64.b64decode(self.get_object("secret/warrener-keys")["data"]["token"]).decode()
        return Terminal.create(directory, WARRENER_GATEWAY=f"http://{address}", WARRENER_TOKEN=token)
