"""The result of checking a history, and its formatting as a table and as JSON."""

from __future__ import annotations

import json
import sys
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

FINAL_STATES = ("succeeded", "failed", "cancelled")
_MAX_PRINTED = 30


@dataclass(slots=True)
class CampaignReport:
    """The counts, measurements and violations that were found in a history."""

    campaign: str = ""
    seed: int = 0
    runs: int = 0
    tasks: int = 0
    trials: int = 0
    requeued: int = 0
    """The number of tasks that needed more than one attempt. If it is zero, the campaign did not exercise recovery."""
    final_states: Counter[str] = field(default_factory=Counter)
    """The number of runs in each final state."""
    recovered: int = 0
    """The number of jobs that kept running when their worker was killed, and finished in the same attempt."""
    overlapped: int = 0
    """The number of attempts that still ran after the next one began. A paused host may briefly run on when resumed."""
    discarded_s: float = 0.0
    """The time of job attempts that were repeated. One that logged no end counts until the next one started."""
    poisoned: int = 0
    """The number of tasks that were correctly quarantined because their workers were killed three times."""
    stale_reports: int = 0
    """The number of late or foreign reports that were recorded but not applied."""
    violations: dict[str, list[str]] = field(
        default_factory=lambda: {kind: [] for kind in ("lost", "duplicated", "stuck", "unexpected", "late")}
    )
    metrics: dict[str, list[float]] = field(default_factory=lambda: defaultdict(list))
    counts: Counter[str] = field(default_factory=Counter)
    """The campaign's own counters, such as the number of faults of each kind."""
    limits: dict[str, float] = field(default_factory=dict)
    goals: dict[str, float] = field(default_factory=dict)
    """The expected maximum of each measurement that no guarantee limits."""
    seconds: float = 0.0

    @property
    def failures(self) -> int:
        return sum(len(values) for values in self.violations.values())

    @property
    def bound(self) -> float | None:
        """The upper bound on the failure rate at 95 % confidence, or `None` if there were failures or no trials."""
        return min(1.0, 3 / self.trials) if self.trials and not self.failures else None

    @property
    def messages(self) -> list[str]:
        """One message for each violation."""
        return [f"{kind}: {message}" for kind, values in self.violations.items() for message in values]

    def to_dict(self) -> dict[str, Any]:
        """Return the report as a dictionary for the JSON output."""
        metrics = {
            name: {
                "n": len(values),
                "p50": _get_quantile(values, 0.5),
                "max": _get_quantile(values, 1.0),
                "limit": self.limits.get(name),
                "goal": self.goals.get(name),
            }
            for name, values in self.metrics.items()
        }
        return {
            "campaign": self.campaign,
            "seed": self.seed,
            "trials": self.trials,
            **{kind: len(values) for kind, values in self.violations.items()},
            **({"counts": dict(sorted(self.counts.items()))} if self.counts else {}),
            "bound_95": None if self.bound is None else round(self.bound, 5),
            "runs": self.runs,
            **{end: self.final_states[end] for end in FINAL_STATES},
            "tasks": self.tasks,
            "requeued": self.requeued,
            "recovered": self.recovered,
            "overlapped": self.overlapped,
            "discarded_s": round(self.discarded_s, 1),
            "poisoned": self.poisoned,
            "stale_reports": self.stale_reports,
            "metrics": metrics,
            "seconds": round(self.seconds, 1),
        }

    def format_table(self) -> str:
        """Return the report as a human-readable table."""
        bound = "-" if self.bound is None else f"{float(format(100 * self.bound, '.2g')):g} %"
        rows = [("trials", f"{self.trials}"), *((kind, f"{len(values)}") for kind, values in self.violations.items())]
        rows += [("failures below (95 %)", bound), ("runs, tasks", f"{self.runs:,}, {self.tasks:,}")]
        rows += [("ended as", ", ".join(f"{end} {self.final_states[end]:,}" for end in FINAL_STATES))]
        rows += [("recovered by a new worker", f"{self.recovered:,}")]
        rows += [("tasks requeued", f"{self.requeued:,}"), ("of which kept running", f"{self.overlapped:,}")]
        rows += [("discarded work, s (at most)", f"{self.discarded_s:,.0f}")]
        rows += [("quarantined as poison", f"{self.poisoned:,}")]
        rows += [("late reports, not applied", f"{self.stale_reports:,}")]
        rows += [(name.replace("_", " "), f"{count:,}") for name, count in sorted(self.counts.items())]
        for name, values in self.metrics.items():
            limit = f", at most {self.limits[name]:g}" if name in self.limits else ""
            if name in self.goals:
                missed = sum(value > self.goals[name] for value in values)
                limit += f", {missed} above the goal of {self.goals[name]:g}"
            rows.append(
                (
                    name,
                    f"p50 {_get_quantile(values, 0.5):g}, max {_get_quantile(values, 1.0):g} of {len(values)}{limit}",
                )
            )
        rows.append(("seconds", f"{self.seconds:.0f}"))
        width = max(len(name) for name, _ in rows)
        title = f"{self.campaign}, seed {self.seed}"
        return "\n".join([title, "-" * len(title), *(f"{name:<{width}}  {value}" for name, value in rows)])

    def print_report(self, path: Path) -> int:
        """Print the violations and the table to stderr and one line of JSON to stdout, and return the exit code."""
        for kind, messages in self.violations.items():
            for message in messages[:_MAX_PRINTED]:
                print(f"{kind}: {message}", file=sys.stderr)
            if len(messages) > _MAX_PRINTED:
                print(f"{kind}: and {len(messages) - _MAX_PRINTED} more; see {path}", file=sys.stderr)
        print(self.format_table(), file=sys.stderr)
        print(json.dumps(self.to_dict()), flush=True)
        return 1 if self.failures else 0


def _get_quantile(values: list[float], share: float) -> float:
    ascending = sorted(values)
    return round(ascending[min(len(ascending) - 1, int(len(ascending) * share))], 2)
