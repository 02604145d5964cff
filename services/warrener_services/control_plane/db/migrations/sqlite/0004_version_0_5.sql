-- More of what a job's code names counts as its inputs now. That alone must not make a rerun repeat an earlier run's jobs.
ALTER TABLE runs ADD COLUMN has_narrow_inputs BOOLEAN;
-- More items are named by their values now. A linked run finds the work of its chain by the earlier names.
ALTER TABLE runs ADD COLUMN has_old_names BOOLEAN;
UPDATE runs SET has_narrow_inputs = TRUE, has_old_names = TRUE;

-- The jobs of an earlier run keep seeing only the GPUs that they request.
ALTER TABLE runs ADD COLUMN requests_gpus BOOLEAN;
UPDATE runs SET requests_gpus = TRUE;

-- Gateways verify the tokens of calls with this key, which a scheduler stores when it starts.
ALTER TABLE installation ADD COLUMN call_token_key TEXT;
