"""A deployed workflow with a few occurrences, and the checks on its final history."""

from __future__ import annotations

from datetime import timedelta
from random import Random

from tests.simulation.loop import START_S
from tests.simulation.store import START_TIME, SimDatabase
from warrener.formats.timezones import format_timestamp
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.spec.schedule import serialize_schedule
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.changes import ChangeSet, RunChanges, ScheduleChanges
from warrener_services.control_plane.db.rows.schedules import WorkflowDeploymentRow, get_schedule_shard
from warrener_services.control_plane.runs.run_admission import build_definition_row

_START = START_TIME + timedelta(seconds=START_S - 1)  # This is a multiple of the schedule's interval.
_NAME, _STEP, _OCCURRENCES = "default/timed", timedelta(seconds=9), 5
_AFTER_THE_LAST = {"awaits": [{"workflow": "self", "runs": f"SECOND-{_STEP.seconds}", "skipped": "ok"}]}
_FORBIDDEN_ROWS = {
    "a logical time has two runs": "runs WHERE origin_type NOT NULL GROUP BY logical_time HAVING count(*) > 1",
    "a run has no occurrence": "runs WHERE origin_type NOT NULL AND id NOT IN (SELECT run FROM occurrences WHERE "
    "run NOT NULL)",
    "an occurrence has lost its run": "occurrences WHERE run NOT NULL AND run NOT IN (SELECT id FROM runs)",
    "an occurrence is still waiting": "occurrences WHERE state = 'waiting'",
    "a run has not finished": "runs WHERE origin_type NOT NULL AND finished_at IS NULL",
    "occurrences are missing": "schedules WHERE (SELECT count(*) FROM occurrences WHERE origin_type = 'schedule') != "
    f"{_OCCURRENCES}",
    "a schedule refresh is left": "schedule_refreshes",
    "a task has begun, and the run in its window did not succeed": f"""tasks t JOIN runs r ON r.id = t.run
        JOIN runs awaited ON awaited.logical_time = r.logical_time - {_STEP.seconds}e6
        WHERE t.spec LIKE '%SECOND-%' AND t.attempt > 0 AND awaited.state != 'succeeded'""",
    "a window has failed without a failed run": f"""tasks t JOIN runs r ON r.id = t.run
        WHERE t.state = 'upstream_failed' AND r.origin_type NOT NULL AND r.logical_time - {_STEP.seconds}e6 NOT IN
        (SELECT logical_time FROM runs WHERE origin_type NOT NULL AND state IN ('failed', 'cancelled'))""",
}


def deploy(seed: int, shards: int, tx: Transaction) -> None:
    """Deploy the seed's workflow unless it exists."""
    rng = Random(f"schedule {seed}")
    schedule = {
        "every": _STEP.seconds,
        "from": format_timestamp(_START + _STEP),
        "until": format_timestamp(_START + (_OCCURRENCES + 1) * _STEP),
        "misfire_after": 4,
        "misfire": rng.choice(("skip", "latest", "all")),
        "jitter": rng.choice((0, 5)),
        "overlap": rng.choice(("queue", "skip", "replace_waiting", "cancel_running", "allow")),
    }
    top = {"workflow": "timed", "schedule": schedule, **rng.choice(({}, {"concurrency": {"key": "timed"}}))}
    if schedule["overlap"] == "queue":
        schedule |= rng.choice(({}, {"order": "newest_first"}, {"misfire": "all", "max_waiting": 1}))
    # Otherwise a run could occupy the place that the run it waits for needs.
    if "concurrency" not in top and "order" not in schedule:
        top |= rng.choice(({}, _AFTER_THE_LAST, _AFTER_THE_LAST))
    definition = WorkflowDefinition.parse(
        {**top, "params": {"p": 0}, "tasks": {"t0": {"call": {"function": "app.f"}, "retries": 0}}}
    )
    version = WorkflowDeploymentRow(
        _NAME, 1, definition.digest, serialize_schedule(top), _START, "tester", "tester", _START
    )
    if not tx.schedules.load([_NAME]):
        shard = get_schedule_shard(_NAME, shards)
        tx.write(
            ChangeSet(
                runs=RunChanges(definitions=[build_definition_row(definition)]),
                schedules=ScheduleChanges(refreshes=[(shard, _NAME)]),
            )
        )
        tx.schedules.deploy(version, shard)


def list_schedule_violations(database: SimDatabase) -> list[str]:
    """Return a description of everything that is wrong or still incomplete."""
    return [
        description
        for description, rows in _FORBIDDEN_ROWS.items()
        if database.connection.execute(f"SELECT 1 FROM {rows}").fetchall()
    ]
