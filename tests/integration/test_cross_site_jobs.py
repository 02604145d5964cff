"""Jobs at the site west whose run has its folder at the site east, behind a real sshd."""

from __future__ import annotations

import asyncio
import os
import shutil
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.support.job_executor_harness import Worker
from tests.support.sampling import some
from tests.support.servers.proxy import Proxy
from tests.support.servers.sshd import SshServer
from tests.support.ssh import shared_sshd
from tests.support.waiting import until
from warrener.config.settings import Settings
from warrener.core.errors import Cause, Unavailable
from warrener.fs.code_package import pack
from warrener.messages.dispatches import RunSite
from warrener.worker.executor import Assignment
from warrener.worker.host.site_inventory import site_folder_id
from warrener_services.cli.doctor.findings import Condition
from warrener_services.cli.doctor.targets.checks import look
from warrener_services.job_submission.executor import JobPerformer
from warrener_services.job_submission.remote_site import Guest, OtherSite
from warrener_services.job_submission.target_factory import JobsPlace

MIB = 1024 * 1024


class TwoSites:
    """`steps` has what was done in the east; `then` gets each step with its answer, and returns an answer."""

    def __init__(self, folder: Path, way: Proxy, stack: AsyncExitStack) -> None:
        self.way, self._stack, self._folder = way, stack, folder / "west"
        self.east = Worker(folder)
        self.run, self.id = self.east.run_folder, site_folder_id(self.east.site.root)
        self.run.mkdir(parents=True)
        known = shutil.copytree(shared_sshd().client, self._folder / "ssh") / "known_hosts"
        known.write_text(known.read_text().replace(str(shared_sshd().port), str(way.port), 1))
        self.steps: list[str] = []
        self.then: Callable[[str, Any], Any] = lambda _, answer: answer

    def settings(self, **more: Any) -> Settings:
        said = {"other_sites": f"east=ssh://127.0.0.1:{self.way.port}{self.east.site.root}", **more}
        return Settings(state=self._folder, other_sites_python=sys.executable, jobs_python=sys.executable, **said)

    async def west(self, **more: Any) -> Worker:
        place = await self._stack.enter_async_context(JobsPlace(self.settings(**more)))
        target, _ = await place.target()
        worker = Worker(self._folder, target=target)
        worker.performer = JobPerformer(
            target, worker.secrets, site=worker.site, worker=place.worker, carried=place.carried(target)
        )
        return worker

    def left(self, west: Worker) -> list[Path]:
        return [*west.site.work.iterdir(), *self.east.site.work.iterdir(), *west.site.guests.glob("*/*")]

    def guest(self, worker: Worker, script: str, *, patience_s: float | None = None, **more: Any) -> Assignment:
        assignment = worker.assignment(script, **more)
        there = RunSite(name="east", folder=self.id[-4:], patience_s=patience_s)
        assignment.order = assignment.order.model_copy(update={"run_site": there})
        return assignment


