"""Job workers with separate site directories, whose run is kept on a real S3 server."""

from __future__ import annotations

import asyncio
import os
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack
from pathlib import Path
from random import Random
from typing import Any

import pytest

from tests.support.job_executor_harness import JobExecutorHarness
from tests.support.servers.s3 import SECRET_KEY, Bucket
from tests.support.waiting import wait_until
from warrener.config.settings import Settings
from warrener.core.errors import FailureCause, StorageUnavailableError, TaskFailedError
from warrener.core.ids import RunId, WorkerName
from warrener.fs.cleanup_policy import SiteCleanupPolicy
from warrener.maintenance.storage_cleanup import StorageCleaner
from warrener.messages.control import RunCompletionStatus
from warrener.storage.run_log import RunLog
from warrener.storage.run_state import LogRecord, RunState, StoredFile
from warrener.storage.runs import StoredRuns
from warrener.worker.executor import AssignedAttempt
from warrener_plugins.s3.storage import S3Storage
from warrener_services.job_submission.executor import JobExecutor
from warrener_services.job_submission.file_stager import JobFileStager

RUN = RunId("0123456789abcdef")
LIST_FILES = "grep -r '' . | sort || true"


class ObservedStorage(S3Storage):
    """Counts what is read, and can lose the responses to writes."""

    def __init__(self, url: str) -> None:
        super().__init__(url)
        self.counts, self.lost_responses = Counter[str](), 0

    async def read(self, run: RunId, key: str) -> bytes | None:
        self.counts["read"] += 1
        return await super().read(run, key)

    async def download(self, sha256: str, path: Path) -> None:
        self.counts["download"] += 1
        await super().download(sha256, path)

    async def create(self, run: RunId, key: str, content: bytes) -> bool:
        is_created = await super().create(run, key, content)
        if self.lost_responses:
            self.lost_responses -= 1
            raise StorageUnavailableError("the connection was cut")
        return is_created


class Worker(JobExecutorHarness):
    def use_storage(self, url: str, **options: int) -> StoredRuns:
        self.storage = ObservedStorage(url)
        stager = JobFileStager(
            self.target, self.site, stored_runs=(runs := StoredRuns(self.storage, self.site, **options))
        )
        self.executor = JobExecutor(self.target, self.secrets, site=self.site, worker=WorkerName("w"), stager=stager)
        return runs

    def assign(self, n: int, script: str, fields: dict[str, Any] | None = None, **body: Any) -> AssignedAttempt:
        assignment = self.make_assignment(f"set -e; {script}", lease_s=600, **body)
        assignment.dispatch = assignment.dispatch.model_copy(update={"n": n, **(fields or {})})
        return assignment

    async def run(self, n: int, script: str, fields: dict[str, Any] | None = None, **body: Any) -> list[str]:
        """Run an attempt of task number n, and return the words that it prints."""
        assignment, self.output["stdout"] = self.assign(n, script, fields, **body), ""
        try:
            await self.executor.execute(assignment)
        finally:
            await self.executor.clean_up(assignment.ref)
        return self.output["stdout"].split()

    async def start_paused(self, n: int, script: str, **body: Any) -> asyncio.Task[list[str]]:
        gate = f"touch {self.directory}/paused; until [ -e {self.directory}/go ]; do sleep 0.05; done"
        running = asyncio.create_task(self.run(n, f"{script}; {gate}", **body))
        await wait_until((self.directory / "paused").exists, timeout_s=60)
        return running


WorkerFactory = Callable[..., Worker]


@pytest.fixture
async def create_worker(bucket: Bucket, tmp_path: Path) -> AsyncIterator[WorkerFactory]:
    async with AsyncExitStack() as stack:

        def create(name: str, **options: int) -> Worker:
            (tmp_path / name).mkdir(exist_ok=True)
            worker = Worker(tmp_path / name)
            stack.push_async_callback(worker.use_storage(bucket.url, **options).close)
            stack.callback((tmp_path / name / "go").touch)
            return worker

        yield create


def test_only_a_distributed_installation_keeps_runs_in_storage() -> None:
    assert not Settings(storage="s3://lab/w", broker="memory://").run_storage
    assert Settings(storage="s3://lab/w", broker="amqp://broker/").run_storage == "s3://lab/w"


