"""Cross-site jobs: the job runs at the site "west", and its run directory is at "east", behind a real SSH server."""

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

from tests.support.job_executor_harness import JobExecutorHarness
from tests.support.sampling import sample
from tests.support.servers.proxy import FaultyProxy
from tests.support.servers.sshd import SshServer
from tests.support.ssh import get_shared_sshd
from tests.support.waiting import wait_until
from warrener.config.settings import Settings
from warrener.core.doctor_findings import DoctorCheckStatus
from warrener.core.errors import FailureCause, TaskFailedError, UnavailableError
from warrener.fs.code_package import build_package
from warrener.messages.dispatches import RunSite
from warrener.sdk.serialization import Decoder
from warrener.sdk.storage import ValueStore
from warrener.transfers.local_access import LocalAccess
from warrener.worker.executor import AssignedAttempt
from warrener.worker.host.site_inventory import get_site_dir_id
from warrener.worker.targets import create_provider
from warrener_plugins.hpc.remote.site_client import CrossSiteJob, RemoteSiteClient
from warrener_services.cli.doctor.targets import check_target_host
from warrener_services.job_submission.factory import open_executor

MIB = 1024 * 1024


class TwoSites:
    """The sites "east" and "west", connected through a faulty proxy.

    Attributes:
        steps: The names of the remote steps that were executed at "east".
        then: A hook that receives each step's name and response, and returns the response to use.
    """

    def __init__(self, directory: Path, proxy: FaultyProxy, stack: AsyncExitStack) -> None:
        self.proxy, self._stack, self._directory = proxy, stack, directory / "west"
        self.east = JobExecutorHarness(directory)
        self.run, self.id = self.east.run_dir, get_site_dir_id(self.east.site.root)
        self.run.mkdir(parents=True)
        known = shutil.copytree(get_shared_sshd().client, self._directory / "ssh") / "known_hosts"
        known.write_text(known.read_text().replace(str(get_shared_sshd().port), str(proxy.port), 1))
        self.steps: list[str] = []
        self.then: Callable[[str, Any], Any] = lambda _, answer: answer

    def settings(self, **more: Any) -> Settings:
        text = {
            "other_sites": f"east=ssh://127.0.0.1:{self.proxy.port}{self.east.site.root}",
            "ssh": self._directory / "ssh",
            **more,
        }
        return Settings(state=self._directory, other_sites_python=sys.executable, target_python=sys.executable, **text)

    async def west(self, **more: Any) -> JobExecutorHarness:
        provider = await self._stack.enter_async_context(create_provider(self.settings(**more)))
        target = await provider.create_target()
        worker = JobExecutorHarness(self._directory, target=target)
        worker.executor = await self._stack.enter_async_context(open_executor(provider, target))
        return worker

    def list_leftovers(self, west: JobExecutorHarness) -> list[Path]:
        return [
            *west.site.work_dir.iterdir(),
            *self.east.site.work_dir.iterdir(),
            *west.site.cross_site_dir.glob("*/*"),
        ]

    def make_cross_site_job(
        self, worker: JobExecutorHarness, script: str, *, timeout_s: float | None = None, **more: Any
    ) -> AssignedAttempt:
        assignment = worker.make_assignment(script, **more)
        there = RunSite(name="east", site_dir_id=self.id[-4:], unreachable_timeout_s=timeout_s)
        assignment.dispatch = assignment.dispatch.model_copy(update={"run_site": there})
        return assignment


