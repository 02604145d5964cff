-- The schema of Warrener 0.2.0. Never edit a released migration; add a new one. warrener.db.tables explains the columns.

CREATE TABLE schema_version (
    revision INTEGER NOT NULL,
    warrener TEXT NOT NULL,
    PRIMARY KEY (revision)
);

CREATE TABLE installation (
    id SMALLINT NOT NULL,
    shards SMALLINT NOT NULL,
    changes BIGINT,
    secrets_public_key TEXT,
    PRIMARY KEY (id)
);

CREATE TABLE restore_points (
    number INTEGER NOT NULL,
    last_run TEXT NOT NULL,
    at BIGINT NOT NULL,
    PRIMARY KEY (number)
);

CREATE TABLE shards (
    shard SMALLINT NOT NULL,
    leader TEXT,
    epoch BIGINT NOT NULL,
    heartbeat BIGINT NOT NULL,
    at BIGINT,
    PRIMARY KEY (shard)
);

CREATE TABLE schedulers (
    name TEXT NOT NULL,
    instance_id TEXT NOT NULL,
    heartbeat BIGINT NOT NULL,
    PRIMARY KEY (name)
);

CREATE TABLE pools (
    name TEXT NOT NULL,
    projects TEXT,
    user_number INTEGER NOT NULL,
    oldest_user_number INTEGER NOT NULL,
    requires_containers BOOLEAN NOT NULL,
    revoked_at BIGINT,
    PRIMARY KEY (name)
);

CREATE TABLE workers (
    name TEXT NOT NULL,
    instance_id TEXT NOT NULL,
    kind TEXT NOT NULL,
    apps TEXT NOT NULL,
    site TEXT NOT NULL,
    host TEXT NOT NULL,
    member TEXT,
    state TEXT NOT NULL,
    target_error TEXT NOT NULL,
    slots INTEGER NOT NULL,
    free INTEGER NOT NULL,
    withheld INTEGER NOT NULL,
    slot_limit INTEGER,
    attempts INTEGER NOT NULL,
    load DOUBLE PRECISION NOT NULL,
    speed DOUBLE PRECISION NOT NULL,
    disk_free_mib BIGINT,
    detached_jobs BOOLEAN NOT NULL,
    attributes TEXT,
    dedicated TEXT NOT NULL,
    standby_hosts TEXT NOT NULL,
    cached TEXT NOT NULL,
    last_heartbeat_at BIGINT NOT NULL,
    site_dir_id TEXT NOT NULL,
    PRIMARY KEY (name)
);

CREATE TABLE workflows (
    digest TEXT NOT NULL,
    definition TEXT NOT NULL,
    package TEXT,
    plan TEXT,
    is_selection BOOLEAN NOT NULL,
    PRIMARY KEY (digest)
);
CREATE INDEX workflows_package ON workflows (package) WHERE package IS NOT NULL;

CREATE TABLE uploads (
    project TEXT DEFAULT 'default' NOT NULL,
    digest TEXT NOT NULL,
    key TEXT NOT NULL,
    size_bytes BIGINT NOT NULL,
    used_at BIGINT NOT NULL,
    received_bytes BIGINT NOT NULL,
    is_verified BOOLEAN NOT NULL,
    is_manifest BOOLEAN NOT NULL,
    PRIMARY KEY (digest, project)
);
CREATE INDEX uploads_used_at ON uploads (used_at);

CREATE TABLE upload_chunks (
    project TEXT NOT NULL,
    digest TEXT NOT NULL,
    start BIGINT NOT NULL,
    checksum BIGINT NOT NULL,
    content BYTEA NOT NULL,
    PRIMARY KEY (project, digest, start)
);

