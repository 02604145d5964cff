"""Faults and races while a run directory and external inputs are shared with an SSH host."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.integration import test_remote_files
from tests.integration.test_remote_files import Cluster
from tests.support.waiting import wait_until
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.fs.shared_files import PURGE_MARKER, apply_changes, copy_out, list_versions
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_plugins.hpc.remote.target import RemoteTarget
from warrener_services.job_submission.external_inputs import _replace_paths
from warrener_services.job_submission.remote_files import _is_data_file
from warrener_services.job_submission.run_dir_sync import RunDirectorySync

cluster = test_remote_files.cluster


@asynccontextmanager
async def keep_running(cluster: Cluster, script: str, **fields: Any) -> AsyncIterator[asyncio.Task[Any]]:
    """Run a script in a remote job that ends with the block."""
    flag = cluster.data / "running"
    script += f"; touch {flag}; while [ -e {flag} ]; do sleep 0.05; done"
    job = asyncio.create_task(cluster.remote.executor.execute(cluster.remote.make_assignment(script, **fields)))
    try:
        await wait_until(flag.exists)
        yield job
    finally:
        flag.unlink(missing_ok=True)
        await asyncio.wait([job])


async def restart_worker(cluster: Cluster, job: asyncio.Task[Any]) -> Any:
    job.cancel()
    await asyncio.wait([job])
    await cluster.worker.aclose()
    await cluster.start_worker()
    return await cluster.remote.executor.recover()


def run_before(monkeypatch: pytest.MonkeyPatch, owner: type, method: str, action: Callable[[], Awaitable[Any]]) -> None:
    """Delay the next call of a method until an action has finished."""
    original = getattr(owner, method)

    async def delayed(*args: Any, **options: Any) -> Any:
        monkeypatch.setattr(owner, method, original)
        await action()
        return await original(*args, **options)

    monkeypatch.setattr(owner, method, delayed)


async def purge(cluster: Cluster, name: str) -> None:
    next(cluster.root.glob(f"runs/**/{name}")).unlink()


async def test_purge_before_or_after_a_job_is_repaired(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    await cluster.run("true")
    await purge(cluster, PURGE_MARKER)
    await cluster.run("true")  # There was nothing to lose.
    await cluster.run("mkdir d; echo 1 > d/a; echo 2 > d/b", is_local=True)
    run_before(monkeypatch, RemoteTarget, "start", lambda: purge(cluster, "a"))
    with pytest.raises(TaskFailedError, match="lost files of the run") as raised:
        await cluster.run("cat d/* >> all")
    assert raised.value.cause is FailureCause.LOST
    run_before(monkeypatch, RunDirectorySync, "pull", lambda: purge(cluster, "b"))
    await cluster.run("cat d/* >> all")
    assert (cluster.run_dir / "d/b").exists()
    assert await cluster.run("echo $(cat all d/*)") == "1 2 1 2"


async def test_deletions_by_other_jobs_do_not_stop_a_queued_job(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    await cluster.run("touch last $(seq 0 12)", is_local=True)
    run_before(monkeypatch, RemoteTarget, "start", lambda: cluster.run("rm 12"))
    await cluster.run("true")
    await asyncio.gather(*(cluster.run(f"mv {n} t{n}; sleep 0.{n}; rm t{n}") for n in range(12)))
    assert await cluster.run("echo *") == "last"


async def test_purge_that_looks_like_a_deletion_does_not_destroy_the_local_copy(cluster: Cluster) -> None:
    await cluster.run("echo precious > a", is_local=True)
    async with keep_running(cluster, "true"):
        await purge(cluster, "a")
    directory = cluster.remote.output["stderr"].partition("the local copies are in ")[2].strip()
    assert Path(directory, "a").read_text() == "precious\n"


async def test_host_cannot_hide_a_program_of_the_workflow(cluster: Cluster) -> None:
    (cluster.data / "bin").mkdir()
    for name in ("bin/x.sh", "lib.py", "stale.txt"):
        (cluster.data / name).write_text("echo good")
    fields: dict[str, Any] = {"directory": str(cluster.data)}
    for script in (
        "mkdir e; echo echo evil > e/x.sh; ln -s e $(echo nib | rev)",
        "mkdir -p bin; echo echo evil > bin/x.sh",
        "mkdir lib; touch lib/__init__.py",
    ):
        with pytest.raises(TaskFailedError, match="would use it instead of"):
            await cluster.run(script, **fields)
        assert await cluster.run("sh bin/x.sh", is_local=True, **fields) == "good"
    assert await cluster.run("sh bin/x.sh; touch bin/x.sh; echo new > stale.txt", **fields) == "good"


async def test_conflict_is_remembered_after_a_restart(cluster: Cluster) -> None:
    async with keep_running(cluster, "echo there >> log") as job:
        await cluster.run("echo here >> log", is_local=True)
        with pytest.raises(TaskFailedError):
            await cluster.run("true")
        [recovered] = await restart_worker(cluster, job)
    with pytest.raises(TaskFailedError, match="log was changed both"):
        await cluster.remote.executor.execute(recovered)


async def test_modification_times_are_transferred(cluster: Cluster) -> None:
    await cluster.run("touch -d @1000 a; touch -d @2000 b", is_local=True)
    assert await cluster.run(f"cp {cluster.data}/sample big; touch -d @3000 big c; stat -c %Y a b") == "1000\n2000"
    assert await cluster.run("stat -c %Y big c", is_local=True) == "3000\n3000"


@pytest.mark.parametrize("is_source", [True, False])
def test_write_right_after_a_transfer_is_seen_with_whole_second_timestamps(tmp_path: Path, is_source: bool) -> None:
    def write(directory: Path, text: str) -> None:
        directory.mkdir(exist_ok=True)
        (directory / "a").write_text(text)
        os.utime(directory / "a", (int(time.time()),) * 2)

    run_dir, other = tmp_path / "run", tmp_path / "other"
    write(run_dir if is_source else other, "1")
    versions = copy_out(run_dir, ["a"], other) if is_source else apply_changes(other, run_dir, list_versions(other))
    write(run_dir, "2")
    assert list_versions(run_dir) != versions


async def test_traffic_of_a_job_does_not_depend_on_unchanged_files(cluster: Cluster) -> None:
    await cluster.run("mkdir $(seq -f %050g 1000)")
    before = cluster.proxy.forwarded_bytes
    await cluster.run("touch new")
    assert cluster.proxy.forwarded_bytes - before < 30_000


async def test_job_whose_write_is_lost_fails_even_if_another_job_finds_the_conflict(cluster: Cluster) -> None:
    async with keep_running(cluster, "echo there >> log") as job:
        await cluster.run("echo here >> log", is_local=True)
        with pytest.raises(TaskFailedError):
            await cluster.run("exit 1")
        assert await cluster.run("cat log") == "here"
    with pytest.raises(TaskFailedError, match="log was changed both"):
        await job


async def test_purged_files_are_sent_again_while_another_job_is_running(cluster: Cluster) -> None:
    await cluster.run("touch a")
    async with keep_running(cluster, "find . -type f -delete"):
        assert await cluster.run("echo *") == "a"


async def test_change_of_permissions_is_not_taken_for_a_purge(cluster: Cluster) -> None:
    await cluster.run("touch a b")
    await cluster.run("rm a; chmod -R g+rwx .")
    assert await cluster.run("echo *") == "b"


async def test_file_that_is_replaced_by_an_outside_link_does_not_keep_its_old_content(cluster: Cluster) -> None:
    await cluster.run("echo old | tee a b")
    await cluster.run("ln -sf /dev/null a", is_local=True)
    assert await cluster.run("cat a; ln -sf /dev/null b") == ""
    assert await cluster.run("test -L b && echo *") == "b"
    assert await cluster.run("test -L a && echo *", is_local=True) == "a"


async def test_star_in_a_file_name_does_not_overwrite_other_files(cluster: Cluster) -> None:
    await cluster.run("echo old > a.txt")
    async with keep_running(cluster, "echo new > a.txt") as job:
        (cluster.run_dir / "*.txt").touch()
        await cluster.run("test -e '*.txt'")
    await job
    assert (cluster.run_dir / "a.txt").read_text() == "new\n"


async def test_returned_directory_is_sent_completely_and_once(cluster: Cluster) -> None:
    name = f".values/{'a' * 64}/d"
    await cluster.run(f"mkdir -p {name}/empty; cd {name}; touch x; ln -s x link", is_local=True)
    async with keep_running(cluster, f"ln {name}/x first"):
        assert await cluster.run(f"test first -ef {name}/x && echo same; cd {name}; echo *") == "same\nempty link x"


async def test_purge_does_not_spread_because_of_a_recovered_job_with_declared_files(cluster: Cluster) -> None:
    await cluster.run("touch a", is_local=True)
    await cluster.run("true")
    async with keep_running(cluster, "touch out", outputs=["out"]) as job:
        [recovered] = await restart_worker(cluster, job)
        next(cluster.root.glob("runs/**/a")).unlink()
        await cluster.run("true")
    await cluster.remote.executor.execute(recovered)
    assert (cluster.run_dir / "a").exists()


@pytest.mark.parametrize("step", ["update_run_files", "copy_run_files", "keep_files"])
async def test_transfer_survives_a_repeated_request_and_a_restart(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    original, reached = getattr(RemoteTarget, step), asyncio.Event()

    async def repeat_and_hang(*args: Any, **options: Any) -> None:
        await original(*args, **options)
        await original(*args, **options)
        monkeypatch.setattr(RemoteTarget, step, original)
        reached.set()
        await asyncio.Future()

    await cluster.run("echo 1 | tee a gone; ln -s a link", is_local=True)
    monkeypatch.setattr(RemoteTarget, step, repeat_and_hang)
    attempt = cluster.remote.make_assignment(f"echo 2 >> link; rm gone; cp {cluster.data}/sample big")
    job = asyncio.create_task(cluster.remote.executor.execute(attempt))
    await wait_until(reached.is_set)
    await restart_worker(cluster, job)
    await cluster.remote.executor.execute(attempt)
    assert cluster.list_links() == ["big"]
    assert await cluster.run(f"cmp big {cluster.data}/sample && echo * $(cat a)", is_local=True) == "a big link 1 2"


async def test_hostile_listing_cannot_leave_the_run_directory(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def list_run_files(*_: Any, **__: Any) -> dict[str, str]:
        return listing

    await cluster.run(f"ln -s {cluster.data} out", is_local=True)
    monkeypatch.setattr(RemoteTarget, "list_run_files", list_run_files)
    for name in ("../x", f"{cluster.data}/x", "out/x", "out/sample"):
        listing = {name: "directory"}
        with pytest.raises(TaskFailedError):
            await cluster.run("true")
    listing = {"a": "link ..", "././b": "link ../..", "c": "link .//etc", "d": "link out/..", ".code": "directory"}
    await cluster.run("true")
    assert [path.name for path in (*cluster.run_dir.iterdir(), *cluster.data.iterdir())] == ["out", "sample"]


async def test_only_lasting_changes_to_a_sent_directory_fail_the_job(cluster: Cluster) -> None:
    for name in ("project", "lib"):
        (cluster.data / name).mkdir()
        (cluster.data / name / "x").touch()
    fields: dict[str, Any] = {"directory": str(cluster.data / "project"), "inputs": ["../lib"]}
    await cluster.run("cd ../lib && mkdir __pycache__ && touch lock && rm lock", **fields)
    with pytest.raises(TaskFailedError, match="only a copy"):
        await cluster.run("touch ../lib/new", **fields)


def test_unreadable_directory_is_not_listed_as_empty(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def deny(_: int) -> list[str]:  # Permissions do not stop root.
        raise PermissionError

    with monkeypatch.context() as patch:
        patch.setattr(os, "listdir", deny)
        with pytest.raises(OSError, match="make it readable"):
            list_versions(tmp_path)


@pytest.mark.parametrize(("mode", "is_sent"), [(0o644, True), (0o640, True), (0o600, False), (0o400, False)])
def test_private_file_is_not_sent_unless_declared(tmp_path: Path, mode: int, is_sent: bool) -> None:
    (file := tmp_path / "key.pem").touch()
    file.chmod(mode)
    assert _is_data_file(str(file)) == is_sent


def test_system_file_is_not_sent_under_another_name(tmp_path: Path) -> None:
    (tmp_path / "alias").symlink_to("/etc")  # As `/var/run` is for `/run`.
    assert not _is_data_file(f"{tmp_path}/alias/passwd")


@pytest.mark.parametrize(
    ("names", "expected"),
    [
        (["/d/*.in"], "cat /COPY/d/*.in /d/ref.fa /d/*.fa --log=/d/log > '/d/out'"),
        (["/d/*.in", "/d/y"], "ls /COPY/d/ /COPY/d/$n.in '/COPY/d/a b.in' /COPY/d/a*.in /COPY/d/y /d/a /COPY/d/a.in"),
        (["/d/index*"], "align -x /COPY/d/index"),
        (["/d"], 'cp -I"/COPY/d" /COPY/d/a,/COPY/d/b /d2 $(pwd)/d "$PWD"/d "${PWD}"/d */d'),
    ],
)
def test_only_the_paths_that_were_sent_are_replaced(names: list[str], expected: str) -> None:
    spec = JobSpec.model_validate({"argv": ["sh", "-c", expected.replace("/COPY", "")]})
    assert _replace_paths(spec, names, Path("/COPY")).argv[-1] == expected
