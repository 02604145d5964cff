"""Tests for the Docker Compose stack: its files (for Compose v1 and v2), its secrets and its fault generator."""

from __future__ import annotations

import re
import tomllib
from itertools import islice
from pathlib import Path
from random import Random
from typing import Any
from urllib.parse import urlsplit

import pytest
import yaml

from tests.chaos.compose.__main__ import PORTS
from tests.chaos.compose.credentials import make_secrets
from tests.chaos.compose.faults import Fault, FaultKind, generate_faults
from warrener.messages.signing import create_keys
from warrener_services.cli.settings_reference import ALL_SETTINGS

ROOT = Path(__file__).parents[3]
COMPOSE: dict[str, Any] = yaml.safe_load((ROOT / "docker-compose.yml").read_text())
SERVICES: dict[str, dict[str, Any]] = COMPOSE["services"]
LONG_RUNNING_SERVICES = {name: service for name, service in SERVICES.items() if "profiles" not in service}
DOCKERFILE = (ROOT / "services/Dockerfile").read_text()
WORKERS = [name for name in SERVICES if name.startswith(("env-setup", "data-staging", "job-submission"))]


def test_stack_has_every_service_and_two_of_each_scheduler_and_worker() -> None:
    served = [service["command"][1] for service in SERVICES.values() if service.get("command", [""])[0] == "serve"]
    assert sorted(served) == sorted(
        ["scheduler", "env_setup", "data_staging", "job_submission"] * 2 + ["gateway", "gossip"]
    )


@pytest.mark.parametrize("name", LONG_RUNNING_SERVICES)
def test_every_service_has_health_check_limits_and_restart_policy(name: str) -> None:
    service = SERVICES[name]
    assert service["healthcheck"]["test"][0] == "CMD"
    assert {"mem_limit", "cpus", "pids_limit"} <= service.keys()
    assert service["restart"] == "unless-stopped"
    assert service["cap_drop"] == ["ALL"]
    assert service["security_opt"] == ["no-new-privileges:true"]
    assert service["logging"]["options"].keys() == {"max-size", "max-file"}
    assert service["hostname"] == name
    if service["image"].startswith("warrener"):
        assert service["read_only"] is True


def test_images_are_tagged_and_own_image_has_project_version() -> None:
    version = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    images = {service["image"] for service in SERVICES.values()}
    assert images == {f"warrener-stack:{version}", "rabbitmq:4-management", "postgres:17"}


def test_every_warrener_variable_is_known_setting() -> None:
    known = {f"WARRENER_{name.upper()}{suffix}" for name in ALL_SETTINGS.model_fields for suffix in ("", "_FILE")}
    used = {name for service in SERVICES.values() for name in service.get("environment", {})}
    assert {name for name in used if name.startswith("WARRENER_")} <= known
    assert set(re.findall(r"WARRENER_\w+(?==)", DOCKERFILE)) <= known


def test_compose_file_contains_no_secrets() -> None:
    text = (ROOT / "docker-compose.yml").read_text()
    assert not re.search(r"://[^/\s]*:[^/\s]*@", text)
    for service in SERVICES.values():
        for name, value in service.get("environment", {}).items():
            if re.search(r"PASS|TOKEN|KEY|BROKER|STORE", name):
                assert value.startswith("/run/secrets"), name


def test_declared_secrets_match_generated_secrets(tmp_path: Path) -> None:
    make_secrets(tmp_path / "stack")
    required = {Path(secret["file"]) for secret in COMPOSE["secrets"].values()}
    unmounted = {"broker-admin", "broker-autoscaler"}
    assert {path.name for path in required} | unmounted == {path.name for path in (tmp_path / "stack").iterdir()}
    assert {path.parent for path in required} == {Path(".warrener/stack")}
    for service in SERVICES.values():
        for secret in service.get("secrets", ()):
            assert (secret["source"] if isinstance(secret, dict) else secret) in COMPOSE["secrets"]


def test_only_gateway_port_is_published_and_only_on_loopback() -> None:
    published = {name: service["ports"] for name, service in SERVICES.items() if "ports" in service}
    assert published == {"gateway": ["127.0.0.1:${STACK_PORT:-8080}:8080"]}
    more = yaml.safe_load(PORTS.read_text())["services"]
    assert all(port.startswith("127.0.0.1:") for service in more.values() for port in service["ports"])


@pytest.mark.parametrize("name", WORKERS)
def test_workers_have_no_database_access_or_signing_key(name: str) -> None:
    worker = SERVICES[name]
    assert not set(SERVICES["database"]["networks"]) & set(worker["networks"])
    assert set(worker["secrets"]) == {"broker-worker", "dispatch.pub", "gossip.key"}
    assert any(volume.endswith(":/site") for volume in worker["volumes"])