CREATE TABLE runs (
    id TEXT NOT NULL,
    shard SMALLINT NOT NULL,
    owner TEXT NOT NULL,
    key TEXT NOT NULL,
    workflow TEXT NOT NULL,
    digest TEXT NOT NULL,
    params TEXT NOT NULL,
    priority SMALLINT,
    logical_time BIGINT,
    state TEXT NOT NULL,
    accepted_at BIGINT NOT NULL,
    tasks INTEGER NOT NULL,
    unfinished INTEGER NOT NULL,
    failed INTEGER NOT NULL,
    cancelled INTEGER NOT NULL,
    site TEXT,
    site_directory TEXT,
    finished_at BIGINT,
    project TEXT DEFAULT 'default' NOT NULL,
    paused_at BIGINT,
    final_task_count INTEGER,
    on_failure TEXT,
    halted BOOLEAN,
    outcome TEXT,
    groups TEXT,
    max_parallel INTEGER,
    parent TEXT,
    parent_n INTEGER,
    task_class TEXT,
    concurrency TEXT,
    max_runs INTEGER,
    when_full TEXT,
    notify_ended BOOLEAN,
    notify_failed BOOLEAN,
    notify_late BOOLEAN,
    notify_to TEXT,
    blocked BOOLEAN,
    origin_type TEXT,
    origin_id TEXT,
    deadline_base_at BIGINT,
    not_before BIGINT,
    expires_at BIGINT,
    cancelled_by_operator BOOLEAN,
    has_files BOOLEAN,
    hidden_tasks INTEGER,
    origin_max INTEGER,
    origin_workflow TEXT,
    waits_for TEXT,
    queue_priority SMALLINT,
    previous_state TEXT,
    previous_finished_at BIGINT,
    rerun_pending BOOLEAN,
    retry_class TEXT,
    force BOOLEAN,
    check_inputs BOOLEAN,
    trigger_chain TEXT,
    target TEXT,
    submitted_by TEXT,
    continues TEXT,
    repeated_tasks TEXT,
    env_id TEXT,
    waits_for_env BOOLEAN,
    PRIMARY KEY (id),
    CONSTRAINT runs_project_owner_key UNIQUE (project, owner, key)
);
CREATE INDEX runs_accepted ON runs ((substr(id, 6) || substr(id, 1, 5))) WHERE state = 'accepted' AND blocked IS NOT TRUE;
CREATE INDEX runs_cancelled ON runs (finished_at, id) WHERE state = 'cancelled';
CREATE INDEX runs_children ON runs (parent, parent_n) WHERE parent IS NOT NULL;
CREATE INDEX runs_concurrent ON runs (concurrency, blocked, accepted_at, id) WHERE concurrency IS NOT NULL AND (finished_at IS NULL OR paused_at IS NOT NULL);
CREATE INDEX runs_created ON runs ((substr(id, 6) || substr(id, 1, 5)));
CREATE INDEX runs_expires_at ON runs (expires_at) WHERE expires_at IS NOT NULL;
CREATE INDEX runs_failed ON runs (finished_at, id) WHERE state = 'failed';
CREATE INDEX runs_finished ON runs (shard, finished_at, id) WHERE finished_at IS NOT NULL;
CREATE INDEX runs_inheriting ON runs (id) WHERE origin_workflow IS NOT NULL AND (finished_at IS NULL OR paused_at IS NOT NULL);
CREATE INDEX runs_not_before ON runs (not_before) WHERE not_before IS NOT NULL;
CREATE INDEX runs_open ON runs (accepted_at, id) WHERE finished_at IS NULL;
CREATE INDEX runs_origin_slots ON runs (project, workflow) WHERE origin_type IS NOT NULL AND (finished_at IS NULL OR paused_at IS NOT NULL);
CREATE INDEX runs_owner ON runs ((owner || ''), ((substr(id, 6) || substr(id, 1, 5)) || ''));
CREATE INDEX runs_paused ON runs (shard) WHERE paused_at IS NOT NULL;
CREATE INDEX runs_project ON runs ((project || ''), ((substr(id, 6) || substr(id, 1, 5)) || ''));
CREATE INDEX runs_queued ON runs ((substr(id, 6) || substr(id, 1, 5))) WHERE blocked IS TRUE AND finished_at IS NULL AND (previous_state IS NOT NULL OR origin_type IS NOT NULL);
CREATE INDEX runs_times ON runs (workflow, logical_time, accepted_at);
CREATE INDEX runs_with_site ON runs (shard) WHERE finished_at IS NULL AND site IS NOT NULL;
CREATE INDEX runs_workflow ON runs ((workflow || ''), ((substr(id, 6) || substr(id, 1, 5)) || ''));

CREATE TABLE tasks (
    run TEXT NOT NULL,
    n INTEGER NOT NULL,
    shard SMALLINT NOT NULL,
    name TEXT NOT NULL,
    kind TEXT NOT NULL,
    scheduling_key TEXT NOT NULL,
    workflow TEXT NOT NULL,
    spec TEXT NOT NULL,
    templated BOOLEAN NOT NULL,
    policy TEXT NOT NULL,
    groups TEXT DEFAULT '[]' NOT NULL,
    priority SMALLINT NOT NULL,
    slots INTEGER NOT NULL,
    deadline_at BIGINT NOT NULL,
    fanout INTEGER NOT NULL,
    state TEXT NOT NULL,
    unmet_needs INTEGER NOT NULL,
    level SMALLINT NOT NULL,
    minus_path_s DOUBLE PRECISION NOT NULL,
    ready_at BIGINT,
    queued_at BIGINT,
    due_at BIGINT,
    attempt INTEGER NOT NULL,
    tries INTEGER NOT NULL,
    requeues INTEGER NOT NULL,
    worker TEXT,
    instance_id TEXT,
    dispatched_at BIGINT,
    started_at BIGINT,
    finished_at BIGINT,
    cause TEXT,
    message TEXT,
    exit_code INTEGER,
    output TEXT,
    project TEXT DEFAULT 'default' NOT NULL,
    join_verdicts SMALLINT,
    excused BOOLEAN,
    first_attempt INTEGER,
    parent INTEGER,
    flags SMALLINT DEFAULT 0 NOT NULL,
    wait_type TEXT,
    wait_state TEXT,
    child_run TEXT,
    files TEXT,
    cache_miss TEXT,
    partial_output_dir TEXT,
    partial_output_host TEXT,
    job_id TEXT,
    node TEXT,
    in_pilot BOOLEAN,
    auto_memory_bytes BIGINT,
    named_pool TEXT,
    changed BIGINT,
    owner TEXT NOT NULL,
    PRIMARY KEY (run, n)
);
CREATE INDEX tasks_ageing ON tasks ((ready_at - CAST(priority + level AS BIGINT) * 600000000)) WHERE state = 'ready' AND level > 0 AND priority + level > 7;
CREATE INDEX tasks_delayed ON tasks (run, due_at) WHERE (state = 'deferred' OR (state = 'waiting' AND due_at IS NOT NULL));
CREATE INDEX tasks_due ON tasks (due_at) WHERE due_at IS NOT NULL;
CREATE INDEX tasks_failed ON tasks (finished_at) WHERE state = 'failed';
CREATE INDEX tasks_held ON tasks (run, groups, n) WHERE state = 'waiting' AND unmet_needs = 0 AND due_at IS NULL;
CREATE INDEX tasks_in_flight ON tasks (shard) WHERE state IN ('dispatched', 'queued', 'running', 'suspended', 'unreachable', 'cancelling');
CREATE INDEX tasks_late ON tasks (deadline_at) WHERE deadline_at < 253370764800000000 AND finished_at IS NULL;
CREATE INDEX tasks_ready ON tasks (shard, scheduling_key, level, deadline_at, queued_at, minus_path_s, ready_at, (substr(run, 6) || substr(run, 1, 5)), n) WHERE state = 'ready';
CREATE INDEX tasks_unsuccessful ON tasks (run, state, cause) WHERE finished_at IS NOT NULL AND state <> 'succeeded';

