"""One cleaning of a site: what is needed stays, whoever begins to need it meanwhile."""

from __future__ import annotations

import os
import subprocess
import time
from collections.abc import Collection, Mapping
from pathlib import Path
from unittest.mock import Mock

import pytest

from warrener.core.errors import Unavailable
from warrener.core.ids import RunId
from warrener.environments.lifecycle import mark_use
from warrener.fs.site import Site
from warrener.maintenance import site_cleanup as module
from warrener.maintenance.site_cleanup import Cleaning, FoundFolders, Retention, what_goes
from warrener.messages.control import RunEnd
from warrener.targets.processes import boot
from warrener.targets.runner import started_at

DAY = 86_400.0
RUNNING, SUCCEEDED, FAILED, UNKNOWN = (RunId(letter * 16) for letter in "rsfz")
OLD = "a" * 32
ALL = Retention(older_than_s=0)


class Store:
    """What is known of runs."""

    def __init__(self) -> None:
        self.ends = {
            RUNNING: RunEnd(run=RUNNING),
            SUCCEEDED: RunEnd(run=SUCCEEDED, over_s=9 * DAY),
            FAILED: RunEnd(run=FAILED, over_s=9 * DAY, retriable=True),
        }

    def ask(self, runs: Collection[RunId]) -> Mapping[RunId, RunEnd]:
        return {run: self.ends[run] for run in runs if run in self.ends}


@pytest.fixture
def site(tmp_path: Path) -> Site:
    site = Site("meadow", tmp_path)
    for run in (RUNNING, SUCCEEDED, FAILED, UNKNOWN):
        of_attempt = [folder / f"{run}-0-1" for folder in (site.attempts, site.outputs, site.work)]
        for folder in (site.run_folder(run), site.replaced / run, *of_attempt):
            folder.mkdir(parents=True)
            (folder / "result").write_text("7")
    (site.runs / "notes").mkdir()
    return site


def later(monkeypatch: pytest.MonkeyPatch, seconds: float) -> None:
    """Let time pass on the disk."""
    now = module.disk_time_s
    monkeypatch.setattr(module, "disk_time_s", lambda folder: now(folder) + seconds)


def environment(site: Site, *users: RunId) -> Path:
    folder = site.environments / OLD
    folder.mkdir(parents=True)
    for run in users:
        mark_use(folder, run)
    (folder / ".complete").write_text(OLD)
    return folder


def names(folder: Path) -> set[str]:
    return {path.name for path in folder.iterdir()}


def test_all_that_runs_left_goes_when_they_are_over(site: Site) -> None:
    cleaning = Cleaning(site, Store().ask)
    found = {one.name: one for one in cleaning.look(Retention(most_bytes=0))}
    assert found[RUNNING].unneeded_s is None
    assert found[FAILED].retriable
    done = cleaning.remove(what_goes(found.values(), ALL, 0))
    assert {one.found.name for one in done.gone} == {SUCCEEDED, FAILED}
    assert done.trouble == []
    assert names(site.runs) == {RUNNING, UNKNOWN, "notes"}
    assert names(site.attempts) == names(site.outputs) == names(site.work) == {f"{RUNNING}-0-1", f"{UNKNOWN}-0-1"}
    assert names(site.replaced) == {RUNNING, UNKNOWN}
    assert "submit it anew" in site.remark(FAILED)
    assert site.remark(SUCCEEDED) == ""


def test_runs_of_all_projects_are_cleaned(site: Site) -> None:
    for run in (RUNNING, SUCCEEDED):
        site.run_folder(run, "flora").mkdir(parents=True)
    (site.runs / "elsewhere").symlink_to(site.root)
    (site.runs / "closed").mkdir(mode=0)
    cleaning = Cleaning(site, Store().ask)
    assert not cleaning.remove(what_goes(cleaning.look(ALL), ALL, 0)).trouble
    assert names(site.runs / "flora") == {RUNNING}
    assert names(site.runs) == {RUNNING, UNKNOWN, "notes", "flora", "elsewhere", "closed"}