@pytest.mark.parametrize("seed", range(3))
async def test_reruns_and_lost_reports_end_like_a_fresh_local_run(
    create_worker: WorkerFactory, tmp_path: Path, seed: int
) -> None:
    rng, workers = Random(seed), [create_worker("a"), create_worker("b")]
    steps: list[tuple[str, dict[str, Any]]] = [
        ("mkdir -p d; echo X > d/X; echo X > f", {"outputs": ["d", "f"]}),
        ("cat d/* > part-X", {"inputs": ["d"], "outputs": ["part-*"]}),
        ("echo X >> f", {"inputs": ["f"], "outputs": ["f"]}),
        ("cat d/* > t; rm d/*; mv t d/moved-X", {"inputs": ["d"], "outputs": ["d"]}),
        ("cat part-* d/* >> f", {"inputs": ["f", "d", "part-*"], "outputs": ["f"]}),
    ]
    attempts, accepted = Counter[int](), {}
    for first in (0, rng.randrange(5), rng.randrange(5)):
        stale = [(n, n, attempts[n]) for n in range(first + 1, 5)]
        for n, (script, body) in [*enumerate(steps)][first:]:
            for iteration in (1, 2) if n == 2 else (1,):
                fields = {"stale_outputs": stale, "first_attempt": attempts[n] + 1, "iteration": iteration}
                for _ in range(rng.choice((1, 1, 2))):  # Only the last report arrives.
                    attempts[n] += 1
                    accepted[n, iteration] = script.replace("X", str(rng.randrange(1000)))
                    await rng.choice(workers).run(n, accepted[n, iteration], fields, attempt=attempts[n], **body)
    local = Worker(tmp_path)
    for (n, iteration), script in accepted.items():
        await local.run(n, script, {"iteration": iteration}, attempt=iteration, **steps[n][1])
    assert await workers[0].run(9, LIST_FILES) == await local.run(9, LIST_FILES) != []


@pytest.mark.parametrize("body", [{"outputs": ["*.out"]}, {}])
async def test_late_attempt_changes_nothing(create_worker: WorkerFactory, body: dict[str, Any]) -> None:
    a, b = create_worker("a"), create_worker("b")
    late = await a.start_paused(1, "echo late | tee f.out g.out", **body)
    await b.run(1, "echo new > f.out", attempt=2, **body)
    (a.directory / "go").touch()
    with pytest.raises(TaskFailedError, match="a later attempt") as failed:
        await late
    assert failed.value.cause is FailureCause.LOST
    assert await a.run(2, LIST_FILES) == ["./f.out:new"]


async def test_concurrent_changes_of_one_file_conflict_and_a_retry_sees_both(create_worker: WorkerFactory) -> None:
    a, b, script = create_worker("a"), create_worker("b"), "mkdir -p d; touch d/done; echo x >> d/count"
    second = await a.start_paused(1, script)
    await b.run(2, script)
    (a.directory / "go").touch()
    with pytest.raises(TaskFailedError, match="d/count was changed both"):
        await second
    a.storage.lost_responses = 2
    await a.run(1, script, attempt=2)
    assert await b.run(3, "cat d/count") == ["x", "x"]


async def test_checkpoint_moves_to_another_worker_but_progress_without_files_does_not(
    create_worker: WorkerFactory,
) -> None:
    body = {"checkpoint": {"exit": 85}, "outputs": ["f"]}
    with pytest.raises(TaskFailedError, match="85"):
        await create_worker("a").run(1, "echo saved > $WARRENER_CHECKPOINT/state; exit 85", **body)
    script, worker = "touch f; cat $WARRENER_CHECKPOINT/state; echo $WARRENER_LAST_PROGRESS", create_worker("b")
    assert await worker.run(1, script, {"progress": "0.5"}, attempt=2, **body) == ["saved", "0.5"]
    assert await worker.run(1, script, {"progress": "0.9"}, attempt=4, **body) == ["saved"]