CREATE TABLE run_annotations (
    run TEXT NOT NULL,
    n INTEGER NOT NULL,
    text TEXT NOT NULL,
    PRIMARY KEY (run, n)
);
CREATE INDEX run_annotations_tag ON run_annotations (text, (substr(run, 6) || substr(run, 1, 5))) WHERE n > 0;

CREATE TABLE needs (
    run TEXT NOT NULL,
    upstream INTEGER NOT NULL,
    n INTEGER NOT NULL,
    condition TEXT,
    cases TEXT,
    PRIMARY KEY (run, upstream, n)
);

CREATE TABLE task_groupings (
    run TEXT NOT NULL,
    revision TEXT NOT NULL,
    grouping TEXT NOT NULL,
    PRIMARY KEY (run)
);

CREATE TABLE maps (
    run TEXT NOT NULL,
    n INTEGER NOT NULL,
    shard SMALLINT NOT NULL,
    first INTEGER NOT NULL,
    size INTEGER NOT NULL,
    created INTEGER NOT NULL,
    ended INTEGER NOT NULL,
    failed INTEGER NOT NULL,
    is_open BOOLEAN NOT NULL,
    PRIMARY KEY (run, n)
);
CREATE INDEX maps_open ON maps (shard) WHERE is_open;

CREATE TABLE items (
    run TEXT NOT NULL,
    n INTEGER NOT NULL,
    first INTEGER NOT NULL,
    items TEXT NOT NULL,
    PRIMARY KEY (run, n, first)
);

CREATE TABLE history (
    run TEXT NOT NULL,
    position INTEGER NOT NULL,
    entry TEXT NOT NULL,
    PRIMARY KEY (run, position)
);

CREATE TABLE workflow_states (
    project TEXT DEFAULT 'default' NOT NULL,
    workflow TEXT NOT NULL,
    holder TEXT NOT NULL,
    value TEXT NOT NULL,
    PRIMARY KEY (project, workflow)
);

CREATE TABLE attempts (
    run TEXT NOT NULL,
    n INTEGER NOT NULL,
    attempt INTEGER NOT NULL,
    transition TEXT NOT NULL,
    worker TEXT,
    dispatched_at BIGINT,
    started_at BIGINT,
    ended_at BIGINT NOT NULL,
    cause TEXT,
    message TEXT,
    exit_code INTEGER,
    was_circuit_open BOOLEAN NOT NULL,
    ready_at BIGINT,
    job_id TEXT,
    node TEXT,
    in_pilot BOOLEAN,
    PRIMARY KEY (run, n, attempt)
);
CREATE INDEX attempts_ended ON attempts (ended_at);

CREATE TABLE usage (
    run TEXT NOT NULL,
    n INTEGER NOT NULL,
    attempt INTEGER NOT NULL,
    usage TEXT,
    progress TEXT,
    PRIMARY KEY (run, n, attempt)
);

CREATE TABLE pilots (
    run TEXT NOT NULL,
    worker TEXT NOT NULL,
    job_id TEXT NOT NULL,
    node TEXT NOT NULL,
    cpus INTEGER NOT NULL,
    tasks INTEGER NOT NULL,
    elapsed_s DOUBLE PRECISION NOT NULL,
    busy_cpu_s DOUBLE PRECISION NOT NULL,
    PRIMARY KEY (run, worker, job_id)
);

CREATE TABLE configuration (
    name TEXT NOT NULL,
    value TEXT,
    version INTEGER NOT NULL,
    at BIGINT NOT NULL,
    PRIMARY KEY (name),
    CONSTRAINT configuration_version UNIQUE (version)
);

