"""Tests that site cleanup keeps files that are in use, even if they come into use while it is running."""

from __future__ import annotations

import os
import subprocess
import time
from collections.abc import Collection, Mapping
from pathlib import Path
from unittest.mock import Mock

import pytest

from warrener.core import system
from warrener.core.errors import UnavailableError
from warrener.core.ids import RunId
from warrener.environments.lifecycle import record_use
from warrener.fs.cleanup_policy import CleanupCandidate, SiteCleanupPolicy, select_removals
from warrener.fs.site_layout import SiteLayout
from warrener.maintenance import site_cleanup as module
from warrener.maintenance.site_cleanup import LocalSiteCleaner
from warrener.messages.control import RunCompletionStatus

DAY = 86_400.0
RUNNING, SUCCEEDED, FAILED, UNKNOWN = (RunId(character * 16) for character in "rsfz")
OLD = "a" * 32
ALL = SiteCleanupPolicy(older_than_s=0)


class FakeStore:
    """A fake store that reports whether and when runs finished."""

    def __init__(self) -> None:
        self.ends = {
            RUNNING: RunCompletionStatus(run=RUNNING),
            SUCCEEDED: RunCompletionStatus(run=SUCCEEDED, finished_ago_s=9 * DAY),
            FAILED: RunCompletionStatus(run=FAILED, finished_ago_s=9 * DAY, retriable=True),
        }

    def get_run_ends(self, runs: Collection[RunId]) -> Mapping[RunId, RunCompletionStatus]:
        return {run: self.ends[run] for run in runs if run in self.ends}


@pytest.fixture
def site(tmp_path: Path) -> SiteLayout:
    site = SiteLayout("node", tmp_path)
    for run in (RUNNING, SUCCEEDED, FAILED, UNKNOWN):
        of_attempt = [directory / f"{run}-0-1" for directory in (site.attempts_dir, site.outputs_dir, site.work_dir)]
        for directory in (site.get_run_dir(run), site.replaced_dir / run, site.failed_dir / run, *of_attempt):
            directory.mkdir(parents=True)
            (directory / "result").write_text("7")
    (site.runs_dir / "notes").mkdir()
    return site


def advance_filesystem_time(monkeypatch: pytest.MonkeyPatch, seconds: float) -> None:
    """Advance the file system's clock, as the cleaner sees it, by `seconds`."""
    now = module.get_filesystem_time_s
    monkeypatch.setattr(module, "get_filesystem_time_s", lambda directory: now(directory) + seconds)


def environment(site: SiteLayout, *users: RunId) -> Path:
    directory = site.environments_dir / OLD
    directory.mkdir(parents=True)
    for run in users:
        record_use(directory, run)
    (directory / ".complete").write_text(OLD)
    return directory


def names(directory: Path) -> set[str]:
    return {path.name for path in directory.iterdir()}


def test_all_files_of_finished_runs_are_removed(site: SiteLayout) -> None:
    cleaner = LocalSiteCleaner(site, FakeStore().get_run_ends)
    found = {item.name: item for item in cleaner.scan(SiteCleanupPolicy(max_bytes=0))}
    assert found[RUNNING].idle_s is None
    assert found[FAILED].retriable
    done = cleaner.remove(select_removals(found.values(), ALL, 0))
    assert {item.candidate.name for item in done.removed} == {SUCCEEDED, FAILED}
    assert done.errors == []
    assert names(site.runs_dir) == {RUNNING, UNKNOWN, "notes"}
    assert (
        names(site.attempts_dir)
        == names(site.outputs_dir)
        == names(site.work_dir)
        == {f"{RUNNING}-0-1", f"{UNKNOWN}-0-1"}
    )
    assert names(site.replaced_dir) == names(site.failed_dir) == {RUNNING, UNKNOWN}
    assert "submit a new run" in site.get_removal_hint(FAILED)
    assert site.get_removal_hint(SUCCEEDED) == ""


def test_runs_of_all_projects_are_cleaned(site: SiteLayout) -> None:
    for run in (RUNNING, SUCCEEDED):
        site.get_run_dir(run, "flora").mkdir(parents=True)
    (site.runs_dir / "elsewhere").symlink_to(site.root)
    (site.runs_dir / "closed").mkdir(mode=0)
    cleaner = LocalSiteCleaner(site, FakeStore().get_run_ends)
    assert not cleaner.remove(select_removals(cleaner.scan(ALL), ALL, 0)).errors
    assert names(site.runs_dir / "flora") == {RUNNING}
    assert names(site.runs_dir) == {RUNNING, UNKNOWN, "notes", "flora", "elsewhere", "closed"}


