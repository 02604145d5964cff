"""Tests for submitting, polling and cancelling batch jobs, with a scripted batch system."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Callable, Collection
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.worker_harness import virtual_time
from warrener.model.ids import RunId, TaskRef
from warrener.targets.base import Job, JobFinished, JobLost, JobResources
from warrener.targets.host_checks import HostCommandResult
from warrener_plugins.hpc.batch.attempt_starter import NodeExclusionList
from warrener_plugins.hpc.batch.base import (
    BatchSubmitAccepted,
    BatchSubmitDeferred,
    BatchSubmitRejected,
    BatchSubmitTooLarge,
    BatchSubmitUnconfirmed,
    BatchSystemCommand,
    JobArray,
    JobArrayMember,
)
from warrener_plugins.hpc.batch.call_batcher import CallBatcher
from warrener_plugins.hpc.batch.command_runner import SLOWDOWN_DURATION_S, RateLimitedCommandRunner
from warrener_plugins.hpc.batch.job_array_files import AttemptToSubmit, JobArrayFileStore, StoredJobArray
from warrener_plugins.hpc.batch.job_list_cache import BatchQueueCache
from warrener_plugins.hpc.batch.slurm import SlurmBatchSystem
from warrener_plugins.hpc.batch.status_files import read_status_files, save_verdict
from warrener_plugins.hpc.batch.submitter import DEFAULT_BATCH_TIMEOUTS, BatchJobCounts, JobArraySubmitter

HEADER = "JOBID|STATE|REASON|NODELIST|NAME\n"


class ScriptedCommandRunner:
    """A command runner that returns scripted results, and records each command with its time."""

    def __init__(self, answer: Callable[[str, BatchSystemCommand[Any]], HostCommandResult]) -> None:
        self._answer = answer
        self.calls: list[tuple[float, tuple[str, ...]]] = []

    async def run(self, command: BatchSystemCommand[Any]) -> Any:
        self.calls.append((asyncio.get_running_loop().time(), tuple(command.argv)))
        return command.parse(self._answer(command.argv[0], command))

    def times(self, command: str) -> list[float]:
        return [at_s for at_s, argv in self.calls if argv[0] == command]


class InMemoryBatchStore:
    """An in-memory replacement for `JobArrayFileStore`."""

    def __init__(self) -> None:
        self.sizes: list[int] = []
        self.started: dict[str, str] = {}

    def find_started_id(self, name: str) -> str | None:
        return self.started.get(name)

    def create(self, attempts: Collection[AttemptToSubmit]) -> StoredJobArray:
        self.sizes.append(len(attempts))
        name = f"wr{len(self.sizes):012}"
        members = [attempt.directory.name for attempt in attempts]
        return StoredJobArray(JobArray(name, Path("/batches", name), len(members), "true"), members, None)

    def record_submitted(self, name: str, number: str) -> None:
        pass

    def remove(self, name: str) -> None:
        pass


def accept_all(command: str, query: BatchSystemCommand[Any]) -> HostCommandResult:
    return HostCommandResult(0, "7" if command == "sbatch" else HEADER)


def list_jobs(command: BatchSystemCommand[Any], *rows: str) -> HostCommandResult:
    """Answer `squeue` or `sacct` with rows of the form `ID|STATE|REASON|NODES|DIRECTORY`."""
    separator = command.argv[-1][-10:]
    return HostCommandResult(0, HEADER + "".join(separator.join([*row.split("|", 4), "", "\n"]) for row in rows))


# ── Rate limits ──


def make_rate_limited_runner(runner: ScriptedCommandRunner) -> RateLimitedCommandRunner:
    return RateLimitedCommandRunner(
        runner, SlurmBatchSystem().is_rate_limited, queries_per_minute=6, updates_per_second=2
    )


@virtual_time
async def test_commands_to_batch_system_are_rate_limited() -> None:
    runner = ScriptedCommandRunner(accept_all)
    limited = make_rate_limited_runner(runner)
    await asyncio.gather(
        *(limited.run(SlurmBatchSystem().build_status_command()) for _ in range(13)),
        *(limited.run(SlurmBatchSystem().build_cancel_command({"7": None})) for _ in range(5)),
    )
    assert runner.times("squeue") == [0.0] * 6 + [60.0] * 6 + [120.0]
    assert runner.times("scancel") == [0.0, 0.0, 1.0, 1.0, 2.0]


@virtual_time
async def test_rate_limit_warning_halves_request_rate_for_ten_minutes() -> None:
    text = ["squeue: error: RPC rate limited 3 times. Sleeping for 4 seconds then trying again."]
    runner = ScriptedCommandRunner(lambda _, __: HostCommandResult(0, HEADER, text.pop() if text else ""))
    limited = make_rate_limited_runner(runner)
    for _ in range(31):
        await limited.run(SlurmBatchSystem().build_status_command())
    times = runner.times("squeue")
    assert times[:6] == [0.0] * 3 + [60.0] * 3
    assert len([at_s for at_s in times if at_s < SLOWDOWN_DURATION_S]) == 30


# ── Submitting ──


def submitter(
    runner: ScriptedCommandRunner, directories: InMemoryBatchStore, present: Callable[[], BatchJobCounts]
) -> JobArraySubmitter:
    return JobArraySubmitter(directories, SlurmBatchSystem(), runner, DEFAULT_BATCH_TIMEOUTS, present)  # type: ignore[arg-type]


def attempt(number: int) -> AttemptToSubmit:
    return AttemptToSubmit(Path("/attempts", str(number)), (), has_secrets=False)


async def submit_in_a_stream(to: JobArraySubmitter, number: int, every_s: float) -> None:
    async def one(location: int) -> None:
        await asyncio.sleep(location * every_s)
        assert isinstance(await to.submit(attempt(location)), StoredJobArray)

    await asyncio.gather(*(one(location) for location in range(number)))


@virtual_time
async def test_single_attempt_is_submitted_without_waiting_for_batch() -> None:
    runner, directories = ScriptedCommandRunner(accept_all), InMemoryBatchStore()
    await submit_in_a_stream(submitter(runner, directories, lambda: BatchJobCounts(0, 0)), 3, every_s=20.0)
    assert runner.times("sbatch") == pytest.approx([0.2, 20.2, 40.2])


@virtual_time
async def test_batch_with_started_job_is_confirmed_while_batch_system_is_down() -> None:
    runner, directories = ScriptedCommandRunner(lambda _, __: HostCommandResult(None)), InMemoryBatchStore()
    to = submitter(runner, directories, lambda: BatchJobCounts(0, 0))
    late, earlier, behind = (directories.create([attempt(number)]) for number in range(3))
    confirming = asyncio.create_task(to.confirm(late))
    await asyncio.sleep(100)
    directories.started[earlier.batch.name] = "8"
    assert await asyncio.wait_for(to.confirm(earlier), 1) == replace(earlier, id="8")
    asyncio.get_running_loop().call_later(5, directories.started.update, {behind.batch.name: "9"})
    assert await asyncio.wait_for(to.confirm(behind), 5 + DEFAULT_BATCH_TIMEOUTS.confirm_poll_s) == replace(
        behind, id="9"
    )
    assert not confirming.done()
    directories.started[late.batch.name] = "7"
    assert await asyncio.wait_for(confirming, DEFAULT_BATCH_TIMEOUTS.confirm_poll_s) == replace(late, id="7")
    assert not runner.times("sbatch")


@pytest.mark.parametrize(
    ("owner", "number"),
    [("{} 1 77_1 node", "77"), ("", None), ("damaged", None), ("wr000000000000 1 77_1", None), ("{} 1 x", None)],
)
def test_only_job_of_same_batch_confirms_submission(tmp_path: Path, owner: str, number: str | None) -> None:
    directories, attempts = JobArrayFileStore(tmp_path / "batches"), [tmp_path / "waits", tmp_path / "taken"]
    for directory in attempts:
        directory.mkdir()
        (directory / "spec").touch()
    name = directories.create([AttemptToSubmit(directory, (), has_secrets=False) for directory in attempts]).batch.name
    (tmp_path / "taken" / "owner").write_text(owner.format(name))
    assert directories.find_started_id(name) == number
    assert not (tmp_path / "waits" / "owner").exists()


@pytest.mark.slow
@virtual_time
async def test_batches_grow_when_many_jobs_are_queued() -> None:
    runner, directories = ScriptedCommandRunner(accept_all), InMemoryBatchStore()
    await submit_in_a_stream(
        submitter(runner, directories, lambda: BatchJobCounts(*[sum(directories.sizes)] * 2)), 10_000, every_s=0.01
    )
    assert sum(directories.sizes) == 10_000
    assert len(directories.sizes) <= 40


@pytest.mark.parametrize(
    "description",
    [
        "Munge encode failed\nslurm_send_node_msg: auth_g_create: REQUEST_SUBMIT_BATCH_JOB has authentication error",
        "fetch_config: DNS SRV lookup failed\n_establish_config_source: failed to fetch config",
        "ClusterName needs to be specified\nsbatch: fatal: Unable to process configuration file",
    ],
)
def test_submission_is_deferred_while_host_cannot_reach_slurm(description: str) -> None:
    query = SlurmBatchSystem().build_submit_command(JobArray("wr1", Path("/batches/wr1"), 1, "true"))
    assert isinstance(query.parse(HostCommandResult(1, stderr=description)), BatchSubmitDeferred)


@virtual_time
async def test_submit_limit_defers_submissions_until_tenth_of_jobs_have_left() -> None:
    description = "sbatch: error: AssocMaxSubmitJobLimit\nsbatch: error: Batch job submission failed: Job violates"
    runner, directories, there = (
        ScriptedCommandRunner(lambda *_: HostCommandResult(1, stderr=description)),
        InMemoryBatchStore(),
        [BatchJobCounts(1000, 900)],
    )
    to = submitter(runner, directories, lambda: there[0])
    answers = await asyncio.gather(*(to.submit(attempt(number)) for number in range(1200)))
    assert all(isinstance(answer, BatchSubmitDeferred) for answer in answers)
    request = len(runner.calls)
    assert request < 12
    assert isinstance(await to.submit(attempt(0)), BatchSubmitDeferred)
    assert len(runner.calls) == request
    there[0] = BatchJobCounts(899, 800)
    await to.submit(attempt(0))
    assert len(runner.calls) > request


# ── Cancelling ──


@virtual_time
async def test_whole_array_and_partial_array_are_cancelled_in_one_command() -> None:
    rows = [f"{array}_{location}|PENDING|Priority||wr{array:012}" for array in (7, 8) for location in range(12)]
    runner = ScriptedCommandRunner(lambda _, command: list_jobs(command, *rows))

    async def received() -> None:
        ours = [row for array in (7, 8) for row in queue.get_batch_statuses(f"wr{array:012}")]
        await queue.cancel([row for row in ours if row.batch_id == "8" or row.member.index_in_batch in (0, 1, 2, 5)])

    queue = BatchQueueCache(SlurmBatchSystem(), runner, DEFAULT_BATCH_TIMEOUTS, received, bool)
    for array in (7, 8):
        queue.add_id(f"wr{array:012}", str(array))
    queue.refresh_if_due()
    await asyncio.sleep(1)
    assert [argv for _, argv in runner.calls[1:]] == [("scancel", "7_[0-2,5]", "8")]


@virtual_time
async def test_burst_of_cancels_causes_few_polls_and_one_final_poll() -> None:
    runner, started_s = ScriptedCommandRunner(accept_all), asyncio.get_running_loop().time()
    queue = BatchQueueCache(SlurmBatchSystem(), runner, DEFAULT_BATCH_TIMEOUTS, lambda: asyncio.sleep(0), bool)
    for step in range(80):
        if step <= 30:
            queue.refresh_debounced()
        queue.refresh_if_due()
        await asyncio.sleep(0.5)
    assert [at_s - started_s for at_s in runner.times("squeue")] == pytest.approx([0, 10.5, 16], abs=0.6)


@virtual_time
async def test_jobs_with_our_name_but_foreign_id_are_ignored() -> None:
    name = "wr000000000001"
    rows = f"9_0|PENDING|PartitionTimeLimit||{name}", f"7_0|PENDING|Priority||{name}"
    runner = ScriptedCommandRunner(lambda _, command: list_jobs(command, *rows))
    queue = BatchQueueCache(SlurmBatchSystem(), runner, DEFAULT_BATCH_TIMEOUTS, lambda: queue.cancel_batch(name), bool)
    queue.add_id(name, "7")
    queue.refresh_if_due()
    await asyncio.sleep(1)
    assert [argv for _, argv in runner.calls[1:]] == [("scancel", "7")]
    assert [row.id for row in await queue.get_history([JobArrayMember(name, 0)])] == ["7_0"]


def test_batch_counts_as_removed_only_while_the_parent_directory_is_readable(tmp_path: Path) -> None:
    here = tmp_path / "batches"
    waiting = stored, gone = "wr000000000001", "wr000000000002"
    assert not JobArrayFileStore(here).find_removed(waiting)
    (here / stored).mkdir(parents=True)
    assert JobArrayFileStore(here).find_removed(waiting) == {gone}


def test_busy_file_does_not_block_batch_removal_and_is_deleted_later(tmp_path: Path) -> None:
    directories, first, second = JobArrayFileStore(tmp_path), "wr000000000001", "wr000000000002"
    for name in (first, second):
        (tmp_path / name).mkdir()
        (tmp_path / name / "log").touch()
    # This happens on NFS while a node has the file open.
    with patch("os.unlink", side_effect=OSError(errno.EBUSY, "busy")):
        directories.remove(first)
    assert directories.find_removed({first: f"{tmp_path}/{first}"}) == {first}
    assert len(list(tmp_path.glob("*/log"))) == 2
    directories.remove(second)
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("text", ["", "[]", '{"member": 1}', pytest.param("[" * 100_000, id="nested")])
def test_batch_with_corrupt_metadata_is_skipped(tmp_path: Path, text: str) -> None:
    (tmp_path / "wr000000000001").mkdir()
    (tmp_path / "wr000000000001" / "batch.json").write_text(text)
    assert not list(JobArrayFileStore(tmp_path).iter_batches())
    assert JobArrayFileStore(tmp_path).find_started_id("wr000000000001") is None


def test_batch_is_removed_even_if_disk_is_too_full_to_rename(tmp_path: Path) -> None:
    (tmp_path / "wr000000000001").mkdir()
    with patch("os.rename", side_effect=OSError(errno.ENOSPC, "full")):
        JobArrayFileStore(tmp_path).remove("wr000000000001")
    assert not list(tmp_path.iterdir())


# ── Saved job results ──

VERDICTS = [
    JobLost("its node has failed"),
    JobFinished(0, 0.0, "rejected", "too long"),
    JobFinished(-9, 0.0, "timeout"),
    JobFinished(-9, 0.0, out_of_memory=True),
    JobFinished(-15, 0.0, error="cancelled there"),
]


@pytest.mark.parametrize("first", VERDICTS)
def test_first_saved_verdict_wins(tmp_path: Path, first: JobFinished | JobLost) -> None:
    assert save_verdict(tmp_path, first) == first
    assert save_verdict(tmp_path, JobLost("later")) == first == read_status_files(tmp_path).verdict
    assert [path.name for path in tmp_path.iterdir()] == ["verdict"]


@pytest.mark.parametrize(
    "text", ["", "[" * 50_000, '["lost"]', '["ended", 0, null, null, false]', '["ended", -999, null, null, false]'],
    ids=lambda text: text[:16],
)  # fmt: skip
def test_malformed_verdict_file_is_ignored(tmp_path: Path, text: str) -> None:
    (tmp_path / "verdict").write_text(text)
    assert read_status_files(tmp_path).verdict is None
    assert save_verdict(tmp_path, JobLost("ours")) == JobLost("ours")


def test_verdict_is_returned_even_if_it_cannot_be_saved(tmp_path: Path) -> None:
    assert save_verdict(tmp_path / "gone", JobLost("ours")) == JobLost("ours")


# ── Excluded nodes ──


def test_excluded_nodes_are_limited_and_expire() -> None:
    now_s = [0.0]
    nodes, task = NodeExclusionList(lambda: now_s[0]), TaskRef(RunId("0123456789abcdef"), 1)
    for number in range(7):
        nodes.add(task, f"n{number}")
    assert nodes.get_nodes(task) == ["n2", "n3", "n4", "n5", "n6"]
    assert nodes.get_nodes(TaskRef(task.run, 2)) == []
    now_s[0] = 7 * 3600.0
    assert nodes.get_nodes(task) == []


@pytest.mark.parametrize("description", [
    "Transport endpoint is not connected", "Broken pipe", "Message receive failure", "Unexpected missing socket error",
    "Unable to contact slurm controller (receive failure)",
])  # fmt: skip
def test_submission_is_unconfirmed_if_connection_breaks(description: str) -> None:
    query = SlurmBatchSystem().build_submit_command(JobArray("wr", Path("/batch"), 1, "true"))
    assert isinstance(
        query.parse(HostCommandResult(1, stderr=f"sbatch: error: Batch job submission failed: {description}")),
        BatchSubmitUnconfirmed,
    )


# ── Text of sites and of other jobs ──

BANNERS = st.lists(
    st.sampled_from([
        "Welcome", "", "x " * 500, "Mind MaxSubmitJobs", "Socket timed out? Call us", "submissions disabled on Monday",
        "CLUSTER: other", "7_0|CANCELLED|None||/wr1||", "sbatch: error: Your job submit limit is 2",
    ])
).map(lambda lines: "".join(f"{line}\n" for line in lines))  # fmt: skip
FAILED = "sbatch: error: Batch job submission failed: "
POLICY = f"{FAILED}Job violates accounting/QOS policy (job submit limit, user's size and/or time limits)"


@given(BANNERS, BANNERS)
def test_banners_never_change_outcome_of_submission(before: str, after: str) -> None:
    parse = SlurmBatchSystem().build_submit_command(JobArray("wr1", Path("/wr1"), 1, "true")).parse
    assert parse(HostCommandResult(0, f"{before}7;b\n{after}", before)) == BatchSubmitAccepted("7;b")
    for error, outcome in {
        f"sbatch: error: QOSMaxSubmitJobPerUserLimit\n{POLICY}": BatchSubmitTooLarge,
        f"sbatch: error: QOSMaxWallDurationPerJobLimit\n{POLICY}": BatchSubmitRejected,
        f"{FAILED}Invalid partition name specified": BatchSubmitRejected,
        f"{FAILED}Required partition not available (inactive or drain)": BatchSubmitDeferred,
        f"{FAILED}Socket timed out on send/recv operation": BatchSubmitUnconfirmed,
    }.items():
        result = parse(HostCommandResult(1, after, f"{before}{error}\n{after}"))
        assert type(result) is outcome
        assert error.rpartition(FAILED)[2] in result[0]


@given(BANNERS)
def test_foreign_text_never_changes_job_list(text: str) -> None:
    command = SlurmBatchSystem().build_history_command(batch_id="7")
    rows = f"8_0|RUNNING|None|n1|/\n{text}/x", "7_1|RUNNING|None|n1|/wr1", "7_[0-2,5%3]|PENDING|None|None assigned|/wr1"
    found = command.parse(HostCommandResult(0, text + list_jobs(command, *rows).stdout + text, text))
    assert isinstance(found, list)
    ours = {row.id: row.phase for row in found if row.batch_id == "7"}
    assert ours == {"7_0": "waiting", "7_1": "running", "7_2": "waiting", "7_5": "waiting"}


@pytest.mark.parametrize(
    ("defaults", "options", "expected"),
    [
        ("--mem-per-gpu 1G", {}, "--mem=1200M"),
        ("--mem-per-cpu 1G -c3", {}, "--mem-per-cpu=200M"),
        ("--mem-per-cpu=1G", {"exclusive": ""}, "--mem=1200M"),
        ("--mem=1G", {"mem-per-cpu": "5M"}, "--mem-per-cpu=5M"),
    ],
)
def test_memory_is_requested_in_exactly_one_way(defaults: str, options: dict[str, str], expected: str) -> None:
    system = SlurmBatchSystem(defaults.split())
    job = Job([], Path(), resources=JobResources(memory_bytes=1200 * 2**20, nodes=2, tasks=4), options=options)
    merged = system.merge_options(system.build_resource_options(job))
    assert [option for option in merged if option.startswith(("--mem", "1G"))] == [expected]


@virtual_time
async def test_tasks_get_their_own_arrays_unless_there_are_many() -> None:
    store = InMemoryBatchStore()
    to = submitter(ScriptedCommandRunner(accept_all), store, lambda: BatchJobCounts(0, 0))
    for tasks in (3, 30):
        await asyncio.gather(*(to.submit(replace(attempt(n), name=f"w.t{n % tasks}[{n}]")) for n in range(60)))
    assert store.sizes == [20, 20, 20, 60]


async def test_combined_calls_fail_only_for_the_failing_item() -> None:
    sizes = []

    async def handle(items: list[int]) -> list[str | None]:
        sizes.append(len(items))
        return ["full" if item == 555 else None for item in items]

    results = await asyncio.gather(*map(CallBatcher(handle).run, range(600)), return_exceptions=True)
    assert sizes == [500, 100]
    assert {item: str(error) for item, error in enumerate(results) if error} == {555: "full"}
