"""The executor through which a Snakemake hands its jobs to the workflow function that has started it.

The two exchange lines of JSON over an inherited socket:

    Snakemake sends   {"started": DIRECTORY, "envvars": […],   once it has locked its directory
                       "planned": […]}                         a `PlannedOutput` for each job that will replace files
                      {"jobs": […]}                            with the `JobRequest` of each new job
                      {"results": […]}                         the files that were asked for
                      {"finished": […]}                        at its end, those that are complete, and the jobs' logs
    it receives       [FINGERPRINT, ERROR]                     for each job that has ended; the error may be null

When the socket closes, Snakemake kills itself and its local rules.
"""

from __future__ import annotations

import json
import os
import shlex
import signal
import sys
import threading
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import suppress
from importlib.metadata import version
from pathlib import Path
from typing import Any

from snakemake_interface_common.exceptions import WorkflowError
from snakemake_interface_executor_plugins.executors.base import SubmittedJobInfo
from snakemake_interface_executor_plugins.executors.remote import RemoteExecutor
from snakemake_interface_executor_plugins.settings import CommonSettings

from warrener.core.errors import InvalidWorkflowError
from warrener.sdk.snakefile.adaptation import adapt_snakemake
from warrener.sdk.snakefile.forced_jobs import PlannedOutput
from warrener.sdk.snakefile.job_identity import compute_fingerprint, get_rule, get_wildcards
from warrener.sdk.snakefile.job_resources import convert_resources
from warrener.sdk.snakefile.job_wrapper import ENVVARS_FILE, OUTPUTS_SUFFIX, RECORD_SUFFIX, SCRIPT_SUFFIX, read_stamp
from warrener.sdk.snakefile.session import protect_again
from warrener.sdk.snakefile.snakemake_process import LINK_VARIABLE, JobRequest, describe_unsupported

common_settings = CommonSettings(
    non_local_exec=True,
    implies_no_shared_fs=False,
    job_deploy_sources=False,
    pass_envvar_declarations_to_cmd=False,
    auto_deploy_default_storage_provider=False,
)


class _Link:
    """This process's end of the socket."""

    def __init__(self, descriptor: int, session: str) -> None:
        self.session = Path(session)
        self.errors: dict[str, str | None] = {}
        """The jobs that have ended, and have not been reported to Snakemake yet."""
        self.has_update = threading.Event()
        self._descriptor = descriptor
        threading.Thread(target=self._receive, daemon=True).start()

    def send(self, **message: Any) -> None:
        with open(self._descriptor, "w", closefd=False) as file:
            print(json.dumps(message), file=file)

    def _receive(self) -> None:
        with suppress(OSError):
            for line in open(self._descriptor, "rb", buffering=0, closefd=False):  # noqa: SIM115
                self.errors.update([json.loads(line)])
                self.has_update.set()
        os.killpg(0, signal.SIGKILL)


_links: list[_Link] = []


def connect() -> None:
    """Take over the socket, and restore the environment that the rules are meant to see."""
    if problem := describe_unsupported(version("snakemake")):
        sys.exit(problem)
    if LINK_VARIABLE in os.environ:  # A rule may start a further Snakemake, which inherits `sys.path`.
        settings = json.loads(os.environ.pop(LINK_VARIABLE))
        del os.environ["PYTHONPATH"]
        os.environ.update({"PYTHONPATH": settings["python_path"]} if settings["python_path"] else {})
        adapt_snakemake(settings["host_cores"], settings.get("sources_file", ""))
        if "link" in settings:  # A dry run needs none.
            _links.append(_Link(*settings["link"]))