CREATE TABLE secrets (
    project TEXT DEFAULT 'default' NOT NULL,
    name TEXT NOT NULL,
    sealed TEXT NOT NULL,
    by TEXT NOT NULL,
    at BIGINT NOT NULL,
    PRIMARY KEY (project, name)
);

CREATE TABLE targets (
    version INTEGER NOT NULL,
    text TEXT NOT NULL,
    by TEXT NOT NULL,
    at BIGINT NOT NULL,
    PRIMARY KEY (version)
);

CREATE TABLE scheduling (
    version INTEGER NOT NULL,
    text TEXT NOT NULL,
    by TEXT NOT NULL,
    at BIGINT NOT NULL,
    PRIMARY KEY (version)
);

CREATE TABLE run_times (
    workflow TEXT NOT NULL,
    task TEXT NOT NULL,
    mean_s DOUBLE PRECISION NOT NULL,
    at BIGINT NOT NULL,
    PRIMARY KEY (workflow, task)
);
CREATE INDEX run_times_at ON run_times (at);

CREATE TABLE resource_suggestions (
    project TEXT DEFAULT 'default' NOT NULL,
    workflow TEXT NOT NULL,
    task TEXT NOT NULL,
    day BIGINT NOT NULL,
    memory_bytes BIGINT NOT NULL,
    time_s BIGINT NOT NULL,
    PRIMARY KEY (project, workflow, task, day, memory_bytes, time_s)
);
CREATE INDEX resource_suggestions_day ON resource_suggestions (day);

CREATE TABLE suspensions (
    scope TEXT NOT NULL,
    name TEXT NOT NULL,
    by TEXT NOT NULL,
    reason TEXT NOT NULL,
    at BIGINT NOT NULL,
    begins_at BIGINT,
    ends_at BIGINT,
    PRIMARY KEY (scope, name)
);

CREATE TABLE users (
    name TEXT NOT NULL,
    created_at BIGINT NOT NULL,
    is_admin BOOLEAN NOT NULL,
    is_service_account BOOLEAN NOT NULL,
    can_impersonate BOOLEAN NOT NULL,
    is_disabled BOOLEAN NOT NULL,
    oidc_issuer TEXT,
    oidc_subject TEXT,
    oidc_groups TEXT NOT NULL,
    groups_expire_at BIGINT,
    default_project TEXT,
    PRIMARY KEY (name)
);
CREATE UNIQUE INDEX users_oidc ON users (oidc_issuer, oidc_subject);

CREATE TABLE api_tokens (
    id TEXT NOT NULL,
    digest TEXT NOT NULL,
    "user" TEXT NOT NULL,
    name TEXT NOT NULL,
    limited_to TEXT,
    created_at BIGINT NOT NULL,
    expires_at BIGINT NOT NULL,
    PRIMARY KEY (id)
);
CREATE UNIQUE INDEX api_tokens_digest ON api_tokens (digest);
CREATE INDEX api_tokens_user ON api_tokens ("user");

CREATE TABLE projects (
    name TEXT NOT NULL,
    description TEXT NOT NULL,
    max_priority BIGINT,
    max_active_runs BIGINT,
    max_stored_bytes BIGINT,
    stored_bytes BIGINT NOT NULL,
    PRIMARY KEY (name)
);

CREATE TABLE project_members (
    project TEXT DEFAULT 'default' NOT NULL,
    kind TEXT NOT NULL,
    name TEXT NOT NULL,
    role TEXT NOT NULL,
    PRIMARY KEY (project, kind, name)
);
CREATE INDEX project_members_name ON project_members (kind, name);

CREATE TABLE login_codes (
    digest TEXT NOT NULL,
    expires_at BIGINT NOT NULL,
    "user" TEXT NOT NULL,
    token_id TEXT,
    PRIMARY KEY (digest)
);
CREATE INDEX login_codes_expires_at ON login_codes (expires_at);

CREATE TABLE sessions (
    digest TEXT NOT NULL,
    expires_at BIGINT NOT NULL,
    idle_expires_at BIGINT NOT NULL,
    "user" TEXT NOT NULL,
    token_id TEXT,
    PRIMARY KEY (digest)
);

CREATE TABLE limits (
    name TEXT NOT NULL,
    maximum INTEGER NOT NULL,
    starts INTEGER,
    per_s DOUBLE PRECISION,
    burst INTEGER,
    by TEXT NOT NULL,
    reason TEXT NOT NULL,
    at BIGINT NOT NULL,
    PRIMARY KEY (name)
);

CREATE TABLE buckets (
    name TEXT NOT NULL,
    tokens DOUBLE PRECISION NOT NULL,
    at BIGINT NOT NULL,
    full_at BIGINT NOT NULL,
    PRIMARY KEY (name)
);

CREATE TABLE retained_limits (
    run TEXT NOT NULL,
    n INTEGER NOT NULL,
    name TEXT NOT NULL,
    units INTEGER NOT NULL,
    shard SMALLINT NOT NULL,
    at BIGINT NOT NULL,
    PRIMARY KEY (run, n, name)
);

CREATE TABLE share_usage (
    task_queue TEXT NOT NULL,
    key TEXT NOT NULL,
    scheduler TEXT NOT NULL,
    slot_s DOUBLE PRECISION NOT NULL,
    at BIGINT NOT NULL,
    PRIMARY KEY (task_queue, key, scheduler)
);