@pytest.fixture
async def sites(sshd: SshServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[TwoSites]:
    async with FaultyProxy(sshd.port) as proxy, AsyncExitStack() as stack:
        sites, step = TwoSites(tmp_path, proxy, stack), RemoteSiteClient.run_step

        async def watched(site: RemoteSiteClient, name: str, cross_site_job: CrossSiteJob, *given: Any) -> Any:
            answer = await step(site, name, cross_site_job, *given)
            sites.steps.append(name)
            return sites.then(name, answer)

        monkeypatch.setattr(RemoteSiteClient, "run_step", watched)
        yield sites


@pytest.mark.parametrize("behind_ssh", [False, True])
async def test_only_missing_files_are_transferred_and_work_directories_are_removed(
    sites: TwoSites, tmp_path: Path, behind_ssh: bool
) -> None:
    (sites.run / "data").mkdir()
    (sites.run / "data/words").write_text("b\na\n")
    west = await sites.west(target=f"ssh://127.0.0.1:{sites.proxy.port}{tmp_path}/third" if behind_ssh else "")
    for attempt, script in enumerate(["sort data/words > data/sorted", "touch data/empty"], 1):
        cross_site_job = sites.make_cross_site_job(west, script, inputs=["data"], outputs=["data"], attempt=attempt)
        cross_site_job.dispatch = cross_site_job.dispatch.model_copy(update={"iteration": attempt})
        await west.executor.execute(cross_site_job)
        await west.executor.clean_up(cross_site_job.ref)
    left = {file.name: file.read_text() for file in sites.run.glob("data/*")}
    assert left == {"words": "b\na\n", "sorted": "a\nb\n", "empty": ""}
    assert (sites.steps.count("read"), sites.steps.count("write")) == (1, 2)
    await wait_until(lambda: not sites.list_leftovers(west))


async def test_next_attempt_at_other_site_sees_original_inputs(sites: TwoSites) -> None:
    (sites.run / "count").write_text("")
    west = await sites.west()
    for attempt in (1, 2):
        cross_site_job = sites.make_cross_site_job(
            west, "echo x >>count", inputs=["count"], outputs=["count"], attempt=attempt
        )
        await west.executor.execute(cross_site_job)
        await west.executor.clean_up(cross_site_job.ref)
    assert (sites.run / "count").read_text() == "x\n"


async def test_transfers_resume_after_disconnects_in_both_directions(sites: TwoSites) -> None:
    data, west = os.urandom(5 * MIB), await sites.west()
    (sites.run / "in").write_bytes(data)

    def cut(name: str, answer: Any) -> Any:
        if name in ("read", "write") and sites.steps.count(name) == 3:
            sites.proxy.reset()
        return answer

    sites.then = cut
    await west.executor.execute(sites.make_cross_site_job(west, "cp in out", inputs=["in"], outputs=["out"]))
    assert (sites.run / "out").read_bytes() == data
    assert [sites.steps.count(name) for name in ("read", "write")] == [5, 5]


async def test_output_damaged_in_transit_is_sent_again(sites: TwoSites) -> None:
    def damage(name: str, answer: Any) -> Any:
        if name == "write" and sites.steps.count(name) == 1:
            next(sites.east.site.work_dir.glob("*/.*.part")).write_text("damaged")
        return answer

    sites.then, west = damage, await sites.west()
    await west.executor.execute(sites.make_cross_site_job(west, f"head -c {2 * MIB} /dev/zero > out", outputs=["out"]))
    assert (sites.run / "out").read_bytes() == bytes(2 * MIB)


@pytest.mark.parametrize("superseded", [False, True])
async def test_restarted_worker_delivers_outputs_unless_later_attempt_started(
    sites: TwoSites, superseded: bool
) -> None:
    west = await sites.west()
    cross_site_job = sites.make_cross_site_job(
        west, "echo old > out; while [ ! -e go ]; do sleep 0.02; done", outputs=["out"]
    )
    execution = asyncio.create_task(west.executor.execute(cross_site_job))
    (out,) = await wait_until(lambda: list(west.site.work_dir.glob("*/files/out")))
    execution.cancel()
    await asyncio.wait({execution})
    out.with_name("go").touch()
    west = await sites.west()
    (found,) = await west.executor.recover()
    if superseded:
        later = sites.east.make_assignment("echo new > out", outputs=["out"], attempt=2)
        await sites.east.executor.execute(later)
        await sites.east.executor.clean_up(later.ref)
        assert (await west.expect_failure(found)).cause is FailureCause.LOST
    for _ in range(0 if superseded else 2):  # The worker may restart again before it has written its report.
        await west.executor.execute(found)
    assert (sites.run / "out").read_text() == ("new\n" if superseded else "old\n")


async def test_job_waits_for_run_site_until_timeout(sites: TwoSites) -> None:
    west, root = await sites.west(), sites.east.site.root
    unavailable = root.rename(root.with_name("away"))
    failed = await west.expect_failure(sites.make_cross_site_job(west, "touch out", outputs=["out"], timeout_s=0.1))
    assert (failed.cause, root.exists()) == (FailureCause.LOST, False)
    cross_site_job = sites.make_cross_site_job(west, "touch out", outputs=["out"], attempt=2)
    execution = asyncio.create_task(west.executor.execute(cross_site_job))
    await wait_until(
        lambda: cross_site_job.progress and cross_site_job.progress.message.startswith("waiting for site east")
    )
    unavailable.rename(root)
    await execution
    assert (sites.run / "out").exists()


async def test_missing_or_wrong_site_address_is_rejected_before_job_starts(sites: TwoSites) -> None:
    sites.id = "0000x"
    for more, description in (
        ({"other_sites": ""}, "WARRENER_OTHER_SITES=east=ssh://"),
        ({}, "points to a different directory"),
    ):
        west = await sites.west(**more)
        failed = await west.expect_failure(sites.make_cross_site_job(west, "true", outputs=["out"]))
        assert (failed.cause, description in str(failed), west.site.attempts_dir.exists()) == (
            FailureCause.REJECTED,
            True,
            False,
        )


async def test_doctor_checks_connections_to_other_sites(sites: TwoSites) -> None:
    assert (await check_target_host(sites.settings()))[-1].status is not DoctorCheckStatus.FAULT
    (sites.east.site.root / "site-id").unlink()
    assert (await check_target_host(sites.settings()))[-1].status is DoctorCheckStatus.FAULT


@pytest.mark.parametrize("offered", [
    [["in", "file", 0o600, 1, "../../ssh/known_hosts", ""]],
    [["in", "link", 0, 0, "", "/etc/passwd"]],
    [["in/../../x", "directory", 0o700, 0, "", ""]],
    [["in", "file", 0o600, 1, "0" * 64, ""]],
    [["in", "file", 0o600, 2**62, "0" * 64, ""]],
    [],
    7,
])  # fmt: skip
async def test_invalid_input_listing_from_site_starts_no_job(sites: TwoSites, offered: object) -> None:
    (sites.run / "in").write_text("x")
    sites.then, west = lambda name, answer: offered if name == "prepare" else answer, await sites.west()
    assert (
        await west.expect_failure(sites.make_cross_site_job(west, "true", inputs=["in"]))
    ).cause is FailureCause.ERROR
    assert not west.site.attempts_dir.exists()
    assert (west.directory / "ssh/known_hosts").exists()


@pytest.mark.parametrize("cancelled", [False, True])
async def test_unconfirmed_output_move_is_awaited_or_rolled_back(sites: TwoSites, cancelled: bool) -> None:
    (sites.run / "f").write_text("a")
    west, id_file = await sites.west(), sites.east.site.root / "site-id"

    def unmount(name: str, answer: Any) -> Any:
        if name == "commit" and sites.steps.count(name) == 1:
            id_file.unlink()
            raise UnavailableError("cut")
        return answer

    sites.then, cross_site_job = (
        unmount,
        sites.make_cross_site_job(west, "printf b >> f", inputs=["f"], outputs=["f"], timeout_s=0),
    )
    execution = asyncio.create_task(west.executor.execute(cross_site_job))
    await wait_until(
        lambda: execution.done() or (cross_site_job.progress and "OTHER_SITES" in cross_site_job.progress.message)
    )
    assert not execution.done()
    if cancelled:
        cross_site_job.stop_reason = "cancelled"
        execution.cancel()
        await asyncio.wait({execution})
    id_file.write_text(sites.id)
    await asyncio.wait({execution})
    await west.executor.clean_up(cross_site_job.ref)
    await wait_until(lambda: not sites.list_leftovers(west))
    assert (sites.run / "f").read_text() == ("a" if cancelled else "ab")


async def test_restarted_worker_cleans_up_job_that_never_started(sites: TwoSites) -> None:
    (sites.run / "in").write_text("x")
    west = await sites.west()
    execution = asyncio.create_task(west.executor.execute(sites.make_cross_site_job(west, "true", inputs=["in"])))
    sites.then = lambda name, answer: (name == "read" and execution.cancel(), answer)[1]
    await asyncio.wait({execution})
    assert len(sites.list_leftovers(west)) == 3
    await (await sites.west()).executor.recover()
    await wait_until(lambda: not sites.list_leftovers(west))


async def test_unresponsive_site_makes_attempt_lost(sites: TwoSites, monkeypatch: pytest.MonkeyPatch) -> None:
    def silence(_: str, answer: Any) -> Any:
        monkeypatch.setattr("warrener_plugins.hpc.remote.site_client.PROBE_INTERVAL_S", 0.1)
        sites.proxy.cut()
        return answer

    sites.then, west = silence, await sites.west()
    failed = await west.expect_failure(sites.make_cross_site_job(west, "touch out", outputs=["out"], timeout_s=0))
    sites.proxy.heal()
    assert (failed.cause, "did not respond" in str(failed)) == (FailureCause.LOST, True)


async def test_huge_sparse_output_is_not_read(sites: TwoSites) -> None:
    west, size = await sites.west(), shutil.disk_usage(sites.run).total + 1
    assert "sparse files" in str(
        await west.expect_failure(sites.make_cross_site_job(west, f"truncate -s {size} out", outputs=["out"]))
    )


async def test_job_fails_if_its_environment_is_not_on_host(sites: TwoSites) -> None:
    built = {"path": "/east/envs/0", "python": "/east/envs/0/bin/python", "digest": "0", "site_packages": "/x"}
    assert "is not on this host" in str(await sites.east.expect_failure(sites.east.make_assignment(environment=built)))


async def test_site_without_its_disk_is_unavailable_although_host_responds(sites: TwoSites) -> None:
    (sites.east.site.root / "site-id").unlink()
    west = await sites.west()
    failing = west.expect_failure(sites.make_cross_site_job(west, "touch out", outputs=["out"], timeout_s=0.5))
    assert (await asyncio.wait_for(failing, 30)).cause is FailureCause.LOST


async def test_job_fails_if_site_reports_offset_beyond_output_size(sites: TwoSites) -> None:
    sites.then, west = lambda name, answer: {"out": 10**30} if name == "list_missing" else answer, await sites.west()
    assert (
        await west.expect_failure(sites.make_cross_site_job(west, "touch out", outputs=["out"]))
    ).cause is FailureCause.ERROR


@pytest.mark.parametrize("behind_ssh", sample([False, True], 1))
async def test_cross_site_job_receives_code_package_with_inputs(
    sites: TwoSites, tmp_path: Path, behind_ssh: bool
) -> None:
    (tmp_path / "code/bin").mkdir(parents=True)
    (tmp_path / "code/bin/go").touch(0o700)
    (tmp_path / "code/bin/go").write_text("cp in out")
    (sites.run / "in").write_text("words")
    west = await sites.west(target=f"ssh://127.0.0.1:{sites.proxy.port}{tmp_path}/third" if behind_ssh else "")
    package = build_package(tmp_path / "code")
    west.site.packages_dir.mkdir(parents=True)
    (west.site.packages_dir / package.digest).write_bytes(package.content)
    await west.executor.execute(
        sites.make_cross_site_job(west, "bin/go", inputs=["in"], outputs=["out"], code=package.digest)
    )
    assert (sites.run / "out").read_text() == "words"
    if behind_ssh:
        assert "declare the job's `inputs`" in str(
            await west.expect_failure(west.make_assignment(attempt=2, code=package.digest))
        )


@pytest.mark.parametrize("behind_ssh", [False, pytest.param(True, marks=pytest.mark.slow)])
async def test_stored_values_of_functions_are_transferred(sites: TwoSites, tmp_path: Path, behind_ssh: bool) -> None:
    (code := tmp_path / "code").mkdir()
    (code / "etl.py").write_text("def repeat(value):\n    return [b'x' * 50_000, value] * 300\n")
    west = await sites.west(target=f"ssh://127.0.0.1:{sites.proxy.port}{tmp_path}/third" if behind_ssh else "")
    package, output = build_package(code), None
    west.site.packages_dir.mkdir(parents=True, exist_ok=True)
    (west.site.packages_dir / package.digest).write_bytes(package.content)
    for attempt in (1, 2):
        job = sites.make_cross_site_job(west, "", attempt=attempt)
        first = {"$type": "part", "value": output, "key": 0} if output else None
        body = {"function": "etl:repeat", "kwargs": {"value": first and [first]}, "code": package.digest}
        job.dispatch = job.dispatch.model_copy(update={"body": body})
        previous, output = output, await west.executor.execute(job)
        await west.executor.clean_up(job.ref)
    decoder = Decoder(ValueStore(sites.run / ".values"))
    assert decoder.decode(previous) == [b"x" * 50_000, None] * 300
    assert decoder.decode(output) == [b"x" * 50_000, [b"x" * 50_000]] * 300


async def test_source_files_come_from_run_site_within_roots_of_worker(
    sites: TwoSites, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def deny(*_: object) -> Path:  # Only the helper process at the run's site sees the directory.
        raise TaskFailedError(FailureCause.REJECTED, "it does not exist on this host")

    (project := tmp_path / "project").mkdir()
    (project / "words").write_text("source\n")
    (project / "join.sh").write_text("cat words made > out")
    (project / "leak").symlink_to("/etc/passwd")
    (sites.run / "made").write_text("made\n")
    monkeypatch.setattr(LocalAccess, "resolve_workflow_directory", deny)
    west = await sites.west(stage_roots=[project])
    fields: dict[str, Any] = {"directory": str(project), "needs_directory": True, "outputs": ["out"]}
    await west.executor.execute(sites.make_cross_site_job(west, "sh join.sh", inputs=["made", "words"], **fields))
    assert (sites.run / "out").read_text() == "source\nmade\n"
    leaking = sites.make_cross_site_job(west, "true", inputs=["leak"], attempt=2, **fields)
    assert "WARRENER_STAGE_ROOTS" in str(await west.expect_failure(leaking))
