"""What every target promises of jobs with a command before and after the main one."""

from __future__ import annotations

import pytest

from tests.support.attempts import end_of, has_printed, printed, shell, start
from warrener.targets.base import After, Before, Leased

TELLS = "echo after $WARRENER_MAIN_STATE $WARRENER_MAIN_EXIT"


def exits(ended):
    return [(one.part, one.exit_code) for one in ended.parts]


async def test_they_run_in_turn_in_one_folder_and_the_last_hears_of_the_main_one(target, job):
    before, after = Before(shell("echo before; echo here > x")), After(shell(TELLS))
    started = await start(target, job(*shell("cat x; exit 3"), before=before, after=after))
    ended = await end_of(target, started)
    assert exits(ended) == [("before", 0), ("main", 3), ("after", 0)]
    assert (ended.exit_code, ended.stopped) == (3, None)
    assert (await printed(target, started))["both"] == "before\nhere\nafter failed 3\n"


@pytest.mark.parametrize(("code", "always", "said"), [(4, False, ""), (4, True, "after skipped\n"), (5, True, "")])
async def test_the_main_one_does_not_run_if_the_one_before_fails(target, job, code, always, said):
    before, after = Before(shell(f"exit {code}"), skip_exit=5), After(shell(TELLS), always=always)
    started = await start(target, job(*shell("echo main"), before=before, after=after))
    ended = await end_of(target, started)
    assert (ended.exit_code, exits(ended)) == (code, [("before", code), ("after", 0)][: 2 if said else 1])
    assert (await printed(target, started))["both"] == said


async def test_the_last_runs_when_the_time_of_the_others_is_over(target, job):
    fields = {"before": Before(("true",)), "after": After(shell(TELLS)), "timeout_s": 0.5}
    started = await start(target, job("sleep", "300", **fields))
    ended = await end_of(target, started)
    assert ended.stopped == "timeout"
    assert [(one.part, one.trouble) for one in ended.parts] == [("before", None), ("main", "timeout"), ("after", None)]
    assert (await printed(target, started))["both"] == "after timeout 143\n"


async def test_the_last_has_a_time_of_its_own(target, job):
    started = await start(target, job("true", after=After(("sleep", "300"), timeout_s=0.2)))
    ended = await end_of(target, started)
    assert (ended.exit_code, ended.stopped, ended.parts[-1].trouble) == (0, None, "timeout")


async def test_each_ends_with_all_that_it_has_started(target, job):
    daemon = "flock lock sleep 300 & while flock --nonblock lock true; do sleep 0.02; done"
    started = await start(target, job("flock", "--nonblock", "lock", "true", before=Before(shell(daemon))))
    assert exits(await end_of(target, started)) == [("before", 0), ("main", 0)]


@pytest.mark.parametrize("part", ["before", "main", "after"])
async def test_a_stop_ends_all_of_them(target, job, part):
    scripts = {name: shell("echo begun; sleep 300" if name == part else "true") for name in ("before", "main", "after")}
    parts = {"before": Before(scripts["before"]), "after": After(scripts["after"], always=True)}
    started = await start(target, job(*scripts["main"], **parts))
    await has_printed(target, started, "begun")
    await target.end(started, "cancelled")
    ended = await end_of(target, started)
    assert (ended.stopped, ended.parts[-1].part) == ("cancelled", part)


async def test_the_end_of_the_lease_ends_all_of_them(target, job):
    if not isinstance(target, Leased):
        pytest.skip("this target holds no leases")
    started = await start(target, job("true", after=After(("sleep", "300"))), lease_s=1.0)
    assert (await end_of(target, started)).stopped == "lease"


async def test_a_later_life_of_the_worker_hears_of_all_of_them(place, job):
    first = place.again()
    started = await start(first, job("true", before=Before(("true",)), after=After(shell("sleep 0.3; exit 7"))))
    again = place.again()
    (found,) = await again.found()
    assert found.ref == started.ref
    assert exits(await end_of(again, found)) == [("before", 0), ("main", 0), ("after", 7)]


async def test_one_that_cannot_be_started_is_named(target, job):
    started = await start(target, job("true", before=Before(("no-such-command",))))
    ended = await end_of(target, started)
    assert "no-such-command cannot be started" in (ended.error or "")
    assert [(one.part, one.trouble) for one in ended.parts] == [("before", ended.error)]
