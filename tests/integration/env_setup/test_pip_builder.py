"""Building virtual environments with uv and pip: reuse, damage, locking and failures."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import textwrap
import zipfile
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from tests.contract.suites.environment_builders import open_local_host
from tests.support.waiting import wait_until_sync
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.system.processes import ProcessStatus
from warrener.targets.environments.store import BuiltEnvironment, get_or_build
from warrener.workflows.spec.task_kinds import EnvironmentTaskSpec
from warrener_services.env_setup.builders.pip import InstallerChoice, PipBuilder

LOCK = "six==1.16.0 --hash=sha256:8abb2f1d86890a2dfb989f9a77cfcfd3e47c2a354b01111771326f8aa26e0254\n"
SIX = EnvironmentTaskSpec.model_validate({"pip": ["six==1.16.0"]})
SITE_PACKAGES = f"lib/python3.{sys.version_info.minor}/site-packages"
BUILDERS: tuple[InstallerChoice, ...] = ("uv", "pip")


@dataclass
class BuildOutput:
    """Collects a builder's output, and lets a test wait for a phrase in it."""

    lines: list[str] = field(default_factory=list)
    more: asyncio.Event = field(default_factory=asyncio.Event)

    def __call__(self, _stream: str, line: str) -> None:
        self.lines.append(line)
        self.more.set()

    async def wait_for(self, message: str) -> None:
        while not any(message in line for line in self.lines):
            self.more.clear()
            await self.more.wait()


class Venvs:
    """A site's environments, built by a venv builder with the given options."""

    def __init__(self, envs: Path, installer: InstallerChoice) -> None:
        self._envs, self._builder = envs, PipBuilder(installer)

    async def build(self, spec: EnvironmentTaskSpec, *, log: BuildOutput) -> BuiltEnvironment:
        async with open_local_host(self._envs, log) as host:
            host.environ = {**host.environ, "WARRENER_BROKER": "amqp://u:s3cr3t@h/"}
            return await get_or_build(self._builder, spec.to_request(), host)


@pytest.fixture(params=BUILDERS)
def venvs(request: pytest.FixtureRequest, tmp_path: Path) -> Venvs:
    return Venvs(tmp_path / "envs", request.param)


@pytest.fixture
def uv(tmp_path: Path) -> Venvs:
    """Provide only the uv builder, for tests of code that all installers share. pip takes seconds per venv."""
    return Venvs(tmp_path / "envs", "uv")


def run(*argv: object) -> str:
    return subprocess.run([str(part) for part in argv], check=True, capture_output=True, text=True).stdout.strip()


def package(directory: Path, build: str) -> str:
    """Create a source package `slow` whose build first runs the code in `build`, and return its requirement."""
    directory.mkdir()
    (directory / "pyproject.toml").write_text(
        '[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]\n'
        '[project]\nname = "slow"\nversion = "1"\n'
    )
    (directory / "backend.py").write_text(
        "import os, sys, zipfile\n"
        "def build_wheel(wheel_directory, config_settings=None, metadata_directory=None):\n"
        + textwrap.indent(textwrap.dedent(build), "    ")
        + textwrap.dedent("""
            name = "slow-1-py3-none-any.whl"
            with zipfile.ZipFile(os.path.join(wheel_directory, name), "w") as wheel:
                wheel.writestr("slow.py", "x = 1\\n")
                info = "slow-1.dist-info/"
                wheel.writestr(info + "METADATA", "Metadata-Version: 2.1\\nName: slow\\nVersion: 1\\n")
                kind = "Wheel-Version: 1.0\\nGenerator: t\\nRoot-Is-Purelib: true\\nTag: py3-none-any\\n"
                wheel.writestr(info + "WHEEL", kind)
                wheel.writestr(info + "RECORD", f"slow.py,,\\n{info}METADATA,,\\n{info}WHEEL,,\\n{info}RECORD,,\\n")
            return name
            """).replace("\n", "\n    ")
    )  # fmt: skip
    return f"slow @ file://{directory}"


