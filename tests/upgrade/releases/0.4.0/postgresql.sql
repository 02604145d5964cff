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
    in_pilot boolean,
    number integer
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
CREATE TABLE public.buckets (
    name text NOT NULL,
    tokens double precision NOT NULL,
    at bigint NOT NULL,
    full_at bigint NOT NULL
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
    parent integer,
    flags smallint DEFAULT 0 NOT NULL,
    wait_type text,
    wait_state text,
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
    owner text NOT NULL,
    role text DEFAULT 'task'::text NOT NULL,
    uncounted_attempts integer DEFAULT 0 NOT NULL,
    CONSTRAINT tasks_attempt_check CHECK (((attempt >= 0) AND (attempt <= 2147483647))),
    CONSTRAINT tasks_fanout_check CHECK (((fanout >= 0) AND (fanout <= 2147483647))),
    CONSTRAINT tasks_flags_check CHECK (((flags >= 0) AND (flags <= 2147483647))),
    CONSTRAINT tasks_kind_check CHECK ((kind = ANY ('{env,stage,job,call,switch,approve,wait,driver}'::text[]))),
    CONSTRAINT tasks_level_check CHECK (((level >= 0) AND (level <= 9))),
    CONSTRAINT tasks_minus_path_s_check CHECK ((minus_path_s <= (0)::double precision)),
    CONSTRAINT tasks_n_check CHECK (((n >= 0) AND (n <= 2147483647))),
    CONSTRAINT tasks_priority_check CHECK (((priority >= 0) AND (priority <= 9))),
    CONSTRAINT tasks_role_check CHECK ((role = ANY ('{task,item,reader,builder,publish,inputs,merge,delete,recreate,rebuild}'::text[]))),
    CONSTRAINT tasks_shard_check CHECK (((shard >= 0) AND (shard <= 1023))),
    CONSTRAINT tasks_slots_check CHECK (((slots >= 1) AND (slots <= 2147483647))),
    CONSTRAINT tasks_state_check CHECK ((state = ANY ('{waiting,ready,dispatched,queued,running,suspended,unreachable,cancelling,deferred,succeeded,failed,cancelled,expired,skipped,upstream_failed}'::text[]))),
    CONSTRAINT tasks_tries_check CHECK (((tries >= 0) AND (tries <= 2147483647))),
    CONSTRAINT tasks_uncounted_attempts_check CHECK (((uncounted_attempts >= 0) AND (uncounted_attempts <= 2147483647))),
    CONSTRAINT tasks_unmet_needs_check CHECK (((unmet_needs >= 0) AND (unmet_needs <= 2147483647))),
    CONSTRAINT tasks_wait_type_check CHECK ((wait_type = ANY ('{awaits,approval,cache,files,callback,calls,driver}'::text[])))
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
    is_stalled boolean NOT NULL
);
CREATE TABLE public.datasets (
    topic text NOT NULL,
    project text DEFAULT 'default'::text NOT NULL,
    versions bigint NOT NULL,
    newest_at bigint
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
CREATE TABLE public.driver_processes (
    run text NOT NULL,
    shard smallint NOT NULL,
    worker text NOT NULL,
    instance_id text NOT NULL,
    memory_mib bigint NOT NULL
);
CREATE TABLE public.email_addresses (
    owner text NOT NULL,
    address text NOT NULL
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
CREATE TABLE public.log_sizes (
    run text NOT NULL,
    size_bytes bigint NOT NULL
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
    is_open boolean NOT NULL,
    succeeded integer NOT NULL,
    skipped integer NOT NULL,
    cached integer NOT NULL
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
    at bigint NOT NULL,
    due_at bigint,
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
    stored_bytes bigint NOT NULL,
    has_auto_quota boolean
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
    files text,
    owner text,
    pool text,
    work_key text DEFAULT ''::text NOT NULL,
    trace_id text,
    trace text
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
    actor text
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
    waits_for text,
    queue_priority smallint,
    force boolean,
    check_inputs boolean,
    trigger_chain text,
    target text,
    submitted_by text,
    continues text,
    selected_tasks text,
    env_id text,
    waits_for_env boolean,
    is_backfill boolean,
    first_run text,
    first_accepted_at bigint,
    latest_run text,
    rerun_mode text,
    skip_output text,
    copied_bytes bigint,
    is_application boolean,
    results_url text,
    repeats_work boolean,
    used_variables text,
    lacks_script_files boolean,
    CONSTRAINT runs_cancelled_check CHECK (((cancelled >= 0) AND (cancelled <= 2147483647))),
    CONSTRAINT runs_failed_check CHECK (((failed >= 0) AND (failed <= 2147483647))),
    CONSTRAINT runs_final_task_count_check CHECK (((final_task_count >= 0) AND (final_task_count <= 2147483647))),
    CONSTRAINT runs_max_parallel_check CHECK (((max_parallel >= 1) AND (max_parallel <= 2147483647))),
    CONSTRAINT runs_max_runs_check CHECK (((max_runs >= 1) AND (max_runs <= 2147483647))),
    CONSTRAINT runs_priority_check CHECK (((priority >= 0) AND (priority <= 9))),
    CONSTRAINT runs_shard_check CHECK (((shard >= 0) AND (shard <= 1023))),
    CONSTRAINT runs_state_check CHECK ((state = ANY ('{accepted,running,cancelling,succeeded,failed,cancelled}'::text[]))),
    CONSTRAINT runs_tasks_check CHECK (((tasks >= 0) AND (tasks <= 2147483647))),
    CONSTRAINT runs_unfinished_check CHECK (((unfinished >= 0) AND (unfinished <= 2147483647)))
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
CREATE TABLE public.sent_contents (
    project text DEFAULT 'default'::text NOT NULL,
    sender text NOT NULL,
    digest text NOT NULL,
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
    dropped bigint NOT NULL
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
    used_at bigint NOT NULL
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
    digest text NOT NULL,
    uri text NOT NULL,
    by text NOT NULL,
    at bigint NOT NULL,
    key text,
    run text,
    root text,
    task text,
    attempt bigint
);
CREATE TABLE public.waits (
    name text NOT NULL,
    run text NOT NULL,
    n bigint NOT NULL,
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
    site_dir_id text NOT NULL,
    gossip_attributes text,
    gossip_load double precision,
    drivers integer DEFAULT 0 NOT NULL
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
INSERT INTO public.alerts VALUES (4, NULL, 'task-failed:en46qcvhr414ny00/send', 'task-failed', 'en46qcvhr414ny00/send', 'send of payment failed: ConnectionError: the bank is down', 'error', 'local', 'root', 'The function raised an exception, or the command could not be started.', 'warrener logs en46qcvhr414ny00 send', '', false, 'default', 1767614453511207, 1767614453528280, 0, NULL, NULL, NULL, NULL, NULL);
INSERT INTO public.attempts VALUES ('z34tzcvhr42qke00', 0, 1, 'retry', 'job-laptop', 1767614458838515, 1767614458838515, 1767614458866885, 'exit', 'the command ended with exit code 1', 1, false, 1767614458838515, NULL, NULL, NULL, 1);
INSERT INTO public.audit_entries VALUES ('rvjwzcvhr41n0g00', 'pause', 1767614462955249, NULL, 'the server has restarted, and lacks the run''s variables', NULL, NULL, 1);
INSERT INTO public.audit_entries VALUES ('sf1j7cvhr421m500', 'pause', 1767614462955249, NULL, 'the server has restarted, and lacks the run''s variables', NULL, NULL, 2);
INSERT INTO public.audit_entries VALUES ('k77ggcvhr42dk100', 'pause', 1767614463829938, NULL, 'the server has restarted, and lacks the run''s variables', NULL, NULL, 3);
INSERT INTO public.audit_entries VALUES ('z34tzcvhr42qke00', 'pause', 1767614463829938, NULL, 'the server has restarted, and lacks the run''s variables', NULL, NULL, 4);
INSERT INTO public.audit_entries VALUES ('zbd9qcvhr430qm00', 'pause', 1767614463829938, NULL, 'the server has restarted, and lacks the run''s variables', NULL, NULL, 5);
INSERT INTO public.audit_events VALUES (1767614446042602, 'local', '', '', '', 'POST', '/api/v1/login-codes', 201, '{}', 1, 1);
INSERT INTO public.audit_events VALUES (1767614448418886, 'local', '', '', 'default', 'POST', '/api/v1/deployments', 200, '{"dry_run":["true"],"workflow":["nightly"]}', 1, 2);
INSERT INTO public.audit_events VALUES (1767614448476666, 'local', '', '', 'default', 'POST', '/api/v1/deployments', 200, '{"dry_run":["true"],"workflow":["prices"]}', 1, 3);
INSERT INTO public.audit_events VALUES (1767614448518326, 'local', '', '', 'default', 'PUT', '/api/v1/uploads/manifests/cd3358dbd4d97b7576d1d0e436f9f0f69820973643170aea9445c00e978164fc', 200, '{}', 1, 4);
INSERT INTO public.audit_events VALUES (1767614448588677, 'local', '', '', 'default', 'POST', '/api/v1/deployments', 200, '{"workflow":["nightly"]}', 1, 5);
INSERT INTO public.audit_events VALUES (1767614448637503, 'local', '', '', 'default', 'POST', '/api/v1/deployments', 200, '{"workflow":["prices"]}', 1, 6);
INSERT INTO public.audit_events VALUES (1767614450157058, 'local', '', '', 'default', 'POST', '/api/v1/deployments', 200, '{"dry_run":["true"],"workflow":["upload"]}', 1, 7);
INSERT INTO public.audit_events VALUES (1767614450204855, 'local', '', '', 'default', 'PUT', '/api/v1/uploads/manifests/0747382b8f2e89c1e765a6dc78724f88eaa02144c5043a75810e70f49920f526', 200, '{}', 1, 8);
INSERT INTO public.audit_events VALUES (1767614450241023, 'local', '', '', 'default', 'POST', '/api/v1/deployments', 200, '{"workflow":["upload"]}', 1, 9);
INSERT INTO public.audit_events VALUES (1767614451192289, 'local', '', '', 'default', 'POST', '/api/v1/apply', 200, '{"dry_run":["false"],"objects":["secret/token"]}', 1, 10);
INSERT INTO public.audit_events VALUES (1767614452303557, 'local', '', '', 'default', 'PUT', '/api/v1/uploads/manifests/3e827c5e7f5de3438cf207de7eee84093c283ef716abf05c1aebdc1390eb4d55', 200, '{}', 1, 11);
INSERT INTO public.audit_events VALUES (1767614452342073, 'local', '', '', 'default', 'POST', '/api/v1/runs', 202, '{"owner":["root"],"runs":["en46qcvhr414ny00"]}', 1, 12);
INSERT INTO public.audit_events VALUES (1767614454427222, 'local', '', '', 'default', 'POST', '/api/v1/runs', 202, '{"owner":["root"],"runs":["rvjwzcvhr41n0g00"]}', 1, 13);
INSERT INTO public.audit_events VALUES (1767614456009507, 'local', '', '', 'default', 'PUT', '/api/v1/uploads/manifests/321470fa81dc128d345f79e4958b3877ab638bc1b2ee5ec7909a6804b9294746', 200, '{}', 1, 14);
INSERT INTO public.audit_events VALUES (1767614456026704, 'local', '', '', 'default', 'POST', '/api/v1/runs', 202, '{"owner":["root"],"runs":["sf1j7cvhr421m500"]}', 1, 15);
INSERT INTO public.audit_events VALUES (1767614457576026, 'local', '', '', 'default', 'POST', '/api/v1/runs', 202, '{"owner":["root"],"runs":["k77ggcvhr42dk100"]}', 1, 16);
INSERT INTO public.audit_events VALUES (1767614458838042, 'local', '', '', 'default', 'POST', '/api/v1/runs', 202, '{"owner":["root"],"runs":["z34tzcvhr42qke00"]}', 1, 17);
INSERT INTO public.audit_events VALUES (1767614460010445, 'local', '', '', 'default', 'POST', '/api/v1/runs', 202, '{"owner":["root"],"runs":["zbd9qcvhr430qm00"]}', 1, 18);
INSERT INTO public.audit_events VALUES (1767614464132041, 'local', '', '', '', 'POST', '/api/v1/login-codes', 201, '{}', 1, 19);
INSERT INTO public.deployed VALUES ('default/nightly', 1, 'e16296379603c61fa7bd164951e38bdc3e6483569879c411969298613f12a473', '{"schedule":{"cron":"0 3 * * *","until":"2026-01-07","misfire":"all"}}', 1767614448526353, 'root', 'root', 1767614448526353);
INSERT INTO public.deployed VALUES ('default/prices', 1, '95d85da40bfcbacb6412590f97bad3aed853b4698baf078ea43081eafdd08116', '{"schedule":{"cron":"0 4 * * *","until":"2026-01-06T12:00:00","misfire":"all"}}', 1767614448597810, 'root', 'root', 1767614448597810);
INSERT INTO public.deployed VALUES ('default/upload', 1, '470f4f5e62d2a17ed2f40ac0df7f1fec97577a3b2f12662c96c2608f05eca5f6', '{"schedule":{"cron":"0 5 * * *","until":"2026-01-06T12:00:00","misfire":"all"}}', 1767614450211920, 'root', 'root', 1767614450211920);
INSERT INTO public.history VALUES ('sf1j7cvhr421m500', 0, '{"calls":[["square[0]","eaeb0f0edcc4aecbb11b240c-1","square(n=2)",1],["square[1]","a1a22b62592fb01d6a2b296a-1","square(n=3)",2]],"time":1767614456.391623}');
INSERT INTO public.history VALUES ('sf1j7cvhr421m500', 1, '{"name":"square[1]","state":"succeeded","output":9,"manifest":"","time":1767614456.560248}');
INSERT INTO public.history VALUES ('sf1j7cvhr421m500', 2, '{"name":"square[0]","state":"succeeded","output":4,"manifest":"","time":1767614456.565078}');
INSERT INTO public.history VALUES ('sf1j7cvhr421m500', 3, '{"calls":[["approve","1d7872483c4943cafd540e36-1","approve()",3]],"time":1767614456.602394}');
INSERT INTO public.inbox_items VALUES (8, 'runs', '', '[["runs:default/spooled",""]]', 1767614465445568);
INSERT INTO public.installation VALUES (1, 1, NULL, 'd190c316076360a311cb9acd76962db0dc4e6dcf612e6fc05d1264e1050d485f');
INSERT INTO public.items VALUES ('rvjwzcvhr41n0g00', 0, 0, '[["a",{"name":"a"},[],["counts/a.txt"],"",{},false],["b",{"name":"b"},[],["counts/b.txt"],"",{},false]]');
INSERT INTO public.journal VALUES (1, 0);
INSERT INTO public.login_codes VALUES ('80163b6276a524641055dfcbcdedb75848d3141502c2cd5867ca10bd9d94e7ed', 1767700846031410, 'local', NULL);
INSERT INTO public.login_codes VALUES ('2d75ed916411adbc9e6ab03d30755a3209b18a73a86a29095fbfb1667c5295bb', 1767700864124201, 'local', NULL);
INSERT INTO public.logs VALUES ('en46qcvhr414ny00', 2, 1, 'stderr', 0, 'Traceback (most recent call last):
  File "payment.py", line 16, in send
    raise ConnectionError("the bank is down")
ConnectionError: the bank is down
', 0, 1767614453451939);
INSERT INTO public.logs VALUES ('gsdfhcvhr44at200', 0, 1, 'stdout', 0, 'only in the spool
', 0, 1767614465691964);
INSERT INTO public.maps VALUES ('rvjwzcvhr41n0g00', 0, 0, 5, 2, 2, 2, 0, false, 2, 0, 0);
INSERT INTO public.needs VALUES ('en46qcvhr414ny00', 1, 2, NULL, NULL);
INSERT INTO public.needs VALUES ('rvjwzcvhr41n0g00', 0, 1, NULL, NULL);
INSERT INTO public.needs VALUES ('rvjwzcvhr41n0g00', 1, 2, NULL, NULL);
INSERT INTO public.needs VALUES ('sf1j7cvhr421m500', 2, 3, NULL, NULL);
INSERT INTO public.outbox VALUES ('w0kd35qwznd66nt7', 0, 'warrener.dispatches', 'worker.job-laptop', 'dispatches/1', '\x7b226b696e64223a22646973706174636865732f31222c22746f223a22776f726b65722e6a6f622d6c6170746f70222c22657870697265735f6174223a22323032362d30312d30355431323a30323a30352e3434353536382b30303a3030222c226b6964223a2231613065343262646261316366303062222c226973737565645f6174223a22323032362d30312d30355431323a30313a30352e3434353536382b30303a3030222c22636c61696d223a747275652c227265706f72745f7368617264223a302c2264697370617463686573223a5b7b2272756e223a2267736466686376687234346174323030222c226e223a302c22617474656d7074223a312c227461736b5f6e616d65223a227265706f7274222c22776f726b666c6f77223a2273706f6f6c6564222c227461736b5f6b696e64223a226a6f62222c227072696f72697479223a342c22736c6f7473223a312c226f6e5f6c6f7374223a227265747279222c2274696d656f75745f73223a6e756c6c2c226c656173655f73223a33302e302c22626f6479223a7b2261726776223a5b2262617368222c222d65222c222d75222c222d6f222c22706970656661696c222c222d63222c226563686f20277b5c2263726173685f61667465725f73706f6f6c696e675c223a20747275657d27203e205c222457415252454e45525f4f55545055545c225c6e6563686f206f6e6c7920696e207468652073706f6f6c5c6e225d2c226469726563746f7279223a222f746d702f746d703677686b71307a612f706f737467726573716c222c226469726563746f72795f696e6f6465223a323231353633357d2c226772616e74223a7b2272756e223a2267736466686376687234346174323030222c226e223a302c22617474656d7074223a312c22746f6b656e223a223761633334366566316465666361346639376238383865613732396236636338222c22736571223a313032343939313733382c227069636b6c655f6b6579223a223233313730373730613537333232636665363831373966373339623534666261222c22646973706174636865645f6174223a22323032362d30312d30355431323a30313a30352e3434353536385a227d7d5d7d', 4, true, NULL, '{"signature": "3b38fd7d1e1805ceb50882262cbd7d469e6f5a4c76227d3e35e5158f4fdede627db810c38a2e74c2cea8d3d38e398769bb8825b034d7f1e85650df00b3036000"}');
INSERT INTO public.outbox VALUES ('s3rv2gdf8x6keyv9', 0, 'warrener.events', 'runs', 'events/1', '\x7b226b696e64223a226576656e74732f31222c226576656e7473223a5b7b2272756e223a2267736466686376687234346174323030222c226f776e6572223a22726f6f74222c226b6579223a223432326665636334656539383238363338663235222c227374617465223a2272756e6e696e67222c226174223a22323032362d30312d30355431323a30313a30352e3434353536385a227d5d7d', 4, false, NULL, '{}');
INSERT INTO public.resource_suggestions VALUES ('default', 'payment', 'book', 1767571200000000, 268435456, 60);
INSERT INTO public.resource_suggestions VALUES ('default', 'words', 'count', 1767571200000000, 268435456, 60);
INSERT INTO public.resource_suggestions VALUES ('default', 'squares', 'square', 1767571200000000, 268435456, 60);
INSERT INTO public.results VALUES ('0e3cd4366af49c8131714c02f5e6d8d67d6ef792f3ffea7041ba3d8503170158', 'default', 'words', 'count[b]', 'rvjwzcvhr41n0g00', 6, 'qtzw8bee3cesr0e7', 1767614454959305, '{"exit_code":0}', NULL, false, 1, 'ba944cb17412a141b01e014a51f50654', 1767614454959305, '{"command":"dffac05d09ff183b263538acc5059762","declared outputs":"e4bfad7d35f4b4ab7e38797e7f4571d2","cache version":"6b86b273ff34fce19d6b804eff5a3f57","file:the program wc":"55fcb9c5","file:texts/b.txt":"6da2ec43"}', 'rvjwzcvhr41n0g00', '["53ce3406c54ffa9a9b2f1ec3bca2f545143b8bc6805a4a5e3a821b44f67dfc45","ebb3c7548fe2013bdbcdbc5aae860c3b","a8d2b7c908f10650fe293f98899db8cdecf9409f023c8067999432a7bcf3696b","8efd69e42ab57120c509221a9e5e7c62"]', 'root', '', 'fac6a838cbdae0778e9f90735c88cbd15e7ccd5a543d691228159ad727cb0b46', '8bed0dc41f58e6fec98502cc67929eaa', '["@PROJECT@",2215635,[["type","texts/b.txt"],["type","-w"],["companions","texts/b.txt"]],["texts/b.txt"],[[],[],false,[]],[[],["-w","wc"],"",[],[],"",false,false],["texts/b.txt"],[],"79b23329d9ea284ab09b4e1bf7ffe299","ac3fa0432248ba8406aa9fbf08259d69"]');
INSERT INTO public.results VALUES ('577a2bb1f35e856ac490a2c2c6e40dc3c3800f48655ea08960a3d19bc3961863', 'default', 'words', 'count[a]', 'rvjwzcvhr41n0g00', 5, 'r5pg27t0k1qkq5em', 1767614454968140, '{"exit_code":0}', NULL, false, 1, '4ead6013af580eab797e71f89a0e6535', 1767614454968140, '{"command":"1700f8aa11fb792fe7db2257d198315f","declared outputs":"1343b17252287d3953e59a5aebd5d384","cache version":"6b86b273ff34fce19d6b804eff5a3f57","file:the program wc":"55fcb9c5","file:texts/a.txt":"e0ab2ca1"}', 'rvjwzcvhr41n0g00', '["0a4372a22638d99ced4ae2c9cd4750c5d789cae4858403507967157d43e6878b","f0c5b946edb2ea595fd58755ee391dc2","1e24f298e8076049d7c3a5279f3208468ca57c34a5ff637f2cd532000ac55bc8","8eb25e2e6939e0b6eb18e7e590d8b228"]', 'root', '', '018b02d5063d1acf1e4b3e1cc270ede18b3bbc4dec411d92f9d0e300174c3461', '4204b11ded929ad7d83a65a7ce49b4fb', '["@PROJECT@",2215635,[["type","texts/a.txt"],["type","-w"],["companions","texts/a.txt"]],["texts/a.txt"],[[],[],false,[]],[[],["-w","wc"],"",[],[],"",false,false],["texts/a.txt"],[],"e35b6d441589092148a09851f4a0a025","ac3fa0432248ba8406aa9fbf08259d69"]');
INSERT INTO public.run_times VALUES ('payment', 'book', 0.08299999999871943, 1767614454328510);
INSERT INTO public.run_times VALUES ('squares', 'square', 0.13800000000264845, 1767614460276484);
INSERT INTO public.run_times VALUES ('words', 'count', 0.24420000000172876, 1767614460276484);
INSERT INTO public.runs VALUES ('en46qcvhr414ny00', 0, 'root', 'a940c9a291d8ceb99f7e', 'payment', 'e2dbef90f3db029e47c9793bd6bfefa95ece078270d6be28046a46bb7abebfe9', '{}', NULL, NULL, 'failed', 1767614452311767, 3, 0, 1, 0, 'local', 'b28f', 1767614453511207, 'default', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, false, false, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 1, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, '7df6a106621f91763c462601d58e056c', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL);
INSERT INTO public.runs VALUES ('rvjwzcvhr41n0g00', 0, 'root', 'fa23798c2f3c86962afa', 'words', '3d9bb9a4dd3a04f2fc153094ece85bee869faa0bca5a78eac4314efb095d2037', '{}', NULL, NULL, 'running', 1767614454402053, 6, 2, 0, 0, 'local', 'b28f', NULL, 'default', 1767614462682882, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, false, false, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, true, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, '7e7acdcfcc4034679aa13d239ad62a07', true, NULL, NULL, NULL, NULL, NULL, NULL, 14, NULL, NULL, NULL, NULL, NULL);
INSERT INTO public.runs VALUES ('sf1j7cvhr421m500', 0, 'root', '04a00f1a97d07dfe4cad', 'squares', 'ab41479a399faf588b3dac4a38a5a5ee231c8ec9011b6bdb407e7b5c4bf56bee', '{}', NULL, NULL, 'running', 1767614456016708, 4, 2, 0, 0, 'local', 'b28f', NULL, 'default', 1767614462686904, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, false, false, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 1, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 'c7e525e67cbab3e4096a00492389c767', true, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL);
INSERT INTO public.runs VALUES ('k77ggcvhr42dk100', 0, 'root', '6b04b8169c734b94f9f2', 'approval', '4c22f3e65861699d6ff6f6632e5cf1d510d7708a26f29e598bbfe8b80e7b2dc2', '{}', NULL, NULL, 'running', 1767614457548140, 1, 1, 0, 0, NULL, NULL, NULL, 'default', 1767614462688787, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, false, false, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, '91d2b2fa46b6094b808f83d20f76b79b', true, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL);
INSERT INTO public.runs VALUES ('z34tzcvhr42qke00', 0, 'root', 'b0becdd2c6d6c8392617', 'retry', '51af408b53dafb4fb5be84db4961c57545359330c2b63b049608b044fe9f927f', '{}', NULL, NULL, 'running', 1767614458829822, 1, 1, 0, 0, 'local', 'b28f', NULL, 'default', 1767614462690548, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, false, false, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 'a0c887b4fc0b962aa1e81840991f08d7', true, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL);
INSERT INTO public.runs VALUES ('zbd9qcvhr430qm00', 0, 'root', 'ec0715ac8f1d5cbc4e1a', 'login', '9cdd36f4f2faae2ac0bf4934214bcaa04507ee0a43dd7e7db37b021028aa35ca', '{}', NULL, NULL, 'running', 1767614459998529, 1, 1, 0, 0, NULL, NULL, NULL, 'default', 1767614462692275, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, false, false, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 'b055eb00f811462a1523e866defb7a89', true, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL);
INSERT INTO public.runs VALUES ('gsdfhcvhr44at200', 0, 'root', '422fecc4ee9828638f25', 'spooled', 'eb27c2aefbfd6e10d210c0640dfb2d4cf7a1341fd17a23ef107f2340921e77d3', '{}', NULL, NULL, 'running', 1767614465384333, 1, 1, 0, 0, 'local', 'b28f', NULL, 'default', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, false, false, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 'b6a503686a8fec58b69cd172e22267e0', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL);
INSERT INTO public.schedulers VALUES ('scheduler-laptop', '8xgm9c9kaw9beyvt', 1);
INSERT INTO public.schedules VALUES ('default/nightly', 0, 1767614448526353, 1767668400000000, 1767668400000000, 0, NULL, false, NULL, '', 1);
INSERT INTO public.schedules VALUES ('default/prices', 0, 1767614448597810, 1767672000000000, 1767672000000000, 0, NULL, false, NULL, '', 1);
INSERT INTO public.schedules VALUES ('default/upload', 0, 1767614450211920, 1767675600000000, 1767675600000000, 0, NULL, false, NULL, '', 1);
INSERT INTO public.schema_version VALUES (3, '0.4.0');
INSERT INTO public.secrets VALUES ('default', 'token', '2a6b1e57b31a42da9523097d4102b876f7b27546a8432f3af96cabd2672d7c36:g2COz1FI8BKaNMKHI4Sc2JPxC6Lpevfwx35P15nrjfcotiOAcgiKW58gtZuR', 'root', 1767614451181942);
INSERT INTO public.shards VALUES (0, 'scheduler-laptop', 2, 3, NULL);
INSERT INTO public.targets VALUES (0, '{"allow_any_options":true,"local_capacity":{"cpus":2,"memory":25271730176}}', 'default', 1767614443930654);
INSERT INTO public.tasks VALUES ('en46qcvhr414ny00', 1, 0, 'book', 'job', 'job?slocal~b28f', 'payment', '{"argv":["payment:book"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"3e827c5e7f5de3438cf207de7eee84093c283ef716abf05c1aebdc1390eb4d55","function":"payment:book","fingerprint":"28e7537df187477a40bfdcab8c2343332ef623f6fa68e5896e076e3c9b064346","gets_upstream":true,"python":"@PYTHON@","kwargs":{"__code__":{"$type":"result","value":{"parts":{"payment.py":"d3caa2","payment.py:book":"53820d"},"earlier":"89383f50435fae9746c98017ce17f06a2e12a6854bb07712ef7a298245cba747","files":{"write":["ledger.txt"]}}}}}', false, '{"allow_failure":true,"is_dynamic":true}', '[]', 4, 1, 253370764800000000, 0, 'succeeded', 0, 5, -1, 1767614453217657, 1767614452357624, NULL, 1, 0, 0, 'job-laptop', 'cvhr3zbfs3fb3pm7', 1767614453217657, 1767614453217657, 1767614453345300, NULL, NULL, 0, '{"$type":"set","value":["booking"]}', 'default', NULL, NULL, NULL, 0, NULL, '{"call":{"signature":"24149903aa1b619f06761fcc-1","may_reuse":true}}', '["","","","636a0bd4fab78ffcf50dea90011d51b0","ledger.txt","",""]', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 4, 'root', 'task', 0);
INSERT INTO public.tasks VALUES ('en46qcvhr414ny00', 0, 0, 'workflow', 'job', 'job?slocal~b28f;hjob-laptop', 'payment', '{"argv":["payment:payment"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"3e827c5e7f5de3438cf207de7eee84093c283ef716abf05c1aebdc1390eb4d55","function":"payment:payment","is_workflow_function":true,"python":"@PYTHON@","target":"local"}', false, '{"expected_duration_s":0.1,"retries":{"count":3,"delay":0.0,"on":["exit"]},"is_workflow_function":true}', '[]', 4, 1, 253370764800000000, 0, 'failed', 0, 5, -0.1, 1767614453461711, 1767614452357624, NULL, 3, 0, 0, 'job-laptop', 'cvhr3zbfs3fb3pm7', 1767614453461711, 1767614452311767, 1767614453511207, 'error', 'payment.py:22: ConnectionError: the bank is down', NULL, NULL, 'default', NULL, true, NULL, 4096, NULL, '{"exception":"{\"classes\":[\"builtins:ConnectionError\",\"builtins:OSError\",\"builtins:Exception\",\"builtins:BaseException\",\"builtins:object\"],\"message\":\"the bank is down\",\"traceback\":\"Traceback (most recent call last):\\n  File \\\"payment.py\\\", line 22, in payment\\n    return send(book())\\nConnectionError: the bank is down\\n\",\"value\":{\"records\":[{\"classes\":[\"builtins:ConnectionError\",\"builtins:OSError\",\"builtins:Exception\",\"builtins:BaseException\",\"builtins:object\"],\"class\":{\"$type\":\"optional\",\"value\":[{\"$type\":\"pickle\",\"value\":\"82XFd6S2LU6iQaPd6oQQxJjAolfTt4xuG/s4TJrtZaaABZUgAAAAAAAAAIwIYnVpbHRpbnOUjA9Db25uZWN0aW9uRXJyb3KUk5Qu\",\"class\":\"type\"}]},\"message\":{\"$type\":\"optional\",\"value\":[\"the bank is down\"]},\"args\":[{\"$type\":\"optional\",\"value\":[\"the bank is down\"]}],\"attributes\":[[\"__cause__\",{\"$type\":\"optional\",\"value\":[null]}],[\"__context__\",{\"$type\":\"optional\",\"value\":[null]}],[\"__suppress_context__\",{\"$type\":\"optional\",\"value\":[false]}],[\"__notes__\",{\"$type\":\"optional\",\"value\":[[\"\\nIt was raised by the task send:\\nTraceback (most recent call last):\\n  File \\\"payment.py\\\", line 16, in send\\n    raise ConnectionError(\\\"the bank is down\\\")\\nConnectionError: the bank is down\"]]}]]}],\"traceback\":\"Traceback (most recent call last):\\n  File \\\"payment.py\\\", line 22, in payment\\n    return send(book())\\nConnectionError: the bank is down\\n\"}}","driver":{"length":4,"calls":2,"ends":2,"wake_at":2,"delivered":2,"replayed":2,"replay_reason":"lost"}}', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 8, 'root', 'task', 0);
INSERT INTO public.tasks VALUES ('en46qcvhr414ny00', 2, 0, 'send', 'job', 'job?slocal~b28f', 'payment', '{"argv":["payment:send"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"3e827c5e7f5de3438cf207de7eee84093c283ef716abf05c1aebdc1390eb4d55","function":"payment:send","fingerprint":"913e88a1be8ffa3664d1a8f26504baf8d30c3f7c28dd42acdd6d3c263dd3aeb9","gets_upstream":true,"python":"@PYTHON@","kwargs":{"bookings":{"$type":"result","value":{"$type":"set","value":["booking"]}},"__code__":{"$type":"result","value":{"parts":{"payment.py":"5bbe4a","payment.py:send":"103963"},"earlier":"3e29f3ac7f18096a15df17ec81cf74acc374b146b86b518843ff16b15e179ada"}}}}', false, '{"allow_failure":true,"is_dynamic":true}', '[]', 4, 1, 253370764800000000, 0, 'failed', 0, 5, -1, 1767614453385246, 1767614452357624, NULL, 1, 1, 0, 'job-laptop', 'cvhr3zbfs3fb3pm7', 1767614453385246, 1767614453385246, 1767614453461711, 'error', 'ConnectionError: the bank is down', NULL, NULL, 'default', NULL, NULL, NULL, 0, NULL, '{"call":{"signature":"688bf7a2be74e1f8d7feb21d-1"}}', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 8, 'root', 'task', 0);
INSERT INTO public.tasks VALUES ('rvjwzcvhr41n0g00', 2, 0, 'warrener.publish', 'stage', 'stage', 'words', '{"directory":"@PROJECT@","directory_inode":@INODE@,"publish":{"files":["total.txt"]}}', false, '{"join":"none_failed"}', '[]', 0, 1, 253370764800000000, 0, 'waiting', 1, 9, -1, NULL, NULL, NULL, 0, 0, 0, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 'default', NULL, NULL, NULL, 0, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 9, 'root', 'publish', 0);
INSERT INTO public.tasks VALUES ('rvjwzcvhr41n0g00', 0, 0, 'count', 'job', 'job', 'words', '{"template":{"inputs":["texts/{{ name }}.txt"],"outputs":["counts/{{ name }}.txt"],"shell":"wc -w < {{ inputs }} > {{ outputs }}","file_layout":{"inputs":0,"outputs":0},"needs_directory":true,"workflow_outputs":["total.txt"],"directory":"@PROJECT@","directory_inode":@INODE@,"results_dir":"results"},"task":"count","kind":"job","task_numbers":{},"known":{"params":{},"run":{}},"attempt":true,"item_data":{"cache":{"key":"auto","scope":"task","version":1,"inputs":"digest","is_default":true}},"for_each":{"as":"name","source":{"directory":"@PROJECT@","directory_inode":@INODE@,"needs_directory":true,"pattern":"texts/{name}.txt"},"outputs":["counts/{{ name }}.txt"],"keys":["name"]}}', true, '{"uses_events":true}', '[]', 4, 1, 253370764800000000, 1, 'succeeded', 0, 5, -3, NULL, NULL, NULL, 0, 0, 0, NULL, NULL, NULL, NULL, 1767614454968140, NULL, NULL, NULL, NULL, 'default', NULL, NULL, NULL, 2048, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 15, 'root', 'task', 0);
INSERT INTO public.tasks VALUES ('rvjwzcvhr41n0g00', 1, 0, 'total', 'job', 'job?slocal~b28f', 'words', '{"argv":["bash","-e","-u","-o","pipefail","-c","[ \"$WARRENER_ATTEMPT\" -gt 1 ] || while [ -d \"$PWD\" ]; do sleep 1; done\nawk ''{n += $1} END {print n}'' ''counts/''*''.txt'' > ''total.txt''\n"],"directory":"@PROJECT@","directory_inode":@INODE@,"inputs":["counts/*.txt"],"produced":["counts/*.txt"],"companion_outputs":["counts/*.txt"],"outputs":["total.txt"]}', false, '{}', '[]', 4, 1, 253370764800000000, 1, 'running', 0, 5, -2, 1767614454968140, 1767614454765950, 1767614489968140, 1, 0, 0, 'job-laptop', 'cvhr3zbfs3fb3pm7', 1767614454968140, 1767614454968140, NULL, NULL, NULL, NULL, NULL, 'default', NULL, NULL, NULL, 0, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 15, 'root', 'task', 0);
INSERT INTO public.tasks VALUES ('rvjwzcvhr41n0g00', 3, 0, 'count[]', 'stage', 'stage', 'words', '{"source":{"directory":"@PROJECT@","directory_inode":@INODE@,"needs_directory":true,"pattern":"texts/{name}.txt","task_queue":"job"},"max_items":100000,"item_count":2,"item_bytes":8192,"is_complete":true}', false, '{"allow_failure":true}', '[]', 4, 1, 253370764800000000, 0, 'succeeded', 0, 5, -3, 1767614454440433, 1767614454440433, NULL, 1, 0, 0, 'stage-laptop', 'cvhr3z73mkm9j495', 1767614454440433, 1767614454440433, 1767614454751463, NULL, NULL, NULL, 'null', 'default', NULL, NULL, 0, 0, NULL, NULL, '["","","","9077166d8e2c616653734f856bf25f85"]', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 12, 'root', 'reader', 0);
INSERT INTO public.tasks VALUES ('rvjwzcvhr41n0g00', 6, 0, 'count[b]', 'job', 'job?slocal~b28f', 'words', '{"template":{"inputs":["texts/{{ name }}.txt"],"outputs":["counts/{{ name }}.txt"],"shell":"wc -w < {{ inputs }} > {{ outputs }}","file_layout":{"inputs":0,"outputs":0},"needs_directory":true,"workflow_outputs":["total.txt"],"directory":"@PROJECT@","directory_inode":@INODE@,"results_dir":"results"},"task":"count","kind":"job","task_numbers":{},"known":{"params":{},"run":{}},"attempt":true,"data":{"cache":{"key":"auto","scope":"task","version":1,"inputs":"digest","is_default":true}},"item":{"name":"b"}}', true, '{"allow_failure":true,"uses_events":true}', '[]', 4, 1, 253370764800000000, 0, 'succeeded', 0, 5, -3, 1767614454765950, 1767614454765950, NULL, 1, 0, 0, 'job-laptop', 'cvhr3zbfs3fb3pm7', 1767614454765950, 1767614454765950, 1767614454959305, NULL, NULL, 0, '{"exit_code":0}', 'default', NULL, NULL, 0, 0, NULL, '{"cache_key":"0e3cd4366af49c8131714c02f5e6d8d67d6ef792f3ffea7041ba3d8503170158","leader_ticket":"qtzw8bee3cesr0e7"}', '["53ce3406c54ffa9a9b2f1ec3bca2f545143b8bc6805a4a5e3a821b44f67dfc45","ebb3c7548fe2013bdbcdbc5aae860c3b","a8d2b7c908f10650fe293f98899db8cdecf9409f023c8067999432a7bcf3696b","8efd69e42ab57120c509221a9e5e7c62"]', 'no earlier result', NULL, NULL, NULL, NULL, NULL, NULL, NULL, 14, 'root', 'item', 0);
INSERT INTO public.tasks VALUES ('rvjwzcvhr41n0g00', 5, 0, 'count[a]', 'job', 'job?slocal~b28f', 'words', '{"template":{"inputs":["texts/{{ name }}.txt"],"outputs":["counts/{{ name }}.txt"],"shell":"wc -w < {{ inputs }} > {{ outputs }}","file_layout":{"inputs":0,"outputs":0},"needs_directory":true,"workflow_outputs":["total.txt"],"directory":"@PROJECT@","directory_inode":@INODE@,"results_dir":"results"},"task":"count","kind":"job","task_numbers":{},"known":{"params":{},"run":{}},"attempt":true,"data":{"cache":{"key":"auto","scope":"task","version":1,"inputs":"digest","is_default":true}},"item":{"name":"a"}}', true, '{"allow_failure":true,"uses_events":true}', '[]', 4, 1, 253370764800000000, 0, 'succeeded', 0, 5, -3, 1767614454765950, 1767614454765950, NULL, 1, 0, 0, 'job-laptop', 'cvhr3zbfs3fb3pm7', 1767614454765950, 1767614454765950, 1767614454968140, NULL, NULL, 0, '{"exit_code":0}', 'default', NULL, NULL, 0, 0, NULL, '{"cache_key":"577a2bb1f35e856ac490a2c2c6e40dc3c3800f48655ea08960a3d19bc3961863","leader_ticket":"r5pg27t0k1qkq5em"}', '["0a4372a22638d99ced4ae2c9cd4750c5d789cae4858403507967157d43e6878b","f0c5b946edb2ea595fd58755ee391dc2","1e24f298e8076049d7c3a5279f3208468ca57c34a5ff637f2cd532000ac55bc8","8eb25e2e6939e0b6eb18e7e590d8b228"]', 'no earlier result', NULL, NULL, NULL, NULL, NULL, NULL, NULL, 15, 'root', 'item', 0);
INSERT INTO public.tasks VALUES ('sf1j7cvhr421m500', 0, 0, 'workflow', 'job', 'job?slocal~b28f;hjob-laptop', 'squares', '{"argv":["squares:squares"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"321470fa81dc128d345f79e4958b3877ab638bc1b2ee5ec7909a6804b9294746","function":"squares:squares","is_workflow_function":true,"python":"@PYTHON@","target":"local"}', false, '{"expected_duration_s":0.1,"retries":{"count":3,"delay":0.0,"on":["exit"]},"is_workflow_function":true}', '[]', 4, 1, 253370764800000000, 0, 'deferred', 0, 5, -0.1, 1767614456565078, 1767614456067740, NULL, 2, 0, 0, 'job-laptop', 'cvhr3zbfs3fb3pm7', 1767614456565078, 1767614456565078, NULL, NULL, NULL, NULL, NULL, 'default', NULL, NULL, NULL, 4096, 'calls', '{"driver":{"length":4,"calls":3,"ends":2,"wake_at":3,"delivered":3,"replayed":3,"replay_reason":"released","has_released":true}}', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 21, 'root', 'task', 0);
INSERT INTO public.tasks VALUES ('sf1j7cvhr421m500', 2, 0, 'square[1]', 'job', 'job?slocal~b28f', 'squares', '{"argv":["squares:square"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"321470fa81dc128d345f79e4958b3877ab638bc1b2ee5ec7909a6804b9294746","function":"squares:square","fingerprint":"ea0abb295215b5daf43f8e62019768086c31c6870caceacaba02875f5ee92ec4","gets_upstream":true,"python":"@PYTHON@","kwargs":{"n":{"$type":"result","value":3},"__code__":{"$type":"result","value":{"parts":{"squares.py":"79534f","squares.py:square":"6ce4e3"},"earlier":"15e39bab4c278c6d6331cfee8ea862a5451b37663dddcc2a5f59372032479e61"}}}}', false, '{"allow_failure":true,"is_dynamic":true,"group":"square"}', '["square"]', 4, 1, 253370764800000000, 0, 'succeeded', 0, 5, -1, 1767614456391623, 1767614456067740, NULL, 1, 0, 0, 'job-laptop', 'cvhr3zbfs3fb3pm7', 1767614456391623, 1767614456391623, 1767614456560248, NULL, NULL, 0, '9', 'default', NULL, NULL, NULL, 1024, NULL, '{"call":{"signature":"a1a22b62592fb01d6a2b296a-1","may_reuse":true}}', '["","","","636a0bd4fab78ffcf50dea90011d51b0"]', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 19, 'root', 'task', 0);
INSERT INTO public.tasks VALUES ('sf1j7cvhr421m500', 1, 0, 'square[0]', 'job', 'job?slocal~b28f', 'squares', '{"argv":["squares:square"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"321470fa81dc128d345f79e4958b3877ab638bc1b2ee5ec7909a6804b9294746","function":"squares:square","fingerprint":"ea0abb295215b5daf43f8e62019768086c31c6870caceacaba02875f5ee92ec4","gets_upstream":true,"python":"@PYTHON@","kwargs":{"n":{"$type":"result","value":2},"__code__":{"$type":"result","value":{"parts":{"squares.py":"79534f","squares.py:square":"6ce4e3"},"earlier":"15e39bab4c278c6d6331cfee8ea862a5451b37663dddcc2a5f59372032479e61"}}}}', false, '{"allow_failure":true,"is_dynamic":true,"group":"square"}', '["square"]', 4, 1, 253370764800000000, 0, 'succeeded', 0, 5, -1, 1767614456391623, 1767614456067740, NULL, 1, 0, 0, 'job-laptop', 'cvhr3zbfs3fb3pm7', 1767614456391623, 1767614456391623, 1767614456565078, NULL, NULL, 0, '4', 'default', NULL, NULL, NULL, 1024, NULL, '{"call":{"signature":"eaeb0f0edcc4aecbb11b240c-1","may_reuse":true}}', '["","","","636a0bd4fab78ffcf50dea90011d51b0"]', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 20, 'root', 'task', 0);
INSERT INTO public.tasks VALUES ('sf1j7cvhr421m500', 3, 0, 'approve', 'wait', 'wait', 'squares', '{"question":"Add them?"}', false, '{"allow_failure":true,"is_dynamic":true,"approve":{}}', '[]', 4, 1, 253370764800000000, 0, 'deferred', 0, 5, -1, NULL, NULL, NULL, 0, 0, 0, NULL, NULL, NULL, NULL, NULL, NULL, 'Add them?', NULL, NULL, 'default', NULL, NULL, NULL, 0, 'approval', '{"call":{"signature":"1d7872483c4943cafd540e36-1"}}', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 23, 'root', 'task', 0);
INSERT INTO public.tasks VALUES ('k77ggcvhr42dk100', 0, 0, 'ship', 'job', 'job', 'approval', '{"argv":["bash","-e","-u","-o","pipefail","-c","echo shipped"],"directory":"@PROJECT@","directory_inode":@INODE@}', false, '{"approve":{}}', '[]', 4, 1, 253370764800000000, 0, 'deferred', 0, 5, -1, NULL, NULL, NULL, 0, 0, 0, NULL, NULL, NULL, NULL, NULL, NULL, 'it is waiting for approval: warrener tasks approve', NULL, NULL, 'default', NULL, NULL, NULL, 0, 'approval', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 25, 'root', 'task', 0);
INSERT INTO public.tasks VALUES ('z34tzcvhr42qke00', 0, 0, 'flaky', 'job', 'job', 'retry', '{"argv":["bash","-e","-u","-o","pipefail","-c","test \"$WARRENER_ATTEMPT\" = 2"],"directory":"@PROJECT@","directory_inode":@INODE@}', false, '{"retries":{"count":1,"delay":3600.0}}', '[]', 4, 1, 253370764800000000, 0, 'waiting', 0, 5, -1, 1767614458838515, 1767614458838515, 1767617928427983, 1, 1, 0, NULL, NULL, NULL, NULL, NULL, 'exit', 'the command ended with exit code 1', 1, NULL, 'default', NULL, NULL, NULL, 0, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 27, 'root', 'task', 0);
INSERT INTO public.tasks VALUES ('zbd9qcvhr430qm00', 0, 0, 'connect', 'job', 'job', 'login', '{"argv":["bash","-e","-u","-o","pipefail","-c","test \"$TOKEN\" = recorded-password"],"directory":"@PROJECT@","directory_inode":@INODE@,"secrets":{"TOKEN":"secret://token"}}', false, '{"approve":{}}', '[]', 4, 1, 253370764800000000, 0, 'deferred', 0, 5, -1, NULL, NULL, NULL, 0, 0, 0, NULL, NULL, NULL, NULL, NULL, NULL, 'it is waiting for approval: warrener tasks approve', NULL, NULL, 'default', NULL, NULL, NULL, 0, 'approval', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 29, 'root', 'task', 0);
INSERT INTO public.tasks VALUES ('gsdfhcvhr44at200', 0, 0, 'report', 'job', 'job', 'spooled', '{"argv":["bash","-e","-u","-o","pipefail","-c","echo ''{\"crash_after_spooling\": true}'' > \"$WARRENER_OUTPUT\"\necho only in the spool\n"],"directory":"@PROJECT@","directory_inode":@INODE@}', false, '{}', '[]', 4, 1, 253370764800000000, 0, 'running', 0, 5, -1, 1767614465445568, 1767614465445568, 1767614500445568, 1, 0, 0, 'job-laptop', 'cvhr43rephwf012z', 1767614465445568, 1767614465445568, NULL, NULL, NULL, NULL, NULL, 'default', NULL, NULL, NULL, 0, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 30, 'root', 'task', 0);
INSERT INTO public.uploads VALUES ('default', 'cd3358dbd4d97b7576d1d0e436f9f0f69820973643170aea9445c00e978164fc', 'vg4pz0pgntgzkewr', 1767614448509473);
INSERT INTO public.uploads VALUES ('default', '0747382b8f2e89c1e765a6dc78724f88eaa02144c5043a75810e70f49920f526', 'fteq8vqy99hfsbjs', 1767614450199772);
INSERT INTO public.uploads VALUES ('default', '3e827c5e7f5de3438cf207de7eee84093c283ef716abf05c1aebdc1390eb4d55', '8e8mv1a212abt0f0', 1767614452300591);
INSERT INTO public.uploads VALUES ('default', '321470fa81dc128d345f79e4958b3877ab638bc1b2ee5ec7909a6804b9294746', '5ths8q7027972ng1', 1767614456006008);
INSERT INTO public.usage VALUES ('en46qcvhr414ny00', 1, 1, '{"memory_bytes":21536768,"cpu_s":0.009,"run_s":0.011,"read_bytes":0,"written_bytes":16384}', NULL);
INSERT INTO public.usage VALUES ('en46qcvhr414ny00', 2, 1, '{"memory_bytes":22908928,"cpu_s":0.025,"run_s":0.028,"read_bytes":0,"written_bytes":4096}', NULL);
INSERT INTO public.usage VALUES ('rvjwzcvhr41n0g00', 6, 1, '{"memory_bytes":27586560,"cpu_s":0.005,"run_s":0.014,"read_bytes":0,"written_bytes":4096}', NULL);
INSERT INTO public.usage VALUES ('rvjwzcvhr41n0g00', 5, 1, '{"memory_bytes":27365376,"cpu_s":0.005,"run_s":0.009,"read_bytes":0,"written_bytes":4096}', NULL);
INSERT INTO public.usage VALUES ('sf1j7cvhr421m500', 2, 1, '{"memory_bytes":21495808,"cpu_s":0.008,"run_s":0.011,"read_bytes":0,"written_bytes":4096}', NULL);
INSERT INTO public.usage VALUES ('sf1j7cvhr421m500', 1, 1, '{"memory_bytes":21495808,"cpu_s":0.012,"run_s":0.022,"read_bytes":0,"written_bytes":4096}', NULL);
INSERT INTO public.usage VALUES ('z34tzcvhr42qke00', 0, 1, '{"memory_bytes":27586560,"cpu_s":0.002,"run_s":0.003,"read_bytes":0,"written_bytes":0}', NULL);
INSERT INTO public.workers VALUES ('env-laptop', 'cvhr43r1g7q3n61n', 'env', '[]', 'local', 'laptop', NULL, 'up', '', 4, 4, 0, NULL, 0, 0.5634765625, 1, 70106, false, '{"cores":2,"memory_mib":24101,"gpus":0,"platform":"Linux x86_64","python":"3.15.1","software":["R","docker","gcc","git","python3","sbatch","ssh"],"labels":{},"targets":[],"gpu_model":"","gpu_memory_mib":0,"disk_mib":258019,"file_roots":["/"],"warrener":"0.4.0","build":""}', '[]', '[]', '{}', 1767614463829938, '019b8e07f6ca743bb28f', NULL, NULL, 0);
INSERT INTO public.workers VALUES ('stage-laptop', 'cvhr43r1pgk5b9he', 'stage', '[]', 'local', 'laptop', NULL, 'up', '', 4, 4, 0, NULL, 0, 0.5634765625, 1, 70106, false, '{"cores":2,"memory_mib":24101,"gpus":0,"platform":"Linux x86_64","python":"3.15.1","software":["R","docker","gcc","git","python3","sbatch","ssh"],"labels":{},"targets":[],"gpu_model":"","gpu_memory_mib":0,"disk_mib":258019,"file_roots":["/"],"warrener":"0.4.0","build":""}', '[]', '[]', '{}', 1767614463829938, '019b8e07f6ca743bb28f', NULL, NULL, 0);
INSERT INTO public.workers VALUES ('job-laptop', 'cvhr43rephwf012z', 'job', '[]', 'local', 'laptop', NULL, 'up', '', 4, 3, 0, NULL, 1, 0.5634765625, 1, 70106, false, '{"cores":2,"memory_mib":24101,"gpus":0,"platform":"Linux x86_64","python":"3.15.1","software":["R","docker","gcc","git","python3","sbatch","ssh"],"labels":{},"targets":["local"],"gpu_model":"","gpu_memory_mib":0,"disk_mib":258019,"file_roots":["/"],"warrener":"0.4.0","build":""}', '[]', '[]', '{}', 1767614463829938, '019b8e07f6ca743bb28f', NULL, NULL, 0);
INSERT INTO public.workflows VALUES ('e16296379603c61fa7bd164951e38bdc3e6483569879c411969298613f12a473', '{"workflow":"nightly","schedule":{"cron":"0 3 * * *","until":"2026-01-07","misfire":"all"},"tasks":{"report":{"inputs":"texts/a.txt","shell":"grep two {{ inputs }}"}},"directory":"@PROJECT@","directory_inode":@INODE@,"source_paths":["texts/a.txt"]}', NULL, 'cd38341e3567dff9a4f67f0d32f9b0b7eb215d7b415cd067e988177a5d419ffc {"name":"nightly","version":"","digest":"e16296379603c61fa7bd164951e38bdc3e6483569879c411969298613f12a473","finally_count":null,"on_failure":null,"groups":{},"classes":[],"limits":[],"params":{},"concurrency":null,"tasks":{"shared":[{"kind":"job","role":"task","task_queue":"job","spec":"{\"inputs\":[\"texts/a.txt\"],\"shell\":\"grep two {{ inputs }}\",\"file_layout\":{\"inputs\":0},\"needs_directory\":true,\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@}","priority":4,"slots":1,"references":{"names":["inputs"]}}],"policies":["{}"],"rows":[{"name":"report"}]}}', false);
INSERT INTO public.workflows VALUES ('95d85da40bfcbacb6412590f97bad3aed853b4698baf078ea43081eafdd08116', '{"workflow":"prices","schedule":{"cron":"0 4 * * *","until":"2026-01-06T12:00:00","misfire":"all"},"code":{"digest":"cd3358dbd4d97b7576d1d0e436f9f0f69820973643170aea9445c00e978164fc","python":"@PYTHON@"},"tasks":{"workflow":{"is_workflow_function":true,"target":"local","cache":false,"expected_duration":0.1,"retries":{"count":3,"delay":0,"on":["exit"]},"function":"prices:prices","kwargs":{}}},"directory":"@PROJECT@","directory_inode":@INODE@}', 'cd3358dbd4d97b7576d1d0e436f9f0f69820973643170aea9445c00e978164fc', '43511a2baacd5eda990ee35fc1d3f26432fd065ccd821a834994e14ecf0b8aff {"name":"prices","version":"","digest":"95d85da40bfcbacb6412590f97bad3aed853b4698baf078ea43081eafdd08116","finally_count":null,"on_failure":null,"groups":{},"classes":[],"limits":[],"params":{},"concurrency":null,"tasks":{"shared":[{"kind":"job","role":"task","task_queue":"job","spec":"{\"argv\":[\"prices:prices\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"code\":\"cd3358dbd4d97b7576d1d0e436f9f0f69820973643170aea9445c00e978164fc\",\"function\":\"prices:prices\",\"is_workflow_function\":true,\"python\":\"@PYTHON@\",\"target\":\"local\"}","priority":4,"slots":1,"explicit_fields":["retries"],"is_constant":true}],"policies":["{\"expected_duration_s\":0.1,\"retries\":{\"count\":3,\"delay\":0.0,\"on\":[\"exit\"]},\"is_workflow_function\":true}"],"rows":[{"name":"workflow","uncached_reason":"it has cache: false"}]}}', false);
INSERT INTO public.workflows VALUES ('470f4f5e62d2a17ed2f40ac0df7f1fec97577a3b2f12662c96c2608f05eca5f6', '{"workflow":"upload","schedule":{"cron":"0 5 * * *","until":"2026-01-06T12:00:00","misfire":"all"},"tasks":{"show":{"inputs":["data.txt","empty.txt"],"shell":"cat {{ inputs }}"}},"code":{"digest":"0747382b8f2e89c1e765a6dc78724f88eaa02144c5043a75810e70f49920f526"},"directory":"@PROJECT@/uploaded","directory_inode":2218968}', '0747382b8f2e89c1e765a6dc78724f88eaa02144c5043a75810e70f49920f526', 'c0ffb11330da6301f598dda5dfdefb517f05a4ca3ba305c77c7239017e4455a5 {"name":"upload","version":"","digest":"470f4f5e62d2a17ed2f40ac0df7f1fec97577a3b2f12662c96c2608f05eca5f6","finally_count":null,"on_failure":null,"groups":{},"classes":[],"limits":[],"params":{},"concurrency":null,"tasks":{"shared":[{"kind":"job","role":"task","task_queue":"job","spec":"{\"inputs\":[\"data.txt\",\"empty.txt\"],\"shell\":\"cat {{ inputs }}\",\"code\":\"0747382b8f2e89c1e765a6dc78724f88eaa02144c5043a75810e70f49920f526\",\"directory\":\"@PROJECT@/uploaded\",\"directory_inode\":2218968}","priority":4,"slots":1,"references":{"names":["inputs"]}}],"policies":["{}"],"rows":[{"name":"show"}]}}', false);
INSERT INTO public.workflows VALUES ('e2dbef90f3db029e47c9793bd6bfefa95ece078270d6be28046a46bb7abebfe9', '{"workflow":"payment","code":{"digest":"3e827c5e7f5de3438cf207de7eee84093c283ef716abf05c1aebdc1390eb4d55","python":"@PYTHON@"},"tasks":{"workflow":{"is_workflow_function":true,"target":"local","cache":false,"expected_duration":0.1,"retries":{"count":3,"delay":0,"on":["exit"]},"function":"payment:payment","kwargs":{}}},"directory":"@PROJECT@","directory_inode":@INODE@}', '3e827c5e7f5de3438cf207de7eee84093c283ef716abf05c1aebdc1390eb4d55', '88a2d38cfbfbe2e3d73d018019a211a9f193ed78d1ee7b872a653dbb5f26ec22 {"name":"payment","version":"","digest":"e2dbef90f3db029e47c9793bd6bfefa95ece078270d6be28046a46bb7abebfe9","finally_count":null,"on_failure":null,"groups":{},"classes":[],"limits":[],"params":{},"concurrency":null,"tasks":{"shared":[{"kind":"job","role":"task","task_queue":"job","spec":"{\"argv\":[\"payment:payment\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"code\":\"3e827c5e7f5de3438cf207de7eee84093c283ef716abf05c1aebdc1390eb4d55\",\"function\":\"payment:payment\",\"is_workflow_function\":true,\"python\":\"@PYTHON@\",\"target\":\"local\"}","priority":4,"slots":1,"explicit_fields":["retries"],"is_constant":true}],"policies":["{\"expected_duration_s\":0.1,\"retries\":{\"count\":3,\"delay\":0.0,\"on\":[\"exit\"]},\"is_workflow_function\":true}"],"rows":[{"name":"workflow","uncached_reason":"it has cache: false"}]}}', false);
INSERT INTO public.workflows VALUES ('3d9bb9a4dd3a04f2fc153094ece85bee869faa0bca5a78eac4314efb095d2037', '{"workflow":"words","publish":["total.txt"],"tasks":{"count":{"for_each":"texts/{name}.txt","inputs":"texts/{{ name }}.txt","outputs":"counts/{{ name }}.txt","shell":"wc -w < {{ inputs }} > {{ outputs }}"},"total":{"inputs":"counts/*.txt","outputs":"total.txt","shell":"[ \"$WARRENER_ATTEMPT\" -gt 1 ] || while [ -d \"$PWD\" ]; do sleep 1; done\nawk ''{n += $1} END {print n}'' {{ inputs }} > {{ outputs }}\n"}},"directory":"@PROJECT@","directory_inode":@INODE@,"source_paths":["texts/*.txt"]}', NULL, '65db2224f8391c0d61104fa17b9f966db032808f7eec8995e1573b5a4515605a {"name":"words","version":"","digest":"3d9bb9a4dd3a04f2fc153094ece85bee869faa0bca5a78eac4314efb095d2037","finally_count":null,"on_failure":null,"groups":{},"classes":[],"limits":[],"params":{},"concurrency":null,"tasks":{"shared":[{"kind":"job","role":"task","task_queue":"job","spec":"{\"inputs\":[\"texts/{{ name }}.txt\"],\"outputs\":[\"counts/{{ name }}.txt\"],\"shell\":\"wc -w < {{ inputs }} > {{ outputs }}\",\"file_layout\":{\"inputs\":0,\"outputs\":0},\"needs_directory\":true,\"workflow_outputs\":[\"total.txt\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"results_dir\":\"results\"}","is_unresolved":true,"priority":4,"slots":1,"references":{"names":["inputs","name","outputs"]},"for_each":[{"as":"name","source":{"directory":"@PROJECT@","directory_inode":@INODE@,"needs_directory":true,"pattern":"texts/{name}.txt"},"outputs":["counts/{{ name }}.txt"],"keys":["name"]},{},false],"data":{"item_data":{"cache":{"key":"auto","scope":"task","version":1,"inputs":"digest","is_default":true}}}},{"kind":"job","role":"task","task_queue":"job","spec":"{\"inputs\":[\"counts/*.txt\"],\"outputs\":[\"total.txt\"],\"shell\":\"[ \\\"$WARRENER_ATTEMPT\\\" -gt 1 ] || while [ -d \\\"$PWD\\\" ]; do sleep 1; done\\nawk ''{n += $1} END {print n}'' {{ inputs }} > {{ outputs }}\\n\",\"file_layout\":{\"inputs\":0,\"outputs\":0},\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"results_dir\":\"results\",\"produced\":[\"counts/*.txt\"],\"companion_outputs\":[\"counts/*.txt\"]}","priority":4,"slots":1,"references":{"names":["inputs","outputs"]}},{"kind":"stage","role":"publish","task_queue":"stage","spec":"{\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"publish\":{\"files\":[\"total.txt\"]}}","slots":1,"is_constant":true}],"policies":["{\"uses_events\":true}","{}","{\"join\":\"none_failed\"}"],"rows":[{"name":"count"},{"name":"total","shared":1,"policy":1,"needs":[0],"uncached_reason":"it uses WARRENER_ATTEMPT","file_needs":[0],"inferred_needs":[0]},{"name":"warrener.publish","shared":2,"policy":2,"needs":[1],"file_needs":[1],"inferred_needs":[1]}]}}', false);
INSERT INTO public.workflows VALUES ('ab41479a399faf588b3dac4a38a5a5ee231c8ec9011b6bdb407e7b5c4bf56bee', '{"workflow":"squares","code":{"digest":"321470fa81dc128d345f79e4958b3877ab638bc1b2ee5ec7909a6804b9294746","python":"@PYTHON@"},"tasks":{"workflow":{"is_workflow_function":true,"target":"local","cache":false,"expected_duration":0.1,"retries":{"count":3,"delay":0,"on":["exit"]},"function":"squares:squares","kwargs":{}}},"directory":"@PROJECT@","directory_inode":@INODE@}', '321470fa81dc128d345f79e4958b3877ab638bc1b2ee5ec7909a6804b9294746', '1ac7e6a8c24ad7edc39e986edb4e65a79ac00f052eeb2175675edb80ebc16e2a {"name":"squares","version":"","digest":"ab41479a399faf588b3dac4a38a5a5ee231c8ec9011b6bdb407e7b5c4bf56bee","finally_count":null,"on_failure":null,"groups":{},"classes":[],"limits":[],"params":{},"concurrency":null,"tasks":{"shared":[{"kind":"job","role":"task","task_queue":"job","spec":"{\"argv\":[\"squares:squares\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"code\":\"321470fa81dc128d345f79e4958b3877ab638bc1b2ee5ec7909a6804b9294746\",\"function\":\"squares:squares\",\"is_workflow_function\":true,\"python\":\"@PYTHON@\",\"target\":\"local\"}","priority":4,"slots":1,"explicit_fields":["retries"],"is_constant":true}],"policies":["{\"expected_duration_s\":0.1,\"retries\":{\"count\":3,\"delay\":0.0,\"on\":[\"exit\"]},\"is_workflow_function\":true}"],"rows":[{"name":"workflow","uncached_reason":"it has cache: false"}]}}', false);
INSERT INTO public.workflows VALUES ('4c22f3e65861699d6ff6f6632e5cf1d510d7708a26f29e598bbfe8b80e7b2dc2', '{"workflow":"approval","tasks":{"ship":{"approve":{},"shell":"echo shipped"}},"directory":"@PROJECT@","directory_inode":@INODE@}', NULL, 'f6c5c0a17cff12e083b982e6cae4a1e986dcd3572cb7533f291fa35b441871fb {"name":"approval","version":"","digest":"4c22f3e65861699d6ff6f6632e5cf1d510d7708a26f29e598bbfe8b80e7b2dc2","finally_count":null,"on_failure":null,"groups":{},"classes":[],"limits":[],"params":{},"concurrency":null,"tasks":{"shared":[{"kind":"job","role":"task","task_queue":"job","spec":"{\"argv\":[\"bash\",\"-e\",\"-u\",\"-o\",\"pipefail\",\"-c\",\"echo shipped\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@}","priority":4,"slots":1,"is_constant":true}],"policies":["{\"approve\":{}}"],"rows":[{"name":"ship"}]}}', false);
INSERT INTO public.workflows VALUES ('51af408b53dafb4fb5be84db4961c57545359330c2b63b049608b044fe9f927f', '{"workflow":"retry","tasks":{"flaky":{"retries":{"count":1,"delay":"1h"},"shell":"test \"$WARRENER_ATTEMPT\" = 2"}},"directory":"@PROJECT@","directory_inode":@INODE@}', NULL, '2dae368cf8f813d31d6fbbef7ac38153b867b2ebf157f52a139c5d0797b78559 {"name":"retry","version":"","digest":"51af408b53dafb4fb5be84db4961c57545359330c2b63b049608b044fe9f927f","finally_count":null,"on_failure":null,"groups":{},"classes":[],"limits":[],"params":{},"concurrency":null,"tasks":{"shared":[{"kind":"job","role":"task","task_queue":"job","spec":"{\"argv\":[\"bash\",\"-e\",\"-u\",\"-o\",\"pipefail\",\"-c\",\"test \\\"$WARRENER_ATTEMPT\\\" = 2\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@}","priority":4,"slots":1,"explicit_fields":["retries"],"is_constant":true}],"policies":["{\"retries\":{\"count\":1,\"delay\":3600.0}}"],"rows":[{"name":"flaky"}]}}', false);
INSERT INTO public.workflows VALUES ('9cdd36f4f2faae2ac0bf4934214bcaa04507ee0a43dd7e7db37b021028aa35ca', '{"workflow":"login","tasks":{"connect":{"approve":{},"env":{"TOKEN":"secret://token"},"shell":"test \"$TOKEN\" = recorded-password"}},"directory":"@PROJECT@","directory_inode":@INODE@}', NULL, '35a0079d0315548e6e4da563f1dbae56752533eba4f051b6722ff0ebc9a81b67 {"name":"login","version":"","digest":"9cdd36f4f2faae2ac0bf4934214bcaa04507ee0a43dd7e7db37b021028aa35ca","finally_count":null,"on_failure":null,"groups":{},"classes":[],"limits":[],"params":{},"concurrency":null,"tasks":{"shared":[{"kind":"job","role":"task","task_queue":"job","spec":"{\"argv\":[\"bash\",\"-e\",\"-u\",\"-o\",\"pipefail\",\"-c\",\"test \\\"$TOKEN\\\" = recorded-password\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"secrets\":{\"TOKEN\":\"secret://token\"}}","priority":4,"slots":1,"is_constant":true}],"policies":["{\"approve\":{}}"],"rows":[{"name":"connect"}]}}', false);
INSERT INTO public.workflows VALUES ('eb27c2aefbfd6e10d210c0640dfb2d4cf7a1341fd17a23ef107f2340921e77d3', '{"workflow":"spooled","tasks":{"report":{"shell":"echo ''{\"crash_after_spooling\": true}'' > \"$WARRENER_OUTPUT\"\necho only in the spool\n"}},"directory":"@PROJECT@","directory_inode":@INODE@}', NULL, 'f396ddcddbcfb528a22f65efc458113688f9782096b3a3de52850b8cffea430b {"name":"spooled","version":"","digest":"eb27c2aefbfd6e10d210c0640dfb2d4cf7a1341fd17a23ef107f2340921e77d3","finally_count":null,"on_failure":null,"groups":{},"classes":[],"limits":[],"params":{},"concurrency":null,"tasks":{"shared":[{"kind":"job","role":"task","task_queue":"job","spec":"{\"argv\":[\"bash\",\"-e\",\"-u\",\"-o\",\"pipefail\",\"-c\",\"echo ''{\\\"crash_after_spooling\\\": true}'' > \\\"$WARRENER_OUTPUT\\\"\\necho only in the spool\\n\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@}","priority":4,"slots":1,"is_constant":true}],"policies":["{}"],"rows":[{"name":"report"}]}}', false);
SELECT pg_catalog.setval('public.alerts_id_seq', 7, true);
SELECT pg_catalog.setval('public.audit_entries_id_seq', 5, true);
SELECT pg_catalog.setval('public.audit_events_id_seq', 19, true);
SELECT pg_catalog.setval('public.changes', 30, true);
SELECT pg_catalog.setval('public.dead_letters_id_seq', 1, false);
SELECT pg_catalog.setval('public.inbox_items_id_seq', 8, true);
SELECT pg_catalog.setval('public.notifications_id_seq', 1, false);
SELECT pg_catalog.setval('public.run_commands_id_seq', 5, true);
SELECT pg_catalog.setval('public.schedule_refreshes_id_seq', 3, true);
SELECT pg_catalog.setval('public.stale_reports_id_seq', 1, false);
SELECT pg_catalog.setval('public.wakeups_id_seq', 1, false);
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
ALTER TABLE ONLY public.buckets
    ADD CONSTRAINT buckets_pkey PRIMARY KEY (name);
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
ALTER TABLE ONLY public.driver_processes
    ADD CONSTRAINT driver_processes_pkey PRIMARY KEY (run);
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
ALTER TABLE ONLY public.log_sizes
    ADD CONSTRAINT log_sizes_pkey PRIMARY KEY (run);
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
ALTER TABLE ONLY public.sent_contents
    ADD CONSTRAINT sent_contents_pkey PRIMARY KEY (project, sender, digest);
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
CREATE INDEX consumers_due_at ON public.consumers USING btree (due_at) WHERE (due_at IS NOT NULL);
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
CREATE INDEX results_run ON public.results USING btree (run);
CREATE INDEX results_task_id_used_at ON public.results USING btree (task_id, used_at);
CREATE INDEX results_trace_id_used_at ON public.results USING btree (trace_id, used_at);
CREATE INDEX results_work_key ON public.results USING btree (work_key);
CREATE INDEX run_annotations_tag ON public.run_annotations USING btree (text, ((substr(run, 6) || substr(run, 1, 5)))) WHERE (n > 0);
CREATE INDEX run_commands_grants ON public.run_commands USING btree (id) WHERE (action = 'admit'::text);
CREATE INDEX run_commands_run ON public.run_commands USING btree (run, id);
CREATE INDEX run_commands_shard ON public.run_commands USING btree (shard, id);
CREATE INDEX run_outcomes_times ON public.run_outcomes USING btree (workflow, "time", run);
CREATE INDEX run_times_at ON public.run_times USING btree (at);
CREATE INDEX runs_accepted ON public.runs USING btree (((substr(id, 6) || substr(id, 1, 5)))) WHERE ((state = 'accepted'::text) AND (blocked IS NOT TRUE));
CREATE INDEX runs_cancelled ON public.runs USING btree (finished_at, id) WHERE (state = 'cancelled'::text);
CREATE INDEX runs_chain ON public.runs USING btree (first_run) WHERE (first_run IS NOT NULL);
CREATE INDEX runs_concurrent ON public.runs USING btree (concurrency, blocked, accepted_at, id) WHERE ((concurrency IS NOT NULL) AND (finished_at IS NULL));
CREATE INDEX runs_continued ON public.runs USING btree (finished_at, state) WHERE (latest_run IS NOT NULL);
CREATE UNIQUE INDEX runs_continues ON public.runs USING btree (continues) WHERE (first_run IS NOT NULL);
CREATE INDEX runs_created ON public.runs USING btree (((substr(id, 6) || substr(id, 1, 5))));
CREATE INDEX runs_expires_at ON public.runs USING btree (expires_at) WHERE (expires_at IS NOT NULL);
CREATE INDEX runs_failed ON public.runs USING btree (finished_at, id) WHERE (state = 'failed'::text);
CREATE INDEX runs_finished ON public.runs USING btree (shard, finished_at, id) WHERE (finished_at IS NOT NULL);
CREATE INDEX runs_not_before ON public.runs USING btree (not_before) WHERE (not_before IS NOT NULL);
CREATE INDEX runs_open ON public.runs USING btree (accepted_at, id) WHERE (finished_at IS NULL);
CREATE INDEX runs_origin_slots ON public.runs USING btree (project, workflow) WHERE ((origin_type IS NOT NULL) AND (finished_at IS NULL));
CREATE INDEX runs_owner ON public.runs USING btree (((owner || ''::text)), (((substr(id, 6) || substr(id, 1, 5)) || ''::text)));
CREATE INDEX runs_paused ON public.runs USING btree (shard) WHERE (paused_at IS NOT NULL);
CREATE INDEX runs_project ON public.runs USING btree (((project || ''::text)), (((substr(id, 6) || substr(id, 1, 5)) || ''::text)));
CREATE INDEX runs_queued ON public.runs USING btree (((substr(id, 6) || substr(id, 1, 5)))) WHERE ((blocked IS TRUE) AND (finished_at IS NULL) AND ((first_run IS NOT NULL) OR (origin_type IS NOT NULL) OR is_backfill));
CREATE INDEX runs_times ON public.runs USING btree (workflow, logical_time, accepted_at);
CREATE INDEX runs_with_site ON public.runs USING btree (shard) WHERE ((finished_at IS NULL) AND (site IS NOT NULL));
CREATE INDEX runs_workflow ON public.runs USING btree (((workflow || ''::text)), (((substr(id, 6) || substr(id, 1, 5)) || ''::text)));
CREATE INDEX schedules_due ON public.schedules USING btree (due_at) WHERE (due_at IS NOT NULL);
CREATE INDEX stale_reports_run ON public.stale_reports USING btree (run, n);
CREATE INDEX tasks_ageing ON public.tasks USING btree (((ready_at - (((priority + level))::bigint * 600000000)))) WHERE ((state = 'ready'::text) AND (level > 0) AND ((priority + level) > 7));
CREATE INDEX tasks_delayed ON public.tasks USING btree (run, due_at) WHERE ((state = 'deferred'::text) OR ((state = 'waiting'::text) AND (due_at IS NOT NULL)));
CREATE INDEX tasks_due ON public.tasks USING btree (due_at) WHERE (due_at IS NOT NULL);
CREATE INDEX tasks_failed ON public.tasks USING btree (finished_at) WHERE (state = 'failed'::text);
CREATE INDEX tasks_held ON public.tasks USING btree (run, groups, level, deadline_at, minus_path_s, n) WHERE ((state = 'waiting'::text) AND (unmet_needs = 0) AND (due_at IS NULL));
CREATE INDEX tasks_in_flight ON public.tasks USING btree (shard) WHERE (state = ANY (ARRAY['dispatched'::text, 'queued'::text, 'running'::text, 'suspended'::text, 'unreachable'::text, 'cancelling'::text]));
CREATE INDEX tasks_late ON public.tasks USING btree (deadline_at) WHERE ((deadline_at < '253370764800000000'::bigint) AND (finished_at IS NULL));
CREATE INDEX tasks_ready ON public.tasks USING btree (shard, scheduling_key, level, deadline_at, queued_at, minus_path_s, ready_at, ((substr(run, 6) || substr(run, 1, 5))), n) WHERE (state = 'ready'::text);
CREATE INDEX tasks_unsuccessful ON public.tasks USING btree (run, state, cause) WHERE ((finished_at IS NOT NULL) AND (state <> 'succeeded'::text));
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
