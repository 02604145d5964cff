from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from scripts.orchestrator.history.checker import check_history
from scripts.orchestrator.history.report import CampaignReport

RUN = "d1aaaaaaaaaaaaaa"
OPENING_EVENTS = [
    {"what": "campaign", "name": "kills", "seed": 7},
    {"what": "submitted", "key": "k", "expected": ["succeeded"]},
    {"what": "accepted", "key": "k", "run": RUN},
]
CLOSING_EVENTS = [{"what": "fault_ended", "name": "kill", "target": "gateway", "trial": 1}, {"what": "ended"}]


def stored(state: str = "succeeded", tasks: list[Any] | None = None) -> dict[str, Any]:
    some = [["first", "job", "succeeded", 1, 1]] if tasks is None else tasks
    return {
        "what": "stored",
        "run": RUN,
        "key": "k",
        "state": state,
        "n": 3,
        "tasks": [[*task, None][: max(6, len(task))] for task in some],
    }


def start(kind: str = "job", task: str = "first", attempt: int = 1, what: str = "start") -> dict[str, Any]:
    return {"what": what, "kind": kind, "run": RUN, "task": task, "attempt": attempt, "host": "node-1"}


def check_events(tmp_path: Path, *lines: dict[str, Any], begun: list[Any] = OPENING_EVENTS) -> CampaignReport:
    path = tmp_path / "history.jsonl"
    listed = [*begun, *lines, *CLOSING_EVENTS]
    path.write_text("".join(json.dumps({"at": at, **line}) + "\n" for at, line in enumerate(listed)) + '{"at":9,"wha')
    return check_history(path)


def count_violations(report: CampaignReport) -> dict[str, int]:
    return {kind: len(some) for kind, some in report.violations.items() if some}


def test_correct_run_has_no_violations(tmp_path: Path) -> None:
    report = check_events(tmp_path, start(), start(what="end"), stored())
    assert count_violations(report) == {}
    assert (report.trials, report.bound, report.runs, report.tasks) == (1, 1.0, 1, 1)


def test_failure_rate_bound_follows_rule_of_three(tmp_path: Path) -> None:
    many = {"what": "fault_ended", "name": "messages", "target": "all", "trial": 0, "trials": 999}
    report = check_events(tmp_path, stored(), many)
    assert report.bound == 3 / 1000


def test_no_bound_is_reported_if_there_are_violations(tmp_path: Path) -> None:
    assert check_events(tmp_path).bound is None


def test_accepted_run_missing_from_store_counts_as_lost(tmp_path: Path) -> None:
    assert count_violations(check_events(tmp_path)) == {"lost": 1}


def test_accepted_run_that_never_finished_counts_as_lost(tmp_path: Path) -> None:
    assert count_violations(check_events(tmp_path, stored("running", [["first", "job", "running", 1, None]]))) == {
        "lost": 1
    }


def test_unanswered_submission_counts_as_unexpected(tmp_path: Path) -> None:
    assert count_violations(check_events(tmp_path, begun=OPENING_EVENTS[:2])) == {"unexpected": 1}


def test_two_runs_for_one_key_count_as_duplicate(tmp_path: Path) -> None:
    other = {"what": "accepted", "key": "k", "run": "d1bbbbbbbbbbbbbb"}
    assert count_violations(check_events(tmp_path, other, stored()))["duplicated"] == 1


def test_attempt_started_twice_counts_as_duplicate(tmp_path: Path) -> None:
    assert count_violations(check_events(tmp_path, start(), start(), stored())) == {"duplicated": 1}


def test_second_attempt_does_not_count_as_duplicate(tmp_path: Path) -> None:
    tasks = [["first", "job", "succeeded", 2, 2]]
    report = check_events(tmp_path, start(), start(attempt=2), stored(tasks=tasks))
    assert (count_violations(report), report.requeued, report.overlapped) == ({}, 1, 0)


@pytest.mark.parametrize(
    ("results", "wrong"), [([4, 6], {}), ([4], {"lost": 1}), ([6, 4], {"unexpected": 2})], ids=["all", "one", "swapped"]
)
def test_map_of_calls_needs_each_result(tmp_path: Path, results: list[int], wrong: dict[str, int]) -> None:
    items = [[f"each[{index}]", "call", "succeeded", 1, result] for index, result in enumerate(results)]
    tasks = [["each", "call", "succeeded", 0, None], *items]
    assert count_violations(check_events(tmp_path, stored(tasks=tasks))) == wrong


def test_overlapping_attempts_are_counted(tmp_path: Path) -> None:
    tasks = [["first", "job", "succeeded", 2, 2]]
    report = check_events(tmp_path, start(), start(attempt=2), start(what="end"), stored(tasks=tasks))
    assert report.overlapped == 1


def test_job_that_survives_worker_restart_counts_as_recovered(tmp_path: Path) -> None:
    again = {"what": "restarted", "target": "job-node-1", "host": "node-1"}
    report = check_events(tmp_path, start(), again, start(what="end"), stored())
    assert (count_violations(report), report.recovered) == ({}, 1)
    other_location = {**again, "host": "node-2"}
    assert check_events(tmp_path, start(), other_location, start(what="end"), stored()).recovered == 0


@pytest.mark.parametrize(
    ("received", "wrong"),
    [
        (["succeeded"], {}),
        ([], {"lost": 1}),
        (["succeeded", "cancelled"], {"duplicated": 1}),
        (["failed"], {"unexpected": 1}),
    ],
)
def test_final_states_can_come_from_events_instead_of_store(
    received: list[str], wrong: dict[str, int], tmp_path: Path
) -> None:
    begun = [{**OPENING_EVENTS[0], "witness": "events"}, *OPENING_EVENTS[1:]]
    report = check_events(
        tmp_path, *({"what": "notified", "key": "k", "state": state} for state in received), begun=begun
    )
    assert count_violations(report) == wrong
    assert sum(report.final_states.values()) == (len(received) == 1)


