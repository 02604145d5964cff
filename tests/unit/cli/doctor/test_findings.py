"""Tests for the findings that `warrener admin doctor` derives from diagnostics."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from warrener.api.admin import GatewayHealthView
from warrener.broker.rabbitmq.diagnostics import BrokerDiagnostics, QueueDiagnostics
from warrener.core.doctor_findings import DoctorCheckStatus, DoctorFinding
from warrener.core.errors import BrokerUnavailableError
from warrener.membership.base import GossipMember, MemberStatus
from warrener.targets.cgroups import CgroupManager
from warrener_services.cli.doctor import broker_and_database, gateway_and_mail, host, membership
from warrener_services.control_plane.db.inspection import StoreDiagnostics

BROKER = BrokerDiagnostics("rabbit:5672", "RabbitMQ", "3.10.8", 5, 0.002, "", (), {}, "")
STORE = StoreDiagnostics("PostgreSQL", "15.18", 5, 5, {"fsync": "on", "synchronous_commit": "on"}, 0.0)
DIRECTORY = host.DirectoryDiagnostics(Path("/var/lib/warrener"), "state", 50 * 1024**3, 1_000_000, "ext4", 0.002, "")
ALIVE = [GossipMember("a", MemberStatus.ALIVE), GossipMember("b", MemberStatus.ALIVE)]
AGENT = {"agent": {"name": "a"}, "serf": {"encrypted": "true", "health_score": "0"}}


def get_worst_finding(findings: object) -> DoctorFinding:
    severities = [DoctorCheckStatus.FAULT, DoctorCheckStatus.WARNING, DoctorCheckStatus.SKIPPED, DoctorCheckStatus.OK]
    return min(findings, key=lambda finding: severities.index(finding.status))  # type: ignore[call-overload]


@pytest.mark.parametrize("version", ["3.10.8", "3.13.7", "4.0.5", "4.3.1"])
def test_supported_broker_version_is_ok(version: str) -> None:
    assert (
        get_worst_finding(broker_and_database.evaluate_broker(replace(BROKER, version=version))).status
        is DoctorCheckStatus.OK
    )


@pytest.mark.parametrize(
    ("diagnostics", "expected_status", "description"),
    [
        (replace(BROKER, version="3.8.2"), DoctorCheckStatus.FAULT, "too old"),
        (replace(BROKER, version="5.1.0"), DoctorCheckStatus.WARNING, "newer than the tested"),
        (replace(BROKER, product="LavinMQ"), DoctorCheckStatus.WARNING, "is not RabbitMQ"),
        (replace(BROKER, round_trip_s=None), DoctorCheckStatus.FAULT, "did not arrive"),
        (
            replace(BROKER, round_trip_s=None, access_error="access refused"),
            DoctorCheckStatus.WARNING,
            "lacks the permission",
        ),
        (replace(BROKER, round_trip_s=2.0), DoctorCheckStatus.WARNING, "2.0 s to arrive"),
        (
            replace(BROKER, missing_exchanges=["warrener.events"]),
            DoctorCheckStatus.FAULT,
            "warrener.events are missing",
        ),
        (replace(BROKER, alarm="blocked: memory alarm"), DoctorCheckStatus.FAULT, "memory alarm"),
        (replace(BROKER, heartbeat_s=0), DoctorCheckStatus.WARNING, "detected late"),
        (
            replace(BROKER, queues={"dead-letters": QueueDiagnostics("dead-letters", 3, 0)}),
            DoctorCheckStatus.WARNING,
            "3 dead letters",
        ),
        (
            replace(BROKER, queues={"dispatches.job": QueueDiagnostics("dispatches.job", 7, 0)}),
            DoctorCheckStatus.WARNING,
            "7 messages are waiting",
        ),
        (
            replace(BROKER, queues={"submissions": QueueDiagnostics("submissions", 0, 0)}),
            DoctorCheckStatus.WARNING,
            "no service consumes",
        ),
    ],
)
def test_broker_problem_is_reported_with_remedy(
    diagnostics: BrokerDiagnostics, expected_status: DoctorCheckStatus, description: str
) -> None:
    found = get_worst_finding(broker_and_database.evaluate_broker(diagnostics))
    assert (found.status, bool(found.remedy)) == (expected_status, True)
    assert description in found.message


def test_unreachable_broker_node_is_only_warning_if_another_is_up() -> None:
    unavailable = BrokerUnavailableError("no connection to the broker at one:5672: no answer in time")
    found = list(broker_and_database.evaluate_broker_nodes([unavailable, BROKER, unavailable]))
    assert [finding.status for finding in found[:3]] == [
        DoctorCheckStatus.WARNING,
        DoctorCheckStatus.WARNING,
        DoctorCheckStatus.OK,
    ]
    assert "one:5672" in found[0].message
    assert [finding.status for finding in broker_and_database.evaluate_broker_nodes([unavailable, unavailable])] == [
        DoctorCheckStatus.FAULT,
        DoctorCheckStatus.FAULT,
    ]


def test_remedy_for_missing_exchanges_is_to_start_a_scheduler() -> None:
    found = get_worst_finding(
        broker_and_database.evaluate_broker(replace(BROKER, missing_exchanges=["warrener.events"]))
    )
    assert "start a scheduler" in found.remedy


@pytest.mark.parametrize("version", ["15", "15.18 (Debian 15.18-1)", "17beta1", "18devel"])
def test_supported_database_version_is_ok(version: str) -> None:
    assert (
        get_worst_finding(broker_and_database.evaluate_store(replace(STORE, version=version))).status
        is DoctorCheckStatus.OK
    )


@pytest.mark.parametrize(
    ("diagnostics", "expected_status", "description"),
    [
        (replace(STORE, revision=0), DoctorCheckStatus.OK, "empty"),
        (replace(STORE, revision=4), DoctorCheckStatus.OK, "will migrate it to 5"),
        (replace(STORE, settings={"fsync": "off"}), DoctorCheckStatus.FAULT, "fsync is off"),
        (replace(STORE, settings={"synchronous_commit": "off"}), DoctorCheckStatus.FAULT, "may lose accepted runs"),
        (replace(STORE, version="14.1"), DoctorCheckStatus.WARNING, "PostgreSQL 14"),
        (replace(STORE, clock_skew_s=-40.0), DoctorCheckStatus.WARNING, "40.0 s behind"),
        (replace(STORE, clock_skew_s=3.0), DoctorCheckStatus.WARNING, "3.0 s ahead of"),
    ],
)
def test_database_problem_is_reported(
    diagnostics: StoreDiagnostics, expected_status: DoctorCheckStatus, description: str
) -> None:
    found = get_worst_finding(broker_and_database.evaluate_store(diagnostics))
    assert found.status is expected_status
    assert any(description in finding.message for finding in broker_and_database.evaluate_store(diagnostics))


@pytest.mark.parametrize(
    ("change", "expected_status", "description"),
    [
        ({}, DoctorCheckStatus.OK, "50.0 GiB free"),
        ({"free_bytes": 500 * 1024**2}, DoctorCheckStatus.WARNING, "0.5 GiB free"),
        ({"free_bytes": 1024**2}, DoctorCheckStatus.FAULT, "0.0 GiB free"),
        ({"free_inodes": 10}, DoctorCheckStatus.WARNING, "only 10 inodes"),
        ({"file_system": "tmpfs"}, DoctorCheckStatus.WARNING, "in memory (tmpfs)"),
        ({"fsync_s": 0.5}, DoctorCheckStatus.WARNING, "500 ms"),
        ({"error": "nothing can be written", "fsync_s": None}, DoctorCheckStatus.FAULT, "nothing can be written"),
    ],
)
def test_directory_problem_is_reported(
    change: dict[str, object], expected_status: DoctorCheckStatus, description: str
) -> None:
    found = get_worst_finding(host.evaluate_directory(replace(DIRECTORY, **change)))  # type: ignore[arg-type]
    assert found.status is expected_status
    assert description in found.message


@pytest.mark.parametrize(
    ("members", "serf", "description"),
    [
        (ALIVE, {}, "2 of 2"),
        (ALIVE[:1], {}, "alone in its pool"),
        (ALIVE, {"encrypted": "false"}, "not encrypted"),
        (ALIVE, {"health_score": "3"}, "slow to respond"),
        (
            [*ALIVE, *(GossipMember(f"w{n}", MemberStatus.FAILED) for n in range(7))],
            {},
            "w0, w1, w2, w3, w4 and 2 more",
        ),
    ],
)
def test_serf_cluster_problem_is_reported(members: list[GossipMember], serf: dict[str, str], description: str) -> None:
    stats = {**AGENT, "serf": {**AGENT["serf"], **serf}}
    assert description in get_worst_finding(membership.evaluate_membership(members, stats)).message


def test_killed_discovery_agent_is_not_reported_as_failed_host() -> None:
    members = [*ALIVE, GossipMember("find-a", MemberStatus.FAILED, tags={"query-only": "1"})]
    assert get_worst_finding(membership.evaluate_membership(members, AGENT)).status is DoctorCheckStatus.OK


def test_gateway_finding_reports_workers_database_broker_and_version() -> None:
    def get_finding(workers: int = 1, **more: object) -> DoctorFinding:
        health = GatewayHealthView(**{"store": True, "broker": True, "version": "1.0", **more})  # type: ignore[arg-type]
        return get_worst_finding(gateway_and_mail.evaluate_gateway(health, workers, where="unix:/g", own_version="1.0"))

    assert get_finding().status is DoctorCheckStatus.OK
    assert "no worker" in get_finding(0).message
    assert "cannot reach its database" in get_finding(store=False).message
    assert "disk alarm" in get_finding(broker=False, broker_error="disk alarm").message
    assert "version 2.0" in get_finding(version="2.0").message


def test_world_or_group_readable_keys_and_secrets_are_reported(tmp_path: Path) -> None:
    from warrener.messages.signing import create_keys

    keys, secrets = tmp_path / "keys", tmp_path / "secrets"
    create_keys(keys)
    assert "schedulers, workers, clients" in get_worst_finding(host._evaluate_keys(keys)).message
    (keys / "dispatch.key").chmod(0o644)
    assert "chmod 600" in get_worst_finding(host._evaluate_keys(keys)).message
    (keys / "dispatch.key").unlink()
    (keys / "claims.key").unlink()
    assert "workers, clients" in get_worst_finding(host._evaluate_keys(keys)).message
    secrets.mkdir()
    (secrets / "s3").write_text("x")
    (secrets / "s3").chmod(0o640)
    assert "others can read s3" in get_worst_finding(host._evaluate_secrets(secrets)).message


@pytest.mark.parametrize(
    ("groups", "expected_status", "description"),
    [
        (None, DoctorCheckStatus.SKIPPED, "`memory` is enforced by sampling"),
        (
            CgroupManager({"memory": Path("/m"), "cpu": Path("/c")}, 1),
            DoctorCheckStatus.OK,
            "(version 1) enforce the jobs' memory and cores",
        ),
        (CgroupManager({"memory": Path("/m")}, 2), DoctorCheckStatus.OK, "not enforced: `cpus` and `gpus`"),
    ],
)
def test_cgroup_finding_reports_which_job_limits_are_enforced(groups, expected_status, description) -> None:  # type: ignore[no-untyped-def]
    found = host.evaluate_cgroups(groups)
    assert found.status is expected_status
    assert description in found.message
