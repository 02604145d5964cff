ALTER TABLE workers ADD COLUMN gossip_attributes TEXT;
ALTER TABLE workers ADD COLUMN gossip_load DOUBLE;

-- A backfill is now a set of ordinary runs. The runs that an unfinished one has started continue,
-- and an alert names the command that submits the rest.
INSERT INTO alerts (incident, kind, subject, text, severity, site, owner, cause, suggested_command, excerpt, resolved, project, at)
SELECT
    'schedule-lagging:backfill ' || id, 'schedule-lagging', 'backfill ' || id,
    'The upgrade has stopped a backfill of ' || substr(schedule, instr(schedule, '/') + 1) || '. Submit its remaining runs again.',
    'error', '', "by", '',
    'warrener workflows backfills create ' || substr(schedule, instr(schedule, '/') + 1)
        || ' --from ' || strftime('%Y-%m-%dT%H:%M:%SZ', CASE WHEN newest_first THEN begins_at / 1000000 ELSE cursor / 1000000 + 1 END, 'unixepoch')
        || ' --to ' || strftime('%Y-%m-%dT%H:%M:%SZ', CASE WHEN newest_first THEN (cursor + 999999) / 1000000 ELSE ends_at / 1000000 END, 'unixepoch')
        || ' --parallel ' || parallel
        || CASE WHEN force THEN ' --force' WHEN only_failed THEN ' --failed' ELSE '' END
        || coalesce(' --class ' || task_class, '')
        || ' --project ' || substr(schedule, 1, instr(schedule, '/') - 1),
    '', FALSE, substr(schedule, 1, instr(schedule, '/') - 1), strftime('%s', 'now') * 1000000
FROM backfills
WHERE finished_at IS NULL AND desired_state != 'cancelled' AND started + existing + rejected < total;
DROP TABLE backfills;
ALTER TABLE runs ADD COLUMN is_backfill BOOLEAN;
UPDATE runs SET waits_for = NULL, blocked = NULL WHERE origin_type = 'backfill' AND waits_for = 'origin';
UPDATE runs SET is_backfill = TRUE, origin_type = NULL, origin_id = NULL, origin_max = NULL, origin_workflow = NULL
WHERE origin_type = 'backfill';
DROP INDEX runs_queued;
CREATE INDEX runs_queued ON runs ((substr(id, 6) || substr(id, 1, 5))) WHERE blocked IS TRUE AND finished_at IS NULL AND (previous_state IS NOT NULL OR origin_type IS NOT NULL OR is_backfill);
