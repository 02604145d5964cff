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
INSERT INTO public.attempts VALUES ('f1a6vcvhr4pdqx00', 0, 1, 'retry', 'job-laptop', 1767614539506154, 1767614539527693, 1767614539706746, 'exit', 'the command ended with exit code 1', 1, false, 1767614539506154, NULL, NULL, NULL);
INSERT INTO public.audit_events VALUES (1767614520006460, 'local', '', '', '', 'POST', '/api/v1/login-codes', 201, '{}', 1, 1);
INSERT INTO public.audit_events VALUES (1767614529099923, 'local', '', '', 'default', 'POST', '/api/v1/deployments', 200, '{"dry_run":["true"],"workflow":["nightly"]}', 1, 2);
INSERT INTO public.audit_events VALUES (1767614529260747, 'local', '', '', 'default', 'POST', '/api/v1/deployments', 200, '{"workflow":["nightly"]}', 1, 3);
INSERT INTO public.audit_events VALUES (1767614531333887, 'local', '', '', 'default', 'POST', '/api/v1/runs', 202, '{"owner":["root"],"runs":["6jsc0cvhr4md6900"]}', 1, 4);
INSERT INTO public.audit_events VALUES (1767614535724949, 'local', '', '', 'default', 'PUT', '/api/v1/uploads/manifests/6dd8ef52393fe1868e3325c6648c43fc90bb684fc413e92506c5920003415c82', 200, '{}', 1, 5);
INSERT INTO public.audit_events VALUES (1767614535752388, 'local', '', '', 'default', 'POST', '/api/v1/runs', 202, '{"owner":["root"],"runs":["ndrszcvhr4ngdz00"]}', 1, 6);
INSERT INTO public.audit_events VALUES (1767614538107210, 'local', '', '', 'default', 'POST', '/api/v1/runs', 202, '{"owner":["root"],"runs":["qs07tcvhr4p2sr00"]}', 1, 7);
INSERT INTO public.audit_events VALUES (1767614539505590, 'local', '', '', 'default', 'POST', '/api/v1/runs', 202, '{"owner":["root"],"runs":["f1a6vcvhr4pdqx00"]}', 1, 8);
INSERT INTO public.cache_stats VALUES ('default', 2, 0, 0, 2, 0, 0);
INSERT INTO public.deployed VALUES ('default/nightly', 1, 'ef5a76d942a9a0e4fed8d0392067f9110265d6b20463776fa356280350753469', '{"schedule":{"cron":"0 3 * * *","until":"2026-01-07","misfire":"all"}}', 1767614529195806, 'root', 'root', 1767614529195806);
INSERT INTO public.history VALUES ('ndrszcvhr4ngdz00', 0, '{"calls":[["square[0]","eaeb0f0edcc4aecbb11b240c-1","square(n=2)",1],["square[1]","a1a22b62592fb01d6a2b296a-1","square(n=3)",2]]}');
INSERT INTO public.history VALUES ('ndrszcvhr4ngdz00', 1, '{"name":"square[1]","state":"succeeded","output":9,"manifest":""}');
INSERT INTO public.history VALUES ('ndrszcvhr4ngdz00', 2, '{"name":"square[0]","state":"succeeded","output":4,"manifest":""}');
INSERT INTO public.history VALUES ('ndrszcvhr4ngdz00', 3, '{"calls":[["approve","1d7872483c4943cafd540e36-1","approve()",3]]}');
INSERT INTO public.inbox_items VALUES (11, 'runs', '', '[["runs:default/retry",""]]', 1767614539506154);
INSERT INTO public.installation VALUES (1, 1, NULL, '102b559796f2382ae3703910611c85d174967e401fe32d058bdfca0fe1b0086a');
INSERT INTO public.items VALUES ('6jsc0cvhr4md6900', 0, 0, '[["a",{"name":"a"},[],["counts/a.txt"],"",{},false],["b",{"name":"b"},[],["counts/b.txt"],"",{},false]]');
INSERT INTO public.journal VALUES (1, 0);
INSERT INTO public.login_codes VALUES ('66a3a3e79e855252385fac847dedce063e5bbe578ac3ad70982ce938bafdaf0e', 1767700919982888, 'local', NULL);
INSERT INTO public.maps VALUES ('6jsc0cvhr4md6900', 0, 0, 5, 2, 2, 2, 0, false);
INSERT INTO public.needs VALUES ('6jsc0cvhr4md6900', 0, 1, NULL, NULL);
INSERT INTO public.needs VALUES ('6jsc0cvhr4md6900', 1, 2, NULL, NULL);
INSERT INTO public.needs VALUES ('ndrszcvhr4ngdz00', 2, 3, NULL, NULL);
INSERT INTO public.outbox VALUES ('2ghzrs8x2ven38wn', 0, 'warrener.dispatches', 'job', 'dispatches/1', '\x7b226b696e64223a22646973706174636865732f31222c22746f223a226a6f62222c22657870697265735f6174223a22323032362d30312d30355431323a30333a31392e3530363135342b30303a3030222c226b6964223a2236363866353338323766363334656139222c226973737565645f6174223a22323032362d30312d30355431323a30323a31392e3530363135342b30303a3030222c22636c61696d223a747275652c227265706f72745f7368617264223a302c2264697370617463686573223a5b7b2272756e223a2266316136766376687234706471783030222c226e223a302c22617474656d7074223a312c227461736b5f6e616d65223a22666c616b79222c22776f726b666c6f77223a227265747279222c227461736b5f6b696e64223a226a6f62222c227072696f72697479223a342c22736c6f7473223a312c226f6e5f6c6f7374223a227265747279222c2274696d656f75745f73223a6e756c6c2c226c656173655f73223a33302e302c22626f6479223a7b2261726776223a5b2262617368222c222d65222c222d75222c222d6f222c22706970656661696c222c222d63222c2274657374205c222457415252454e45525f415454454d50545c22203d2032225d2c226469726563746f7279223a222f746d702f746d707066316162346c642f706f737467726573716c222c226469726563746f72795f696e6f6465223a323434323036377d7d5d7d', 4, true, NULL, '{"signature": "17c5d1e3d04794c840c40bcfc17453d20d545918d81bd4e0c96a4c41b9f2ec2def210435efbf6d7a5106622d204f5d248d8b15b8d0529872c6fda00154928f0b"}');
INSERT INTO public.outbox VALUES ('4p6eag5c6epb96hd', 0, 'warrener.events', 'runs', 'events/1', '\x7b226b696e64223a226576656e74732f31222c226576656e7473223a5b7b2272756e223a2266316136766376687234706471783030222c226f776e6572223a22726f6f74222c226b6579223a223665353531323665346431643133656335613631222c227374617465223a2272756e6e696e67222c226174223a22323032362d30312d30355431323a30323a31392e3530363135345a227d5d7d', 4, false, NULL, '{}');
INSERT INTO public.resource_suggestions VALUES ('default', 'words', 'count', 1767571200000000, 268435456, 60);
INSERT INTO public.resource_suggestions VALUES ('default', 'squares', 'square', 1767571200000000, 268435456, 60);
INSERT INTO public.results VALUES ('9e2b8a9e2e1613aca23071b3074c08da770e890b7cf5f0b48dcf4523e837a960', 'default', 'words', 'count[b]', '6jsc0cvhr4md6900', 6, '6jsc0cvhr4md6900', 'm7pakefw034jv39t', 1767614534073607, '{"exit_code":0}', NULL, false, 1, 'ba944cb17412a141b01e014a51f50654', 1767614534073607, '{"command":"dffac05d09ff183b263538acc5059762","declared outputs":"e4bfad7d35f4b4ab7e38797e7f4571d2","cache version":"6b86b273ff34fce19d6b804eff5a3f57","file:the program wc":"55fcb9c5","file:texts/b.txt":"6da2ec43"}', '6jsc0cvhr4md6900', '["4b6aebd1e6001122cac4d85e5be9e092f2235946f9f04a45478872d3fe53321b","ebb3c7548fe2013bdbcdbc5aae860c3b","77fd01ab36147afdd786f42f95450e5e0d74e754daed787e9e8cf73cfb8bf54d","8efd69e42ab57120c509221a9e5e7c62"]');
INSERT INTO public.results VALUES ('86a9f8cc5901d891b137561932d32743614a1b0d8fc8b4d394db86badaef4c8c', 'default', 'words', 'count[a]', '6jsc0cvhr4md6900', 5, '6jsc0cvhr4md6900', 'h3fc6a2rv4xwzth6', 1767614534315862, '{"exit_code":0}', NULL, false, 1, '4ead6013af580eab797e71f89a0e6535', 1767614534315862, '{"command":"1700f8aa11fb792fe7db2257d198315f","declared outputs":"1343b17252287d3953e59a5aebd5d384","cache version":"6b86b273ff34fce19d6b804eff5a3f57","file:the program wc":"55fcb9c5","file:texts/a.txt":"e0ab2ca1"}', '6jsc0cvhr4md6900', '["b50510b599b7846949a932ad2fc824ad5cef58d570ab72dfcd423dbe9e7e519d","f0c5b946edb2ea595fd58755ee391dc2","6127e69f4a91baff081385f04978c2ef5736a3cfc360f99dbdb069e582dadff4","8eb25e2e6939e0b6eb18e7e590d8b228"]');
INSERT INTO public.run_times VALUES ('squares', 'square', 0.07100000000355067, 1767614539563611);
INSERT INTO public.run_times VALUES ('words', 'count', 0.3098799999969196, 1767614539563611);
INSERT INTO public.runs VALUES ('6jsc0cvhr4md6900', 0, 'root', 'bb571b0c1df947f08a30', 'words', '05cd8c9751164fdc9738d9303f8717ce47e394422f74b2904d216990bfad0ff2', '{}', NULL, NULL, 'running', 1767614531225124, 7, 2, 0, 0, 'local', 'd308', NULL, 'default', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, false, false, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, true, 1, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, '162552bd63665a54f8b507989a98ca61', NULL);
INSERT INTO public.runs VALUES ('ndrszcvhr4ngdz00', 0, 'root', 'f4f94f5bbb4e8be40bbb', 'squares', 'acd38a3636f058efb4b6a74d157f2680ddb7586b8e5aa908fa41b6e9f20ee316', '{}', NULL, NULL, 'running', 1767614535735171, 4, 2, 0, 0, 'local', 'd308', NULL, 'default', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, false, false, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 1, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, '520195dc0124a4ad01dc189debeb261c', NULL);
INSERT INTO public.runs VALUES ('qs07tcvhr4p2sr00', 0, 'root', '053ecc32d47b6c97ab2e', 'approval', '70f694bfbf4749614dcb950cdc4298bc3cc0077b6360a4922bcf5335fa41f114', '{}', NULL, NULL, 'running', 1767614538087458, 1, 1, 0, 0, NULL, NULL, NULL, 'default', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, false, false, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, '3ea22f9cd4a306134c9ba8f8141dd28d', NULL);
INSERT INTO public.runs VALUES ('f1a6vcvhr4pdqx00', 0, 'root', '6e55126e4d1d13ec5a61', 'retry', '6915829258545c18392619d5e9bdb3ad4951359beabb546613673fe6eaeb7ab2', '{}', NULL, NULL, 'running', 1767614539487654, 1, 1, 0, 0, 'local', 'd308', NULL, 'default', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, false, false, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, '97ac424860d68b14ee6846eb16bbbc13', NULL);
INSERT INTO public.schedules VALUES ('default/nightly', 0, 1767614529195806, 1767668400000000, 1767668400000000, 0, NULL, false, NULL, '', 1);
INSERT INTO public.schema_version VALUES (1, '0.2.0');
INSERT INTO public.shards VALUES (0, NULL, 2, 10, 1767614538933203);
INSERT INTO public.targets VALUES (0, '{"allow_any_options":true,"local_capacity":{"cpus":2,"memory":25272778752}}', 'default', 1767614517705396);
INSERT INTO public.tasks VALUES ('6jsc0cvhr4md6900', 2, 0, 'warrener.publish', 'stage', 'stage', 'words', '{"directory":"@PROJECT@","directory_inode":@INODE@,"publish":{"files":["total.txt"]}}', false, '{"join":"none_failed"}', '[]', 0, 1, 253370764800000000, 0, 'waiting', 1, 9, -1, NULL, NULL, NULL, 0, 0, 0, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 'default', NULL, NULL, NULL, NULL, 0, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 1, 'root');
INSERT INTO public.tasks VALUES ('6jsc0cvhr4md6900', 3, 0, 'count[]', 'stage', 'stage', 'words', '{"source":{"directory":"@PROJECT@","directory_inode":@INODE@,"needs_directory":true,"pattern":"texts/{name}.txt","task_queue":"job"},"max_items":100000,"item_count":2,"item_bytes":8192,"is_complete":true}', false, '{"allow_failure":true,"repeats":true}', '[]', 4, 1, 253370764800000000, 0, 'succeeded', 0, 5, -3, 1767614531465118, 1767614531465118, NULL, 1, 0, 0, 'stage-laptop', 'cvhr4h91ysgdhdbc', 1767614531465118, 1767614531687545, 1767614531863098, NULL, NULL, NULL, 'null', 'default', NULL, NULL, NULL, 0, 0, NULL, NULL, NULL, '["","","","9077166d8e2c616653734f856bf25f85"]', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 5, 'root');
INSERT INTO public.tasks VALUES ('6jsc0cvhr4md6900', 7, 0, 'count[a][inputs][]', 'job', 'job?slocal~d308', 'words', '{"files_request":{}}', false, '{"expected_duration_s":0.1,"allow_failure":true}', '[]', 4, 1, 253370764800000000, 0, 'succeeded', 0, 5, -3, 1767614531980429, 1767614531980429, NULL, 1, 0, 0, 'job-laptop', 'cvhr4hcea9wggap0', 1767614531980429, 1767614532043822, 1767614532644190, NULL, NULL, 0, 'null', 'default', NULL, NULL, NULL, 5, 2048, NULL, '{"waiters":[5,6]}', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 8, 'root');
INSERT INTO public.tasks VALUES ('6jsc0cvhr4md6900', 0, 0, 'count', 'job', 'job', 'words', '{"template":{"inputs":["texts/{{ name }}.txt"],"outputs":["counts/{{ name }}.txt"],"shell":"wc -w < {{ inputs }} > {{ outputs }}","file_layout":{"inputs":0,"outputs":0},"needs_directory":true,"directory":"@PROJECT@","directory_inode":@INODE@,"results_dir":"results"},"task":"count","kind":"job","task_numbers":{},"known":{"params":{},"run":{}},"attempt":true,"item_data":{"cache":{"key":"auto","scope":"task","version":1,"inputs":"digest","is_default":true}},"for_each":{"as":"name","source":{"directory":"@PROJECT@","directory_inode":@INODE@,"needs_directory":true,"pattern":"texts/{name}.txt"},"outputs":["counts/{{ name }}.txt"],"keys":["name"]}}', true, '{"uses_events":true}', '[]', 4, 1, 253370764800000000, 1, 'succeeded', 0, 5, -3, NULL, NULL, NULL, 0, 0, 0, NULL, NULL, NULL, NULL, 1767614533790649, NULL, NULL, NULL, NULL, 'default', NULL, NULL, NULL, NULL, 0, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 12, 'root');
INSERT INTO public.tasks VALUES ('6jsc0cvhr4md6900', 1, 0, 'total', 'job', 'job?slocal~d308', 'words', '{"argv":["bash","-e","-u","-o","pipefail","-c","LC_COLLATE=C; [ \"$WARRENER_ATTEMPT\" -gt 1 ] || while [ -d \"$PWD\" ]; do sleep 1; done\nawk ''{n += $1} END {print n}'' ''counts/''*''.txt'' > ''total.txt''\n"],"directory":"@PROJECT@","directory_inode":@INODE@,"inputs":["counts/*.txt"],"produced":["counts/*.txt"],"companion_outputs":["counts/*.txt"],"outputs":["total.txt"]}', false, '{}', '[]', 4, 1, 253370764800000000, 1, 'running', 0, 5, -2, 1767614533790649, 1767614531980429, 1767614569306081, 1, 0, 0, 'job-laptop', 'cvhr4hcea9wggap0', 1767614533790649, 1767614534306081, NULL, NULL, NULL, NULL, NULL, 'default', NULL, NULL, NULL, NULL, 0, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 13, 'root');
INSERT INTO public.tasks VALUES ('6jsc0cvhr4md6900', 6, 0, 'count[b]', 'job', 'job?slocal~d308', 'words', '{"template":{"inputs":["texts/{{ name }}.txt"],"outputs":["counts/{{ name }}.txt"],"shell":"wc -w < {{ inputs }} > {{ outputs }}","file_layout":{"inputs":0,"outputs":0},"needs_directory":true,"directory":"@PROJECT@","directory_inode":@INODE@,"results_dir":"results"},"task":"count","kind":"job","task_numbers":{},"known":{"params":{},"run":{}},"attempt":true,"data":{"cache":{"key":"auto","scope":"task","version":1,"inputs":"digest","is_default":true}},"item":{"name":"b"}}', true, '{"allow_failure":true,"uses_events":true}', '[]', 4, 1, 253370764800000000, 0, 'succeeded', 0, 5, -3, 1767614532984489, 1767614531980429, NULL, 1, 0, 0, 'job-laptop', 'cvhr4hcea9wggap0', 1767614532984489, 1767614533060570, 1767614533764511, NULL, NULL, 0, '{"exit_code":0}', 'default', NULL, NULL, NULL, 0, 0, NULL, '{"input_digest":"8efd69e42ab57120c509221a9e5e7c62","input_parts":{"the program wc":"55fcb9c5","texts/b.txt":"6da2ec43"},"cache_key":"9e2b8a9e2e1613aca23071b3074c08da770e890b7cf5f0b48dcf4523e837a960","first_lookup_at":"2026-01-05T12:02:12.644190+00:00","leader_ticket":"m7pakefw034jv39t"}', NULL, '["4b6aebd1e6001122cac4d85e5be9e092f2235946f9f04a45478872d3fe53321b","ebb3c7548fe2013bdbcdbc5aae860c3b","77fd01ab36147afdd786f42f95450e5e0d74e754daed787e9e8cf73cfb8bf54d","8efd69e42ab57120c509221a9e5e7c62"]', 'no earlier result', NULL, NULL, NULL, NULL, NULL, NULL, NULL, 11, 'root');
INSERT INTO public.tasks VALUES ('6jsc0cvhr4md6900', 5, 0, 'count[a]', 'job', 'job?slocal~d308', 'words', '{"template":{"inputs":["texts/{{ name }}.txt"],"outputs":["counts/{{ name }}.txt"],"shell":"wc -w < {{ inputs }} > {{ outputs }}","file_layout":{"inputs":0,"outputs":0},"needs_directory":true,"directory":"@PROJECT@","directory_inode":@INODE@,"results_dir":"results"},"task":"count","kind":"job","task_numbers":{},"known":{"params":{},"run":{}},"attempt":true,"data":{"cache":{"key":"auto","scope":"task","version":1,"inputs":"digest","is_default":true}},"item":{"name":"a"}}', true, '{"allow_failure":true,"uses_events":true}', '[]', 4, 1, 253370764800000000, 0, 'succeeded', 0, 5, -3, 1767614532984489, 1767614531980429, NULL, 1, 0, 0, 'job-laptop', 'cvhr4hcea9wggap0', 1767614532984489, 1767614533060570, 1767614533790649, NULL, NULL, 0, '{"exit_code":0}', 'default', NULL, NULL, NULL, 0, 0, NULL, '{"input_digest":"8eb25e2e6939e0b6eb18e7e590d8b228","input_parts":{"the program wc":"55fcb9c5","texts/a.txt":"e0ab2ca1"},"cache_key":"86a9f8cc5901d891b137561932d32743614a1b0d8fc8b4d394db86badaef4c8c","first_lookup_at":"2026-01-05T12:02:12.644190+00:00","leader_ticket":"h3fc6a2rv4xwzth6"}', NULL, '["b50510b599b7846949a932ad2fc824ad5cef58d570ab72dfcd423dbe9e7e519d","f0c5b946edb2ea595fd58755ee391dc2","6127e69f4a91baff081385f04978c2ef5736a3cfc360f99dbdb069e582dadff4","8eb25e2e6939e0b6eb18e7e590d8b228"]', 'no earlier result', NULL, NULL, NULL, NULL, NULL, NULL, NULL, 12, 'root');
INSERT INTO public.tasks VALUES ('ndrszcvhr4ngdz00', 0, 0, 'workflow', 'job', 'job?slocal~d308', 'squares', '{"argv":["squares:squares"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"6dd8ef52393fe1868e3325c6648c43fc90bb684fc413e92506c5920003415c82","function":"squares:squares","is_driver":true,"python":"@PYTHON@","target":"local"}', false, '{"expected_duration_s":0.1,"retries":{"count":3,"delay":0.0,"on":["exit"]},"is_driver":true}', '[]', 4, 1, 253370764800000000, 0, 'deferred', 0, 5, -0.1, 1767614536862273, 1767614535752880, NULL, 2, 0, 0, 'job-laptop', 'cvhr4hcea9wggap0', 1767614536862273, 1767614536901042, NULL, NULL, NULL, NULL, NULL, 'default', NULL, NULL, NULL, NULL, 4096, 'calls', '{"driver":{"length":4,"calls":3,"ends":2,"wake_at":3,"delivered":3,"replayed":3}}', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 22, 'root');
INSERT INTO public.tasks VALUES ('ndrszcvhr4ngdz00', 3, 0, 'approve', 'wait', 'wait', 'squares', '{"question":"Add them?"}', false, '{"allow_failure":true,"is_call":true,"approve":{}}', '[]', 4, 1, 253370764800000000, 0, 'deferred', 0, 5, -1, NULL, NULL, NULL, 0, 0, 0, NULL, NULL, NULL, NULL, NULL, NULL, 'Add them?', NULL, NULL, 'default', NULL, NULL, NULL, NULL, 0, 'approval', '{"call":{"signature":"1d7872483c4943cafd540e36-1"}}', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 24, 'root');
INSERT INTO public.tasks VALUES ('f1a6vcvhr4pdqx00', 0, 0, 'flaky', 'job', 'job', 'retry', '{"argv":["bash","-e","-u","-o","pipefail","-c","test \"$WARRENER_ATTEMPT\" = 2"],"directory":"@PROJECT@","directory_inode":@INODE@}', false, '{"retries":{"count":1,"delay":3600.0}}', '[]', 4, 1, 253370764800000000, 0, 'waiting', 0, 5, -1, 1767614539506154, 1767614539506154, 1767617850232059, 1, 1, 0, NULL, NULL, NULL, NULL, NULL, 'exit', 'the command ended with exit code 1', 1, NULL, 'default', NULL, NULL, NULL, NULL, 0, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 29, 'root');
INSERT INTO public.tasks VALUES ('ndrszcvhr4ngdz00', 2, 0, 'square[1]', 'job', 'job?slocal~d308', 'squares', '{"argv":["squares:square"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"6dd8ef52393fe1868e3325c6648c43fc90bb684fc413e92506c5920003415c82","function":"squares:square","fingerprint":"9480037647cd9157dec1ea35f38ed32765c011918a625866bc0168c54000e2bc","gets_upstream":true,"python":"@PYTHON@","kwargs":{"n":{"$type":"result","value":3}}}', false, '{"allow_failure":true,"is_call":true,"group":"square"}', '["square"]', 4, 1, 253370764800000000, 0, 'succeeded', 0, 5, -1, 1767614536728817, 1767614535752880, NULL, 1, 0, 0, 'job-laptop', 'cvhr4hcea9wggap0', 1767614536728817, 1767614536757137, 1767614536852076, NULL, NULL, 0, '9', 'default', NULL, NULL, NULL, NULL, 0, NULL, '{"call":{"signature":"a1a22b62592fb01d6a2b296a-1","may_reuse":true}}', NULL, '["","","","4f53cda18c2baa0c0354bb5f9a3ecbe5"]', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 19, 'root');
INSERT INTO public.tasks VALUES ('ndrszcvhr4ngdz00', 1, 0, 'square[0]', 'job', 'job?slocal~d308', 'squares', '{"argv":["squares:square"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"6dd8ef52393fe1868e3325c6648c43fc90bb684fc413e92506c5920003415c82","function":"squares:square","fingerprint":"9480037647cd9157dec1ea35f38ed32765c011918a625866bc0168c54000e2bc","gets_upstream":true,"python":"@PYTHON@","kwargs":{"n":{"$type":"result","value":2}}}', false, '{"allow_failure":true,"is_call":true,"group":"square"}', '["square"]', 4, 1, 253370764800000000, 0, 'succeeded', 0, 5, -1, 1767614536728817, 1767614535752880, NULL, 1, 0, 0, 'job-laptop', 'cvhr4hcea9wggap0', 1767614536728817, 1767614536757137, 1767614536862273, NULL, NULL, 0, '4', 'default', NULL, NULL, NULL, NULL, 0, NULL, '{"call":{"signature":"eaeb0f0edcc4aecbb11b240c-1","may_reuse":true}}', NULL, '["","","","4f53cda18c2baa0c0354bb5f9a3ecbe5"]', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 20, 'root');
INSERT INTO public.tasks VALUES ('qs07tcvhr4p2sr00', 0, 0, 'ship', 'job', 'job', 'approval', '{"argv":["bash","-e","-u","-o","pipefail","-c","echo shipped"],"directory":"@PROJECT@","directory_inode":@INODE@}', false, '{"approve":{}}', '[]', 4, 1, 253370764800000000, 0, 'deferred', 0, 5, -1, NULL, NULL, NULL, 0, 0, 0, NULL, NULL, NULL, NULL, NULL, NULL, 'it is waiting for approval: warrener tasks approve', NULL, NULL, 'default', NULL, NULL, NULL, NULL, 0, 'approval', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 26, 'root');
INSERT INTO public.upload_chunks VALUES ('default', 'ef932ee0e12fcf3a468f6b2b7588767751798c26fbd63896be7ef32e11bfbc6e', 0, 3260758889, '\x7b2266696e6765727072696e7473223a207b22223a202262373130366161626163323039646332346130643566316665313566646264303130636265363333386566333133633334383263636637366237643830306161222c2022737175617265733a616464223a202232656234393333343461663636613339646337363063316465313830616539383764313231326164363265636538363138323465323533326366313032626638222c2022737175617265733a737175617265223a202239343830303337363437636439313537646563316561333566333865643332373635633031313931386136323538363662633031363863353430303065326263222c2022737175617265733a73717561726573223a202262373130366161626163323039646332346130643566316665313566646264303130636265363333386566333133633334383263636637366237643830306161227d2c2022736f667477617265223a207b7d7d');
INSERT INTO public.upload_chunks VALUES ('default', '39a2276dc0acc731152326ca78ab44c4e3366dd0136df6eb02498d8018dfa834', 0, 3266602548, '\x7b22737175617265732e7079223a2022737175617265732e7079227d');
INSERT INTO public.upload_chunks VALUES ('default', '31447a2d0e266cf4210f8a55a15ee3ce595522ad7487112de64d4299343b9c39', 0, 1757674450, '\x66726f6d2077617272656e657220696d706f727420617070726f76652c207461736b2c20776f726b666c6f770a0a0a407461736b0a64656620737175617265286e3a20696e7429202d3e20696e743a0a2020202072657475726e206e202a206e0a0a0a407461736b0a64656620616464286e756d626572733a206c6973745b696e745d29202d3e20696e743a0a2020202072657475726e2073756d286e756d62657273290a0a0a40776f726b666c6f770a64656620737175617265732829202d3e20696e743a0a202020206e756d62657273203d207371756172652e6d6170285b322c20335d290a2020202072657475726e20616464286e756d626572732920696620617070726f76652822416464207468656d3f222920656c736520300a');
INSERT INTO public.upload_chunks VALUES ('default', '6dd8ef52393fe1868e3325c6648c43fc90bb684fc413e92506c5920003415c82', 0, 3374369368, '\x5b5b222e77617272656e65722f66756e6374696f6e732f2e636174616c6f672e6a736f6e222c2266696c65222c3432302c3934363638343830303030303030303030302c3336322c2265663933326565306531326663663361343638663662326237353838373637373531373938633236666264363338393662653765663332653131626662633665222c22222c22222c22222c2d312c66616c73652c22225d2c5b222e77617272656e65722f66756e6374696f6e732f2e6f726967696e732e6a736f6e222c2266696c65222c3432302c3934363638343830303030303030303030302c32382c2233396132323736646330616363373331313532333236636137386162343463346533333636646430313336646636656230323439386438303138646661383334222c22222c22222c22222c2d312c66616c73652c22225d2c5b222e77617272656e65722f66756e6374696f6e732f737175617265732e7079222c2266696c65222c3432302c3934363638343830303030303030303030302c3238372c2233313434376132643065323636636634323130663861353561313565653363653539353532326164373438373131326465363464343239393334336239633339222c22222c22222c22222c2d312c66616c73652c22225d5d');
INSERT INTO public.uploads VALUES ('default', 'ef932ee0e12fcf3a468f6b2b7588767751798c26fbd63896be7ef32e11bfbc6e', 'r0d4amrh0ard8nf0', 362, 1767571200000000, 362, true, false);
INSERT INTO public.uploads VALUES ('default', '39a2276dc0acc731152326ca78ab44c4e3366dd0136df6eb02498d8018dfa834', 'hgfgprvvqqvee86r', 28, 1767571200000000, 28, true, false);
INSERT INTO public.uploads VALUES ('default', '31447a2d0e266cf4210f8a55a15ee3ce595522ad7487112de64d4299343b9c39', 'xey95hreana8n93j', 287, 1767571200000000, 287, true, false);
INSERT INTO public.uploads VALUES ('default', '6dd8ef52393fe1868e3325c6648c43fc90bb684fc413e92506c5920003415c82', 'k3njjt3bs1j4txgw', 477, 1767571200000000, 477, true, true);
INSERT INTO public.usage VALUES ('6jsc0cvhr4md6900', 6, 1, '{"memory_bytes":8179712,"cpu_s":0.008,"run_s":0.026,"read_bytes":0,"written_bytes":4096}', NULL);
INSERT INTO public.usage VALUES ('6jsc0cvhr4md6900', 5, 1, '{"memory_bytes":8183808,"cpu_s":0.008,"run_s":0.048,"read_bytes":0,"written_bytes":4096}', NULL);
INSERT INTO public.usage VALUES ('ndrszcvhr4ngdz00', 2, 1, '{"memory_bytes":14745600,"cpu_s":0.009,"run_s":0.018,"read_bytes":0,"written_bytes":4096}', NULL);
INSERT INTO public.usage VALUES ('ndrszcvhr4ngdz00', 1, 1, '{"memory_bytes":14585856,"cpu_s":0.009,"run_s":0.018,"read_bytes":0,"written_bytes":4096}', NULL);
INSERT INTO public.usage VALUES ('f1a6vcvhr4pdqx00', 0, 1, '{"memory_bytes":8196096,"cpu_s":0.005,"run_s":0.008,"read_bytes":0,"written_bytes":0}', NULL);
INSERT INTO public.waits VALUES ('6jsc0cvhr4md6900/5/cache', '6jsc0cvhr4md6900', 5, '6jsc0cvhr4md6900', 'default', 'h3fc6a2rv4xwzth6', '[{"type":"cache","key":"86a9f8cc5901d891b137561932d32743614a1b0d8fc8b4d394db86badaef4c8c","task_id":"4ead6013af580eab797e71f89a0e6535","parts":{"command":"1700f8aa11fb792fe7db2257d198315f","declared outputs":"1343b17252287d3953e59a5aebd5d384","cache version":"6b86b273ff34fce19d6b804eff5a3f57","file:the program wc":"55fcb9c5","file:texts/a.txt":"e0ab2ca1"},"force":false,"workflow":"words","task":"count[a]","queue_digest":"a6da3a57073d128c1cdd2dbb2454db26","handovers":0}]', 1767614532644190, NULL, '[{"counted":"executed"}]', '[]', 'cache miss (no earlier result); the key is 86a9f8cc5901d891b137561932d32743614a1b0d8fc8b4d394db86badaef4c8c', false, false, 'root', NULL, '');
INSERT INTO public.waits VALUES ('6jsc0cvhr4md6900/6/cache', '6jsc0cvhr4md6900', 6, '6jsc0cvhr4md6900', 'default', 'm7pakefw034jv39t', '[{"type":"cache","key":"9e2b8a9e2e1613aca23071b3074c08da770e890b7cf5f0b48dcf4523e837a960","task_id":"ba944cb17412a141b01e014a51f50654","parts":{"command":"dffac05d09ff183b263538acc5059762","declared outputs":"e4bfad7d35f4b4ab7e38797e7f4571d2","cache version":"6b86b273ff34fce19d6b804eff5a3f57","file:the program wc":"55fcb9c5","file:texts/b.txt":"6da2ec43"},"force":false,"workflow":"words","task":"count[b]","queue_digest":"a6da3a57073d128c1cdd2dbb2454db26","handovers":0}]', 1767614532644190, NULL, '[{"counted":"executed"}]', '[]', 'cache miss (no earlier result); the key is 9e2b8a9e2e1613aca23071b3074c08da770e890b7cf5f0b48dcf4523e837a960', false, false, 'root', NULL, '');
INSERT INTO public.workers VALUES ('stage-laptop', 'cvhr4h91ysgdhdbc', 'stage', '[]', 'local', 'laptop', NULL, 'up', '', 4, 4, 0, NULL, 0, 4.609619140625, 1, 46404, false, '{"cores":2,"memory_mib":24102,"gpus":0,"platform":"Linux x86_64","python":"3.11.7","software":["docker","gcc","git","python3","sbatch","ssh"],"labels":{},"targets":[],"gpu_model":"","gpu_memory_mib":0,"disk_mib":258019,"file_roots":["/"],"warrener":"0.2.0","build":""}', '[]', '[]', '{}', 1767614529802017, '019b8e0917f19e67d308');
INSERT INTO public.workers VALUES ('env-laptop', 'cvhr4h8p5a9460pj', 'env', '[]', 'local', 'laptop', NULL, 'up', '', 4, 4, 0, NULL, 0, 4.609619140625, 1, 46404, false, '{"cores":2,"memory_mib":24102,"gpus":0,"platform":"Linux x86_64","python":"3.11.7","software":["docker","gcc","git","python3","sbatch","ssh"],"labels":{},"targets":[],"gpu_model":"","gpu_memory_mib":0,"disk_mib":258019,"file_roots":["/"],"warrener":"0.2.0","build":""}', '[]', '[]', '{}', 1767614529802017, '019b8e0917f19e67d308');
INSERT INTO public.workers VALUES ('job-laptop', 'cvhr4hcea9wggap0', 'job', '[]', 'local', 'laptop', NULL, 'up', '', 4, 2, 0, NULL, 2, 4.2451171875, 1, 46502, false, '{"cores":2,"memory_mib":24102,"gpus":0,"platform":"Linux x86_64","python":"3.11.7","software":["docker","gcc","git","python3","sbatch","ssh"],"labels":{},"targets":["local"],"gpu_model":"","gpu_memory_mib":0,"disk_mib":258019,"file_roots":["/"],"warrener":"0.2.0","build":""}', '[]', '[]', '{}', 1767614539660073, '019b8e0917f19e67d308');
INSERT INTO public.workflows VALUES ('ef5a76d942a9a0e4fed8d0392067f9110265d6b20463776fa356280350753469', '{"workflow":"nightly","schedule":{"cron":"0 3 * * *","until":"2026-01-07","misfire":"all"},"tasks":{"report":{"inputs":"texts/a.txt","shell":"grep two {{ inputs }}"}},"directory":"@PROJECT@","directory_inode":@INODE@,"source_paths":["texts/a.txt"]}', NULL, 'bc81131037c274ef9462353db8e36e9bbfdeb116cdb1044ebb0487af49762493 [{"name":"nightly","version":"","digest":"ef5a76d942a9a0e4fed8d0392067f9110265d6b20463776fa356280350753469","finally_count":null,"on_failure":null,"groups":{},"total_task_count":1,"classes":[],"unbounded_groups":[],"_uncached_tasks":[],"limits":[],"params":{},"concurrency":null,"children":[],"tasks":{"shared":[{"kind":"job","task_queue":"job","spec":"{\"inputs\":[\"texts/a.txt\"],\"shell\":\"grep two {{ inputs }}\",\"file_layout\":{\"inputs\":0},\"needs_directory\":true,\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@}","priority":4,"slots":1,"references":{"names":["inputs"]}}],"policies":["{}"],"rows":[{"name":"report"}]}},{}]', false);
INSERT INTO public.workflows VALUES ('05cd8c9751164fdc9738d9303f8717ce47e394422f74b2904d216990bfad0ff2', '{"workflow":"words","publish":["total.txt"],"tasks":{"count":{"for_each":"texts/{name}.txt","inputs":"texts/{{ name }}.txt","outputs":"counts/{{ name }}.txt","shell":"wc -w < {{ inputs }} > {{ outputs }}"},"total":{"inputs":"counts/*.txt","outputs":"total.txt","shell":"[ \"$WARRENER_ATTEMPT\" -gt 1 ] || while [ -d \"$PWD\" ]; do sleep 1; done\nawk ''{n += $1} END {print n}'' {{ inputs }} > {{ outputs }}\n"}},"directory":"@PROJECT@","directory_inode":@INODE@,"source_paths":["texts/*.txt"]}', NULL, '10f526df10f48156bfad03816afb533426f40bc8fb22898b56088e290d36943a [{"name":"words","version":"","digest":"05cd8c9751164fdc9738d9303f8717ce47e394422f74b2904d216990bfad0ff2","finally_count":null,"on_failure":null,"groups":{},"total_task_count":3,"classes":[],"unbounded_groups":[],"_uncached_tasks":["total"],"limits":[],"params":{},"concurrency":null,"children":[],"tasks":{"shared":[{"kind":"job","task_queue":"job","spec":"{\"inputs\":[\"texts/{{ name }}.txt\"],\"outputs\":[\"counts/{{ name }}.txt\"],\"shell\":\"wc -w < {{ inputs }} > {{ outputs }}\",\"file_layout\":{\"inputs\":0,\"outputs\":0},\"needs_directory\":true,\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"results_dir\":\"results\"}","is_unresolved":true,"priority":4,"slots":1,"references":{"names":["inputs","name","outputs"]},"for_each":[{"as":"name","source":{"directory":"@PROJECT@","directory_inode":@INODE@,"needs_directory":true,"pattern":"texts/{name}.txt"},"outputs":["counts/{{ name }}.txt"],"keys":["name"]},{},false],"data":{"item_data":{"cache":{"key":"auto","scope":"task","version":1,"inputs":"digest","is_default":true}}}},{"kind":"job","task_queue":"job","spec":"{\"inputs\":[\"counts/*.txt\"],\"outputs\":[\"total.txt\"],\"shell\":\"[ \\\"$WARRENER_ATTEMPT\\\" -gt 1 ] || while [ -d \\\"$PWD\\\" ]; do sleep 1; done\\nawk ''{n += $1} END {print n}'' {{ inputs }} > {{ outputs }}\\n\",\"file_layout\":{\"inputs\":0,\"outputs\":0},\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"results_dir\":\"results\",\"produced\":[\"counts/*.txt\"],\"companion_outputs\":[\"counts/*.txt\"]}","priority":4,"slots":1,"references":{"names":["inputs","outputs"]}},{"kind":"stage","task_queue":"stage","spec":"{\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"publish\":{\"files\":[\"total.txt\"]}}","slots":1,"is_constant":true}],"policies":["{\"uses_events\":true}","{}","{\"join\":\"none_failed\"}"],"rows":[{"name":"count"},{"name":"total","shared":1,"policy":1,"needs":[0],"uncached_reason":"it uses WARRENER_ATTEMPT","file_needs":[0],"inferred_needs":[0]},{"name":"warrener.publish","shared":2,"policy":2,"needs":[1],"file_needs":[1],"inferred_needs":[1]}]}},{}]', false);
INSERT INTO public.workflows VALUES ('acd38a3636f058efb4b6a74d157f2680ddb7586b8e5aa908fa41b6e9f20ee316', '{"workflow":"squares","code":{"digest":"6dd8ef52393fe1868e3325c6648c43fc90bb684fc413e92506c5920003415c82","python":"@PYTHON@"},"tasks":{"workflow":{"is_driver":true,"target":"local","cache":false,"expected_duration":0.1,"retries":{"count":3,"delay":0,"on":["exit"]},"function":"squares:squares","kwargs":{}}},"directory":"@PROJECT@","directory_inode":@INODE@}', '6dd8ef52393fe1868e3325c6648c43fc90bb684fc413e92506c5920003415c82', 'ea1ffbbc3f882db10be18307ba098b79c2e65a45337bfff7a9c6197b0d84724d [{"name":"squares","version":"","digest":"acd38a3636f058efb4b6a74d157f2680ddb7586b8e5aa908fa41b6e9f20ee316","finally_count":null,"on_failure":null,"groups":{},"total_task_count":1,"classes":[],"unbounded_groups":[],"_uncached_tasks":["workflow"],"limits":[],"params":{},"concurrency":null,"children":[],"tasks":{"shared":[{"kind":"job","task_queue":"job","spec":"{\"argv\":[\"squares:squares\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"code\":\"6dd8ef52393fe1868e3325c6648c43fc90bb684fc413e92506c5920003415c82\",\"function\":\"squares:squares\",\"is_driver\":true,\"python\":\"@PYTHON@\",\"target\":\"local\"}","priority":4,"slots":1,"explicit_fields":["retries"],"is_constant":true}],"policies":["{\"expected_duration_s\":0.1,\"retries\":{\"count\":3,\"delay\":0.0,\"on\":[\"exit\"]},\"is_driver\":true}"],"rows":[{"name":"workflow","uncached_reason":"it has cache: false"}]}},{}]', false);
INSERT INTO public.workflows VALUES ('70f694bfbf4749614dcb950cdc4298bc3cc0077b6360a4922bcf5335fa41f114', '{"workflow":"approval","tasks":{"ship":{"approve":{},"shell":"echo shipped"}},"directory":"@PROJECT@","directory_inode":@INODE@}', NULL, 'fb5973ed9e880dab6c60eeca15c75e6c175d6bcf9dccdf40fe9a077e8a284849 [{"name":"approval","version":"","digest":"70f694bfbf4749614dcb950cdc4298bc3cc0077b6360a4922bcf5335fa41f114","finally_count":null,"on_failure":null,"groups":{},"total_task_count":1,"classes":[],"unbounded_groups":[],"_uncached_tasks":[],"limits":[],"params":{},"concurrency":null,"children":[],"tasks":{"shared":[{"kind":"job","task_queue":"job","spec":"{\"argv\":[\"bash\",\"-e\",\"-u\",\"-o\",\"pipefail\",\"-c\",\"echo shipped\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@}","priority":4,"slots":1,"is_constant":true}],"policies":["{\"approve\":{}}"],"rows":[{"name":"ship"}]}},{}]', false);
INSERT INTO public.workflows VALUES ('6915829258545c18392619d5e9bdb3ad4951359beabb546613673fe6eaeb7ab2', '{"workflow":"retry","tasks":{"flaky":{"retries":{"count":1,"delay":"1h"},"shell":"test \"$WARRENER_ATTEMPT\" = 2"}},"directory":"@PROJECT@","directory_inode":@INODE@}', NULL, '343b6e1428728762d77bc5a476e8751e5111485be0b3bca3d57cfce09cf45461 [{"name":"retry","version":"","digest":"6915829258545c18392619d5e9bdb3ad4951359beabb546613673fe6eaeb7ab2","finally_count":null,"on_failure":null,"groups":{},"total_task_count":1,"classes":[],"unbounded_groups":[],"_uncached_tasks":[],"limits":[],"params":{},"concurrency":null,"children":[],"tasks":{"shared":[{"kind":"job","task_queue":"job","spec":"{\"argv\":[\"bash\",\"-e\",\"-u\",\"-o\",\"pipefail\",\"-c\",\"test \\\"$WARRENER_ATTEMPT\\\" = 2\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@}","priority":4,"slots":1,"explicit_fields":["retries"],"is_constant":true}],"policies":["{\"retries\":{\"count\":1,\"delay\":3600.0}}"],"rows":[{"name":"flaky"}]}},{}]', false);
SELECT pg_catalog.setval('public.alerts_id_seq', 5, true);
SELECT pg_catalog.setval('public.audit_entries_id_seq', 1, false);
SELECT pg_catalog.setval('public.audit_events_id_seq', 8, true);
SELECT pg_catalog.setval('public.changes', 29, true);
SELECT pg_catalog.setval('public.dead_letters_id_seq', 1, false);
SELECT pg_catalog.setval('public.inbox_items_id_seq', 11, true);
SELECT pg_catalog.setval('public.notifications_id_seq', 1, false);
SELECT pg_catalog.setval('public.run_commands_id_seq', 1, false);
SELECT pg_catalog.setval('public.schedule_refreshes_id_seq', 1, true);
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
