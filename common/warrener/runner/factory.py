"""Chooses the runner for an attempt's spec."""

from __future__ import annotations

import os
import sys

from warrener.core.system.files import close_descriptors
from warrener.core.system.supervision import SUPPORTS_FORK_SERVERS
from warrener.runner.files import claim_attempt, read_secrets, read_spec
from warrener.runner.job import JobRunner
from warrener.runner.processes import notify_worker, redirect_to_null, set_up_process

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import TypeVar

    Runner = TypeVar("Runner", bound=JobRunner)

MAX_REUSABLE_SPEC_BYTES = 256 * 1024  # The kernel includes the runner's peak memory in that of every later command.


def create_runner(
    base: type[Runner], spec: dict[str, list[bytes]], secrets: list[bytes], wakeup: int, *, is_reused: bool = True
) -> Runner:
    """Return the runner for the attempt in the current directory. `base` is the class for its kind of host."""
    isolation: type[JobRunner]
    if "container" in spec:
        from warrener.runner.container import ContainerJobRunner as isolation  # noqa: N813
    elif "sandbox" in spec:
        from warrener.runner.sandbox import SandboxJobRunner as isolation  # noqa: N813
    else:
        runner = base(spec, secrets, wakeup)
        runner.spawns = is_reused and SUPPORTS_FORK_SERVERS
        return runner
    combined: type[Runner] = type(isolation.__name__, (isolation, base), {})
    return combined(spec, secrets, wakeup)


def can_run_another(job: JobRunner, spec: dict[str, list[bytes]], secrets: list[bytes]) -> bool:
    """Return whether a finished job has left neither a process nor data in this one's memory. See `fork_server.py`."""
    spec_bytes = sum(len(value) for values in spec.values() for value in values)
    has_grown = "container" in spec or spec_bytes > MAX_REUSABLE_SPEC_BYTES
    return not (job.has_processes or secrets or has_grown)


def run_batch_script(directory: str, *options: str) -> None:
    """Run the attempt in a directory as a batch job, unless another runner has claimed it."""
    from warrener.runner.batch import BatchJobRunner

    os.chdir(directory)
    close_descriptors(3)
    secrets = read_secrets(0)
    wakeup = set_up_process()
    if record := claim_attempt():
        notify_worker(1, record)
        redirect_to_null(0, 1)
        job = create_runner(BatchJobRunner, read_spec(), secrets, wakeup, is_reused=False)
        sys.exit(job.run_as_batch_job(is_time_reduced="--time-reduced" in options))