@pytest.mark.parametrize("body", [{"inputs": ["f"], "outputs": ["f"]}, {}])
async def test_restarted_worker_commits_its_job_once(create_worker: WorkerFactory, body: dict[str, Any]) -> None:
    a = create_worker("a")
    await a.run(0, "echo one > f")
    await a.start_and_abandon(f"until [ -e {a.directory}/go ]; do sleep 0.05; done; echo two >> f", **body)
    (a.directory / "go").touch()
    for _ in range(2):  # The second instance follows a crash between the commit and the report.
        executor = create_worker("a").executor
        (recovered,) = await executor.recover()
        await executor.execute(recovered)
    assert await create_worker("b").run(2, "cat f") == ["one", "two"]


async def test_item_costs_the_same_in_a_large_run(create_worker: WorkerFactory) -> None:
    a, b = create_worker("a"), create_worker("b")
    await a.run(0, "mkdir -p d; for i in $(seq 20); do echo $i > d/$i; done; echo r > ref", outputs=["d", "ref"])
    costs = []
    for n in range(1, 7):
        b.storage.counts.clear()
        script = f"cat ref d/* > out{n}; find {b.site.checkouts_dir}/*/files/d -mindepth 1 | wc -l"
        assert await b.run(n, script, inputs=["ref", f"d/{n}"], outputs=[f"out{n}"]) == ["1"]
        costs.append({**b.storage.counts})
    assert costs[1:] == [{"read": 4, "download": 1}] * 5
    # A job that declares no files gets all of them, but takes over the copies of its predecessor.
    before = await b.run(10, "stat -c %z d/20")
    await a.run(11, "echo new > d/1; rm d/2")
    assert await b.run(12, "test ! -e d/2; cat d/1; stat -c %z d/20") == ["new", *before]


async def test_job_that_damages_a_large_input_harms_no_other(create_worker: WorkerFactory) -> None:
    worker = create_worker("a", cache_bytes=10**6)
    await worker.run(1, "head -c 17000000 /dev/zero > big", outputs=["big"])
    with pytest.raises(TaskFailedError):
        await worker.run(2, "echo x >> big; false", inputs=["big"])
    assert await worker.run(3, "wc -c < big", inputs=["big"]) == ["17000000"]
    await worker.run(4, "head -c 200000 /dev/zero > small", outputs=["small"])
    assert [*map(os.path.getsize, worker.site.blobs_dir.iterdir())] == [200_000]


async def test_missing_content_is_an_error_that_names_the_file(create_worker: WorkerFactory, bucket: Bucket) -> None:
    await create_worker("a").run(1, "echo x > table", outputs=["table"])
    bucket.delete(*bucket.list_keys("blobs/"))
    with pytest.raises(TaskFailedError, match="cannot get the run's file table"):
        await create_worker("b").run(2, "true", inputs=["table"])


async def test_concurrent_writers_lose_no_record(bucket: Bucket) -> None:
    async with S3Storage(bucket.url) as storage:
        logs = [RunLog(storage, RUN) for _ in range(6)]

        async def append(first: int) -> None:
            await (log := logs[first % 6]).refresh(create=True)
            for n in range(first, 120, 30):
                await log.append(LogRecord("commit", n, 1, outputs={str(n): StoredFile("file")}), log.generation)

        await asyncio.gather(*map(append, range(30)))
        for log in (*logs, RunLog(storage, RUN)):
            await log.refresh()
            assert len(log.state.select(["*"]).files) == 120


async def test_rerun_repairs_damaged_content(create_worker: WorkerFactory, bucket: Bucket) -> None:
    a, b = create_worker("a"), create_worker("b")
    await a.run(1, "echo x > table", outputs=["table"])
    bucket.write(bucket.list_keys("blobs/")[0], b"y\n")
    with pytest.raises(TaskFailedError, match="cannot get the run's file table"):
        await b.run(2, "true", inputs=["table"])
    await a.run(1, "echo x > table", outputs=["table"], attempt=2)
    assert await b.run(2, "cat table", inputs=["table"], attempt=2) == ["x"]


async def test_only_a_job_that_has_run_waits_for_valid_credentials(
    create_worker: WorkerFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    a = create_worker("a")
    await a.start_and_abandon(f"until [ -e {a.directory}/go ]; do sleep 0.05; done; echo x > f", outputs=["f"])
    (a.directory / "go").touch()
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "revoked")
    with pytest.raises(TaskFailedError, match="refused access"):
        await create_worker("b").run(2, "true")
    executor = create_worker("a").executor
    (recovered,) = await executor.recover()
    running = asyncio.create_task(executor.execute(recovered))
    await wait_until(lambda: running.done() or "refused access" in str(recovered.progress), timeout_s=60)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", SECRET_KEY)
    await running
    assert await create_worker("b").run(3, "cat f") == ["x"]


