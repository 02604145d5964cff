"""`Executor`. Its work is in `warrener.local.executor_runs`, so that a module which imports it also loads in a job."""

from __future__ import annotations

import sys
import weakref
from concurrent import futures
from itertools import islice
from typing import TYPE_CHECKING, Any, TypeVar

from warrener.sdk.decorators import validate_option_names
from warrener.sdk.executor_calls import ChunkFunction
from warrener.sdk.futures import find_runner, load_launcher
from warrener.sdk.options import WORKER_OPTIONS, TaskOptions

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping
    from typing import ParamSpec, Unpack

    P = ParamSpec("P")

R = TypeVar("R")

_JOB_ENTRY_POINTS = ("warrener.sdk.job_main", "warrener.runner.function_server")
_UNSUPPORTED_OPTIONS = (*WORKER_OPTIONS, "needs", "outputs", "produces", "max_parallel")


class Executor(futures.Executor):
    """A `concurrent.futures.Executor` that runs each call as a job, on this machine or on a cluster.

    Its calls are the tasks of one run, on the configured or running server, or else on an embedded one. What they
    print appears in the program's stdout and stderr. Leaving a `with` block by Ctrl-C stops them.

    Args:
        max_workers: The maximum number of calls that run at once. By default, only the target's slots limit it.
        initializer: Is called with `initargs` in the process of each call, before the call. If it raises an exception,
            the executor is broken: the pending futures and `submit` raise `BrokenProcessPool`.
        initargs: The arguments of `initializer`.
        batch_options: Options for every submission to the batch system, such as `--partition=long`.
        pilots: The maximum number of pilot jobs, or their keys, such as `{"max": 4, "cpus": 32}`.
        profile: The profile of `warrener.toml` to use.
        **options: The options of `@task` for all calls, such as `cpus`, `memory`, `retries` and `cache`. `target` can
            be anything that `--target` accepts, such as `slurm+ssh://hpc`, and `name` is that of the run's workflow.

    Raises:
        ValueError: If `max_workers` is not positive.
        TypeError: If there is no such option, if it does not apply to an executor, or if `initializer` is not callable.
        RuntimeError: In a workflow or a task.
        WarrenerError: If an option has an invalid value, or if the server or the target cannot be used.
    """

    def __init__(
        self,
        max_workers: int | None = None,
        *,
        initializer: Callable[..., object] | None = None,
        initargs: Iterable[Any] = (),
        batch_options: str | None = None,
        pilots: int | str | Mapping[str, object] | None = None,
        profile: str | None = None,
        **options: Unpack[TaskOptions],
    ) -> None:
        if max_workers is not None and max_workers <= 0:
            raise ValueError("max_workers must be greater than 0")
        if initializer is not None and not callable(initializer):
            raise TypeError("initializer must be a callable")
        validate_option_names(options, TaskOptions)
        for name in (name for name in _UNSUPPORTED_OPTIONS if name in options):
            raise TypeError(f"the option {name} does not apply to an Executor; remove it")
        if find_runner() is not None:
            raise RuntimeError("a workflow cannot use an Executor; make the function a task, and use its submit or map")
        # A job has its entry point in `__main__`. Other processes import that module too.
        if getattr(getattr(sys.modules["__main__"], "main", None), "__module__", None) in _JOB_ENTRY_POINTS:
            raise RuntimeError(
                "a job cannot create an Executor; if a script does that when it is imported, "
                'move the code under if __name__ == "__main__":'
            )
        create_run = load_launcher("executor")
        self._run = create_run(
            options, max_workers, initializer, [*initargs], batch_options=batch_options, pilots=pilots, profile=profile
        )
        self._max_workers: int = self._run.parallelism  # Dask and other libraries read this.
        weakref.finalize(self, self._run.release).atexit = False

    @property
    def run_id(self) -> str:
        """The ID of the run, for commands such as `warrener status` and `warrener logs`.

        If the program has been stopped for minutes, a new run continues the work, and this is its ID.
        """
        return str(self._run.id)

    def submit(self, fn: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> futures.Future[R]:
        """Schedule `fn(*args, **kwargs)`. The function and its arguments are copied before this returns.

        Returns:
            A future that has the value or raises the exception of the call, with its traceback as a note. It raises
            `SerializationError` if the function, an argument or the value cannot be pickled, and `BrokenProcessPool`
            if the call's process has crashed. It is running, and cannot be cancelled, once the call has been sent
            to the server.

        Raises:
            RuntimeError: If the executor has been shut down.
            BrokenProcessPool: If the executor is broken.
        """
        future: futures.Future[R] = self._run.submit(fn, args, kwargs)
        return future

    def map(
        self,
        fn: Callable[..., R],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int = 1,
        **options: Any,
    ) -> Iterator[R]:
        """Schedule a call for each item, and return an iterator of the results in the same order.

        Args:
            fn: The function.
            *iterables: One iterable for each of its arguments.
            timeout: After how many seconds from now the iterator raises `TimeoutError` if a result is missing.
            chunksize: How many calls one job makes. Short calls are much faster in large chunks.
            **options: What else this Python's `concurrent.futures.Executor.map` accepts.

        Raises:
            ValueError: If `chunksize` is not positive.
        """
        if chunksize < 1:
            raise ValueError("chunksize must be >= 1.")
        if chunksize == 1:
            return super().map(fn, *iterables, timeout=timeout, **options)
        calls = zip(*iterables)  # noqa: B905 - it ends with the shortest, like `map`
        chunks = iter(lambda: [*islice(calls, chunksize)], [])
        return _iter_items(super().map(ChunkFunction(fn), chunks, timeout=timeout, **options))

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:  # noqa: FBT001, FBT002
        """Accept no more calls, and end the run once all of them have ended.

        Args:
            wait: Whether to wait for that. Ctrl-C during the wait stops the calls.
            cancel_futures: Whether to cancel the calls that are not running yet.
        """
        self._run.shutdown(wait=wait, cancel_futures=cancel_futures)

    def __exit__(self, kind: object, *_: object) -> None:
        if kind is KeyboardInterrupt:
            self._run.interrupt()
        else:
            self.shutdown()


def _iter_items(chunks: Iterator[list[R]]) -> Iterator[R]:
    for chunk in chunks:
        chunk.reverse()
        while chunk:
            yield chunk.pop()  # The iterator keeps no result that it has yielded.
