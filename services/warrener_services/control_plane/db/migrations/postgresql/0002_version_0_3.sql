ALTER TABLE workers ADD COLUMN gossip_attributes TEXT;
ALTER TABLE workers ADD COLUMN gossip_load DOUBLE PRECISION;
ALTER TABLE workers ADD COLUMN drivers INTEGER DEFAULT 0 NOT NULL;

CREATE TABLE driver_processes (
    run TEXT NOT NULL,
    shard SMALLINT NOT NULL,
    worker TEXT NOT NULL,
    instance_id TEXT NOT NULL,
    memory_mib BIGINT NOT NULL,
    PRIMARY KEY (run)
);

-- A backfill is now a set of ordinary runs. The runs that an unfinished one has started continue,
-- and an alert names the command that submits the rest.
INSERT INTO alerts (incident, kind, subject, text, severity, site, owner, cause, suggested_command, excerpt, resolved, project, at)
SELECT
    'upgrade:backfill ' || id, 'upgrade', 'backfill ' || id,
    'The upgrade has stopped a backfill of ' || split_part(schedule, '/', 2) || '. Submit its remaining runs again.',
    'error', '', "by", '',
    'warrener workflows backfills create ' || split_part(schedule, '/', 2)
        || ' --from ' || to_char(to_timestamp(CASE WHEN newest_first THEN begins_at / 1000000 ELSE cursor / 1000000 + 1 END) AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS"Z"')
        || ' --to ' || to_char(to_timestamp(CASE WHEN newest_first THEN (cursor + 999999) / 1000000 ELSE ends_at / 1000000 END) AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS"Z"')
        || ' --parallel ' || parallel
        || CASE WHEN force THEN ' --force' WHEN only_failed THEN ' --failed' ELSE '' END
        || coalesce(' --class ' || task_class, '')
        || ' --project ' || split_part(schedule, '/', 1),
    '', FALSE, split_part(schedule, '/', 1), CAST(extract(epoch FROM now()) * 1000000 AS BIGINT)
FROM backfills
WHERE finished_at IS NULL AND desired_state != 'cancelled' AND started + existing + rejected < total;
DROP TABLE backfills;

-- Uploaded contents belong in the gateway's store, to which a gateway moves those that `upload_chunks` has.
-- An empty content gets a chunk, and the client of an incomplete upload sends it again.
INSERT INTO upload_chunks (project, digest, start, checksum, content)
SELECT project, digest, 0, 0, '' FROM uploads WHERE size_bytes = 0;
DELETE FROM upload_chunks WHERE (project, digest) IN (SELECT project, digest FROM uploads WHERE received_bytes < size_bytes);
CREATE TEMPORARY TABLE old_uploads AS SELECT project, digest, key, used_at FROM uploads WHERE is_manifest;
DROP TABLE uploads;
CREATE TABLE uploads (
    project TEXT DEFAULT 'default' NOT NULL,
    digest TEXT NOT NULL,
    key TEXT NOT NULL,
    used_at BIGINT NOT NULL,
    PRIMARY KEY (digest, project)
);
INSERT INTO uploads SELECT * FROM old_uploads;
DROP TABLE old_uploads;
CREATE TABLE sent_contents (
    project TEXT DEFAULT 'default' NOT NULL,
    sender TEXT NOT NULL,
    digest TEXT NOT NULL,
    at BIGINT NOT NULL,
    PRIMARY KEY (project, sender, digest)
);
ALTER TABLE runs ADD COLUMN is_backfill BOOLEAN;
UPDATE runs SET waits_for = NULL, blocked = NULL WHERE origin_type = 'backfill' AND waits_for = 'origin';
UPDATE runs SET is_backfill = TRUE, origin_type = NULL, origin_id = NULL, origin_max = NULL, origin_workflow = NULL
WHERE origin_type = 'backfill';

-- The default quota was 1 TB.
ALTER TABLE projects ADD COLUMN has_auto_quota BOOLEAN;
UPDATE projects SET has_auto_quota = TRUE WHERE max_stored_bytes = 1000000000000;

-- Triggers and sources no longer batch or limit their events, data sets have no checks and no maximum age,
-- and subscriptions are not pushed. An alert reports each definition that used one of these features.
UPDATE alerts SET resolved_at = CAST(extract(epoch FROM now()) * 1000000 AS BIGINT), resolution = 'This kind of alert has been removed.'
WHERE resolved_at IS NULL AND kind IN ('data-stale', 'data-check', 'subscriber-down', 'events-lost');
INSERT INTO alerts (incident, kind, subject, text, severity, site, owner, cause, suggested_command, excerpt, resolved, project, at)
SELECT 'upgrade:' || subject, 'upgrade', subject, message, 'error', '', owner, '', command || ' --project ' || project, '', FALSE, project, CAST(extract(epoch FROM now()) * 1000000 AS BIGINT)
FROM (
    SELECT
        name AS subject, owner, project, 'warrener events history ' || type || '/' || split_part(name, '/', 2) AS command,
        'The ' || type || ' ' || split_part(name, '/', 2) || ' uses batch, debounce, throttle, drop_above, quality or checks, which have been removed. '
            || 'Its events become dead letters, which say what to write instead, and can then be replayed.' AS message
    FROM consumers
    WHERE rule LIKE '%"batch":{"max":%' OR rule LIKE '%"debounce":{"wait":%' OR rule LIKE '%"throttle":{"max":%'
        OR rule LIKE '%"drop_above":{"max":%' OR rule LIKE '%"quality":"checked"%'
        OR rule LIKE '%"checks":{"%},"warn":{%' OR rule LIKE '%"checks":{},"warn":{"%'
    UNION ALL
    SELECT
        topic, '', project, 'warrener data show ' || split_part(topic, '/', 2),
        'The max_age of the data set ' || split_part(topic, '/', 2) || ' is no longer monitored, and a workflow with the field datasets no longer starts. '
            || 'Delete that field and deploy again. To notice late data, schedule a workflow that awaits it with a timeout.'
    FROM datasets WHERE fresh_s IS NOT NULL
    UNION ALL
    SELECT
        name, '', project, 'warrener events read ' || split_part(name, '/', 2),
        'The subscription ' || split_part(name, '/', 2) || ' still collects events, but they are no longer pushed. '
            || 'Poll them, or use notify or the exchange warrener.events instead.'
    FROM subscriptions WHERE rule LIKE '%"webhook":"%' OR rule LIKE '%"amqp":true%'
) AS affected;
UPDATE subscriptions SET rule = CAST(CAST(rule AS JSONB) - 'webhook' - 'secret' - 'amqp' AS TEXT);

-- A blocked or retracted version must stay unused, and must not expose the older versions of its partition.
-- Such versions move to the partition withdrawn/PARTITION, which keeps their lineage.
DELETE FROM entries
WHERE topic LIKE 'data:%' AND "offset" NOT IN (SELECT "offset" FROM versions WHERE state IN ('announced', 'checked'));
UPDATE versions SET partition = rtrim('withdrawn/' || partition, '/')
WHERE state IN ('blocked', 'retracted') OR "offset" IN (
    SELECT older."offset" FROM versions AS older
    JOIN versions AS newest ON newest.topic = older.topic AND newest.partition = older.partition
    WHERE newest.state IN ('blocked', 'retracted')
        AND newest."offset" IN (SELECT max("offset") FROM versions GROUP BY topic, partition)
);

UPDATE inbox_items SET body = replace(body, '"checks":{},', '') WHERE type = 'produced';
DELETE FROM links WHERE role = 'fresh';
DROP INDEX datasets_due_at;
ALTER TABLE datasets DROP COLUMN fresh_s;
ALTER TABLE datasets DROP COLUMN due_at;
ALTER TABLE versions DROP COLUMN state;
ALTER TABLE versions DROP COLUMN checks;
ALTER TABLE versions DROP COLUMN reached;
ALTER TABLE versions DROP COLUMN reason;
ALTER TABLE consumers DROP COLUMN recent;
ALTER TABLE pending_batches DROP COLUMN size;
ALTER TABLE pending_batches DROP COLUMN superseded;
ALTER TABLE subscriptions DROP COLUMN "offset";
ALTER TABLE subscriptions DROP COLUMN holder;
ALTER TABLE subscriptions DROP COLUMN due_at;
ALTER TABLE subscriptions DROP COLUMN faults;
ALTER TABLE subscriptions DROP COLUMN message;

-- A finished task no longer starts again. A run that was waiting or about to restart keeps its final state.
UPDATE runs SET state = previous_state, finished_at = previous_finished_at, blocked = NULL, waits_for = NULL
WHERE previous_state IS NOT NULL;
UPDATE tasks SET state = 'cancelled', cause = 'cancelled', due_at = NULL, wait_type = NULL, finished_at = runs.finished_at
FROM runs WHERE runs.id = tasks.run AND runs.finished_at IS NOT NULL AND runs.paused_at IS NOT NULL
    AND tasks.finished_at IS NULL;
UPDATE runs SET paused_at = NULL WHERE finished_at IS NOT NULL AND paused_at IS NOT NULL;
DELETE FROM run_commands WHERE action IN ('rerun', 'release') OR deferred IS TRUE;
UPDATE tasks SET flags = flags | 8192 WHERE state = 'skipped' AND cause = 'requested';  -- TaskFlag.OVERRIDDEN

-- Sub-workflows and some other fields of workflows are gone. An unfinished run that uses one fails, because it would
-- otherwise go on without it. A run without tasks is rejected when it is planned. Child runs become ordinary runs.
-- A run whose tasks have been reopened fails too.
CREATE TEMPORARY TABLE reopened_runs AS
SELECT id AS run FROM runs WHERE finished_at IS NULL AND (rerun_pending IS TRUE OR EXISTS (
    SELECT 1 FROM audit_entries WHERE audit_entries.run = runs.id AND action IN ('rerun', 'skip') AND problem IS NULL
));
CREATE TEMPORARY TABLE unsupported_runs AS
SELECT runs.id AS run, CAST(extract(epoch FROM now()) * 1000000 AS BIGINT) AS at,
    (SELECT MIN(n) FROM tasks WHERE tasks.run = runs.id AND tasks.finished_at IS NULL) AS failed_n,
    CASE WHEN runs.parent IS NULL AND runs.id IN (SELECT run FROM reopened_runs)
        THEN 'it had been resumed or rerun when Warrener was upgraded; `warrener rerun ' || runs.id || '` continues it'
        WHEN runs.parent IS NULL
        THEN 'its workflow uses a field that Warrener 0.3 has removed; `warrener validate FILE` says what to write '
            || 'instead, and `warrener rerun ' || runs.id || ' --with FILE` then continues the run'
        ELSE 'Warrener 0.3 has removed sub-workflows; to continue, see `warrener status ' || runs.parent || '`'
    END AS message
FROM runs JOIN workflows ON workflows.digest = runs.digest
WHERE runs.finished_at IS NULL AND runs.tasks > 0 AND (
    runs.parent IS NOT NULL
    OR runs.id IN (SELECT run FROM reopened_runs)
    OR EXISTS (
        SELECT 1 FROM tasks WHERE tasks.run = runs.id AND tasks.finished_at IS NULL AND (
            spec LIKE '%"quality":"checked"%' OR spec LIKE '%"checks":{"%},"warn":{%' OR spec LIKE '%"checks":{},"warn":{"%'
        )
    )
    OR definition LIKE '%run.aborted%'
    OR definition LIKE '%"with_generated":%'
    OR CAST(definition AS JSONB) ?| ARRAY['workflows', 'groups']
    OR (CAST(definition AS JSONB) #> '{defaults,retries}') ?| ARRAY['change', 'child']
    OR EXISTS (
        SELECT 1 FROM jsonb_each(CAST(definition AS JSONB) -> 'tasks') AS task
        WHERE task.value ?| ARRAY['repeat', 'generates_tasks', 'abort_on', 'sets_result']
            OR (task.value -> 'retries') ?| ARRAY['change', 'child']
            OR (task.value -> 'external') ?| ARRAY['reads', 'writes']
    )
);
INSERT INTO inbox_items (type, subject, body, at)
SELECT 'task_ended', tasks.run || '/' || tasks.n, '{}', unsupported_runs.at
FROM tasks JOIN unsupported_runs ON unsupported_runs.run = tasks.run
WHERE tasks.finished_at IS NULL AND tasks.policy LIKE '%"uses_events":true%';
UPDATE tasks SET
    state = CASE WHEN n = failed_n THEN 'failed' ELSE 'cancelled' END,
    cause = CASE WHEN n = failed_n THEN 'rejected' ELSE 'cancelled' END,
    message = unsupported_runs.message, finished_at = unsupported_runs.at, due_at = NULL, wait_type = NULL
FROM unsupported_runs WHERE unsupported_runs.run = tasks.run AND tasks.finished_at IS NULL;
UPDATE runs SET
    state = 'failed', finished_at = unsupported_runs.at, failed = failed + 1, unfinished = 0,
    cancelled = cancelled + CASE WHEN unfinished > 0 THEN unfinished - 1 ELSE 0 END,
    paused_at = NULL, waits_for_env = NULL, not_before = NULL, expires_at = NULL, waits_for = NULL
FROM unsupported_runs WHERE unsupported_runs.run = runs.id;
UPDATE maps SET is_open = FALSE WHERE run IN (SELECT run FROM unsupported_runs);
DELETE FROM retained_limits WHERE run IN (SELECT run FROM unsupported_runs);
DELETE FROM run_commands WHERE run IN (SELECT run FROM unsupported_runs);
DROP TABLE unsupported_runs;
DROP TABLE reopened_runs;
-- Two flags were named like the task kinds `driver` and `call`.
UPDATE workflows SET definition = replace(definition, '"is_driver":true', '"is_workflow_function":true')
WHERE definition LIKE '%"is_driver":true%';
UPDATE tasks SET
    spec = replace(spec, '"is_driver":true', '"is_workflow_function":true'),
    policy = replace(policy, '"is_driver":true', '"is_workflow_function":true')
WHERE policy LIKE '%"is_driver":true%';
UPDATE tasks SET policy = replace(policy, '"is_call":true', '"is_dynamic":true') WHERE policy LIKE '%"is_call":true%';
UPDATE tasks SET policy = CAST(CAST(policy AS JSONB) #- '{retries,change}' #- '{retries,child}' AS TEXT)
WHERE policy LIKE '%"change":%' OR policy LIKE '%"child":%';
UPDATE tasks SET templated = FALSE WHERE kind = 'workflow';
DROP INDEX runs_children;
DROP INDEX runs_inheriting;
ALTER TABLE runs DROP COLUMN parent;
ALTER TABLE runs DROP COLUMN parent_n;
ALTER TABLE runs DROP COLUMN origin_workflow;
ALTER TABLE runs DROP COLUMN retry_class;
ALTER TABLE tasks DROP COLUMN child_run;
DROP INDEX results_root;
ALTER TABLE results DROP COLUMN root;
CREATE INDEX results_run ON results (run);
ALTER TABLE results ADD COLUMN owner TEXT;
ALTER TABLE results ADD COLUMN pool TEXT;

-- Ticks decide about cached results themselves. A task that was waiting for one asks again. A task that was waiting
-- for a helper to examine its inputs still gets the answer.
ALTER TABLE results ADD COLUMN work_key TEXT NOT NULL DEFAULT '';
ALTER TABLE results ADD COLUMN trace_id TEXT;
ALTER TABLE results ADD COLUMN trace TEXT;
DELETE FROM results WHERE output IS NULL;
UPDATE results SET work_key = key;
CREATE INDEX results_work_key ON results (work_key);
CREATE INDEX results_trace_id_used_at ON results (trace_id, used_at);
DROP TABLE cache_stats;
DELETE FROM interests WHERE topic = 'cache';
DELETE FROM waits WHERE name LIKE '%/cache';
DELETE FROM wakeups WHERE reason IN ('lead', 'hit', 'hand_over');
DELETE FROM inbox_items WHERE type IN ('results_used', 'result_recreated', 'released')
    OR (type = 'wait' AND subject LIKE '%/cache');
UPDATE inbox_items SET type = 'task_ended' WHERE type = 'result_computed';
UPDATE tasks SET state = 'waiting', wait_type = NULL, message = NULL, due_at = 0
WHERE wait_type = 'cache' AND wait_state NOT LIKE '%"awaited_helper":%';

ALTER TABLE waits DROP COLUMN root;
UPDATE inbox_items SET body = regexp_replace(body, '"root":"\w+",', '') WHERE type = 'wait';

-- Runs are no longer archived, so a retention would delete those that it used to move to an archive. It may come
-- from a service's own settings, which only an override can suspend. A new database has no row in `installation`.
CREATE TEMPORARY TABLE archiving AS
SELECT (SELECT value FROM configuration WHERE name = 'run_retention') AS retention,
    (SELECT coalesce(max(version), 0) + 1 FROM configuration) AS version, CAST(extract(epoch FROM now()) * 1000000 AS BIGINT) AS at
FROM installation WHERE NOT EXISTS (
    SELECT 1 FROM configuration WHERE (name, value) IN (VALUES ('old_runs', 'purge'), ('run_retention', 'forever'))
);
INSERT INTO alerts (incident, kind, subject, text, severity, site, owner, cause, suggested_command, excerpt, resolved, project, at)
SELECT
    'upgrade:run_retention', 'upgrade', 'run_retention',
    'Old runs are no longer archived, so the upgrade has set run_retention to forever. '
        || 'A shorter time deletes older runs without a copy.',
    'warning', '', '', '',
    coalesce('warrener admin set setting/run_retention ' || retention, 'warrener admin delete setting/run_retention'),
    '', FALSE, 'default', at
FROM archiving;
DELETE FROM configuration WHERE name = 'run_retention' AND EXISTS (SELECT 1 FROM archiving);
INSERT INTO configuration (name, value, version, at) SELECT 'run_retention', 'forever', version, at FROM archiving;
DROP TABLE archiving;
-- These rows stay, because the highest version in this table must not decrease.
UPDATE configuration SET value = NULL WHERE name IN ('old_runs', 'archive_retention');

-- Email addresses are no longer confirmed with a code. An address that still awaits its code is dropped.
DELETE FROM notifications WHERE "group" LIKE 'code:%';
DELETE FROM email_addresses WHERE address IS NULL;
ALTER TABLE email_addresses DROP COLUMN pending_address, DROP COLUMN code_digest, DROP COLUMN set_at;
ALTER TABLE email_addresses ALTER COLUMN address SET NOT NULL;

-- Linked runs form chains. Those of version 0.2 have used their own IDs in templates, so each starts a chain.
DROP INDEX runs_concurrent;
DROP INDEX runs_origin_slots;
DROP INDEX runs_queued;
DROP INDEX run_commands_shard;
ALTER TABLE runs DROP COLUMN previous_state;
ALTER TABLE runs DROP COLUMN previous_finished_at;
ALTER TABLE runs DROP COLUMN rerun_pending;
ALTER TABLE tasks DROP COLUMN first_attempt;
ALTER TABLE run_commands DROP COLUMN deferred;
ALTER TABLE runs RENAME COLUMN repeated_tasks TO selected_tasks;
ALTER TABLE runs ADD COLUMN first_run TEXT;
ALTER TABLE runs ADD COLUMN first_accepted_at BIGINT;
ALTER TABLE runs ADD COLUMN latest_run TEXT;
ALTER TABLE runs ADD COLUMN rerun_mode TEXT;
ALTER TABLE runs ADD COLUMN skip_output TEXT;
ALTER TABLE runs ADD COLUMN copied_bytes BIGINT;
ALTER TABLE runs ADD COLUMN is_application BOOLEAN;
ALTER TABLE runs ADD COLUMN results_url TEXT;
UPDATE runs SET rerun_mode = 'from' WHERE selected_tasks IS NOT NULL;
CREATE INDEX runs_chain ON runs (first_run) WHERE first_run IS NOT NULL;
CREATE INDEX runs_continued ON runs (finished_at, state) WHERE latest_run IS NOT NULL;
CREATE UNIQUE INDEX runs_continues ON runs (continues) WHERE first_run IS NOT NULL;
CREATE INDEX runs_concurrent ON runs (concurrency, blocked, accepted_at, id) WHERE concurrency IS NOT NULL AND finished_at IS NULL;
CREATE INDEX runs_origin_slots ON runs (project, workflow) WHERE origin_type IS NOT NULL AND finished_at IS NULL;
CREATE INDEX runs_queued ON runs ((substr(id, 6) || substr(id, 1, 5))) WHERE blocked IS TRUE AND finished_at IS NULL AND (first_run IS NOT NULL OR origin_type IS NOT NULL OR is_backfill);
CREATE INDEX run_commands_shard ON run_commands (shard, id);

-- A task's role is a column. It used to follow from the task's name and from the flag 2048, which marked helpers.
ALTER TABLE tasks ADD COLUMN role TEXT DEFAULT 'task' NOT NULL;
UPDATE tasks SET flags = flags & ~2048, role = CASE
    WHEN flags & 2048 <> 0 AND name LIKE '%[inputs][]' THEN 'inputs'
    WHEN flags & 2048 <> 0 AND name LIKE '%[merge][]' THEN 'merge'
    WHEN flags & 2048 <> 0 AND name LIKE '%[delete][]' THEN 'delete'
    WHEN flags & 2048 <> 0 AND kind = 'env' THEN 'rebuild'
    WHEN flags & 2048 <> 0 THEN 'recreate'
    WHEN parent IS NOT NULL AND strpos(name, '[') = length(name) - 1 THEN 'reader'
    WHEN parent IS NOT NULL THEN 'item'
    WHEN name = 'warrener.publish' THEN 'publish'
    ELSE 'builder'
END
WHERE parent IS NOT NULL OR substr(name, 1, 9) = 'warrener.';
-- A job's spec names the task that builds its environment, at the place at which the planner writes it.
UPDATE tasks SET spec = regexp_replace(spec, '"task_numbers":\{[^}]*("warrener\.[^"]*")', '"builder":\1,\&')
WHERE kind = 'job' AND templated AND spec LIKE '%"warrener.%';
UPDATE tasks SET flags = flags & ~1024 WHERE flags & 1024 <> 0;
UPDATE tasks SET flags = flags | 1024  -- TaskFlag.MAPPED
WHERE (role = 'task' AND name LIKE '%]') OR (role = 'recreate' AND name LIKE '%][recreate]');
UPDATE tasks SET flags = flags | 2048  -- TaskFlag.MAP
WHERE role = 'task' AND templated
    AND CASE WHEN spec LIKE '%"for_each"%' THEN CAST(spec AS JSON) -> 'for_each' IS NOT NULL ELSE FALSE END;

-- Constraints reject invalid states, kinds and numbers in runs and tasks, which are no longer quarantined.
-- The tasks that have started sub-workflows are kept as tasks that have waited.
UPDATE alerts SET kind = 'processing-error', incident = 'processing-error' || substr(incident, 16)
WHERE kind = 'row-quarantined';
UPDATE tasks SET kind = 'wait' WHERE kind = 'workflow';
ALTER TABLE runs
    ADD CONSTRAINT runs_state_check CHECK (state = ANY('{accepted,running,cancelling,succeeded,failed,cancelled}')),
    ADD CONSTRAINT runs_shard_check CHECK (shard BETWEEN 0 AND 1023),
    ADD CONSTRAINT runs_priority_check CHECK (priority BETWEEN 0 AND 9),
    ADD CONSTRAINT runs_max_parallel_check CHECK (max_parallel BETWEEN 1 AND 2147483647),
    ADD CONSTRAINT runs_max_runs_check CHECK (max_runs BETWEEN 1 AND 2147483647),
    ADD CONSTRAINT runs_tasks_check CHECK (tasks BETWEEN 0 AND 2147483647),
    ADD CONSTRAINT runs_unfinished_check CHECK (unfinished BETWEEN 0 AND 2147483647),
    ADD CONSTRAINT runs_failed_check CHECK (failed BETWEEN 0 AND 2147483647),
    ADD CONSTRAINT runs_cancelled_check CHECK (cancelled BETWEEN 0 AND 2147483647),
    ADD CONSTRAINT runs_final_task_count_check CHECK (final_task_count BETWEEN 0 AND 2147483647);
ALTER TABLE tasks
    ADD CONSTRAINT tasks_state_check CHECK (state = ANY('{waiting,ready,dispatched,queued,running,suspended,unreachable,cancelling,deferred,succeeded,failed,cancelled,expired,skipped,upstream_failed}')),
    ADD CONSTRAINT tasks_kind_check CHECK (kind = ANY('{env,stage,job,call,switch,approve,wait,driver}')),
    ADD CONSTRAINT tasks_role_check CHECK (role = ANY('{task,item,reader,builder,publish,inputs,merge,delete,recreate,rebuild}')),
    ADD CONSTRAINT tasks_wait_type_check CHECK (wait_type = ANY('{awaits,approval,cache,files,callback,calls,driver}')),
    ADD CONSTRAINT tasks_shard_check CHECK (shard BETWEEN 0 AND 1023),
    ADD CONSTRAINT tasks_priority_check CHECK (priority BETWEEN 0 AND 9),
    ADD CONSTRAINT tasks_level_check CHECK (level BETWEEN 0 AND 9),
    ADD CONSTRAINT tasks_slots_check CHECK (slots BETWEEN 1 AND 2147483647),
    ADD CONSTRAINT tasks_n_check CHECK (n BETWEEN 0 AND 2147483647),
    ADD CONSTRAINT tasks_fanout_check CHECK (fanout BETWEEN 0 AND 2147483647),
    ADD CONSTRAINT tasks_unmet_needs_check CHECK (unmet_needs BETWEEN 0 AND 2147483647),
    ADD CONSTRAINT tasks_attempt_check CHECK (attempt BETWEEN 0 AND 2147483647),
    ADD CONSTRAINT tasks_tries_check CHECK (tries BETWEEN 0 AND 2147483647),
    ADD CONSTRAINT tasks_flags_check CHECK (flags BETWEEN 0 AND 2147483647),
    ADD CONSTRAINT tasks_minus_path_s_check CHECK (minus_path_s <= 0);

-- A run's `max_parallel` releases its most urgent tasks first.
DROP INDEX tasks_held;
CREATE INDEX tasks_held ON tasks (run, groups, level, deadline_at, minus_path_s, n) WHERE state = 'waiting' AND unmet_needs = 0 AND due_at IS NULL;

-- Version 0.2 restored the files that a cached function had returned in the project. Such a call now runs again.
DELETE FROM results WHERE output LIKE '%s_shared"%';

-- A map counts its succeeded, skipped and cached items.
ALTER TABLE maps ADD COLUMN succeeded INTEGER DEFAULT 0 NOT NULL;
ALTER TABLE maps ADD COLUMN skipped INTEGER DEFAULT 0 NOT NULL;
ALTER TABLE maps ADD COLUMN cached INTEGER DEFAULT 0 NOT NULL;
UPDATE maps SET (succeeded, skipped, cached) = (
    SELECT
        count(*) FILTER (WHERE state = 'succeeded'),
        count(*) FILTER (WHERE state = 'skipped'),
        count(*) FILTER (WHERE flags & 16 <> 0)  -- TaskFlag.CACHE_HIT
    FROM tasks WHERE tasks.run = maps.run AND tasks.n >= maps.first AND tasks.n < maps.first + maps.created
);
ALTER TABLE maps ALTER COLUMN succeeded DROP DEFAULT, ALTER COLUMN skipped DROP DEFAULT, ALTER COLUMN cached DROP DEFAULT;