CREATE TABLE limit_allocations (
    name TEXT NOT NULL,
    scheduler TEXT NOT NULL,
    size INTEGER NOT NULL,
    used INTEGER NOT NULL,
    wanted INTEGER NOT NULL,
    max_units INTEGER NOT NULL,
    starved_rounds INTEGER NOT NULL,
    PRIMARY KEY (name, scheduler)
);

CREATE TABLE quarantines (
    host TEXT NOT NULL,
    failure_count INTEGER NOT NULL,
    quarantine_count INTEGER NOT NULL,
    until BIGINT,
    reason TEXT NOT NULL,
    at BIGINT NOT NULL,
    PRIMARY KEY (host)
);

CREATE TABLE worker_crashes (
    run TEXT NOT NULL,
    n INTEGER NOT NULL,
    attempt INTEGER NOT NULL,
    shard SMALLINT NOT NULL,
    worker TEXT NOT NULL,
    instance_id TEXT NOT NULL,
    PRIMARY KEY (run, n, attempt)
);
CREATE INDEX worker_crashes_instance_id ON worker_crashes (instance_id);
CREATE INDEX worker_crashes_shard ON worker_crashes (shard);

CREATE TABLE outbox (
    message_id TEXT NOT NULL,
    shard SMALLINT NOT NULL,
    exchange TEXT NOT NULL,
    routing_key TEXT NOT NULL,
    kind TEXT NOT NULL,
    body BYTEA NOT NULL,
    priority SMALLINT NOT NULL,
    mandatory BOOLEAN NOT NULL,
    correlation_id TEXT,
    headers TEXT NOT NULL,
    PRIMARY KEY (message_id)
);

CREATE TABLE inbox (
    message_id TEXT NOT NULL,
    at BIGINT NOT NULL,
    PRIMARY KEY (message_id)
);
CREATE INDEX inbox_at ON inbox (at);

CREATE TABLE run_commands (
    id BIGSERIAL NOT NULL,
    shard SMALLINT NOT NULL,
    run TEXT NOT NULL,
    action TEXT NOT NULL,
    at BIGINT NOT NULL,
    reason TEXT,
    detail TEXT,
    actor TEXT,
    deferred BOOLEAN,
    PRIMARY KEY (id)
);
CREATE INDEX run_commands_grants ON run_commands (id) WHERE action = 'admit';
CREATE INDEX run_commands_run ON run_commands (run, id);
CREATE INDEX run_commands_shard ON run_commands (shard, id) WHERE deferred IS NOT TRUE;

CREATE TABLE audit_entries (
    run TEXT NOT NULL,
    action TEXT NOT NULL,
    at BIGINT NOT NULL,
    actor TEXT,
    reason TEXT,
    detail TEXT,
    problem TEXT,
    id BIGSERIAL NOT NULL,
    PRIMARY KEY (id)
);
CREATE INDEX audit_entries_run ON audit_entries (run);

CREATE TABLE audit_events (
    at BIGINT NOT NULL,
    "user" TEXT NOT NULL,
    token_id TEXT NOT NULL,
    address TEXT NOT NULL,
    project TEXT DEFAULT 'default' NOT NULL,
    method TEXT NOT NULL,
    path TEXT NOT NULL,
    status INTEGER NOT NULL,
    detail TEXT NOT NULL,
    requests INTEGER NOT NULL,
    id BIGSERIAL NOT NULL,
    PRIMARY KEY (id)
);
CREATE INDEX audit_events_at ON audit_events (at);
CREATE INDEX audit_events_project ON audit_events (project, id);
CREATE INDEX audit_events_user ON audit_events ("user", id);

CREATE TABLE logs (
    run TEXT NOT NULL,
    n INTEGER NOT NULL,
    attempt INTEGER NOT NULL,
    stream TEXT NOT NULL,
    start INTEGER NOT NULL,
    text TEXT NOT NULL,
    at INTEGER,
    received_at BIGINT,
    PRIMARY KEY (run, n, attempt, stream, start)
);

CREATE TABLE stale_reports (
    run TEXT NOT NULL,
    n INTEGER NOT NULL,
    attempt INTEGER NOT NULL,
    worker TEXT NOT NULL,
    reason TEXT NOT NULL,
    report TEXT NOT NULL,
    at BIGINT NOT NULL,
    id BIGSERIAL NOT NULL,
    PRIMARY KEY (id)
);
CREATE INDEX stale_reports_run ON stale_reports (run, n);

CREATE TABLE dead_letters (
    id BIGSERIAL NOT NULL,
    message_id TEXT NOT NULL,
    reason TEXT NOT NULL,
    exchange TEXT NOT NULL,
    routing_key TEXT NOT NULL,
    kind TEXT NOT NULL,
    body BYTEA NOT NULL,
    headers TEXT NOT NULL,
    at BIGINT NOT NULL,
    project TEXT DEFAULT 'default' NOT NULL,
    PRIMARY KEY (id),
    CONSTRAINT dead_letters_message UNIQUE (message_id)
);

