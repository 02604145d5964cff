"""Secrets do not leak into code packages or provenance exports."""

from __future__ import annotations

from pathlib import Path

import pytest

from warrener.core.errors import InvalidRequestError
from warrener.fs.code_package import build_package, list_package_files
from warrener_plugins.provenance.collector import SecretNameRedactor


@pytest.mark.parametrize("secret", [".env", ".ssh/id_ed25519", "state/dispatch.key", "private/token"])
def test_symlink_cannot_add_excluded_file_to_package(tmp_path: Path, secret: str) -> None:
    (tmp_path / secret).parent.mkdir(exist_ok=True)
    (tmp_path / secret).write_text("hunter2")
    (tmp_path / ".warrenerignore").write_text("private")
    (tmp_path / "copy").symlink_to(".warrenerignore")
    assert [file.name for file in list_package_files(build_package(tmp_path).content)] == [".warrenerignore", "copy"]
    (tmp_path / "logo.png").symlink_to(secret)
    with pytest.raises(InvalidRequestError, match=r"logo\.png"):
        build_package(tmp_path)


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
    definition = {"params": {"token": {"type": "string"}}, "tasks": {"get-token": {"job": {"argv": ["curl"]}}}}
    assert SecretNameRedactor().redact_value(definition) == definition
