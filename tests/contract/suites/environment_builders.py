"""The conformance suite for environment builders.

Subclass `EnvironmentBuilderTestSuite` in a test module, and define the fixture `case`. The suite loads the builder
through its entry point, so the package must be installed. It really builds environments, so choose a small one. It
needs pytest and pytest-asyncio.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest

from warrener.config.settings import SiteSettings
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.model.ids import RunId
from warrener.targets.environments.agent import EnvironmentAgent
from warrener.targets.environments.base import ENVIRONMENT_BUILDERS, EnvironmentBuilder, EnvironmentRequest
from warrener.targets.environments.host import BuildLogCallback, EnvironmentHost
from warrener.targets.environments.store import BuiltEnvironment, get_or_build


@dataclass(frozen=True)
class EnvironmentBuilderTestCase:
    """The sample environment and the settings with which the test suite exercises an environment builder.

    Attributes:
        request: A request that can be built.
        check_command: A command that succeeds only if the request's software is installed. Its program must be in the
            environment's `bin` directory.
        failing_requirement: A requirement that is well-formed, but cannot be installed.
        settings: The worker settings for the builder, by field name.
    """

    request: EnvironmentRequest
    check_command: Sequence[str]
    failing_requirement: str
    settings: Mapping[str, object] = field(default_factory=dict)


@pytest.mark.asyncio
class EnvironmentBuilderTestSuite:
    """The tests that every environment builder must pass."""

    @pytest.fixture
    def case(self) -> EnvironmentBuilderTestCase:
        """Provide the environment to build. Every subclass must override this fixture."""
        raise NotImplementedError

    @pytest.fixture
    def builder(self, case: EnvironmentBuilderTestCase, tmp_path: Path) -> EnvironmentBuilder:
        """Provide the builder, created as a worker creates it."""
        settings = SiteSettings.model_validate({"state": tmp_path / "state", **case.settings})
        return ENVIRONMENT_BUILDERS.load(case.request.manager).from_settings(settings)

    async def test_requirements_pass_validation(
        self, builder: EnvironmentBuilder, case: EnvironmentBuilderTestCase
    ) -> None:
        for requirement in (*case.request.requirements, case.failing_requirement):
            builder.validate_requirement(requirement)

    @pytest.mark.parametrize("requirement", ["", "--index-url=https://example.org", "a\n--no-verify"])
    async def test_requirement_cannot_inject_options(self, builder: EnvironmentBuilder, requirement: str) -> None:
        with pytest.raises(ValueError):
            builder.validate_requirement(requirement)

    async def test_platform_does_not_change_between_plans(
        self, builder: EnvironmentBuilder, case: EnvironmentBuilderTestCase, tmp_path: Path
    ) -> None:
        async with open_local_host(tmp_path) as host:
            first, second = await builder.plan(case.request, host), await builder.plan(case.request, host)
        assert first.platform == second.platform

    async def test_environment_is_built_once_and_stays_reusable_after_use(
        self, builder: EnvironmentBuilder, case: EnvironmentBuilderTestCase, tmp_path: Path
    ) -> None:
        built, other = await asyncio.gather(*(_build(builder, case.request, tmp_path) for _ in range(2)))
        assert built.path == other.path
        assert built.reused != other.reused
        assert built.python is None or os.access(built.python, os.X_OK)
        assert built.packages
        assert str(built.path) not in " ".join(built.packages)
        program, *arguments = case.check_command
        process = await asyncio.create_subprocess_exec(built.path / "bin" / program, *arguments)
        assert await process.wait() == 0
        assert await _build(builder, case.request, tmp_path) == replace(built, reused=True)

    async def test_failed_build_has_cause_env_and_leaves_no_files(
        self, builder: EnvironmentBuilder, case: EnvironmentBuilderTestCase, tmp_path: Path
    ) -> None:
        with pytest.raises(TaskFailedError) as failed:
            await _build(builder, replace(case.request, requirements=(case.failing_requirement,), text=""), tmp_path)
        assert failed.value.cause is FailureCause.ENV
        assert _list_environments(tmp_path) == []

    async def test_cancelled_build_leaves_no_files(
        self, builder: EnvironmentBuilder, case: EnvironmentBuilderTestCase, tmp_path: Path
    ) -> None:
        building = asyncio.create_task(_build(builder, case.request, tmp_path))
        while not (building.done() or _list_environments(tmp_path)):
            await asyncio.sleep(0)
        building.cancel()
        with pytest.raises(asyncio.CancelledError):
            await building
        assert _list_environments(tmp_path) == []


async def _build(builder: EnvironmentBuilder, request: EnvironmentRequest, directory: Path) -> BuiltEnvironment:
    async with open_local_host(directory / "envs") as host:
        return await get_or_build(builder, request, host)


@asynccontextmanager
async def open_local_host(
    envs_dir: Path, log: BuildLogCallback = lambda _stream, _line: None, run_id: RunId | None = None
) -> AsyncIterator[EnvironmentHost]:
    """Yield this host for one attempt that builds environments in a directory."""
    agent = EnvironmentAgent(envs_dir)
    try:
        yield await EnvironmentHost.connect(agent.call, log, run_id=run_id)
    finally:
        await agent.close()


def _list_environments(directory: Path) -> list[Path]:
    return [path for path in directory.glob("envs/*") if path.suffix != ".lock"]