CREATE TABLE alerts (
    id BIGSERIAL NOT NULL,
    message_id TEXT,
    incident TEXT NOT NULL,
    kind TEXT NOT NULL,
    subject TEXT NOT NULL,
    text TEXT NOT NULL,
    severity TEXT,
    site TEXT NOT NULL,
    owner TEXT NOT NULL,
    cause TEXT NOT NULL,
    suggested_command TEXT NOT NULL,
    excerpt TEXT NOT NULL,
    resolved BOOLEAN NOT NULL,
    project TEXT DEFAULT 'default' NOT NULL,
    at BIGINT NOT NULL,
    processed_at BIGINT,
    repeats INTEGER DEFAULT 0 NOT NULL,
    resolved_at BIGINT,
    resolution TEXT,
    acked_at BIGINT,
    acked_by TEXT,
    note TEXT,
    PRIMARY KEY (id),
    CONSTRAINT alerts_message UNIQUE (message_id)
);
CREATE INDEX alerts_incident ON alerts (incident, id);
CREATE INDEX alerts_open ON alerts (id) WHERE resolved_at IS NULL AND acked_at IS NULL;
CREATE INDEX alerts_unprocessed ON alerts (id) WHERE processed_at IS NULL;

CREATE TABLE notifications (
    token TEXT NOT NULL,
    destination TEXT NOT NULL,
    "group" TEXT NOT NULL,
    content TEXT NOT NULL,
    opened_at BIGINT NOT NULL,
    due_at BIGINT NOT NULL,
    next_try_at BIGINT NOT NULL,
    window_s DOUBLE PRECISION NOT NULL,
    tries INTEGER NOT NULL,
    sealed BOOLEAN NOT NULL,
    claimed_by TEXT,
    ended_at BIGINT,
    outcome TEXT,
    webhook TEXT,
    project TEXT DEFAULT 'default' NOT NULL,
    id BIGSERIAL NOT NULL,
    PRIMARY KEY (id),
    CONSTRAINT notifications_token UNIQUE (token)
);
CREATE INDEX notifications_group ON notifications (destination, "group", id);
CREATE INDEX notifications_waiting ON notifications (next_try_at) WHERE ended_at IS NULL;

CREATE TABLE email_addresses (
    owner TEXT NOT NULL,
    address TEXT,
    pending_address TEXT,
    code_digest TEXT,
    set_at BIGINT NOT NULL,
    PRIMARY KEY (owner)
);

CREATE TABLE deployed (
    schedule TEXT NOT NULL,
    version INTEGER NOT NULL,
    digest TEXT,
    rule TEXT,
    since BIGINT NOT NULL,
    owner TEXT NOT NULL,
    by TEXT NOT NULL,
    at BIGINT NOT NULL,
    PRIMARY KEY (schedule, version)
);
CREATE INDEX deployed_digest ON deployed (digest);

CREATE TABLE schedules (
    name TEXT NOT NULL,
    shard SMALLINT NOT NULL,
    cursor BIGINT NOT NULL,
    next_at BIGINT,
    due_at BIGINT,
    waiting INTEGER NOT NULL,
    backfilled_until BIGINT,
    is_lagging BOOLEAN NOT NULL,
    paused_at BIGINT,
    pause_reason TEXT NOT NULL,
    version INTEGER NOT NULL,
    PRIMARY KEY (name)
);
CREATE INDEX schedules_due ON schedules (due_at) WHERE due_at IS NOT NULL;

CREATE TABLE schedule_refreshes (
    id BIGSERIAL NOT NULL,
    shard SMALLINT NOT NULL,
    schedule TEXT NOT NULL,
    PRIMARY KEY (id)
);

CREATE TABLE occurrences (
    schedule TEXT NOT NULL,
    logical_time BIGINT NOT NULL,
    origin TEXT NOT NULL,
    origin_type TEXT NOT NULL,
    offset_s INTEGER NOT NULL,
    tz TEXT NOT NULL,
    version INTEGER NOT NULL,
    at BIGINT NOT NULL,
    state TEXT NOT NULL,
    reason TEXT,
    detail TEXT,
    run TEXT,
    run_state TEXT,
    run_finished_at BIGINT,
    triggered_by TEXT,
    superseded_by BIGINT,
    PRIMARY KEY (schedule, logical_time, origin, origin_type)
);
CREATE INDEX occurrences_at ON occurrences (at);
CREATE INDEX occurrences_waiting ON occurrences (schedule, logical_time) WHERE state = 'waiting';

CREATE TABLE compacted_occurrences (
    schedule TEXT NOT NULL,
    day BIGINT NOT NULL,
    started INTEGER NOT NULL,
    skipped INTEGER NOT NULL,
    seconds BYTEA NOT NULL,
    skipped_seconds BYTEA NOT NULL,
    first_clock_at BIGINT,
    PRIMARY KEY (schedule, day)
);

CREATE TABLE run_outcomes (
    run TEXT NOT NULL,
    workflow TEXT NOT NULL,
    time BIGINT NOT NULL,
    state TEXT,
    finished_at BIGINT NOT NULL,
    PRIMARY KEY (run)
);
CREATE INDEX run_outcomes_times ON run_outcomes (workflow, time, run);