@pytest.fixture
async def sites(sshd: SshServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[TwoSites]:
    async with Proxy(sshd.port) as way, AsyncExitStack() as stack:
        sites, step = TwoSites(tmp_path, way, stack), OtherSite.step

        async def watched(site: OtherSite, name: str, guest: Guest, *given: Any) -> Any:
            answer = await step(site, name, guest, *given)
            sites.steps.append(name)
            return sites.then(name, answer)

        monkeypatch.setattr(OtherSite, "step", watched)
        yield sites


@pytest.mark.parametrize("behind_ssh", [False, True])
async def test_only_what_is_missing_travels_and_nothing_stays(
    sites: TwoSites, tmp_path: Path, behind_ssh: bool
) -> None:
    (sites.run / "data").mkdir()
    (sites.run / "data/words").write_text("b\na\n")
    west = await sites.west(jobs_at=f"ssh://127.0.0.1:{sites.way.port}{tmp_path}/third" if behind_ssh else "")
    for attempt, script in enumerate(["sort data/words > data/sorted", "touch data/empty"], 1):
        guest = sites.guest(west, script, inputs=["data"], outputs=["data"], attempt=attempt)
        guest.order = guest.order.model_copy(update={"iteration": attempt})
        await west.performer.perform(guest)
        await west.performer.forget(guest.ref)
    left = {file.name: file.read_text() for file in sites.run.glob("data/*")}
    assert left == {"words": "b\na\n", "sorted": "a\nb\n", "empty": ""}
    assert (sites.steps.count("read"), sites.steps.count("write")) == (1, 2)
    await until(lambda: not sites.left(west))


async def test_next_attempt_at_another_site_finds_the_original_inputs(sites: TwoSites) -> None:
    (sites.run / "count").write_text("")
    west = await sites.west()
    for attempt in (1, 2):
        guest = sites.guest(west, "echo x >>count", inputs=["count"], outputs=["count"], attempt=attempt)
        await west.performer.perform(guest)
        await west.performer.forget(guest.ref)
    assert (sites.run / "count").read_text() == "x\n"


async def test_files_go_on_after_cuts_in_both_directions(sites: TwoSites) -> None:
    data, west = os.urandom(5 * MIB), await sites.west()
    (sites.run / "in").write_bytes(data)

    def cut(name: str, answer: Any) -> Any:
        if name in ("read", "write") and sites.steps.count(name) == 3:
            sites.way.reset()
        return answer

    sites.then = cut
    await west.performer.perform(sites.guest(west, "cp in out", inputs=["in"], outputs=["out"]))
    assert (sites.run / "out").read_bytes() == data
    assert [sites.steps.count(name) for name in ("read", "write")] == [5, 5]


async def test_an_output_that_is_damaged_on_its_way_travels_again(sites: TwoSites) -> None:
    def damage(name: str, answer: Any) -> Any:
        if name == "write" and sites.steps.count(name) == 1:
            next(sites.east.site.work.glob("*/.*.part")).write_text("damaged")
        return answer

    sites.then, west = damage, await sites.west()
    await west.performer.perform(sites.guest(west, f"head -c {2 * MIB} /dev/zero > out", outputs=["out"]))
    assert (sites.run / "out").read_bytes() == bytes(2 * MIB)


@pytest.mark.parametrize("superseded", [False, True])
async def test_the_next_life_delivers_unless_a_later_attempt_has_begun(sites: TwoSites, superseded: bool) -> None:
    west = await sites.west()
    guest = sites.guest(west, "echo old > out; while [ ! -e go ]; do sleep 0.02; done", outputs=["out"])
    performing = asyncio.create_task(west.performer.perform(guest))
    (out,) = await until(lambda: list(west.site.work.glob("*/files/out")))
    performing.cancel()
    await asyncio.wait({performing})
    out.with_name("go").touch()
    west = await sites.west()
    (found,) = await west.performer.recover()
    if superseded:
        later = sites.east.assignment("echo new > out", outputs=["out"], attempt=2)
        await sites.east.performer.perform(later)
        await sites.east.performer.forget(later.ref)
        assert (await west.failure(found)).cause is Cause.LOST
    for _ in range(0 if superseded else 2):  # also if that life ends before its report is written
        await west.performer.perform(found)
    assert (sites.run / "out").read_text() == ("new\n" if superseded else "old\n")


async def test_a_guest_waits_for_its_site_as_long_as_it_may(sites: TwoSites) -> None:
    west, root = await sites.west(), sites.east.site.root
    away = root.rename(root.with_name("away"))
    failed = await west.failure(sites.guest(west, "touch out", outputs=["out"], patience_s=0.1))
    assert (failed.cause, root.exists()) == (Cause.LOST, False)
    guest = sites.guest(west, "touch out", outputs=["out"], attempt=2)
    performing = asyncio.create_task(west.performer.perform(guest))
    await until(lambda: guest.progress and guest.progress.words.startswith("waits for site east"))
    away.rename(root)
    await performing
    assert (sites.run / "out").exists()


async def test_a_missing_or_wrong_way_is_refused_before_anything_runs(sites: TwoSites) -> None:
    sites.id = "0000x"
    for more, says in ({"other_sites": ""}, "WARRENER_OTHER_SITES=east=ssh://"), ({}, "the run has another folder"):
        west = await sites.west(**more)
        failed = await west.failure(sites.guest(west, "true", outputs=["out"]))
        assert (failed.cause, says in str(failed), west.site.attempts.exists()) == (Cause.REFUSED, True, False)


async def test_the_doctor_tries_the_ways(sites: TwoSites) -> None:
    assert (await look(sites.settings()))[-1].health is not Condition.FAULT
    (sites.east.site.root / "site-id").unlink()
    assert (await look(sites.settings()))[-1].health is Condition.FAULT


@pytest.mark.parametrize("offered", [
    [["in", "file", 0o600, 1, "../../ssh/known_hosts", ""]],
    [["in", "link", 0, 0, "", "/etc/passwd"]],
    [["in/../../x", "folder", 0o700, 0, "", ""]],
    [["in", "file", 0o600, 1, "0" * 64, ""]],
    [["in", "file", 0o600, 2**62, "0" * 64, ""]],
    [],
    7,
])  # fmt: skip
async def test_a_site_that_lies_starts_no_job(sites: TwoSites, offered: object) -> None:
    (sites.run / "in").write_text("x")
    sites.then, west = lambda name, answer: offered if name == "begin" else answer, await sites.west()
    assert (await west.failure(sites.guest(west, "true", inputs=["in"]))).cause is Cause.ERROR
    assert not west.site.attempts.exists()
    assert (west.folder / "ssh/known_hosts").exists()


@pytest.mark.parametrize("cancelled", [False, True])
async def test_a_move_without_an_answer_is_waited_for_or_taken_back(sites: TwoSites, cancelled: bool) -> None:
    (sites.run / "f").write_text("a")
    west, id_file = await sites.west(), sites.east.site.root / "site-id"

    def unmount(name: str, answer: Any) -> Any:
        if name == "move" and sites.steps.count(name) == 1:
            id_file.unlink()
            raise Unavailable("cut")
        return answer

    sites.then, guest = unmount, sites.guest(west, "printf b >> f", inputs=["f"], outputs=["f"], patience_s=0)
    performing = asyncio.create_task(west.performer.perform(guest))
    await until(lambda: performing.done() or (guest.progress and "OTHER_SITES" in guest.progress.words))
    assert not performing.done()
    if cancelled:
        guest.stop = "cancelled"
        performing.cancel()
        await asyncio.wait({performing})
    id_file.write_text(sites.id)
    await asyncio.wait({performing})
    await west.performer.forget(guest.ref)
    await until(lambda: not sites.left(west))
    assert (sites.run / "f").read_text() == ("a" if cancelled else "ab")


async def test_the_next_life_gives_back_what_a_guest_held_that_never_began(sites: TwoSites) -> None:
    (sites.run / "in").write_text("x")
    west = await sites.west()
    performing = asyncio.create_task(west.performer.perform(sites.guest(west, "true", inputs=["in"])))
    sites.then = lambda name, answer: (name == "read" and performing.cancel(), answer)[1]
    await asyncio.wait({performing})
    assert len(sites.left(west)) == 3
    await (await sites.west()).performer.recover()
    await until(lambda: not sites.left(west))


async def test_a_site_that_falls_silent_is_out_of_reach(sites: TwoSites, monkeypatch: pytest.MonkeyPatch) -> None:
    def silence(_: str, answer: Any) -> Any:
        monkeypatch.setattr("warrener_services.job_submission.remote_site.ANSWER_S", 0.1)
        sites.way.cut()
        return answer

    sites.then, west = silence, await sites.west()
    failed = await west.failure(sites.guest(west, "touch out", outputs=["out"], patience_s=0))
    sites.way.heal()
    assert (failed.cause, "has not answered" in str(failed)) == (Cause.LOST, True)


async def test_a_huge_hole_is_not_read(sites: TwoSites) -> None:
    west, size = await sites.west(), shutil.disk_usage(sites.run).total + 1
    assert "holes" in str(await west.failure(sites.guest(west, f"truncate -s {size} out", outputs=["out"])))


async def test_a_job_does_not_run_without_its_environment(sites: TwoSites) -> None:
    built = {"path": "/east/envs/0", "python": "/east/envs/0/bin/python", "digest": "0", "site_packages": "/x"}
    assert "is not on this host" in str(await sites.east.failure(sites.east.assignment(environment=built)))


async def test_a_site_without_its_disk_is_out_of_reach_though_its_host_answers(sites: TwoSites) -> None:
    (sites.east.site.root / "site-id").unlink()
    west = await sites.west()
    failing = west.failure(sites.guest(west, "touch out", outputs=["out"], patience_s=0.5))
    assert (await asyncio.wait_for(failing, 30)).cause is Cause.LOST


async def test_a_site_that_claims_more_of_an_output_than_there_is_fails_the_job(sites: TwoSites) -> None:
    sites.then, west = lambda name, answer: {"out": 10**30} if name == "expect" else answer, await sites.west()
    assert (await west.failure(sites.guest(west, "touch out", outputs=["out"]))).cause is Cause.ERROR


@pytest.mark.parametrize("behind_ssh", some([False, True], 1))
async def test_a_guest_has_its_code_beside_its_inputs(sites: TwoSites, tmp_path: Path, behind_ssh: bool) -> None:
    (tmp_path / "code/bin").mkdir(parents=True)
    (tmp_path / "code/bin/go").touch(0o700)
    (tmp_path / "code/bin/go").write_text("cp in out")
    (sites.run / "in").write_text("words")
    west = await sites.west(jobs_at=f"ssh://127.0.0.1:{sites.way.port}{tmp_path}/third" if behind_ssh else "")
    packed = pack(tmp_path / "code")
    west.site.packs.mkdir(parents=True)
    (west.site.packs / packed.digest).write_bytes(packed.content)
    await west.performer.perform(sites.guest(west, "bin/go", inputs=["in"], outputs=["out"], code=packed.digest))
    assert (sites.run / "out").read_text() == "words"
    if behind_ssh:
        assert "name its `inputs`" in str(await west.failure(west.assignment(attempt=2, code=packed.digest)))
