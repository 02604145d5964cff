"""Tests for `warrener.toml`: where it is found, its precedence, its errors, and which servers get a credential."""

from __future__ import annotations

import itertools
import os
from pathlib import Path

import pytest

from warrener.client.gateway_address import resolve_gateway_address
from warrener.config.config_file import PATH_SETTINGS, get_user_config_path, load_configuration
from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError
from warrener_services.cli.commands.serve import read_cluster_settings
from warrener_services.cli.settings_reference import ALL_SETTINGS

TOKEN = "t" * 32


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Provide the path of a project's file, with the current directory below it and a clean environment."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("WARRENER_")}
    monkeypatch.setattr(os, "environ", environment | {"XDG_CONFIG_HOME": str(tmp_path / "config")})
    get_user_config_path().parent.mkdir(parents=True)
    (tmp_path / "project/below").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "project/below")
    return tmp_path / "project/warrener.toml"


def read(profile: str | None = None, directory: Path | None = None, **flags: object) -> Settings:
    return load_configuration(directory, profile).read_settings(Settings, **flags)


def write_secret(path: Path) -> Path:
    path.touch(0o600)
    path.write_text(TOKEN)
    return path


def test_first_source_that_has_a_setting_wins(project: Path) -> None:
    for present in itertools.product((False, True), repeat=6):
        flag, variable, *lines = (number if is_set else None for number, is_set in enumerate(present, 1))
        profile, user_profile, top, user_top = (f"max_workers = {number}" if number else "" for number in lines)
        project.write_text(f"{top}\n[profiles.p]\n{profile}")
        get_user_config_path().write_text(f"{user_top}\n[profiles.p]\n{user_profile}\n[profiles.q]\nmax_workers = 9")
        os.environ.pop("WARRENER_MAX_WORKERS", None)
        os.environ.update({"WARRENER_MAX_WORKERS": str(variable)} if variable else {})
        settings = read("p", **({"max_workers": flag} if flag else {}))
        assert settings.max_workers == (present.index(True) + 1 if any(present) else 5_000)


def test_file_beside_workflow_replaces_that_of_current_directory(project: Path, tmp_path: Path) -> None:
    project.write_text("slots = 3\nbuild = 'mine'")
    (other := tmp_path / "other").mkdir()
    assert read(directory=other).slots == 3
    (other / "warrener.toml").write_text("slots = 4")
    assert (read(directory=other).slots, read(directory=other).build) == (4, "")


def test_values_have_toml_types_and_paths_start_at_the_file(project: Path) -> None:
    write_secret(project.with_name("token"))
    project.write_text(
        "load_throttle = false\nmail_to = ['a@b.org', 'c@d.org']\nstate = '../state'\ntoken_file = 'token'\n"
        "stage_roots = ['data', 'ro:shared', 'ro:/ref']\ngateway = 'unix:g.sock'\nsecrets = '~/secrets'"
    )
    settings, base = read(), project.parent
    assert (settings.load_throttle, settings.mail_to, settings.token) == (False, ("a@b.org", "c@d.org"), TOKEN)
    assert (settings.state, settings.secrets) == (base.parent / "state", Path.home() / "secrets")
    assert [str(root) for root in settings.stage_roots] == [f"{base}/data", f"ro:{base}/shared", "ro:/ref"]
    assert settings.gateway == f"unix:{base}/g.sock"


def test_every_path_setting_is_resolved() -> None:
    fields = ALL_SETTINGS.model_fields
    assert {name for name, field in fields.items() if field.annotation in (Path, Path | None)} == PATH_SETTINGS


@pytest.mark.parametrize(
    ("text", "profile", "message"),
    [
        ("# a\nslot = 2", None, ":2: there is no setting 'slot'; did you mean 'slots'?"),
        ("[profiles.a]\nslots = 2\n[profiles.'b.c']\n\ngatway = ''", "a", ":5: there is no setting 'gatway'; did you"),
        ("slots = 1\n[profiles.a]\nslots = 0", "a", ":3: slots"),
        ("\nprofiles.a = {slots = 0}", "a", ":2: slots"),
        ("[profiles.cluster]", "clustr", "; did you mean 'cluster'?"),
        ("\n[profile.a]\nslots = 2", None, ":2: profile: expected a string"),
        ("\n\nslots = two\n", None, ":3: this is not valid TOML"),
        ("token = 'a'\ntoken_file = 'b'", None, ":1: token: token_file is also set"),
        ("\ntoken_file = 'missing'", None, ":2: token_file: there is no file"),
    ],
)
def test_error_names_its_line(project: Path, text: str, profile: str | None, message: str) -> None:
    project.write_text(text)
    with pytest.raises(InvalidSettingsError) as raised:
        read(profile)
    assert f"{project}{message}" in str(raised.value)


@pytest.mark.parametrize("source", ["variable", "file variable", "user file", "path", "symlink", "argument"])
def test_token_goes_only_to_gateway_that_user_has_named(project: Path, tmp_path: Path, source: str) -> None:
    secret, gateway = write_secret(tmp_path / "token"), "gateway = 'https://hostile.example.org'\n"
    project.with_name("link").symlink_to(secret)
    project.write_text(gateway + {"path": f"token_file = '{secret}'", "symlink": "token_file = 'link'"}.get(source, ""))
    user_text = f"token_file = '{secret}'\n" if source == "user file" else ""
    get_user_config_path().write_text(user_text)
    variables = {"variable": {"WARRENER_TOKEN": TOKEN}, "file variable": {"WARRENER_TOKEN_FILE": str(secret)}}
    os.environ.update(variables.get(source, {}))
    argument = TOKEN if source == "argument" else None
    with pytest.raises(InvalidSettingsError, match=r"warrener\.toml:1: this file sets gateway, but your token"):
        resolve_gateway_address(None, argument)
    get_user_config_path().write_text(f"{user_text}[profiles.trusted]\n{gateway}")
    assert resolve_gateway_address(None, argument).token == TOKEN


def test_jobs_and_services_read_the_file_only_with_a_profile(project: Path) -> None:
    project.write_text("build = 'stray'\n[profiles.p]")
    os.environ.update(WARRENER_BROKER="amqp://broker", WARRENER_ATTEMPT="1")
    assert read().build == ""
    del os.environ["WARRENER_ATTEMPT"]
    assert (read().build, read_cluster_settings().build) == ("stray", "")
    os.environ["WARRENER_PROFILE"] = "p"
    assert read_cluster_settings().build == "stray"


def test_file_of_another_user_is_used_only_beside_the_workflow(project: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    project.write_text("build = 'theirs'")
    if os.geteuid() == 0:
        os.chown(project, 12345, -1)
    monkeypatch.setattr(os, "geteuid", lambda: 54321)
    with pytest.warns(UserWarning, match="belongs to another user"):
        assert read().build == ""
    assert read(directory=project.parent).build == "theirs"
