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

_REQUIRED = (
    "image.repository=example.org/warrener,database.existingSecret=database,broker.existingSecret=broker,"
    "keys.existingSecret=own-keys"
)
_INSTALLATION = """
server:
  url: https://example.org/warrener/
  mail: {server: "smtp://mail.example.org", to: [a@example.org, b@example.org]}
projects: {lab: {members: {bob: submitter}}}
pools: {remote: {projects: [lab], hosts: []}}
settings: {run_retention: 90d, alert_stuck: {value: 2h}}
"""
_OPTIONS = {
    "installation": _INSTALLATION,
    "image": {"pullSecrets": ["registry"]},
    "storage": {"url": "s3://bucket/prefix", "existingSecret": "s3"},
    "mail": {"existingSecret": "mail"},
    "workflowSecrets": {
        "existingSecret": "workflows",
        "items": [{"key": "job", "path": "projects/webhooks/token"}, {"key": "hook", "path": "projects/a/webhooks/b"}],
    },
    "common": {
        "settings": {"backlog": 2_000_000, "labels": ["ssd", "rack=a"], "inherit_env": True, "site_root": "/scratch"},
        "env": [{"name": "TZ", "value": "UTC"}],
        "podLabels": {"team": "a"},
        "podAnnotations": {"note": "b"},
        "nodeSelector": {"pool": "services"},
        "tolerations": [{"operator": "Exists"}],
    },
    "workers": {"longest-name-1": {"kinds": ["job:4"], "settings": {"inherit_env": False}}},
    "kubernetes": {"enabled": True, "namespace": "jobs"},
    "ingress": {"enabled": True, "tlsSecret": "tls"},
}


def render(values: dict[str, Any], *options: str, name: str = "warrener") -> dict[str, Any]:
    """Return the chart's objects by `KIND/NAME`."""
    command = [str(TOOLS / "helm"), "template", name, str(CHART), f"--set-json={json.dumps(values)}"]
    text = run_command([*command, f"--set={_REQUIRED}", *options], description="helm")
    return {f"{item['kind']}/{item['metadata']['name']}": item for item in yaml.safe_load_all(text) if item}


def get_env(pod: dict[str, Any]) -> dict[str, str]:
    return {item["name"]: item.get("value", "") for item in pod["containers"][0]["env"]}


@pytest.fixture(scope="module")
def objects() -> dict[str, Any]:
    return render(_OPTIONS, "--set=serviceMonitor.enabled=true,serviceMonitor.labels.release=prometheus")


@pytest.fixture
def pods(objects: dict[str, Any]) -> dict[str, Any]:
    """Provide the Pod specs by component."""
    templates = [item["spec"]["template"] for item in objects.values() if "template" in item.get("spec", ())]
    return {item["metadata"]["labels"]["app.kubernetes.io/component"]: item["spec"] for item in templates}


def test_secrets_of_jobs_and_of_webhooks_are_mounted_in_different_pods() -> None:
    job, hook = {"key": "a", "path": "projects/webhooks/db"}, {"key": "b", "path": "projects/ocean/webhooks/chat"}
    rendered = render(_OPTIONS | {"workflowSecrets": {"existingSecret": "workflows", "items": [job, hook]}})
    mounted = {
        pod["metadata"]["labels"]["app.kubernetes.io/component"]: volume["secret"]["items"]
        for item in rendered.values()
        if (pod := item.get("spec", {}).get("template"))
        for volume in pod["spec"]["volumes"]
        if volume["name"] == "workflow-secrets"
    }
    assert mounted.pop("gateway") == mounted.pop("gossip") == [hook]
    assert mounted
    assert all(items == [job] for items in mounted.values())


def test_chart_has_warreners_version() -> None:
    assert yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"] == version("warrener")


@pytest.mark.parametrize("name", ["x" * 53, "1.x"])
def test_api_server_accepts_all_options_at_the_restricted_level(kubernetes_namespace: Namespace, name: str) -> None:
    namespace = kubernetes_namespace
    namespace.kubectl("label", "namespace", namespace.name, "pod-security.kubernetes.io/warn=restricted")
    rendered = render(_OPTIONS, f"--namespace={namespace.name}", "--set=kubernetes.namespace=default", name=name)
    text = yaml.safe_dump_all(rendered.values())
    namespace.cluster.kubectl("create", "--dry-run=server", "--warnings-as-errors", "-f-", stdin=text)
    assert max(len(item["metadata"]["name"]) for item in rendered.values()) <= 52  # The limit for a StatefulSet.


def test_every_pod_has_valid_settings(pods: dict[str, Any]) -> None:
    for component, pod in pods.items():
        env = get_env(pod)
        env = {name: re.sub(r"\$\(POD_\w+\)", "1", text) for name, text in env.items() if not name.endswith("_FILE")}
        with patch.dict(os.environ, env):
            settings = Settings.read()
        assert (settings.backlog, settings.public_url) == (2_000_000, "https://example.org/warrener")
        assert settings.trust_network == (component not in ("scheduler", "gossip", "migration"))
        assert settings.inherit_env == (component != "worker-longest-name-1")


