"""The baseline schema.

The schema is written out and does not import `warrener.db.tables`, so that later migrations always start from the
same tables. Until the first release, change this file in place, together with `tables.py`.

Timestamps are `BigInteger` columns that hold microseconds since 1970.
"""

import sqlalchemy as sa
from alembic import op

revision = "0001"
down_revision = None

_SERIAL = sa.BigInteger().with_variant(sa.Integer(), "sqlite")


def upgrade() -> None:  # noqa: PLR0915 - one statement for each table and index
    op.create_table(
        "installation",
        sa.Column("id", sa.SmallInteger, nullable=False, autoincrement=False),
        sa.Column("shards", sa.SmallInteger, nullable=False),
        sa.Column("changes", sa.BigInteger),
        sa.PrimaryKeyConstraint("id"),
    )

    op.create_table(
        "restore_points",
        sa.Column("number", sa.Integer, nullable=False, autoincrement=False),
        sa.Column("last_run", sa.Text, nullable=False),
        sa.Column("at", sa.BigInteger, nullable=False),
        sa.PrimaryKeyConstraint("number"),
    )

    op.create_table(
        "shards",
        sa.Column("shard", sa.SmallInteger, nullable=False, autoincrement=False),
        sa.Column("leader", sa.Text),
        sa.Column("epoch", sa.BigInteger, nullable=False),
        sa.Column("heartbeat", sa.BigInteger, nullable=False),
        sa.Column("at", sa.BigInteger),
        sa.PrimaryKeyConstraint("shard"),
    )

    op.create_table(
        "schedulers",
        sa.Column("name", sa.Text, nullable=False),
        sa.Column("instance_id", sa.Text, nullable=False),
        sa.Column("heartbeat", sa.BigInteger, nullable=False),
        sa.PrimaryKeyConstraint("name"),
    )

    op.create_table(
        "workflows",
        sa.Column("digest", sa.Text, nullable=False),
        sa.Column("name", sa.Text, nullable=False),
        sa.Column("version", sa.Text, nullable=False),
        sa.Column("definition", sa.Text, nullable=False),
        sa.Column("created_at", sa.BigInteger, nullable=False),
        sa.Column("package", sa.Text),
        sa.PrimaryKeyConstraint("digest"),
    )
    _create_partial_index("workflows_package", "workflows", ["package"], "package IS NOT NULL")

    op.create_table(
        "packages",
        sa.Column("digest", sa.Text, nullable=False),
        sa.Column("key", sa.Text, nullable=False),
        sa.Column("chunks", sa.Text, nullable=False),
        sa.Column("offered_at", sa.BigInteger, nullable=False),
        sa.PrimaryKeyConstraint("digest"),
    )

    op.create_table(
        "package_chunks",
        sa.Column("package", sa.Text, nullable=False),
        sa.Column("digest", sa.Text, nullable=False),
        sa.Column("content", sa.LargeBinary, nullable=False),
        sa.PrimaryKeyConstraint("package", "digest"),
    )

    op.create_table(
        "runs",
        sa.Column("id", sa.Text, nullable=False),
        sa.Column("shard", sa.SmallInteger, nullable=False),
        sa.Column("owner", sa.Text, nullable=False),
        sa.Column("key", sa.Text, nullable=False),
        sa.Column("workflow", sa.Text, nullable=False),
        sa.Column("digest", sa.Text, nullable=False),
        sa.Column("params", sa.Text, nullable=False),
        sa.Column("priority", sa.SmallInteger),
        sa.Column("logical_time", sa.BigInteger),
        sa.Column("state", sa.Text, nullable=False),
        sa.Column("tasks", sa.Integer, nullable=False),
        sa.Column("unfinished", sa.Integer, nullable=False),
        sa.Column("failed", sa.Integer, nullable=False),
        sa.Column("cancelled", sa.Integer, nullable=False),
        sa.Column("site", sa.Text),
        sa.Column("accepted_at", sa.BigInteger, nullable=False),
        sa.Column("finished_at", sa.BigInteger),
        sa.Column("restored_at", sa.BigInteger),
        sa.Column("project", sa.Text, nullable=False, server_default=sa.text("'default'")),
        sa.Column("paused_at", sa.BigInteger),
        sa.Column("final_task_count", sa.Integer),
        sa.Column("on_failure", sa.Text),
        sa.Column("outcome", sa.Text),
        sa.Column("groups", sa.Text),
        sa.Column("parent", sa.Text),
        sa.Column("parent_n", sa.Integer),
        sa.Column("task_class", sa.Text),
        sa.Column("concurrency", sa.Text),
        sa.Column("max_runs", sa.Integer),
        sa.Column("when_full", sa.Text),
        sa.Column("notify", sa.Text),
        sa.Column("blocked", sa.Boolean),
        sa.Column("origin", sa.Text),
        sa.Column("deadline_base_at", sa.BigInteger),
        sa.Column("not_before", sa.BigInteger),
        sa.Column("expires_at", sa.BigInteger),
        sa.Column("cancelled_by_operator", sa.Boolean),
        sa.Column("stale_outputs", sa.Text),
        sa.Column("origin_max", sa.Integer),
        sa.Column("origin_workflow", sa.Text),
        sa.Column("waits_for", sa.Text),
        sa.Column("queue_priority", sa.SmallInteger),
        sa.Column("previous_state", sa.Text),
        sa.Column("previous_finished_at", sa.BigInteger),
        sa.Column("rerun_pending", sa.Boolean),
        sa.Column("retry_class", sa.Text),
        sa.PrimaryKeyConstraint("id"),
        sa.UniqueConstraint("project", "owner", "key", name="runs_project_owner_key"),
    )
    _create_partial_index("runs_accepted", "runs", ["id"], "state = 'accepted' AND blocked IS NOT TRUE")
    _create_partial_index("runs_children", "runs", ["parent", "parent_n"], "parent IS NOT NULL")
    _create_partial_index(
        "runs_concurrent",
        "runs",
        ["concurrency", "blocked", "accepted_at", "id"],
        "concurrency IS NOT NULL AND (finished_at IS NULL OR paused_at IS NOT NULL)",
    )
    _create_partial_index("runs_expires_at", "runs", ["expires_at"], "expires_at IS NOT NULL")
    _create_partial_index(
        "runs_origin_slots",
        "runs",
        ["project", "workflow"],
        "origin IS NOT NULL AND (finished_at IS NULL OR paused_at IS NOT NULL)",
    )
    _create_partial_index(
        "runs_inheriting",
        "runs",
        ["id"],
        "origin_workflow IS NOT NULL AND (finished_at IS NULL OR paused_at IS NOT NULL)",
    )
    _create_partial_index("runs_not_before", "runs", ["not_before"], "not_before IS NOT NULL")
    _create_partial_index("runs_open", "runs", ["accepted_at", "id"], "finished_at IS NULL")
    _create_partial_index("runs_finished", "runs", ["shard", "finished_at", "id"], "finished_at IS NOT NULL")
    _create_partial_index("runs_paused", "runs", ["shard"], "paused_at IS NOT NULL")
    _create_partial_index(
        "runs_queued",
        "runs",
        ["id"],
        "blocked IS TRUE AND finished_at IS NULL AND (previous_state IS NOT NULL OR origin IS NOT NULL)",
    )
    _create_partial_index("runs_with_site", "runs", ["shard"], "finished_at IS NULL AND site IS NOT NULL")
    op.create_index("runs_times", "runs", ["workflow", "logical_time", "accepted_at"])

    op.create_table(
        "tasks",
        sa.Column("run", sa.Text, nullable=False),
        sa.Column("n", sa.Integer, nullable=False),
        sa.Column("shard", sa.SmallInteger, nullable=False),
        sa.Column("name", sa.Text, nullable=False),
        sa.Column("kind", sa.Text, nullable=False),
        sa.Column("task_queue", sa.Text, nullable=False),
        sa.Column("workflow", sa.Text, nullable=False),
        sa.Column("spec", sa.Text, nullable=False),
        sa.Column("templated", sa.Boolean, nullable=False),
        sa.Column("policy", sa.Text, nullable=False),
        sa.Column("priority", sa.SmallInteger, nullable=False),
        sa.Column("slots", sa.Integer, nullable=False),
        sa.Column("deadline_at", sa.BigInteger, nullable=False),
        sa.Column("fanout", sa.Integer, nullable=False),
        sa.Column("state", sa.Text, nullable=False),
        sa.Column("unmet_needs", sa.Integer, nullable=False),
        sa.Column("level", sa.SmallInteger, nullable=False),
        sa.Column("minus_path_s", sa.Double, nullable=False),
        sa.Column("ready_at", sa.BigInteger),
        sa.Column("queued_at", sa.BigInteger),
        sa.Column("due_at", sa.BigInteger),
        sa.Column("attempt", sa.Integer, nullable=False),
        sa.Column("tries", sa.Integer, nullable=False),
        sa.Column("requeues", sa.Integer, nullable=False),
        sa.Column("worker", sa.Text),
        sa.Column("instance_id", sa.Text),
        sa.Column("dispatched_at", sa.BigInteger),
        sa.Column("started_at", sa.BigInteger),
        sa.Column("finished_at", sa.BigInteger),
        sa.Column("cause", sa.Text),
        sa.Column("message", sa.Text),
        sa.Column("exit_code", sa.Integer),
        sa.Column("output", sa.Text),
        sa.Column("project", sa.Text, nullable=False, server_default=sa.text("'default'")),
        sa.Column("join_verdicts", sa.SmallInteger),
        sa.Column("excused", sa.Boolean),
        sa.Column("first_attempt", sa.Integer),
        sa.Column("parent", sa.Integer),
        sa.Column("changed", sa.BigInteger),
        sa.Column("owner", sa.Text, nullable=False),
        sa.PrimaryKeyConstraint("run", "n"),
    )
    _create_partial_index(
        "tasks_ageing",
        "tasks",
        [sa.text("(ready_at - CAST(priority + level AS BIGINT) * 600000000)")],
        "state = 'ready' AND level > 0 AND priority + level > 7",
    )
    _create_partial_index("tasks_due", "tasks", ["due_at"], "due_at IS NOT NULL")
    _create_partial_index(
        "tasks_in_flight", "tasks", ["shard"], "state IN ('dispatched', 'running', 'unreachable', 'cancelling')"
    )
    _create_partial_index(
        "tasks_late", "tasks", ["deadline_at"], "deadline_at < 253370764800000000 AND finished_at IS NULL"
    )
    _create_partial_index(
        "tasks_ready",
        "tasks",
        ["shard", "task_queue", "level", "deadline_at", "queued_at", "minus_path_s", "ready_at", "run", "n"],
        "state = 'ready'",
    )

    op.create_table(
        "run_annotations",
        sa.Column("run", sa.Text, nullable=False),
        sa.Column("n", sa.Integer, nullable=False),
        sa.Column("text", sa.Text, nullable=False),
        sa.PrimaryKeyConstraint("run", "n"),
    )
    _create_partial_index("run_annotations_tag", "run_annotations", ["text", "run"], "n > 0")

    op.create_table(
        "needs",
        sa.Column("run", sa.Text, nullable=False),
        sa.Column("upstream", sa.Integer, nullable=False),
        sa.Column("n", sa.Integer, nullable=False),
        sa.Column("condition", sa.Text),
        sa.PrimaryKeyConstraint("run", "upstream", "n"),
    )

    op.create_table(
        "maps",
        sa.Column("run", sa.Text, nullable=False),
        sa.Column("n", sa.Integer, nullable=False),
        sa.Column("shard", sa.SmallInteger, nullable=False),
        sa.Column("first", sa.Integer, nullable=False),
        sa.Column("size", sa.Integer, nullable=False),
        sa.Column("created", sa.Integer, nullable=False),
        sa.Column("ended", sa.Integer, nullable=False),
        sa.Column("failed", sa.Integer, nullable=False),
        sa.Column("is_open", sa.Boolean, nullable=False),
        sa.PrimaryKeyConstraint("run", "n"),
    )
    _create_partial_index("maps_open", "maps", ["shard"], "is_open")

    op.create_table(
        "items",
        sa.Column("run", sa.Text, nullable=False),
        sa.Column("n", sa.Integer, nullable=False),
        sa.Column("first", sa.Integer, nullable=False),
        sa.Column("items", sa.Text, nullable=False),
        sa.PrimaryKeyConstraint("run", "n", "first"),
    )

    op.create_table(
        "attempts",
        sa.Column("run", sa.Text, nullable=False),
        sa.Column("n", sa.Integer, nullable=False),
        sa.Column("attempt", sa.Integer, nullable=False),
        sa.Column("transition", sa.Text, nullable=False),
        sa.Column("worker", sa.Text),
        sa.Column("dispatched_at", sa.BigInteger),
        sa.Column("started_at", sa.BigInteger),
        sa.Column("ended_at", sa.BigInteger, nullable=False),
        sa.Column("cause", sa.Text),
        sa.Column("message", sa.Text),
        sa.Column("exit_code", sa.Integer),
        sa.PrimaryKeyConstraint("run", "n", "attempt"),
    )

    op.create_table(
        "usage",
        sa.Column("run", sa.Text, nullable=False),
        sa.Column("n", sa.Integer, nullable=False),
        sa.Column("attempt", sa.Integer, nullable=False),
        sa.Column("usage", sa.Text),
        sa.Column("progress", sa.Text),
        sa.PrimaryKeyConstraint("run", "n", "attempt"),
    )

    op.create_table(
        "configuration",
        sa.Column("name", sa.Text, nullable=False),
        sa.Column("value", sa.Text),
        sa.Column("version", sa.Integer, nullable=False),
        sa.Column("at", sa.BigInteger, nullable=False),
        sa.PrimaryKeyConstraint("name"),
        sa.UniqueConstraint("version", name="configuration_version"),
    )

    op.create_table(
        "targets",
        sa.Column("version", sa.Integer, nullable=False, autoincrement=False),
        sa.Column("text", sa.Text, nullable=False),
        sa.Column("by", sa.Text, nullable=False),
        sa.Column("at", sa.BigInteger, nullable=False),
        sa.PrimaryKeyConstraint("version"),
    )

    op.create_table(
        "scheduling",
        sa.Column("version", sa.Integer, nullable=False, autoincrement=False),
        sa.Column("text", sa.Text, nullable=False),
        sa.Column("by", sa.Text, nullable=False),
        sa.Column("at", sa.BigInteger, nullable=False),
        sa.PrimaryKeyConstraint("version"),
    )

    op.create_table(
        "run_times",
        sa.Column("workflow", sa.Text, nullable=False),
        sa.Column("task", sa.Text, nullable=False),
        sa.Column("mean_s", sa.Double, nullable=False),
        sa.Column("at", sa.BigInteger, nullable=False),
        sa.PrimaryKeyConstraint("workflow", "task"),
    )
    op.create_index("run_times_at", "run_times", ["at"])

    op.create_table(
        "drains",
        sa.Column("scope", sa.Text, nullable=False),
        sa.Column("name", sa.Text, nullable=False),
        sa.Column("begins_at", sa.BigInteger),
        sa.Column("ends_at", sa.BigInteger),
        sa.Column("by", sa.Text, nullable=False),
        sa.Column("reason", sa.Text, nullable=False),
        sa.Column("at", sa.BigInteger, nullable=False),
        sa.PrimaryKeyConstraint("scope", "name"),
    )

    op.create_table(
        "limits",
        sa.Column("name", sa.Text, nullable=False),
        sa.Column("maximum", sa.Integer, nullable=False),
        sa.Column("starts", sa.Integer),
        sa.Column("per_s", sa.Double),
        sa.Column("burst", sa.Integer),
        sa.Column("by", sa.Text, nullable=False),
        sa.Column("reason", sa.Text, nullable=False),
        sa.Column("at", sa.BigInteger, nullable=False),
        sa.PrimaryKeyConstraint("name"),
    )

    op.create_table(
        "buckets",
        sa.Column("name", sa.Text, nullable=False),
        sa.Column("tokens", sa.Double, nullable=False),
        sa.Column("at", sa.BigInteger, nullable=False),
        sa.Column("full_at", sa.BigInteger, nullable=False),
        sa.PrimaryKeyConstraint("name"),
    )

    op.create_table(
        "retained_limits",
        sa.Column("run", sa.Text, nullable=False),
        sa.Column("n", sa.Integer, nullable=False),
        sa.Column("name", sa.Text, nullable=False),
        sa.Column("weight", sa.Integer, nullable=False),
        sa.Column("shard", sa.SmallInteger, nullable=False),
        sa.Column("at", sa.BigInteger, nullable=False),
        sa.PrimaryKeyConstraint("run", "n", "name"),
    )

    op.create_table(
        "holds",
        sa.Column("id", sa.Text, nullable=False),
        sa.Column("name", sa.Text, nullable=False),
        sa.Column("weight", sa.Integer, nullable=False),
        sa.Column("by", sa.Text, nullable=False),
        sa.Column("reason", sa.Text, nullable=False),
        sa.Column("at", sa.BigInteger, nullable=False),
        sa.Column("until", sa.BigInteger, nullable=False),
        sa.PrimaryKeyConstraint("id"),
    )

    op.create_table(
        "share_usage",
        sa.Column("task_queue", sa.Text, nullable=False),
        sa.Column("key", sa.Text, nullable=False),
        sa.Column("scheduler", sa.Text, nullable=False),
        sa.Column("slot_s", sa.Double, nullable=False),
        sa.Column("at", sa.BigInteger, nullable=False),
        sa.PrimaryKeyConstraint("task_queue", "key", "scheduler"),
    )

    op.create_table(
        "limit_allocations",
        sa.Column("name", sa.Text, nullable=False),
        sa.Column("scheduler", sa.Text, nullable=False),
        sa.Column("size", sa.Integer, nullable=False),
        sa.Column("used", sa.Integer, nullable=False),
        sa.Column("wanted", sa.Integer, nullable=False),
        sa.Column("max_weight", sa.Integer, nullable=False),
        sa.Column("starved_rounds", sa.Integer, nullable=False),
        sa.PrimaryKeyConstraint("name", "scheduler"),
    )

    op.create_table(
        "quarantines",
        sa.Column("host", sa.Text, nullable=False),
        sa.Column("failure_count", sa.Integer, nullable=False),
        sa.Column("quarantine_count", sa.Integer, nullable=False),
        sa.Column("until", sa.BigInteger),
        sa.Column("reason", sa.Text, nullable=False),
        sa.Column("at", sa.BigInteger, nullable=False),
        sa.PrimaryKeyConstraint("host"),
    )

    op.create_table(
        "worker_crashes",
        sa.Column("run", sa.Text, nullable=False),
        sa.Column("n", sa.Integer, nullable=False),
        sa.Column("attempt", sa.Integer, nullable=False),
        sa.Column("shard", sa.SmallInteger, nullable=False),
        sa.Column("worker", sa.Text, nullable=False),
        sa.Column("instance_id", sa.Text, nullable=False),
        sa.Column("at", sa.BigInteger, nullable=False),
        sa.PrimaryKeyConstraint("run", "n", "attempt"),
    )
    op.create_index("worker_crashes_instance_id", "worker_crashes", ["instance_id"])
    op.create_index("worker_crashes_shard", "worker_crashes", ["shard"])

    op.create_table(
        "outbox",
        sa.Column("message_id", sa.Text, nullable=False),
        sa.Column("shard", sa.SmallInteger, nullable=False),
        sa.Column("exchange", sa.Text, nullable=False),
        sa.Column("routing_key", sa.Text, nullable=False),
        sa.Column("kind", sa.Text, nullable=False),
        sa.Column("body", sa.LargeBinary, nullable=False),
        sa.Column("priority", sa.SmallInteger, nullable=False),
        sa.Column("mandatory", sa.Boolean, nullable=False),
        sa.Column("correlation_id", sa.Text),
        sa.Column("headers", sa.Text, nullable=False),
        sa.PrimaryKeyConstraint("message_id"),
    )

    op.create_table(
        "inbox",
        sa.Column("message_id", sa.Text, nullable=False),
        sa.Column("at", sa.BigInteger, nullable=False),
        sa.PrimaryKeyConstraint("message_id"),
    )
    op.create_index("inbox_at", "inbox", ["at"])

    op.create_table(
        "run_commands",
        sa.Column("id", _SERIAL, nullable=False, autoincrement=True),
        sa.Column("shard", sa.SmallInteger, nullable=False),
        sa.Column("run", sa.Text, nullable=False),
        sa.Column("action", sa.Text, nullable=False),
        sa.Column("at", sa.BigInteger, nullable=False),
        sa.Column("reason", sa.Text),
        sa.Column("detail", sa.Text),
        sa.Column("actor", sa.Text),
        sa.Column("deferred", sa.Boolean),
        sa.PrimaryKeyConstraint("id"),
    )
    _create_partial_index("run_commands_grants", "run_commands", ["id"], "action = 'admit'")
    op.create_index("run_commands_run", "run_commands", ["run", "id"])
    _create_partial_index("run_commands_shard", "run_commands", ["shard", "id"], "deferred IS NOT TRUE")

    op.create_table(
        "audit_entries",
        sa.Column("id", _SERIAL, nullable=False, autoincrement=True),
        sa.Column("run", sa.Text, nullable=False),
        sa.Column("action", sa.Text, nullable=False),
        sa.Column("at", sa.BigInteger, nullable=False),
        sa.Column("actor", sa.Text),
        sa.Column("reason", sa.Text),
        sa.Column("detail", sa.Text),
        sa.Column("problem", sa.Text),
        sa.PrimaryKeyConstraint("id"),
    )
    op.create_index("audit_entries_run", "audit_entries", ["run"])

    op.create_table(
        "logs",
        sa.Column("run", sa.Text, nullable=False),
        sa.Column("n", sa.Integer, nullable=False),
        sa.Column("attempt", sa.Integer, nullable=False),
        sa.Column("stream", sa.Text, nullable=False),
        sa.Column("start", sa.Integer, nullable=False),
        sa.Column("text", sa.Text, nullable=False),
        sa.Column("at", sa.Integer),
        sa.PrimaryKeyConstraint("run", "n", "attempt", "stream", "start"),
    )

    op.create_table(
        "stale_reports",
        sa.Column("id", _SERIAL, nullable=False, autoincrement=True),
        sa.Column("run", sa.Text, nullable=False),
        sa.Column("n", sa.Integer, nullable=False),
        sa.Column("attempt", sa.Integer, nullable=False),
        sa.Column("worker", sa.Text, nullable=False),
        sa.Column("reason", sa.Text, nullable=False),
        sa.Column("report", sa.Text, nullable=False),
        sa.Column("at", sa.BigInteger, nullable=False),
        sa.PrimaryKeyConstraint("id"),
    )
    op.create_index("stale_reports_run", "stale_reports", ["run", "n"])

    op.create_table(
        "dead_letters",
        sa.Column("id", _SERIAL, nullable=False, autoincrement=True),
        sa.Column("message_id", sa.Text, nullable=False),
        sa.Column("reason", sa.Text, nullable=False),
        sa.Column("exchange", sa.Text, nullable=False),
        sa.Column("routing_key", sa.Text, nullable=False),
        sa.Column("kind", sa.Text, nullable=False),
        sa.Column("body", sa.LargeBinary, nullable=False),
        sa.Column("headers", sa.Text, nullable=False),
        sa.Column("at", sa.BigInteger, nullable=False),
        sa.Column("project", sa.Text, nullable=False, server_default=sa.text("'default'")),
        sa.PrimaryKeyConstraint("id"),
        sa.UniqueConstraint("message_id", name="dead_letters_message"),
    )

    op.create_table(
        "alerts",
        sa.Column("id", _SERIAL, nullable=False, autoincrement=True),
        sa.Column("message_id", sa.Text),
        sa.Column("incident", sa.Text, nullable=False),
        sa.Column("kind", sa.Text, nullable=False),
        sa.Column("subject", sa.Text, nullable=False),
        sa.Column("severity", sa.Text, nullable=False),
        sa.Column("site", sa.Text, nullable=False),
        sa.Column("owner", sa.Text, nullable=False),
        sa.Column("text", sa.Text, nullable=False),
        sa.Column("cause", sa.Text, nullable=False),
        sa.Column("suggested_command", sa.Text, nullable=False),
        sa.Column("excerpt", sa.Text, nullable=False),
        sa.Column("resolved", sa.Boolean, nullable=False),
        sa.Column("at", sa.BigInteger, nullable=False),
        sa.Column("processed_at", sa.BigInteger),
        sa.Column("repeats", sa.Integer, nullable=False, server_default=sa.text("0")),
        sa.Column("resolved_at", sa.BigInteger),
        sa.Column("resolution", sa.Text),
        sa.Column("acked_at", sa.BigInteger),
        sa.Column("acked_by", sa.Text),
        sa.Column("note", sa.Text),
        sa.Column("project", sa.Text, nullable=False, server_default=sa.text("'default'")),
        sa.PrimaryKeyConstraint("id"),
        sa.UniqueConstraint("message_id", name="alerts_message"),
    )
    op.create_index("alerts_incident", "alerts", ["incident", "id"])
    _create_partial_index("alerts_unprocessed", "alerts", ["id"], "processed_at IS NULL")

    op.create_table(
        "notifications",
        sa.Column("id", _SERIAL, nullable=False, autoincrement=True),
        sa.Column("token", sa.Text, nullable=False),
        sa.Column("destination", sa.Text, nullable=False),
        sa.Column("group", sa.Text, nullable=False),
        sa.Column("content", sa.Text, nullable=False),
        sa.Column("opened_at", sa.BigInteger, nullable=False),
        sa.Column("due_at", sa.BigInteger, nullable=False),
        sa.Column("window_s", sa.Double, nullable=False),
        sa.Column("next_try_at", sa.BigInteger, nullable=False),
        sa.Column("tries", sa.Integer, nullable=False),
        sa.Column("sealed", sa.Boolean, nullable=False),
        sa.Column("claimed_by", sa.Text),
        sa.Column("ended_at", sa.BigInteger),
        sa.Column("outcome", sa.Text),
        sa.PrimaryKeyConstraint("id"),
        sa.UniqueConstraint("token", name="notifications_token"),
    )
    op.create_index("notifications_group", "notifications", ["destination", "group", "id"])
    _create_partial_index("notifications_waiting", "notifications", ["next_try_at"], "ended_at IS NULL")

    op.create_table(
        "email_addresses",
        sa.Column("owner", sa.Text, nullable=False),
        sa.Column("address", sa.Text),
        sa.Column("pending_address", sa.Text),
        sa.Column("code_digest", sa.Text),
        sa.Column("set_at", sa.BigInteger, nullable=False),
        sa.PrimaryKeyConstraint("owner"),
    )

    op.create_table(
        "deployed",
        sa.Column("schedule", sa.Text, nullable=False),
        sa.Column("version", sa.Integer, nullable=False),
        sa.Column("digest", sa.Text),
        sa.Column("rule", sa.Text),
        sa.Column("since", sa.BigInteger, nullable=False),
        sa.Column("owner", sa.Text, nullable=False),
        sa.Column("by", sa.Text, nullable=False),
        sa.Column("at", sa.BigInteger, nullable=False),
        sa.PrimaryKeyConstraint("schedule", "version"),
    )
    op.create_index("deployed_digest", "deployed", ["digest"])

    op.create_table(
        "schedules",
        sa.Column("name", sa.Text, nullable=False),
        sa.Column("shard", sa.SmallInteger, nullable=False),
        sa.Column("version", sa.Integer, nullable=False),
        sa.Column("paused_at", sa.BigInteger),
        sa.Column("pause_reason", sa.Text, nullable=False),
        sa.Column("cursor", sa.BigInteger, nullable=False),
        sa.Column("next_at", sa.BigInteger),
        sa.Column("due_at", sa.BigInteger),
        sa.Column("waiting", sa.Integer, nullable=False),
        sa.Column("backfilled_until", sa.BigInteger),
        sa.Column("is_lagging", sa.Boolean, nullable=False),
        sa.PrimaryKeyConstraint("name"),
    )
    _create_partial_index("schedules_due", "schedules", ["due_at"], "due_at IS NOT NULL")

    op.create_table(
        "schedule_refreshes",
        sa.Column("id", _SERIAL, nullable=False, autoincrement=True),
        sa.Column("shard", sa.SmallInteger, nullable=False),
        sa.Column("schedule", sa.Text, nullable=False),
        sa.PrimaryKeyConstraint("id"),
    )

    op.create_table(
        "occurrences",
        sa.Column("schedule", sa.Text, nullable=False),
        sa.Column("logical_time", sa.BigInteger, nullable=False),
        sa.Column("origin", sa.Text, nullable=False),
        sa.Column("offset_s", sa.Integer, nullable=False),
        sa.Column("tz", sa.Text, nullable=False),
        sa.Column("version", sa.Integer, nullable=False),
        sa.Column("at", sa.BigInteger, nullable=False),
        sa.Column("state", sa.Text, nullable=False),
        sa.Column("reason", sa.Text),
        sa.Column("detail", sa.Text),
        sa.Column("run", sa.Text),
        sa.Column("run_state", sa.Text),
        sa.Column("run_finished_at", sa.BigInteger),
        sa.PrimaryKeyConstraint("schedule", "logical_time", "origin"),
    )
    op.create_index("occurrences_at", "occurrences", ["at"])
    _create_partial_index("occurrences_waiting", "occurrences", ["schedule", "logical_time"], "state = 'waiting'")

    op.create_table(
        "compacted_occurrences",
        sa.Column("schedule", sa.Text, nullable=False),
        sa.Column("day", sa.BigInteger, nullable=False),
        sa.Column("started", sa.Integer, nullable=False),
        sa.Column("skipped", sa.Integer, nullable=False),
        sa.Column("seconds", sa.LargeBinary, nullable=False),
        sa.Column("skipped_seconds", sa.LargeBinary, nullable=False),
        sa.Column("first_clock_at", sa.BigInteger),
        sa.PrimaryKeyConstraint("schedule", "day"),
    )

    op.create_table(
        "run_outcomes",
        sa.Column("run", sa.Text, nullable=False),
        sa.Column("workflow", sa.Text, nullable=False),
        sa.Column("time", sa.BigInteger, nullable=False),
        sa.Column("state", sa.Text),
        sa.Column("finished_at", sa.BigInteger, nullable=False),
        sa.PrimaryKeyConstraint("run"),
    )
    op.create_index("run_outcomes_times", "run_outcomes", ["workflow", "time", "run"])

    op.create_table(
        "backfills",
        sa.Column("id", sa.Text, nullable=False),
        sa.Column("schedule", sa.Text, nullable=False),
        sa.Column("version", sa.Integer, nullable=False),
        sa.Column("begins_at", sa.BigInteger, nullable=False),
        sa.Column("ends_at", sa.BigInteger, nullable=False),
        sa.Column("parallel", sa.Integer, nullable=False),
        sa.Column("newest_first", sa.Boolean, nullable=False),
        sa.Column("force", sa.Boolean, nullable=False),
        sa.Column("only_failed", sa.Boolean, nullable=False, server_default=sa.text("false")),
        sa.Column("task_class", sa.Text),
        sa.Column("total", sa.Integer, nullable=False),
        sa.Column("by", sa.Text, nullable=False),
        sa.Column("at", sa.BigInteger, nullable=False),
        sa.Column("desired_state", sa.Text, nullable=False),
        sa.Column("cursor", sa.BigInteger, nullable=False),
        sa.Column("started", sa.Integer, nullable=False),
        sa.Column("existing", sa.Integer, nullable=False),
        sa.Column("refused", sa.Integer, nullable=False),
        sa.Column("finished_at", sa.BigInteger),
        sa.PrimaryKeyConstraint("id"),
    )
    op.create_index("backfills_schedule", "backfills", ["schedule", "finished_at"])

    op.create_table(
        "journal",
        sa.Column("id", sa.SmallInteger, nullable=False, autoincrement=False),
        sa.Column("offset", sa.BigInteger, nullable=False),
        sa.PrimaryKeyConstraint("id"),
    )

    op.create_table(
        "inbox_items",
        sa.Column("id", _SERIAL, nullable=False, autoincrement=True),
        sa.Column("type", sa.Text, nullable=False),
        sa.Column("subject", sa.Text, nullable=False),
        sa.Column("body", sa.Text, nullable=False),
        sa.Column("at", sa.BigInteger, nullable=False),
        sa.PrimaryKeyConstraint("id"),
    )

    op.create_table(
        "wakeups",
        sa.Column("id", _SERIAL, nullable=False, autoincrement=True),
        sa.Column("shard", sa.BigInteger, nullable=False),
        sa.Column("run", sa.Text, nullable=False),
        sa.Column("n", sa.BigInteger, nullable=False),
        sa.Column("ticket", sa.Text, nullable=False),
        sa.Column("reason", sa.Text, nullable=False),
        sa.Column("message", sa.Text, nullable=False),
        sa.Column("value", sa.Text, nullable=False),
        sa.PrimaryKeyConstraint("id"),
    )

    op.create_table(
        "entries",
        sa.Column("offset", sa.BigInteger, nullable=False, autoincrement=False),
        sa.Column("topic", sa.Text, nullable=False),
        sa.Column("key", sa.Text, nullable=False),
        sa.Column("body", sa.Text, nullable=False),
        sa.Column("at", sa.BigInteger, nullable=False),
        sa.Column("due_at", sa.BigInteger, nullable=False),
        sa.PrimaryKeyConstraint("offset"),
    )
    op.create_index("entries_due_at", "entries", ["due_at"])
    op.create_index("entries_key_topic_offset", "entries", ["key", "topic", "offset"])
    op.create_index("entries_topic_offset", "entries", ["topic", "offset"])

    op.create_table(
        "datasets",
        sa.Column("topic", sa.Text, nullable=False),
        sa.Column("project", sa.Text, nullable=False),
        sa.Column("versions", sa.BigInteger, nullable=False),
        sa.Column("newest_at", sa.BigInteger),
        sa.Column("fresh_s", sa.Double),
        sa.Column("due_at", sa.BigInteger),
        sa.PrimaryKeyConstraint("topic"),
    )
    _create_partial_index("datasets_due_at", "datasets", ["due_at"], '"due_at" IS NOT NULL')

    op.create_table(
        "versions",
        sa.Column("offset", sa.BigInteger, nullable=False, autoincrement=False),
        sa.Column("topic", sa.Text, nullable=False),
        sa.Column("partition", sa.Text, nullable=False),
        sa.Column("version", sa.BigInteger, nullable=False),
        sa.Column("state", sa.Text, nullable=False),
        sa.Column("checks", sa.Text, nullable=False),
        sa.Column("reached", sa.BigInteger, nullable=False),
        sa.Column("digest", sa.Text, nullable=False),
        sa.Column("uri", sa.Text, nullable=False),
        sa.Column("by", sa.Text, nullable=False),
        sa.Column("at", sa.BigInteger, nullable=False),
        sa.Column("key", sa.Text),
        sa.Column("run", sa.Text),
        sa.Column("root", sa.Text),
        sa.Column("task", sa.Text),
        sa.Column("attempt", sa.BigInteger),
        sa.Column("reason", sa.Text, nullable=False),
        sa.PrimaryKeyConstraint("offset"),
    )
    _create_partial_index("versions_key", "versions", ["key"], '"key" IS NOT NULL')
    _create_partial_index("versions_root", "versions", ["root"], '"root" IS NOT NULL')
    op.create_index("versions_topic_offset", "versions", ["topic", "offset"])
    op.create_index("versions_topic_partition_offset", "versions", ["topic", "partition", "offset"])

    op.create_table(
        "reads",
        sa.Column("run", sa.Text, nullable=False),
        sa.Column("offset", sa.BigInteger, nullable=False),
        sa.Column("since", sa.BigInteger, nullable=False),
        sa.PrimaryKeyConstraint("run", "offset"),
    )
    op.create_index("reads_offset", "reads", ["offset"])

    op.create_table(
        "links",
        sa.Column("name", sa.Text, nullable=False),
        sa.Column("role", sa.Text, nullable=False),
        sa.Column("topic", sa.Text, nullable=False),
        sa.Column("since", sa.BigInteger, nullable=False),
        sa.PrimaryKeyConstraint("name", "role", "topic"),
    )
    op.create_index("links_topic_role", "links", ["topic", "role"])

    op.create_table(
        "consumers",
        sa.Column("name", sa.Text, nullable=False),
        sa.Column("type", sa.Text, nullable=False),
        sa.Column("project", sa.Text, nullable=False),
        sa.Column("owner", sa.Text, nullable=False),
        sa.Column("rule", sa.Text, nullable=False),
        sa.Column("offset", sa.BigInteger, nullable=False),
        sa.Column("due_at", sa.BigInteger),
        sa.Column("paused_at", sa.BigInteger),
        sa.Column("last_run", sa.Text),
        sa.Column("blocked", sa.Text, nullable=False),
        sa.Column("counts", sa.Text, nullable=False),
        sa.Column("recent", sa.Text, nullable=False),
        sa.PrimaryKeyConstraint("name"),
    )
    _create_partial_index("consumers_due_at", "consumers", ["due_at"], '"due_at" IS NOT NULL')

    op.create_table(
        "deliveries",
        sa.Column("consumer", sa.Text, nullable=False),
        sa.Column("offset", sa.BigInteger, nullable=False),
        sa.Column("outcome", sa.Text, nullable=False),
        sa.Column("at", sa.BigInteger, nullable=False),
        sa.Column("key", sa.Text),
        sa.Column("detail", sa.Text, nullable=False),
        sa.Column("run", sa.Text),
        sa.PrimaryKeyConstraint("consumer", "offset"),
    )
    op.create_index("deliveries_consumer_outcome_offset", "deliveries", ["consumer", "outcome", "offset"])
    _create_partial_index("deliveries_key", "deliveries", ["key"], '"key" IS NOT NULL')
    op.create_index("deliveries_offset", "deliveries", ["offset"])

    op.create_table(
        "pending_batches",
        sa.Column("consumer", sa.Text, nullable=False),
        sa.Column("key", sa.Text, nullable=False),
        sa.Column("offsets", sa.Text, nullable=False),
        sa.Column("size", sa.BigInteger, nullable=False),
        sa.Column("at", sa.BigInteger, nullable=False),
        sa.Column("due_at", sa.BigInteger),
        sa.Column("superseded", sa.Text, nullable=False),
        sa.PrimaryKeyConstraint("consumer", "key"),
    )
    _create_partial_index(
        "pending_batches_consumer_due_at", "pending_batches", ["consumer", "due_at"], '"due_at" IS NOT NULL'
    )

    op.create_table(
        "waits",
        sa.Column("name", sa.Text, nullable=False),
        sa.Column("run", sa.Text, nullable=False),
        sa.Column("n", sa.BigInteger, nullable=False),
        sa.Column("root", sa.Text, nullable=False),
        sa.Column("project", sa.Text, nullable=False),
        sa.Column("ticket", sa.Text, nullable=False),
        sa.Column("conditions", sa.Text, nullable=False),
        sa.Column("priority", sa.BigInteger, nullable=False),
        sa.Column("deadline_at", sa.BigInteger, nullable=False),
        sa.Column("path_s", sa.Double, nullable=False),
        sa.Column("at", sa.BigInteger, nullable=False),
        sa.Column("due_at", sa.BigInteger),
        sa.Column("progress", sa.Text, nullable=False),
        sa.Column("interests", sa.Text, nullable=False),
        sa.Column("message", sa.Text, nullable=False),
        sa.Column("is_open", sa.Boolean, nullable=False),
        sa.Column("is_stuck", sa.Boolean, nullable=False),
        sa.Column("owner", sa.Text, nullable=False),
        sa.PrimaryKeyConstraint("name"),
    )
    _create_partial_index("waits_due_at", "waits", ["due_at"], '"due_at" IS NOT NULL')
    op.create_index("waits_run", "waits", ["run"])

    op.create_table(
        "interests",
        sa.Column("topic", sa.Text, nullable=False),
        sa.Column("key", sa.Text, nullable=False),
        sa.Column("wait", sa.Text, nullable=False),
        sa.PrimaryKeyConstraint("topic", "key", "wait"),
    )
    op.create_index("interests_wait", "interests", ["wait"])

    op.create_table(
        "inherited_urgencies",
        sa.Column("recipient", sa.Text, nullable=False),
        sa.Column("priority", sa.BigInteger, nullable=False),
        sa.Column("deadline_at", sa.BigInteger, nullable=False),
        sa.Column("path_s", sa.Double, nullable=False),
        sa.PrimaryKeyConstraint("recipient"),
    )

    op.create_table(
        "results",
        sa.Column("key", sa.Text, nullable=False),
        sa.Column("project", sa.Text, nullable=False),
        sa.Column("workflow", sa.Text, nullable=False),
        sa.Column("task", sa.Text, nullable=False),
        sa.Column("run", sa.Text, nullable=False),
        sa.Column("n", sa.BigInteger, nullable=False),
        sa.Column("root", sa.Text, nullable=False),
        sa.Column("ticket", sa.Text, nullable=False),
        sa.Column("at", sa.BigInteger, nullable=False),
        sa.Column("output", sa.Text),
        sa.Column("due_at", sa.BigInteger),
        sa.Column("is_invalidated", sa.Boolean, nullable=False),
        sa.Column("attempt", sa.BigInteger, nullable=False),
        sa.PrimaryKeyConstraint("key"),
    )
    _create_partial_index("results_due_at", "results", ["due_at"], '"due_at" IS NOT NULL')
    op.create_index("results_root", "results", ["root"])

    op.create_table(
        "cache_stats",
        sa.Column("project", sa.Text, nullable=False),
        sa.Column("lookups", sa.BigInteger, nullable=False),
        sa.Column("hits", sa.BigInteger, nullable=False),
        sa.Column("waited", sa.BigInteger, nullable=False),
        sa.Column("executed", sa.BigInteger, nullable=False),
        sa.Column("failed", sa.BigInteger, nullable=False),
        sa.Column("lost", sa.BigInteger, nullable=False),
        sa.Column("gone", sa.BigInteger, nullable=False),
        sa.PrimaryKeyConstraint("project"),
    )

    op.create_table(
        "circuits",
        sa.Column("name", sa.Text, nullable=False),
        sa.Column("at", sa.BigInteger, nullable=False),
        sa.Column("reason", sa.Text, nullable=False),
        sa.Column("faults", sa.BigInteger, nullable=False),
        sa.Column("opened_at", sa.BigInteger),
        sa.Column("next_try_at", sa.BigInteger),
        sa.Column("probes", sa.BigInteger, nullable=False),
        sa.Column("prober", sa.BigInteger),
        sa.PrimaryKeyConstraint("name"),
    )

    op.create_table(
        "subscriptions",
        sa.Column("name", sa.Text, nullable=False),
        sa.Column("project", sa.Text, nullable=False),
        sa.Column("rule", sa.Text, nullable=False),
        sa.Column("offset", sa.BigInteger, nullable=False),
        sa.Column("dropped", sa.BigInteger, nullable=False),
        sa.Column("holder", sa.Text, nullable=False),
        sa.Column("due_at", sa.BigInteger),
        sa.Column("faults", sa.BigInteger, nullable=False),
        sa.Column("message", sa.Text, nullable=False),
        sa.PrimaryKeyConstraint("name"),
    )

    if op.get_bind().dialect.name == "postgresql":
        # The column owns the sequence, so that a restore drops the sequence together with the table.
        op.execute("CREATE SEQUENCE changes OWNED BY tasks.changed")
        _tune_autovacuum()


def _create_partial_index(name: str, table: str, columns: list[str | sa.TextClause], where: str) -> None:
    op.create_index(name, table, columns, sqlite_where=sa.text(where), postgresql_where=sa.text(where))


def _tune_autovacuum() -> None:
    """Make PostgreSQL vacuum by the number of dead rows, not by a fraction of a table that may be large.

    Every task row is rewritten three times, and an outbox row lives for milliseconds. `runs` leaves free space in its
    pages, so that its counters can be updated without new index entries.
    """
    op.execute(
        "ALTER TABLE tasks SET (autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 20000,"
        " autovacuum_analyze_scale_factor = 0.02, autovacuum_analyze_threshold = 20000, fillfactor = 90)"
    )
    op.execute("ALTER TABLE runs SET (autovacuum_vacuum_scale_factor = 0.05, fillfactor = 80)")
    op.execute(
        "ALTER TABLE outbox SET (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000,"
        " autovacuum_analyze_scale_factor = 0, autovacuum_analyze_threshold = 10000)"
    )
    op.execute("ALTER TABLE inbox SET (autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 20000)")
