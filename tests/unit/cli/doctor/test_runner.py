"""Tests that `warrener admin doctor` reports the results of all other checks when one check fails or hangs."""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest

from warrener.config.settings import Settings
from warrener.core.doctor_findings import DoctorCheckStatus, DoctorFinding, ok
from warrener_services.cli.doctor import gateway_and_mail, host, runner


async def raising_check(_: Settings) -> list[DoctorFinding]:
    raise LookupError("postgresql://hare:sesame@db has no such thing")


async def passing_check(_: Settings) -> list[DoctorFinding]:
    return [ok("other", "seen")]


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("WARRENER_STATE", str(tmp_path))
    return tmp_path


def read_findings(capsys: pytest.CaptureFixture[str]) -> dict[str, dict[str, str]]:
    return {(one := json.loads(line))["subject"]: one for line in capsys.readouterr().out.splitlines()}


@pytest.mark.sampled
@pytest.mark.parametrize("broker", ["amqp://", "amqp://hare:sesame@rabbit:99999/", "rabbit:5672"])
@pytest.mark.parametrize("store", ["postgresql//hare:sesame@db", "postgresql://hare:sesame@db:x/warrener", "db"])
@pytest.mark.usefixtures("home")
def test_invalid_urls_are_reported_along_with_other_findings(
    broker: str, store: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("WARRENER_BROKER", broker)
    monkeypatch.setenv("WARRENER_STORE", store)
    assert runner.run_doctor(as_json=True)
    found = read_findings(capsys)
    assert "WARRENER_BROKER" in found["broker"]["message"]
    assert "WARRENER_STORE" in found["store"]["message"]
    assert found["state directory"]["message"]
    assert found["gateway"]["message"]
    assert "sesame" not in str(found)


@pytest.mark.usefixtures("home")
def test_check_that_raises_is_reported_as_finding(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(runner, "_CHECKS", (("one", raising_check), ("other", passing_check)))
    assert runner.run_doctor(as_json=True)
    found = read_findings(capsys)
    assert found["one"]["message"] == (
        "this check failed unexpectedly: LookupError: postgresql://hare:***@db has no such thing"
    )
    assert "report this" in found["one"]["remedy"]
    assert found["other"]["message"] == "seen"


@pytest.mark.parametrize("variable", ["WARRENER_GATEWAY", "WARRENER_LISTEN"])
async def test_configured_but_unreachable_gateway_is_fault(variable: str, home: Path) -> None:
    url = f"unix:{home}/nobody.sock"
    given = {variable.removeprefix("WARRENER_").lower(): url}
    (finding,) = await gateway_and_mail.check_gateway(Settings(**given))
    assert (finding.status, variable.removeprefix("WARRENER") in finding.remedy) == (DoctorCheckStatus.FAULT, True)
    (finding,) = await gateway_and_mail.check_gateway(Settings(state=home, broker="amqp://rabbit"))
    assert finding.status is DoctorCheckStatus.SKIPPED


async def test_embedded_mode_without_running_gateway_is_fault(home: Path) -> None:
    (finding,) = await gateway_and_mail.check_gateway(Settings(state=home))
    assert (finding.status, finding.message.partition(":")[0]) == (DoctorCheckStatus.FAULT, "Warrener is not running")
    assert "`warrener up`" in finding.remedy


def test_hung_file_system_is_reported_and_does_not_block_other_checks(
    home: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    file = home / "routes.yaml"
    os.mkfifo(file)  # Reading a FIFO without a writer blocks forever, like reading from a hung file system.
    monkeypatch.setenv("WARRENER_ALERT_ROUTES", str(file))
    monkeypatch.setattr(runner, "_CHECK_TIMEOUT_S", 3.0)
    monkeypatch.setattr(host, "_SLOW_FSYNC_S", 60.0)
    assert runner.run_doctor(as_json=True)
    found = read_findings(capsys)
    assert "no response within 3 s" in found["mail"]["message"]
    assert "file system" in found["mail"]["remedy"]
    assert "writable" in found["state directory"]["message"]
    assert "Warrener is not running" in found["gateway"]["message"]
    os.close(os.open(file, os.O_WRONLY))  # Unblock the thread that is still reading the FIFO.


async def test_directory_used_for_two_settings_is_reported_once(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(host, "_SLOW_FSYNC_S", 60.0)  # A busy disk would add a finding.
    given = Settings(state=home, site_root=home)
    assert [finding.subject for name, check in host.HOST_CHECKS[2:4] for finding in await check(given) if name] == [
        "state directory"
    ]  # fmt: skip


@pytest.mark.usefixtures("home")
def test_settings_that_discovery_failed_to_provide_are_reported(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("WARRENER_JOIN", "node:7946")
    runner.run_doctor(as_json=True)
    found = read_findings(capsys)
    assert found["installation"]["status"] == "warning"
    assert "components without a configured address were not checked" in found["installation"]["message"]
    assert "`warrener admin discover node:7946`" in found["installation"]["remedy"]
    assert "gossip has not provided" in found["broker"]["message"]
    assert "workers do not" in found["store"]["message"]
