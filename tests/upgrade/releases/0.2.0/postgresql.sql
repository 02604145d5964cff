SELECT pg_catalog.set_config('search_path', '', false);
CREATE TABLE public.alerts (
    id bigint NOT NULL,
    message_id text,
    incident text NOT NULL,
    kind text NOT NULL,
    subject text NOT NULL,
    text text NOT NULL,
    severity text,
    site text NOT NULL,
    owner text NOT NULL,
    cause text NOT NULL,
    suggested_command text NOT NULL,
    excerpt text NOT NULL,
    resolved boolean NOT NULL,
    project text DEFAULT 'default'::text NOT NULL,
    at bigint NOT NULL,
    processed_at bigint,
    repeats integer DEFAULT 0 NOT NULL,
    resolved_at bigint,
    resolution text,
    acked_at bigint,
    acked_by text,
    note text
);
CREATE SEQUENCE public.alerts_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;
ALTER SEQUENCE public.alerts_id_seq OWNED BY public.alerts.id;
CREATE TABLE public.api_tokens (
    id text NOT NULL,
    digest text NOT NULL,
    "user" text NOT NULL,
    name text NOT NULL,
    limited_to text,
    created_at bigint NOT NULL,
    expires_at bigint NOT NULL
);
CREATE TABLE public.attempts (
    run text NOT NULL,
    n integer NOT NULL,
    attempt integer NOT NULL,
    transition text NOT NULL,
    worker text,
    dispatched_at bigint,
    started_at bigint,
    ended_at bigint NOT NULL,
    cause text,
    message text,
    exit_code integer,
    was_circuit_open boolean NOT NULL,
    ready_at bigint,
    job_id text,
    node text,
    in_pilot boolean
);
CREATE TABLE public.audit_entries (
    run text NOT NULL,
    action text NOT NULL,
    at bigint NOT NULL,
    actor text,
    reason text,
    detail text,
    problem text,
    id bigint NOT NULL
);
CREATE SEQUENCE public.audit_entries_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;
ALTER SEQUENCE public.audit_entries_id_seq OWNED BY public.audit_entries.id;
CREATE TABLE public.audit_events (
    at bigint NOT NULL,
    "user" text NOT NULL,
    token_id text NOT NULL,
    address text NOT NULL,
    project text DEFAULT 'default'::text NOT NULL,
    method text NOT NULL,
    path text NOT NULL,
    status integer NOT NULL,
    detail text NOT NULL,
    requests integer NOT NULL,
    id bigint NOT NULL
);
CREATE SEQUENCE public.audit_events_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;
ALTER SEQUENCE public.audit_events_id_seq OWNED BY public.audit_events.id;
CREATE TABLE public.backfills (
    id text NOT NULL,
    begins_at bigint NOT NULL,
    ends_at bigint NOT NULL,
    parallel integer NOT NULL,
    newest_first boolean NOT NULL,
    force boolean NOT NULL,
    task_class text,
    total integer NOT NULL,
    by text NOT NULL,
    at bigint NOT NULL,
    cursor bigint NOT NULL,
    desired_state text NOT NULL,
    started integer NOT NULL,
    existing integer NOT NULL,
    rejected integer NOT NULL,
    finished_at bigint,
    only_failed boolean NOT NULL,
    schedule text NOT NULL,
    version integer NOT NULL
);
CREATE TABLE public.buckets (
    name text NOT NULL,
    tokens double precision NOT NULL,
    at bigint NOT NULL,
    full_at bigint NOT NULL
);
CREATE TABLE public.cache_stats (
    project text DEFAULT 'default'::text NOT NULL,
    lookups bigint NOT NULL,
    hits bigint NOT NULL,
    waited bigint NOT NULL,
    executed bigint NOT NULL,
    failed bigint NOT NULL,
    lost bigint NOT NULL
);
CREATE TABLE public.tasks (
    run text NOT NULL,
    n integer NOT NULL,
    shard smallint NOT NULL,
    name text NOT NULL,
    kind text NOT NULL,
    scheduling_key text NOT NULL,
    workflow text NOT NULL,
    spec text NOT NULL,
    templated boolean NOT NULL,
    policy text NOT NULL,
    groups text DEFAULT '[]'::text NOT NULL,
    priority smallint NOT NULL,
    slots integer NOT NULL,
    deadline_at bigint NOT NULL,
    fanout integer NOT NULL,
    state text NOT NULL,
    unmet_needs integer NOT NULL,
    level smallint NOT NULL,
    minus_path_s double precision NOT NULL,
    ready_at bigint,
    queued_at bigint,
    due_at bigint,
    attempt integer NOT NULL,
    tries integer NOT NULL,
    requeues integer NOT NULL,
    worker text,
    instance_id text,
    dispatched_at bigint,
    started_at bigint,
    finished_at bigint,
    cause text,
    message text,
    exit_code integer,
    output text,
    project text DEFAULT 'default'::text NOT NULL,
    join_verdicts smallint,
    excused boolean,
    first_attempt integer,
    parent integer,
    flags smallint DEFAULT 0 NOT NULL,
    wait_type text,
    wait_state text,
    child_run text,
    files text,
    cache_miss text,
    partial_output_dir text,
    partial_output_host text,
    job_id text,
    node text,
    in_pilot boolean,
    auto_memory_bytes bigint,
    named_pool text,
    changed bigint,
    owner text NOT NULL
)
WITH (autovacuum_vacuum_scale_factor='0.02', autovacuum_vacuum_threshold='20000', autovacuum_analyze_scale_factor='0.02', autovacuum_analyze_threshold='20000', fillfactor='90');
CREATE SEQUENCE public.changes
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;
ALTER SEQUENCE public.changes OWNED BY public.tasks.changed;
CREATE TABLE public.circuits (
    name text NOT NULL,
    at bigint NOT NULL,
    reason text NOT NULL,
    faults bigint NOT NULL,
    opened_at bigint,
    next_try_at bigint,
    probes bigint NOT NULL,
    prober bigint
);
CREATE TABLE public.compacted_occurrences (
    schedule text NOT NULL,
    day bigint NOT NULL,
    started integer NOT NULL,
    skipped integer NOT NULL,
    seconds bytea NOT NULL,
    skipped_seconds bytea NOT NULL,
    first_clock_at bigint
);
CREATE TABLE public.configuration (
    name text NOT NULL,
    value text,
    version integer NOT NULL,
    at bigint NOT NULL
);
CREATE TABLE public.consumers (
    name text NOT NULL,
    type text NOT NULL,
    project text DEFAULT 'default'::text NOT NULL,
    owner text NOT NULL,
    rule text NOT NULL,
    "offset" bigint NOT NULL,
    due_at bigint,
    paused_at bigint,
    last_run text,
    blocked text NOT NULL,
    counts text NOT NULL,
    recent text NOT NULL,
    is_stalled boolean NOT NULL
);
CREATE TABLE public.datasets (
    topic text NOT NULL,
    project text DEFAULT 'default'::text NOT NULL,
    versions bigint NOT NULL,
    newest_at bigint,
    fresh_s double precision,
    due_at bigint
);
CREATE TABLE public.dead_letters (
    id bigint NOT NULL,
    message_id text NOT NULL,
    reason text NOT NULL,
    exchange text NOT NULL,
    routing_key text NOT NULL,
    kind text NOT NULL,
    body bytea NOT NULL,
    headers text NOT NULL,
    at bigint NOT NULL,
    project text DEFAULT 'default'::text NOT NULL
);
CREATE SEQUENCE public.dead_letters_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;
ALTER SEQUENCE public.dead_letters_id_seq OWNED BY public.dead_letters.id;
CREATE TABLE public.deliveries (
    consumer text NOT NULL,
    "offset" bigint NOT NULL,
    outcome text NOT NULL,
    at bigint NOT NULL,
    key text,
    detail text NOT NULL,
    run text
);
CREATE TABLE public.deployed (
    schedule text NOT NULL,
    version integer NOT NULL,
    digest text,
    rule text,
    since bigint NOT NULL,
    owner text NOT NULL,
    by text NOT NULL,
    at bigint NOT NULL
);
CREATE TABLE public.email_addresses (
    owner text NOT NULL,
    address text,
    pending_address text,
    code_digest text,
    set_at bigint NOT NULL
);
CREATE TABLE public.entries (
    "offset" bigint NOT NULL,
    topic text NOT NULL,
    key text NOT NULL,
    body text NOT NULL,
    at bigint NOT NULL,
    due_at bigint NOT NULL
);
CREATE TABLE public.history (
    run text NOT NULL,
    "position" integer NOT NULL,
    entry text NOT NULL
);
CREATE TABLE public.inbox (
    message_id text NOT NULL,
    at bigint NOT NULL
)
WITH (autovacuum_vacuum_scale_factor='0.02', autovacuum_vacuum_threshold='20000');
CREATE TABLE public.inbox_items (
    id bigint NOT NULL,
    type text NOT NULL,
    subject text NOT NULL,
    body text NOT NULL,
    at bigint NOT NULL
);
CREATE SEQUENCE public.inbox_items_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;
ALTER SEQUENCE public.inbox_items_id_seq OWNED BY public.inbox_items.id;
CREATE TABLE public.installation (
    id smallint NOT NULL,
    shards smallint NOT NULL,
    changes bigint,
    secrets_public_key text
);
CREATE TABLE public.interests (
    topic text NOT NULL,
    key text NOT NULL,
    wait text NOT NULL
);
CREATE TABLE public.items (
    run text NOT NULL,
    n integer NOT NULL,
    first integer NOT NULL,
    items text NOT NULL
);
CREATE TABLE public.journal (
    id smallint NOT NULL,
    "offset" bigint NOT NULL
);
CREATE TABLE public.limit_allocations (
    name text NOT NULL,
    scheduler text NOT NULL,
    size integer NOT NULL,
    used integer NOT NULL,
    wanted integer NOT NULL,
    max_units integer NOT NULL,
    starved_rounds integer NOT NULL
);
CREATE TABLE public.limits (
    name text NOT NULL,
    maximum integer NOT NULL,
    starts integer,
    per_s double precision,
    burst integer,
    by text NOT NULL,
    reason text NOT NULL,
    at bigint NOT NULL
);
CREATE TABLE public.links (
    name text NOT NULL,
    role text NOT NULL,
    topic text NOT NULL,
    since bigint NOT NULL
);
CREATE TABLE public.login_codes (
    digest text NOT NULL,
    expires_at bigint NOT NULL,
    "user" text NOT NULL,
    token_id text
);
CREATE TABLE public.logs (
    run text NOT NULL,
    n integer NOT NULL,
    attempt integer NOT NULL,
    stream text NOT NULL,
    start integer NOT NULL,
    text text NOT NULL,
    at integer,
    received_at bigint
);
CREATE TABLE public.maps (
    run text NOT NULL,
    n integer NOT NULL,
    shard smallint NOT NULL,
    first integer NOT NULL,
    size integer NOT NULL,
    created integer NOT NULL,
    ended integer NOT NULL,
    failed integer NOT NULL,
    is_open boolean NOT NULL
);
CREATE TABLE public.needs (
    run text NOT NULL,
    upstream integer NOT NULL,
    n integer NOT NULL,
    condition text,
    cases text
);
CREATE TABLE public.notifications (
    token text NOT NULL,
    destination text NOT NULL,
    "group" text NOT NULL,
    content text NOT NULL,
    opened_at bigint NOT NULL,
    due_at bigint NOT NULL,
    next_try_at bigint NOT NULL,
    window_s double precision NOT NULL,
    tries integer NOT NULL,
    sealed boolean NOT NULL,
    claimed_by text,
    ended_at bigint,
    outcome text,
    webhook text,
    project text DEFAULT 'default'::text NOT NULL,
    id bigint NOT NULL
);
CREATE SEQUENCE public.notifications_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;
ALTER SEQUENCE public.notifications_id_seq OWNED BY public.notifications.id;
CREATE TABLE public.occurrences (
    schedule text NOT NULL,
    logical_time bigint NOT NULL,
    origin text NOT NULL,
    origin_type text NOT NULL,
    offset_s integer NOT NULL,
    tz text NOT NULL,
    version integer NOT NULL,
    at bigint NOT NULL,
    state text NOT NULL,
    reason text,
    detail text,
    run text,
    run_state text,
    run_finished_at bigint,
    triggered_by text,
    superseded_by bigint
);
CREATE TABLE public.outbox (
    message_id text NOT NULL,
    shard smallint NOT NULL,
    exchange text NOT NULL,
    routing_key text NOT NULL,
    kind text NOT NULL,
    body bytea NOT NULL,
    priority smallint NOT NULL,
    mandatory boolean NOT NULL,
    correlation_id text,
    headers text NOT NULL
)
WITH (autovacuum_vacuum_scale_factor='0', autovacuum_vacuum_threshold='10000', autovacuum_analyze_scale_factor='0', autovacuum_analyze_threshold='10000');
CREATE TABLE public.pending_batches (
    consumer text NOT NULL,
    key text NOT NULL,
    offsets text NOT NULL,
    size bigint NOT NULL,
    at bigint NOT NULL,
    due_at bigint,
    superseded text NOT NULL,
    is_quorum boolean NOT NULL
);
CREATE TABLE public.pilots (
    run text NOT NULL,
    worker text NOT NULL,
    job_id text NOT NULL,
    node text NOT NULL,
    cpus integer NOT NULL,
    tasks integer NOT NULL,
    elapsed_s double precision NOT NULL,
    busy_cpu_s double precision NOT NULL
);
CREATE TABLE public.pools (
    name text NOT NULL,
    projects text,
    user_number integer NOT NULL,
    oldest_user_number integer NOT NULL,
    requires_containers boolean NOT NULL,
    revoked_at bigint
);
CREATE TABLE public.project_members (
    project text DEFAULT 'default'::text NOT NULL,
    kind text NOT NULL,
    name text NOT NULL,
    role text NOT NULL
);
CREATE TABLE public.projects (
    name text NOT NULL,
    description text NOT NULL,
    max_priority bigint,
    max_active_runs bigint,
    max_stored_bytes bigint,
    stored_bytes bigint NOT NULL
);
CREATE TABLE public.quarantines (
    host text NOT NULL,
    failure_count integer NOT NULL,
    quarantine_count integer NOT NULL,
    until bigint,
    reason text NOT NULL,
    at bigint NOT NULL
);
CREATE TABLE public.reads (
    run text NOT NULL,
    "offset" bigint NOT NULL,
    since bigint NOT NULL
);
CREATE TABLE public.resource_suggestions (
    project text DEFAULT 'default'::text NOT NULL,
    workflow text NOT NULL,
    task text NOT NULL,
    day bigint NOT NULL,
    memory_bytes bigint NOT NULL,
    time_s bigint NOT NULL
);
CREATE TABLE public.restore_points (
    number integer NOT NULL,
    last_run text NOT NULL,
    at bigint NOT NULL
);
CREATE TABLE public.results (
    key text NOT NULL,
    project text DEFAULT 'default'::text NOT NULL,
    workflow text NOT NULL,
    task text NOT NULL,
    run text NOT NULL,
    n bigint NOT NULL,
    root text NOT NULL,
    ticket text NOT NULL,
    at bigint NOT NULL,
    output text,
    due_at bigint,
    is_invalidated boolean NOT NULL,
    attempt bigint NOT NULL,
    task_id text NOT NULL,
    used_at bigint NOT NULL,
    parts text NOT NULL,
    holder_run text,
    files text
);
CREATE TABLE public.retained_limits (
    run text NOT NULL,
    n integer NOT NULL,
    name text NOT NULL,
    units integer NOT NULL,
    shard smallint NOT NULL,
    at bigint NOT NULL
);
CREATE TABLE public.run_annotations (
    run text NOT NULL,
    n integer NOT NULL,
    text text NOT NULL
);
CREATE TABLE public.run_commands (
    id bigint NOT NULL,
    shard smallint NOT NULL,
    run text NOT NULL,
    action text NOT NULL,
    at bigint NOT NULL,
    reason text,
    detail text,
    actor text,
    deferred boolean
);
CREATE SEQUENCE public.run_commands_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;
ALTER SEQUENCE public.run_commands_id_seq OWNED BY public.run_commands.id;
CREATE TABLE public.run_outcomes (
    run text NOT NULL,
    workflow text NOT NULL,
    "time" bigint NOT NULL,
    state text,
    finished_at bigint NOT NULL
);
CREATE TABLE public.run_times (
    workflow text NOT NULL,
    task text NOT NULL,
    mean_s double precision NOT NULL,
    at bigint NOT NULL
);
CREATE TABLE public.runs (
    id text NOT NULL,
    shard smallint NOT NULL,
    owner text NOT NULL,
    key text NOT NULL,
    workflow text NOT NULL,
    digest text NOT NULL,
    params text NOT NULL,
    priority smallint,
    logical_time bigint,
    state text NOT NULL,
    accepted_at bigint NOT NULL,
    tasks integer NOT NULL,
    unfinished integer NOT NULL,
    failed integer NOT NULL,
    cancelled integer NOT NULL,
    site text,
    site_directory text,
    finished_at bigint,
    project text DEFAULT 'default'::text NOT NULL,
    paused_at bigint,
    final_task_count integer,
    on_failure text,
    halted boolean,
    outcome text,
    groups text,
    max_parallel integer,
    parent text,
    parent_n integer,
    task_class text,
    concurrency text,
    max_runs integer,
    when_full text,
    notify_ended boolean,
    notify_failed boolean,
    notify_late boolean,
    notify_to text,
    blocked boolean,
    origin_type text,
    origin_id text,
    deadline_base_at bigint,
    not_before bigint,
    expires_at bigint,
    cancelled_by_operator boolean,
    has_files boolean,
    hidden_tasks integer,
    origin_max integer,
    origin_workflow text,
    waits_for text,
    queue_priority smallint,
    previous_state text,
    previous_finished_at bigint,
    rerun_pending boolean,
    retry_class text,
    force boolean,
    check_inputs boolean,
    trigger_chain text,
    target text,
    submitted_by text,
    continues text,
    repeated_tasks text,
    env_id text,
    waits_for_env boolean
)
WITH (autovacuum_vacuum_scale_factor='0.05', fillfactor='80');
CREATE TABLE public.schedule_refreshes (
    id bigint NOT NULL,
    shard smallint NOT NULL,
    schedule text NOT NULL
);
CREATE SEQUENCE public.schedule_refreshes_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;
ALTER SEQUENCE public.schedule_refreshes_id_seq OWNED BY public.schedule_refreshes.id;
CREATE TABLE public.schedulers (
    name text NOT NULL,
    instance_id text NOT NULL,
    heartbeat bigint NOT NULL
);
CREATE TABLE public.schedules (
    name text NOT NULL,
    shard smallint NOT NULL,
    cursor bigint NOT NULL,
    next_at bigint,
    due_at bigint,
    waiting integer NOT NULL,
    backfilled_until bigint,
    is_lagging boolean NOT NULL,
    paused_at bigint,
    pause_reason text NOT NULL,
    version integer NOT NULL
);
CREATE TABLE public.scheduling (
    version integer NOT NULL,
    text text NOT NULL,
    by text NOT NULL,
    at bigint NOT NULL
);
CREATE TABLE public.schema_version (
    revision integer NOT NULL,
    warrener text NOT NULL
);
CREATE TABLE public.secrets (
    project text DEFAULT 'default'::text NOT NULL,
    name text NOT NULL,
    sealed text NOT NULL,
    by text NOT NULL,
    at bigint NOT NULL
);
CREATE TABLE public.sessions (
    digest text NOT NULL,
    expires_at bigint NOT NULL,
    idle_expires_at bigint NOT NULL,
    "user" text NOT NULL,
    token_id text
);
CREATE TABLE public.shards (
    shard smallint NOT NULL,
    leader text,
    epoch bigint NOT NULL,
    heartbeat bigint NOT NULL,
    at bigint
);
CREATE TABLE public.share_usage (
    task_queue text NOT NULL,
    key text NOT NULL,
    scheduler text NOT NULL,
    slot_s double precision NOT NULL,
    at bigint NOT NULL
);
CREATE TABLE public.stale_reports (
    run text NOT NULL,
    n integer NOT NULL,
    attempt integer NOT NULL,
    worker text NOT NULL,
    reason text NOT NULL,
    report text NOT NULL,
    at bigint NOT NULL,
    id bigint NOT NULL
);
CREATE SEQUENCE public.stale_reports_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;
ALTER SEQUENCE public.stale_reports_id_seq OWNED BY public.stale_reports.id;
CREATE TABLE public.subscriptions (
    name text NOT NULL,
    project text DEFAULT 'default'::text NOT NULL,
    rule text NOT NULL,
    "offset" bigint NOT NULL,
    dropped bigint NOT NULL,
    holder text NOT NULL,
    due_at bigint,
    faults bigint NOT NULL,
    message text NOT NULL
);
CREATE TABLE public.suspensions (
    scope text NOT NULL,
    name text NOT NULL,
    by text NOT NULL,
    reason text NOT NULL,
    at bigint NOT NULL,
    begins_at bigint,
    ends_at bigint
);
CREATE TABLE public.targets (
    version integer NOT NULL,
    text text NOT NULL,
    by text NOT NULL,
    at bigint NOT NULL
);
CREATE TABLE public.task_groupings (
    run text NOT NULL,
    revision text NOT NULL,
    "grouping" text NOT NULL
);
CREATE TABLE public.upload_chunks (
    project text NOT NULL,
    digest text NOT NULL,
    start bigint NOT NULL,
    checksum bigint NOT NULL,
    content bytea NOT NULL
);
CREATE TABLE public.uploads (
    project text DEFAULT 'default'::text NOT NULL,
    digest text NOT NULL,
    key text NOT NULL,
    size_bytes bigint NOT NULL,
    used_at bigint NOT NULL,
    received_bytes bigint NOT NULL,
    is_verified boolean NOT NULL,
    is_manifest boolean NOT NULL
);
CREATE TABLE public.usage (
    run text NOT NULL,
    n integer NOT NULL,
    attempt integer NOT NULL,
    usage text,
    progress text
);
CREATE TABLE public.users (
    name text NOT NULL,
    created_at bigint NOT NULL,
    is_admin boolean NOT NULL,
    is_service_account boolean NOT NULL,
    can_impersonate boolean NOT NULL,
    is_disabled boolean NOT NULL,
    oidc_issuer text,
    oidc_subject text,
    oidc_groups text NOT NULL,
    groups_expire_at bigint,
    default_project text
);
CREATE TABLE public.versions (
    "offset" bigint NOT NULL,
    topic text NOT NULL,
    partition text NOT NULL,
    version bigint NOT NULL,
    state text NOT NULL,
    checks text NOT NULL,
    reached bigint NOT NULL,
    digest text NOT NULL,
    uri text NOT NULL,
    by text NOT NULL,
    at bigint NOT NULL,
    key text,
    run text,
    root text,
    task text,
    attempt bigint,
    reason text NOT NULL
);
CREATE TABLE public.waits (
    name text NOT NULL,
    run text NOT NULL,
    n bigint NOT NULL,
    root text NOT NULL,
    project text DEFAULT 'default'::text NOT NULL,
    ticket text NOT NULL,
    conditions text NOT NULL,
    at bigint NOT NULL,
    due_at bigint,
    progress text NOT NULL,
    interests text NOT NULL,
    message text NOT NULL,
    is_open boolean NOT NULL,
    is_stuck boolean NOT NULL,
    owner text NOT NULL,
    leader text,
    followers text NOT NULL
);
CREATE TABLE public.wakeups (
    id bigint NOT NULL,
    shard smallint NOT NULL,
    run text NOT NULL,
    n bigint NOT NULL,
    ticket text NOT NULL,
    reason text NOT NULL,
    message text NOT NULL,
    value text NOT NULL,
    followers text NOT NULL
);
CREATE SEQUENCE public.wakeups_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;
ALTER SEQUENCE public.wakeups_id_seq OWNED BY public.wakeups.id;
CREATE TABLE public.worker_crashes (
    run text NOT NULL,
    n integer NOT NULL,
    attempt integer NOT NULL,
    shard smallint NOT NULL,
    worker text NOT NULL,
    instance_id text NOT NULL
);
CREATE TABLE public.workers (
    name text NOT NULL,
    instance_id text NOT NULL,
    kind text NOT NULL,
    apps text NOT NULL,
    site text NOT NULL,
    host text NOT NULL,
    member text,
    state text NOT NULL,
    target_error text NOT NULL,
    slots integer NOT NULL,
    free integer NOT NULL,
    withheld integer NOT NULL,
    slot_limit integer,
    attempts integer NOT NULL,
    load double precision NOT NULL,
    speed double precision NOT NULL,
    disk_free_mib bigint,
    detached_jobs boolean NOT NULL,
    attributes text,
    dedicated text NOT NULL,
    standby_hosts text NOT NULL,
    cached text NOT NULL,
    last_heartbeat_at bigint NOT NULL,
    site_dir_id text NOT NULL
);
CREATE TABLE public.workflow_states (
    project text DEFAULT 'default'::text NOT NULL,
    workflow text NOT NULL,
    holder text NOT NULL,
    value text NOT NULL
);
CREATE TABLE public.workflows (
    digest text NOT NULL,
    definition text NOT NULL,
    package text,
    plan text,
    is_selection boolean NOT NULL
);
ALTER TABLE ONLY public.alerts ALTER COLUMN id SET DEFAULT nextval('public.alerts_id_seq'::regclass);
ALTER TABLE ONLY public.audit_entries ALTER COLUMN id SET DEFAULT nextval('public.audit_entries_id_seq'::regclass);
ALTER TABLE ONLY public.audit_events ALTER COLUMN id SET DEFAULT nextval('public.audit_events_id_seq'::regclass);
ALTER TABLE ONLY public.dead_letters ALTER COLUMN id SET DEFAULT nextval('public.dead_letters_id_seq'::regclass);
ALTER TABLE ONLY public.inbox_items ALTER COLUMN id SET DEFAULT nextval('public.inbox_items_id_seq'::regclass);
ALTER TABLE ONLY public.notifications ALTER COLUMN id SET DEFAULT nextval('public.notifications_id_seq'::regclass);
ALTER TABLE ONLY public.run_commands ALTER COLUMN id SET DEFAULT nextval('public.run_commands_id_seq'::regclass);
ALTER TABLE ONLY public.schedule_refreshes ALTER COLUMN id SET DEFAULT nextval('public.schedule_refreshes_id_seq'::regclass);
ALTER TABLE ONLY public.stale_reports ALTER COLUMN id SET DEFAULT nextval('public.stale_reports_id_seq'::regclass);
ALTER TABLE ONLY public.wakeups ALTER COLUMN id SET DEFAULT nextval('public.wakeups_id_seq'::regclass);
INSERT INTO public.alerts VALUES (6, NULL, 'task-failed:7xsw1cvhr5d8w500/send', 'task-failed', '7xsw1cvhr5d8w500/send', 'send of payment failed: ConnectionError: the bank is down', 'error', 'local', 'root', 'The function raised an exception, or the command could not be started.', 'warrener logs 7xsw1cvhr5d8w500 send', '', false, 'default', 1767614645883190, 1767614646797510, 0, NULL, NULL, NULL, NULL, NULL);
INSERT INTO public.attempts VALUES ('48vd8cvhr5swfj00', 0, 1, 'retry', 'job-laptop', 1767614684779347, 1767614684821806, 1767614684985281, 'exit', 'the command ended with exit code 1', 1, false, 1767614684779347, NULL, NULL, NULL);
INSERT INTO public.audit_entries VALUES ('ye9egcvhr5j1ba00', 'pause', 1767614714363619, NULL, 'the server has restarted, and lacks the run''s variables', NULL, NULL, 1);
INSERT INTO public.audit_entries VALUES ('4ft1ecvhr5mazk00', 'pause', 1767614714363619, NULL, 'the server has restarted, and lacks the run''s variables', NULL, NULL, 2);
INSERT INTO public.audit_entries VALUES ('vm7y2cvhr5q7q100', 'pause', 1767614714363619, NULL, 'the server has restarted, and lacks the run''s variables', NULL, NULL, 3);
INSERT INTO public.audit_entries VALUES ('48vd8cvhr5swfj00', 'pause', 1767614714363619, NULL, 'the server has restarted, and lacks the run''s variables', NULL, NULL, 4);
INSERT INTO public.audit_entries VALUES ('13s5zcvhr5w15500', 'pause', 1767614714363619, NULL, 'the server has restarted, and lacks the run''s variables', NULL, NULL, 5);
INSERT INTO public.audit_events VALUES (1767614595802879, 'local', '', '', '', 'POST', '/api/v1/login-codes', 201, '{}', 1, 1);
INSERT INTO public.audit_events VALUES (1767614603955482, 'local', '', '', 'default', 'POST', '/api/v1/deployments', 200, '{"dry_run":["true"],"workflow":["nightly"]}', 1, 2);
INSERT INTO public.audit_events VALUES (1767614604105491, 'local', '', '', 'default', 'POST', '/api/v1/deployments', 200, '{"dry_run":["true"],"workflow":["prices"]}', 1, 3);
INSERT INTO public.audit_events VALUES (1767614604395380, 'local', '', '', 'default', 'PUT', '/api/v1/uploads/manifests/e66947a4fa7708e5d79f9b579bbf42d1948cbe95e660b55073ebc4596d2f1d20', 200, '{}', 1, 4);
INSERT INTO public.audit_events VALUES (1767614604557023, 'local', '', '', 'default', 'POST', '/api/v1/deployments', 200, '{"workflow":["nightly"]}', 1, 5);
INSERT INTO public.audit_events VALUES (1767614604784960, 'local', '', '', 'default', 'POST', '/api/v1/deployments', 200, '{"workflow":["prices"]}', 1, 6);
INSERT INTO public.audit_events VALUES (1767614614353163, 'local', '', '', 'default', 'POST', '/api/v1/deployments', 200, '{"dry_run":["true"],"workflow":["upload"]}', 1, 7);
INSERT INTO public.audit_events VALUES (1767614614505910, 'local', '', '', 'default', 'PUT', '/api/v1/uploads/manifests/d1bb379a59df2de0c88b093030aafa7efacc14dcdf39f5580fb90a7e822e48da', 200, '{}', 1, 8);
INSERT INTO public.audit_events VALUES (1767614614584976, 'local', '', '', 'default', 'POST', '/api/v1/deployments', 200, '{"workflow":["upload"]}', 1, 9);
INSERT INTO public.audit_events VALUES (1767614624406395, 'local', '', '', 'default', 'POST', '/api/v1/apply', 200, '{"dry_run":["false"],"objects":["secret/token"]}', 1, 10);
INSERT INTO public.audit_events VALUES (1767614633056492, 'local', '', '', 'default', 'PUT', '/api/v1/uploads/manifests/a7e7daa919d2fbfc92cbeba85b5dee4d1d37db3f9c75a768530cb44e78ad1bf2', 200, '{}', 1, 11);
INSERT INTO public.audit_events VALUES (1767614633162468, 'local', '', '', 'default', 'POST', '/api/v1/runs', 202, '{"owner":["root"],"runs":["7xsw1cvhr5d8w500"]}', 1, 12);
INSERT INTO public.audit_events VALUES (1767614652657913, 'local', '', '', 'default', 'POST', '/api/v1/runs', 202, '{"owner":["root"],"runs":["ye9egcvhr5j1ba00"]}', 1, 13);
INSERT INTO public.audit_events VALUES (1767614662007796, 'local', '', '', 'default', 'PUT', '/api/v1/uploads/manifests/6dd8ef52393fe1868e3325c6648c43fc90bb684fc413e92506c5920003415c82', 200, '{}', 1, 14);
INSERT INTO public.audit_events VALUES (1767614662052848, 'local', '', '', 'default', 'POST', '/api/v1/runs', 202, '{"owner":["root"],"runs":["4ft1ecvhr5mazk00"]}', 1, 15);
INSERT INTO public.audit_events VALUES (1767614673928648, 'local', '', '', 'default', 'POST', '/api/v1/runs', 202, '{"owner":["root"],"runs":["vm7y2cvhr5q7q100"]}', 1, 16);
INSERT INTO public.audit_events VALUES (1767614684778831, 'local', '', '', 'default', 'POST', '/api/v1/runs', 202, '{"owner":["root"],"runs":["48vd8cvhr5swfj00"]}', 1, 17);
INSERT INTO public.audit_events VALUES (1767614693561509, 'local', '', '', 'default', 'POST', '/api/v1/runs', 202, '{"owner":["root"],"runs":["13s5zcvhr5w15500"]}', 1, 18);
INSERT INTO public.audit_events VALUES (1767614717738595, 'local', '', '', '', 'POST', '/api/v1/login-codes', 201, '{}', 1, 19);
INSERT INTO public.cache_stats VALUES ('default', 2, 0, 0, 2, 0, 0);
INSERT INTO public.deployed VALUES ('default/nightly', 1, 'fb85fe0593f6b291bc3dbac8761f3722a1869ed7b1d3fdfca146fa61df24fd94', '{"schedule":{"cron":"0 3 * * *","until":"2026-01-07","misfire":"all"}}', 1767614604404140, 'root', 'root', 1767614604404140);
INSERT INTO public.deployed VALUES ('default/prices', 1, 'e9bf6df99603c440914f21b7cc54580c67b9091bcf0d8ca01483531e5d50d25e', '{"schedule":{"cron":"0 4 * * *","until":"2026-01-06T12:00:00","misfire":"all"}}', 1767614604597117, 'root', 'root', 1767614604597117);
INSERT INTO public.deployed VALUES ('default/upload', 1, 'df0c1a90c51b123cca34bdfd377d607137180eb4665950604cf9f024265da2eb', '{"schedule":{"cron":"0 5 * * *","until":"2026-01-06T12:00:00","misfire":"all"}}', 1767614614528559, 'root', 'root', 1767614614528559);
INSERT INTO public.history VALUES ('4ft1ecvhr5mazk00', 0, '{"calls":[["square[0]","eaeb0f0edcc4aecbb11b240c-1","square(n=2)",1],["square[1]","a1a22b62592fb01d6a2b296a-1","square(n=3)",2]]}');
INSERT INTO public.history VALUES ('4ft1ecvhr5mazk00', 1, '{"name":"square[1]","state":"succeeded","output":9,"manifest":""}');
INSERT INTO public.history VALUES ('4ft1ecvhr5mazk00', 2, '{"name":"square[0]","state":"succeeded","output":4,"manifest":""}');
INSERT INTO public.history VALUES ('4ft1ecvhr5mazk00', 3, '{"calls":[["approve","1d7872483c4943cafd540e36-1","approve()",3]]}');
INSERT INTO public.inbox_items VALUES (15, 'runs', '', '[["runs:default/spooled",""]]', 1767614723894984);
INSERT INTO public.installation VALUES (1, 1, NULL, 'c02a3594db7f54262e13028239dae79e38deee9175be8f1129ea2c50134cc44c');
INSERT INTO public.items VALUES ('ye9egcvhr5j1ba00', 0, 0, '[["a",{"name":"a"},[],["counts/a.txt"],"",{},false],["b",{"name":"b"},[],["counts/b.txt"],"",{},false]]');
INSERT INTO public.journal VALUES (1, 0);
INSERT INTO public.login_codes VALUES ('3c1f2c64520ab2699103ddd71e727b74b077f3b38580cc1fd99afacc37a82b92', 1767700995776842, 'local', NULL);
INSERT INTO public.login_codes VALUES ('3f2b42833721520f7ab7ffa3949b587c50aba5a459e6a765e0757b29a398d684', 1767701117715970, 'local', NULL);
INSERT INTO public.logs VALUES ('7xsw1cvhr5d8w500', 2, 1, 'stderr', 0, 'Traceback (most recent call last):
  File "payment.py", line 16, in send
    raise ConnectionError("the bank is down")
ConnectionError: the bank is down
', 0, 1767614645740050);
INSERT INTO public.logs VALUES ('gwt68cvhr63db700', 0, 1, 'stdout', 0, 'only in the spool
', 0, 1767614724368613);
INSERT INTO public.maps VALUES ('ye9egcvhr5j1ba00', 0, 0, 5, 2, 2, 2, 0, false);
INSERT INTO public.needs VALUES ('7xsw1cvhr5d8w500', 1, 2, NULL, NULL);
INSERT INTO public.needs VALUES ('ye9egcvhr5j1ba00', 0, 1, NULL, NULL);
INSERT INTO public.needs VALUES ('ye9egcvhr5j1ba00', 1, 2, NULL, NULL);
INSERT INTO public.needs VALUES ('4ft1ecvhr5mazk00', 2, 3, NULL, NULL);
INSERT INTO public.outbox VALUES ('99ekwa6txc96qhhz', 0, 'warrener.dispatches', 'job', 'dispatches/1', '\x7b226b696e64223a22646973706174636865732f31222c22746f223a226a6f62222c22657870697265735f6174223a22323032362d30312d30355431323a30363a32332e3839343938342b30303a3030222c226b6964223a2239616163363764386463383639306132222c226973737565645f6174223a22323032362d30312d30355431323a30353a32332e3839343938342b30303a3030222c22636c61696d223a747275652c227265706f72745f7368617264223a302c2264697370617463686573223a5b7b2272756e223a2267777436386376687236336462373030222c226e223a302c22617474656d7074223a312c227461736b5f6e616d65223a227265706f7274222c22776f726b666c6f77223a2273706f6f6c6564222c227461736b5f6b696e64223a226a6f62222c227072696f72697479223a342c22736c6f7473223a312c226f6e5f6c6f7374223a227265747279222c2274696d656f75745f73223a6e756c6c2c226c656173655f73223a33302e302c22626f6479223a7b2261726776223a5b2262617368222c222d65222c222d75222c222d6f222c22706970656661696c222c222d63222c226563686f20277b5c2263726173685f61667465725f73706f6f6c696e675c223a20747275657d27203e205c222457415252454e45525f4f55545055545c225c6e6563686f206f6e6c7920696e207468652073706f6f6c5c6e225d2c226469726563746f7279223a222f746d702f746d7039726972726f6b6a2f706f737467726573716c222c226469726563746f72795f696e6f6465223a323435303536337d7d5d7d', 4, true, NULL, '{"signature": "7e83a17e77592e1b716f62ff03b664041bf316c672cc4118d82fbbeda3e346a9024f810d886111eb813f9eeb63e4532a6ac09a68908a84f2fd8df254500b1607"}');
INSERT INTO public.outbox VALUES ('46rq17m9ydynw985', 0, 'warrener.events', 'runs', 'events/1', '\x7b226b696e64223a226576656e74732f31222c226576656e7473223a5b7b2272756e223a2267777436386376687236336462373030222c226f776e6572223a22726f6f74222c226b6579223a223766653731656661663338653234303365356536222c227374617465223a2272756e6e696e67222c226174223a22323032362d30312d30355431323a30353a32332e3839343938345a227d5d7d', 4, false, NULL, '{}');
INSERT INTO public.resource_suggestions VALUES ('default', 'payment', 'book', 1767571200000000, 268435456, 60);
INSERT INTO public.resource_suggestions VALUES ('default', 'words', 'count', 1767571200000000, 268435456, 60);
INSERT INTO public.resource_suggestions VALUES ('default', 'squares', 'square', 1767571200000000, 268435456, 60);
INSERT INTO public.results VALUES ('86a9f8cc5901d891b137561932d32743614a1b0d8fc8b4d394db86badaef4c8c', 'default', 'words', 'count[a]', 'ye9egcvhr5j1ba00', 5, 'ye9egcvhr5j1ba00', 'erzcp8vp3eph0yrh', 1767614656770038, '{"exit_code":0}', NULL, false, 1, '4ead6013af580eab797e71f89a0e6535', 1767614656770038, '{"command":"1700f8aa11fb792fe7db2257d198315f","declared outputs":"1343b17252287d3953e59a5aebd5d384","cache version":"6b86b273ff34fce19d6b804eff5a3f57","file:the program wc":"55fcb9c5","file:texts/a.txt":"e0ab2ca1"}', 'ye9egcvhr5j1ba00', '["b6aee840b984822613bd71caab315616426ab9922748bc3af2f29f74c7f59136","f0c5b946edb2ea595fd58755ee391dc2","cb7fc566996946f3bd8b9ee803c5ee408b09bb9077050534fc5b453d5abd2f3b","8eb25e2e6939e0b6eb18e7e590d8b228"]');
INSERT INTO public.results VALUES ('9e2b8a9e2e1613aca23071b3074c08da770e890b7cf5f0b48dcf4523e837a960', 'default', 'words', 'count[b]', 'ye9egcvhr5j1ba00', 6, 'ye9egcvhr5j1ba00', 'mmrfaap82cvdwfb9', 1767614656770038, '{"exit_code":0}', NULL, false, 1, 'ba944cb17412a141b01e014a51f50654', 1767614656770038, '{"command":"dffac05d09ff183b263538acc5059762","declared outputs":"e4bfad7d35f4b4ab7e38797e7f4571d2","cache version":"6b86b273ff34fce19d6b804eff5a3f57","file:the program wc":"55fcb9c5","file:texts/b.txt":"6da2ec43"}', 'ye9egcvhr5j1ba00', '["7a44e4b3b2008be38c0ea05a013a8ec35a3a10a73bc896e04d1f732258d6c12b","ebb3c7548fe2013bdbcdbc5aae860c3b","a4ba24e016124ab9c305bf3465b9ad8c88c3646ac76bb3645fe6e06159e9fc08","8efd69e42ab57120c509221a9e5e7c62"]');
INSERT INTO public.run_times VALUES ('payment', 'book', 0.8479999999999563, 1767614652085186);
INSERT INTO public.run_times VALUES ('words', 'count', 0.2606400000000758, 1767614662097633);
INSERT INTO public.run_times VALUES ('squares', 'square', 0.12139999999999418, 1767614672149058);
INSERT INTO public.runs VALUES ('ye9egcvhr5j1ba00', 0, 'root', 'a1d4b30a17bcb1298ade', 'words', '2bfe110f21925a3cdd015a621e4ca209443c7279dac4db18742e31c21ae8cbd3', '{}', NULL, NULL, 'running', 1767614652589459, 8, 2, 0, 0, 'local', '0978', NULL, 'default', 1767614713514221, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, false, false, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, true, 2, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, '28c87bb4791630bd677247b819931685', true);
INSERT INTO public.runs VALUES ('7xsw1cvhr5d8w500', 0, 'root', '2511201ab2ff9d0bb882', 'payment', '14832422910d70a70ec13bd1155a8feb6cbb19c66c0b427d911f7986adb1d00f', '{}', NULL, NULL, 'failed', 1767614633072762, 3, 0, 1, 0, 'local', '0978', 1767614645883190, 'default', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, false, false, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 1, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, '1a09a19a8a457d09de47e94465ea5677', NULL);
INSERT INTO public.runs VALUES ('4ft1ecvhr5mazk00', 0, 'root', '7a582eaee4fdde76cd58', 'squares', 'da241075743e7a40f95c7c77712d4096b94e4db8b35dbe841a215cf37cd80571', '{}', NULL, NULL, 'running', 1767614662014115, 4, 2, 0, 0, 'local', '0978', NULL, 'default', 1767614713523578, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, false, false, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 1, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 'e91fe11565038bcfb43b7ba5e0262cca', true);
INSERT INTO public.runs VALUES ('vm7y2cvhr5q7q100', 0, 'root', '94e01bca3103501509df', 'approval', 'c4811fa87f9720a8f64acb95a3a7c69f1c9e3d05c4496d1a5072356215935af8', '{}', NULL, NULL, 'running', 1767614673884366, 1, 1, 0, 0, NULL, NULL, NULL, 'default', 1767614713529671, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, false, false, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, '730629b11526fee5a0930caecb134209', true);
INSERT INTO public.runs VALUES ('48vd8cvhr5swfj00', 0, 'root', 'd8b99fccb1be38b7923c', 'retry', '9d5d1bd42258b17f176b4c0b7f6a14047927ee553ff21d80a9cd6742ed0915ea', '{}', NULL, NULL, 'running', 1767614684734454, 1, 1, 0, 0, 'local', '0978', NULL, 'default', 1767614713536970, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, false, false, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, '2175809105817ad0b94e68689cf275d9', true);
INSERT INTO public.runs VALUES ('13s5zcvhr5w15500', 0, 'root', '212639dc02b2b0b16b24', 'login', '02fb35c7be96a85fbd2b04179d8bd26a8623b41e97dc5559b190d0a91808adaf', '{}', NULL, NULL, 'running', 1767614693524510, 1, 1, 0, 0, NULL, NULL, NULL, 'default', 1767614713541940, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, false, false, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, '481e917416c6ca839aed27f4dbb2d629', true);
INSERT INTO public.runs VALUES ('gwt68cvhr63db700', 0, 'root', '7fe71efaf38e2403e5e6', 'spooled', '2cf6731290ad745b53eddc73e9b21f29c74c98b12d58f785df60e2f21438ce93', '{}', NULL, NULL, 'running', 1767614723756781, 1, 1, 0, 0, 'local', '0978', NULL, 'default', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, false, false, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, '75fa0a1c9575124380ab4f2769108bc2', NULL);
INSERT INTO public.schedulers VALUES ('scheduler-laptop', 'tqszps5198fp7avj', 7);
INSERT INTO public.schedules VALUES ('default/nightly', 0, 1767614604404140, 1767668400000000, 1767668400000000, 0, NULL, false, NULL, '', 1);
INSERT INTO public.schedules VALUES ('default/prices', 0, 1767614604597117, 1767672000000000, 1767672000000000, 0, NULL, false, NULL, '', 1);
INSERT INTO public.schedules VALUES ('default/upload', 0, 1767614614528559, 1767675600000000, 1767675600000000, 0, NULL, false, NULL, '', 1);
INSERT INTO public.schema_version VALUES (1, '0.2.0');
INSERT INTO public.secrets VALUES ('default', 'token', '64253891ed530e6eff9f190a6b68695046601630e770cb0b9bb8514f0aab113b:iWDS/2ba2RQ5W8B8CZ8O/BknyHiqYCzWICKUoN4fuoli0qgA3qxe+4Wf3V8Y', 'root', 1767614623997361);
INSERT INTO public.shards VALUES (0, 'scheduler-laptop', 4, 63, 1767614724241582);
INSERT INTO public.targets VALUES (0, '{"allow_any_options":true,"local_capacity":{"cpus":2,"memory":25271730176}}', 'default', 1767614592436815);
INSERT INTO public.tasks VALUES ('7xsw1cvhr5d8w500', 1, 0, 'book', 'job', 'job?slocal~0978', 'payment', '{"argv":["payment:book"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"a7e7daa919d2fbfc92cbeba85b5dee4d1d37db3f9c75a768530cb44e78ad1bf2","function":"payment:book","fingerprint":"41b79c26e5e08b2fbafd614730fb950691c209b0d1a3a18954cc5dd37b70b2c6","gets_upstream":true,"python":"@PYTHON@"}', false, '{"allow_failure":true,"is_call":true}', '[]', 4, 1, 253370764800000000, 0, 'succeeded', 0, 5, -1, 1767614642606354, 1767614642606354, NULL, 1, 0, 0, 'job-laptop', 'cvhr53sa4pvhsr00', 1767614642606354, 1767614642832616, 1767614644272930, NULL, NULL, 0, '{"$type":"set","value":["booking"]}', 'default', NULL, NULL, NULL, NULL, 0, NULL, '{"call":{"signature":"24149903aa1b619f06761fcc-1","may_reuse":true}}', NULL, '["","","","4f53cda18c2baa0c0354bb5f9a3ecbe5","ledger.txt",""]', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 6, 'root');
INSERT INTO public.tasks VALUES ('7xsw1cvhr5d8w500', 0, 0, 'workflow', 'job', 'job?slocal~0978', 'payment', '{"argv":["payment:payment"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"a7e7daa919d2fbfc92cbeba85b5dee4d1d37db3f9c75a768530cb44e78ad1bf2","function":"payment:payment","is_driver":true,"python":"@PYTHON@","target":"local"}', false, '{"expected_duration_s":0.1,"retries":{"count":3,"delay":0.0,"on":["exit"]},"is_driver":true}', '[]', 4, 1, 253370764800000000, 0, 'failed', 0, 5, -0.1, 1767614645785907, 1767614633165071, NULL, 3, 0, 0, 'job-laptop', 'cvhr53sa4pvhsr00', 1767614645785907, 1767614633072762, 1767614645883190, 'error', 'payment.py:22: ConnectionError: the bank is down', NULL, NULL, 'default', NULL, true, NULL, NULL, 4096, NULL, '{"driver":{"length":4,"calls":2,"ends":2,"wake_at":2,"delivered":2,"replayed":2}}', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 13, 'root');
INSERT INTO public.tasks VALUES ('7xsw1cvhr5d8w500', 2, 0, 'send', 'job', 'job?slocal~0978', 'payment', '{"argv":["payment:send"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"a7e7daa919d2fbfc92cbeba85b5dee4d1d37db3f9c75a768530cb44e78ad1bf2","function":"payment:send","fingerprint":"e228071e5c1e1262455c506d2ee93f33c55bca6161de36f3d44123e52f479e33","gets_upstream":true,"python":"@PYTHON@","kwargs":{"bookings":{"$type":"result","value":{"$type":"set","value":["booking"]}}}}', false, '{"allow_failure":true,"is_call":true}', '[]', 4, 1, 253370764800000000, 0, 'failed', 0, 5, -1, 1767614644922607, 1767614642606354, NULL, 1, 1, 0, 'job-laptop', 'cvhr53sa4pvhsr00', 1767614644922607, 1767614645029808, 1767614645785907, 'error', 'ConnectionError: the bank is down', NULL, NULL, 'default', NULL, NULL, NULL, NULL, 0, NULL, '{"call":{"signature":"688bf7a2be74e1f8d7feb21d-1"}}', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 13, 'root');
INSERT INTO public.tasks VALUES ('ye9egcvhr5j1ba00', 0, 0, 'count', 'job', 'job', 'words', '{"template":{"inputs":["texts/{{ name }}.txt"],"outputs":["counts/{{ name }}.txt"],"shell":"wc -w < {{ inputs }} > {{ outputs }}","file_layout":{"inputs":0,"outputs":0},"needs_directory":true,"directory":"@PROJECT@","directory_inode":@INODE@,"results_dir":"results"},"task":"count","kind":"job","task_numbers":{},"known":{"params":{},"run":{}},"attempt":true,"item_data":{"cache":{"key":"auto","scope":"task","version":1,"inputs":"digest","is_default":true}},"for_each":{"as":"name","source":{"directory":"@PROJECT@","directory_inode":@INODE@,"needs_directory":true,"pattern":"texts/{name}.txt"},"outputs":["counts/{{ name }}.txt"],"keys":["name"]}}', true, '{"uses_events":true}', '[]', 4, 1, 253370764800000000, 1, 'succeeded', 0, 5, -3, NULL, NULL, NULL, 0, 0, 0, NULL, NULL, NULL, NULL, 1767614656402226, NULL, NULL, NULL, NULL, 'default', NULL, NULL, NULL, NULL, 0, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 27, 'root');
INSERT INTO public.tasks VALUES ('ye9egcvhr5j1ba00', 2, 0, 'warrener.publish', 'stage', 'stage', 'words', '{"directory":"@PROJECT@","directory_inode":@INODE@,"publish":{"files":["total.txt"]}}', false, '{"join":"none_failed"}', '[]', 0, 1, 253370764800000000, 0, 'waiting', 1, 9, -1, NULL, NULL, NULL, 0, 0, 0, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 'default', NULL, NULL, NULL, NULL, 0, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 14, 'root');
INSERT INTO public.tasks VALUES ('ye9egcvhr5j1ba00', 8, 0, 'count[b][inputs][]', 'job', 'job?slocal~0978', 'words', '{"files_request":{}}', false, '{"expected_duration_s":0.1,"allow_failure":true}', '[]', 4, 1, 253370764800000000, 0, 'succeeded', 0, 5, -3, 1767614653256144, 1767614653032879, NULL, 1, 0, 0, 'job-laptop', 'cvhr53sa4pvhsr00', 1767614653256144, 1767614653340835, 1767614654905259, NULL, NULL, 0, 'null', 'default', NULL, NULL, NULL, 6, 2048, NULL, '{"waiters":[6]}', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 24, 'root');
INSERT INTO public.tasks VALUES ('ye9egcvhr5j1ba00', 6, 0, 'count[b]', 'job', 'job?slocal~0978', 'words', '{"template":{"inputs":["texts/{{ name }}.txt"],"outputs":["counts/{{ name }}.txt"],"shell":"wc -w < {{ inputs }} > {{ outputs }}","file_layout":{"inputs":0,"outputs":0},"needs_directory":true,"directory":"@PROJECT@","directory_inode":@INODE@,"results_dir":"results"},"task":"count","kind":"job","task_numbers":{},"known":{"params":{},"run":{}},"attempt":true,"data":{"cache":{"key":"auto","scope":"task","version":1,"inputs":"digest","is_default":true}},"item":{"name":"b"}}', true, '{"allow_failure":true,"uses_events":true}', '[]', 4, 1, 253370764800000000, 0, 'succeeded', 0, 5, -3, 1767614655245192, 1767614653032879, NULL, 1, 0, 0, 'job-laptop', 'cvhr53sa4pvhsr00', 1767614655245192, 1767614655275045, 1767614656402226, NULL, NULL, 0, '{"exit_code":0}', 'default', NULL, NULL, NULL, 0, 0, NULL, '{"input_digest":"8efd69e42ab57120c509221a9e5e7c62","input_parts":{"the program wc":"55fcb9c5","texts/b.txt":"6da2ec43"},"cache_key":"9e2b8a9e2e1613aca23071b3074c08da770e890b7cf5f0b48dcf4523e837a960","first_lookup_at":"2026-01-05T12:04:14.905259+00:00","leader_ticket":"mmrfaap82cvdwfb9"}', NULL, '["7a44e4b3b2008be38c0ea05a013a8ec35a3a10a73bc896e04d1f732258d6c12b","ebb3c7548fe2013bdbcdbc5aae860c3b","a4ba24e016124ab9c305bf3465b9ad8c88c3646ac76bb3645fe6e06159e9fc08","8efd69e42ab57120c509221a9e5e7c62"]', 'no earlier result', NULL, NULL, NULL, NULL, NULL, NULL, NULL, 27, 'root');
INSERT INTO public.tasks VALUES ('4ft1ecvhr5mazk00', 0, 0, 'workflow', 'job', 'job?slocal~0978', 'squares', '{"argv":["squares:squares"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"6dd8ef52393fe1868e3325c6648c43fc90bb684fc413e92506c5920003415c82","function":"squares:squares","is_driver":true,"python":"@PYTHON@","target":"local"}', false, '{"expected_duration_s":0.1,"retries":{"count":3,"delay":0.0,"on":["exit"]},"is_driver":true}', '[]', 4, 1, 253370764800000000, 0, 'deferred', 0, 5, -0.1, 1767614663182254, 1767614662053279, NULL, 2, 0, 0, 'job-laptop', 'cvhr53sa4pvhsr00', 1767614663182254, 1767614663572853, NULL, NULL, NULL, NULL, NULL, 'default', NULL, NULL, NULL, NULL, 4096, 'calls', '{"driver":{"length":4,"calls":3,"ends":2,"wake_at":3,"delivered":3,"replayed":3}}', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 37, 'root');
INSERT INTO public.tasks VALUES ('ye9egcvhr5j1ba00', 1, 0, 'total', 'job', 'job?slocal~0978', 'words', '{"argv":["bash","-e","-u","-o","pipefail","-c","[ \"$WARRENER_ATTEMPT\" -gt 1 ] || while [ -d \"$PWD\" ]; do sleep 1; done\nawk ''{n += $1} END {print n}'' ''counts/''*''.txt'' > ''total.txt''\n"],"directory":"@PROJECT@","directory_inode":@INODE@,"inputs":["counts/*.txt"],"produced":["counts/*.txt"],"companion_outputs":["counts/*.txt"],"outputs":["total.txt"]}', false, '{}', '[]', 4, 1, 253370764800000000, 1, 'running', 0, 5, -2, 1767614656402226, 1767614653032879, 1767614752347443, 1, 0, 0, 'job-laptop', 'cvhr53sa4pvhsr00', 1767614656402226, 1767614656542545, NULL, NULL, NULL, NULL, NULL, 'default', NULL, NULL, NULL, NULL, 0, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 48, 'root');
INSERT INTO public.tasks VALUES ('ye9egcvhr5j1ba00', 3, 0, 'count[]', 'stage', 'stage', 'words', '{"source":{"directory":"@PROJECT@","directory_inode":@INODE@,"needs_directory":true,"pattern":"texts/{name}.txt","task_queue":"job"},"max_items":100000,"item_count":2,"item_bytes":8192,"is_complete":true}', false, '{"allow_failure":true,"repeats":true}', '[]', 4, 1, 253370764800000000, 0, 'succeeded', 0, 5, -3, 1767614652707371, 1767614652707371, NULL, 1, 0, 0, 'stage-laptop', 'cvhr53qayaqqa3pa', 1767614652707371, 1767614652774026, 1767614652974386, NULL, NULL, NULL, 'null', 'default', NULL, NULL, NULL, 0, 0, NULL, NULL, NULL, '["","","","9077166d8e2c616653734f856bf25f85"]', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 18, 'root');
INSERT INTO public.tasks VALUES ('ye9egcvhr5j1ba00', 7, 0, 'count[a][inputs][]', 'job', 'job?slocal~0978', 'words', '{"files_request":{}}', false, '{"expected_duration_s":0.1,"allow_failure":true}', '[]', 4, 1, 253370764800000000, 0, 'succeeded', 0, 5, -3, 1767614653032879, 1767614653032879, NULL, 1, 0, 0, 'job-laptop', 'cvhr53sa4pvhsr00', 1767614653032879, 1767614653314014, 1767614653630984, NULL, NULL, 0, 'null', 'default', NULL, NULL, NULL, 5, 2048, NULL, '{"waiters":[5]}', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 23, 'root');
INSERT INTO public.tasks VALUES ('ye9egcvhr5j1ba00', 5, 0, 'count[a]', 'job', 'job?slocal~0978', 'words', '{"template":{"inputs":["texts/{{ name }}.txt"],"outputs":["counts/{{ name }}.txt"],"shell":"wc -w < {{ inputs }} > {{ outputs }}","file_layout":{"inputs":0,"outputs":0},"needs_directory":true,"directory":"@PROJECT@","directory_inode":@INODE@,"results_dir":"results"},"task":"count","kind":"job","task_numbers":{},"known":{"params":{},"run":{}},"attempt":true,"data":{"cache":{"key":"auto","scope":"task","version":1,"inputs":"digest","is_default":true}},"item":{"name":"a"}}', true, '{"allow_failure":true,"uses_events":true}', '[]', 4, 1, 253370764800000000, 0, 'succeeded', 0, 5, -3, 1767614655245192, 1767614653032879, NULL, 1, 0, 0, 'job-laptop', 'cvhr53sa4pvhsr00', 1767614655245192, 1767614655275045, 1767614656402226, NULL, NULL, 0, '{"exit_code":0}', 'default', NULL, NULL, NULL, 0, 0, NULL, '{"input_digest":"8eb25e2e6939e0b6eb18e7e590d8b228","input_parts":{"the program wc":"55fcb9c5","texts/a.txt":"e0ab2ca1"},"cache_key":"86a9f8cc5901d891b137561932d32743614a1b0d8fc8b4d394db86badaef4c8c","first_lookup_at":"2026-01-05T12:04:13.630984+00:00","leader_ticket":"erzcp8vp3eph0yrh"}', NULL, '["b6aee840b984822613bd71caab315616426ab9922748bc3af2f29f74c7f59136","f0c5b946edb2ea595fd58755ee391dc2","cb7fc566996946f3bd8b9ee803c5ee408b09bb9077050534fc5b453d5abd2f3b","8eb25e2e6939e0b6eb18e7e590d8b228"]', 'no earlier result', NULL, NULL, NULL, NULL, NULL, NULL, NULL, 27, 'root');
INSERT INTO public.tasks VALUES ('48vd8cvhr5swfj00', 0, 0, 'flaky', 'job', 'job', 'retry', '{"argv":["bash","-e","-u","-o","pipefail","-c","test \"$WARRENER_ATTEMPT\" = 2"],"directory":"@PROJECT@","directory_inode":@INODE@}', false, '{"retries":{"count":1,"delay":3600.0}}', '[]', 4, 1, 253370764800000000, 0, 'waiting', 0, 5, -1, 1767614684779347, 1767614684779347, 1767618228742755, 1, 1, 0, NULL, NULL, NULL, NULL, NULL, 'exit', 'the command ended with exit code 1', 1, NULL, 'default', NULL, NULL, NULL, NULL, 0, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 44, 'root');
INSERT INTO public.tasks VALUES ('13s5zcvhr5w15500', 0, 0, 'connect', 'job', 'job', 'login', '{"argv":["bash","-e","-u","-o","pipefail","-c","test \"$TOKEN\" = recorded-password"],"directory":"@PROJECT@","directory_inode":@INODE@,"secrets":{"TOKEN":"secret://token"}}', false, '{"approve":{}}', '[]', 4, 1, 253370764800000000, 0, 'deferred', 0, 5, -1, NULL, NULL, NULL, 0, 0, 0, NULL, NULL, NULL, NULL, NULL, NULL, 'it is waiting for approval: warrener tasks approve', NULL, NULL, 'default', NULL, NULL, NULL, NULL, 0, 'approval', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 47, 'root');
INSERT INTO public.tasks VALUES ('4ft1ecvhr5mazk00', 2, 0, 'square[1]', 'job', 'job?slocal~0978', 'squares', '{"argv":["squares:square"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"6dd8ef52393fe1868e3325c6648c43fc90bb684fc413e92506c5920003415c82","function":"squares:square","fingerprint":"9480037647cd9157dec1ea35f38ed32765c011918a625866bc0168c54000e2bc","gets_upstream":true,"python":"@PYTHON@","kwargs":{"n":{"$type":"result","value":3}}}', false, '{"allow_failure":true,"is_call":true,"group":"square"}', '["square"]', 4, 1, 253370764800000000, 0, 'succeeded', 0, 5, -1, 1767614662839518, 1767614662053279, NULL, 1, 0, 0, 'job-laptop', 'cvhr53sa4pvhsr00', 1767614662839518, 1767614662878169, 1767614663156674, NULL, NULL, 0, '9', 'default', NULL, NULL, NULL, NULL, 0, NULL, '{"call":{"signature":"a1a22b62592fb01d6a2b296a-1","may_reuse":true}}', NULL, '["","","","4f53cda18c2baa0c0354bb5f9a3ecbe5"]', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 34, 'root');
INSERT INTO public.tasks VALUES ('4ft1ecvhr5mazk00', 1, 0, 'square[0]', 'job', 'job?slocal~0978', 'squares', '{"argv":["squares:square"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"6dd8ef52393fe1868e3325c6648c43fc90bb684fc413e92506c5920003415c82","function":"squares:square","fingerprint":"9480037647cd9157dec1ea35f38ed32765c011918a625866bc0168c54000e2bc","gets_upstream":true,"python":"@PYTHON@","kwargs":{"n":{"$type":"result","value":2}}}', false, '{"allow_failure":true,"is_call":true,"group":"square"}', '["square"]', 4, 1, 253370764800000000, 0, 'succeeded', 0, 5, -1, 1767614662839518, 1767614662053279, NULL, 1, 0, 0, 'job-laptop', 'cvhr53sa4pvhsr00', 1767614662839518, 1767614662878169, 1767614663182254, NULL, NULL, 0, '4', 'default', NULL, NULL, NULL, NULL, 0, NULL, '{"call":{"signature":"eaeb0f0edcc4aecbb11b240c-1","may_reuse":true}}', NULL, '["","","","4f53cda18c2baa0c0354bb5f9a3ecbe5"]', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 35, 'root');
INSERT INTO public.tasks VALUES ('4ft1ecvhr5mazk00', 3, 0, 'approve', 'wait', 'wait', 'squares', '{"question":"Add them?"}', false, '{"allow_failure":true,"is_call":true,"approve":{}}', '[]', 4, 1, 253370764800000000, 0, 'deferred', 0, 5, -1, NULL, NULL, NULL, 0, 0, 0, NULL, NULL, NULL, NULL, NULL, NULL, 'Add them?', NULL, NULL, 'default', NULL, NULL, NULL, NULL, 0, 'approval', '{"call":{"signature":"1d7872483c4943cafd540e36-1"}}', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 39, 'root');
INSERT INTO public.tasks VALUES ('vm7y2cvhr5q7q100', 0, 0, 'ship', 'job', 'job', 'approval', '{"argv":["bash","-e","-u","-o","pipefail","-c","echo shipped"],"directory":"@PROJECT@","directory_inode":@INODE@}', false, '{"approve":{}}', '[]', 4, 1, 253370764800000000, 0, 'deferred', 0, 5, -1, NULL, NULL, NULL, 0, 0, 0, NULL, NULL, NULL, NULL, NULL, NULL, 'it is waiting for approval: warrener tasks approve', NULL, NULL, 'default', NULL, NULL, NULL, NULL, 0, 'approval', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 41, 'root');
INSERT INTO public.tasks VALUES ('gwt68cvhr63db700', 0, 0, 'report', 'job', 'job', 'spooled', '{"argv":["bash","-e","-u","-o","pipefail","-c","echo ''{\"crash_after_spooling\": true}'' > \"$WARRENER_OUTPUT\"\necho only in the spool\n"],"directory":"@PROJECT@","directory_inode":@INODE@}', false, '{}', '[]', 4, 1, 253370764800000000, 0, 'running', 0, 5, -1, 1767614723894984, 1767614723894984, 1767614759040542, 1, 0, 0, 'job-laptop', 'cvhr61cshp871x6g', 1767614723894984, 1767614724040542, NULL, NULL, NULL, NULL, NULL, 'default', NULL, NULL, NULL, NULL, 0, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 50, 'root');
INSERT INTO public.upload_chunks VALUES ('default', '17214683a80d5818f586f718e0caed85772d345585356fdfa19357c922329f61', 0, 2941704076, '\x7b2266696e6765727072696e7473223a207b22223a202262643438336564303230376664313036336162643465663866386634316337363731626466346162373737346664396462386330363462626664343966346562222c20227072696365733a6c6f61645f7072696365223a202231663266386165376366356463633036663364303631366338613937643162643839313632383534613236383938653033623632393337383131393137623232222c20227072696365733a707269636573223a202262643438336564303230376664313036336162643465663866386634316337363731626466346162373737346664396462386330363462626664343966346562227d2c2022736f667477617265223a207b7d7d');
INSERT INTO public.upload_chunks VALUES ('default', '4e11b43b0d835f869aace3465201a8ae742460bd297e597d929a864f89f59624', 0, 2739461013, '\x7b227072696365732e7079223a20227072696365732e7079227d');
INSERT INTO public.upload_chunks VALUES ('default', 'cfc06e8bac1fe9cc55b9585ac94d6a7d3e61fd42c4fb724b2c4e3adada9a89c0', 0, 4232779590, '\x66726f6d2077617272656e657220696d706f7274207461736b2c20776f726b666c6f770a0a0a407461736b0a646566206c6f61645f70726963652829202d3e20696e743a0a2020202072657475726e20370a0a0a40776f726b666c6f77287363686564756c653d7b2263726f6e223a2022302034202a202a202a222c2022756e74696c223a2022323032362d30312d30365431323a30303a3030222c20226d697366697265223a2022616c6c227d29202023204f6e65206d6973736564206e696768742e0a646566207072696365732829202d3e20696e743a0a2020202072657475726e206c6f61645f707269636528290a');
INSERT INTO public.upload_chunks VALUES ('default', 'e66947a4fa7708e5d79f9b579bbf42d1948cbe95e660b55073ebc4596d2f1d20', 0, 374390930, '\x5b5b222e77617272656e65722f66756e6374696f6e732f2e636174616c6f672e6a736f6e222c2266696c65222c3432302c3934363638343830303030303030303030302c3238302c2231373231343638336138306435383138663538366637313865306361656438353737326433343535383533353666646661313933353763393232333239663631222c22222c22222c22222c2d312c66616c73652c22225d2c5b222e77617272656e65722f66756e6374696f6e732f2e6f726967696e732e6a736f6e222c2266696c65222c3432302c3934363638343830303030303030303030302c32362c2234653131623433623064383335663836396161636533343635323031613861653734323436306264323937653539376439323961383634663839663539363234222c22222c22222c22222c2d312c66616c73652c22225d2c5b222e77617272656e65722f66756e6374696f6e732f7072696365732e7079222c2266696c65222c3432302c3934363638343830303030303030303030302c3234322c2263666330366538626163316665396363353562393538356163393464366137643365363166643432633466623732346232633465336164616461396138396330222c22222c22222c22222c2d312c66616c73652c22225d5d');
INSERT INTO public.upload_chunks VALUES ('default', '5a34e0385174bc270851540f80ba3bd4fa915c2bae5e99dc59ec1a664d6e4ac3', 0, 4019877003, '\x6f6e6c7920696e207468652075706c6f61640a');
INSERT INTO public.upload_chunks VALUES ('default', 'cf33f4f80e252c65b2d2914b7b4c59ab5830c6d25478f9eec515a134db1629c2', 0, 757375485, '\x776f726b666c6f773a2075706c6f61640a7363686564756c653a207b63726f6e3a20302035202a202a202a2c20756e74696c3a2022323032362d30312d30365431323a30303a3030222c206d6973666972653a20616c6c7d202023204f6e65206d6973736564206e696768742e0a7461736b733a0a202073686f773a207b696e707574733a205b646174612e7478742c20656d7074792e7478745d2c207368656c6c3a2022636174207b7b20696e70757473207d7d227d0a');
INSERT INTO public.upload_chunks VALUES ('default', 'd1bb379a59df2de0c88b093030aafa7efacc14dcdf39f5580fb90a7e822e48da', 0, 3992924759, '\x5b5b22646174612e747874222c2266696c65222c3432302c313739393135363937383532363330343737382c31392c2235613334653033383531373462633237303835313534306638306261336264346661393135633262616535653939646335396563316136363464366534616333222c22222c22222c22222c2d312c66616c73652c22225d2c5b22656d7074792e747874222c2266696c65222c3432302c313739393135363937383532363330343737382c302c2265336230633434323938666331633134396166626634633839393666623932343237616534316534363439623933346361343935393931623738353262383535222c22222c22222c22222c2d312c66616c73652c22225d2c5b2275706c6f61642e79616d6c222c2266696c65222c3432302c313739393135363937383532363237333031382c3138342c2263663333663466383065323532633635623264323931346237623463353961623538333063366432353437386639656563353135613133346462313632396332222c22222c22222c22222c2d312c66616c73652c22225d5d');
INSERT INTO public.upload_chunks VALUES ('default', 'a824c23722cf59d2390084a7125e63e0113053edaa3bc077d78da5c12839bee6', 0, 2028285639, '\x7b2266696e6765727072696e7473223a207b22223a202233393161626565343366373032313362313766383738363537616236663832336466323737343139336233383664663638366166633033323834633235383766222c20227061796d656e743a626f6f6b223a202234316237396332366535653038623266626166643631343733306662393530363931633230396230643161336131383935346363356464333762373062326336222c20227061796d656e743a7061796d656e74223a202233393161626565343366373032313362313766383738363537616236663832336466323737343139336233383664663638366166633033323834633235383766222c20227061796d656e743a73656e64223a202265323238303731653563316531323632343535633530366432656539336633336335356263613631363164653336663364343431323365353266343739653333227d2c2022736f667477617265223a207b7d7d');
INSERT INTO public.upload_chunks VALUES ('default', '0facc4252f109ac1101405e308491fd7442faf2d4138520af079d30fe044722f', 0, 3967872032, '\x7b227061796d656e742e7079223a20227061796d656e742e7079227d');
INSERT INTO public.upload_chunks VALUES ('default', '0af13be08258d2e3fb7a34bdeae17f56ce3033275d43d67dc4b36799c318aa2b', 0, 1116552652, '\x696d706f7274206f730a0a66726f6d2077617272656e657220696d706f7274207461736b2c20776f726b666c6f770a0a0a407461736b0a64656620626f6f6b2829202d3e207365745b7374725d3a0a2020202077697468206f70656e28226c65646765722e747874222c2022612229206173206c65646765723a0a20202020202020206c65646765722e77726974652822626f6f6b65645c6e22290a2020202072657475726e207b22626f6f6b696e67227d202023204a534f4e2063616e6e6f7420726570726573656e7420746869732076616c75652e0a0a0a407461736b0a6465662073656e6428626f6f6b696e67733a207365745b7374725d29202d3e207374723a0a202020206966206e6f74206f732e706174682e6578697374732822726570616972656422293a0a2020202020202020726169736520436f6e6e656374696f6e4572726f7228227468652062616e6b20697320646f776e22290a2020202072657475726e20662273656e74207b6d696e28626f6f6b696e6773297d220a0a0a40776f726b666c6f770a646566207061796d656e742829202d3e207374723a0a2020202072657475726e2073656e6428626f6f6b2829290a');
INSERT INTO public.upload_chunks VALUES ('default', 'a7e7daa919d2fbfc92cbeba85b5dee4d1d37db3f9c75a768530cb44e78ad1bf2', 0, 1022199295, '\x5b5b222e77617272656e65722f66756e6374696f6e732f2e636174616c6f672e6a736f6e222c2266696c65222c3432302c3934363638343830303030303030303030302c3336312c2261383234633233373232636635396432333930303834613731323565363365303131333035336564616133626330373764373864613563313238333962656536222c22222c22222c22222c2d312c66616c73652c22225d2c5b222e77617272656e65722f66756e6374696f6e732f2e6f726967696e732e6a736f6e222c2266696c65222c3432302c3934363638343830303030303030303030302c32382c2230666163633432353266313039616331313031343035653330383439316664373434326661663264343133383532306166303739643330666530343437323266222c22222c22222c22222c2d312c66616c73652c22225d2c5b222e77617272656e65722f66756e6374696f6e732f7061796d656e742e7079222c2266696c65222c3432302c3934363638343830303030303030303030302c3434332c2230616631336265303832353864326533666237613334626465616531376635366365333033333237356434336436376463346233363739396333313861613262222c22222c22222c22222c2d312c66616c73652c22225d5d');
INSERT INTO public.upload_chunks VALUES ('default', 'ef932ee0e12fcf3a468f6b2b7588767751798c26fbd63896be7ef32e11bfbc6e', 0, 3260758889, '\x7b2266696e6765727072696e7473223a207b22223a202262373130366161626163323039646332346130643566316665313566646264303130636265363333386566333133633334383263636637366237643830306161222c2022737175617265733a616464223a202232656234393333343461663636613339646337363063316465313830616539383764313231326164363265636538363138323465323533326366313032626638222c2022737175617265733a737175617265223a202239343830303337363437636439313537646563316561333566333865643332373635633031313931386136323538363662633031363863353430303065326263222c2022737175617265733a73717561726573223a202262373130366161626163323039646332346130643566316665313566646264303130636265363333386566333133633334383263636637366237643830306161227d2c2022736f667477617265223a207b7d7d');
INSERT INTO public.upload_chunks VALUES ('default', '39a2276dc0acc731152326ca78ab44c4e3366dd0136df6eb02498d8018dfa834', 0, 3266602548, '\x7b22737175617265732e7079223a2022737175617265732e7079227d');
INSERT INTO public.upload_chunks VALUES ('default', '31447a2d0e266cf4210f8a55a15ee3ce595522ad7487112de64d4299343b9c39', 0, 1757674450, '\x66726f6d2077617272656e657220696d706f727420617070726f76652c207461736b2c20776f726b666c6f770a0a0a407461736b0a64656620737175617265286e3a20696e7429202d3e20696e743a0a2020202072657475726e206e202a206e0a0a0a407461736b0a64656620616464286e756d626572733a206c6973745b696e745d29202d3e20696e743a0a2020202072657475726e2073756d286e756d62657273290a0a0a40776f726b666c6f770a64656620737175617265732829202d3e20696e743a0a202020206e756d62657273203d207371756172652e6d6170285b322c20335d290a2020202072657475726e20616464286e756d626572732920696620617070726f76652822416464207468656d3f222920656c736520300a');
INSERT INTO public.upload_chunks VALUES ('default', '6dd8ef52393fe1868e3325c6648c43fc90bb684fc413e92506c5920003415c82', 0, 3374369368, '\x5b5b222e77617272656e65722f66756e6374696f6e732f2e636174616c6f672e6a736f6e222c2266696c65222c3432302c3934363638343830303030303030303030302c3336322c2265663933326565306531326663663361343638663662326237353838373637373531373938633236666264363338393662653765663332653131626662633665222c22222c22222c22222c2d312c66616c73652c22225d2c5b222e77617272656e65722f66756e6374696f6e732f2e6f726967696e732e6a736f6e222c2266696c65222c3432302c3934363638343830303030303030303030302c32382c2233396132323736646330616363373331313532333236636137386162343463346533333636646430313336646636656230323439386438303138646661383334222c22222c22222c22222c2d312c66616c73652c22225d2c5b222e77617272656e65722f66756e6374696f6e732f737175617265732e7079222c2266696c65222c3432302c3934363638343830303030303030303030302c3238372c2233313434376132643065323636636634323130663861353561313565653363653539353532326164373438373131326465363464343239393334336239633339222c22222c22222c22222c2d312c66616c73652c22225d5d');
INSERT INTO public.uploads VALUES ('default', '17214683a80d5818f586f718e0caed85772d345585356fdfa19357c922329f61', 'vqfaqah0pdv1hj99', 280, 1767571200000000, 280, true, false);
INSERT INTO public.uploads VALUES ('default', '4e11b43b0d835f869aace3465201a8ae742460bd297e597d929a864f89f59624', 'skppbrp2sdhqcvab', 26, 1767571200000000, 26, true, false);
INSERT INTO public.uploads VALUES ('default', 'cfc06e8bac1fe9cc55b9585ac94d6a7d3e61fd42c4fb724b2c4e3adada9a89c0', 'y4qwsap9jpxnc6kg', 242, 1767571200000000, 242, true, false);
INSERT INTO public.uploads VALUES ('default', 'e66947a4fa7708e5d79f9b579bbf42d1948cbe95e660b55073ebc4596d2f1d20', 'trg912cvhhgx2e76', 476, 1767571200000000, 476, true, true);
INSERT INTO public.uploads VALUES ('default', '5a34e0385174bc270851540f80ba3bd4fa915c2bae5e99dc59ec1a664d6e4ac3', 'a0zazbtw3a61a3xs', 19, 1767571200000000, 19, true, false);
INSERT INTO public.uploads VALUES ('default', 'e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855', '383xc4p601sv5xk0', 0, 1767571200000000, 0, true, false);
INSERT INTO public.uploads VALUES ('default', 'cf33f4f80e252c65b2d2914b7b4c59ab5830c6d25478f9eec515a134db1629c2', '2pbssepv1bj7p66n', 184, 1767571200000000, 184, true, false);
INSERT INTO public.uploads VALUES ('default', 'd1bb379a59df2de0c88b093030aafa7efacc14dcdf39f5580fb90a7e822e48da', 'nhtqzrncfka3f5zq', 410, 1767571200000000, 410, true, true);
INSERT INTO public.uploads VALUES ('default', 'a824c23722cf59d2390084a7125e63e0113053edaa3bc077d78da5c12839bee6', '5ghn8g4f2tpmq9p3', 361, 1767571200000000, 361, true, false);
INSERT INTO public.uploads VALUES ('default', '0facc4252f109ac1101405e308491fd7442faf2d4138520af079d30fe044722f', '1p3q17hvrgmwgyvv', 28, 1767571200000000, 28, true, false);
INSERT INTO public.uploads VALUES ('default', '0af13be08258d2e3fb7a34bdeae17f56ce3033275d43d67dc4b36799c318aa2b', '6fqnr7p8er8hxc6j', 443, 1767571200000000, 443, true, false);
INSERT INTO public.uploads VALUES ('default', 'a7e7daa919d2fbfc92cbeba85b5dee4d1d37db3f9c75a768530cb44e78ad1bf2', 'z3k1yne147hdhb98', 477, 1767571200000000, 477, true, true);
INSERT INTO public.uploads VALUES ('default', 'ef932ee0e12fcf3a468f6b2b7588767751798c26fbd63896be7ef32e11bfbc6e', 'mp4xxfc4cx58bp64', 362, 1767571200000000, 362, true, false);
INSERT INTO public.uploads VALUES ('default', '39a2276dc0acc731152326ca78ab44c4e3366dd0136df6eb02498d8018dfa834', '4ekceqxnyc0pta74', 28, 1767571200000000, 28, true, false);
INSERT INTO public.uploads VALUES ('default', '31447a2d0e266cf4210f8a55a15ee3ce595522ad7487112de64d4299343b9c39', '98aseqr2n0dvytnh', 287, 1767571200000000, 287, true, false);
INSERT INTO public.uploads VALUES ('default', '6dd8ef52393fe1868e3325c6648c43fc90bb684fc413e92506c5920003415c82', 'rkrrwk1e82wmkkf9', 477, 1767571200000000, 477, true, true);
INSERT INTO public.usage VALUES ('7xsw1cvhr5d8w500', 1, 1, '{"memory_bytes":15978496,"cpu_s":0.013,"run_s":0.059,"read_bytes":0,"written_bytes":12288}', NULL);
INSERT INTO public.usage VALUES ('7xsw1cvhr5d8w500', 2, 1, '{"memory_bytes":17207296,"cpu_s":0.015,"run_s":0.03,"read_bytes":0,"written_bytes":4096}', NULL);
INSERT INTO public.usage VALUES ('ye9egcvhr5j1ba00', 5, 1, '{"memory_bytes":8175616,"cpu_s":0.005,"run_s":0.021,"read_bytes":0,"written_bytes":4096}', NULL);
INSERT INTO public.usage VALUES ('ye9egcvhr5j1ba00', 6, 1, '{"memory_bytes":8175616,"cpu_s":0.005,"run_s":0.02,"read_bytes":0,"written_bytes":8192}', NULL);
INSERT INTO public.usage VALUES ('4ft1ecvhr5mazk00', 2, 1, '{"memory_bytes":15867904,"cpu_s":0.006,"run_s":0.013,"read_bytes":0,"written_bytes":4096}', NULL);
INSERT INTO public.usage VALUES ('4ft1ecvhr5mazk00', 1, 1, '{"memory_bytes":15867904,"cpu_s":0.006,"run_s":0.013,"read_bytes":0,"written_bytes":4096}', NULL);
INSERT INTO public.usage VALUES ('48vd8cvhr5swfj00', 0, 1, '{"memory_bytes":8253440,"cpu_s":0.003,"run_s":0.014,"read_bytes":0,"written_bytes":0}', NULL);
INSERT INTO public.waits VALUES ('ye9egcvhr5j1ba00/5/cache', 'ye9egcvhr5j1ba00', 5, 'ye9egcvhr5j1ba00', 'default', 'erzcp8vp3eph0yrh', '[{"type":"cache","key":"86a9f8cc5901d891b137561932d32743614a1b0d8fc8b4d394db86badaef4c8c","task_id":"4ead6013af580eab797e71f89a0e6535","parts":{"command":"1700f8aa11fb792fe7db2257d198315f","declared outputs":"1343b17252287d3953e59a5aebd5d384","cache version":"6b86b273ff34fce19d6b804eff5a3f57","file:the program wc":"55fcb9c5","file:texts/a.txt":"e0ab2ca1"},"force":false,"workflow":"words","task":"count[a]","queue_digest":"212582510f5c7f6615bd1d5cd6317e6c","handovers":0}]', 1767614653630984, NULL, '[{"counted":"executed"}]', '[]', 'cache miss (no earlier result); the key is 86a9f8cc5901d891b137561932d32743614a1b0d8fc8b4d394db86badaef4c8c', false, false, 'root', NULL, '');
INSERT INTO public.waits VALUES ('ye9egcvhr5j1ba00/6/cache', 'ye9egcvhr5j1ba00', 6, 'ye9egcvhr5j1ba00', 'default', 'mmrfaap82cvdwfb9', '[{"type":"cache","key":"9e2b8a9e2e1613aca23071b3074c08da770e890b7cf5f0b48dcf4523e837a960","task_id":"ba944cb17412a141b01e014a51f50654","parts":{"command":"dffac05d09ff183b263538acc5059762","declared outputs":"e4bfad7d35f4b4ab7e38797e7f4571d2","cache version":"6b86b273ff34fce19d6b804eff5a3f57","file:the program wc":"55fcb9c5","file:texts/b.txt":"6da2ec43"},"force":false,"workflow":"words","task":"count[b]","queue_digest":"212582510f5c7f6615bd1d5cd6317e6c","handovers":0}]', 1767614654905259, NULL, '[{"counted":"executed"}]', '[]', 'cache miss (no earlier result); the key is 9e2b8a9e2e1613aca23071b3074c08da770e890b7cf5f0b48dcf4523e837a960', false, false, 'root', NULL, '');
INSERT INTO public.workers VALUES ('stage-laptop', 'cvhr614n0n9f8fag', 'stage', '[]', 'local', 'laptop', NULL, 'up', '', 4, 4, 0, NULL, 0, 3.038330078125, 1, 75718, false, '{"cores":2,"memory_mib":24101,"gpus":0,"platform":"Linux x86_64","python":"3.11.7","software":["docker","gcc","git","python3","sbatch","ssh"],"labels":{},"targets":[],"gpu_model":"","gpu_memory_mib":0,"disk_mib":258019,"file_roots":["/"],"warrener":"0.2.0","build":""}', '[]', '[]', '{}', 1767614717347443, '019b8e0a3e0645530978');
INSERT INTO public.workers VALUES ('env-laptop', 'cvhr6143xgyzn8ap', 'env', '[]', 'local', 'laptop', NULL, 'up', '', 4, 4, 0, NULL, 0, 3.038330078125, 1, 75720, false, '{"cores":2,"memory_mib":24101,"gpus":0,"platform":"Linux x86_64","python":"3.11.7","software":["docker","gcc","git","python3","sbatch","ssh"],"labels":{},"targets":[],"gpu_model":"","gpu_memory_mib":0,"disk_mib":258019,"file_roots":["/"],"warrener":"0.2.0","build":""}', '[]', '[]', '{}', 1767614717347443, '019b8e0a3e0645530978');
INSERT INTO public.workers VALUES ('job-laptop', 'cvhr61cshp871x6g', 'job', '[]', 'local', 'laptop', NULL, 'up', '', 4, 3, 0, NULL, 1, 3.038330078125, 1, 75731, false, '{"cores":2,"memory_mib":24101,"gpus":0,"platform":"Linux x86_64","python":"3.11.7","software":["docker","gcc","git","python3","sbatch","ssh"],"labels":{},"targets":["local"],"gpu_model":"","gpu_memory_mib":0,"disk_mib":258019,"file_roots":["/"],"warrener":"0.2.0","build":""}', '[]', '[]', '{}', 1767614717347443, '019b8e0a3e0645530978');
INSERT INTO public.workflows VALUES ('fb85fe0593f6b291bc3dbac8761f3722a1869ed7b1d3fdfca146fa61df24fd94', '{"workflow":"nightly","schedule":{"cron":"0 3 * * *","until":"2026-01-07","misfire":"all"},"tasks":{"report":{"inputs":"texts/a.txt","shell":"grep two {{ inputs }}"}},"directory":"@PROJECT@","directory_inode":@INODE@,"source_paths":["texts/a.txt"]}', NULL, 'c4639e07ea26686d98ecc58625dbbad3ad66a55ac68fc5fee842cc8ed8c26df0 [{"name":"nightly","version":"","digest":"fb85fe0593f6b291bc3dbac8761f3722a1869ed7b1d3fdfca146fa61df24fd94","finally_count":null,"on_failure":null,"groups":{},"total_task_count":1,"classes":[],"unbounded_groups":[],"_uncached_tasks":[],"limits":[],"params":{},"concurrency":null,"children":[],"tasks":{"shared":[{"kind":"job","task_queue":"job","spec":"{\"inputs\":[\"texts/a.txt\"],\"shell\":\"grep two {{ inputs }}\",\"file_layout\":{\"inputs\":0},\"needs_directory\":true,\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@}","priority":4,"slots":1,"references":{"names":["inputs"]}}],"policies":["{}"],"rows":[{"name":"report"}]}},{}]', false);
INSERT INTO public.workflows VALUES ('e9bf6df99603c440914f21b7cc54580c67b9091bcf0d8ca01483531e5d50d25e', '{"workflow":"prices","schedule":{"cron":"0 4 * * *","until":"2026-01-06T12:00:00","misfire":"all"},"code":{"digest":"e66947a4fa7708e5d79f9b579bbf42d1948cbe95e660b55073ebc4596d2f1d20","python":"@PYTHON@"},"tasks":{"workflow":{"is_driver":true,"target":"local","cache":false,"expected_duration":0.1,"retries":{"count":3,"delay":0,"on":["exit"]},"function":"prices:prices","kwargs":{}}},"directory":"@PROJECT@","directory_inode":@INODE@}', 'e66947a4fa7708e5d79f9b579bbf42d1948cbe95e660b55073ebc4596d2f1d20', '7fd4ef28e3ecab4510481b807979658e39b4ca16d12fd45bac5bd603afddf830 [{"name":"prices","version":"","digest":"e9bf6df99603c440914f21b7cc54580c67b9091bcf0d8ca01483531e5d50d25e","finally_count":null,"on_failure":null,"groups":{},"total_task_count":1,"classes":[],"unbounded_groups":[],"_uncached_tasks":["workflow"],"limits":[],"params":{},"concurrency":null,"children":[],"tasks":{"shared":[{"kind":"job","task_queue":"job","spec":"{\"argv\":[\"prices:prices\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"code\":\"e66947a4fa7708e5d79f9b579bbf42d1948cbe95e660b55073ebc4596d2f1d20\",\"function\":\"prices:prices\",\"is_driver\":true,\"python\":\"@PYTHON@\",\"target\":\"local\"}","priority":4,"slots":1,"explicit_fields":["retries"],"is_constant":true}],"policies":["{\"expected_duration_s\":0.1,\"retries\":{\"count\":3,\"delay\":0.0,\"on\":[\"exit\"]},\"is_driver\":true}"],"rows":[{"name":"workflow","uncached_reason":"it has cache: false"}]}},{}]', false);
INSERT INTO public.workflows VALUES ('df0c1a90c51b123cca34bdfd377d607137180eb4665950604cf9f024265da2eb', '{"workflow":"upload","schedule":{"cron":"0 5 * * *","until":"2026-01-06T12:00:00","misfire":"all"},"tasks":{"show":{"inputs":["data.txt","empty.txt"],"shell":"cat {{ inputs }}"}},"code":{"digest":"d1bb379a59df2de0c88b093030aafa7efacc14dcdf39f5580fb90a7e822e48da"},"directory":"@PROJECT@/uploaded","directory_inode":2452151}', 'd1bb379a59df2de0c88b093030aafa7efacc14dcdf39f5580fb90a7e822e48da', '65990ba7ae4cae24e90b3ee5ec76b8fa1e67213d8f2bb4ace5e356791e1d0c0a [{"name":"upload","version":"","digest":"df0c1a90c51b123cca34bdfd377d607137180eb4665950604cf9f024265da2eb","finally_count":null,"on_failure":null,"groups":{},"total_task_count":1,"classes":[],"unbounded_groups":[],"_uncached_tasks":[],"limits":[],"params":{},"concurrency":null,"children":[],"tasks":{"shared":[{"kind":"job","task_queue":"job","spec":"{\"inputs\":[\"data.txt\",\"empty.txt\"],\"shell\":\"cat {{ inputs }}\",\"code\":\"d1bb379a59df2de0c88b093030aafa7efacc14dcdf39f5580fb90a7e822e48da\",\"directory\":\"@PROJECT@/uploaded\",\"directory_inode\":2452151}","priority":4,"slots":1,"references":{"names":["inputs"]}}],"policies":["{}"],"rows":[{"name":"show"}]}},{}]', false);
INSERT INTO public.workflows VALUES ('14832422910d70a70ec13bd1155a8feb6cbb19c66c0b427d911f7986adb1d00f', '{"workflow":"payment","code":{"digest":"a7e7daa919d2fbfc92cbeba85b5dee4d1d37db3f9c75a768530cb44e78ad1bf2","python":"@PYTHON@"},"tasks":{"workflow":{"is_driver":true,"target":"local","cache":false,"expected_duration":0.1,"retries":{"count":3,"delay":0,"on":["exit"]},"function":"payment:payment","kwargs":{}}},"directory":"@PROJECT@","directory_inode":@INODE@}', 'a7e7daa919d2fbfc92cbeba85b5dee4d1d37db3f9c75a768530cb44e78ad1bf2', '214ec51586f4d616ec478afe6e2f3e9bbe8b7727c4f5f21756919aa90f0b0140 [{"name":"payment","version":"","digest":"14832422910d70a70ec13bd1155a8feb6cbb19c66c0b427d911f7986adb1d00f","finally_count":null,"on_failure":null,"groups":{},"total_task_count":1,"classes":[],"unbounded_groups":[],"_uncached_tasks":["workflow"],"limits":[],"params":{},"concurrency":null,"children":[],"tasks":{"shared":[{"kind":"job","task_queue":"job","spec":"{\"argv\":[\"payment:payment\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"code\":\"a7e7daa919d2fbfc92cbeba85b5dee4d1d37db3f9c75a768530cb44e78ad1bf2\",\"function\":\"payment:payment\",\"is_driver\":true,\"python\":\"@PYTHON@\",\"target\":\"local\"}","priority":4,"slots":1,"explicit_fields":["retries"],"is_constant":true}],"policies":["{\"expected_duration_s\":0.1,\"retries\":{\"count\":3,\"delay\":0.0,\"on\":[\"exit\"]},\"is_driver\":true}"],"rows":[{"name":"workflow","uncached_reason":"it has cache: false"}]}},{}]', false);
INSERT INTO public.workflows VALUES ('2bfe110f21925a3cdd015a621e4ca209443c7279dac4db18742e31c21ae8cbd3', '{"workflow":"words","publish":["total.txt"],"tasks":{"count":{"for_each":"texts/{name}.txt","inputs":"texts/{{ name }}.txt","outputs":"counts/{{ name }}.txt","shell":"wc -w < {{ inputs }} > {{ outputs }}"},"total":{"inputs":"counts/*.txt","outputs":"total.txt","shell":"[ \"$WARRENER_ATTEMPT\" -gt 1 ] || while [ -d \"$PWD\" ]; do sleep 1; done\nawk ''{n += $1} END {print n}'' {{ inputs }} > {{ outputs }}\n"}},"directory":"@PROJECT@","directory_inode":@INODE@,"source_paths":["texts/*.txt"]}', NULL, 'c06a85fc5bd83d11f6cb88d5e84e93bff0b8f1449666cd1bf4ae9757761874b1 [{"name":"words","version":"","digest":"2bfe110f21925a3cdd015a621e4ca209443c7279dac4db18742e31c21ae8cbd3","finally_count":null,"on_failure":null,"groups":{},"total_task_count":3,"classes":[],"unbounded_groups":[],"_uncached_tasks":["total"],"limits":[],"params":{},"concurrency":null,"children":[],"tasks":{"shared":[{"kind":"job","task_queue":"job","spec":"{\"inputs\":[\"texts/{{ name }}.txt\"],\"outputs\":[\"counts/{{ name }}.txt\"],\"shell\":\"wc -w < {{ inputs }} > {{ outputs }}\",\"file_layout\":{\"inputs\":0,\"outputs\":0},\"needs_directory\":true,\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"results_dir\":\"results\"}","is_unresolved":true,"priority":4,"slots":1,"references":{"names":["inputs","name","outputs"]},"for_each":[{"as":"name","source":{"directory":"@PROJECT@","directory_inode":@INODE@,"needs_directory":true,"pattern":"texts/{name}.txt"},"outputs":["counts/{{ name }}.txt"],"keys":["name"]},{},false],"data":{"item_data":{"cache":{"key":"auto","scope":"task","version":1,"inputs":"digest","is_default":true}}}},{"kind":"job","task_queue":"job","spec":"{\"inputs\":[\"counts/*.txt\"],\"outputs\":[\"total.txt\"],\"shell\":\"[ \\\"$WARRENER_ATTEMPT\\\" -gt 1 ] || while [ -d \\\"$PWD\\\" ]; do sleep 1; done\\nawk ''{n += $1} END {print n}'' {{ inputs }} > {{ outputs }}\\n\",\"file_layout\":{\"inputs\":0,\"outputs\":0},\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"results_dir\":\"results\",\"produced\":[\"counts/*.txt\"],\"companion_outputs\":[\"counts/*.txt\"]}","priority":4,"slots":1,"references":{"names":["inputs","outputs"]}},{"kind":"stage","task_queue":"stage","spec":"{\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"publish\":{\"files\":[\"total.txt\"]}}","slots":1,"is_constant":true}],"policies":["{\"uses_events\":true}","{}","{\"join\":\"none_failed\"}"],"rows":[{"name":"count"},{"name":"total","shared":1,"policy":1,"needs":[0],"uncached_reason":"it uses WARRENER_ATTEMPT","file_needs":[0],"inferred_needs":[0]},{"name":"warrener.publish","shared":2,"policy":2,"needs":[1],"file_needs":[1],"inferred_needs":[1]}]}},{}]', false);
INSERT INTO public.workflows VALUES ('da241075743e7a40f95c7c77712d4096b94e4db8b35dbe841a215cf37cd80571', '{"workflow":"squares","code":{"digest":"6dd8ef52393fe1868e3325c6648c43fc90bb684fc413e92506c5920003415c82","python":"@PYTHON@"},"tasks":{"workflow":{"is_driver":true,"target":"local","cache":false,"expected_duration":0.1,"retries":{"count":3,"delay":0,"on":["exit"]},"function":"squares:squares","kwargs":{}}},"directory":"@PROJECT@","directory_inode":@INODE@}', '6dd8ef52393fe1868e3325c6648c43fc90bb684fc413e92506c5920003415c82', 'f7d7f312972ddbc4345427642106db79b9a0be1161577181e67c39e03837ad30 [{"name":"squares","version":"","digest":"da241075743e7a40f95c7c77712d4096b94e4db8b35dbe841a215cf37cd80571","finally_count":null,"on_failure":null,"groups":{},"total_task_count":1,"classes":[],"unbounded_groups":[],"_uncached_tasks":["workflow"],"limits":[],"params":{},"concurrency":null,"children":[],"tasks":{"shared":[{"kind":"job","task_queue":"job","spec":"{\"argv\":[\"squares:squares\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"code\":\"6dd8ef52393fe1868e3325c6648c43fc90bb684fc413e92506c5920003415c82\",\"function\":\"squares:squares\",\"is_driver\":true,\"python\":\"@PYTHON@\",\"target\":\"local\"}","priority":4,"slots":1,"explicit_fields":["retries"],"is_constant":true}],"policies":["{\"expected_duration_s\":0.1,\"retries\":{\"count\":3,\"delay\":0.0,\"on\":[\"exit\"]},\"is_driver\":true}"],"rows":[{"name":"workflow","uncached_reason":"it has cache: false"}]}},{}]', false);
INSERT INTO public.workflows VALUES ('c4811fa87f9720a8f64acb95a3a7c69f1c9e3d05c4496d1a5072356215935af8', '{"workflow":"approval","tasks":{"ship":{"approve":{},"shell":"echo shipped"}},"directory":"@PROJECT@","directory_inode":@INODE@}', NULL, 'ed8774cfa865b30dacf6057291d7a189ccb9042ae3538bccae7d866d565d315e [{"name":"approval","version":"","digest":"c4811fa87f9720a8f64acb95a3a7c69f1c9e3d05c4496d1a5072356215935af8","finally_count":null,"on_failure":null,"groups":{},"total_task_count":1,"classes":[],"unbounded_groups":[],"_uncached_tasks":[],"limits":[],"params":{},"concurrency":null,"children":[],"tasks":{"shared":[{"kind":"job","task_queue":"job","spec":"{\"argv\":[\"bash\",\"-e\",\"-u\",\"-o\",\"pipefail\",\"-c\",\"echo shipped\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@}","priority":4,"slots":1,"is_constant":true}],"policies":["{\"approve\":{}}"],"rows":[{"name":"ship"}]}},{}]', false);
INSERT INTO public.workflows VALUES ('9d5d1bd42258b17f176b4c0b7f6a14047927ee553ff21d80a9cd6742ed0915ea', '{"workflow":"retry","tasks":{"flaky":{"retries":{"count":1,"delay":"1h"},"shell":"test \"$WARRENER_ATTEMPT\" = 2"}},"directory":"@PROJECT@","directory_inode":@INODE@}', NULL, '90e4190b6dfc468ad69c60edf2c2b4c3542c48354b73ec0239b95bf7cd30c3d8 [{"name":"retry","version":"","digest":"9d5d1bd42258b17f176b4c0b7f6a14047927ee553ff21d80a9cd6742ed0915ea","finally_count":null,"on_failure":null,"groups":{},"total_task_count":1,"classes":[],"unbounded_groups":[],"_uncached_tasks":[],"limits":[],"params":{},"concurrency":null,"children":[],"tasks":{"shared":[{"kind":"job","task_queue":"job","spec":"{\"argv\":[\"bash\",\"-e\",\"-u\",\"-o\",\"pipefail\",\"-c\",\"test \\\"$WARRENER_ATTEMPT\\\" = 2\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@}","priority":4,"slots":1,"explicit_fields":["retries"],"is_constant":true}],"policies":["{\"retries\":{\"count\":1,\"delay\":3600.0}}"],"rows":[{"name":"flaky"}]}},{}]', false);
INSERT INTO public.workflows VALUES ('02fb35c7be96a85fbd2b04179d8bd26a8623b41e97dc5559b190d0a91808adaf', '{"workflow":"login","tasks":{"connect":{"approve":{},"env":{"TOKEN":"secret://token"},"shell":"test \"$TOKEN\" = recorded-password"}},"directory":"@PROJECT@","directory_inode":@INODE@}', NULL, 'ae3bf1d112f34430e6fd8542f472a7546bb8060fc8791c701a515839803bec4a [{"name":"login","version":"","digest":"02fb35c7be96a85fbd2b04179d8bd26a8623b41e97dc5559b190d0a91808adaf","finally_count":null,"on_failure":null,"groups":{},"total_task_count":1,"classes":[],"unbounded_groups":[],"_uncached_tasks":[],"limits":[],"params":{},"concurrency":null,"children":[],"tasks":{"shared":[{"kind":"job","task_queue":"job","spec":"{\"argv\":[\"bash\",\"-e\",\"-u\",\"-o\",\"pipefail\",\"-c\",\"test \\\"$TOKEN\\\" = recorded-password\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"secrets\":{\"TOKEN\":\"secret://token\"}}","priority":4,"slots":1,"is_constant":true}],"policies":["{\"approve\":{}}"],"rows":[{"name":"connect"}]}},{}]', false);
INSERT INTO public.workflows VALUES ('2cf6731290ad745b53eddc73e9b21f29c74c98b12d58f785df60e2f21438ce93', '{"workflow":"spooled","tasks":{"report":{"shell":"echo ''{\"crash_after_spooling\": true}'' > \"$WARRENER_OUTPUT\"\necho only in the spool\n"}},"directory":"@PROJECT@","directory_inode":@INODE@}', NULL, 'd7b51caf54f0fb6064478afd39a6b99e961940df3befa5dcaf5628bfef656354 [{"name":"spooled","version":"","digest":"2cf6731290ad745b53eddc73e9b21f29c74c98b12d58f785df60e2f21438ce93","finally_count":null,"on_failure":null,"groups":{},"total_task_count":1,"classes":[],"unbounded_groups":[],"_uncached_tasks":[],"limits":[],"params":{},"concurrency":null,"children":[],"tasks":{"shared":[{"kind":"job","task_queue":"job","spec":"{\"argv\":[\"bash\",\"-e\",\"-u\",\"-o\",\"pipefail\",\"-c\",\"echo ''{\\\"crash_after_spooling\\\": true}'' > \\\"$WARRENER_OUTPUT\\\"\\necho only in the spool\\n\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@}","priority":4,"slots":1,"is_constant":true}],"policies":["{}"],"rows":[{"name":"report"}]}},{}]', false);
SELECT pg_catalog.setval('public.alerts_id_seq', 11, true);
SELECT pg_catalog.setval('public.audit_entries_id_seq', 5, true);
SELECT pg_catalog.setval('public.audit_events_id_seq', 20, true);
SELECT pg_catalog.setval('public.changes', 50, true);
SELECT pg_catalog.setval('public.dead_letters_id_seq', 1, false);
SELECT pg_catalog.setval('public.inbox_items_id_seq', 15, true);
SELECT pg_catalog.setval('public.notifications_id_seq', 1, false);
SELECT pg_catalog.setval('public.run_commands_id_seq', 5, true);
SELECT pg_catalog.setval('public.schedule_refreshes_id_seq', 3, true);
SELECT pg_catalog.setval('public.stale_reports_id_seq', 1, false);
SELECT pg_catalog.setval('public.wakeups_id_seq', 2, true);
ALTER TABLE ONLY public.alerts
    ADD CONSTRAINT alerts_message UNIQUE (message_id);
ALTER TABLE ONLY public.alerts
    ADD CONSTRAINT alerts_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.api_tokens
    ADD CONSTRAINT api_tokens_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.attempts
    ADD CONSTRAINT attempts_pkey PRIMARY KEY (run, n, attempt);
ALTER TABLE ONLY public.audit_entries
    ADD CONSTRAINT audit_entries_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.audit_events
    ADD CONSTRAINT audit_events_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.backfills
    ADD CONSTRAINT backfills_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.buckets
    ADD CONSTRAINT buckets_pkey PRIMARY KEY (name);
ALTER TABLE ONLY public.cache_stats
    ADD CONSTRAINT cache_stats_pkey PRIMARY KEY (project);
ALTER TABLE ONLY public.circuits
    ADD CONSTRAINT circuits_pkey PRIMARY KEY (name);
ALTER TABLE ONLY public.compacted_occurrences
    ADD CONSTRAINT compacted_occurrences_pkey PRIMARY KEY (schedule, day);
ALTER TABLE ONLY public.configuration
    ADD CONSTRAINT configuration_pkey PRIMARY KEY (name);
ALTER TABLE ONLY public.configuration
    ADD CONSTRAINT configuration_version UNIQUE (version);
ALTER TABLE ONLY public.consumers
    ADD CONSTRAINT consumers_pkey PRIMARY KEY (name);
ALTER TABLE ONLY public.datasets
    ADD CONSTRAINT datasets_pkey PRIMARY KEY (topic);
ALTER TABLE ONLY public.dead_letters
    ADD CONSTRAINT dead_letters_message UNIQUE (message_id);
ALTER TABLE ONLY public.dead_letters
    ADD CONSTRAINT dead_letters_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.deliveries
    ADD CONSTRAINT deliveries_pkey PRIMARY KEY (consumer, "offset");
ALTER TABLE ONLY public.deployed
    ADD CONSTRAINT deployed_pkey PRIMARY KEY (schedule, version);
ALTER TABLE ONLY public.email_addresses
    ADD CONSTRAINT email_addresses_pkey PRIMARY KEY (owner);
ALTER TABLE ONLY public.entries
    ADD CONSTRAINT entries_pkey PRIMARY KEY ("offset");
ALTER TABLE ONLY public.history
    ADD CONSTRAINT history_pkey PRIMARY KEY (run, "position");
ALTER TABLE ONLY public.inbox_items
    ADD CONSTRAINT inbox_items_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.inbox
    ADD CONSTRAINT inbox_pkey PRIMARY KEY (message_id);
ALTER TABLE ONLY public.installation
    ADD CONSTRAINT installation_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.interests
    ADD CONSTRAINT interests_pkey PRIMARY KEY (topic, key, wait);
ALTER TABLE ONLY public.items
    ADD CONSTRAINT items_pkey PRIMARY KEY (run, n, first);
ALTER TABLE ONLY public.journal
    ADD CONSTRAINT journal_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.limit_allocations
    ADD CONSTRAINT limit_allocations_pkey PRIMARY KEY (name, scheduler);
ALTER TABLE ONLY public.limits
    ADD CONSTRAINT limits_pkey PRIMARY KEY (name);
ALTER TABLE ONLY public.links
    ADD CONSTRAINT links_pkey PRIMARY KEY (name, role, topic);
ALTER TABLE ONLY public.login_codes
    ADD CONSTRAINT login_codes_pkey PRIMARY KEY (digest);
ALTER TABLE ONLY public.logs
    ADD CONSTRAINT logs_pkey PRIMARY KEY (run, n, attempt, stream, start);
ALTER TABLE ONLY public.maps
    ADD CONSTRAINT maps_pkey PRIMARY KEY (run, n);
ALTER TABLE ONLY public.needs
    ADD CONSTRAINT needs_pkey PRIMARY KEY (run, upstream, n);
ALTER TABLE ONLY public.notifications
    ADD CONSTRAINT notifications_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.notifications
    ADD CONSTRAINT notifications_token UNIQUE (token);
ALTER TABLE ONLY public.occurrences
    ADD CONSTRAINT occurrences_pkey PRIMARY KEY (schedule, logical_time, origin, origin_type);
ALTER TABLE ONLY public.outbox
    ADD CONSTRAINT outbox_pkey PRIMARY KEY (message_id);
ALTER TABLE ONLY public.pending_batches
    ADD CONSTRAINT pending_batches_pkey PRIMARY KEY (consumer, key);
ALTER TABLE ONLY public.pilots
    ADD CONSTRAINT pilots_pkey PRIMARY KEY (run, worker, job_id);
ALTER TABLE ONLY public.pools
    ADD CONSTRAINT pools_pkey PRIMARY KEY (name);
ALTER TABLE ONLY public.project_members
    ADD CONSTRAINT project_members_pkey PRIMARY KEY (project, kind, name);
ALTER TABLE ONLY public.projects
    ADD CONSTRAINT projects_pkey PRIMARY KEY (name);
ALTER TABLE ONLY public.quarantines
    ADD CONSTRAINT quarantines_pkey PRIMARY KEY (host);
ALTER TABLE ONLY public.reads
    ADD CONSTRAINT reads_pkey PRIMARY KEY (run, "offset");
ALTER TABLE ONLY public.resource_suggestions
    ADD CONSTRAINT resource_suggestions_pkey PRIMARY KEY (project, workflow, task, day, memory_bytes, time_s);
ALTER TABLE ONLY public.restore_points
    ADD CONSTRAINT restore_points_pkey PRIMARY KEY (number);
ALTER TABLE ONLY public.results
    ADD CONSTRAINT results_pkey PRIMARY KEY (key);
ALTER TABLE ONLY public.retained_limits
    ADD CONSTRAINT retained_limits_pkey PRIMARY KEY (run, n, name);
ALTER TABLE ONLY public.run_annotations
    ADD CONSTRAINT run_annotations_pkey PRIMARY KEY (run, n);
ALTER TABLE ONLY public.run_commands
    ADD CONSTRAINT run_commands_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.run_outcomes
    ADD CONSTRAINT run_outcomes_pkey PRIMARY KEY (run);
ALTER TABLE ONLY public.run_times
    ADD CONSTRAINT run_times_pkey PRIMARY KEY (workflow, task);
ALTER TABLE ONLY public.runs
    ADD CONSTRAINT runs_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.runs
    ADD CONSTRAINT runs_project_owner_key UNIQUE (project, owner, key);
ALTER TABLE ONLY public.schedule_refreshes
    ADD CONSTRAINT schedule_refreshes_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.schedulers
    ADD CONSTRAINT schedulers_pkey PRIMARY KEY (name);
ALTER TABLE ONLY public.schedules
    ADD CONSTRAINT schedules_pkey PRIMARY KEY (name);
ALTER TABLE ONLY public.scheduling
    ADD CONSTRAINT scheduling_pkey PRIMARY KEY (version);
ALTER TABLE ONLY public.schema_version
    ADD CONSTRAINT schema_version_pkey PRIMARY KEY (revision);
ALTER TABLE ONLY public.secrets
    ADD CONSTRAINT secrets_pkey PRIMARY KEY (project, name);
ALTER TABLE ONLY public.sessions
    ADD CONSTRAINT sessions_pkey PRIMARY KEY (digest);
ALTER TABLE ONLY public.shards
    ADD CONSTRAINT shards_pkey PRIMARY KEY (shard);
ALTER TABLE ONLY public.share_usage
    ADD CONSTRAINT share_usage_pkey PRIMARY KEY (task_queue, key, scheduler);
ALTER TABLE ONLY public.stale_reports
    ADD CONSTRAINT stale_reports_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.subscriptions
    ADD CONSTRAINT subscriptions_pkey PRIMARY KEY (name);
ALTER TABLE ONLY public.suspensions
    ADD CONSTRAINT suspensions_pkey PRIMARY KEY (scope, name);
ALTER TABLE ONLY public.targets
    ADD CONSTRAINT targets_pkey PRIMARY KEY (version);
ALTER TABLE ONLY public.task_groupings
    ADD CONSTRAINT task_groupings_pkey PRIMARY KEY (run);
ALTER TABLE ONLY public.tasks
    ADD CONSTRAINT tasks_pkey PRIMARY KEY (run, n);
ALTER TABLE ONLY public.upload_chunks
    ADD CONSTRAINT upload_chunks_pkey PRIMARY KEY (project, digest, start);
ALTER TABLE ONLY public.uploads
    ADD CONSTRAINT uploads_pkey PRIMARY KEY (digest, project);
ALTER TABLE ONLY public.usage
    ADD CONSTRAINT usage_pkey PRIMARY KEY (run, n, attempt);
ALTER TABLE ONLY public.users
    ADD CONSTRAINT users_pkey PRIMARY KEY (name);
ALTER TABLE ONLY public.versions
    ADD CONSTRAINT versions_pkey PRIMARY KEY ("offset");
ALTER TABLE ONLY public.waits
    ADD CONSTRAINT waits_pkey PRIMARY KEY (name);
ALTER TABLE ONLY public.wakeups
    ADD CONSTRAINT wakeups_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.worker_crashes
    ADD CONSTRAINT worker_crashes_pkey PRIMARY KEY (run, n, attempt);
ALTER TABLE ONLY public.workers
    ADD CONSTRAINT workers_pkey PRIMARY KEY (name);
ALTER TABLE ONLY public.workflow_states
    ADD CONSTRAINT workflow_states_pkey PRIMARY KEY (project, workflow);
ALTER TABLE ONLY public.workflows
    ADD CONSTRAINT workflows_pkey PRIMARY KEY (digest);
CREATE INDEX alerts_incident ON public.alerts USING btree (incident, id);
CREATE INDEX alerts_open ON public.alerts USING btree (id) WHERE ((resolved_at IS NULL) AND (acked_at IS NULL));
CREATE INDEX alerts_unprocessed ON public.alerts USING btree (id) WHERE (processed_at IS NULL);
CREATE UNIQUE INDEX api_tokens_digest ON public.api_tokens USING btree (digest);
CREATE INDEX api_tokens_user ON public.api_tokens USING btree ("user");
CREATE INDEX attempts_ended ON public.attempts USING btree (ended_at);
CREATE INDEX audit_entries_run ON public.audit_entries USING btree (run);
CREATE INDEX audit_events_at ON public.audit_events USING btree (at);
CREATE INDEX audit_events_project ON public.audit_events USING btree (project, id);
CREATE INDEX audit_events_user ON public.audit_events USING btree ("user", id);
CREATE INDEX backfills_schedule ON public.backfills USING btree (schedule, finished_at);
CREATE INDEX consumers_due_at ON public.consumers USING btree (due_at) WHERE (due_at IS NOT NULL);
CREATE INDEX datasets_due_at ON public.datasets USING btree (due_at) WHERE (due_at IS NOT NULL);
CREATE INDEX deliveries_consumer_outcome_offset ON public.deliveries USING btree (consumer, outcome, "offset");
CREATE INDEX deliveries_key ON public.deliveries USING btree (key) WHERE (key IS NOT NULL);
CREATE INDEX deliveries_offset ON public.deliveries USING btree ("offset");
CREATE INDEX deployed_digest ON public.deployed USING btree (digest);
CREATE INDEX entries_due_at ON public.entries USING btree (due_at);
CREATE INDEX entries_key_topic_offset ON public.entries USING btree (key, topic, "offset");
CREATE INDEX entries_topic_offset ON public.entries USING btree (topic, "offset");
CREATE INDEX inbox_at ON public.inbox USING btree (at);
CREATE INDEX interests_wait ON public.interests USING btree (wait);
CREATE INDEX links_topic_role ON public.links USING btree (topic, role);
CREATE INDEX login_codes_expires_at ON public.login_codes USING btree (expires_at);
CREATE INDEX maps_open ON public.maps USING btree (shard) WHERE is_open;
CREATE INDEX notifications_group ON public.notifications USING btree (destination, "group", id);
CREATE INDEX notifications_waiting ON public.notifications USING btree (next_try_at) WHERE (ended_at IS NULL);
CREATE INDEX occurrences_at ON public.occurrences USING btree (at);
CREATE INDEX occurrences_waiting ON public.occurrences USING btree (schedule, logical_time) WHERE (state = 'waiting'::text);
CREATE INDEX pending_batches_consumer_due_at ON public.pending_batches USING btree (consumer, due_at) WHERE (due_at IS NOT NULL);
CREATE INDEX project_members_name ON public.project_members USING btree (kind, name);
CREATE INDEX reads_offset ON public.reads USING btree ("offset");
CREATE INDEX resource_suggestions_day ON public.resource_suggestions USING btree (day);
CREATE INDEX results_due_at ON public.results USING btree (due_at) WHERE (due_at IS NOT NULL);
CREATE INDEX results_holder_run ON public.results USING btree (holder_run) WHERE (holder_run IS NOT NULL);
CREATE INDEX results_root ON public.results USING btree (root);
CREATE INDEX results_task_id_used_at ON public.results USING btree (task_id, used_at);
CREATE INDEX run_annotations_tag ON public.run_annotations USING btree (text, ((substr(run, 6) || substr(run, 1, 5)))) WHERE (n > 0);
CREATE INDEX run_commands_grants ON public.run_commands USING btree (id) WHERE (action = 'admit'::text);
CREATE INDEX run_commands_run ON public.run_commands USING btree (run, id);
CREATE INDEX run_commands_shard ON public.run_commands USING btree (shard, id) WHERE (deferred IS NOT TRUE);
CREATE INDEX run_outcomes_times ON public.run_outcomes USING btree (workflow, "time", run);
CREATE INDEX run_times_at ON public.run_times USING btree (at);
CREATE INDEX runs_accepted ON public.runs USING btree (((substr(id, 6) || substr(id, 1, 5)))) WHERE ((state = 'accepted'::text) AND (blocked IS NOT TRUE));
CREATE INDEX runs_cancelled ON public.runs USING btree (finished_at, id) WHERE (state = 'cancelled'::text);
CREATE INDEX runs_children ON public.runs USING btree (parent, parent_n) WHERE (parent IS NOT NULL);
CREATE INDEX runs_concurrent ON public.runs USING btree (concurrency, blocked, accepted_at, id) WHERE ((concurrency IS NOT NULL) AND ((finished_at IS NULL) OR (paused_at IS NOT NULL)));
CREATE INDEX runs_created ON public.runs USING btree (((substr(id, 6) || substr(id, 1, 5))));
CREATE INDEX runs_expires_at ON public.runs USING btree (expires_at) WHERE (expires_at IS NOT NULL);
CREATE INDEX runs_failed ON public.runs USING btree (finished_at, id) WHERE (state = 'failed'::text);
CREATE INDEX runs_finished ON public.runs USING btree (shard, finished_at, id) WHERE (finished_at IS NOT NULL);
CREATE INDEX runs_inheriting ON public.runs USING btree (id) WHERE ((origin_workflow IS NOT NULL) AND ((finished_at IS NULL) OR (paused_at IS NOT NULL)));
CREATE INDEX runs_not_before ON public.runs USING btree (not_before) WHERE (not_before IS NOT NULL);
CREATE INDEX runs_open ON public.runs USING btree (accepted_at, id) WHERE (finished_at IS NULL);
CREATE INDEX runs_origin_slots ON public.runs USING btree (project, workflow) WHERE ((origin_type IS NOT NULL) AND ((finished_at IS NULL) OR (paused_at IS NOT NULL)));
CREATE INDEX runs_owner ON public.runs USING btree (((owner || ''::text)), (((substr(id, 6) || substr(id, 1, 5)) || ''::text)));
CREATE INDEX runs_paused ON public.runs USING btree (shard) WHERE (paused_at IS NOT NULL);
CREATE INDEX runs_project ON public.runs USING btree (((project || ''::text)), (((substr(id, 6) || substr(id, 1, 5)) || ''::text)));
CREATE INDEX runs_queued ON public.runs USING btree (((substr(id, 6) || substr(id, 1, 5)))) WHERE ((blocked IS TRUE) AND (finished_at IS NULL) AND ((previous_state IS NOT NULL) OR (origin_type IS NOT NULL)));
CREATE INDEX runs_times ON public.runs USING btree (workflow, logical_time, accepted_at);
CREATE INDEX runs_with_site ON public.runs USING btree (shard) WHERE ((finished_at IS NULL) AND (site IS NOT NULL));
CREATE INDEX runs_workflow ON public.runs USING btree (((workflow || ''::text)), (((substr(id, 6) || substr(id, 1, 5)) || ''::text)));
CREATE INDEX schedules_due ON public.schedules USING btree (due_at) WHERE (due_at IS NOT NULL);
CREATE INDEX stale_reports_run ON public.stale_reports USING btree (run, n);
CREATE INDEX tasks_ageing ON public.tasks USING btree (((ready_at - (((priority + level))::bigint * 600000000)))) WHERE ((state = 'ready'::text) AND (level > 0) AND ((priority + level) > 7));
CREATE INDEX tasks_delayed ON public.tasks USING btree (run, due_at) WHERE ((state = 'deferred'::text) OR ((state = 'waiting'::text) AND (due_at IS NOT NULL)));
CREATE INDEX tasks_due ON public.tasks USING btree (due_at) WHERE (due_at IS NOT NULL);
CREATE INDEX tasks_failed ON public.tasks USING btree (finished_at) WHERE (state = 'failed'::text);
CREATE INDEX tasks_held ON public.tasks USING btree (run, groups, n) WHERE ((state = 'waiting'::text) AND (unmet_needs = 0) AND (due_at IS NULL));
CREATE INDEX tasks_in_flight ON public.tasks USING btree (shard) WHERE (state = ANY (ARRAY['dispatched'::text, 'queued'::text, 'running'::text, 'suspended'::text, 'unreachable'::text, 'cancelling'::text]));
CREATE INDEX tasks_late ON public.tasks USING btree (deadline_at) WHERE ((deadline_at < '253370764800000000'::bigint) AND (finished_at IS NULL));
CREATE INDEX tasks_ready ON public.tasks USING btree (shard, scheduling_key, level, deadline_at, queued_at, minus_path_s, ready_at, ((substr(run, 6) || substr(run, 1, 5))), n) WHERE (state = 'ready'::text);
CREATE INDEX tasks_unsuccessful ON public.tasks USING btree (run, state, cause) WHERE ((finished_at IS NOT NULL) AND (state <> 'succeeded'::text));
CREATE INDEX uploads_used_at ON public.uploads USING btree (used_at);
CREATE UNIQUE INDEX users_oidc ON public.users USING btree (oidc_issuer, oidc_subject);
CREATE INDEX versions_key ON public.versions USING btree (key) WHERE (key IS NOT NULL);
CREATE INDEX versions_root ON public.versions USING btree (root) WHERE (root IS NOT NULL);
CREATE INDEX versions_topic_offset ON public.versions USING btree (topic, "offset");
CREATE INDEX versions_topic_partition_offset ON public.versions USING btree (topic, partition, "offset");
CREATE INDEX waits_due_at ON public.waits USING btree (due_at) WHERE (due_at IS NOT NULL);
CREATE INDEX waits_run ON public.waits USING btree (run);
CREATE INDEX worker_crashes_instance_id ON public.worker_crashes USING btree (instance_id);
CREATE INDEX worker_crashes_shard ON public.worker_crashes USING btree (shard);
CREATE INDEX workflows_package ON public.workflows USING btree (package) WHERE (package IS NOT NULL);
