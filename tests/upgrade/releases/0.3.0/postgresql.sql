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
INSERT INTO public.alerts VALUES (4, NULL, 'task-failed:zh54ccvhr5grz300/send', 'task-failed', 'zh54ccvhr5grz300/send', 'send of payment failed: ConnectionError: the bank is down', 'error', 'local', 'root', 'The function raised an exception, or the command could not be started.', 'warrener logs zh54ccvhr5grz300 send', '', false, 'default', 1767614658616772, 1767614660284561, 0, NULL, NULL, NULL, NULL, NULL);
INSERT INTO public.attempts VALUES ('50vj1cvhr5yf3300', 0, 1, 'retry', 'job-laptop', 1767614703547205, 1767614703654493, 1767614704026869, 'exit', 'the command ended with exit code 1', 1, false, 1767614703547205, NULL, NULL, NULL);
INSERT INTO public.audit_entries VALUES ('qp398cvhr5n4cf00', 'pause', 1767614730097147, NULL, 'the server has restarted, and lacks the run''s variables', NULL, NULL, 1);
INSERT INTO public.audit_entries VALUES ('z4rpccvhr5s9gv00', 'pause', 1767614736028245, NULL, 'the server has restarted, and lacks the run''s variables', NULL, NULL, 2);
INSERT INTO public.audit_entries VALUES ('gqyrxcvhr5wj9v00', 'pause', 1767614736028245, NULL, 'the server has restarted, and lacks the run''s variables', NULL, NULL, 3);
INSERT INTO public.audit_entries VALUES ('50vj1cvhr5yf3300', 'pause', 1767614736028245, NULL, 'the server has restarted, and lacks the run''s variables', NULL, NULL, 4);
INSERT INTO public.audit_entries VALUES ('wcxgzcvhr60hg600', 'pause', 1767614736028245, NULL, 'the server has restarted, and lacks the run''s variables', NULL, NULL, 5);
INSERT INTO public.audit_events VALUES (1767614604461480, 'local', '', '', '', 'POST', '/api/v1/login-codes', 201, '{}', 1, 1);
INSERT INTO public.audit_events VALUES (1767614615398834, 'local', '', '', 'default', 'POST', '/api/v1/deployments', 200, '{"dry_run":["true"],"workflow":["nightly"]}', 1, 2);
INSERT INTO public.audit_events VALUES (1767614615663526, 'local', '', '', 'default', 'POST', '/api/v1/deployments', 200, '{"dry_run":["true"],"workflow":["prices"]}', 1, 3);
INSERT INTO public.audit_events VALUES (1767614616666887, 'local', '', '', 'default', 'PUT', '/api/v1/uploads/manifests/b98255f12f53b0008f98c326301e13a93b955783fed64815bf3b9794746448a4', 200, '{}', 1, 4);
INSERT INTO public.audit_events VALUES (1767614617041041, 'local', '', '', 'default', 'POST', '/api/v1/deployments', 200, '{"workflow":["nightly"]}', 1, 5);
INSERT INTO public.audit_events VALUES (1767614618028933, 'local', '', '', 'default', 'POST', '/api/v1/deployments', 200, '{"workflow":["prices"]}', 1, 6);
INSERT INTO public.audit_events VALUES (1767614627973162, 'local', '', '', 'default', 'POST', '/api/v1/deployments', 200, '{"dry_run":["true"],"workflow":["upload"]}', 1, 7);
INSERT INTO public.audit_events VALUES (1767614629978432, 'local', '', '', 'default', 'PUT', '/api/v1/uploads/manifests/af4e2def25fa2f8823224e30b37209fbb671b44bde324882ad4e13bad1b5bf45', 200, '{}', 1, 8);
INSERT INTO public.audit_events VALUES (1767614630043984, 'local', '', '', 'default', 'POST', '/api/v1/deployments', 200, '{"workflow":["upload"]}', 1, 9);
INSERT INTO public.audit_events VALUES (1767614636373643, 'local', '', '', 'default', 'POST', '/api/v1/apply', 200, '{"dry_run":["false"],"objects":["secret/token"]}', 1, 10);
INSERT INTO public.audit_events VALUES (1767614647373689, 'local', '', '', 'default', 'PUT', '/api/v1/uploads/manifests/4b9f975a720978de8e8d9d14473a9ebb422e6dd8c0f5e07f14d6053071ba1452', 200, '{}', 1, 11);
INSERT INTO public.audit_events VALUES (1767614647685556, 'local', '', '', 'default', 'POST', '/api/v1/runs', 202, '{"owner":["root"],"runs":["zh54ccvhr5grz300"]}', 1, 12);
INSERT INTO public.audit_events VALUES (1767614665420763, 'local', '', '', 'default', 'POST', '/api/v1/runs', 202, '{"owner":["root"],"runs":["qp398cvhr5n4cf00"]}', 1, 13);
INSERT INTO public.audit_events VALUES (1767614682235586, 'local', '', '', 'default', 'PUT', '/api/v1/uploads/manifests/4d39a842cd80294729e778a0b882463cdc643d3874ea5e6fcb68af65708e12f6', 200, '{}', 1, 14);
INSERT INTO public.audit_events VALUES (1767614682435769, 'local', '', '', 'default', 'POST', '/api/v1/runs', 202, '{"owner":["root"],"runs":["z4rpccvhr5s9gv00"]}', 1, 15);
INSERT INTO public.audit_events VALUES (1767614695784408, 'local', '', '', 'default', 'POST', '/api/v1/runs', 202, '{"owner":["root"],"runs":["gqyrxcvhr5wj9v00"]}', 1, 16);
INSERT INTO public.audit_events VALUES (1767614703546501, 'local', '', '', 'default', 'POST', '/api/v1/runs', 202, '{"owner":["root"],"runs":["50vj1cvhr5yf3300"]}', 1, 17);
INSERT INTO public.audit_events VALUES (1767614712457545, 'local', '', '', 'default', 'POST', '/api/v1/runs', 202, '{"owner":["root"],"runs":["wcxgzcvhr60hg600"]}', 1, 18);
INSERT INTO public.audit_events VALUES (1767614734677399, 'local', '', '', '', 'POST', '/api/v1/login-codes', 201, '{}', 1, 19);
INSERT INTO public.audit_events VALUES (1767614740081451, 'local', '', '', 'default', 'POST', '/api/v1/runs', 202, '{"owner":["root"],"runs":["m97gxcvhr67bqd00"]}', 1, 20);
INSERT INTO public.deployed VALUES ('default/nightly', 1, 'dd5057e8be70eaa12ec9c538f5e868601246f693b94207ba3e43f18af3f9a22b', '{"schedule":{"cron":"0 3 * * *","until":"2026-01-07","misfire":"all"}}', 1767614616696472, 'root', 'root', 1767614616696472);
INSERT INTO public.deployed VALUES ('default/prices', 1, 'bd056c75aec136af43ce76816161bea7ad8c702fee90ea906b59f3dcddf59e06', '{"schedule":{"cron":"0 4 * * *","until":"2026-01-06T12:00:00","misfire":"all"}}', 1767614617416303, 'root', 'root', 1767614617416303);
INSERT INTO public.deployed VALUES ('default/upload', 1, '9d4995b2cffe3e7ade6aaa6fe6f33726d4adace8e1eebbfc439d31b90ab3d5c4', '{"schedule":{"cron":"0 5 * * *","until":"2026-01-06T12:00:00","misfire":"all"}}', 1767614630001272, 'root', 'root', 1767614630001272);
INSERT INTO public.history VALUES ('z4rpccvhr5s9gv00', 0, '{"calls":[["square[0]","eaeb0f0edcc4aecbb11b240c-1","square(n=2)",1],["square[1]","a1a22b62592fb01d6a2b296a-1","square(n=3)",2]],"time":1767614683.499777}');
INSERT INTO public.history VALUES ('z4rpccvhr5s9gv00', 1, '{"name":"square[0]","state":"succeeded","output":4,"manifest":"","time":1767614685.291467}');
INSERT INTO public.history VALUES ('z4rpccvhr5s9gv00', 2, '{"name":"square[1]","state":"succeeded","output":9,"manifest":"","time":1767614685.416815}');
INSERT INTO public.history VALUES ('z4rpccvhr5s9gv00', 3, '{"calls":[["approve","1d7872483c4943cafd540e36-1","approve()",3]],"time":1767614686.116198}');
INSERT INTO public.installation VALUES (1, 1, NULL, 'e7d7e2103ee970a72b313d5d88143b15aaa2e594cbd9d0f1bf27fc8e8e6bc713');
INSERT INTO public.items VALUES ('qp398cvhr5n4cf00', 0, 0, '[["a",{"name":"a"},[],["counts/a.txt"],"",{},false],["b",{"name":"b"},[],["counts/b.txt"],"",{},false]]');
INSERT INTO public.journal VALUES (1, 0);
INSERT INTO public.login_codes VALUES ('8433e6469e07af812e9255c8a17ae6bf742d7b2ac83b803e4c8a9865a3fd52a3', 1767701004417063, 'local', NULL);
INSERT INTO public.login_codes VALUES ('e0783745bd36ca6acdb2df450293f21e5eb786925da290d2d75878f85741a956', 1767701134627499, 'local', NULL);
INSERT INTO public.logs VALUES ('zh54ccvhr5grz300', 2, 1, 'stderr', 0, 'Traceback (most recent call last):
  File "payment.py", line 16, in send
    raise ConnectionError("the bank is down")
ConnectionError: the bank is down
', 0, 1767614658103280);
INSERT INTO public.logs VALUES ('m97gxcvhr67bqd00', 0, 1, 'stdout', 0, 'only in the spool
', 0, 1767614740820616);
INSERT INTO public.maps VALUES ('qp398cvhr5n4cf00', 0, 0, 5, 2, 2, 2, 0, false, 2, 0, 0);
INSERT INTO public.needs VALUES ('zh54ccvhr5grz300', 1, 2, NULL, NULL);
INSERT INTO public.needs VALUES ('qp398cvhr5n4cf00', 0, 1, NULL, NULL);
INSERT INTO public.needs VALUES ('qp398cvhr5n4cf00', 1, 2, NULL, NULL);
INSERT INTO public.needs VALUES ('z4rpccvhr5s9gv00', 2, 3, NULL, NULL);
INSERT INTO public.resource_suggestions VALUES ('default', 'payment', 'book', 1767571200000000, 268435456, 60);
INSERT INTO public.resource_suggestions VALUES ('default', 'words', 'count', 1767571200000000, 268435456, 60);
INSERT INTO public.resource_suggestions VALUES ('default', 'squares', 'square', 1767571200000000, 268435456, 60);
INSERT INTO public.results VALUES ('577a2bb1f35e856ac490a2c2c6e40dc3c3800f48655ea08960a3d19bc3961863', 'default', 'words', 'count[a]', 'qp398cvhr5n4cf00', 5, '61xg5qbckjrm579q', 1767614669230195, '{"exit_code":0}', NULL, false, 1, '4ead6013af580eab797e71f89a0e6535', 1767614669230195, '{"command":"1700f8aa11fb792fe7db2257d198315f","declared outputs":"1343b17252287d3953e59a5aebd5d384","cache version":"6b86b273ff34fce19d6b804eff5a3f57","file:the program wc":"55fcb9c5","file:texts/a.txt":"e0ab2ca1"}', 'qp398cvhr5n4cf00', '["197207cefec6a5a00de1efede4aa9ee7b3016b1c193e313a3db1cbff831db20e","f0c5b946edb2ea595fd58755ee391dc2","a969234db92ae2e05213d0bd7b39ba6da748b3fac8453744c729e276bded5a94","8eb25e2e6939e0b6eb18e7e590d8b228"]', 'root', '', '018b02d5063d1acf1e4b3e1cc270ede18b3bbc4dec411d92f9d0e300174c3461', '62923cd436147b19017e0cab890a71c5', '["@PROJECT@",2450264,[["type","texts/a.txt"],["type","-w"],["companions","texts/a.txt"]],["texts/a.txt"],[[],[],false],[[],["-w","wc"],"",[],[],"",false,false],["texts/a.txt"],[],"e35b6d441589092148a09851f4a0a025","ac3fa0432248ba8406aa9fbf08259d69"]');
INSERT INTO public.results VALUES ('0e3cd4366af49c8131714c02f5e6d8d67d6ef792f3ffea7041ba3d8503170158', 'default', 'words', 'count[b]', 'qp398cvhr5n4cf00', 6, '5jjz9jr19g9xmj10', 1767614669300397, '{"exit_code":0}', NULL, false, 1, 'ba944cb17412a141b01e014a51f50654', 1767614669300397, '{"command":"dffac05d09ff183b263538acc5059762","declared outputs":"e4bfad7d35f4b4ab7e38797e7f4571d2","cache version":"6b86b273ff34fce19d6b804eff5a3f57","file:the program wc":"55fcb9c5","file:texts/b.txt":"6da2ec43"}', 'qp398cvhr5n4cf00', '["45f04cc2ddbe1024739cd5fc9e7e18aaa9e83da94724990c87a9a29219c3cdfd","ebb3c7548fe2013bdbcdbc5aae860c3b","0effbf5ce299fc59130ec8351b078c308f2342cebe47e5d88958b092a493fc36","8efd69e42ab57120c509221a9e5e7c62"]', 'root', '', 'fac6a838cbdae0778e9f90735c88cbd15e7ccd5a543d691228159ad727cb0b46', '4f1bd2b6d540c549d7fb66934c8c689f', '["@PROJECT@",2450264,[["type","texts/b.txt"],["type","-w"],["companions","texts/b.txt"]],["texts/b.txt"],[[],[],false],[[],["-w","wc"],"",[],[],"",false,false],["texts/b.txt"],[],"79b23329d9ea284ab09b4e1bf7ffe299","ac3fa0432248ba8406aa9fbf08259d69"]');
INSERT INTO public.run_times VALUES ('payment', 'book', 1.4359999999999218, 1767614660740489);
INSERT INTO public.run_times VALUES ('words', 'count', 1.0555599999999776, 1767614670752478);
INSERT INTO public.run_times VALUES ('squares', 'square', 1.627999999999929, 1767614690757273);
INSERT INTO public.runs VALUES ('zh54ccvhr5grz300', 0, 'root', '1c9dabf11384f1b331dc', 'payment', 'acb7bc58117ddc3d55066ebfe46f25b93f898f2507295c927d0c8b5a42bcb248', '{}', NULL, NULL, 'failed', 1767614647420371, 3, 0, 1, 0, 'local', 'ae7f', 1767614658616772, 'default', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, false, false, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 1, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, '8439ac3a1db3a7f96cafb719536050e7', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL);
INSERT INTO public.runs VALUES ('qp398cvhr5n4cf00', 0, 'root', '6ec6aec6035d0367b343', 'words', 'a025b93b2826ffea5cfd1a789dca8f1ed299c6fb9ce0a677463e4b464f63bb4f', '{}', NULL, NULL, 'running', 1767614665265270, 6, 2, 0, 0, 'local', 'ae7f', NULL, 'default', 1767614729238146, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, false, false, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, true, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, '239d4d699f9fba1bb4cfc423b7e0f123', true, NULL, NULL, NULL, NULL, NULL, NULL, 14, NULL, NULL);
INSERT INTO public.runs VALUES ('z4rpccvhr5s9gv00', 0, 'root', 'ac3e33d8a9bf3b37c07a', 'squares', '1a5555c6dee2ad9691f7cda586da49b5b1c2c691486df19a00494f3e15ace43a', '{}', NULL, NULL, 'running', 1767614682307757, 4, 2, 0, 0, 'local', 'ae7f', NULL, 'default', 1767614729254750, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, false, false, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 1, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, '7b70bc18ff0ca8d5dba284e040b8130a', true, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL);
INSERT INTO public.runs VALUES ('gqyrxcvhr5wj9v00', 0, 'root', '819d22fd722494300db7', 'approval', '7e3884612db432e6b1889eed4aee28179f98636a399da2fd5bf2b107a7e894a6', '{}', NULL, NULL, 'running', 1767614695719829, 1, 1, 0, 0, NULL, NULL, NULL, 'default', 1767614729263601, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, false, false, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, '042d891f1273d3d3b67156f61f1fa69b', true, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL);
INSERT INTO public.runs VALUES ('50vj1cvhr5yf3300', 0, 'root', '4eb0204d8a546f04b5b3', 'retry', 'c6486503d0a0e4a0f1bc4cd720eff06fafd8a89474be1bca92e0ef8eeb10dd36', '{}', NULL, NULL, 'running', 1767614703500579, 1, 1, 0, 0, 'local', 'ae7f', NULL, 'default', 1767614729265523, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, false, false, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 'f1317e857811acb3d3efb69381e1bbfb', true, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL);
INSERT INTO public.runs VALUES ('wcxgzcvhr60hg600', 0, 'root', '924342d6faf50ef80d6a', 'login', '63940e11b96f3ddc0d4d61ce01bdbc932638f98504a013009af7a7732df1686b', '{}', NULL, NULL, 'running', 1767614712000973, 1, 1, 0, 0, NULL, NULL, NULL, 'default', 1767614729268097, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, false, false, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, '5616613cdfc40739ab0be0b816d1391f', true, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL);
INSERT INTO public.runs VALUES ('m97gxcvhr67bqd00', 0, 'root', '9b019594eb153dfa2e05', 'spooled', '8f6582a695e06a55170bc8b28d96225d426daf33304b6640296bc1909a793e85', '{}', NULL, NULL, 'running', 1767614739933244, 1, 1, 0, 0, 'local', 'ae7f', NULL, 'default', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, false, false, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, '0627ab123f7593a8e532a4e23212c93e', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL);
INSERT INTO public.schedulers VALUES ('scheduler-laptop', 'qch266d78kdnf30y', 1);
INSERT INTO public.schedules VALUES ('default/nightly', 0, 1767614616696472, 1767668400000000, 1767668400000000, 0, NULL, false, NULL, '', 1);
INSERT INTO public.schedules VALUES ('default/prices', 0, 1767614617416303, 1767672000000000, 1767672000000000, 0, NULL, false, NULL, '', 1);
INSERT INTO public.schedules VALUES ('default/upload', 0, 1767614630001272, 1767675600000000, 1767675600000000, 0, NULL, false, NULL, '', 1);
INSERT INTO public.schema_version VALUES (2, '0.3.0');
INSERT INTO public.secrets VALUES ('default', 'token', '0448a000ea6fe2f1a96945ec60a7256cc2993115a93e65731382d5954f7ac834:YsofA/QpKh9t3ce00cpv0LH7FH+88VCXVflkjIGkwV0mEo9hMHdIIVW8JvSJ', 'root', 1767614636199371);
INSERT INTO public.shards VALUES (0, 'scheduler-laptop', 2, 11, NULL);
INSERT INTO public.targets VALUES (0, '{"allow_any_options":true,"local_capacity":{"cpus":2,"memory":25271730176}}', 'default', 1767614599021297);
INSERT INTO public.tasks VALUES ('zh54ccvhr5grz300', 1, 0, 'book', 'job', 'job?slocal~ae7f', 'payment', '{"argv":["payment:book"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"4b9f975a720978de8e8d9d14473a9ebb422e6dd8c0f5e07f14d6053071ba1452","function":"payment:book","fingerprint":"41b79c26e5e08b2fbafd614730fb950691c209b0d1a3a18954cc5dd37b70b2c6","gets_upstream":true,"python":"@PYTHON@"}', false, '{"allow_failure":true,"is_dynamic":true}', '[]', 4, 1, 253370764800000000, 0, 'succeeded', 0, 5, -1, 1767614655083467, 1767614647692776, NULL, 1, 0, 0, 'job-laptop', 'cvhr55dzcd7zqdyz', 1767614655083467, 1767614655242549, 1767614656745900, NULL, NULL, 0, '{"$type":"set","value":["booking"]}', 'default', NULL, NULL, NULL, 0, NULL, '{"call":{"signature":"24149903aa1b619f06761fcc-1","may_reuse":true}}', '["","","","fc371e206080ed384b5cb77ca99869d2","ledger.txt","",""]', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 6, 'root', 'task');
INSERT INTO public.tasks VALUES ('zh54ccvhr5grz300', 0, 0, 'workflow', 'job', 'job?slocal~ae7f;hjob-laptop', 'payment', '{"argv":["payment:payment"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"4b9f975a720978de8e8d9d14473a9ebb422e6dd8c0f5e07f14d6053071ba1452","function":"payment:payment","is_workflow_function":true,"python":"@PYTHON@","target":"local"}', false, '{"expected_duration_s":0.1,"retries":{"count":3,"delay":0.0,"on":["exit"]},"is_workflow_function":true}', '[]', 4, 1, 253370764800000000, 0, 'failed', 0, 5, -0.1, 1767614658389184, 1767614647692776, NULL, 3, 0, 0, 'job-laptop', 'cvhr55dzcd7zqdyz', 1767614658389184, 1767614647420371, 1767614658616772, 'error', 'payment.py:22: ConnectionError: the bank is down', NULL, NULL, 'default', NULL, true, NULL, 4096, NULL, '{"exception":"{\"classes\":[\"builtins:ConnectionError\",\"builtins:OSError\",\"builtins:Exception\",\"builtins:BaseException\",\"builtins:object\"],\"message\":\"the bank is down\",\"traceback\":\"Traceback (most recent call last):\\n  File \\\"payment.py\\\", line 22, in payment\\n    return send(book())\\n           ^^^^^^^^^^^^\\nConnectionError: the bank is down\\n\",\"value\":{\"records\":[{\"classes\":[\"builtins:ConnectionError\",\"builtins:OSError\",\"builtins:Exception\",\"builtins:BaseException\",\"builtins:object\"],\"class\":{\"$type\":\"optional\",\"value\":[{\"$type\":\"pickle\",\"value\":\"dHsaAHF5YlGC6i+ExAXPTyu54TG5dMa71oC0XqoXfyuABZUgAAAAAAAAAIwIYnVpbHRpbnOUjA9Db25uZWN0aW9uRXJyb3KUk5Qu\",\"class\":\"type\"}]},\"message\":{\"$type\":\"optional\",\"value\":[\"the bank is down\"]},\"args\":[{\"$type\":\"optional\",\"value\":[\"the bank is down\"]}],\"attributes\":[[\"__cause__\",{\"$type\":\"optional\",\"value\":[null]}],[\"__context__\",{\"$type\":\"optional\",\"value\":[null]}],[\"__suppress_context__\",{\"$type\":\"optional\",\"value\":[false]}],[\"__notes__\",{\"$type\":\"optional\",\"value\":[[\"\\nIt was raised by the task send:\\nTraceback (most recent call last):\\n  File \\\"payment.py\\\", line 16, in send\\n    raise ConnectionError(\\\"the bank is down\\\")\\nConnectionError: the bank is down\"]]}]]}],\"traceback\":\"Traceback (most recent call last):\\n  File \\\"payment.py\\\", line 22, in payment\\n    return send(book())\\n           ^^^^^^^^^^^^\\nConnectionError: the bank is down\\n\"}}","driver":{"length":4,"calls":2,"ends":2,"wake_at":2,"delivered":2,"replayed":2,"replay_reason":"lost"}}', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 13, 'root', 'task');
INSERT INTO public.tasks VALUES ('zh54ccvhr5grz300', 2, 0, 'send', 'job', 'job?slocal~ae7f', 'payment', '{"argv":["payment:send"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"4b9f975a720978de8e8d9d14473a9ebb422e6dd8c0f5e07f14d6053071ba1452","function":"payment:send","fingerprint":"e228071e5c1e1262455c506d2ee93f33c55bca6161de36f3d44123e52f479e33","gets_upstream":true,"python":"@PYTHON@","kwargs":{"bookings":{"$type":"result","value":{"$type":"set","value":["booking"]}}}}', false, '{"allow_failure":true,"is_dynamic":true}', '[]', 4, 1, 253370764800000000, 0, 'failed', 0, 5, -1, 1767614657348553, 1767614647692776, NULL, 1, 1, 0, 'job-laptop', 'cvhr55dzcd7zqdyz', 1767614657348553, 1767614657541001, 1767614658389184, 'error', 'ConnectionError: the bank is down', NULL, NULL, 'default', NULL, NULL, NULL, 0, NULL, '{"call":{"signature":"688bf7a2be74e1f8d7feb21d-1"}}', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 13, 'root', 'task');
INSERT INTO public.tasks VALUES ('qp398cvhr5n4cf00', 2, 0, 'warrener.publish', 'stage', 'stage', 'words', '{"directory":"@PROJECT@","directory_inode":@INODE@,"publish":{"files":["total.txt"]}}', false, '{"join":"none_failed"}', '[]', 0, 1, 253370764800000000, 0, 'waiting', 1, 9, -1, NULL, NULL, NULL, 0, 0, 0, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 'default', NULL, NULL, NULL, 0, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 14, 'root', 'publish');
INSERT INTO public.tasks VALUES ('qp398cvhr5n4cf00', 5, 0, 'count[a]', 'job', 'job?slocal~ae7f', 'words', '{"template":{"inputs":["texts/{{ name }}.txt"],"outputs":["counts/{{ name }}.txt"],"shell":"wc -w < {{ inputs }} > {{ outputs }}","file_layout":{"inputs":0,"outputs":0},"needs_directory":true,"directory":"@PROJECT@","directory_inode":@INODE@,"results_dir":"results"},"task":"count","kind":"job","task_numbers":{},"known":{"params":{},"run":{}},"attempt":true,"data":{"cache":{"key":"auto","scope":"task","version":1,"inputs":"digest","is_default":true}},"item":{"name":"a"}}', true, '{"allow_failure":true,"uses_events":true}', '[]', 4, 1, 253370764800000000, 0, 'succeeded', 0, 5, -3, 1767614665949191, 1767614665949191, NULL, 1, 0, 0, 'job-laptop', 'cvhr55dzcd7zqdyz', 1767614665949191, 1767614666262361, 1767614669230195, NULL, NULL, 0, '{"exit_code":0}', 'default', NULL, NULL, 0, 0, NULL, '{"cache_key":"577a2bb1f35e856ac490a2c2c6e40dc3c3800f48655ea08960a3d19bc3961863","leader_ticket":"61xg5qbckjrm579q"}', '["197207cefec6a5a00de1efede4aa9ee7b3016b1c193e313a3db1cbff831db20e","f0c5b946edb2ea595fd58755ee391dc2","a969234db92ae2e05213d0bd7b39ba6da748b3fac8453744c729e276bded5a94","8eb25e2e6939e0b6eb18e7e590d8b228"]', 'no earlier result', NULL, NULL, NULL, NULL, NULL, NULL, NULL, 21, 'root', 'item');
INSERT INTO public.tasks VALUES ('qp398cvhr5n4cf00', 6, 0, 'count[b]', 'job', 'job?slocal~ae7f', 'words', '{"template":{"inputs":["texts/{{ name }}.txt"],"outputs":["counts/{{ name }}.txt"],"shell":"wc -w < {{ inputs }} > {{ outputs }}","file_layout":{"inputs":0,"outputs":0},"needs_directory":true,"directory":"@PROJECT@","directory_inode":@INODE@,"results_dir":"results"},"task":"count","kind":"job","task_numbers":{},"known":{"params":{},"run":{}},"attempt":true,"data":{"cache":{"key":"auto","scope":"task","version":1,"inputs":"digest","is_default":true}},"item":{"name":"b"}}', true, '{"allow_failure":true,"uses_events":true}', '[]', 4, 1, 253370764800000000, 0, 'succeeded', 0, 5, -3, 1767614665949191, 1767614665949191, NULL, 1, 0, 0, 'job-laptop', 'cvhr55dzcd7zqdyz', 1767614665949191, 1767614666262361, 1767614669300397, NULL, NULL, 0, '{"exit_code":0}', 'default', NULL, NULL, 0, 0, NULL, '{"cache_key":"0e3cd4366af49c8131714c02f5e6d8d67d6ef792f3ffea7041ba3d8503170158","leader_ticket":"5jjz9jr19g9xmj10"}', '["45f04cc2ddbe1024739cd5fc9e7e18aaa9e83da94724990c87a9a29219c3cdfd","ebb3c7548fe2013bdbcdbc5aae860c3b","0effbf5ce299fc59130ec8351b078c308f2342cebe47e5d88958b092a493fc36","8efd69e42ab57120c509221a9e5e7c62"]', 'no earlier result', NULL, NULL, NULL, NULL, NULL, NULL, NULL, 22, 'root', 'item');
INSERT INTO public.tasks VALUES ('qp398cvhr5n4cf00', 0, 0, 'count', 'job', 'job', 'words', '{"template":{"inputs":["texts/{{ name }}.txt"],"outputs":["counts/{{ name }}.txt"],"shell":"wc -w < {{ inputs }} > {{ outputs }}","file_layout":{"inputs":0,"outputs":0},"needs_directory":true,"directory":"@PROJECT@","directory_inode":@INODE@,"results_dir":"results"},"task":"count","kind":"job","task_numbers":{},"known":{"params":{},"run":{}},"attempt":true,"item_data":{"cache":{"key":"auto","scope":"task","version":1,"inputs":"digest","is_default":true}},"for_each":{"as":"name","source":{"directory":"@PROJECT@","directory_inode":@INODE@,"needs_directory":true,"pattern":"texts/{name}.txt"},"outputs":["counts/{{ name }}.txt"],"keys":["name"]}}', true, '{"uses_events":true}', '[]', 4, 1, 253370764800000000, 1, 'succeeded', 0, 5, -3, NULL, NULL, NULL, 0, 0, 0, NULL, NULL, NULL, NULL, 1767614669300397, NULL, NULL, NULL, NULL, 'default', NULL, NULL, NULL, 2048, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 22, 'root', 'task');
INSERT INTO public.tasks VALUES ('gqyrxcvhr5wj9v00', 0, 0, 'ship', 'job', 'job', 'approval', '{"argv":["bash","-e","-u","-o","pipefail","-c","echo shipped"],"directory":"@PROJECT@","directory_inode":@INODE@}', false, '{"approve":{}}', '[]', 4, 1, 253370764800000000, 0, 'deferred', 0, 5, -1, NULL, NULL, NULL, 0, 0, 0, NULL, NULL, NULL, NULL, NULL, NULL, 'it is waiting for approval: warrener tasks approve', NULL, NULL, 'default', NULL, NULL, NULL, 0, 'approval', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 36, 'root', 'task');
INSERT INTO public.tasks VALUES ('wcxgzcvhr60hg600', 0, 0, 'connect', 'job', 'job', 'login', '{"argv":["bash","-e","-u","-o","pipefail","-c","test \"$TOKEN\" = recorded-password"],"directory":"@PROJECT@","directory_inode":@INODE@,"secrets":{"TOKEN":"secret://token"}}', false, '{"approve":{}}', '[]', 4, 1, 253370764800000000, 0, 'deferred', 0, 5, -1, NULL, NULL, NULL, 0, 0, 0, NULL, NULL, NULL, NULL, NULL, NULL, 'it is waiting for approval: warrener tasks approve', NULL, NULL, 'default', NULL, NULL, NULL, 0, 'approval', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 42, 'root', 'task');
INSERT INTO public.tasks VALUES ('qp398cvhr5n4cf00', 1, 0, 'total', 'job', 'job?slocal~ae7f', 'words', '{"argv":["bash","-e","-u","-o","pipefail","-c","[ \"$WARRENER_ATTEMPT\" -gt 1 ] || while [ -d \"$PWD\" ]; do sleep 1; done\nawk ''{n += $1} END {print n}'' ''counts/''*''.txt'' > ''total.txt''\n"],"directory":"@PROJECT@","directory_inode":@INODE@,"inputs":["counts/*.txt"],"produced":["counts/*.txt"],"companion_outputs":["counts/*.txt"],"outputs":["total.txt"]}', false, '{}', '[]', 4, 1, 253370764800000000, 1, 'running', 0, 5, -2, 1767614669300397, 1767614665949191, 1767614768048124, 1, 0, 0, 'job-laptop', 'cvhr55dzcd7zqdyz', 1767614669300397, 1767614669450126, NULL, NULL, NULL, NULL, NULL, 'default', NULL, NULL, NULL, 0, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 43, 'root', 'task');
INSERT INTO public.tasks VALUES ('qp398cvhr5n4cf00', 3, 0, 'count[]', 'stage', 'stage', 'words', '{"source":{"directory":"@PROJECT@","directory_inode":@INODE@,"needs_directory":true,"pattern":"texts/{name}.txt","task_queue":"job"},"max_items":100000,"item_count":2,"item_bytes":8192,"is_complete":true}', false, '{"allow_failure":true}', '[]', 4, 1, 253370764800000000, 0, 'succeeded', 0, 5, -3, 1767614665537040, 1767614665537040, NULL, 1, 0, 0, 'stage-laptop', 'cvhr55bsqkkx1q8f', 1767614665537040, 1767614665713846, 1767614665908597, NULL, NULL, NULL, 'null', 'default', NULL, NULL, 0, 0, NULL, NULL, '["","","","9077166d8e2c616653734f856bf25f85"]', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 18, 'root', 'reader');
INSERT INTO public.tasks VALUES ('z4rpccvhr5s9gv00', 1, 0, 'square[0]', 'job', 'job?slocal~ae7f', 'squares', '{"argv":["squares:square"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"4d39a842cd80294729e778a0b882463cdc643d3874ea5e6fcb68af65708e12f6","function":"squares:square","fingerprint":"9480037647cd9157dec1ea35f38ed32765c011918a625866bc0168c54000e2bc","gets_upstream":true,"python":"@PYTHON@","kwargs":{"n":{"$type":"result","value":2}}}', false, '{"allow_failure":true,"is_dynamic":true,"group":"square"}', '["square"]', 4, 1, 253370764800000000, 0, 'succeeded', 0, 5, -1, 1767614683499777, 1767614682436399, NULL, 1, 0, 0, 'job-laptop', 'cvhr55dzcd7zqdyz', 1767614683499777, 1767614683624614, 1767614685291467, NULL, NULL, 0, '4', 'default', NULL, NULL, NULL, 1024, NULL, '{"call":{"signature":"eaeb0f0edcc4aecbb11b240c-1","may_reuse":true}}', '["","","","fc371e206080ed384b5cb77ca99869d2"]', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 29, 'root', 'task');
INSERT INTO public.tasks VALUES ('z4rpccvhr5s9gv00', 2, 0, 'square[1]', 'job', 'job?slocal~ae7f', 'squares', '{"argv":["squares:square"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"4d39a842cd80294729e778a0b882463cdc643d3874ea5e6fcb68af65708e12f6","function":"squares:square","fingerprint":"9480037647cd9157dec1ea35f38ed32765c011918a625866bc0168c54000e2bc","gets_upstream":true,"python":"@PYTHON@","kwargs":{"n":{"$type":"result","value":3}}}', false, '{"allow_failure":true,"is_dynamic":true,"group":"square"}', '["square"]', 4, 1, 253370764800000000, 0, 'succeeded', 0, 5, -1, 1767614683499777, 1767614682436399, NULL, 1, 0, 0, 'job-laptop', 'cvhr55dzcd7zqdyz', 1767614683499777, 1767614683624614, 1767614685416815, NULL, NULL, 0, '9', 'default', NULL, NULL, NULL, 1024, NULL, '{"call":{"signature":"a1a22b62592fb01d6a2b296a-1","may_reuse":true}}', '["","","","fc371e206080ed384b5cb77ca99869d2"]', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 30, 'root', 'task');
INSERT INTO public.tasks VALUES ('z4rpccvhr5s9gv00', 0, 0, 'workflow', 'job', 'job?slocal~ae7f;hjob-laptop', 'squares', '{"argv":["squares:squares"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"4d39a842cd80294729e778a0b882463cdc643d3874ea5e6fcb68af65708e12f6","function":"squares:squares","is_workflow_function":true,"python":"@PYTHON@","target":"local"}', false, '{"expected_duration_s":0.1,"retries":{"count":3,"delay":0.0,"on":["exit"]},"is_workflow_function":true}', '[]', 4, 1, 253370764800000000, 0, 'deferred', 0, 5, -0.1, 1767614685416815, 1767614682436399, NULL, 2, 0, 0, 'job-laptop', 'cvhr55dzcd7zqdyz', 1767614685416815, 1767614685737035, NULL, NULL, NULL, NULL, NULL, 'default', NULL, NULL, NULL, 4096, 'calls', '{"driver":{"length":4,"calls":3,"ends":2,"wake_at":3,"delivered":3,"replayed":3,"replay_reason":"released","has_released":true}}', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 32, 'root', 'task');
INSERT INTO public.tasks VALUES ('z4rpccvhr5s9gv00', 3, 0, 'approve', 'wait', 'wait', 'squares', '{"question":"Add them?"}', false, '{"allow_failure":true,"is_dynamic":true,"approve":{}}', '[]', 4, 1, 253370764800000000, 0, 'deferred', 0, 5, -1, NULL, NULL, NULL, 0, 0, 0, NULL, NULL, NULL, NULL, NULL, NULL, 'Add them?', NULL, NULL, 'default', NULL, NULL, NULL, 0, 'approval', '{"call":{"signature":"1d7872483c4943cafd540e36-1"}}', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 34, 'root', 'task');
INSERT INTO public.tasks VALUES ('50vj1cvhr5yf3300', 0, 0, 'flaky', 'job', 'job', 'retry', '{"argv":["bash","-e","-u","-o","pipefail","-c","test \"$WARRENER_ATTEMPT\" = 2"],"directory":"@PROJECT@","directory_inode":@INODE@}', false, '{"retries":{"count":1,"delay":3600.0}}', '[]', 4, 1, 253370764800000000, 0, 'waiting', 0, 5, -1, 1767614703547205, 1767614703547205, 1767618304026869, 1, 1, 0, NULL, NULL, NULL, NULL, NULL, 'exit', 'the command ended with exit code 1', 1, NULL, 'default', NULL, NULL, NULL, 0, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 39, 'root', 'task');
INSERT INTO public.tasks VALUES ('m97gxcvhr67bqd00', 0, 0, 'report', 'job', 'job', 'spooled', '{"argv":["bash","-e","-u","-o","pipefail","-c","echo ''{\"crash_after_spooling\": true}'' > \"$WARRENER_OUTPUT\"\necho only in the spool\n"],"directory":"@PROJECT@","directory_inode":@INODE@}', false, '{}', '[]', 4, 1, 253370764800000000, 0, 'running', 0, 5, -1, 1767614740088935, 1767614740088935, 1767614775392536, 1, 0, 0, 'job-laptop', 'cvhr651kffxz1dqq', 1767614740088935, 1767614740392536, NULL, NULL, NULL, NULL, NULL, 'default', NULL, NULL, NULL, 0, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 45, 'root', 'task');
INSERT INTO public.uploads VALUES ('default', 'b98255f12f53b0008f98c326301e13a93b955783fed64815bf3b9794746448a4', 'n347mws2s2bx810e', 1767614616640992);
INSERT INTO public.uploads VALUES ('default', 'af4e2def25fa2f8823224e30b37209fbb671b44bde324882ad4e13bad1b5bf45', 'eshsrnjg70953sh9', 1767614629971487);
INSERT INTO public.uploads VALUES ('default', '4b9f975a720978de8e8d9d14473a9ebb422e6dd8c0f5e07f14d6053071ba1452', '65kcdaykzmkz105q', 1767614647356327);
INSERT INTO public.uploads VALUES ('default', '4d39a842cd80294729e778a0b882463cdc643d3874ea5e6fcb68af65708e12f6', 'r6kc4bj92kapmqmp', 1767614682021422);
INSERT INTO public.usage VALUES ('zh54ccvhr5grz300', 1, 1, '{"memory_bytes":17158144,"cpu_s":0.01,"run_s":0.029,"read_bytes":0,"written_bytes":16384}', NULL);
INSERT INTO public.usage VALUES ('zh54ccvhr5grz300', 2, 1, '{"memory_bytes":18583552,"cpu_s":0.023,"run_s":0.072,"read_bytes":0,"written_bytes":4096}', NULL);
INSERT INTO public.usage VALUES ('qp398cvhr5n4cf00', 5, 1, '{"memory_bytes":9379840,"cpu_s":0.006,"run_s":0.038,"read_bytes":0,"written_bytes":4096}', NULL);
INSERT INTO public.usage VALUES ('qp398cvhr5n4cf00', 6, 1, '{"memory_bytes":9396224,"cpu_s":0.005,"run_s":0.012,"read_bytes":0,"written_bytes":4096}', NULL);
INSERT INTO public.usage VALUES ('z4rpccvhr5s9gv00', 1, 1, '{"memory_bytes":17137664,"cpu_s":0.016,"run_s":0.054,"read_bytes":0,"written_bytes":4096}', NULL);
INSERT INTO public.usage VALUES ('z4rpccvhr5s9gv00', 2, 1, '{"memory_bytes":17162240,"cpu_s":0.008,"run_s":0.023,"read_bytes":0,"written_bytes":4096}', NULL);
INSERT INTO public.usage VALUES ('50vj1cvhr5yf3300', 0, 1, '{"memory_bytes":9379840,"cpu_s":0.003,"run_s":0.012,"read_bytes":0,"written_bytes":0}', NULL);
INSERT INTO public.workers VALUES ('stage-laptop', 'cvhr64yyn31eryyr', 'stage', '[]', 'local', 'laptop', NULL, 'up', '', 4, 4, 0, NULL, 0, 2.847900390625, 1, 75831, false, '{"cores":2,"memory_mib":24101,"gpus":0,"platform":"Linux x86_64","python":"3.11.7","software":["docker","gcc","git","python3","sbatch","ssh"],"labels":{},"targets":[],"gpu_model":"","gpu_memory_mib":0,"disk_mib":258019,"file_roots":["/"],"warrener":"0.3.0","build":""}', '[]', '[]', '{}', 1767614733048124, '019b8e0a57e04970ae7f', NULL, NULL, 0);
INSERT INTO public.workers VALUES ('env-laptop', 'cvhr64yyfbzzrrpj', 'env', '[]', 'local', 'laptop', NULL, 'up', '', 4, 4, 0, NULL, 0, 2.847900390625, 1, 75831, false, '{"cores":2,"memory_mib":24101,"gpus":0,"platform":"Linux x86_64","python":"3.11.7","software":["docker","gcc","git","python3","sbatch","ssh"],"labels":{},"targets":[],"gpu_model":"","gpu_memory_mib":0,"disk_mib":258019,"file_roots":["/"],"warrener":"0.3.0","build":""}', '[]', '[]', '{}', 1767614733048124, '019b8e0a57e04970ae7f', NULL, NULL, 0);
INSERT INTO public.workers VALUES ('job-laptop', 'cvhr651kffxz1dqq', 'job', '[]', 'local', 'laptop', NULL, 'up', '', 4, 3, 0, NULL, 1, 2.847900390625, 1, 75831, false, '{"cores":2,"memory_mib":24101,"gpus":0,"platform":"Linux x86_64","python":"3.11.7","software":["docker","gcc","git","python3","sbatch","ssh"],"labels":{},"targets":["local"],"gpu_model":"","gpu_memory_mib":0,"disk_mib":258019,"file_roots":["/"],"warrener":"0.3.0","build":""}', '[]', '[]', '{}', 1767614733048124, '019b8e0a57e04970ae7f', NULL, NULL, 0);
INSERT INTO public.workflows VALUES ('dd5057e8be70eaa12ec9c538f5e868601246f693b94207ba3e43f18af3f9a22b', '{"workflow":"nightly","schedule":{"cron":"0 3 * * *","until":"2026-01-07","misfire":"all"},"tasks":{"report":{"inputs":"texts/a.txt","shell":"grep two {{ inputs }}"}},"directory":"@PROJECT@","directory_inode":@INODE@,"source_paths":["texts/a.txt"]}', NULL, '84b43bf22b51d43d2bb6558edcf6e547a0572b3efa64cf25e3bdd7263e75abbc {"name":"nightly","version":"","digest":"dd5057e8be70eaa12ec9c538f5e868601246f693b94207ba3e43f18af3f9a22b","finally_count":null,"on_failure":null,"groups":{},"classes":[],"limits":[],"params":{},"concurrency":null,"tasks":{"shared":[{"kind":"job","role":"task","task_queue":"job","spec":"{\"inputs\":[\"texts/a.txt\"],\"shell\":\"grep two {{ inputs }}\",\"file_layout\":{\"inputs\":0},\"needs_directory\":true,\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@}","priority":4,"slots":1,"references":{"names":["inputs"]}}],"policies":["{}"],"rows":[{"name":"report"}]}}', false);
INSERT INTO public.workflows VALUES ('bd056c75aec136af43ce76816161bea7ad8c702fee90ea906b59f3dcddf59e06', '{"workflow":"prices","schedule":{"cron":"0 4 * * *","until":"2026-01-06T12:00:00","misfire":"all"},"code":{"digest":"b98255f12f53b0008f98c326301e13a93b955783fed64815bf3b9794746448a4","python":"@PYTHON@"},"tasks":{"workflow":{"is_workflow_function":true,"target":"local","cache":false,"expected_duration":0.1,"retries":{"count":3,"delay":0,"on":["exit"]},"function":"prices:prices","kwargs":{}}},"directory":"@PROJECT@","directory_inode":@INODE@}', 'b98255f12f53b0008f98c326301e13a93b955783fed64815bf3b9794746448a4', '0326bbfd646c3cabad7ae1f87c9a4633822a28e67acda2cbd14f27c8e554ea2a {"name":"prices","version":"","digest":"bd056c75aec136af43ce76816161bea7ad8c702fee90ea906b59f3dcddf59e06","finally_count":null,"on_failure":null,"groups":{},"classes":[],"limits":[],"params":{},"concurrency":null,"tasks":{"shared":[{"kind":"job","role":"task","task_queue":"job","spec":"{\"argv\":[\"prices:prices\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"code\":\"b98255f12f53b0008f98c326301e13a93b955783fed64815bf3b9794746448a4\",\"function\":\"prices:prices\",\"is_workflow_function\":true,\"python\":\"@PYTHON@\",\"target\":\"local\"}","priority":4,"slots":1,"explicit_fields":["retries"],"is_constant":true}],"policies":["{\"expected_duration_s\":0.1,\"retries\":{\"count\":3,\"delay\":0.0,\"on\":[\"exit\"]},\"is_workflow_function\":true}"],"rows":[{"name":"workflow","uncached_reason":"it has cache: false"}]}}', false);
INSERT INTO public.workflows VALUES ('9d4995b2cffe3e7ade6aaa6fe6f33726d4adace8e1eebbfc439d31b90ab3d5c4', '{"workflow":"upload","schedule":{"cron":"0 5 * * *","until":"2026-01-06T12:00:00","misfire":"all"},"tasks":{"show":{"inputs":["data.txt","empty.txt"],"shell":"cat {{ inputs }}"}},"code":{"digest":"af4e2def25fa2f8823224e30b37209fbb671b44bde324882ad4e13bad1b5bf45"},"directory":"@PROJECT@/uploaded","directory_inode":2452179}', 'af4e2def25fa2f8823224e30b37209fbb671b44bde324882ad4e13bad1b5bf45', '5312640474ca26c9217ef9b54eb8054237a25ee4a5d9a7a8fb73b6890d2a7453 {"name":"upload","version":"","digest":"9d4995b2cffe3e7ade6aaa6fe6f33726d4adace8e1eebbfc439d31b90ab3d5c4","finally_count":null,"on_failure":null,"groups":{},"classes":[],"limits":[],"params":{},"concurrency":null,"tasks":{"shared":[{"kind":"job","role":"task","task_queue":"job","spec":"{\"inputs\":[\"data.txt\",\"empty.txt\"],\"shell\":\"cat {{ inputs }}\",\"code\":\"af4e2def25fa2f8823224e30b37209fbb671b44bde324882ad4e13bad1b5bf45\",\"directory\":\"@PROJECT@/uploaded\",\"directory_inode\":2452179}","priority":4,"slots":1,"references":{"names":["inputs"]}}],"policies":["{}"],"rows":[{"name":"show"}]}}', false);
INSERT INTO public.workflows VALUES ('acb7bc58117ddc3d55066ebfe46f25b93f898f2507295c927d0c8b5a42bcb248', '{"workflow":"payment","code":{"digest":"4b9f975a720978de8e8d9d14473a9ebb422e6dd8c0f5e07f14d6053071ba1452","python":"@PYTHON@"},"tasks":{"workflow":{"is_workflow_function":true,"target":"local","cache":false,"expected_duration":0.1,"retries":{"count":3,"delay":0,"on":["exit"]},"function":"payment:payment","kwargs":{}}},"directory":"@PROJECT@","directory_inode":@INODE@}', '4b9f975a720978de8e8d9d14473a9ebb422e6dd8c0f5e07f14d6053071ba1452', 'db998acd07442ad1678a66671ae0409854e99c89d34a1da88cd61a46808eb408 {"name":"payment","version":"","digest":"acb7bc58117ddc3d55066ebfe46f25b93f898f2507295c927d0c8b5a42bcb248","finally_count":null,"on_failure":null,"groups":{},"classes":[],"limits":[],"params":{},"concurrency":null,"tasks":{"shared":[{"kind":"job","role":"task","task_queue":"job","spec":"{\"argv\":[\"payment:payment\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"code\":\"4b9f975a720978de8e8d9d14473a9ebb422e6dd8c0f5e07f14d6053071ba1452\",\"function\":\"payment:payment\",\"is_workflow_function\":true,\"python\":\"@PYTHON@\",\"target\":\"local\"}","priority":4,"slots":1,"explicit_fields":["retries"],"is_constant":true}],"policies":["{\"expected_duration_s\":0.1,\"retries\":{\"count\":3,\"delay\":0.0,\"on\":[\"exit\"]},\"is_workflow_function\":true}"],"rows":[{"name":"workflow","uncached_reason":"it has cache: false"}]}}', false);
INSERT INTO public.workflows VALUES ('a025b93b2826ffea5cfd1a789dca8f1ed299c6fb9ce0a677463e4b464f63bb4f', '{"workflow":"words","publish":["total.txt"],"tasks":{"count":{"for_each":"texts/{name}.txt","inputs":"texts/{{ name }}.txt","outputs":"counts/{{ name }}.txt","shell":"wc -w < {{ inputs }} > {{ outputs }}"},"total":{"inputs":"counts/*.txt","outputs":"total.txt","shell":"[ \"$WARRENER_ATTEMPT\" -gt 1 ] || while [ -d \"$PWD\" ]; do sleep 1; done\nawk ''{n += $1} END {print n}'' {{ inputs }} > {{ outputs }}\n"}},"directory":"@PROJECT@","directory_inode":@INODE@,"source_paths":["texts/*.txt"]}', NULL, 'ef79c601417fa633d1914a7e07b377b4de3091e97e34b41bc0423f1ebc6bc2a4 {"name":"words","version":"","digest":"a025b93b2826ffea5cfd1a789dca8f1ed299c6fb9ce0a677463e4b464f63bb4f","finally_count":null,"on_failure":null,"groups":{},"classes":[],"limits":[],"params":{},"concurrency":null,"tasks":{"shared":[{"kind":"job","role":"task","task_queue":"job","spec":"{\"inputs\":[\"texts/{{ name }}.txt\"],\"outputs\":[\"counts/{{ name }}.txt\"],\"shell\":\"wc -w < {{ inputs }} > {{ outputs }}\",\"file_layout\":{\"inputs\":0,\"outputs\":0},\"needs_directory\":true,\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"results_dir\":\"results\"}","is_unresolved":true,"priority":4,"slots":1,"references":{"names":["inputs","name","outputs"]},"for_each":[{"as":"name","source":{"directory":"@PROJECT@","directory_inode":@INODE@,"needs_directory":true,"pattern":"texts/{name}.txt"},"outputs":["counts/{{ name }}.txt"],"keys":["name"]},{},false],"data":{"item_data":{"cache":{"key":"auto","scope":"task","version":1,"inputs":"digest","is_default":true}}}},{"kind":"job","role":"task","task_queue":"job","spec":"{\"inputs\":[\"counts/*.txt\"],\"outputs\":[\"total.txt\"],\"shell\":\"[ \\\"$WARRENER_ATTEMPT\\\" -gt 1 ] || while [ -d \\\"$PWD\\\" ]; do sleep 1; done\\nawk ''{n += $1} END {print n}'' {{ inputs }} > {{ outputs }}\\n\",\"file_layout\":{\"inputs\":0,\"outputs\":0},\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"results_dir\":\"results\",\"produced\":[\"counts/*.txt\"],\"companion_outputs\":[\"counts/*.txt\"]}","priority":4,"slots":1,"references":{"names":["inputs","outputs"]}},{"kind":"stage","role":"publish","task_queue":"stage","spec":"{\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"publish\":{\"files\":[\"total.txt\"]}}","slots":1,"is_constant":true}],"policies":["{\"uses_events\":true}","{}","{\"join\":\"none_failed\"}"],"rows":[{"name":"count"},{"name":"total","shared":1,"policy":1,"needs":[0],"uncached_reason":"it uses WARRENER_ATTEMPT","file_needs":[0],"inferred_needs":[0]},{"name":"warrener.publish","shared":2,"policy":2,"needs":[1],"file_needs":[1],"inferred_needs":[1]}]}}', false);
INSERT INTO public.workflows VALUES ('1a5555c6dee2ad9691f7cda586da49b5b1c2c691486df19a00494f3e15ace43a', '{"workflow":"squares","code":{"digest":"4d39a842cd80294729e778a0b882463cdc643d3874ea5e6fcb68af65708e12f6","python":"@PYTHON@"},"tasks":{"workflow":{"is_workflow_function":true,"target":"local","cache":false,"expected_duration":0.1,"retries":{"count":3,"delay":0,"on":["exit"]},"function":"squares:squares","kwargs":{}}},"directory":"@PROJECT@","directory_inode":@INODE@}', '4d39a842cd80294729e778a0b882463cdc643d3874ea5e6fcb68af65708e12f6', '2e36597856a55c121201820e0fb877a1166c32edfbd3be944d18c21051bbc172 {"name":"squares","version":"","digest":"1a5555c6dee2ad9691f7cda586da49b5b1c2c691486df19a00494f3e15ace43a","finally_count":null,"on_failure":null,"groups":{},"classes":[],"limits":[],"params":{},"concurrency":null,"tasks":{"shared":[{"kind":"job","role":"task","task_queue":"job","spec":"{\"argv\":[\"squares:squares\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"code\":\"4d39a842cd80294729e778a0b882463cdc643d3874ea5e6fcb68af65708e12f6\",\"function\":\"squares:squares\",\"is_workflow_function\":true,\"python\":\"@PYTHON@\",\"target\":\"local\"}","priority":4,"slots":1,"explicit_fields":["retries"],"is_constant":true}],"policies":["{\"expected_duration_s\":0.1,\"retries\":{\"count\":3,\"delay\":0.0,\"on\":[\"exit\"]},\"is_workflow_function\":true}"],"rows":[{"name":"workflow","uncached_reason":"it has cache: false"}]}}', false);
INSERT INTO public.workflows VALUES ('7e3884612db432e6b1889eed4aee28179f98636a399da2fd5bf2b107a7e894a6', '{"workflow":"approval","tasks":{"ship":{"approve":{},"shell":"echo shipped"}},"directory":"@PROJECT@","directory_inode":@INODE@}', NULL, '04c9b246f3b1fe42eceef2ce8b892d1f9767b4555ef0d7d99fa2e0a509cb9c24 {"name":"approval","version":"","digest":"7e3884612db432e6b1889eed4aee28179f98636a399da2fd5bf2b107a7e894a6","finally_count":null,"on_failure":null,"groups":{},"classes":[],"limits":[],"params":{},"concurrency":null,"tasks":{"shared":[{"kind":"job","role":"task","task_queue":"job","spec":"{\"argv\":[\"bash\",\"-e\",\"-u\",\"-o\",\"pipefail\",\"-c\",\"echo shipped\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@}","priority":4,"slots":1,"is_constant":true}],"policies":["{\"approve\":{}}"],"rows":[{"name":"ship"}]}}', false);
INSERT INTO public.workflows VALUES ('c6486503d0a0e4a0f1bc4cd720eff06fafd8a89474be1bca92e0ef8eeb10dd36', '{"workflow":"retry","tasks":{"flaky":{"retries":{"count":1,"delay":"1h"},"shell":"test \"$WARRENER_ATTEMPT\" = 2"}},"directory":"@PROJECT@","directory_inode":@INODE@}', NULL, 'b24e9765140791c903232e68179ea376fb4983a225fabd1f75186f48973e7e89 {"name":"retry","version":"","digest":"c6486503d0a0e4a0f1bc4cd720eff06fafd8a89474be1bca92e0ef8eeb10dd36","finally_count":null,"on_failure":null,"groups":{},"classes":[],"limits":[],"params":{},"concurrency":null,"tasks":{"shared":[{"kind":"job","role":"task","task_queue":"job","spec":"{\"argv\":[\"bash\",\"-e\",\"-u\",\"-o\",\"pipefail\",\"-c\",\"test \\\"$WARRENER_ATTEMPT\\\" = 2\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@}","priority":4,"slots":1,"explicit_fields":["retries"],"is_constant":true}],"policies":["{\"retries\":{\"count\":1,\"delay\":3600.0}}"],"rows":[{"name":"flaky"}]}}', false);
INSERT INTO public.workflows VALUES ('63940e11b96f3ddc0d4d61ce01bdbc932638f98504a013009af7a7732df1686b', '{"workflow":"login","tasks":{"connect":{"approve":{},"env":{"TOKEN":"secret://token"},"shell":"test \"$TOKEN\" = recorded-password"}},"directory":"@PROJECT@","directory_inode":@INODE@}', NULL, '30d541af0de48fdb4980071d9df561df9891d2f6a373b7018b160b91de53e0da {"name":"login","version":"","digest":"63940e11b96f3ddc0d4d61ce01bdbc932638f98504a013009af7a7732df1686b","finally_count":null,"on_failure":null,"groups":{},"classes":[],"limits":[],"params":{},"concurrency":null,"tasks":{"shared":[{"kind":"job","role":"task","task_queue":"job","spec":"{\"argv\":[\"bash\",\"-e\",\"-u\",\"-o\",\"pipefail\",\"-c\",\"test \\\"$TOKEN\\\" = recorded-password\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"secrets\":{\"TOKEN\":\"secret://token\"}}","priority":4,"slots":1,"is_constant":true}],"policies":["{\"approve\":{}}"],"rows":[{"name":"connect"}]}}', false);
INSERT INTO public.workflows VALUES ('8f6582a695e06a55170bc8b28d96225d426daf33304b6640296bc1909a793e85', '{"workflow":"spooled","tasks":{"report":{"shell":"echo ''{\"crash_after_spooling\": true}'' > \"$WARRENER_OUTPUT\"\necho only in the spool\n"}},"directory":"@PROJECT@","directory_inode":@INODE@}', NULL, '0ae8e3137190a630f04e623ecf40a5699e2eb58d4c679fcc2a190885354ce836 {"name":"spooled","version":"","digest":"8f6582a695e06a55170bc8b28d96225d426daf33304b6640296bc1909a793e85","finally_count":null,"on_failure":null,"groups":{},"classes":[],"limits":[],"params":{},"concurrency":null,"tasks":{"shared":[{"kind":"job","role":"task","task_queue":"job","spec":"{\"argv\":[\"bash\",\"-e\",\"-u\",\"-o\",\"pipefail\",\"-c\",\"echo ''{\\\"crash_after_spooling\\\": true}'' > \\\"$WARRENER_OUTPUT\\\"\\necho only in the spool\\n\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@}","priority":4,"slots":1,"is_constant":true}],"policies":["{}"],"rows":[{"name":"report"}]}}', false);
SELECT pg_catalog.setval('public.alerts_id_seq', 7, true);
SELECT pg_catalog.setval('public.audit_entries_id_seq', 5, true);
SELECT pg_catalog.setval('public.audit_events_id_seq', 20, true);
SELECT pg_catalog.setval('public.changes', 45, true);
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
