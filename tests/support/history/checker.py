"""The check: reads a history, and says what was lost, doubled, stuck or unexpected.

    lost        accepted, and without an end when the campaign was over
    doubled     two runs for one key; an attempt that started twice; a `once` call that started more often than it was
                tried; a result that is not that of the attempt which the store says it is
    stuck       a task that is open in a run that has ended; a process of a job that nobody owns any more
    unexpected  an end other than it should be; a submission that was never answered; a row that contradicts another
    late        a figure beyond its limit, each a trial of its own

A task whose worker was killed three times is quarantined as poison, and its run fails: that is as promised, and is
counted beside. So it must have had three attempts.

With no failure in N trials, the share of failures is below 3/N with 95 % certainty.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from pathlib import Path
from typing import Any

from tests.support.history.log import Line, read
from tests.support.history.report import Verdict

_POISON = 3
"""How many attempts a task must have had to be poison."""

FINAL = frozenset({"succeeded", "failed", "cancelled", "expired", "upstream_failed", "skipped"})


def check(path: Path) -> Verdict:
    """Read a history and judge it."""
    judge = _Judge()
    for line in read(path):
        judge.hear(line)
    judge.conclude()
    return judge.verdict


class _Judge:
    def __init__(self) -> None:
        self.verdict = Verdict()
        self._expected: dict[str, list[str]] = {}
        self._runs: dict[str, set[str]] = defaultdict(set)
        self._starts: Counter[tuple[str, str, str, int]] = Counter()
        self._stored: dict[str, Line] = {}
        self._heard: dict[str, set[str]] = defaultdict(set)
        self._ends: dict[str, str] = {}
        self._began: dict[tuple[str, str, int], float] = {}
        self._ended: dict[tuple[str, str, int], tuple[str, float]] = {}
        self._again: dict[str, list[float]] = defaultdict(list)
        self._single = self._by_events = False
        self._over = False
        self._first_s: float | None = None

    def hear(self, line: Line) -> None:
        if self._first_s is None:
            self._first_s = line["at"]
        heed = getattr(self, f"_on_{line['what']}", None)
        if heed is not None:  # faults and mails are for people
            heed(line)

    def _on_campaign(self, line: Line) -> None:
        self.verdict.campaign, self.verdict.seed = line["name"], line["seed"]
        self._single = line.get("single", False)
        self._by_events = line.get("witness") == "events"

    def _on_submitted(self, line: Line) -> None:
        self._expected[line["key"]] = line["expected"]

    def _on_accepted(self, line: Line) -> None:
        self._runs[line["key"]].add(line["run"])

    def _on_start(self, line: Line) -> None:
        self._starts[line["kind"], line["run"], line["task"], line["attempt"]] += 1
        self._began.setdefault((line["run"], line["task"], line["attempt"]), line["at"])

    def _on_end(self, line: Line) -> None:
        self._ended[line["run"], line["task"], line["attempt"]] = line["host"], line["at"]

    def _on_again(self, line: Line) -> None:
        self._again[line["host"]].append(line["at"])

    def _on_heard(self, line: Line) -> None:
        self._heard[line["key"]].add(line["state"])

    def _on_over(self, line: Line) -> None:
        self.verdict.trials += line.get("trials", 1)

    def _on_counted(self, line: Line) -> None:
        self.verdict.counts.update(line["names"])

    def _on_wrong(self, line: Line) -> None:
        self.verdict.found[line.get("kind", "unexpected")].append(line["text"])

    def _on_stored(self, line: Line) -> None:
        self._stored[line["run"]] = line

    def _on_strays(self, line: Line) -> None:
        self.verdict.strays = line["count"]

    def _on_ended(self, line: Line) -> None:
        self._over = True
        self.verdict.seconds = line["at"] - (self._first_s or 0.0)

    def _on_figure(self, line: Line) -> None:
        name, value, limit = line["name"], line["value"], line.get("limit")
        about = f"{name} of {line.get('target', '?')}"
        if limit is not None:
            self.verdict.limits[name] = limit
        if value is None:
            self.verdict.found["late"].append(f"{about}: never seen")
            return
        self.verdict.figures[name].append(value)
        if limit is not None and value > limit:
            self.verdict.found["late"].append(f"{about}: {value:g}, at most {limit:g}")

    def conclude(self) -> None:
        found = self.verdict.found
        if not self._over:
            found["unexpected"].append("the history has no end: the campaign was stopped, and nothing was audited")
        self.verdict.runs = len(self._runs)
        for key, expected in self._expected.items():
            runs = self._runs.get(key, set())
            if not runs:
                found["unexpected"].append(f"{key}: submitted and never answered")
            if len(runs) > 1:
                found["doubled"].append(f"{key} has {len(runs)} runs: {', '.join(sorted(runs))}")
            if self._by_events:
                self._judge_events(key, runs, expected)
            for run in runs if self._stored or not self._by_events else ():
                self._judge_run(key, run, expected)
        for (kind, run, task, attempt), times in self._starts.items():
            if kind == "job" and times > 1:
                found["doubled"].append(f"attempt {run}/{task}/{attempt} started {times} times")
        self.verdict.ends.update(self._ends.values())
        self._count_overlaps()

    def _count_overlaps(self) -> None:
        for (run, task, attempt), (host, ended_s) in self._ended.items():
            if not attempt:
                continue  # a call does not know it
            began_s, next_s = (self._began.get((run, task, one)) for one in (attempt, attempt + 1))
            self.verdict.ran_on += next_s is not None and next_s < ended_s
            self.verdict.taken_back += began_s is not None and any(
                began_s < again_s < ended_s for again_s in self._again[host]
            )

    def _judge_events(self, key: str, runs: set[str], expected: list[str]) -> None:
        found, ends = self.verdict.found, sorted(self._heard[key])
        if runs and not ends:
            found["lost"].append(f"{key}: run {min(runs)} was accepted and never ended")
        elif len(ends) > 1:
            found["doubled"].append(f"{key} ended as {' and as '.join(ends)}")
        elif runs:
            self._judge_end(key, min(runs), ends[0], expected)

    def _judge_end(self, key: str, run: str, state: str, expected: list[str]) -> None:
        if self._ends.setdefault(run, state) != state:
            told = f"{key}: a client heard that run {run} is {self._ends[run]}, and the store has {state}"
            self.verdict.found["unexpected"].append(told)
        elif state not in expected:
            wanted = " or ".join(expected)
            self.verdict.found["unexpected"].append(f"{key}: run {run} is {state}; it should be {wanted}")

    def _judge_run(self, key: str, run: str, expected: list[str]) -> None:
        found, row = self.verdict.found, self._stored.get(run)
        if row is None:
            found["lost"].append(f"{key}: run {run} was accepted and is not in the store")
            return
        if row["state"] not in FINAL:
            tasks = "; ".join(f"{name} {state}" for name, _, state, *_ in row["tasks"][:4]) or "not taken up"
            found["lost"].append(f"{key}: run {run} is {row['state']}: {tasks}")
            return
        poisoned = [task for task in row["tasks"] if task[5] == "poison" and task[3] >= _POISON]
        self.verdict.poisoned += len(poisoned)
        self._judge_end(key, run, row["state"], [*expected, "failed"] if poisoned else expected)
        for task in row["tasks"]:
            self._judge_task(run, task, row["n"])
        outputs = {task[0]: task[4] for task in row["tasks"]}
        if outputs.get("adds") and (missing := outputs["adds"]["tasks"].keys() - outputs.keys()):
            found["lost"].append(f"{key}: run {run} does not have the added task {min(missing)}")

    def _judge_task(self, run: str, task: list[Any], n: int) -> None:
        found = self.verdict.found
        name, kind, state, attempt, output, _, *unclaimed = task  # the number of attempts that no worker claimed
        self.verdict.tasks += 1
        self.verdict.anew += attempt > 1
        is_repeated = (
            attempt - sum(unclaimed) > 1 or self._starts["call", run, name, 0] > 1
        )  # direct calls need no claim
        if self._single and attempt > 1 and is_repeated:
            found["doubled"].append(f"{run}/{name} was taken from a worker that lived: it has {attempt} attempts")
        if state not in FINAL:
            found["stuck"].append(f"{run}/{name} is {state} in a run that has ended")
        if state != "succeeded":
            return
        if kind == "job" and output != attempt:
            found["doubled"].append(f"{run}/{name}: attempt {attempt} has the result of attempt {output}")
        if kind == "call" and name != "adds" and output != _right(name, n):
            found["unexpected"].append(f"{run}/{name} has the result {output}; {_right(name, n)} is right")
        if name in ("fourfold", "long") and kind == "call" and self._starts["call", run, name, 0] > attempt:
            times = self._starts["call", run, name, 0]
            found["doubled"].append(f"the call {run}/{name} started {times} times in {attempt} attempts")


def _right(name: str, n: int) -> int:
    """Return the right result of a call; see `load`."""
    if name in ("double", "long"):
        return 2 * n
    if name == "fourfold":
        return 4 * n
    return 2 if name == "after" else 2 * int(name.removeprefix("t"))
