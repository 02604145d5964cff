"""The Helm chart's manifests, checked without starting a Pod."""

from __future__ import annotations

import base64
import json
import os
import re
from importlib.metadata import version
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
import yaml

from tests.support.helm import CHART
from tests.support.servers.kubernetes import TOOLS, WORKER_RULES, Namespace
from tests.support.servers.process import ServerError, run_command
from warrener.config.settings import Settings
from warrener.messages.signing import read_gossip_key, read_keys, read_verifier

pytestmark = pytest.mark.helm

_REQUIRED = "image.repository=example.org/warrener,database.existingSecret=database,broker.existingSecret=broker"
_OPTIONS = {
    "image": {"pullSecrets": ["registry"]},
    "storage": {"url": "s3://bucket/prefix", "existingSecret": "s3"},
    "mail": {"existingSecret": "mail"},
    "workflowSecrets": {"existingSecret": "workflows"},
    "common": {
        "settings": {"backlog": 2_000_000, "labels": ["ssd", "rack=a"], "inherit_env": True},
        "env": [{"name": "TZ", "value": "UTC"}],
        "podLabels": {"team": "a"},
        "podAnnotations": {"note": "b"},
        "nodeSelector": {"pool": "services"},
        "tolerations": [{"operator": "Exists"}],
    },
    "workers": {"longest-name-1": {"kinds": ["job:2-4"], "settings": {"inherit_env": False}}},
    "kubernetes": {"enabled": True},
    "ingress": {"enabled": True, "host": "example.org", "path": "/warrener/", "tlsSecret": "tls"},
}


def render(values: dict[str, Any], *options: str, name: str = "warrener") -> dict[str, Any]:
    """Return the chart's objects by `KIND/NAME`."""
    command = [str(TOOLS / "helm"), "template", name, str(CHART), f"--set-json={json.dumps(values)}"]
    text = run_command([*command, f"--set={_REQUIRED}", *options], description="helm")
    return {f"{item['kind']}/{item['metadata']['name']}": item for item in yaml.safe_load_all(text) if item}


@pytest.fixture(scope="module")
def objects() -> dict[str, Any]:
    return render(_OPTIONS, "--set=serviceMonitor.enabled=true,serviceMonitor.labels.release=prometheus")


@pytest.fixture
def pods(objects: dict[str, Any]) -> dict[str, Any]:
    """Provide the Pod specs by component."""
    templates = [item["spec"]["template"] for item in objects.values() if "template" in item.get("spec", ())]
    return {item["metadata"]["labels"]["app.kubernetes.io/component"]: item["spec"] for item in templates}


def test_chart_has_warreners_version() -> None:
    assert yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"] == version("warrener")


def test_api_server_accepts_all_options_at_the_restricted_level(kubernetes_namespace: Namespace) -> None:
    namespace = kubernetes_namespace
    namespace.kubectl("label", "namespace", namespace.name, "pod-security.kubernetes.io/warn=restricted")
    rendered = render(_OPTIONS, f"--namespace={namespace.name}", name="x" * 53)
    text = yaml.safe_dump_all(rendered.values())
    namespace.kubectl("create", "--dry-run=server", "--warnings-as-errors", "-f-", stdin=text)
    assert max(len(item["metadata"]["name"]) for item in rendered.values()) <= 52  # The limit for a StatefulSet.


def test_every_pod_has_valid_settings(pods: dict[str, Any]) -> None:
    for component, pod in pods.items():
        env = {item["name"]: item.get("value", "") for item in pod["containers"][0]["env"]}
        env = {name: re.sub(r"\$\(POD_\w+\)", "1", text) for name, text in env.items() if not name.endswith("_FILE")}
        with patch.dict(os.environ, env):
            settings = Settings.read()
        assert (settings.backlog, settings.public_url) == (2_000_000, "https://example.org/warrener")
        assert settings.inherit_env == (component != "worker-longest-name-1")


def test_workers_get_neither_the_database_nor_signing_keys(pods: dict[str, Any]) -> None:
    for component in ("worker-default", "kubernetes"):
        [sources] = [volume["projected"]["sources"] for volume in pods[component]["volumes"] if "projected" in volume]
        files = {item["path"] for source in sources for item in source["secret"]["items"]}
        assert files == {"broker", "dispatch.pub", "gossip.key"}
    assert [name for name, pod in pods.items() if pod["automountServiceAccountToken"]] == ["kubernetes"]


def test_role_is_the_one_with_which_the_target_is_tested(objects: dict[str, Any]) -> None:
    assert objects["Role/warrener-kubernetes"]["rules"] == list(WORKER_RULES)


def test_service_monitor_selects_the_metrics_service(objects: dict[str, Any]) -> None:
    monitor, service = objects["ServiceMonitor/warrener-metrics"], objects["Service/warrener-metrics"]
    assert monitor["spec"]["selector"]["matchLabels"].items() <= service["metadata"]["labels"].items()
    assert monitor["spec"]["endpoints"][0]["port"] == service["spec"]["ports"][0]["name"]
    assert monitor["metadata"]["labels"]["release"] == "prometheus"


def test_generated_keys_are_valid(objects: dict[str, Any], tmp_path: Path) -> None:
    entries = objects["Secret/warrener-keys"]["data"]
    for name, value in entries.items():
        (tmp_path / name).touch(0o600)
        (tmp_path / name).write_bytes(base64.b64decode(value))
    read_verifier(tmp_path).verify(b"body", read_keys(tmp_path).signer.sign(b"body"))
    read_gossip_key(tmp_path / "gossip.key")
    assert len(set(entries.values())) == len(entries)


def test_existing_keys_replace_the_generated_ones() -> None:
    text = json.dumps(render({"keys": {"existingSecret": "own-keys"}}))
    assert "own-keys" in text
    assert "warrener-keys" not in text


def test_documented_values_are_valid() -> None:
    page = (CHART.parents[2] / "docs/operating/helm.md").read_text()
    examples = re.findall(r"^# values.yaml\n(.*?)^```", page, re.MULTILINE | re.DOTALL)
    assert examples
    for example in examples:
        render(yaml.safe_load(example))


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ("image.repository=", "build services/Dockerfile"),
        ("database.existingSecret=", "Set database.existingSecret"),
        ("scheduler.replica=3", "'replica' not allowed"),
        ("ingress.enabled=true", "Set ingress.host"),
        ("kubernetes.enabled=true,kubernetes.namespace=jobs", "Set storage.url"),
    ],
)
def test_invalid_values_are_explained(values: str, message: str) -> None:
    with pytest.raises(ServerError, match=message):
        render({}, f"--set={values}")