def test_scrape_configuration_finds_every_warrener_service() -> None:
    (job,) = yaml.safe_load((ROOT / "deploy/monitoring/prometheus.yml").read_text())["scrape_configs"]
    (discovery,) = job["dns_sd_configs"]
    (alias,) = discovery["names"]
    for name, service in SERVICES.items():
        networks = service["networks"] if isinstance(service["networks"], dict) else {}
        found_on = [network for network, options in networks.items() if alias in options.get("aliases", ())]
        if service.get("command", [""])[0] == "serve":
            assert found_on == ["services"], name  # On two networks, it would be scraped twice.
            assert service["environment"]["WARRENER_HEALTH"] == f"http://0.0.0.0:{discovery['port']}", name
        else:
            assert found_on == [], name


def test_workers_have_distinct_names() -> None:
    names = [SERVICES[name]["environment"]["WARRENER_WORKER"] for name in WORKERS]
    assert len(set(names)) == len(WORKERS)


def test_file_uses_only_keys_supported_by_compose_v1_and_v2() -> None:
    # Compose v2 warns about `version`, and v1 rejects the other two.
    assert not {"version", "name", "include"} & COMPOSE.keys()
    conditions = {
        condition["condition"] for service in SERVICES.values() for condition in service.get("depends_on", {}).values()
    }
    assert conditions <= {"service_started", "service_healthy", "service_completed_successfully"}
    for service in SERVICES.values():
        assert not {"deploy", "develop", "pull_policy"} & service.keys()
        for required in service.get("depends_on", {}).values():
            assert required.keys() == {"condition"}
        assert "start_interval" not in service["healthcheck"]


def test_image_is_built_once_before_services_that_use_it() -> None:
    assert [name for name, service in SERVICES.items() if "build" in service] == ["mail"]
    for name, service in LONG_RUNNING_SERVICES.items():
        if service["image"].startswith("warrener") and name != "mail":
            assert "mail" in service["depends_on"], name


def test_dockerfile_is_pinned_and_does_not_need_buildkit() -> None:
    assert not re.search(r"^# *syntax=|RUN +--|COPY +--(?!from=)|<<", DOCKERFILE, re.MULTILINE)
    assert "--require-hashes" in DOCKERFILE
    assert re.search(r"^USER \d+:\d+$", DOCKERFILE, re.MULTILINE)
    assert not re.search(r":latest|FROM (?!\$\{BASE\})", DOCKERFILE)


def test_build_context_excludes_secrets() -> None:
    first, *others = [
        line for line in (ROOT / ".dockerignore").read_text().splitlines() if line and not line.startswith("#")
    ]
    assert first == "*"
    assert not any(".warrener" in line for line in others)


def test_generated_secrets_are_consistent_and_not_overwritten(tmp_path: Path) -> None:
    directory = tmp_path / "stack"
    assert "broker-worker" in make_secrets(directory)
    stored = {path.name: path.read_text() for path in directory.iterdir()}
    assert urlsplit(stored["store"].strip()).password == stored["database-password"].strip()
    assert make_secrets(directory) == []
    assert {path.name: path.read_text() for path in directory.iterdir()} == stored


def test_missing_secret_is_regenerated_with_its_related_secrets(tmp_path: Path) -> None:
    directory = tmp_path / "stack"
    make_secrets(directory)
    stored = {path.name: path.read_text() for path in directory.iterdir()}
    for name in ("store", "submit.key"):
        (directory / name).unlink()
    assert make_secrets(directory) == ["store", "submit.key"]
    now = {path.name: path.read_text() for path in directory.iterdir()}
    assert {name for name in now if now[name] != stored[name]} == {"store", "database-password", "submit.key"}
    assert urlsplit(now["store"].strip()).password == now["database-password"].strip()


def test_secrets_directory_is_accessible_only_to_owner(tmp_path: Path) -> None:
    directory = tmp_path / "stack"
    make_secrets(directory)
    assert directory.stat().st_mode & 0o777 == 0o700
    assert {path.stat().st_mode & 0o777 for path in directory.iterdir()} == {0o444}


def test_every_installation_key_is_compose_secret(tmp_path: Path) -> None:
    create_keys(tmp_path)
    assert {path.name for path in tmp_path.iterdir()} <= COMPOSE["secrets"].keys()


def test_faults_are_reproducible_and_cover_each_kind_and_service() -> None:
    def first(seed: int) -> list[Fault]:
        return list(islice(generate_faults(["a", "b", "c"], Random(seed), short=False), 9))

    assert first(1) == first(1) != first(2)
    assert {(fault.kind, fault.service) for fault in first(1)} == {(kind, name) for kind in FaultKind for name in "abc"}


def test_login_links_and_emails_use_the_published_port() -> None:
    (published,) = SERVICES["gateway"]["ports"]
    urls = {SERVICES[name]["environment"]["WARRENER_PUBLIC_URL"] for name in ("gateway", "gossip")}
    assert urls == {f"http://{published.rpartition(':')[0]}"}
