"""Environment setup tasks, from dispatch to output."""

from __future__ import annotations

import asyncio
import subprocess
from pathlib import Path

import pytest

from tests.contract.suites.environment_builders import open_local_host
from warrener.config.settings import Settings
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.formats.json_utils import Json
from warrener.fs.site_layout import SiteLayout
from warrener.messages.dispatches import Dispatch
from warrener.model.ids import InstanceId, RunId
from warrener.model.task_kinds import TaskKind
from warrener.targets.environments.base import EnvironmentRequest
from warrener.targets.environments.store import BuiltEnvironment, get_or_build
from warrener.worker.environment_executor import EnvironmentTaskExecutor
from warrener.worker.executor import AssignedAttempt
from warrener.worker.targets import create_provider
from warrener_services.env_setup.builders.pip import PipBuilder


def assignment(site: SiteLayout, body: dict[str, Json], printed: list[str]) -> AssignedAttempt:
    dispatch = Dispatch(
        run=RunId("0123456789abcdef"), n=0, attempt=1, task_name="env", workflow="w", task_kind=TaskKind.ENV,
        body=body,
    )  # fmt: skip
    return AssignedAttempt(dispatch, site, "", InstanceId("b"), None, lambda _stream, text: printed.append(text))


@pytest.mark.slow
async def test_env_task_returns_usable_environment(tmp_path: Path) -> None:
    site = SiteLayout("here", tmp_path)
    executor = EnvironmentTaskExecutor(create_provider(Settings(site_root=site.root)))
    printed: list[str] = []
    outputs = [await executor.execute(assignment(site, {"pip": ["six==1.16.0"]}, printed)) for _ in range(2)]
    assert [output.pop("reused") for output in outputs] == [False, True]
    assert outputs[0] == outputs[1]
    assert outputs[0]["packages"][1:] == ["six==1.16.0"]
    subprocess.run([outputs[0]["python"], "-c", "import six"], check=True)
    assert Path(outputs[0]["path"]).parent == site.environments_dir
    assert [text for text in printed if text.startswith("built in")] == printed[-1:]


@pytest.mark.slow
async def test_damaged_environment_is_kept_for_its_runs_and_new_one_is_built(tmp_path: Path) -> None:
    async def built(run: str) -> BuiltEnvironment:
        async with open_local_host(tmp_path / "envs", run_id=RunId(run * 16)) as host:
            return await get_or_build(PipBuilder(), EnvironmentRequest("pip"), host)

    first = await built("a")
    (first.path / "pyvenv.cfg").unlink()
    assert (await built("a")).path != first.path
    second = await built("b")
    assert second.path != first.path
    assert second.reused
    assert first.python.exists()
    assert (second.path / "pyvenv.cfg").exists()


async def test_unknown_manager_is_rejected_and_error_lists_known_ones(tmp_path: Path) -> None:
    site = SiteLayout("here", tmp_path)
    with pytest.raises(
        TaskFailedError, match=r"No environment builder named 'spack' is installed \(installed: conda,"
    ) as failed:
        await EnvironmentTaskExecutor(create_provider(Settings(site_root=site.root))).execute(
            assignment(site, {"packages": {"spack": ["a"]}}, [])
        )
    assert failed.value.cause is FailureCause.REJECTED


async def test_cancelled_task_leaves_no_partial_environment(tmp_path: Path) -> None:
    site = SiteLayout("here", tmp_path)
    executor = EnvironmentTaskExecutor(create_provider(Settings(site_root=site.root, venv_installer="pip")))
    begun, printed = asyncio.Event(), []
    request = assignment(site, {"pip": ["six==1.16.0"]}, [])
    request.log = lambda _stream, text: (printed.append(text), begun.set())
    execution = asyncio.create_task(executor.execute(request))
    await begun.wait()
    assert printed[0].endswith("with pip\n")
    execution.cancel()
    with pytest.raises(asyncio.CancelledError):
        await execution
    assert all(path.name.endswith((".lock", ".uses")) for path in site.environments_dir.iterdir())


@pytest.mark.parametrize(("script", "exit_code"), [("kill -TERM $$", -15), ("exit 143", 143), ("exit 1", None)])
async def test_build_tells_its_worker_of_an_end_that_may_be_a_shutdown(tmp_path: Path, script, exit_code) -> None:
    async with open_local_host(tmp_path / "envs") as host:
        with pytest.raises(TaskFailedError) as failed:
            await host.run(["sh", "-c", script])
    assert (failed.value.cause, failed.value.exit_code) == (FailureCause.ENV, exit_code)