@pytest.mark.parametrize(
    ("state", "wrong"), [("succeeded", {}), ("failed", {"unexpected": 1}), ("running", {"lost": 1})]
)
def test_state_received_by_client_must_match_store(state: str, wrong: dict[str, int], tmp_path: Path) -> None:
    begun = [{**OPENING_EVENTS[0], "witness": "events"}, *OPENING_EVENTS[1:]]
    received = {"what": "notified", "key": "k", "state": "succeeded"}
    report = check_events(tmp_path, received, stored(state), begun=begun)
    assert count_violations(report) == wrong
    assert report.final_states == {"succeeded": 1}


def test_applied_stale_result_counts_as_duplicate(tmp_path: Path) -> None:
    tasks = [["first", "job", "succeeded", 2, 1]]
    assert count_violations(check_events(tmp_path, start(), start(attempt=2), stored(tasks=tasks))) == {"duplicated": 1}


def test_at_most_once_call_started_twice_counts_as_duplicate(tmp_path: Path) -> None:
    tasks = [["fourfold", "call", "succeeded", 1, 12]]
    twice = [start("call", "fourfold", 0)] * 2
    assert count_violations(check_events(tmp_path, *twice, stored(tasks=tasks))) == {"duplicated": 1}


def test_direct_call_may_start_twice(tmp_path: Path) -> None:
    tasks = [["double", "call", "succeeded", 1, 6]]
    twice = [start("call", "double", 0)] * 2
    assert count_violations(check_events(tmp_path, *twice, stored(tasks=tasks))) == {}


def test_wrong_result_counts_as_unexpected(tmp_path: Path) -> None:
    assert count_violations(check_events(tmp_path, stored(tasks=[["double", "call", "succeeded", 1, 7]]))) == {
        "unexpected": 1
    }


def test_wrong_final_state_counts_as_unexpected(tmp_path: Path) -> None:
    assert count_violations(check_events(tmp_path, stored("failed", [["first", "job", "failed", 1, None]]))) == {
        "unexpected": 1
    }


@pytest.mark.parametrize(("attempts", "wrong"), [(3, {}), (2, {"unexpected": 1})])
def test_poison_failure_is_valid_only_after_three_attempts(
    attempts: int, wrong: dict[str, int], tmp_path: Path
) -> None:
    poison = stored("failed", [["first", "job", "failed", attempts, None, "poison"]])
    report = check_events(tmp_path, poison)
    assert (count_violations(report), report.poisoned) == (wrong, 1 if attempts == 3 else 0)


def test_unfinished_task_of_finished_run_counts_as_stuck(tmp_path: Path) -> None:
    assert count_violations(check_events(tmp_path, stored(tasks=[["first", "job", "running", 1, None]]))) == {
        "stuck": 1
    }


def test_measurement_over_limit_or_missing_counts_as_late(tmp_path: Path) -> None:
    slow = {"what": "metric", "name": "known, s", "value": 16.0, "limit": 15, "target": "node-1"}
    never = {**slow, "value": None}
    report = check_events(tmp_path, stored(), slow, never)
    assert count_violations(report) == {"late": 2}
    assert report.to_dict()["metrics"]["known, s"] == {"n": 1, "p50": 16.0, "max": 16.0, "limit": 15, "goal": None}


def test_missed_goal_is_reported_but_is_no_violation(tmp_path: Path) -> None:
    slow = {"what": "metric", "name": "restart, s", "value": 9.0, "goal": 5, "target": "node-1"}
    report = check_events(tmp_path, stored(), slow, {**slow, "value": 2.0})
    assert report.failures == 0
    assert "max 9 of 2, 1 above the goal of 5" in report.format_table()


def test_attempt_requeued_from_live_worker_counts_as_duplicate(tmp_path: Path) -> None:
    begun = [{**OPENING_EVENTS[0], "single": True}, *OPENING_EVENTS[1:]]
    tasks = [["first", "job", "succeeded", 2, 2]]
    assert count_violations(check_events(tmp_path, start(), start(attempt=2), stored(tasks=tasks), begun=begun)) == {
        "duplicated": 1
    }


def test_unclaimed_attempt_does_not_count_as_duplicate(tmp_path: Path) -> None:
    begun = [{**OPENING_EVENTS[0], "single": True}, *OPENING_EVENTS[1:]]
    tasks = [["first", "job", "succeeded", 2, 1, None, 1]]
    assert count_violations(check_events(tmp_path, start(attempt=1), stored(tasks=tasks), begun=begun)) == {}


def test_violation_recorded_by_campaign_is_counted(tmp_path: Path) -> None:
    assert count_violations(
        check_events(tmp_path, stored(), {"what": "violation", "text": "half a row", "kind": "stuck"})
    ) == {"stuck": 1}


def test_history_without_end_marker_counts_as_unexpected(tmp_path: Path) -> None:
    path = tmp_path / "history.jsonl"
    path.write_text("".join(json.dumps({"at": 1.0, **line}) + "\n" for line in [*OPENING_EVENTS, stored()]))
    assert count_violations(check_history(path)) == {"unexpected": 1}


def test_campaign_counters_are_summed_in_report(tmp_path: Path) -> None:
    counted = [{"what": "counted", "names": names} for names in (["kills", "cuts"], ["kills"])]
    assert check_events(tmp_path, *counted).to_dict()["counts"] == {"cuts": 1, "kills": 2}
