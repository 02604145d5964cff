"""How attempts come to a batch system and back, without one."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Callable, Collection
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from tests.support.worker_harness import virtual
from warrener.core.ids import RunId, TaskRef
from warrener.targets.base import Ended, Lost
from warrener.targets.batch.base import Answer, Batch, BatchMember, Doubt, Question, Wait
from warrener.targets.batch.command_runner import HALVED_S, Sparing
from warrener.targets.batch.queue import BatchQueue
from warrener.targets.batch.slurm import Slurm
from warrener.targets.batch.starter import BadNodes
from warrener.targets.batch.status_files import keep_verdict, read_signs
from warrener.targets.batch.store import Attempt, BatchFolders, KeptBatch
from warrener.targets.batch.submitter import AS_USUAL, Present, Submitter

HEADER = "JOBID|STATE|REASON|NODELIST|NAME\n"


class Scripted:
    """A way to a batch system that answers as a test says, and notes what was asked and when."""

    def __init__(self, answer: Callable[[str, Question[Any]], Answer]) -> None:
        self._answer = answer
        self.asked: list[tuple[float, tuple[str, ...]]] = []

    async def ask(self, question: Question[Any]) -> Any:
        self.asked.append((asyncio.get_running_loop().time(), tuple(question.argv)))
        return question.read(self._answer(question.argv[0], question))

    def times(self, command: str) -> list[float]:
        return [at_s for at_s, argv in self.asked if argv[0] == command]


class InMemory:
    """The folders of batches, without a disk."""

    def __init__(self) -> None:
        self.sizes: list[int] = []
        self.begun: dict[str, str] = {}

    def begun_as(self, name: str) -> str | None:
        return self.begun.get(name)

    def make(self, attempts: Collection[Attempt]) -> KeptBatch:
        self.sizes.append(len(attempts))
        name = f"wr{len(self.sizes):012}"
        members = [attempt.folder.name for attempt in attempts]
        return KeptBatch(Batch(name, Path("/batches", name), len(members), "true"), members, None)

    def note_submitted(self, name: str, number: str) -> None:
        pass

    def remove(self, name: str) -> None:
        pass


def takes_all(command: str, question: Question[Any]) -> Answer:
    return Answer(0, "7" if command == "sbatch" else HEADER)


# ── budget ───────────────────────────────────────────────────────────────────────────────────────────────────────


def sparing(reach: Scripted) -> Sparing:
    return Sparing(reach, Slurm().wants_fewer, looks_a_minute=6, acts_a_second=2)


@virtual
async def test_a_batch_system_hears_no_more_than_its_budget() -> None:
    reach = Scripted(takes_all)
    way = sparing(reach)
    await asyncio.gather(
        *(way.ask(Slurm().look()) for _ in range(13)), *(way.ask(Slurm().cancel("7")) for _ in range(5))
    )
    assert reach.times("squeue") == [0.0] * 6 + [60.0] * 6 + [120.0]
    assert reach.times("scancel") == [0.0, 0.0, 1.0, 1.0, 2.0]


@virtual
async def test_one_that_wants_fewer_requests_gets_half_as_many_for_ten_minutes() -> None:
    said = ["squeue: error: RPC rate limited 3 times. Sleeping for 4 seconds then trying again."]
    reach = Scripted(lambda _, __: Answer(0, HEADER, said.pop() if said else ""))
    way = sparing(reach)
    for _ in range(31):
        await way.ask(Slurm().look())
    times = reach.times("squeue")
    assert times[:6] == [0.0] * 3 + [60.0] * 3
    assert len([at_s for at_s in times if at_s < HALVED_S]) == 30


# ── submitting ───────────────────────────────────────────────────────────────────────────────────────────────────


def submitter(reach: Scripted, folders: InMemory, present: Callable[[], Present]) -> Submitter:
    return Submitter(folders, Slurm(), reach, AS_USUAL, present)  # type: ignore[arg-type]


def attempt(number: int) -> Attempt:
    return Attempt(Path("/attempts", str(number)), (), has_secrets=False)


async def submit_in_a_stream(to: Submitter, number: int, every_s: float) -> None:
    async def one(place: int) -> None:
        await asyncio.sleep(place * every_s)
        assert isinstance(await to.submit(attempt(place)), KeptBatch)

    await asyncio.gather(*(one(place) for place in range(number)))


@virtual
async def test_one_that_comes_alone_is_submitted_at_once() -> None:
    reach, folders = Scripted(takes_all), InMemory()
    await submit_in_a_stream(submitter(reach, folders, lambda: Present(0, 0)), 3, every_s=20.0)
    assert reach.times("sbatch") == pytest.approx([0.2, 20.2, 40.2])


@virtual
async def test_batches_whose_jobs_have_begun_are_confirmed_while_the_batch_system_is_silent() -> None:
    reach, folders = Scripted(lambda _, __: Answer(None)), InMemory()
    to = submitter(reach, folders, lambda: Present(0, 0))
    late, early, behind = (folders.make([attempt(number)]) for number in range(3))
    confirming = asyncio.create_task(to.confirm(late))
    await asyncio.sleep(100)
    folders.begun[early.batch.name] = "8"
    assert await asyncio.wait_for(to.confirm(early), 1) == replace(early, id="8")
    asyncio.get_running_loop().call_later(5, folders.begun.update, {behind.batch.name: "9"})
    assert await asyncio.wait_for(to.confirm(behind), 5 + AS_USUAL.doubt) == replace(behind, id="9")
    assert not confirming.done()
    folders.begun[late.batch.name] = "7"
    assert await asyncio.wait_for(confirming, AS_USUAL.doubt) == replace(late, id="7")
    assert not reach.times("sbatch")


@pytest.mark.parametrize(
    ("owner", "number"),
    [("{} 1 77_1 node", "77"), ("", None), ("damaged", None), ("wr000000000000 1 77_1", None), ("{} 1 x", None)],
)
def test_only_a_job_of_its_own_proves_a_batch(tmp_path: Path, owner: str, number: str | None) -> None:
    folders, attempts = BatchFolders(tmp_path / "batches"), [tmp_path / "waits", tmp_path / "taken"]
    for folder in attempts:
        folder.mkdir()
        (folder / "spec").touch()
    name = folders.make([Attempt(folder, (), has_secrets=False) for folder in attempts]).batch.name
    (tmp_path / "taken" / "owner").write_text(owner.format(name))
    assert folders.begun_as(name) == number
    assert not (tmp_path / "waits" / "owner").exists()


@virtual
async def test_a_stream_comes_in_large_batches_once_many_wait() -> None:
    reach, folders = Scripted(takes_all), InMemory()
    await submit_in_a_stream(
        submitter(reach, folders, lambda: Present(*[sum(folders.sizes)] * 2)), 10_000, every_s=0.01
    )
    assert sum(folders.sizes) == 10_000
    assert len(folders.sizes) <= 40


@pytest.mark.parametrize(
    "says",
    [
        "Munge encode failed\nslurm_send_node_msg: auth_g_create: REQUEST_SUBMIT_BATCH_JOB has authentication error",
        "fetch_config: DNS SRV lookup failed\n_establish_config_source: failed to fetch config",
        "ClusterName needs to be specified\nsbatch: fatal: Unable to process configuration file",
    ],
)
def test_a_job_waits_while_its_host_cannot_speak_to_slurm(says: str) -> None:
    question = Slurm().submit(Batch("wr1", Path("/batches/wr1"), 1, "true"))
    assert isinstance(question.read(Answer(1, err=says)), Wait)


@virtual
async def test_a_site_that_is_full_is_left_alone_until_a_tenth_of_ours_has_left() -> None:
    says = "sbatch: error: AssocMaxSubmitJobLimit\nsbatch: error: Batch job submission failed: Job violates"
    reach, folders, there = Scripted(lambda *_: Answer(1, err=says)), InMemory(), [Present(1000, 900)]
    to = submitter(reach, folders, lambda: there[0])
    answers = await asyncio.gather(*(to.submit(attempt(number)) for number in range(1200)))
    assert all(isinstance(answer, Wait) for answer in answers)
    asked = len(reach.asked)
    assert asked < 12
    assert isinstance(await to.submit(attempt(0)), Wait)
    assert len(reach.asked) == asked
    there[0] = Present(899, 800)
    await to.submit(attempt(0))
    assert len(reach.asked) > asked


# ── cancelling ───────────────────────────────────────────────────────────────────────────────────────────────────


@virtual
async def test_a_whole_array_is_cancelled_by_one_request_and_before_parts_of_others() -> None:
    rows = [f"{array}_{place}|PENDING|Priority||wr{array:012}" for array in (7, 8) for place in range(12)]
    reach = Scripted(lambda command, _: Answer(0, HEADER + "\n".join(rows) if command == "squeue" else ""))

    async def heard(_: float) -> None:
        ours = [row for array in (7, 8) for row in queue.rows_of_batch(f"wr{array:012}")]
        await queue.cancel([row for row in ours if row.batch_id == "8" or row.member.place in (0, 1, 2, 5)])

    queue = BatchQueue(Slurm(), reach, AS_USUAL, heard)
    for array in (7, 8):
        queue.add_id(f"wr{array:012}", str(array))
    queue.ask_if_due()
    await asyncio.sleep(1)
    assert [argv for _, argv in reach.asked[1:]] == [("scancel", "8"), ("scancel", "7_[0-2,5]")]


@virtual
async def test_a_flood_of_cancels_costs_a_question_now_and_then_and_one_after_its_end() -> None:
    reach, begun_s = Scripted(takes_all), asyncio.get_running_loop().time()
    queue = BatchQueue(Slurm(), reach, AS_USUAL, lambda _: asyncio.sleep(0))
    for step in range(80):
        if step <= 30:
            queue.ask_when_quiet()
        queue.ask_if_due()
        await asyncio.sleep(0.5)
    assert [at_s - begun_s for at_s in reach.times("squeue")] == pytest.approx([0, 10.5, 16], abs=0.6)


@virtual
async def test_rows_with_our_name_but_a_foreign_id_are_neither_believed_nor_cancelled() -> None:
    name = "wr000000000001"
    rows = f"9_0|PENDING|PartitionTimeLimit||{name} \n7_0|PENDING|Priority||{name} "
    reach = Scripted(lambda command, _: Answer(0, "" if command == "scancel" else HEADER + rows))
    queue = BatchQueue(Slurm(), reach, AS_USUAL, lambda _: queue.cancel_batch(name))
    queue.add_id(name, "7")
    queue.ask_if_due()
    await asyncio.sleep(1)
    assert [argv for _, argv in reach.asked[1:]] == [("scancel", "7")]
    assert [row.id for row in (*queue.rows(BatchMember(name, 0)), *await queue.past([name]))] == ["7_0", "7_0"]


def test_batch_counts_as_removed_only_while_the_parent_directory_is_readable(tmp_path: Path) -> None:
    here = tmp_path / "batches"
    waiting = kept, gone = "wr000000000001", "wr000000000002"
    assert not BatchFolders(here).removed(waiting)
    (here / kept).mkdir(parents=True)
    assert BatchFolders(here).removed(waiting) == {gone}


def test_a_file_that_stays_keeps_no_batch_and_goes_with_the_next(tmp_path: Path) -> None:
    folders, first, second = BatchFolders(tmp_path), "wr000000000001", "wr000000000002"
    for name in (first, second):
        (tmp_path / name).mkdir()
        (tmp_path / name / "log").touch()
    with patch("os.unlink", side_effect=OSError(errno.EBUSY, "busy")):  # as on NFS, while a node has the file open
        folders.remove(first)
    assert folders.removed({first: f"{tmp_path}/{first}"}) == {first}
    assert len(list(tmp_path.glob("*/log"))) == 2
    folders.remove(second)
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("text", ["", "[]", '{"member": 1}', pytest.param("[" * 100_000, id="nested")])
def test_a_batch_that_a_job_has_damaged_is_left_out(tmp_path: Path, text: str) -> None:
    (tmp_path / "wr000000000001").mkdir()
    (tmp_path / "wr000000000001" / "batch.json").write_text(text)
    assert not list(BatchFolders(tmp_path).all())
    assert BatchFolders(tmp_path).begun_as("wr000000000001") is None


def test_a_batch_goes_from_a_disk_that_has_no_room_for_another_name(tmp_path: Path) -> None:
    (tmp_path / "wr000000000001").mkdir()
    with patch("os.rename", side_effect=OSError(errno.ENOSPC, "full")):
        BatchFolders(tmp_path).remove("wr000000000001")
    assert not list(tmp_path.iterdir())


# ── verdicts ─────────────────────────────────────────────────────────────────────────────────────────────────────

VERDICTS = [
    Lost("its node has failed", by_its_place=True), Ended(0, 0.0, "refused", "too long"),
    Ended(-9, 0.0, "timeout"), Ended(-9, 0.0, out_of_memory=True), Ended(-15, 0.0, error="cancelled there"),
]  # fmt: skip


@pytest.mark.parametrize("first", VERDICTS)
def test_the_first_verdict_holds(tmp_path: Path, first: Ended | Lost) -> None:
    assert keep_verdict(tmp_path, first) == first
    assert keep_verdict(tmp_path, Lost("later")) == first == read_signs(tmp_path).verdict
    assert [path.name for path in tmp_path.iterdir()] == ["verdict"]


@pytest.mark.parametrize(
    "text", ["", "[" * 50_000, '["lost"]', '["ended", 0, null, null, false]', '["ended", -999, null, null, false]'],
    ids=lambda text: text[:16],
)  # fmt: skip
def test_a_verdict_that_a_job_has_written_counts_for_nothing(tmp_path: Path, text: str) -> None:
    (tmp_path / "verdict").write_text(text)
    assert read_signs(tmp_path).verdict is None
    assert keep_verdict(tmp_path, Lost("ours")) == Lost("ours")


def test_a_verdict_is_told_though_it_cannot_be_kept(tmp_path: Path) -> None:
    assert keep_verdict(tmp_path / "gone", Lost("ours")) == Lost("ours")


# ── nodes ────────────────────────────────────────────────────────────────────────────────────────────────────────


def test_bad_nodes_are_few_and_forgotten_after_some_hours() -> None:
    now_s = [0.0]
    nodes, task = BadNodes(lambda: now_s[0]), TaskRef(RunId("0123456789abcdef"), 1)
    for number in range(7):
        nodes.add(task, f"n{number}")
    assert nodes.of(task) == ["n2", "n3", "n4", "n5", "n6"]
    assert nodes.of(TaskRef(task.run, 2)) == []
    now_s[0] = 7 * 3600.0
    assert nodes.of(task) == []


@pytest.mark.parametrize("says", [
    "Transport endpoint is not connected", "Broken pipe", "Message receive failure", "Unexpected missing socket error",
    "Unable to contact slurm controller (receive failure)",
])  # fmt: skip
def test_a_submission_whose_connection_breaks_is_in_doubt(says: str) -> None:
    question = Slurm().submit(Batch("wr", Path("/batch"), 1, "true"))
    assert isinstance(question.read(Answer(1, err=f"sbatch: error: Batch job submission failed: {says}")), Doubt)