async def test_no_log_starts_on_a_server_that_ignores_conditions(bucket: Bucket) -> None:
    class UnconditionalStorage(S3Storage):
        is_cut = True

        async def create(self, run: RunId, key: str, content: bytes) -> bool:
            bucket.write(f"runs/{run}/{key}", content)
            if self.is_cut:
                raise StorageUnavailableError("the connection was cut")
            return True

    async with UnconditionalStorage(bucket.url) as storage:
        for message in ("was cut", "ignores conditional writes", "ignores conditional writes"):
            with pytest.raises(TaskFailedError, match=message):
                await RunLog(storage, RUN).refresh(create=True)
            storage.is_cut = False


def test_installations_clean_up_only_runs_that_they_have_known(
    bucket: Bucket, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    def scan(installation: str, known: str) -> str:
        runs = [RunId(letter * 16) for letter in known]
        statuses = {run: RunCompletionStatus(run=run, finished_ago_s=1.0, retriable=False) for run in runs}
        with asyncio.Runner() as runner:
            storage, record = S3Storage(bucket.url), tmp_path / installation / "site/record"
            found = StorageCleaner(storage, lambda _: statuses, runner.run, record).scan(SiteCleanupPolicy())
            runner.run(storage.close())
        return "".join(sorted(candidate.name[0] for candidate in found))

    monkeypatch.setattr("warrener.maintenance.site_cleanup._UNKNOWN_RUN_RETENTION_S", 0)
    for key in (*(f"runs/{letter * 16}/generation" for letter in "abc"), f"refs/{'d' * 16}-1/{'0' * 64}"):
        bucket.write(key, b"")
    assert [scan("fleet", known) for known in ("ab", "", "a", "a")] == ["ab", "", "ab", "ab"]
    assert scan("other fleet", "c") == "c"
    assert scan("laptop", "d") == "d"


async def test_new_worker_process_discards_the_copies_kept_for_reuse(create_worker: WorkerFactory) -> None:
    old, new = create_worker("a"), create_worker("a")
    await old.run(1, "echo x > f")
    await new.executor.recover()
    await new.run(2, "true", inputs=["f"])
    assert not any(new.site.checkouts_dir.iterdir())
    assert await old.run(3, "cat f") == ["x"]  # The owner of the copy may still be alive.


async def test_output_does_not_replace_a_link_on_its_path(create_worker: WorkerFactory, tmp_path: Path) -> None:
    for worker in (Worker(tmp_path), create_worker("a")):
        await worker.run(1, "mkdir real; echo old > real/f; ln -s real d")
        with pytest.raises(TaskFailedError):
            await worker.run(2, "touch d/new", outputs=["d/new"])
        assert await worker.run(3, "cat d/f") == ["old"]


@pytest.mark.parametrize(("old", "new"), [("d/f", "d"), ("d", "d/f")])
@pytest.mark.parametrize("n", [1, 2])
def test_staged_file_hides_no_file_of_another_task(old: str, new: str, n: int) -> None:
    state = RunState()
    state.apply(LogRecord("commit", 1, 1, outputs={old: StoredFile("file")}))
    state.apply(record := LogRecord("commit", n, 2, outputs={new: StoredFile("file")}))
    assert bool(state.refusals[record.id]) == (n == 2)
    assert state.get_file(old if n == 2 else new) == StoredFile("file")


@pytest.mark.parametrize("outputs", [[], ["stolen"]])
async def test_job_cannot_obtain_a_file_of_another_project_by_its_digest(
    create_worker: WorkerFactory, outputs: list[str]
) -> None:
    worker = create_worker("a")
    digest, _ = await worker.run(0, "printf private > f; sha256sum f", outputs=["f"])
    script = f"ln -s not-downloaded-from:storage/{digest}/token/7/644 stolen"
    with pytest.raises(TaskFailedError, match="was not given"):
        await worker.run(1, script, {"run": RunId("1" * 16), "project": "land"}, outputs=outputs)