def list_environments(envs: Path) -> list[str]:
    return [path.name for path in envs.iterdir() if not path.name.endswith(".lock")]


@pytest.mark.slow
async def test_environment_has_its_packages_and_is_reused(uv: Venvs) -> None:
    received = BuildOutput()
    built = await uv.build(SIX, log=received)
    assert not built.reused
    assert run(built.python, "-c", "import six; print(six.__file__)").startswith(str(built.path / SITE_PACKAGES))
    assert any("six" in line for line in received.lines)
    again = await uv.build(EnvironmentTaskSpec.model_validate({"pip": (" six==1.16.0 ",)}), log=received)
    assert again.reused
    assert (again.path, again.digest) == (built.path, built.digest)


@pytest.mark.slow
@pytest.mark.parametrize("line", ["own @ file://{wheel}", "{wheel}", "--no-index\n--find-links {wheel.parent}\nown"])
async def test_rebuilt_wheel_gives_a_new_environment_and_digest(uv: Venvs, tmp_path: Path, line: str) -> None:
    (wheel := tmp_path / "wheels/own-1-py3-none-any.whl").parent.mkdir()
    spec = EnvironmentTaskSpec.model_validate({"pip": {"text": line.format(wheel=wheel)}})

    async def build(word: str) -> BuiltEnvironment:
        with zipfile.ZipFile(wheel, "w") as archive:
            archive.writestr("own.py", f"print('{word}')")
            archive.writestr("own-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: own\nVersion: 1\n")
            archive.writestr("own-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
            archive.writestr("own-1.dist-info/RECORD", "own.py,,\n")
        return await uv.build(spec, log=BuildOutput())

    old, new = await build("old"), await build("new")
    assert [run(built.python, "-m", "own") for built in (old, new)] == ["old", "new"]
    assert old.digest != new.digest
    assert (await uv.build(spec, log=BuildOutput())).reused


@pytest.mark.slow
async def test_edited_source_directory_is_built_again(uv: Venvs, tmp_path: Path) -> None:
    source = tmp_path / "source"
    spec = EnvironmentTaskSpec.model_validate({"pip": [package(source, "os.makedirs('build/lib', exist_ok=True)")]})
    await uv.build(spec, log=BuildOutput())
    (source / "build/lib/left-over").touch()
    assert (await uv.build(spec, log=BuildOutput())).reused
    # Python would keep the backend's bytecode after an edit of the same size within a second.
    (source / "backend.py").write_text((source / "backend.py").read_text().replace("x = 1", "x = 20"))
    built = await uv.build(spec, log=BuildOutput())
    assert run(built.python, "-c", "import slow; print(slow.x)") == "20"


@pytest.mark.slow
async def test_damaged_environment_is_rebuilt_and_reason_is_logged(uv: Venvs) -> None:
    received = BuildOutput()
    built = await uv.build(SIX, log=received)
    assert (await uv.build(SIX, log=received)).reused
    (built.path / SITE_PACKAGES / "six.py").unlink()
    assert not (await uv.build(SIX, log=received)).reused
    assert any("six.py is missing" in line for line in received.lines)
    assert run(built.python, "-c", "import six; print(six.__version__)") == "1.16.0"
    assert (await uv.build(SIX, log=received)).reused


@pytest.mark.slow
async def test_files_added_by_job_do_not_trigger_rebuild(uv: Venvs) -> None:
    built = await uv.build(SIX, log=BuildOutput())
    (built.path / SITE_PACKAGES / "more.py").write_text("")
    (built.path / SITE_PACKAGES / "six.py").touch()
    run(built.python, "-c", "import more, six")
    assert (await uv.build(SIX, log=BuildOutput())).reused


@pytest.mark.slow
@pytest.mark.parametrize("name", [".complete", ".files"])
async def test_fifo_in_place_of_marker_file_does_not_block_build(uv: Venvs, name: str) -> None:
    built = await uv.build(SIX, log=BuildOutput())
    (built.path / name).unlink()
    os.mkfifo(built.path / name)
    again = await uv.build(SIX, log=BuildOutput())
    assert run(again.python, "-c", "import six; print(six.__version__)") == "1.16.0"


@pytest.mark.slow
async def test_failed_build_reports_reason_and_leaves_no_files(venvs: Venvs, tmp_path: Path) -> None:
    requirement = package(tmp_path / "broken", "sys.exit('no compiler for rabbits')")
    with pytest.raises(TaskFailedError, match="no compiler for rabbits") as failed:
        await venvs.build(EnvironmentTaskSpec.model_validate({"pip": [requirement]}), log=BuildOutput())
    assert failed.value.cause is FailureCause.ENV
    assert list_environments(tmp_path / "envs") == []


async def test_build_does_not_see_worker_secrets(uv: Venvs, tmp_path: Path) -> None:
    requirement = package(
        tmp_path / "curious", "open(os.path.join(os.path.dirname(__file__), 'seen'), 'w').write(str(dict(os.environ)))"
    )
    await uv.build(EnvironmentTaskSpec.model_validate({"pip": [requirement]}), log=BuildOutput())
    seen = (tmp_path / "curious/seen").read_text()
    assert "UV_SYSTEM_CERTS" in seen
    assert "s3cr3t" not in seen


@pytest.mark.slow
async def test_lock_with_hashes_requires_hash_for_every_package(uv: Venvs, tmp_path: Path) -> None:
    assert not (await uv.build(EnvironmentTaskSpec.model_validate({"pip": {"text": LOCK}}), log=BuildOutput())).reused
    with pytest.raises(TaskFailedError, match=r"(?i)hash"):
        await uv.build(EnvironmentTaskSpec.model_validate({"pip": {"text": LOCK + "idna==3.10\n"}}), log=BuildOutput())
    assert len(list_environments(tmp_path / "envs")) == 1


@pytest.mark.slow
async def test_wrong_hash_in_lock_fails_build(venvs: Venvs, tmp_path: Path) -> None:
    with pytest.raises(TaskFailedError, match=r"(?i)hash"):
        await venvs.build(
            EnvironmentTaskSpec.model_validate({"pip": {"text": LOCK.replace("8abb", "0000")}}), log=BuildOutput()
        )
    assert list_environments(tmp_path / "envs") == []


@pytest.mark.slow
async def test_cancelled_build_leaves_no_processes_or_files(uv: Venvs, tmp_path: Path) -> None:
    begun = tmp_path / "begun"
    os.mkfifo(begun)
    requirement = package(
        tmp_path / "slow", f"open({str(begun)!r}, 'w').write(str(os.getpid()))\nimport time\ntime.sleep(60)"
    )
    building = asyncio.create_task(
        uv.build(EnvironmentTaskSpec.model_validate({"pip": [requirement]}), log=BuildOutput())
    )
    backend = int(await asyncio.to_thread(begun.read_text))
    building.cancel()
    with pytest.raises(asyncio.CancelledError):
        await building
    assert await asyncio.to_thread(is_gone, backend)
    assert list_environments(tmp_path / "envs") == []


def is_gone(pid: int) -> bool:
    wait_until_sync(lambda: not ProcessStatus(pid).is_running)
    return True


WORKER = """
import asyncio, json, os, sys
from pathlib import Path
from tests.integration.env_setup.test_pip_builder import EnvironmentTaskSpec, Venvs
spec = EnvironmentTaskSpec.model_validate_json(sys.argv[3])
built = asyncio.run(Venvs(Path(sys.argv[1]), sys.argv[2]).build(spec, log=lambda _, line: print(line, flush=True)))
print("reused" if built.reused else "new", built.path)
"""


async def worker(envs: Path, builder: str, recipe: dict[str, Any]) -> asyncio.subprocess.Process:
    import json

    return await asyncio.create_subprocess_exec(
        sys.executable,
        "-c",
        WORKER,
        str(envs),
        builder,
        json.dumps(recipe),
        cwd=Path(__file__).parents[3],
        stdout=asyncio.subprocess.PIPE,
    )


@pytest.mark.slow
async def test_two_concurrent_processes_build_once(tmp_path: Path) -> None:
    workers = [await worker(tmp_path / "envs", "uv", {}) for _ in range(2)]
    printed = [(await worker.communicate())[0].decode().splitlines()[-1].split() for worker in workers]
    assert sorted(token for token, _ in printed) == ["new", "reused"]
    assert printed[0][1] == printed[1][1]


@pytest.mark.slow
async def test_build_waits_for_surviving_installer_of_killed_worker(uv: Venvs, tmp_path: Path) -> None:
    begun, gate = tmp_path / "begun", tmp_path / "gate"
    os.mkfifo(begun)
    os.mkfifo(gate)
    requirement = package(
        tmp_path / "slow",
        f"if os.path.exists({str(gate)!r}):\n"
        f"    open({str(begun)!r}, 'w').write(str(os.getpid()))\n"
        f"    open({str(gate)!r}).read()",
    )
    recipe = {"pip": [requirement]}
    killed = await worker(tmp_path / "envs", "uv", recipe)
    await asyncio.to_thread(begun.read_text)
    killed.kill()
    await killed.communicate()

    received = BuildOutput()
    building = asyncio.create_task(uv.build(EnvironmentTaskSpec.model_validate(recipe), log=received))
    await received.wait_for("waiting for it")
    held = await asyncio.to_thread(gate.open, "w")
    gate.unlink()
    held.close()
    built = await building
    assert not built.reused
    assert run(built.python, "-c", "import slow; print(slow.x)") == "1"


@pytest.mark.slow
async def test_killed_installer_fails_build_and_leaves_no_files(uv: Venvs, tmp_path: Path) -> None:
    begun = tmp_path / "begun"
    os.mkfifo(begun)
    requirement = package(
        tmp_path / "slow",
        f"open({str(begun)!r}, 'w').write(str(os.getpgid(0)))\nimport time\ntime.sleep(60)",
    )
    building = asyncio.create_task(
        uv.build(EnvironmentTaskSpec.model_validate({"pip": [requirement]}), log=BuildOutput())
    )
    os.kill(int(await asyncio.to_thread(begun.read_text)), 9)
    with pytest.raises(TaskFailedError, match="killed by signal 9") as failed:
        await building
    assert failed.value.cause is FailureCause.ENV
    assert list_environments(tmp_path / "envs") == []


@pytest.mark.slow
async def test_incomplete_or_broken_environment_is_rebuilt(uv: Venvs) -> None:
    built = await uv.build(EnvironmentTaskSpec.model_validate({}), log=BuildOutput())
    (built.path / ".complete").unlink()
    (built.path / "rest").touch()
    again = await uv.build(EnvironmentTaskSpec.model_validate({}), log=BuildOutput())
    assert not again.reused
    assert not (again.path / "rest").exists()
    again.python.unlink()
    again.python.symlink_to("/nonexistent/python")
    assert not (await uv.build(EnvironmentTaskSpec.model_validate({}), log=BuildOutput())).reused


async def test_missing_python_is_reported_and_not_downloaded(uv: Venvs) -> None:
    with pytest.raises(TaskFailedError, match=r"no Python 3\.30 on this host: install python3\.30") as failed:
        await uv.build(EnvironmentTaskSpec.model_validate({"pip": {"python": "3.30"}}), log=BuildOutput())
    assert failed.value.cause is FailureCause.ENV


@pytest.mark.slow
async def test_python_version_is_found_on_path(uv: Venvs) -> None:
    version = f"{sys.version_info.major}.{sys.version_info.minor}"
    built = await uv.build(EnvironmentTaskSpec.model_validate({"pip": {"python": version}}), log=BuildOutput())
    assert run(built.python, "-c", "import sys; print('%d.%d' % sys.version_info[:2])") == version
