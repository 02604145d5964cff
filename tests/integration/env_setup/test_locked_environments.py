"""An environment has the Python and the local wheels that its `pylock.toml` asks for."""

from __future__ import annotations

import hashlib
import json
import sys
from base64 import b64encode
from pathlib import Path

import pytest

from tests.contract.suites.environment_builders import open_local_host
from tests.support.wheels import write_wheel
from warrener.core.errors import TaskFailedError
from warrener.targets.environments.base import EnvironmentRequest
from warrener.targets.environments.brought_wheels import get_version, get_wheel_dir, locate_requirements
from warrener.targets.environments.store import get_or_build
from warrener_services.env_setup.builders.pip import PipBuilder

HEADER = 'lock-version = "1.0"\ncreated-by = "uv"\n'


@pytest.fixture
def pythons(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Put programs on `PATH` that describe themselves as future versions of Python."""
    for name, version in (("3.27", "3.27.1"), ("3.28", "3.28.1"), ("3.28t", "3.28.1t"), ("3.29", "3.29.1")):
        program = tmp_path / f"python{name}"
        program.write_text(f"#!/bin/sh\necho '{json.dumps([program.name, version, 'cpython', 'linux'])}'")
        program.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")


async def find_python(directory: Path, required: str, python: str | None) -> str:
    request = EnvironmentRequest("pip", text=f'{HEADER}requires-python = "{required}"', python=python)
    async with open_local_host(directory / "envs", lambda *_: None) as host:
        return json.loads((await PipBuilder().plan(request, host)).platform)[0][0]


@pytest.mark.usefixtures("pythons")
@pytest.mark.parametrize(
    ("required", "python", "expected"),
    [
        (">=3.11", None, str(Path(sys.executable).resolve())),
        (">=3.27, <3.29", None, "python3.28"),
        (">=3.27", "3.27", "python3.27"),
        (">=3.27", "3.28t", "python3.28t"),
    ],
    ids=["default", "newest accepted", "pinned", "free-threaded"],
)
async def test_python_is_one_that_the_project_accepts(tmp_path: Path, required, python, expected) -> None:
    assert await find_python(tmp_path, required, python) == expected


@pytest.mark.usefixtures("pythons")
def test_wheels_are_brought_for_the_accepted_python() -> None:
    assert get_version(None, f'{HEADER}requires-python = ">=3.27, <3.29"') == (3, 28)


@pytest.mark.usefixtures("pythons")
@pytest.mark.parametrize(
    ("required", "python", "message"),
    [(">=3.30", None, "requires-python, >=3.30: install python3.30"), (">=3.11", "3.27t", "no Python 3.27t")],
)
async def test_missing_python_is_named(tmp_path: Path, required, python, message) -> None:
    with pytest.raises(TaskFailedError, match=message):
        await find_python(tmp_path, required, python)


@pytest.mark.parametrize("installer", ["uv", "pip"])
@pytest.mark.parametrize("brought", [[], [""]], ids=["with an index", "without an index"])
async def test_local_wheel_is_installed_where_its_marker_holds(tmp_path: Path, monkeypatch, installer, brought) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    text = HEADER
    wheels = {}
    for name, marker in (("used", "os_name == 'posix'"), ("unused", "os_name == 'nt'")):
        write_wheel(tmp_path, name, 1)
        path = tmp_path / f"{name}-1-py3-none-any.whl"
        wheels[path.name] = b64encode(path.read_bytes()).decode()
        digest = hashlib.sha256(path.read_bytes()).hexdigest()
        text += f'[[packages]]\nname = "{name}"\nversion = "1"\nmarker = "{marker}"\n'
        text += f'archive = {{ path = "{path.name}", hashes = {{ sha256 = "{digest}" }} }}\n'
    get_wheel_dir().mkdir(parents=True)
    for requirements in brought:
        locate_requirements(text, None).write_text(requirements)

    async with open_local_host(tmp_path / "envs", lambda *_: None) as host:
        built = await get_or_build(PipBuilder(installer), EnvironmentRequest("pip", text=text, wheels=wheels), host)

    assert [package.split()[0] for package in built.packages[1:]] == ["used==1"]