class Executor(RemoteExecutor):
    """Writes a script for each job, and has the workflow function run it as a task."""

    def __init__(self, workflow: Any, logger: Any) -> None:
        if workflow.remote_execution_settings.immediate_submit:
            raise WorkflowError("Warrener does not support --immediate-submit; use --detach instead.")
        if not workflow.storage_settings.assume_common_workdir:
            raise WorkflowError("Warrener needs a shared working directory; remove --shared-fs-usage.")
        (self._link,) = _links
        self._new_jobs: list[JobRequest] = []
        self._fingerprints: dict[Any, str] = {}
        self._is_listening = threading.Event()
        super().__init__(workflow, logger)  # This starts the status thread.
        self._is_listening.wait()  # If there is nothing to do, a thread that is still starting would print an error.
        if envvars := self.envvars():
            (self._link.session / ENVVARS_FILE).write_text(json.dumps(envvars))
        self._link.send(started=os.getcwd(), envvars=[*envvars], planned=[*self._iter_planned_outputs()])
        self._link.send(results=self._list_results())  # Snakemake does not call `shutdown` if there is nothing to do.

    @property
    def tmpdir(self) -> str:
        """A directory for which every job waits. It must outlive this process, and `shutdown` would delete it."""
        return str(self._link.session)

    def get_job_exec_prefix(self, job: Any) -> str:  # noqa: ARG002
        return f"cd {shlex.quote(str(self.workflow.workdir_init))}"

    def get_python_executable(self) -> str:
        return shlex.quote(super().get_python_executable())

    def additional_general_args(self) -> str:
        # A long command line would hide the error in the tail of a job's log, and one job needs no solver.
        return "--quiet host --scheduler greedy"

    def run_jobs(self, jobs: Sequence[Any]) -> None:
        super().run_jobs(jobs)
        new, self._new_jobs = self._new_jobs, []
        if new:
            self._link.send(jobs=new)

    def run_job(self, job: Any) -> None:
        fingerprint = self._fingerprints[job] = compute_fingerprint(job)
        path = self._link.session / fingerprint
        info = SubmittedJobInfo(job, fingerprint)
        outputs = {str(name): os.path.abspath(name) for name in job.output if not name.is_storage}
        protect_again(self._link.session, outputs.values())
        if path.with_suffix(RECORD_SUFFIX).exists():
            self.logger.info("This job has finished since the last Snakemake ended, so it is not repeated.")
            self.report_job_success(info)
            return
        try:
            fields = convert_resources(get_rule(job), max(job.threads, 1), dict(job.resources.items()))
        except InvalidWorkflowError as error:
            raise WorkflowError(str(error)) from None
        self.write_jobscript(job, path.with_suffix(SCRIPT_SUFFIX))
        path.with_suffix(OUTPUTS_SUFFIX).write_text(json.dumps(outputs))
        self.report_job_submission(info)  # This marks the outputs as incomplete, before the job can start.
        self._new_jobs.append(
            JobRequest(
                fingerprint=fingerprint,
                rule=get_rule(job),
                wildcards=[*get_wildcards(job).values()],
                python=sys.executable,
                fields=fields,
            )
        )

    async def check_active_jobs(self, active_jobs: Sequence[SubmittedJobInfo]) -> AsyncIterator[SubmittedJobInfo]:
        for info in active_jobs:
            if info.external_jobid not in self._link.errors:
                yield info
            elif (error := self._link.errors.pop(info.external_jobid)) is None:
                self.report_job_success(info)
            else:
                self.report_job_error(info, msg=f"{error}\n")

    async def sleep(self) -> None:
        self._is_listening.set()
        self._link.has_update.wait()  # Nothing else runs on this event loop.
        self._link.has_update.clear()

    def handle_job_success(self, job: Any) -> None:
        """Delete the files of a job, once Snakemake has recorded its end."""
        path = self._link.session / self._fingerprints.pop(job)
        for suffix in (RECORD_SUFFIX, SCRIPT_SUFFIX, OUTPUTS_SUFFIX):
            path.with_suffix(suffix).unlink(missing_ok=True)

    def handle_job_error(self, job: Any) -> None:
        if job in self._fingerprints:
            self.handle_job_success(job)

    def cancel_jobs(self, active_jobs: Sequence[SubmittedJobInfo]) -> None:
        """Leave the jobs to the workflow function, which waits for them."""

    def shutdown(self) -> None:
        with self.lock:
            self.wait = False
        self._link.has_update.set()
        self.wait_thread.join()
        results = self._list_results()
        unfinished = {os.path.abspath(file) for job in self.dag.needrun_jobs() for file in job.output}
        logs = {os.path.abspath(file) for job in self.dag.jobs for file in job.log}
        self._link.send(results=results, finished=sorted(filter(os.path.exists, {*results} - unfinished | logs)))

    def _iter_planned_outputs(self) -> Iterator[PlannedOutput]:
        for job in self.dag.needrun_jobs():
            for name in job.output:
                if not name.is_storage and (stamp := read_stamp(name)):
                    yield PlannedOutput(str(name), os.path.abspath(name), stamp)
                    break

    def _list_results(self) -> list[str]:
        """Return the outputs of the jobs that were asked for. A rule such as `all` stands for its inputs."""
        named = {*map(os.path.abspath, self.workflow.dag_settings.targets)}
        jobs = (  # Snakemake also counts a job that is merely forced.
            job
            for job in self.dag.targetjobs
            if job.rule in self.dag.targetrules or not named.isdisjoint(map(os.path.abspath, job.products()))
        )
        files = (file for job in jobs for file in job.output or job.input if not file.is_storage)
        return sorted({*map(os.path.abspath, files)})