def test_age_of_run_counts_from_last_file_modification(site: SiteLayout) -> None:
    found = LocalSiteCleaner(site, FakeStore().get_run_ends).scan(SiteCleanupPolicy(older_than_s=DAY))
    assert {item.name for item in found} == {SUCCEEDED, FAILED, UNKNOWN}
    assert select_removals(found, SiteCleanupPolicy(older_than_s=DAY), 0) == []


@pytest.mark.parametrize("policy", [ALL, SiteCleanupPolicy(max_bytes=0), SiteCleanupPolicy(free_bytes=10**18)])
def test_unknown_run_is_kept_until_unmodified_for_one_week(
    site: SiteLayout, monkeypatch: pytest.MonkeyPatch, policy: SiteCleanupPolicy
) -> None:
    def active() -> set[str]:
        return {
            removal.candidate.name
            for removal in select_removals(LocalSiteCleaner(site, FakeStore().get_run_ends).scan(policy), policy, 0)
        }

    advance_filesystem_time(monkeypatch, 6 * DAY)
    assert UNKNOWN not in active()
    advance_filesystem_time(monkeypatch, 2 * DAY)
    assert UNKNOWN in active()


def test_nothing_is_removed_if_store_may_belong_to_other_installation(
    site: SiteLayout, monkeypatch: pytest.MonkeyPatch
) -> None:
    environment(site, RUNNING)
    advance_filesystem_time(monkeypatch, 90 * DAY)
    cleaner = LocalSiteCleaner(site, lambda _: {})
    assert cleaner.scan(SiteCleanupPolicy(max_bytes=0)) == []
    assert cleaner.has_only_unknown_runs
    cleaner.remove([])
    assert names(site.environments_dir / f".{OLD}.uses") == {RUNNING}


def test_run_that_becomes_unknown_after_scan_is_kept(site: SiteLayout) -> None:
    store = FakeStore()
    cleaner = LocalSiteCleaner(site, store.get_run_ends)
    active = select_removals(cleaner.scan(ALL), ALL, 0)
    store.ends.clear()
    assert cleaner.remove(active).removed == []


def test_run_retried_after_scan_keeps_its_files(site: SiteLayout) -> None:
    store = FakeStore()
    cleaner = LocalSiteCleaner(site, store.get_run_ends)
    active = select_removals(cleaner.scan(ALL), ALL, 0)
    store.ends[FAILED] = RunCompletionStatus(run=FAILED)
    cleaner.remove(active)
    assert names(site.runs_dir) == {RUNNING, FAILED, UNKNOWN, "notes"}


def test_run_with_job_running_on_this_host_keeps_its_files(site: SiteLayout) -> None:
    directory = site.attempts_dir / f"{SUCCEEDED}-0-1"
    with subprocess.Popen(["sleep", "60"], cwd=directory) as runner:
        (directory / "runner").write_text(
            f"{runner.pid} {system.ProcessStatus(runner.pid).start_time} {system.BOOT_ID}\n"
        )
        cleaner = LocalSiteCleaner(site, FakeStore().get_run_ends)
        cleaner.remove(select_removals(cleaner.scan(ALL), ALL, 0))
        runner.kill()
    assert names(site.runs_dir) == {RUNNING, SUCCEEDED, UNKNOWN, "notes"}


@pytest.mark.usefixtures("wrong_clock")
def test_run_with_job_running_on_other_host_keeps_its_files(site: SiteLayout) -> None:
    alive, silent = (site.attempts_dir / f"{run}-0-1" / "runner" for run in (SUCCEEDED, FAILED))
    for runner in (alive, silent):
        runner.write_text("1 1 another-boot\n")
    os.utime(silent, (silent.stat().st_mtime - DAY,) * 2)
    cleaner = LocalSiteCleaner(site, FakeStore().get_run_ends)
    cleaner.remove(select_removals(cleaner.scan(ALL), ALL, 0))
    assert names(site.runs_dir) == {RUNNING, SUCCEEDED, UNKNOWN, "notes"}


def test_nothing_is_removed_if_run_status_is_unavailable(site: SiteLayout) -> None:
    cleaner = LocalSiteCleaner(site, FakeStore().get_run_ends)
    active = select_removals(cleaner.scan(ALL), ALL, 0)

    def silent(runs: Collection[RunId]) -> Mapping[RunId, RunCompletionStatus]:
        raise UnavailableError("nobody answers")

    with pytest.raises(UnavailableError):
        LocalSiteCleaner(site, silent).scan(ALL)
    cleaner._get_statuses = silent
    with pytest.raises(UnavailableError):
        cleaner.remove(active)
    assert len(names(site.runs_dir)) == 5


