-- Version 0.3.0 dropped this table, with all uploads, when it migrated a database of version 0.2.
CREATE TABLE IF NOT EXISTS upload_chunks (
    project TEXT NOT NULL,
    digest TEXT NOT NULL,
    start BIGINT NOT NULL,
    checksum BIGINT NOT NULL,
    content BLOB NOT NULL,
    PRIMARY KEY (project, digest, start)
);

INSERT INTO alerts (incident, kind, subject, text, severity, site, owner, cause, suggested_command, excerpt, resolved, project, at)
SELECT
    'upgrade:workflow ' || project || '/' || name, 'upgrade', 'workflow ' || project || '/' || name,
    'The upgrade to version 0.3.0 has dropped the uploaded files and code of the workflow ' || name || '. Deploy it again.',
    'error', '', owner, '', 'warrener deploy FILE --project ' || project, '', FALSE, project, strftime('%s', 'now') * 1000000
FROM (
    SELECT substr(schedule, 1, instr(schedule, '/') - 1) AS project, substr(schedule, instr(schedule, '/') + 1) AS name, owner, package
    FROM deployed JOIN workflows ON workflows.digest = deployed.digest
    WHERE version = (SELECT max(version) FROM deployed AS newest WHERE newest.schedule = deployed.schedule)
) AS current_versions
WHERE package IS NOT NULL AND NOT EXISTS (
    SELECT 1 FROM uploads WHERE uploads.digest = package AND uploads.project = current_versions.project
);

-- Version 0.3.0 gave the runs of a migrated Python deployment the digest of a definition that it did not store.
UPDATE runs SET digest = coalesce((
    SELECT deployed.digest FROM deployed
    WHERE deployed.schedule = runs.project || '/' || runs.workflow AND deployed.at <= runs.accepted_at
    ORDER BY deployed.version DESC LIMIT 1
), digest)
WHERE NOT EXISTS (SELECT 1 FROM workflows WHERE workflows.digest = runs.digest);

-- The command of this alert turns deletion on. The text says so first, because a list of alerts cuts off its end.
UPDATE alerts SET text = 'Runs are no longer archived, so run_retention was changed from ' || CASE
    WHEN suggested_command = 'warrener admin delete setting/run_retention' THEN 'the scheduler''s value'
    ELSE replace(suggested_command, 'warrener admin set setting/run_retention ', '')
END || ' to forever. Going back deletes older runs without a copy: `' || suggested_command || '`'
WHERE incident = 'upgrade:run_retention';

-- Logs count for a project's storage quota.
CREATE TABLE log_sizes (
    run TEXT NOT NULL,
    size_bytes BIGINT NOT NULL,
    PRIMARY KEY (run)
);

-- A rerun records what a person has chosen after a cleanup, and a run the variables that its tasks use.
ALTER TABLE runs ADD COLUMN repeats_work BOOLEAN;
ALTER TABLE runs ADD COLUMN used_variables TEXT;

-- The attempt numbers that users see count only the attempts that have started.
ALTER TABLE tasks ADD COLUMN uncounted_attempts INTEGER NOT NULL DEFAULT 0
    CONSTRAINT tasks_uncounted_attempts_check CHECK (uncounted_attempts BETWEEN 0 AND 2147483647);
ALTER TABLE attempts ADD COLUMN number INTEGER;

-- A command in the project now stops at its old outputs. Those of deployed workflows and of unfinished runs keep them,
-- as before. A script used to delete its old files, but not its directories and patterns. The deployed definition gets
-- another digest, so that a file which is run without the setting does not find it.
-- Without `json`, newer versions of SQLite take the result of a subquery for text.
CREATE TEMPORARY TABLE keeping AS
SELECT digest, substr(digest, 5) || '0003' AS new_digest, package, is_selection, json_set(definition, '$.tasks', json((
    SELECT json_group_object(key, json(CASE
        WHEN type != 'object' THEN json_quote(value)
        WHEN coalesce(json_extract(value, '$.workdir'), json_extract(definition, '$.defaults.workdir'), '') != 'project'
            OR json_type(value, '$.function') IS NOT NULL THEN value
        WHEN json_type(value, '$.script') IS NOT NULL THEN json_set(value, '$.old_outputs', 'keep_directories')
        WHEN coalesce(json_type(value, '$.shell'), json_type(value, '$.argv'), json_type(value, '$.program')) IS NOT NULL
        THEN json_set(value, '$.old_outputs', 'keep') ELSE value END))
    FROM json_each(definition, '$.tasks')
))) AS definition
FROM workflows WHERE digest IN (SELECT digest FROM deployed) AND definition LIKE '%"workdir":"project"%';
INSERT INTO workflows (digest, definition, package, is_selection) SELECT new_digest, definition, package, is_selection FROM keeping;
UPDATE deployed SET digest = substr(digest, 5) || '0003' WHERE digest IN (SELECT digest FROM keeping);
DROP TABLE keeping;
UPDATE tasks SET spec = replace(spec, '"workdir":"project"', '"workdir":"project","old_outputs":"'
    || CASE WHEN spec LIKE '%"script":%' THEN 'keep_directories' ELSE 'keep' END || '"')
WHERE kind = 'job' AND finished_at IS NULL AND spec LIKE '%"workdir":"project"%';

-- The files that a script names are inputs now. That alone must not make a rerun repeat the jobs of an earlier run.
ALTER TABLE runs ADD COLUMN lacks_script_files BOOLEAN;
UPDATE runs SET lacks_script_files = TRUE;

-- The error for a removed field no longer names its replacement, so these messages point to the changelog.
UPDATE tasks SET message = replace(message, '`warrener validate FILE` says what', '`warrener validate FILE` names it, the changelog says what')
WHERE message LIKE 'its workflow uses a field that Warrener 0.3 has removed;%';
UPDATE alerts SET text = replace(text, ', which say what to write instead, and can then be replayed.', ', and can be replayed. The changelog says what to write instead.')
WHERE kind = 'upgrade';
