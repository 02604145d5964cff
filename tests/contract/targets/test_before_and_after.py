"""Target contract: jobs that have a `before` or `after` command in addition to the main command."""

from __future__ import annotations

import pytest

from tests.support.attempts import read_output, shell, start, wait_for_end, wait_for_output
from warrener.targets.base import AfterCommand, BeforeCommand, LeaseEnforcingTarget

ECHO_MAIN_RESULT = "echo after $WARRENER_MAIN_STATE $WARRENER_MAIN_EXIT"


def exits(ended):
    return [(one.part, one.exit_code) for one in ended.parts]


async def test_commands_run_in_order_in_one_directory_and_after_gets_main_result(target, job):
    before, after = BeforeCommand(shell("echo before; echo here > x")), AfterCommand(shell(ECHO_MAIN_RESULT))
    started = await start(target, job(*shell("cat x; exit 3"), before=before, after=after))
    ended = await wait_for_end(target, started)
    assert exits(ended) == [("before", 0), ("main", 3), ("after", 0)]
    assert (ended.exit_code, ended.stop_reason) == (3, None)
    assert (await read_output(target, started))["both"] == "before\nhere\nafter failed 3\n"


@pytest.mark.parametrize(("code", "always", "text"), [(4, False, ""), (4, True, "after skipped\n"), (5, True, "")])
async def test_main_command_does_not_run_if_before_command_fails(target, job, code, always, text):
    before, after = (
        BeforeCommand(shell(f"exit {code}"), skip_exit=5),
        AfterCommand(shell(ECHO_MAIN_RESULT), always=always),
    )
    started = await start(target, job(*shell("echo main"), before=before, after=after))
    ended = await wait_for_end(target, started)
    assert (ended.exit_code, exits(ended)) == (code, [("before", code), ("after", 0)][: 2 if text else 1])
    assert (await read_output(target, started))["both"] == text


async def test_after_command_runs_when_main_command_times_out(target, job):
    fields = {"before": BeforeCommand(("true",)), "after": AfterCommand(shell(ECHO_MAIN_RESULT)), "timeout_s": 0.5}
    started = await start(target, job("sleep", "300", **fields))
    ended = await wait_for_end(target, started)
    assert ended.stop_reason == "timeout"
    assert [(one.part, one.error) for one in ended.parts] == [("before", None), ("main", "timeout"), ("after", None)]
    assert (await read_output(target, started))["both"] == "after timeout 143\n"


async def test_after_command_has_its_own_timeout(target, job):
    started = await start(target, job("true", after=AfterCommand(("sleep", "300"), timeout_s=0.2)))
    ended = await wait_for_end(target, started)
    assert (ended.exit_code, ended.stop_reason, ended.parts[-1].error) == (0, None, "timeout")


async def test_child_processes_are_killed_when_their_command_exits(target, job):
    daemon = "flock lock sleep 300 & while flock --nonblock lock true; do sleep 0.02; done"
    started = await start(target, job("flock", "--nonblock", "lock", "true", before=BeforeCommand(shell(daemon))))
    assert exits(await wait_for_end(target, started)) == [("before", 0), ("main", 0)]


@pytest.mark.parametrize("part", ["before", "main", "after"])
async def test_kill_stops_job_during_any_command(target, job, part):
    scripts = {name: shell("echo begun; sleep 300" if name == part else "true") for name in ("before", "main", "after")}
    parts = {"before": BeforeCommand(scripts["before"]), "after": AfterCommand(scripts["after"], always=True)}
    started = await start(target, job(*scripts["main"], **parts))
    await wait_for_output(target, started, "begun")
    await target.kill(started, "cancelled")
    ended = await wait_for_end(target, started)
    assert (ended.stop_reason, ended.parts[-1].part) == ("cancelled", part)


async def test_lease_expiry_stops_after_command(target, job):
    if not isinstance(target, LeaseEnforcingTarget):
        pytest.skip("this target holds no leases")
    started = await start(target, job("true", after=AfterCommand(("sleep", "300"))), lease_s=1.0)
    assert (await wait_for_end(target, started)).stop_reason == "lease"


async def test_restarted_worker_gets_results_of_all_commands(testbed, job):
    first = testbed.make_target()
    started = await start(
        first, job("true", before=BeforeCommand(("true",)), after=AfterCommand(shell("sleep 0.3; exit 7")))
    )
    again = testbed.make_target()
    (found,) = await again.list_jobs()
    assert found.ref == started.ref
    assert exits(await wait_for_end(again, found)) == [("before", 0), ("main", 0), ("after", 7)]


async def test_error_names_command_that_cannot_be_started(target, job):
    started = await start(target, job("true", before=BeforeCommand(("no-such-command",))))
    ended = await wait_for_end(target, started)
    assert "no-such-command cannot be started" in (ended.error or "")
    assert [(one.part, one.error) for one in ended.parts] == [("before", ended.error)]
