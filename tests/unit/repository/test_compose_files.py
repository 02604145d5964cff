"""Tests for the Docker Compose stack: its files, its secrets and its fault generator."""

from __future__ import annotations

import os
import re
import ssl
import tomllib
from itertools import islice
from pathlib import Path
from random import Random
from typing import Any
from urllib.parse import urlsplit

import pytest
import yaml

from deploy.compose.init_secrets import FILES_BY_VOLUME, write_secrets
from tests.chaos.compose.faults import Fault, FaultKind, generate_faults
from warrener.core.errors import InvalidWorkflowError
from warrener.formats.durations import parse_duration
from warrener_services.cli.settings_reference import ALL_SETTINGS

ROOT = Path(__file__).parents[3]
TEXTS = [
    (ROOT / path).read_text() for path in ("docker-compose.yml", "deploy/compose/tools.yml", "deploy/compose/base.yml")
]
COMPOSE, TOOLS, BASE = map(yaml.safe_load, TEXTS)


def _merge(base: Any, own: Any) -> Any:
    """Apply a service's own fields to those that it extends, as Compose does."""
    if not (isinstance(base, dict) and isinstance(own, dict)):
        return own
    merged = base | {key: _merge(base.get(key), value) for key, value in own.items()}
    if "volumes" in base:
        merged["volumes"] = base["volumes"] + own.get("volumes", [])
    return merged


SERVICES: dict[str, dict[str, Any]] = {
    name: _merge(BASE["services"][service["extends"]["service"]], service)
    for name, service in (COMPOSE["services"] | TOOLS["services"]).items()
}
LONG_RUNNING_SERVICES = {
    name: service for name, service in SERVICES.items() if name not in ("init", "orchestrator", "restore")
}
DOCKERFILE = (ROOT / "services/Dockerfile").read_text()
EXAMPLE = re.sub(r"(?m)^#(?! \w)", "", (ROOT / "deploy/compose/installation.yaml").read_text())
WORKERS = ["env-setup", "data-staging", "job-submission"]


def _list_secrets(service: str) -> set[str]:
    (mount,) = (volume for volume in SERVICES[service]["volumes"] if volume.endswith(":/run/secrets:ro"))
    return set(FILES_BY_VOLUME[mount.removeprefix("secrets-").removesuffix(":/run/secrets:ro")])


def _read_secrets(root: Path) -> dict[str, str]:
    """Return all complete files but the broker's definitions, whose password hashes have a random salt."""
    return {
        str(path.relative_to(root)): path.read_text()
        for path in root.glob("*/[!.]*")
        if path.is_file() and path.name != "broker-definitions.json"
    }


def test_each_warrener_service_is_one_compose_service_with_replicas() -> None:
    served = [
        (service["command"][1], service.get("deploy", {}).get("replicas", 1))
        for service in SERVICES.values()
        if service.get("command", [""])[0] == "serve"
    ]
    assert served == [
        ("scheduler", 2), ("gateway", 1), ("gossip", 1), ("env_setup", 2), ("data_staging", 2), ("job_submission", 2),
    ]  # fmt: skip


@pytest.mark.parametrize("name", ["scheduler", *WORKERS])
def test_replicas_share_neither_name_nor_state_directory(name: str) -> None:
    service = SERVICES[name]
    assert not {"hostname", "container_name"} & service.keys()
    assert not {"WARRENER_WORKER", "WARRENER_HOST"} & service["environment"].keys()
    assert "/var/lib/warrener" in service["volumes"]


@pytest.mark.parametrize("name", WORKERS)
def test_docker_waits_longer_than_a_worker_drains(name: str) -> None:
    assert parse_duration(SERVICES[name]["stop_grace_period"]) > ALL_SETTINGS.model_fields["stop_timeout"].default