def test_installation_file_reaches_the_services_and_the_ingress(objects: dict[str, Any], pods: dict[str, Any]) -> None:
    assert objects["ConfigMap/warrener-installation"]["data"]["installation.yaml"].startswith(_INSTALLATION)
    assert get_env(pods["gossip"])["WARRENER_MAIL_TO"] == "a@example.org,b@example.org"
    assert get_env(pods["scheduler"]).items() >= {"WARRENER_RUN_RETENTION": "90d", "WARRENER_ALERT_STUCK": "2h"}.items()
    [rule] = objects["Ingress/warrener-gateway"]["spec"]["rules"]
    assert (rule["host"], rule["http"]["paths"][0]["path"]) == ("example.org", "/warrener")


def test_workers_get_neither_the_database_nor_signing_keys(pods: dict[str, Any]) -> None:
    for component in ("worker-default", "kubernetes"):
        [sources] = [volume["projected"]["sources"] for volume in pods[component]["volumes"] if "projected" in volume]
        files = {item["path"] for source in sources for item in source["secret"]["items"]}
        assert files == {"broker", "dispatch.pub", "gossip.key"}
    assert [name for name, pod in pods.items() if pod["automountServiceAccountToken"]] == ["kubernetes"]


def test_each_service_gets_only_its_own_broker_user_and_secrets(pods: dict[str, Any]) -> None:
    def list_entries(pod: dict[str, Any]) -> set[str]:
        sources = [item for volume in pod["volumes"] for item in volume.get("projected", {}).get("sources", [volume])]
        secrets = [source["secret"] for source in sources if "secret" in source]
        chosen = [secret for secret in secrets if secret.get("name") == "broker" or "secretName" in secret]
        return {item["key"] for secret in chosen for item in secret["items"]}

    assert {component: list_entries(pod) for component, pod in pods.items()} == {
        "scheduler": {"scheduler"},
        "gateway": {"gateway", "hook"},
        "gossip": {"gossip", "hook"},
        "migration": set(),
        "apply": set(),
        **{component: {"worker", "job"} for component in ("worker-default", "worker-longest-name-1", "kubernetes")},
    }


def test_worker_has_no_permissions_in_the_releases_namespace(objects: dict[str, Any]) -> None:
    assert {item["metadata"]["namespace"] for item in objects.values() if "Role" in item["kind"]} == {"jobs"}


@pytest.mark.parametrize(
    ("values", "volume"),
    [
        ({"allowReleaseNamespace": True}, {"persistentVolumeClaim": {"claimName": "warrener-data"}}),
        ({"namespace": "jobs", "config": {"volume": {"nfs": {"path": "/a"}}}}, {"nfs": {"path": "/a"}}),
    ],
)
def test_jobs_get_one_volume_source(values: dict[str, Any], volume: dict[str, Any]) -> None:
    worker = render({"kubernetes": {"enabled": True, **values}})["StatefulSet/warrener-kubernetes"]
    config = json.loads(get_env(worker["spec"]["template"]["spec"])["WARRENER_TARGET_CONFIG"])
    assert (config["volume"], config["volume_path"]) == (volume, "/data")


def test_kubernetes_worker_keeps_its_name_and_site_directory_with_a_bucket(objects: dict[str, Any]) -> None:
    pod = objects["StatefulSet/warrener-kubernetes"]["spec"]["template"]["spec"]
    assert get_env(pod).items() >= {"WARRENER_WORKER": "$(POD_NAME)", "WARRENER_SITE_ROOT": "/data/site"}.items()
    assert {"name": "data", "mountPath": "/data"} in pod["containers"][0]["volumeMounts"]
    assert {"name": "data", "persistentVolumeClaim": {"claimName": "warrener-data"}} in pod["volumes"]
    assert "PersistentVolumeClaim/warrener-data" in objects


def test_scaling_restarts_no_pod(objects: dict[str, Any]) -> None:
    components = ("scheduler", "gateway", "gossip", "workers.default")
    for name, item in render(_OPTIONS, *(f"--set={component}.replicas=3" for component in components)).items():
        if "template" in item.get("spec", ()):
            assert item["spec"]["template"] == objects[name]["spec"]["template"]


def test_similar_releases_share_no_object() -> None:
    releases = ("a.b", "a-b", "1a-b", "x" * 52, "x" * 53)
    names = [name for release in releases for name in render(_OPTIONS, name=release)]
    assert len(names) == len(set(names))


def test_role_is_the_one_with_which_the_target_is_tested(objects: dict[str, Any]) -> None:
    assert objects["Role/warrener-kubernetes"]["rules"] == list(WORKER_RULES)


def test_service_monitor_selects_the_metrics_service(objects: dict[str, Any]) -> None:
    monitor, service = objects["ServiceMonitor/warrener-metrics"], objects["Service/warrener-metrics"]
    assert monitor["spec"]["selector"]["matchLabels"].items() <= service["metadata"]["labels"].items()
    assert monitor["spec"]["endpoints"][0]["port"] == service["spec"]["ports"][0]["name"]
    assert monitor["metadata"]["labels"]["release"] == "prometheus"