def scan_environments(site: SiteLayout, store: FakeStore) -> tuple[LocalSiteCleaner, CleanupCandidate]:
    cleaner = LocalSiteCleaner(site, store.get_run_ends)
    return cleaner, next(item for item in cleaner.scan(SiteCleanupPolicy(max_bytes=0)) if item.kind == "environment")


def test_environment_is_kept_while_active_run_uses_it(site: SiteLayout) -> None:
    directory = environment(site, SUCCEEDED, RUNNING)
    store = FakeStore()
    assert scan_environments(site, store)[1].idle_s is None
    store.ends[RUNNING] = RunCompletionStatus(run=RUNNING, finished_ago_s=2 * DAY)
    cleaner, found = scan_environments(site, store)
    assert found.idle_s == 2 * DAY
    cleaner.remove(select_removals([found], ALL, 0))
    assert not directory.exists()
    assert names(site.environments_dir) == {f".{OLD}.lock"}


def test_environment_used_again_after_scan_is_kept(site: SiteLayout) -> None:
    directory = environment(site, SUCCEEDED)
    cleaner, found = scan_environments(site, FakeStore())
    record_use(directory, RUNNING)
    assert cleaner.remove(select_removals([found], ALL, 0)).removed == []
    assert (directory / ".complete").read_text() == OLD


def test_environment_without_usage_markers_is_kept_for_week_after_first_scan(
    site: SiteLayout, monkeypatch: pytest.MonkeyPatch
) -> None:
    directory = environment(site)
    long_ago_s = time.time() - 90 * DAY
    os.utime(directory, (long_ago_s, long_ago_s))
    assert scan_environments(site, FakeStore())[1].idle_s is None
    advance_filesystem_time(monkeypatch, 8 * DAY)
    assert scan_environments(site, FakeStore())[1].idle_s == pytest.approx(8 * DAY, abs=600)


def test_redundant_usage_markers_are_removed(site: SiteLayout) -> None:
    last = RunId("t" * 16)
    directory = environment(site, SUCCEEDED, last, UNKNOWN, FAILED, RUNNING)
    store = FakeStore()
    store.ends[last] = RunCompletionStatus(run=last, finished_ago_s=DAY)
    cleaner, _ = scan_environments(site, store)
    cleaner.remove([])
    assert names(directory.with_name(f".{OLD}.uses")) == {last, UNKNOWN, FAILED, RUNNING}


def test_cached_inputs_expire_by_last_use(site: SiteLayout, monkeypatch: pytest.MonkeyPatch) -> None:
    site.input_cache_dir.mkdir()
    for name in ("a" * 64, ".0123456789abcdef.part", "notes"):
        (site.input_cache_dir / name).write_text("x")
    advance_filesystem_time(monkeypatch, 2 * DAY)
    for days, left in ((3, 3), (1, 1)):
        cleaner, policy = LocalSiteCleaner(site, FakeStore().get_run_ends), SiteCleanupPolicy(older_than_s=days * DAY)
        cleaner.remove(
            [
                removal
                for removal in select_removals(cleaner.scan(policy), policy, 0)
                if removal.candidate.kind == "input"
            ]
        )
        assert len(list(site.input_cache_dir.iterdir())) == left
    assert (site.input_cache_dir / "notes").exists()


@pytest.mark.usefixtures("wrong_clock")
def test_wrong_host_clock_does_not_age_directories(site: SiteLayout) -> None:
    environment(site, UNKNOWN)
    site.input_cache_dir.mkdir()
    (site.input_cache_dir / ("b" * 64)).touch()
    site.removed_runs_dir.mkdir()
    (site.removed_runs_dir / FAILED).touch()
    cleaner, week = LocalSiteCleaner(site, FakeStore().get_run_ends), SiteCleanupPolicy(older_than_s=7 * DAY)
    assert cleaner.remove(select_removals(cleaner.scan(week), week, 0)).removed == []
    assert names(site.removed_runs_dir) == {FAILED}


@pytest.mark.usefixtures("wrong_clock")
def test_wrong_host_clock_does_not_age_directories_at_read_only_site(
    site: SiteLayout, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The error is mocked because root can touch any file.
    monkeypatch.setattr(os, "utime", Mock(side_effect=PermissionError))
    week = SiteCleanupPolicy(older_than_s=7 * DAY)
    assert not select_removals(LocalSiteCleaner(site, FakeStore().get_run_ends).scan(week), week, 0)
