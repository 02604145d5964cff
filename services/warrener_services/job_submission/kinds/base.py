"""What differs between jobs that run a command, a script (`scripts.py`) or a function (`functions.py`)."""

# ruff: noqa: ARG002 - a command needs few of the arguments
from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Protocol

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.base import WaitReporter
from warrener.files.manifest import Entry
from warrener.formats.json_utils import Json
from warrener.messages.dispatches import Dispatch
from warrener.sdk.redaction import SecretRedactor
from warrener.targets.base import ContainerMount, Job, JobFinished, JobLost, JobOutputReader, Preload
from warrener.worker.executor import AssignedAttempt
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.inputs.pattern_matches import Matches
from warrener_services.job_submission.outcome import UsedFiles


class JobKind(Protocol):
    """The steps of a job that depend on what it runs, in the order in which they are taken."""

    def build_command(self, dispatch: Dispatch, spec: JobSpec, state_keys: Sequence[str] = ()) -> JobSpec:
        """Return a job's spec with the command that its target runs. This may block."""
        ...

    async def list_support(
        self, dispatch: Dispatch, spec: JobSpec, report_wait: WaitReporter, matches: Matches, /
    ) -> list[Entry]:
        """Return what a job needs in its `support/` directory."""
        ...

    async def choose_preload(self, dispatch: Dispatch, spec: JobSpec, job: Job) -> Preload | None:
        """Return the `preload` of a job that is not isolated."""
        ...

    def list_readable_dirs(self, dispatch: Dispatch, spec: JobSpec) -> list[Path]:
        """Return the directories of the site that a job must be able to read in a sandbox."""
        ...

    def list_mounts(self, dispatch: Dispatch, spec: JobSpec) -> list[ContainerMount]:
        """Return the mounts that a job needs in a container, besides those for its inputs."""
        ...

    def raise_recorded_error(
        self, ended: JobFinished | JobLost, reader: JobOutputReader, redactor: SecretRedactor
    ) -> None:
        """Raise `TaskFailedError` if a job has left a better description of its failure than its exit code."""
        ...

    def parse_output(self, output: Json, *, has_run: bool) -> tuple[Json, UsedFiles]:
        """Return the task's output and the files that the job has used. `has_run` is false if `before` skipped it."""
        ...

    async def record_used_files(
        self, assignment: AssignedAttempt, spec: JobSpec, job: Job, used: UsedFiles, written: Mapping[str, str]
    ) -> list[str]:
        """Add to `assignment.files` what a successful job has used and written in place, and return warnings."""
        ...

    def get_error_text(self, error: TaskFailedError, stderr_tail: str, written: Sequence[str]) -> str | None:
        """Return the text in which to look for the reason of a failure, or None unless the job itself has failed."""
        ...


class CommandJobs:
    """Implements `JobKind` for commands, which need nothing but their inputs."""

    def build_command(self, dispatch: Dispatch, spec: JobSpec, state_keys: Sequence[str] = ()) -> JobSpec:
        return spec

    async def list_support(
        self, dispatch: Dispatch, spec: JobSpec, report_wait: WaitReporter, matches: Matches
    ) -> list[Entry]:
        return []

    async def choose_preload(self, dispatch: Dispatch, spec: JobSpec, job: Job) -> Preload | None:
        return None

    def list_readable_dirs(self, dispatch: Dispatch, spec: JobSpec) -> list[Path]:
        return []

    def list_mounts(self, dispatch: Dispatch, spec: JobSpec) -> list[ContainerMount]:
        return []

    def raise_recorded_error(
        self, ended: JobFinished | JobLost, reader: JobOutputReader, redactor: SecretRedactor
    ) -> None:
        pass

    def parse_output(self, output: Json, *, has_run: bool) -> tuple[Json, UsedFiles]:
        return output, UsedFiles()

    async def record_used_files(
        self, assignment: AssignedAttempt, spec: JobSpec, job: Job, used: UsedFiles, written: Mapping[str, str]
    ) -> list[str]:
        return []

    def get_error_text(self, error: TaskFailedError, stderr_tail: str, written: Sequence[str]) -> str | None:
        return stderr_tail if error.cause is FailureCause.EXIT else None
