"""The work of one framework: launches, which are calls that defer, and the looks at their jobs.

The frameworks that this host serves, from the file WARRENER_FRAMEWORKS.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Callable
from typing import Any

from pydantic import Field

from warrener.config.settings import Settings
from warrener.core.errors import Cause, InvalidSettings, InvalidWorkflow, TargetDown, TaskFailed
from warrener.core.json_utils import Json
from warrener.core.kinds import Kind
from warrener.core.validation import Path, Problem, sentences
from warrener.external.base import Adapter, JobRequest, LaunchedJob, check_output
from warrener.external.registry import adapter_of, blaming
from warrener.messages.base import NameText
from warrener.messages.sensors import LookAt, Sighting
from warrener.worker.executor import Assignment
from warrener.workflow.loader import read_admin_file
from warrener.workflow.spec.base import Written
from warrener.workflow.spec.data import checked
from warrener.workflow.spec.external import LAUNCH, TOKEN_ARGUMENT
from warrener.workflow.spec.kinds import CallSection

LAUNCH_WITHIN_S = 120.0


class FrameworkPerformer:
    """`gateway`: the address at which jobs call back; empty for none."""

    kind = Kind.CALL

    def __init__(self, name: str, adapter: Adapter, gateway: str) -> None:
        self.name, self._adapter, self._gateway = name, adapter, gateway.rstrip("/")

    async def perform(self, assignment: Assignment) -> Json:
        """Launch a job. A stop waits for its id: with that, the dispatcher has it killed until it is seen gone."""
        launching = asyncio.create_task(self._launch(self._request(assignment)))
        while not launching.done():
            try:
                await asyncio.wait({launching})
            except asyncio.CancelledError:
                if assignment.stop is None:  # the worker ends, and the next attempt has the same key
                    launching.cancel()
                    await asyncio.gather(launching, return_exceptions=True)
                    raise
        if (job := launching.result()) is None:
            return {"deferred": True}
        assignment.log("stdout", f"launched the job {job.id} of {self.name}\n")
        return {"deferred": True, "id": job.id, "job": job.note}

    async def look(self, look: LookAt) -> Sighting:
        job, refusal = LaunchedJob(id=look.at, note=look.job), ""
        if look.what == "end":
            try:
                with blaming("end"):
                    await self._adapter.end(job)
            except TaskFailed as error:  # many frameworks refuse to kill a job that is over
                refusal = f"it could not be ended: {error}"
        with blaming("look"):
            seen = Sighting.model_validate(await self._adapter.look(job))
        try:
            check_output(seen.output)
        except ValueError as error:
            return Sighting(state="failed", says=f"its output: {error}")
        return Sighting(state="running", says=refusal) if refusal and seen.state == "running" else seen

    def _request(self, assignment: Assignment) -> JobRequest:
        section = assignment.section(CallSection)
        args = dict(section.args)
        token = args.pop(TOKEN_ARGUMENT, None)
        if section.function != f"{self.name}.{LAUNCH}" or not str(token).startswith(f"{assignment.order.run}."):
            raise TaskFailed(Cause.REFUSED, f"{self.name} has no functions; write framework: {{name: {self.name}}}")
        key = hashlib.sha256(f"launch {token}".encode()).hexdigest()[:32]
        callback = self._gateway and f"{self._gateway}/callbacks/{token}"
        return JobRequest(key, assignment.order.project, args, str(token), callback)

    async def _launch(self, request: JobRequest) -> LaunchedJob | None:
        with blaming(f"the launch at {self.name}"):
            try:
                async with asyncio.timeout(LAUNCH_WITHIN_S):
                    job = await self._adapter.launch(request)
            except TimeoutError as error:
                raise TargetDown(f"{self.name} has not answered the launch in time") from error
            return None if job is None else LaunchedJob.model_validate(job)


class _FrameworksFile(Written):
    frameworks: dict[NameText, dict[str, Any]] = Field(min_length=1, max_length=100)


def load_frameworks(settings: Settings) -> list[FrameworkPerformer]:
    """Make a performer for each framework; none without the file. Raises InvalidSettings with all problems."""
    found: list[FrameworkPerformer] = []
    gateway = settings.gateway_url if settings.gateway_url.startswith(("http:", "https:")) else ""

    def make(file: Json, place: Callable[[Path], str]) -> None:
        problems: list[Problem] = []
        for name, options in checked(_FrameworksFile, file, (), problems).get("frameworks", {}).items():
            try:
                with blaming("its options"):
                    found.append(FrameworkPerformer(name, adapter_of(name)(options, settings), gateway))
            except TaskFailed as error:
                problems.append(Problem(("frameworks", name), str(error)))
        if problems:
            raise InvalidWorkflow(sentences(problems, place))

    if settings.frameworks is not None:
        try:
            read_admin_file(settings.frameworks, make)
        except InvalidWorkflow as error:
            raise InvalidSettings("\n".join(f"WARRENER_FRAMEWORKS: {one}" for one in error.problems)) from error
    return found
