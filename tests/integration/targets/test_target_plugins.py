"""Third-party targets, which Warrener knows only through an entry point."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Collection, Sequence
from pathlib import Path
from types import ModuleType

import pytest

from tests.support.job_executor_harness import JobExecutorHarness
from tests.support.plugins import register_plugin
from warrener.config.settings import Settings
from warrener.core.doctor_findings import DoctorCheckStatus, DoctorFinding, ok
from warrener.core.errors import FailureCause, InvalidWorkflowError
from warrener.formats.json_utils import Json, dump_json
from warrener.fs.site_layout import SiteLayout
from warrener.model.ids import AttemptRef, WorkerName
from warrener.targets.base import Job, JobFinished, JobHandle, JobOutputChunk, JobStatus, Target
from warrener.targets.provider import TargetProvider, TargetTypeConfig
from warrener.worker.targets import create_provider
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunAttributes
from warrener.workflows.targets_config import parse_targets_config
from warrener_services.cli.doctor.targets import check_target, check_target_host
from warrener_services.control_plane.configuration.target_plans import apply_targets
from warrener_services.job_submission.factory import open_executor

DOCS = Path(__file__).parents[3] / "docs"


class EchoOutput:
    """The output of an `EchoTarget` job. Its result describes the job."""

    def __init__(self, job: Job) -> None:
        self._job, self._chunks = job, [JobOutputChunk("stdout", " ".join(job.argv).encode())]

    def read(self, max_bytes: int) -> Sequence[JobOutputChunk]:
        chunks, self._chunks = self._chunks, []
        return chunks

    def skip_to_tail(self, tail_bytes: int) -> None:
        pass

    def read_result(self, max_bytes: int) -> bytes:
        return dump_json({**self._job.config}).encode()

    def read_progress(self) -> str:
        return ""


class EchoTarget:
    """A target that uses no files. Each job prints its command and succeeds immediately."""

    def __init__(self) -> None:
        self._jobs: dict[AttemptRef, tuple[JobHandle, Job]] = {}

    async def start(self, ref: AttemptRef, job: Job, *, metadata: str) -> JobHandle:
        return self._jobs.setdefault(ref, (JobHandle(ref, metadata), job))[0]

    async def poll(self, jobs: Collection[JobHandle], timeout_s: float) -> dict[AttemptRef, JobStatus]:
        return {job.ref: JobFinished(0, 0.0) for job in jobs}

    def open_output(self, job: JobHandle) -> EchoOutput:
        return EchoOutput(self._jobs[job.ref][1])

    async def kill(self, job: JobHandle, reason: str) -> None:
        pass

    async def list_jobs(self) -> Sequence[JobHandle]:
        return [handle for handle, _ in self._jobs.values()]

    async def clean_up(self, job: JobHandle) -> None:
        self._jobs.pop(job.ref, None)


class EchoConfig(TargetTypeConfig):
    namespace: str


class EchoProvider(TargetProvider):
    config_model = EchoConfig
    is_remote = True

    def __init__(self, settings: Settings, worker: WorkerName) -> None:
        super().__init__(settings, worker)
        self.site = SiteLayout(settings.site, Path("/pod"))

    async def create_target(self) -> Target:
        return EchoTarget()

    async def check(self) -> Sequence[DoctorFinding]:
        return [ok("cluster", f"{self.settings.target} responds")]


@pytest.fixture
def settings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Settings:
    register_plugin(monkeypatch, "warrener.targets", "echo", f"{__name__}:EchoProvider")
    return Settings(state=tmp_path, target_name="cloud", target="echo://cluster")


def plan_job(target: Json, *argv: str) -> Json:
    """Return the spec that a worker receives for a job on a target with this entry in the targets file."""
    definition = WorkflowDefinition.parse({"workflow": "w", "tasks": {"t": {"argv": [*argv], "target": "cloud"}}})
    plan = definition.plan({}, run=RunAttributes("0123456789abcdef", "ada"))
    return apply_targets(plan, parse_targets_config({"targets": {"cloud": target}})).tasks[0].spec


async def run_job(settings: Settings, spec: Json) -> tuple[Json, str]:
    """Run a job in the same way as the job_submission service, and return its result and its standard output."""
    harness = JobExecutorHarness(settings.state)
    async with (
        create_provider(settings) as provider,
        open_executor(provider, await provider.create_target()) as executor,
    ):
        assignment = harness.make_assignment(**spec)
        result = await executor.execute(assignment)
        await executor.clean_up(assignment.ref)
    return result, harness.output["stdout"]


async def test_job_runs_on_plugin_target_with_config_from_targets_file(settings: Settings) -> None:
    spec = plan_job({"type": "echo", "config": {"namespace": "jobs"}}, "/bin/fit", "--fast")
    result, stdout = await run_job(settings, spec)
    assert result == {"namespace": "jobs"}
    assert stdout.endswith("/bin/fit --fast")


@pytest.mark.usefixtures("settings")
@pytest.mark.parametrize(
    ("target", "problem"),
    [
        ({"type": "echo"}, r"targets\.cloud\.config.*namespace"),
        ({"type": "echo", "config": {"namespace": "a", "namspace": "a"}}, r"targets\.cloud\.config.*namspace"),
        ({"type": "slurm", "config": {"namespace": "a"}}, r"targets\.cloud\.config.*namespace"),
        ({"type": "missing"}, r"targets\.cloud\.type: No target type named 'missing' is installed"),
        ({"config": {"namespace": "a"}}, r"targets\.cloud\.config: requires `type`"),
    ],
)
def test_plugin_validates_its_section_of_targets_file(target: Json, problem: str) -> None:
    with pytest.raises(InvalidWorkflowError, match=problem):
        parse_targets_config({"targets": {"cloud": target}})


async def test_local_target_rejects_job_with_config_of_another_type(tmp_path: Path) -> None:
    harness = JobExecutorHarness(tmp_path)
    error = await harness.expect_failure(harness.make_assignment(setup={"config": {"namespace": "jobs"}}))
    assert error.cause is FailureCause.REJECTED


async def test_doctor_runs_checks_and_test_job_of_plugin(settings: Settings) -> None:
    assert await check_target_host(settings) == [ok("cluster", "echo://cluster responds")]
    *_, test_job = [finding async for finding in check_target(settings, job_timeout_s=30)]
    assert (test_job.subject, test_job.status) == ("test job", DoctorCheckStatus.OK)


async def test_doctor_reports_missing_plugin(tmp_path: Path) -> None:
    (finding,) = await check_target_host(Settings(state=tmp_path, target="missing://cluster"))
    assert finding.status is DoctorCheckStatus.FAULT
    assert "No target type named 'missing' is installed" in finding.message


async def test_example_in_documentation_runs_job(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    module = ModuleType("warrener_nice")
    monkeypatch.setitem(sys.modules, module.__name__, module)
    (source,) = re.findall(
        r"```python\n(# warrener_nice.py\n.*?)```", (DOCS / "reference/plugins.md").read_text(), re.DOTALL
    )
    exec(source, vars(module))
    register_plugin(monkeypatch, "warrener.targets", "nice", "warrener_nice:NiceProvider")
    spec = plan_job({"type": "nice", "config": {"niceness": 19}}, "nice")
    _, stdout = await run_job(Settings(state=tmp_path, target="nice://"), spec)
    assert int(stdout) == min(os.nice(0) + 19, 19)  # `nice` adds to the niceness of the test process.