CREATE TABLE backfills (
    id TEXT NOT NULL,
    begins_at BIGINT NOT NULL,
    ends_at BIGINT NOT NULL,
    parallel INTEGER NOT NULL,
    newest_first BOOLEAN NOT NULL,
    force BOOLEAN NOT NULL,
    task_class TEXT,
    total INTEGER NOT NULL,
    by TEXT NOT NULL,
    at BIGINT NOT NULL,
    cursor BIGINT NOT NULL,
    desired_state TEXT NOT NULL,
    started INTEGER NOT NULL,
    existing INTEGER NOT NULL,
    rejected INTEGER NOT NULL,
    finished_at BIGINT,
    only_failed BOOLEAN NOT NULL,
    schedule TEXT NOT NULL,
    version INTEGER NOT NULL,
    PRIMARY KEY (id)
);
CREATE INDEX backfills_schedule ON backfills (schedule, finished_at);

CREATE TABLE journal (
    id SMALLINT NOT NULL,
    "offset" BIGINT NOT NULL,
    PRIMARY KEY (id)
);

CREATE TABLE inbox_items (
    id BIGSERIAL NOT NULL,
    type TEXT NOT NULL,
    subject TEXT NOT NULL,
    body TEXT NOT NULL,
    at BIGINT NOT NULL,
    PRIMARY KEY (id)
);

CREATE TABLE wakeups (
    id BIGSERIAL NOT NULL,
    shard SMALLINT NOT NULL,
    run TEXT NOT NULL,
    n BIGINT NOT NULL,
    ticket TEXT NOT NULL,
    reason TEXT NOT NULL,
    message TEXT NOT NULL,
    value TEXT NOT NULL,
    followers TEXT NOT NULL,
    PRIMARY KEY (id)
);

CREATE TABLE entries (
    "offset" BIGINT NOT NULL,
    topic TEXT NOT NULL,
    key TEXT NOT NULL,
    body TEXT NOT NULL,
    at BIGINT NOT NULL,
    due_at BIGINT NOT NULL,
    PRIMARY KEY ("offset")
);
CREATE INDEX entries_due_at ON entries (due_at);
CREATE INDEX entries_key_topic_offset ON entries (key, topic, "offset");
CREATE INDEX entries_topic_offset ON entries (topic, "offset");

CREATE TABLE datasets (
    topic TEXT NOT NULL,
    project TEXT DEFAULT 'default' NOT NULL,
    versions BIGINT NOT NULL,
    newest_at BIGINT,
    fresh_s DOUBLE PRECISION,
    due_at BIGINT,
    PRIMARY KEY (topic)
);
CREATE INDEX datasets_due_at ON datasets (due_at) WHERE "due_at" IS NOT NULL;

CREATE TABLE versions (
    "offset" BIGINT NOT NULL,
    topic TEXT NOT NULL,
    partition TEXT NOT NULL,
    version BIGINT NOT NULL,
    state TEXT NOT NULL,
    checks TEXT NOT NULL,
    reached BIGINT NOT NULL,
    digest TEXT NOT NULL,
    uri TEXT NOT NULL,
    by TEXT NOT NULL,
    at BIGINT NOT NULL,
    key TEXT,
    run TEXT,
    root TEXT,
    task TEXT,
    attempt BIGINT,
    reason TEXT NOT NULL,
    PRIMARY KEY ("offset")
);
CREATE INDEX versions_key ON versions (key) WHERE "key" IS NOT NULL;
CREATE INDEX versions_root ON versions (root) WHERE "root" IS NOT NULL;
CREATE INDEX versions_topic_offset ON versions (topic, "offset");
CREATE INDEX versions_topic_partition_offset ON versions (topic, partition, "offset");

CREATE TABLE reads (
    run TEXT NOT NULL,
    "offset" BIGINT NOT NULL,
    since BIGINT NOT NULL,
    PRIMARY KEY (run, "offset")
);
CREATE INDEX reads_offset ON reads ("offset");

CREATE TABLE links (
    name TEXT NOT NULL,
    role TEXT NOT NULL,
    topic TEXT NOT NULL,
    since BIGINT NOT NULL,
    PRIMARY KEY (name, role, topic)
);
CREATE INDEX links_topic_role ON links (topic, role);

CREATE TABLE consumers (
    name TEXT NOT NULL,
    type TEXT NOT NULL,
    project TEXT DEFAULT 'default' NOT NULL,
    owner TEXT NOT NULL,
    rule TEXT NOT NULL,
    "offset" BIGINT NOT NULL,
    due_at BIGINT,
    paused_at BIGINT,
    last_run TEXT,
    blocked TEXT NOT NULL,
    counts TEXT NOT NULL,
    recent TEXT NOT NULL,
    is_stalled BOOLEAN NOT NULL,
    PRIMARY KEY (name)
);
CREATE INDEX consumers_due_at ON consumers (due_at) WHERE "due_at" IS NOT NULL;

