"""`Executor`. Its work is in `warrener.local.executor_runs`, so that a module which imports it also loads in a job."""

from __future__ import annotations

import sys
from concurrent import futures
from functools import partial
from typing import TYPE_CHECKING, TypeVar

from warrener.sdk.decorators import validate_option_names
from warrener.sdk.futures import find_runner, load_launcher
from warrener.sdk.options import WORKER_OPTIONS, TaskOptions

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from typing import ParamSpec, Unpack

    P = ParamSpec("P")

R = TypeVar("R")

_UNSUPPORTED_OPTIONS = (*WORKER_OPTIONS, "needs", "outputs", "produces", "max_parallel")


class Executor(futures.Executor):
    """A `concurrent.futures.Executor` that runs each call as a job, on this machine or on a cluster.

    Its calls are the tasks of one run, on the configured or running server, or else on an embedded one. Leaving a
    `with` block by Ctrl-C cancels them.

    Args:
        max_workers: The maximum number of calls that run at once. By default, only the target's slots limit it.
        batch_options: Options for every submission to the batch system, such as `--partition=long`.
        pilots: The maximum number of pilot jobs on Slurm, or their keys, such as `{"max": 4, "cpus": 32}`.
        profile: The profile of `warrener.toml` to use.
        **options: The options of `@task` for all calls, such as `cpus`, `memory`, `retries` and `cache`. `target` can
            be anything that `--target` accepts, such as `slurm+ssh://hpc`, and `name` is that of the run's workflow.

    Raises:
        TypeError: If there is no such option, or if it does not apply to an executor.
        RuntimeError: In a workflow or a task.
        WarrenerError: If an option has an invalid value, or if the server or the target cannot be used.
    """

    def __init__(
        self,
        max_workers: int | None = None,
        *,
        batch_options: str | None = None,
        pilots: int | str | Mapping[str, object] | None = None,
        profile: str | None = None,
        **options: Unpack[TaskOptions],
    ) -> None:
        validate_option_names(options, TaskOptions)
        for name in (name for name in _UNSUPPORTED_OPTIONS if name in options):
            raise TypeError(f"the option {name} does not apply to an Executor; remove it")
        if find_runner() is not None:
            raise RuntimeError("a workflow cannot use an Executor; make the function a task, and use its submit or map")
        # A job has its entry point in `__main__`. Other processes import that module too.
        if getattr(getattr(sys.modules["__main__"], "main", None), "__module__", None) == "warrener.sdk.job":
            raise RuntimeError(
                "a job cannot create an Executor; if a script does that when it is imported, "
                'move the code under if __name__ == "__main__":'
            )
        create_run = load_launcher("executor")
        self._run = create_run(options, max_workers, batch_options=batch_options, pilots=pilots, profile=profile)
        self._max_workers: int = self._run.parallelism  # Dask and other libraries read this.

    @property
    def run_id(self) -> str:
        """The ID of the run, for commands such as `warrener status` and `warrener logs`."""
        return str(self._run.id)

    def submit(self, fn: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> futures.Future[R]:
        """Start `fn(*args, **kwargs)`. The function and its arguments are pickled before this returns.

        Returns:
            A future that has the value or raises the exception of the call. It counts as pending until the call has
            ended, so `cancel` also stops a job that is running.

        Raises:
            InvalidRequestError: If the function or an argument cannot be pickled.
            RuntimeError: If the executor has been shut down.
        """
        future: futures.Future[R] = self._run.submit(partial(fn, *args, **kwargs))
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:  # noqa: FBT001, FBT002
        """Accept no more calls, and end the run once all of them have ended.

        Args:
            wait: Whether to wait for that. Ctrl-C during the wait cancels the calls.
            cancel_futures: Whether to cancel the unfinished calls, including those that are running.
        """
        self._run.shutdown(wait=wait, cancel_futures=cancel_futures)

    def __exit__(self, kind: object, *_: object) -> None:
        self.shutdown(cancel_futures=kind is KeyboardInterrupt)