def test_a_run_whose_files_somebody_changed_counts_from_the_last_change(site: Site) -> None:
    found = Cleaning(site, Store().ask).look(Retention(older_than_s=DAY))
    assert {one.name for one in found} == {SUCCEEDED, FAILED, UNKNOWN}
    assert what_goes(found, Retention(older_than_s=DAY), 0) == []


@pytest.mark.parametrize("keeping", [ALL, Retention(most_bytes=0), Retention(free_bytes=10**18)])
def test_a_run_that_is_not_in_the_store_stays_until_nothing_changed_for_a_week(
    site: Site, monkeypatch: pytest.MonkeyPatch, keeping: Retention
) -> None:
    def going() -> set[str]:
        return {one.found.name for one in what_goes(Cleaning(site, Store().ask).look(keeping), keeping, 0)}

    later(monkeypatch, 6 * DAY)
    assert UNKNOWN not in going()
    later(monkeypatch, 2 * DAY)
    assert UNKNOWN in going()


def test_nothing_goes_when_the_store_may_be_of_another_deployment(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    environment(site, RUNNING)
    later(monkeypatch, 90 * DAY)
    cleaning = Cleaning(site, lambda _: {})
    assert cleaning.look(Retention(most_bytes=0)) == []
    assert cleaning.is_doubtful
    cleaning.remove([])
    assert names(site.environments / f".{OLD}.uses") == {RUNNING}


def test_a_run_that_is_not_known_any_more_stays(site: Site) -> None:
    store = Store()
    cleaning = Cleaning(site, store.ask)
    going = what_goes(cleaning.look(ALL), ALL, 0)
    store.ends.clear()
    assert cleaning.remove(going).gone == []


def test_a_run_that_is_retried_meanwhile_keeps_its_files(site: Site) -> None:
    store = Store()
    cleaning = Cleaning(site, store.ask)
    going = what_goes(cleaning.look(ALL), ALL, 0)
    store.ends[FAILED] = RunEnd(run=FAILED)
    cleaning.remove(going)
    assert names(site.runs) == {RUNNING, FAILED, UNKNOWN, "notes"}


def test_a_run_whose_job_goes_on_here_keeps_its_files(site: Site) -> None:
    folder = site.attempts / f"{SUCCEEDED}-0-1"
    with subprocess.Popen(["sleep", "60"], cwd=folder) as runner:
        (folder / "runner").write_text(f"{runner.pid} {started_at(runner.pid)} {boot()}\n")
        cleaning = Cleaning(site, Store().ask)
        cleaning.remove(what_goes(cleaning.look(ALL), ALL, 0))
        runner.kill()
    assert names(site.runs) == {RUNNING, SUCCEEDED, UNKNOWN, "notes"}


@pytest.mark.usefixtures("wrong_clock")
def test_a_run_whose_job_goes_on_at_another_host_keeps_its_files(site: Site) -> None:
    goes_on, silent = (site.attempts / f"{run}-0-1" / "runner" for run in (SUCCEEDED, FAILED))
    for runner in (goes_on, silent):
        runner.write_text("1 1 another-boot\n")
    os.utime(silent, (silent.stat().st_mtime - DAY,) * 2)
    cleaning = Cleaning(site, Store().ask)
    cleaning.remove(what_goes(cleaning.look(ALL), ALL, 0))
    assert names(site.runs) == {RUNNING, SUCCEEDED, UNKNOWN, "notes"}


def test_nothing_goes_while_nobody_says_which_runs_are_over(site: Site) -> None:
    cleaning = Cleaning(site, Store().ask)
    going = what_goes(cleaning.look(ALL), ALL, 0)

    def silent(runs: Collection[RunId]) -> Mapping[RunId, RunEnd]:
        raise Unavailable("nobody answers")

    with pytest.raises(Unavailable):
        Cleaning(site, silent).look(ALL)
    cleaning._ask = silent
    with pytest.raises(Unavailable):
        cleaning.remove(going)
    assert len(names(site.runs)) == 5


def look(site: Site, store: Store) -> tuple[Cleaning, FoundFolders]:
    cleaning = Cleaning(site, store.ask)
    return cleaning, next(one for one in cleaning.look(Retention(most_bytes=0)) if one.what == "environment")


def test_an_environment_stays_while_a_run_that_was_given_it_goes_on(site: Site) -> None:
    folder = environment(site, SUCCEEDED, RUNNING)
    store = Store()
    assert look(site, store)[1].unneeded_s is None
    store.ends[RUNNING] = RunEnd(run=RUNNING, over_s=2 * DAY)
    cleaning, found = look(site, store)
    assert found.unneeded_s == 2 * DAY
    cleaning.remove(what_goes([found], ALL, 0))
    assert not folder.exists()
    assert names(site.environments) == {f".{OLD}.lock"}


def test_an_environment_stays_that_is_used_again_before_it_goes(site: Site) -> None:
    folder = environment(site, SUCCEEDED)
    cleaning, found = look(site, Store())
    mark_use(folder, RUNNING)
    assert cleaning.remove(what_goes([found], ALL, 0)).gone == []
    assert (folder / ".complete").read_text() == OLD


def test_an_environment_without_marks_stays_for_a_week_from_the_first_look(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = environment(site)
    long_ago_s = time.time() - 90 * DAY
    os.utime(folder, (long_ago_s, long_ago_s))
    assert look(site, Store())[1].unneeded_s is None
    later(monkeypatch, 8 * DAY)
    assert look(site, Store())[1].unneeded_s == pytest.approx(8 * DAY, abs=600)


def test_marks_of_uses_that_tell_nothing_go(site: Site) -> None:
    last = RunId("t" * 16)
    folder = environment(site, SUCCEEDED, last, UNKNOWN, FAILED, RUNNING)
    store = Store()
    store.ends[last] = RunEnd(run=last, over_s=DAY)
    cleaning, _ = look(site, store)
    cleaning.remove([])
    assert names(folder.with_name(f".{OLD}.uses")) == {last, UNKNOWN, FAILED, RUNNING}


def test_kept_inputs_go_by_their_last_use(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    site.inputs.mkdir()
    for name in ("a" * 64, ".0123456789abcdef.part", "notes"):
        (site.inputs / name).write_text("x")
    later(monkeypatch, 2 * DAY)
    for days, left in ((3, 3), (1, 1)):
        cleaning, keeping = Cleaning(site, Store().ask), Retention(older_than_s=days * DAY)
        cleaning.remove([one for one in what_goes(cleaning.look(keeping), keeping, 0) if one.found.what == "input"])
        assert len(list(site.inputs.iterdir())) == left
    assert (site.inputs / "notes").exists()


@pytest.mark.usefixtures("wrong_clock")
def test_the_clock_of_its_host_makes_no_folder_older(site: Site) -> None:
    environment(site, UNKNOWN)
    site.inputs.mkdir()
    (site.inputs / ("b" * 64)).touch()
    site.removed.mkdir()
    (site.removed / FAILED).touch()
    cleaning, week = Cleaning(site, Store().ask), Retention(older_than_s=7 * DAY)
    assert cleaning.remove(what_goes(cleaning.look(week), week, 0)).gone == []
    assert names(site.removed) == {FAILED}


@pytest.mark.usefixtures("wrong_clock")
def test_no_folder_seems_older_at_a_site_that_may_not_be_touched(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "utime", Mock(side_effect=PermissionError))  # root may touch everything
    week = Retention(older_than_s=7 * DAY)
    assert not what_goes(Cleaning(site, Store().ask).look(week), week, 0)
