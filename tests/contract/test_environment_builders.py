"""Runs the conformance suite against the pip builder with each installer, and against a builder without Python."""

from __future__ import annotations

import re
import sys
from pathlib import Path

import pytest

from tests.contract.suites.environment_builders import EnvironmentBuilderTestCase, EnvironmentBuilderTestSuite
from tests.support.plugins import register_plugin
from warrener.config.settings import Settings
from warrener.core.errors import InvalidWorkflowError
from warrener.messages.dispatches import Dispatch
from warrener.model.ids import InstanceId, RunId
from warrener.model.task_kinds import TaskKind
from warrener.targets.environments.base import (
    EnvironmentBuilder,
    EnvironmentBuildPlan,
    EnvironmentRequest,
)
from warrener.targets.environments.host import EnvironmentBuildContext, EnvironmentHost
from warrener.worker.environment_executor import EnvironmentTaskExecutor
from warrener.worker.executor import AssignedAttempt
from warrener.worker.startup import get_site
from warrener.worker.targets import create_provider
from warrener.workflows.loader import load_workflow
from warrener.workflows.spec.task_kinds import JobSpec


@pytest.mark.integration
class TestPip(EnvironmentBuilderTestSuite):
    @pytest.fixture(params=["uv", pytest.param("pip", marks=pytest.mark.slow)])
    def case(self, request: pytest.FixtureRequest, tmp_path: Path) -> EnvironmentBuilderTestCase:
        return EnvironmentBuilderTestCase(
            EnvironmentRequest("pip", ("six==1.16.0",)),
            check_command=["python", "-c", "import six"],
            failing_requirement=f"missing @ file://{tmp_path}/missing",
            settings={"venv_installer": request.param},
        )


class LinkBuilder(EnvironmentBuilder):
    """Links programs of the host into `bin`. Its requirements, such as `host::true`, are not valid for pip."""

    @classmethod
    def validate_requirement(cls, requirement: str) -> None:
        if not re.fullmatch("host::[a-z]+", requirement):
            raise ValueError("write host::PROGRAM")

    async def plan(self, request: EnvironmentRequest, host: EnvironmentHost) -> EnvironmentBuildPlan:
        async def install(build: EnvironmentBuildContext) -> list[str]:
            await build.run(["sh", "-c", "mkdir bin && env > variables"])
            for requirement in request.requirements:
                program = f"/bin/{requirement.removeprefix('host::')}"
                await build.run(["sh", "-c", 'test -x "$0" && ln -s "$0" bin', program])
            return [*request.requirements]

        return EnvironmentBuildPlan(sys.platform, install)


class TestThirdPartyBuilder(EnvironmentBuilderTestSuite):
    @pytest.fixture
    def case(self, monkeypatch: pytest.MonkeyPatch) -> EnvironmentBuilderTestCase:
        register_plugin(monkeypatch, "warrener.environment_builders", "links", f"{__name__}:LinkBuilder")
        return EnvironmentBuilderTestCase(EnvironmentRequest("links", ("host::true",)), ["true"], "host::missing")

    async def test_workflow_is_validated_with_builders_own_syntax(self, case: EnvironmentBuilderTestCase) -> None:
        load_workflow("workflow: w\ntasks: {t: {argv: [x], packages: {links: ['host::true']}}}")
        with pytest.raises(InvalidWorkflowError, match="packages: write host::PROGRAM"):
            load_workflow("workflow: w\ntasks: {t: {argv: [x], packages: {links: [numpy]}}}")

    async def test_task_builds_environment_for_jobs_without_exposing_settings(
        self, case: EnvironmentBuilderTestCase, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setenv("WARRENER_BROKER", "amqp://u:s3cr3t@h/")
        settings = Settings(state=tmp_path)
        dispatch = Dispatch(
            run=RunId("0123456789abcdef"),
            n=0,
            attempt=1,
            task_name="env",
            workflow="w",
            task_kind=TaskKind.ENV,
            body={"packages": {"links": ["host::true"]}},
        )
        assignment = AssignedAttempt(dispatch, get_site(settings), "", InstanceId("b"), None, lambda *_: None)
        output = await EnvironmentTaskExecutor(create_provider(settings)).execute(assignment)
        assert (output["python"], output["packages"]) == (None, ["host::true"])
        assert JobSpec.model_validate({"argv": ["true"], "environment": output}).environment.path == output["path"]
        variables = Path(output["path"], "variables").read_text()
        assert "PATH=" in variables
        assert "s3cr3t" not in variables
