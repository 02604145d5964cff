-- Version 0.3.0 dropped this table, with all uploads, when it migrated a database of version 0.2.
CREATE TABLE IF NOT EXISTS upload_chunks (
    project TEXT NOT NULL,
    digest TEXT NOT NULL,
    start BIGINT NOT NULL,
    checksum BIGINT NOT NULL,
    content BYTEA NOT NULL,
    PRIMARY KEY (project, digest, start)
);

INSERT INTO alerts (incident, kind, subject, text, severity, site, owner, cause, suggested_command, excerpt, resolved, project, at)
SELECT
    'upgrade:workflow ' || project || '/' || name, 'upgrade', 'workflow ' || project || '/' || name,
    'The upgrade to version 0.3.0 has dropped the uploaded files and code of the workflow ' || name || '. Deploy it again.',
    'error', '', owner, '', 'warrener deploy FILE --project ' || project, '', FALSE, project, CAST(extract(epoch FROM now()) * 1000000 AS BIGINT)
FROM (
    SELECT split_part(schedule, '/', 1) AS project, split_part(schedule, '/', 2) AS name, owner, package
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
