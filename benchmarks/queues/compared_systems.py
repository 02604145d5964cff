"""The compared systems, each with the best fair configuration that was found for two cores."""

from __future__ import annotations

from dataclasses import dataclass, replace


@dataclass(frozen=True, slots=True)
class ComparedSystem:
    """One system, which is one row of the table.

    Attributes:
        command: The command that starts the workers, or nothing for Warrener. Its first item is an executable in the
            compared systems' virtual environment.
        share: Scales the number of tasks in a round, so that a slow system takes about as long as a fast one.
        threads: How many threads of Celery submit.
    """

    name: str
    title: str
    persists: str
    settings: str
    command: tuple[str, ...] = ()
    app: str = ""
    results: bool = False
    share: float = 1.0
    threads: int = 8


_CELERY = (
    "celery", "-A", "benchmarks.queues.celery_app", "worker",
    "--without-gossip", "--without-mingle", "--loglevel", "WARNING",
)  # fmt: skip

WARRENER = ComparedSystem(
    "warrener",
    "Warrener",
    persists="every task, its state changes and its result, in PostgreSQL",
    settings="one scheduler, one worker with 100 slots; 100 tasks per submission, 20 concurrent submissions",
)
WARRENER_UNBATCHED = replace(
    WARRENER,
    name="warrener-singly",
    title="Warrener, one by one",
    settings="the same, but one task per submission like the other systems, and 100 concurrent submissions",
    share=0.6,
)
WARRENER_CLIENT = replace(
    WARRENER,
    name="warrener-client",
    title="Warrener, `client.call` from one thread",
    settings="the same, but through the gateway; each call returns when it is committed, and its result is fetched",
    share=0.15,
)
WARRENER_DELAY = replace(
    WARRENER_CLIENT,
    name="warrener-delay",
    title="Warrener, `.delay` from one thread",
    settings="the same, but nobody waits for a result until all calls have been made",
)
WARRENER_ASYNC = replace(
    WARRENER_CLIENT,
    name="warrener-async",
    title="Warrener, `AsyncClient`",
    settings="through the gateway, with all calls made at once on one event loop",
    share=0.6,
)
_CELERY_WITH_RESULTS = ComparedSystem(
    "celery-postgresql",
    "Celery",
    persists="results, in PostgreSQL",
    settings="the same, but the pool `prefork` with 2: with `threads`, its backend connects for each result",
    app="celery_app",
    command=(*_CELERY, "--pool", "prefork", "--concurrency", "2", "--prefetch-multiplier", "64"),
    results=True,
    share=0.2,
)
SYSTEMS = (
    WARRENER,
    WARRENER_UNBATCHED,
    WARRENER_CLIENT,
    WARRENER_DELAY,
    WARRENER_ASYNC,
    ComparedSystem(
        "faststream",
        "FastStream",
        persists="nothing",
        settings="1 process on uvloop, 100 messages prefetched, manual acknowledgement after the work;"
        " 100 confirms in flight",
        app="faststream_app",
        command=("faststream", "run", "benchmarks.queues.faststream_app:app", "--log-level", "warning"),
    ),
    ComparedSystem(
        "taskiq",
        "Taskiq",
        persists="nothing",
        settings="1 process on uvloop, 100 messages prefetched and 100 tasks at once, orjson, `--ack-type"
        " when_executed`, a classic queue like the other systems; 100 confirms in flight",
        app="taskiq_app",
        command=(
            "taskiq", "worker", "benchmarks.queues.taskiq_app:broker", "--workers", "1", "--max-async-tasks", "100",
            "--ack-type", "when_executed", "--log-level", "WARNING",
        ),
    ),
    ComparedSystem(
        "dramatiq",
        "Dramatiq",
        persists="nothing",
        settings="1 process with 8 threads, 16 messages prefetched (its default), `confirm_delivery`; 4 threads"
        " submit, each waiting for its confirms",
        app="dramatiq_app",
        command=("dramatiq", "benchmarks.queues.dramatiq_app:broker", "--processes", "1", "--threads", "8"),
    ),
    ComparedSystem(
        "celery",
        "Celery",
        persists="nothing",
        settings="1 process, the pool `threads` with 8 (faster here than its default, `prefork`), 128 messages"
        " prefetched, `acks_late`, `confirm_publish`, no gossip, no mingle; 8 threads submit, each waiting for its"
        " confirms",
        app="celery_app",
        command=(*_CELERY, "--pool", "threads", "--concurrency", "8", "--prefetch-multiplier", "16"),
        share=0.6,
    ),
    _CELERY_WITH_RESULTS,
    replace(
        _CELERY_WITH_RESULTS, name="celery-one-thread", title="Celery, from one thread",
        settings="the same, but one thread submits", share=0.15, threads=1,
    ),
)  # fmt: skip
