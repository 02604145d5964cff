"""The executor that Snakemake loads.

Every Snakemake process imports this module, including the one in each job, and whichever executor it uses. The rest of
Warrener is therefore imported only when the executor is created.

Snakemake's main thread only writes job scripts. Its status thread sends the new jobs in batches, and polls for results.
A third thread reports the results. That blocks while Snakemake updates its DAG, which can take longer than the lease.
"""

# Snakemake evaluates the annotations of the settings, so they must not be strings.

import atexit
import re
import shlex
import sys
import threading
import time
from collections.abc import AsyncIterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Optional

from snakemake_interface_common.exceptions import WorkflowError
from snakemake_interface_executor_plugins.executors.base import SubmittedJobInfo
from snakemake_interface_executor_plugins.executors.remote import RemoteExecutor
from snakemake_interface_executor_plugins.settings import CommonSettings, ExecutorSettingsBase

_MIN_POLL_S = 0.2
_MAX_POLL_S = 2.0
_OptionalText = Optional[str]  # noqa: UP045 - Snakemake's argument parser does not understand `str | None`


@dataclass
class ExecutorSettings(ExecutorSettingsBase):
    """The `--warrener-…` options of Snakemake."""

    target: _OptionalText = field(
        default=None,
        metadata={"help": "Where jobs run, such as slurm. It must see the working directory at the same path."},
    )
    batch_options: _OptionalText = field(
        default=None, metadata={"help": "Options for every submission to the batch system, such as --account=lab."}
    )
    pilots: _OptionalText = field(
        default=None, metadata={"help": "Pack jobs into at most this many batch jobs, such as 4 or max=4,cpus=32."}
    )
    profile: _OptionalText = field(default=None, metadata={"help": "The profile of warrener.toml to use."})
    lease: int = field(
        default=120, metadata={"help": "The seconds without contact after which the server considers Snakemake dead."}
    )


common_settings = CommonSettings(
    non_local_exec=True,
    implies_no_shared_fs=False,
    job_deploy_sources=False,
    pass_envvar_declarations_to_cmd=False,
    auto_deploy_default_storage_provider=False,
)


class Executor(RemoteExecutor):
    """Runs each job of a Snakemake invocation as a task of the same Warrener run."""

    def __init__(self, workflow: Any, logger: Any) -> None:
        from warrener_plugins.snakemake.invocation import Invocation
        from warrener_plugins.snakemake.tasks import TaskNamer

        if workflow.remote_execution_settings.immediate_submit:
            raise WorkflowError("The Warrener executor does not support --immediate-submit; remove that option.")
        if not workflow.storage_settings.assume_common_workdir:
            raise WorkflowError("The Warrener executor needs a shared working directory; remove --shared-fs-usage.")
        settings = workflow.executor_settings or ExecutorSettings()
        self._invocation = Invocation(
            Path.cwd(),
            logger,
            lease_s=settings.lease,
            target=settings.target,
            batch_options=settings.batch_options,
            pilots=settings.pilots,
            profile=settings.profile,
            slots=workflow.resource_settings.nodes,
        )
        self._namer = TaskNamer()
        self._wakeup = threading.Event()
        self._last_change_s = time.monotonic()
        self._reporter = ThreadPoolExecutor(1)
        atexit.register(self._invocation.close)  # Snakemake does not call `shutdown` if there is nothing to do.
        self._call(self._invocation.stop_abandoned_runs)  # Local rules must not overlap with their jobs either.
        super().__init__(workflow, logger)  # This starts the status thread.

    def get_job_exec_prefix(self, job: Any) -> str:  # noqa: ARG002
        return f"cd {shlex.quote(str(self.workflow.workdir_init))}"

    def get_python_executable(self) -> str:
        return shlex.quote(super().get_python_executable())

    def run_job(self, job: Any) -> None:
        from warrener.sdk.snakefile.job_identity import get_rule, get_wildcards
        from warrener_plugins.snakemake.tasks import build_task

        invocation = self._invocation
        if not invocation.run:
            self._call(invocation.start, self.envvars())
        rule = get_rule(job)
        name = self._namer.create_name(rule, get_wildcards(job), job.attempt)
        script = invocation.get_script_path(name)
        self.write_jobscript(job, script)
        argv = ["bash", str(script)]
        if invocation.envvars_file is not None:
            python = super().get_python_executable()
            argv = [python, "-m", "warrener.sdk.snakefile.envvars", str(invocation.envvars_file), *argv]
        task = self._call(build_task, argv, rule, invocation.choose_cpus(job.threads), dict(job.resources.items()))
        # This marks the outputs as incomplete, which must happen before the job can start.
        self.report_job_submission(SubmittedJobInfo(job, f"{invocation.run}/{name}", {"name": name, "task": task}))

    def run_jobs(self, jobs: Sequence[Any]) -> None:
        super().run_jobs(jobs)
        self._wakeup.set()

    async def check_active_jobs(self, active_jobs: Sequence[SubmittedJobInfo]) -> AsyncIterator[SubmittedJobInfo]:
        new = {info.aux["name"]: info.aux.pop("task") for info in active_jobs if "task" in info.aux}
        errors = self._call(self._invocation.poll, new) if self._invocation.run else {}
        if new or errors:
            self._last_change_s = time.monotonic()
        for info in active_jobs:
            if info.aux["name"] in errors:
                self._reporter.submit(self._report, info, errors[info.aux["name"]])
            else:
                yield info

    def _report(self, info: SubmittedJobInfo, message: str | None) -> None:
        try:
            if message is None:
                self.report_job_success(info)
            else:
                self.report_job_error(info, msg=f"{message}\n")
        except Exception as error:  # noqa: BLE001 - Snakemake would otherwise wait for the job forever
            self.workflow.scheduler.executor_error_callback(error)

    async def sleep(self) -> None:
        # One request covers all jobs, so polling can be frequent. Nothing else runs on this event loop.
        self._wakeup.wait(min(max((time.monotonic() - self._last_change_s) / 20, _MIN_POLL_S), _MAX_POLL_S))
        self._wakeup.clear()

    def cancel_jobs(self, active_jobs: Sequence[SubmittedJobInfo]) -> None:  # noqa: ARG002
        self._stop_polling()
        # Snakemake also calls this after an error of its own. `shutdown` then fails the run, which stops the jobs.
        if not isinstance(sys.exception(), Exception):
            self._invocation.finish("cancelled")

    def shutdown(self) -> None:
        self._stop_polling()
        try:
            is_complete = sys.exception() is None and next(iter(self.dag.needrun_jobs()), None) is None
            self._invocation.finish("succeeded" if is_complete else "failed")
        finally:
            self._invocation.close()
            super().shutdown()

    def _stop_polling(self) -> None:
        with self.lock:
            self.wait = False
        self._wakeup.set()
        self.wait_thread.join()
        self._reporter.shutdown()

    @staticmethod
    def _call(function: Any, *args: Any) -> Any:
        """Call a function, and convert its error to the type that Snakemake prints without a traceback."""
        from warrener.core.errors import WarrenerError

        try:
            return function(*args)
        except WarrenerError as error:
            message = re.sub("--(?=target|profile|batch-options|pilots)", "--warrener-", str(error))
            raise WorkflowError(f"Warrener: {message}") from None