def test_valid_keys_and_the_claim_survive_reinstalling(kubernetes_namespace: Namespace, tmp_path: Path) -> None:
    namespace = kubernetes_namespace
    namespace.kubectl("create", "secret", "generic", "database")

    def install(*options: str) -> dict[str, str]:
        """Install and uninstall a release without Pods, and return its keys."""
        release = ("warrener", f"--namespace={namespace.name}", "--no-hooks")
        values = "keys.existingSecret=,scheduler.replicas=0,gateway.replicas=0,gossip.replicas=0,workers.default=null"
        namespace.cluster.helm("install", *release, CHART, f"--set={_REQUIRED},{values}", *options)
        namespace.cluster.helm("uninstall", *release)
        return dict(json.loads(namespace.kubectl("get", "secret/warrener-keys", "--output=json"))["data"])

    entries = install()
    worker = {"enabled": True, "allowReleaseNamespace": True, "nodeSelector": {"no": "node"}}
    assert install("--set=storage.url=s3://bucket/prefix", f"--set-json=kubernetes={json.dumps(worker)}") == entries
    for name, value in entries.items():
        (tmp_path / name).touch(0o600)
        (tmp_path / name).write_bytes(base64.b64decode(value))
    read_verifier(tmp_path).verify(b"body", read_keys(tmp_path).signer.sign(b"body"))
    read_gossip_key(tmp_path / "gossip.key")
    assert len(set(entries.values())) == len(entries)


def test_existing_keys_replace_the_generated_ones() -> None:
    text = json.dumps(render({}))
    assert "own-keys" in text
    assert "warrener-keys" not in text


@pytest.mark.parametrize(
    ("installation", "expected"),
    [
        ("", {"targets": {"kubernetes": {}}}),
        ("limits: {} # No newline follows.", {"limits": {}, "targets": {"kubernetes": {}}}),
        ('{"limits": {"a": 2000000}}', {"limits": {"a": 2000000}, "targets": {"kubernetes": {}}}),
        (
            "projects: {}\ntargets: {kubernetes: {init: [a]}}",
            {"projects": {}, "targets": {"kubernetes": {"init": ["a"]}}},
        ),
    ],
)
def test_applied_file_declares_the_kubernetes_target(installation: str, expected: dict[str, Any]) -> None:
    rendered = render(_OPTIONS | {"installation": installation, "ingress": {}})
    assert yaml.safe_load(rendered["ConfigMap/warrener-installation"]["data"]["installation.yaml"]) == expected


def test_file_that_lists_other_targets_must_list_the_kubernetes_target() -> None:
    with pytest.raises(ServerError, match="to the section `targets`"):
        render(_OPTIONS | {"installation": "targets: {hpc: {}}", "ingress": {}})


def test_documented_values_are_valid() -> None:
    page = (CHART.parents[2] / "docs/operating/helm.md").read_text()
    examples = re.findall(r"^# values.yaml\n(.*?)^```", page, re.MULTILINE | re.DOTALL)
    assert examples
    for example in examples:
        render(yaml.safe_load(example) | {"installation": _INSTALLATION})


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ("image.repository=", "build services/Dockerfile"),
        ("database.existingSecret=", "Set database.existingSecret"),
        ("scheduler.replica=3", "'replica' not allowed"),
        ("keys.existingSecret=", "set keys.existingSecret"),
        ("kubernetes.enabled=true", "could read the signing keys"),
        ("kubernetes.enabled=true,kubernetes.namespace=services", "could read the signing keys"),
        ("ingress.enabled=true", "set server.url"),
        ("installation=file.yaml", "Use --set-file"),
        ("installation=server: {tls: {key: /a}}", "Set ingress.tlsSecret"),
        ("installation=server: {backups: {keep: 1}}", "makes no backups"),
        ("installation=server: {mail: {password_file: /a}}", "Set mail.existingSecret"),
        ("installation=pools: {lab: {projects: all}}", "no workers for pools.lab"),
        ("kubernetes.enabled=true,kubernetes.namespace=jobs", "Set storage.url"),
    ],
)
def test_invalid_values_are_explained(values: str, message: str) -> None:
    with pytest.raises(ServerError, match=message):
        render({}, "--namespace=services", f"--set={values}")


@pytest.mark.parametrize(("bucket", "expected"), [("", ["Deployment/warrener-gateway"]), ("s3://bucket", [])])
def test_only_gateways_without_a_bucket_share_a_volume_for_contents(bucket: str, expected: list[str]) -> None:
    objects = render({"storage": {"url": bucket}})
    texts = {name: json.dumps(item) for name, item in objects.items()}
    assert [name for name, text in texts.items() if '"claimName": "warrener-contents"' in text] == expected
    assert [name for name, text in texts.items() if "WARRENER_CONTENT_DIR" in text] == expected
    assert ("PersistentVolumeClaim/warrener-contents" in objects) == bool(expected)
