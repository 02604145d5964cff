"""Check the history of a campaign for violations of Warrener's guarantees.

There are five kinds of violation:

    lost        A run was accepted, but had not finished when the campaign ended.
    duplicated  One key has two runs, an attempt started twice, a `once` call started more often than it has attempts,
                or a stored result does not come from the attempt that the store names.
    stuck       A task is unfinished in a finished run, or a job's process no longer belongs to any attempt.
    unexpected  A run ended in the wrong state, a submission was never answered, or two rows contradict each other.
    late        A time exceeded the limit of a guarantee, or a recovery never happened. Other times are only reported.

A task whose worker was killed three times fails as a poison task, and its run fails. That is the documented
behaviour, so it is counted separately and is not a violation, provided that the task had three attempts.

If N trials have no failure, the failure rate is below 3/N with 95 % confidence (the rule of three).
"""

from __future__ import annotations

from collections import Counter, defaultdict
from itertools import pairwise
from pathlib import Path
from typing import Any

from scripts.orchestrator.history.log import HistoryEntry, read_entries
from scripts.orchestrator.history.report import CampaignReport

_POISON_ATTEMPTS = 3
"""The number of attempts that a task must have had before it may be quarantined as a poison task."""

_ITEM_RESULTS = {"each[0]": 4, "each[1]": 6}
"""The results of the calls in the map `each` of the workflow `grows`. The map's own row has no result."""

FINAL = frozenset({"succeeded", "failed", "cancelled", "expired", "upstream_failed", "skipped"})


def check_history(path: Path) -> CampaignReport:
    """Read the history at `path` and return the report on it."""
    checker = _HistoryChecker()
    for entry in read_entries(path):
        checker.handle_entry(entry)
    checker.conclude()
    return checker.report


