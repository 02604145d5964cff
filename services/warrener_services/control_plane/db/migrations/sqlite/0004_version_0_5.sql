-- More of what a job's code names counts as its inputs now. That alone must not make a rerun repeat an earlier run's jobs.
ALTER TABLE runs ADD COLUMN has_narrow_inputs BOOLEAN;
UPDATE runs SET has_narrow_inputs = TRUE;