@pytest.mark.parametrize("name", LONG_RUNNING_SERVICES)
def test_every_service_has_health_check_limits_and_restart_policy(name: str) -> None:
    service = SERVICES[name]
    assert service["healthcheck"]["test"][0] == "CMD"
    assert {"mem_limit", "cpus", "pids_limit"} <= service.keys()
    assert service["restart"] == "unless-stopped"
    assert service["cap_drop"] == ["ALL"]
    assert service["security_opt"] == ["no-new-privileges:true"]
    assert service["logging"]["options"].keys() == {"max-size", "max-file"}
    if service["image"].startswith("warrener"):
        assert service["read_only"] is True


def test_images_are_tagged_and_own_image_has_project_version() -> None:
    version = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    images = {service["image"] for service in SERVICES.values()}
    assert images == {f"warrener-stack:{version}", "rabbitmq:4.3-management", "postgres:17.10"}


def test_every_warrener_variable_is_known_setting() -> None:
    known = {f"WARRENER_{name.upper()}{suffix}" for name in ALL_SETTINGS.model_fields for suffix in ("", "_FILE")}
    used = {name for service in SERVICES.values() for name in service.get("environment", {})}
    assert {name for name in used if name.startswith("WARRENER_")} <= known | {"WARRENER_PROFILE"}
    assert set(re.findall(r"WARRENER_\w+(?==)", DOCKERFILE)) <= known


def test_compose_file_contains_no_secrets() -> None:
    assert not re.search(r"://[^/\s]*:[^/\s]*@", "".join(TEXTS))
    for service in SERVICES.values():
        for name, value in service.get("environment", {}).items():
            if re.search(r"PASS|TOKEN|KEY|BROKER|STORE", name):
                assert value.startswith(("/run/secrets", "${")), name


def test_only_web_pages_are_published_and_only_on_loopback() -> None:
    published = {name: service["ports"] for name, service in SERVICES.items() if "ports" in service}
    assert published == {
        "gateway": ["127.0.0.1:${STACK_PORT:-8080}:8080"],
        "broker": ["127.0.0.1:${STACK_BROKER_PORT:-15672}:15672"],
    }
    more = yaml.safe_load((ROOT / "deploy/compose/ports.yml").read_text())["services"]
    assert all(port.startswith("127.0.0.1:") for service in more.values() for port in service["ports"])


@pytest.mark.parametrize("name", WORKERS)
def test_workers_have_no_database_access_or_signing_key(name: str) -> None:
    worker = SERVICES[name]
    assert not set(SERVICES["database"]["networks"]) & set(worker["networks"])
    assert _list_secrets(name) == {"broker-worker", "dispatch.pub", "gossip.key"}
    assert any(volume.endswith(":/site") for volume in worker["volumes"])


def test_scrape_configuration_finds_every_warrener_service() -> None:
    (job,) = yaml.safe_load((ROOT / "deploy/monitoring/prometheus.yml").read_text())["scrape_configs"]
    (discovery,) = job["dns_sd_configs"]
    (alias,) = discovery["names"]
    for name, service in SERVICES.items():
        networks = service["networks"] if isinstance(service.get("networks"), dict) else {}
        found_on = [network for network, options in networks.items() if alias in options.get("aliases", ())]
        if service.get("command", [""])[0] == "serve":
            assert found_on == ["services"], name  # On two networks, it would be scraped twice.
            assert service["environment"]["WARRENER_HEALTH"] == f"http://0.0.0.0:{discovery['port']}", name
        else:
            assert found_on == [], name


def test_dockerfile_is_pinned_and_does_not_need_buildkit() -> None:
    assert not re.search(r"^# *syntax=|RUN +--|COPY +--(?!from=)|<<", DOCKERFILE, re.MULTILINE)
    assert f"ARG POSTGRES={SERVICES['database']['image']}\n" in DOCKERFILE
    assert "--require-hashes" in DOCKERFILE
    assert re.search(r"^USER \d+:\d+$", DOCKERFILE, re.MULTILINE)
    assert not re.search(r":latest|FROM (?!\$\{(BASE|POSTGRES)\})", DOCKERFILE)


