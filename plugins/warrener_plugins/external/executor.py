"""The task executor for one external system. It launches jobs as deferred calls, and polls and cancels them.

The file that `WARRENER_EXTERNAL_SYSTEMS` names lists the external systems that this host serves.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
from collections.abc import Callable
from typing import Any

from pydantic import Field

from warrener.api.links import API_PREFIX
from warrener.config.base import OptionalPath
from warrener.config.settings import Settings
from warrener.core.errors import (
    FailureCause,
    InvalidSettingsError,
    InvalidWorkflowError,
    TargetDownError,
    TaskFailedError,
)
from warrener.external.base import ExternalJobAdapter, ExternalJobRequest, LaunchedExternalJob, validate_output
from warrener.external.registry import get_adapter, wrap_plugin_errors
from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import JsonPath, ValidationProblem, format_problems
from warrener.messages.base import NameText
from warrener.messages.sensors import SensorCheck, SensorResult
from warrener.model.task_kinds import TaskKind
from warrener.worker.executor import AssignedAttempt, ExecutorProvider
from warrener.workflows.loader import load_config_file
from warrener.workflows.spec.base import SpecModel
from warrener.workflows.spec.data_fields import validate_to_dict
from warrener.workflows.spec.external_jobs import LAUNCH_FUNCTION, TOKEN_ARGUMENT
from warrener.workflows.spec.task_kinds import FunctionCallSpec

LAUNCH_TIMEOUT_S = 120.0


class ExternalJobSettings(Settings):
    """Settings for jobs in external systems."""

    external_systems: OptionalPath = None
    """The file that configures the external job systems for `warrener serve external` and `warrener up`.

    The default is none.
    """


class ExternalJobExecutor:
    """Runs the tasks of one external system through its adapter.

    `gateway` is the base URL for job callbacks, or an empty string if callbacks are not available.
    """

    kind = TaskKind.CALL

    def __init__(self, name: str, adapter: ExternalJobAdapter, gateway: str) -> None:
        self.name = name
        self._adapter = adapter
        self._gateway = gateway.rstrip("/")

    async def execute(self, assignment: AssignedAttempt) -> Json:
        """Launch an external job.

        If the task is stopped during the launch, this still waits for the job's ID. The event processor needs the ID to
        cancel the job and to confirm that it has ended.
        """
        launching = asyncio.create_task(self._launch(self._build_request(assignment)))
        while not launching.done():
            try:
                await asyncio.wait({launching})
            except asyncio.CancelledError:
                # The worker is shutting down, and the next attempt will use the same key.
                if assignment.stop_reason is None:
                    launching.cancel()
                    await asyncio.gather(launching, return_exceptions=True)
                    raise
        if (job := launching.result()) is None:
            return {"deferred": True}
        assignment.log("stdout", f"launched the job {job.id} of {self.name}\n")
        return {"deferred": True, "id": job.id, "job": job.metadata}

    async def check_sensor(self, request: SensorCheck) -> SensorResult:
        job = LaunchedExternalJob(id=request.location, metadata=request.job)
        cancel_error = ""
        if request.type == "end":
            try:
                with wrap_plugin_errors("cancel"):
                    await self._adapter.cancel(job)
            except TaskFailedError as error:  # Many systems refuse to cancel a job that has already ended.
                cancel_error = f"it could not be cancelled: {error}"
        with wrap_plugin_errors("poll"):
            result = SensorResult.model_validate(await self._adapter.poll(job))
        try:
            validate_output(result.output)
        except ValueError as error:
            return SensorResult(state="failed", message=f"invalid output: {error}")
        return (
            SensorResult(state="running", message=cancel_error)
            if cancel_error and result.state == "running"
            else result
        )

    def _build_request(self, assignment: AssignedAttempt) -> ExternalJobRequest:
        spec = assignment.parse_spec(FunctionCallSpec)
        args = dict(spec.args)
        token = args.pop(TOKEN_ARGUMENT, None)
        if spec.function != f"{self.name}.{LAUNCH_FUNCTION}" or not str(token).startswith(
            f"{assignment.dispatch.run}."
        ):
            raise TaskFailedError(
                FailureCause.REJECTED, f"{self.name} has no functions; write external: {{name: {self.name}}}"
            )
        key = hashlib.sha256(f"launch {token}".encode()).hexdigest()[:32]
        callback = self._gateway and f"{self._gateway}{API_PREFIX}/callbacks/{token}"
        return ExternalJobRequest(key, assignment.dispatch.project, args, str(token), callback)

    async def _launch(self, request: ExternalJobRequest) -> LaunchedExternalJob | None:
        with wrap_plugin_errors(f"launching a job on {self.name}"):
            try:
                async with asyncio.timeout(LAUNCH_TIMEOUT_S):
                    job = await self._adapter.launch(request)
            except TimeoutError as error:
                raise TargetDownError(f"{self.name} did not respond to the launch request in time") from error
            return None if job is None else LaunchedExternalJob.model_validate(job)


class _ExternalSystemsSpec(SpecModel):
    systems: dict[NameText, dict[str, Any]] = Field(min_length=1, max_length=100)


def load_external_executors(settings: ExternalJobSettings) -> list[ExternalJobExecutor]:
    """Create an executor for each configured external system. The list is empty if no file is configured.

    Raises:
        InvalidSettingsError: If the file is invalid. The error lists all problems.
    """
    found: list[ExternalJobExecutor] = []
    gateway = settings.gateway_url if settings.gateway_url.startswith(("http:", "https:")) else ""

    def build_executors(file: Json, locate: Callable[[JsonPath], str]) -> None:
        problems: list[ValidationProblem] = []
        for name, options in validate_to_dict(_ExternalSystemsSpec, file, (), problems).get("systems", {}).items():
            try:
                with wrap_plugin_errors("invalid options"):
                    found.append(ExternalJobExecutor(name, get_adapter(name)(options, settings), gateway))
            except TaskFailedError as error:
                problems.append(ValidationProblem(("systems", name), str(error)))
        if problems:
            raise InvalidWorkflowError(format_problems(problems, locate))

    if settings.external_systems is not None:
        try:
            load_config_file(settings.external_systems, build_executors)
        except InvalidWorkflowError as error:
            raise InvalidSettingsError(
                "\n".join(f"WARRENER_EXTERNAL_SYSTEMS: {problem}" for problem in error.problems)
            ) from error
    return found


class ExternalSystemsProvider(ExecutorProvider):
    """Makes `warrener up` serve the configured external systems."""

    def create_executors(self, settings: Settings) -> dict[str, ExternalJobExecutor]:
        if not any(name.startswith("WARRENER_EXTERNAL_SYSTEMS") for name in os.environ):
            return {}  # Building the validator of the settings would delay every local server.
        executors = load_external_executors(ExternalJobSettings.extend(settings))
        return {executor.name: executor for executor in executors}
