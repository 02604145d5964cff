"""What a runner syncs, and in which order, decides what a power failure can do to its job."""

from __future__ import annotations

import math

import pytest

from tests.contract.suites.targets import REF, shell, start_job, wait_for_end
from warrener.targets import attempt_dir, runner_pool

TRACING_SERVER = """
import _socket, os, sys
sys.path.append({source!r})
from warrener.runner import files, fork_server, job
def fsync(descriptor):
    path = os.path.relpath(os.readlink(f"/proc/self/fd/{{descriptor}}"), {root!r})
    state = "unclaimed" if os.path.exists("unstarted") else "reported" if os.path.exists("exit.json") else "claimed"
    with open({root!r} + "/trace", "a") as trace:
        print(state, path, file=trace)
    if os.path.exists({root!r} + "/failing-" + os.path.basename(path)):
        raise OSError(5, "Input/output error")
os.fsync = fsync
files.sync_filesystem = lambda _: print("file system", file=open({root!r} + "/trace", "a"), flush=True)
job.MIN_SYNCED_DURATION_S = {long_s}
fork_server.serve(_socket.socket(fileno=0), None, lambda: True)
"""
ATTEMPT = f"attempts/{REF.file_name}"
OUT = f"{ATTEMPT}/out"


@pytest.fixture
def trace(target, job, tmp_path, monkeypatch):
    """Provide a function that runs a script, and returns its status and the runner's syncs with the job's state."""

    async def run(script="", lease_s=600.0, long_s=600.0, **fields):
        source = TRACING_SERVER.format(
            source=str(runner_pool.RUNNER_SCRIPT.parents[2]), root=str(tmp_path), long_s=long_s
        )
        (tmp_path / "server.py").write_text(source)
        monkeypatch.setattr(runner_pool, "RUNNER_SCRIPT", tmp_path / "server.py")
        started = await start_job(target, job(*shell(f"echo command >> trace; {script}"), **fields), lease_s=lease_s)
        return await wait_for_end(target, started), (tmp_path / "trace").read_text().splitlines()

    return run


async def test_short_job_with_lease_needs_no_sync(trace):
    assert (await trace())[1] == ["command"]


async def test_long_job_with_lease_is_synced_at_its_end(trace):
    paths = [f"{ATTEMPT}/spec", f"{ATTEMPT}/exit.json", ATTEMPT, "attempts"]
    assert (await trace(long_s=0))[1] == ["command", *(f"reported {path}" for path in paths)]


async def test_claim_of_job_without_lease_is_synced_before_command(trace):
    _, events = await trace(lease_s=math.inf)
    assert events[:2] == [f"claimed {ATTEMPT}", "command"]
    assert events[-1] == f"reported {ATTEMPT}"


async def test_command_does_not_run_if_claim_cannot_be_synced(trace, tmp_path):
    (tmp_path / f"failing-{REF.file_name}").touch()
    assert "command" not in (await trace(lease_s=math.inf))[1]


async def test_report_of_short_job_counts_only_until_the_next_boot(trace, target, monkeypatch):
    assert (await trace("echo 1 > $WARRENER_OUTPUT"))[1] == ["command"]
    assert attempt_dir.read_exit_status(target.get_attempt_dir(REF)).exit_code == 0
    monkeypatch.setattr(attempt_dir, "BOOT_ID", "later")
    assert attempt_dir.read_exit_status(target.get_attempt_dir(REF)) is None


@pytest.mark.parametrize(("lease_s", "long_s"), [(600, 0), (math.inf, 600)])
async def test_output_is_synced_before_exit_report_exists(trace, lease_s, long_s):
    _, events = await trace("echo 1 > $WARRENER_OUTPUT", lease_s, long_s)
    assert {f"claimed {OUT}/output.json", f"claimed {OUT}", f"claimed {ATTEMPT}"} <= set(events)


@pytest.mark.parametrize(("lease_s", "long_s"), [(600, 0), (math.inf, 600)])
async def test_files_and_their_directories_are_synced_before_exit_report_exists(trace, lease_s, long_s):
    script = "mkdir -p a/b c d; touch a/b/1 a/other c/2.txt c/other d/3"
    _, events = await trace(script, lease_s, long_s, outputs=["a/b", "c/*.txt", "missing"], result_dirs=["d"])
    before_report = {event.removeprefix("claimed ") for event in events if event.startswith("claimed ")}
    assert {path for path in before_report if not path.startswith(ATTEMPT)} == {
        ".",
        "a",
        "a/b",
        "a/b/1",
        "c",
        "c/2.txt",
        "d",
        "d/3",
    }


async def test_many_files_are_synced_at_once_before_the_exit_report(trace):
    _, events = await trace("mkdir a; cd a; touch $(seq 101)", long_s=0, outputs=["a"])
    assert events[:3] == ["command", "file system", f"reported {ATTEMPT}/spec"]


@pytest.mark.parametrize(("script", "long_s"), [("touch a", 600), ("touch a; false", 0)])
async def test_files_of_a_short_or_failed_job_are_not_synced(trace, script, long_s):
    assert "claimed a" not in (await trace(script, long_s=long_s, outputs=["a"]))[1]


async def test_job_fails_if_its_file_cannot_be_synced(trace):
    ended, _ = await trace("touch a failing-a", long_s=0, outputs=["a"])
    assert ended.error == "the job's outputs cannot be written to disk: Input/output error"


async def test_job_fails_if_output_cannot_be_synced(trace):
    ended, _ = await trace("echo 1 > $WARRENER_OUTPUT; touch failing-output.json", long_s=0)
    assert "output cannot be written to disk" in ended.error