class _HistoryChecker:
    def __init__(self) -> None:
        self.report = CampaignReport()
        self._expected: dict[str, list[str]] = {}
        self._runs: dict[str, set[str]] = defaultdict(set)
        self._starts: Counter[tuple[str, str, str, int]] = Counter()
        self._stored: dict[str, HistoryEntry] = {}
        self._reported_states: dict[str, set[str]] = defaultdict(set)
        self._ends: dict[str, str] = {}
        self._began: dict[tuple[str, str, int], float] = {}
        self._ended: dict[tuple[str, str, int], tuple[str, float]] = {}
        self._restarts: dict[str, list[float]] = defaultdict(list)
        self._forbids_retries = self._by_events = False
        self._has_ended = False
        self._first_s: float | None = None

    def handle_entry(self, entry: HistoryEntry) -> None:
        if self._first_s is None:
            self._first_s = entry["at"]
        handler = getattr(self, f"_on_{entry['what']}", None)
        if handler is not None:  # Fault and email entries are only there for human readers.
            handler(entry)

    def _on_campaign(self, entry: HistoryEntry) -> None:
        self.report.campaign, self.report.seed = entry["name"], entry["seed"]
        self._forbids_retries = entry.get("single", False)
        self._by_events = entry.get("witness") == "events"

    def _on_submitted(self, entry: HistoryEntry) -> None:
        self._expected[entry["key"]] = entry["expected"]

    def _on_accepted(self, entry: HistoryEntry) -> None:
        self._runs[entry["key"]].add(entry["run"])

    def _on_start(self, entry: HistoryEntry) -> None:
        self._starts[entry["kind"], entry["run"], entry["task"], entry["attempt"]] += 1
        self._began.setdefault((entry["run"], entry["task"], entry["attempt"]), entry["at"])

    def _on_end(self, entry: HistoryEntry) -> None:
        self._ended[entry["run"], entry["task"], entry["attempt"]] = entry["host"], entry["at"]

    def _on_restarted(self, entry: HistoryEntry) -> None:
        self._restarts[entry["host"]].append(entry["at"])

    def _on_notified(self, entry: HistoryEntry) -> None:
        self._reported_states[entry["key"]].add(entry["state"])

    def _on_fault_ended(self, entry: HistoryEntry) -> None:
        self.report.trials += entry.get("trials", 1)

    def _on_counted(self, entry: HistoryEntry) -> None:
        self.report.counts.update(entry["names"])

    def _on_violation(self, entry: HistoryEntry) -> None:
        self.report.violations[entry.get("kind", "unexpected")].append(entry["text"])

    def _on_stored(self, entry: HistoryEntry) -> None:
        self._stored[entry["run"]] = entry

    def _on_stale_reports(self, entry: HistoryEntry) -> None:
        self.report.stale_reports = entry["count"]

    def _on_ended(self, entry: HistoryEntry) -> None:
        self._has_ended = True
        self.report.seconds = entry["at"] - (self._first_s or 0.0)

    def _on_metric(self, entry: HistoryEntry) -> None:
        name, value, limit = entry["name"], entry["value"], entry.get("limit")
        about = f"{name} of {entry.get('target', '?')}"
        if limit is not None:
            self.report.limits[name] = limit
        if entry.get("goal") is not None:
            self.report.goals[name] = entry["goal"]
        if value is None:
            self.report.violations["late"].append(f"{about}: never seen")
            return
        self.report.metrics[name].append(value)
        if limit is not None and value > limit:
            self.report.violations["late"].append(f"{about}: {value:g}, at most {limit:g}")

    def conclude(self) -> None:
        found = self.report.violations
        if not self._has_ended:
            found["unexpected"].append("the history has no end: the campaign was stopped, and nothing was audited")
        self.report.runs = len(self._runs)
        for key, expected in self._expected.items():
            runs = self._runs.get(key, set())
            if not runs:
                found["unexpected"].append(f"{key}: submitted and never answered")
            if len(runs) > 1:
                found["duplicated"].append(f"{key} has {len(runs)} runs: {', '.join(sorted(runs))}")
            if self._by_events:
                self._check_events(key, runs, expected)
            for run in runs if self._stored or not self._by_events else ():
                self._check_run(key, run, expected)
        for (kind, run, task, attempt), times in self._starts.items():
            if kind == "job" and times > 1:
                found["duplicated"].append(f"attempt {run}/{task}/{attempt} started {times} times")
        self.report.final_states.update(self._ends.values())
        self._count_overlaps()
        self._sum_discarded_work()

    def _sum_discarded_work(self) -> None:
        for (key, began_s), (later, later_s) in pairwise(sorted(self._began.items())):
            if key[:2] == later[:2]:
                self.report.discarded_s += self._ended.get(key, ("", later_s))[1] - began_s

    def _count_overlaps(self) -> None:
        for (run, task, attempt), (host, ended_s) in self._ended.items():
            if not attempt:
                continue  # A function call does not know its attempt number.
            began_s, next_s = (self._began.get((run, task, item)) for item in (attempt, attempt + 1))
            self.report.overlapped += next_s is not None and next_s < ended_s
            self.report.recovered += began_s is not None and any(
                began_s < again_s < ended_s for again_s in self._restarts[host]
            )

    def _check_events(self, key: str, runs: set[str], expected: list[str]) -> None:
        found, ends = self.report.violations, sorted(self._reported_states[key])
        if runs and not ends:
            found["lost"].append(f"{key}: run {min(runs)} was accepted and never ended")
        elif len(ends) > 1:
            found["duplicated"].append(f"{key} ended as {' and as '.join(ends)}")
        elif runs:
            self._check_end(key, min(runs), ends[0], expected)

    def _check_end(self, key: str, run: str, state: str, expected: list[str]) -> None:
        if self._ends.setdefault(run, state) != state:
            message = f"{key}: a client heard that run {run} is {self._ends[run]}, and the store has {state}"
            self.report.violations["unexpected"].append(message)
        elif state not in expected:
            expected_text = " or ".join(expected)
            self.report.violations["unexpected"].append(f"{key}: run {run} is {state}; it should be {expected_text}")

    def _check_run(self, key: str, run: str, expected: list[str]) -> None:
        found, row = self.report.violations, self._stored.get(run)
        if row is None:
            found["lost"].append(f"{key}: run {run} was accepted and is not in the store")
            return
        if row["state"] not in FINAL:
            tasks = "; ".join(f"{name} {state}" for name, _, state, *_ in row["tasks"][:4]) or "not taken up"
            found["lost"].append(f"{key}: run {run} is {row['state']}: {tasks}")
            return
        poisoned = [task for task in row["tasks"] if task[5] == "poison" and task[3] >= _POISON_ATTEMPTS]
        self.report.poisoned += len(poisoned)
        self._check_end(key, run, row["state"], [*expected, "failed"] if poisoned else expected)
        for task in row["tasks"]:
            self._check_task(run, task, row["n"])
        succeeded = {name: kind for name, kind, state, *_ in row["tasks"] if state == "succeeded"}
        missing = _ITEM_RESULTS.keys() - succeeded.keys()
        if succeeded.get("each") == "call" and missing:
            found["lost"].append(f"{key}: the map of run {run} has succeeded without its item {min(missing)}")

    def _check_task(self, run: str, task: list[Any], n: int) -> None:
        found = self.report.violations
        # `unclaimed` holds the number of attempts that no worker claimed.
        name, kind, state, attempt, output, _, *unclaimed = task
        self.report.tasks += 1
        self.report.requeued += attempt > 1
        counted = attempt - sum(unclaimed)  # This is the number that a job sees.
        # Direct calls need no claim, so their starts are counted instead.
        is_repeated = counted > 1 or self._starts["call", run, name, 0] > 1
        if self._forbids_retries and attempt > 1 and is_repeated:
            found["duplicated"].append(f"{run}/{name} was taken from a worker that lived: it has {attempt} attempts")
        if state not in FINAL:
            found["stuck"].append(f"{run}/{name} is {state} in a run that has ended")
        if state != "succeeded":
            return
        if kind == "job" and output != counted:
            found["duplicated"].append(f"{run}/{name}: attempt {counted} has the result of attempt {output}")
        if kind == "call" and name != "each" and output != _get_expected_result(name, n):
            found["unexpected"].append(
                f"{run}/{name} has the result {output}; {_get_expected_result(name, n)} is right"
            )
        if name in ("fourfold", "long") and kind == "call" and self._starts["call", run, name, 0] > attempt:
            times = self._starts["call", run, name, 0]
            found["duplicated"].append(f"the call {run}/{name} started {times} times in {attempt} attempts")


def _get_expected_result(name: str, n: int) -> int:
    """Return the correct result of a call task in `scripts.orchestrator.workflows`."""
    if name in ("double", "long"):
        return 2 * n
    if name == "fourfold":
        return 4 * n
    if name in _ITEM_RESULTS:
        return _ITEM_RESULTS[name]
    return 2 if name == "after" else 2 * int(name.removeprefix("t"))