CREATE TABLE deliveries (
    consumer TEXT NOT NULL,
    "offset" BIGINT NOT NULL,
    outcome TEXT NOT NULL,
    at BIGINT NOT NULL,
    key TEXT,
    detail TEXT NOT NULL,
    run TEXT,
    PRIMARY KEY (consumer, "offset")
);
CREATE INDEX deliveries_consumer_outcome_offset ON deliveries (consumer, outcome, "offset");
CREATE INDEX deliveries_key ON deliveries (key) WHERE "key" IS NOT NULL;
CREATE INDEX deliveries_offset ON deliveries ("offset");

CREATE TABLE pending_batches (
    consumer TEXT NOT NULL,
    key TEXT NOT NULL,
    offsets TEXT NOT NULL,
    size BIGINT NOT NULL,
    at BIGINT NOT NULL,
    due_at BIGINT,
    superseded TEXT NOT NULL,
    is_quorum BOOLEAN NOT NULL,
    PRIMARY KEY (consumer, key)
);
CREATE INDEX pending_batches_consumer_due_at ON pending_batches (consumer, due_at) WHERE "due_at" IS NOT NULL;

CREATE TABLE waits (
    name TEXT NOT NULL,
    run TEXT NOT NULL,
    n BIGINT NOT NULL,
    root TEXT NOT NULL,
    project TEXT DEFAULT 'default' NOT NULL,
    ticket TEXT NOT NULL,
    conditions TEXT NOT NULL,
    at BIGINT NOT NULL,
    due_at BIGINT,
    progress TEXT NOT NULL,
    interests TEXT NOT NULL,
    message TEXT NOT NULL,
    is_open BOOLEAN NOT NULL,
    is_stuck BOOLEAN NOT NULL,
    owner TEXT NOT NULL,
    leader TEXT,
    followers TEXT NOT NULL,
    PRIMARY KEY (name)
);
CREATE INDEX waits_due_at ON waits (due_at) WHERE "due_at" IS NOT NULL;
CREATE INDEX waits_run ON waits (run);

CREATE TABLE interests (
    topic TEXT NOT NULL,
    key TEXT NOT NULL,
    wait TEXT NOT NULL,
    PRIMARY KEY (topic, key, wait)
);
CREATE INDEX interests_wait ON interests (wait);

CREATE TABLE results (
    key TEXT NOT NULL,
    project TEXT DEFAULT 'default' NOT NULL,
    workflow TEXT NOT NULL,
    task TEXT NOT NULL,
    run TEXT NOT NULL,
    n BIGINT NOT NULL,
    root TEXT NOT NULL,
    ticket TEXT NOT NULL,
    at BIGINT NOT NULL,
    output TEXT,
    due_at BIGINT,
    is_invalidated BOOLEAN NOT NULL,
    attempt BIGINT NOT NULL,
    task_id TEXT NOT NULL,
    used_at BIGINT NOT NULL,
    parts TEXT NOT NULL,
    holder_run TEXT,
    files TEXT,
    PRIMARY KEY (key)
);
CREATE INDEX results_due_at ON results (due_at) WHERE "due_at" IS NOT NULL;
CREATE INDEX results_holder_run ON results (holder_run) WHERE "holder_run" IS NOT NULL;
CREATE INDEX results_root ON results (root);
CREATE INDEX results_task_id_used_at ON results (task_id, used_at);

CREATE TABLE cache_stats (
    project TEXT DEFAULT 'default' NOT NULL,
    lookups BIGINT NOT NULL,
    hits BIGINT NOT NULL,
    waited BIGINT NOT NULL,
    executed BIGINT NOT NULL,
    failed BIGINT NOT NULL,
    lost BIGINT NOT NULL,
    PRIMARY KEY (project)
);

CREATE TABLE circuits (
    name TEXT NOT NULL,
    at BIGINT NOT NULL,
    reason TEXT NOT NULL,
    faults BIGINT NOT NULL,
    opened_at BIGINT,
    next_try_at BIGINT,
    probes BIGINT NOT NULL,
    prober BIGINT,
    PRIMARY KEY (name)
);

CREATE TABLE subscriptions (
    name TEXT NOT NULL,
    project TEXT DEFAULT 'default' NOT NULL,
    rule TEXT NOT NULL,
    "offset" BIGINT NOT NULL,
    dropped BIGINT NOT NULL,
    holder TEXT NOT NULL,
    due_at BIGINT,
    faults BIGINT NOT NULL,
    message TEXT NOT NULL,
    PRIMARY KEY (name)
);

-- The column owns the sequence, so that a restore drops the sequence together with the table.
CREATE SEQUENCE changes OWNED BY tasks.changed;

-- Vacuum by the number of dead rows, not by a fraction of a table that may be large. Every task row is rewritten three
-- times, and an outbox row lives for milliseconds. `runs` leaves free space in its pages, so that its counters can be
-- updated without new index entries.
ALTER TABLE tasks SET (
    autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 20000,
    autovacuum_analyze_scale_factor = 0.02, autovacuum_analyze_threshold = 20000, fillfactor = 90
);
ALTER TABLE runs SET (autovacuum_vacuum_scale_factor = 0.05, fillfactor = 80);
ALTER TABLE outbox SET (
    autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000,
    autovacuum_analyze_scale_factor = 0, autovacuum_analyze_threshold = 10000
);
ALTER TABLE inbox SET (autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 20000);