def test_build_context_excludes_secrets() -> None:
    first, *others = [
        line for line in (ROOT / ".dockerignore").read_text().splitlines() if line and not line.startswith("#")
    ]
    assert first == "*"
    assert not any(".warrener" in line for line in others)


def test_own_image_is_built_once_and_never_pulled() -> None:
    policies = {name: service["pull_policy"] for name, service in SERVICES.items() if "warrener" in service["image"]}
    assert [name for name, service in SERVICES.items() if "build" in service] == ["init"]
    assert (policies.pop("init"), set(policies.values())) == ("build", {"never"})


def test_stack_needs_neither_generated_files_nor_tests() -> None:
    sources = {
        re.sub(r"\$\{\w+:-(.*)\}", r"\1", volume).partition(":")[0]
        for service in SERVICES.values()
        for volume in service["volumes"]
        if ":" in volume
    }
    assert sources - (COMPOSE["volumes"] | TOOLS["volumes"]).keys() == {
        "./examples",
        "./deploy/compose/installation.yaml",
    }
    assert not {"secrets", "configs"} & (COMPOSE | TOOLS).keys()
    assert "!tests" not in (ROOT / ".dockerignore").read_text()
    programs = [*ROOT.glob("deploy/compose/*.py"), *ROOT.glob("scripts/orchestrator/**/*.py")]
    assert [path for path in programs if re.search(r"(from|import) (tests|benchmarks)\b", path.read_text())] == []


def test_example_settings_are_those_that_the_stack_reads() -> None:
    used = re.findall(r"\$\{(?!COMPOSE_)(\w+)", "".join(TEXTS))
    assert set(re.findall(r"#(\w+)=", (ROOT / ".env.example").read_text())) == set(used)


def test_every_service_gets_the_secrets_that_it_names() -> None:
    assert SERVICES["init"]["volumes"][1:] == [f"secrets-{name}:/secrets/{name}" for name in ("init", *FILES_BY_VOLUME)]
    for name in SERVICES.keys() - {"init"}:
        assert set(re.findall(r"/run/secrets/([\w.-]+)", str(SERVICES[name]))) <= _list_secrets(name), name


@pytest.mark.parametrize("completed_writes", range(0, 36, 5))
def test_interrupted_init_is_completed_without_changing_a_secret(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, completed_writes: int
) -> None:
    writes = iter(range(completed_writes))
    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", lambda _: next(writes))
        with pytest.raises(StopIteration):
            write_secrets(tmp_path, {})
    interrupted = _read_secrets(tmp_path)
    write_secrets(tmp_path, {})
    complete = _read_secrets(tmp_path)
    assert interrupted.items() <= complete.items()
    assert urlsplit(complete["scheduler/store"]).password == complete["database/database-password"].strip()
    (tmp_path / "scheduler/store").unlink()
    write_secrets(tmp_path, {})
    assert _read_secrets(tmp_path) == complete


def test_mail_settings_replace_earlier_ones_and_reach_only_the_sender(tmp_path: Path) -> None:
    write_secrets(tmp_path, {})
    before = _read_secrets(tmp_path)
    write_secrets(tmp_path, {"STACK_MAIL_PASSWORD": "a$ b"}, EXAMPLE)
    changed = dict(_read_secrets(tmp_path).items() - before.items())
    assert changed.keys() == {"gossip/mail-password", "gossip/mail-ca.crt", "backup/installation.yaml"}
    assert changed["gossip/mail-password"] == "a$ b\n"
    assert "PRIVATE KEY" not in before["gossip/mail-ca.crt"]
    assert ssl.create_default_context(cafile=tmp_path / "gossip/mail-ca.crt").get_ca_certs()


