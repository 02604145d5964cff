"""Tests for reading settings from files (`WARRENER_*_FILE`), which is how containers receive secrets."""

from __future__ import annotations

import os
import re
from pathlib import Path

import pytest

from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError, TaskFailedError
from warrener.fs.secrets import read_secret


@pytest.fixture(autouse=True)
def _clear_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [name for name in os.environ if name.startswith("WARRENER_")]:
        monkeypatch.delenv(name)


def _write_file(path: Path, text: str, mode: int = 0o600) -> Path:
    path.write_text(text)
    path.chmod(mode)
    return path


def test_setting_is_read_from_file_with_whitespace_stripped(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("WARRENER_TOKEN_FILE", str(_write_file(tmp_path / "token", "  abc\n")))
    monkeypatch.setenv("WARRENER_SHARDS_FILE", str(_write_file(tmp_path / "shards", "8\n")))
    monkeypatch.setenv("WARRENER_STAGE_ROOTS_FILE", str(_write_file(tmp_path / "roots", "/a:/b\n")))
    settings = Settings.read()
    assert (settings.token, settings.shards) == ("abc", 8)
    assert settings.stage_roots == (Path("/a"), Path("/b"))


def test_variable_and_file_variable_are_mutually_exclusive(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("WARRENER_TOKEN_FILE", str(_write_file(tmp_path / "token", "abc")))
    monkeypatch.setenv("WARRENER_TOKEN", "def")
    with pytest.raises(InvalidSettingsError, match=r"^WARRENER_TOKEN_FILE: WARRENER_TOKEN is also set"):
        Settings.read()


def test_empty_variable_counts_as_unset(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("WARRENER_TOKEN_FILE", str(_write_file(tmp_path / "token", "abc")))
    monkeypatch.setenv("WARRENER_TOKEN", "")
    monkeypatch.setenv("WARRENER_STORE_FILE", "")
    assert Settings.read().token == "abc"


def test_file_is_not_read_for_setting_passed_explicitly(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WARRENER_BROKER_FILE", "/nowhere")
    assert Settings.read(broker="memory://").broker == "memory://"


@pytest.mark.parametrize(
    ("text", "mode", "message"),
    [
        ("abc", 0o644, "can be read by others; run: chmod 600 {path}"),
        ("", 0o600, "{path} is empty"),
        (" \n", 0o600, "{path} is empty"),
        ("one\ntwo\n", 0o600, "{path} has more than one line"),
        ("x" * 70_000, 0o600, "{path} has more than one line"),
    ],
)
def test_world_readable_empty_or_multiline_file_is_rejected(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, text: str, mode: int, message: str
) -> None:
    path = _write_file(tmp_path / "token", text, mode)
    monkeypatch.setenv("WARRENER_TOKEN_FILE", str(path))
    with pytest.raises(InvalidSettingsError, match="^WARRENER_TOKEN_FILE: .*" + re.escape(message.format(path=path))):
        Settings.read()


def test_missing_file_binary_file_and_directory_are_all_reported(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (tmp_path / "bytes").write_bytes(b"\xff\xfe")
    (tmp_path / "bytes").chmod(0o600)
    monkeypatch.setenv("WARRENER_BROKER_FILE", str(tmp_path / "nothing"))
    monkeypatch.setenv("WARRENER_STORE_FILE", str(tmp_path))
    monkeypatch.setenv("WARRENER_TOKEN_FILE", str(tmp_path / "bytes"))
    with pytest.raises(InvalidSettingsError) as caught:
        Settings.read()
    assert str(caught.value).splitlines() == [
        f"WARRENER_BROKER_FILE: there is no file {tmp_path}/nothing",
        (
            f"WARRENER_STORE_FILE: {tmp_path} is a directory; "
            "a container engine creates one if the mounted file does not exist"
        ),
        f"WARRENER_TOKEN_FILE: {tmp_path}/bytes is not valid UTF-8 text",
    ]


def test_group_readable_file_and_world_readable_mounted_secret_are_accepted(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("WARRENER_TOKEN_FILE", str(_write_file(tmp_path / "token", "abc", 0o640)))
    assert Settings.read().token == "abc"
    (tmp_path / "token").chmod(0o444)
    monkeypatch.setattr("warrener.fs.mounted_secrets.MOUNTED_SECRETS_DIR", tmp_path)
    assert Settings.read().token == "abc"


def test_mounted_workflow_secret_may_link_only_into_its_own_directory(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    directory = tmp_path / "workflows"
    (directory / "..data").mkdir(parents=True)
    (directory / "inside").symlink_to(_write_file(directory / "..data/inside", "abc", 0o644))
    (directory / "outside").symlink_to(_write_file(tmp_path / "dispatch.key", "abc", 0o644))
    with pytest.raises(TaskFailedError):
        read_secret("secret://inside", directory, Path())
    monkeypatch.setattr("warrener.fs.mounted_secrets.MOUNTED_SECRETS_DIR", tmp_path)
    assert read_secret("secret://inside", directory, Path()) == "abc"
    with pytest.raises(TaskFailedError):
        read_secret("secret://outside", directory, Path())


def test_invalid_value_error_names_file_variable(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("WARRENER_SHARDS_FILE", str(_write_file(tmp_path / "shards", "many")))
    with pytest.raises(InvalidSettingsError, match=r"^WARRENER_SHARDS_FILE: "):
        Settings.read()


def test_file_variable_for_unknown_setting_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WARRENER_TOKN_FILE", "/x")
    with pytest.raises(
        InvalidSettingsError, match=r"WARRENER_TOKN_FILE: there is no such setting; did you mean .*_FILE\?"
    ):
        Settings.read()
