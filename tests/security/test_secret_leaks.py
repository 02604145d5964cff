"""Secrets do not leak into uploads, provenance exports or the display of dead letters."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path

import pytest

from warrener.core.errors import InvalidRequestError
from warrener.packaging.uploads import read_directory
from warrener_plugins.provenance.collector import SecretNameRedactor
from warrener_services.control_plane.db.rows.logs_and_messages import DeadLetterRow
from warrener_services.gateway.kinds.dead_letters import build_dead_letter_detail


@pytest.mark.parametrize("secret", [".env", ".ssh/id_ed25519", "state/dispatch.key", "private/token"])
def test_symlink_cannot_add_excluded_file_to_package(tmp_path: Path, secret: str) -> None:
    (tmp_path / secret).parent.mkdir(exist_ok=True)
    (tmp_path / secret).write_text("hunter2")
    (tmp_path / ".warrenerignore").write_text("private")
    (tmp_path / "copy").symlink_to(".warrenerignore")
    upload = read_directory(tmp_path)
    assert {*upload.paths} - {*upload.credentials} == {".warrenerignore", "copy"}
    (tmp_path / "logo.png").symlink_to(secret)
    with pytest.raises(InvalidRequestError, match=r"logo\.png"):
        read_directory(tmp_path).check_files(is_local=False)


@pytest.mark.parametrize(
    "params",
    [
        {"credentials": {"user": "anna", "pw": "hunter2"}},
        {"login": "anna/hunter2", "password": "hunter2"},
        {"token": "abcd", "password": "abcd-hunter2", "login": "abcd-hunter2"},
    ],
    ids=["within", "before", "longer"],
)
def test_provenance_redacts_secret_wherever_it_appears(params: dict[str, object]) -> None:
    hidden = SecretNameRedactor().redact_value({**params, "year": 2026})
    assert "hunter2" not in str(hidden)
    assert hidden["year"] == 2026


def test_secret_like_task_or_parameter_name_in_definition_is_not_redacted() -> None:
    definition = {"params": {"token": {"type": "string"}}, "tasks": {"get-token": {"argv": ["curl"]}}}
    assert SecretNameRedactor().redact_value(definition) == definition


@pytest.mark.parametrize(
    ("kind", "body"),
    [
        ("reports/1", '{"worker":"shown","reports":[{"token":"hunter2"},{"token": "hunter2'),
        ("dispatch/1", '{"task_name":"shown","code_address":{"signature":"hunter2","run_signature":"hunter2"}}'),
        ("submit/1", '{"workflow":{"notify":["https://shown.example.org/hooks/hunter2"]}}'),
        ("submit/1", r'{"workflow":"notify: https://example.org?key=hunter2\nworkflow: shown"}'),
    ],
)
def test_dead_letter_is_displayed_without_credentials(kind: str, body: str) -> None:
    row = DeadLetterRow(1, "m1", "malformed", "exchange", "key", kind, body.encode(), {}, datetime.now(UTC))
    visible = build_dead_letter_detail(row).body
    assert ("shown" in visible.replace("(not shown)", ""), "hunter2" in visible) == (True, False)
