"""Tests for the environment variables that are passed to the package installer."""

from __future__ import annotations

from pathlib import Path

import pytest

from warrener_services.env_setup.builders import pip
from warrener_services.env_setup.builders.pip_config import translate_pip_config_to_uv


def build_installer_env(environ: dict[str, str]) -> dict[str, str]:
    """Return the variables that uv gets from the builder and from its launcher."""
    kept = {name: value for name, value in pip.build_installer_env(environ).items() if value is not None}
    return translate_pip_config_to_uv(kept) | kept


@pytest.fixture
def bare(tmp_path: Path) -> dict[str, str]:
    """Provide the environment variables of a user who has no pip configuration."""
    return {"HOME": str(tmp_path), "PATH": "/usr/bin", "PIP_CONFIG_FILE": "/dev/null"}


def test_worker_and_other_virtualenv_variables_are_removed(bare: dict[str, str]) -> None:
    foreign = {
        "WARRENER_BROKER": "amqp://u:p@h/",
        "WARRENER_TOKEN": "t",
        "VIRTUAL_ENV": "/v",
        "PYTHONPATH": "/p",
        "PIP_TARGET": "/t",
        "UV_PYTHON": "3.9",
    }
    assert not build_installer_env(bare | foreign).keys() & foreign.keys()


def test_system_certificates_are_used_and_python_is_not_downloaded(bare: dict[str, str]) -> None:
    environ = build_installer_env(bare | {"UV_PYTHON_DOWNLOADS": "automatic"})
    assert environ["UV_SYSTEM_CERTS"] == "1"
    assert environ["UV_PYTHON_DOWNLOADS"] == "never"


def test_pip_variables_are_translated_for_uv(bare: dict[str, str]) -> None:
    environ = build_installer_env(
        bare
        | {
            "PIP_INDEX_URL": "https://mirror/simple",
            "PIP_EXTRA_INDEX_URL": "https://one/simple https://two/simple",
            "PIP_FIND_LINKS": "/wheels /more",
        }
    )
    assert environ["UV_DEFAULT_INDEX"] == "https://mirror/simple"
    assert environ["UV_INDEX"] == "https://one/simple https://two/simple"
    assert environ["UV_INDEX_STRATEGY"] == "unsafe-best-match"
    assert environ["UV_FIND_LINKS"] == "/wheels,/more"
    assert environ["PIP_INDEX_URL"] == "https://mirror/simple"


def test_pip_config_file_is_translated_for_uv_and_variables_override_it(bare: dict[str, str], tmp_path: Path) -> None:
    file = tmp_path / "pip.conf"
    file.write_text(
        "[global]\nindex-url = https://file/simple\nfind_links =\n    /wheels\n    /more\n[install]\nproxy = p:1\n"
    )
    environ = build_installer_env(bare | {"PIP_CONFIG_FILE": str(file), "PIP_INDEX_URL": "https://variable/simple"})
    assert environ["UV_DEFAULT_INDEX"] == "https://variable/simple"
    assert environ["UV_FIND_LINKS"] == "/wheels,/more"
    assert environ["ALL_PROXY"] == "p:1"


@pytest.mark.parametrize("name", ["UV_DEFAULT_INDEX", "UV_INDEX_URL"])
def test_explicit_uv_index_overrides_pip_index(bare: dict[str, str], name: str) -> None:
    environ = build_installer_env(bare | {"PIP_INDEX_URL": "https://pip/simple", name: "https://uv/simple"})
    assert environ[name] == "https://uv/simple"
    assert "UV_INDEX_STRATEGY" not in environ
    assert "https://pip/simple" not in [environ.get("UV_DEFAULT_INDEX"), environ.get("UV_INDEX_URL")]


def test_invalid_pip_config_file_is_ignored(bare: dict[str, str], tmp_path: Path) -> None:
    file = tmp_path / "pip.conf"
    file.write_bytes(b"\xff no section")
    assert "UV_DEFAULT_INDEX" not in build_installer_env(bare | {"PIP_CONFIG_FILE": str(file)})