def test_faults_are_reproducible_and_cover_each_kind_and_service() -> None:
    def first(seed: int) -> list[Fault]:
        return list(islice(generate_faults(["a", "b", "c"], Random(seed), short=False), 9))

    assert first(1) == first(1) != first(2)
    assert {(fault.kind, fault.container) for fault in first(1)} == {
        (kind, name) for kind in FaultKind for name in "abc"
    }


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("{}", {"public_url": "http://127.0.0.1:81", "mail_servers": "smtp://mail:1025"}),
        (EXAMPLE, {"public_url": "http://127.0.0.1:8080", "mail_to": "you@example.org", "run_retention": "90d"}),
    ],
    ids=["empty", "example"],
)
def test_installation_file_becomes_the_services_settings(tmp_path: Path, text: str, expected: dict[str, str]) -> None:
    write_secrets(tmp_path, {"STACK_PORT": "81"}, text)
    for name in ("scheduler", "gateway", "gossip"):
        config = tomllib.loads((tmp_path / name / "warrener/warrener.toml").read_text())
        assert config["profiles"][SERVICES[name]["environment"]["WARRENER_PROFILE"]].items() >= expected.items()


@pytest.mark.parametrize(
    "line",
    [
        "  tls: {certificate: /a, key: /b}",
        "  backups: {directory: /a}",
        "  mail: {server: 'smtp://a', to: [a@b], password_file: /a}",
        "pools: {lab: {projects: all}}",
        "projects: {lab: {members: {bob: owner}}}",
        "settings: {run_retention: soon}",
    ],
)
def test_unusable_installation_file_names_its_line_and_changes_nothing(tmp_path: Path, line: str) -> None:
    with pytest.raises(InvalidWorkflowError, match=r"installation\.yaml:3: "):
        write_secrets(tmp_path, {}, f"server:\n  url: https://example.org\n{line}")
    assert [*tmp_path.iterdir()] == []


# ── examples/django-lab ─────────────────────────────────────────────────────────────────────────────────────────

LAB = ROOT / "examples/django-lab"
LAB_COMPOSE = yaml.safe_load((LAB / "compose.yml").read_text())
LAB_SERVICES: dict[str, dict[str, Any]] = {
    name: _merge(BASE["services"][service["extends"]["service"]], service) if "extends" in service else service
    for name, service in LAB_COMPOSE["services"].items()
}


def test_django_example_builds_on_the_images_of_the_stack() -> None:
    assert re.findall(r"(?m)^FROM (.*)", (LAB / "Dockerfile").read_text()) == [SERVICES["init"]["image"]]
    assert LAB_SERVICES["lab-database"]["image"] == SERVICES["database"]["image"]


def test_django_example_uses_only_known_settings() -> None:
    known = {f"WARRENER_{name.upper()}{suffix}" for name in ALL_SETTINGS.model_fields for suffix in ("", "_FILE")}
    assert set(re.findall(r"WARRENER_\w+", (LAB / "compose.yml").read_text())) <= known


def test_django_example_publishes_only_its_site_and_cannot_reach_the_database_of_the_stack() -> None:
    published = {name: service["ports"] for name, service in LAB_SERVICES.items() if "ports" in service}
    assert published == {"lab-web": ["127.0.0.1:${LAB_PORT:-8000}:8000"]}
    assert {network for service in LAB_SERVICES.values() for network in service["networks"]} == {"services"}


def test_django_example_gives_its_worker_the_shared_volume_and_its_site_no_secret_of_the_stack() -> None:
    assert LAB_SERVICES["lab-worker"]["volumes"] == SERVICES["job-submission"]["volumes"]
    assert "volumes" not in LAB_SERVICES["lab-web"]


def test_installation_file_of_the_django_example_is_accepted(tmp_path: Path) -> None:
    write_secrets(tmp_path, {}, (LAB / "installation.yaml").read_text())
    assert "service_account" in (tmp_path / "backup/installation.yaml").read_text()
