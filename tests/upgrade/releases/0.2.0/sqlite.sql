BEGIN TRANSACTION;
CREATE TABLE alerts (
    id INTEGER NOT NULL,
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
CREATE TABLE api_tokens (
    id TEXT NOT NULL,
    digest TEXT NOT NULL,
    user TEXT NOT NULL,
    name TEXT NOT NULL,
    limited_to TEXT,
    created_at BIGINT NOT NULL,
    expires_at BIGINT NOT NULL,
    PRIMARY KEY (id)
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
INSERT INTO "attempts" VALUES('0ketmcvhr4dtyt00',0,1,'retry','job-laptop',1767614504563446,1767614504621484,1767614504997708,'exit','the command ended with exit code 1',1,0,1767614504563446,NULL,NULL,NULL);
CREATE TABLE audit_entries (
    run TEXT NOT NULL,
    action TEXT NOT NULL,
    at BIGINT NOT NULL,
    actor TEXT,
    reason TEXT,
    detail TEXT,
    problem TEXT,
    id INTEGER NOT NULL,
    PRIMARY KEY (id)
);
CREATE TABLE audit_events (
    at BIGINT NOT NULL,
    user TEXT NOT NULL,
    token_id TEXT NOT NULL,
    address TEXT NOT NULL,
    project TEXT DEFAULT 'default' NOT NULL,
    method TEXT NOT NULL,
    path TEXT NOT NULL,
    status INTEGER NOT NULL,
    detail TEXT NOT NULL,
    requests INTEGER NOT NULL,
    id INTEGER NOT NULL,
    PRIMARY KEY (id)
);
INSERT INTO "audit_events" VALUES(1767614427936156,'local','','','','POST','/api/v1/login-codes',201,'{}',1,1);
INSERT INTO "audit_events" VALUES(1767614439038602,'local','','','default','POST','/api/v1/deployments',200,'{"dry_run":["true"],"workflow":["nightly"]}',1,2);
INSERT INTO "audit_events" VALUES(1767614439198272,'local','','','default','POST','/api/v1/deployments',200,'{"workflow":["nightly"]}',1,3);
INSERT INTO "audit_events" VALUES(1767614446998487,'local','','','default','POST','/api/v1/runs',202,'{"owner":["root"],"runs":["10cehcvhr3z1r900"]}',1,4);
INSERT INTO "audit_events" VALUES(1767614476945004,'local','','','default','PUT','/api/v1/uploads/manifests/6dd8ef52393fe1868e3325c6648c43fc90bb684fc413e92506c5920003415c82',200,'{}',1,5);
INSERT INTO "audit_events" VALUES(1767614477206674,'local','','','default','POST','/api/v1/runs',202,'{"owner":["root"],"runs":["p3nbqcvhr475pr00"]}',1,6);
INSERT INTO "audit_events" VALUES(1767614498524823,'local','','','default','POST','/api/v1/runs',202,'{"owner":["root"],"runs":["0mem6cvhr4ccv000"]}',1,7);
INSERT INTO "audit_events" VALUES(1767614504559361,'local','','','default','POST','/api/v1/runs',202,'{"owner":["root"],"runs":["0ketmcvhr4dtyt00"]}',1,8);
CREATE TABLE backfills (
    id TEXT NOT NULL,
    begins_at BIGINT NOT NULL,
    ends_at BIGINT NOT NULL,
    parallel INTEGER NOT NULL,
    newest_first BOOLEAN NOT NULL,
    force BOOLEAN NOT NULL,
    task_class TEXT,
    total INTEGER NOT NULL,
    "by" TEXT NOT NULL,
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
CREATE TABLE buckets (
    name TEXT NOT NULL,
    tokens DOUBLE NOT NULL,
    at BIGINT NOT NULL,
    full_at BIGINT NOT NULL,
    PRIMARY KEY (name)
);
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
INSERT INTO "cache_stats" VALUES('default',2,0,0,2,0,0);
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
CREATE TABLE compacted_occurrences (
    schedule TEXT NOT NULL,
    day BIGINT NOT NULL,
    started INTEGER NOT NULL,
    skipped INTEGER NOT NULL,
    seconds BLOB NOT NULL,
    skipped_seconds BLOB NOT NULL,
    first_clock_at BIGINT,
    PRIMARY KEY (schedule, day)
);
CREATE TABLE configuration (
    name TEXT NOT NULL,
    value TEXT,
    version INTEGER NOT NULL,
    at BIGINT NOT NULL,
    PRIMARY KEY (name),
    CONSTRAINT configuration_version UNIQUE (version)
);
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
CREATE TABLE datasets (
    topic TEXT NOT NULL,
    project TEXT DEFAULT 'default' NOT NULL,
    versions BIGINT NOT NULL,
    newest_at BIGINT,
    fresh_s DOUBLE,
    due_at BIGINT,
    PRIMARY KEY (topic)
);
CREATE TABLE dead_letters (
    id INTEGER NOT NULL,
    message_id TEXT NOT NULL,
    reason TEXT NOT NULL,
    exchange TEXT NOT NULL,
    routing_key TEXT NOT NULL,
    kind TEXT NOT NULL,
    body BLOB NOT NULL,
    headers TEXT NOT NULL,
    at BIGINT NOT NULL,
    project TEXT DEFAULT 'default' NOT NULL,
    PRIMARY KEY (id),
    CONSTRAINT dead_letters_message UNIQUE (message_id)
);
CREATE TABLE deliveries (
    consumer TEXT NOT NULL,
    "offset" BIGINT NOT NULL,
    outcome TEXT NOT NULL,
    at BIGINT NOT NULL,
    "key" TEXT,
    detail TEXT NOT NULL,
    run TEXT,
    PRIMARY KEY (consumer, "offset")
);
CREATE TABLE deployed (
    schedule TEXT NOT NULL,
    version INTEGER NOT NULL,
    digest TEXT,
    rule TEXT,
    since BIGINT NOT NULL,
    owner TEXT NOT NULL,
    "by" TEXT NOT NULL,
    at BIGINT NOT NULL,
    PRIMARY KEY (schedule, version)
);
INSERT INTO "deployed" VALUES('default/nightly',1,'803ec6897f64053b81bf3d1f36abb2754bdb6c610164429315e1357ec54b07cc','{"schedule":{"cron":"0 3 * * *","until":"2026-01-07","misfire":"all"}}',1767614439073533,'root','root',1767614439073533);
CREATE TABLE email_addresses (
    owner TEXT NOT NULL,
    address TEXT,
    pending_address TEXT,
    code_digest TEXT,
    set_at BIGINT NOT NULL,
    PRIMARY KEY (owner)
);
CREATE TABLE entries (
    "offset" BIGINT NOT NULL,
    topic TEXT NOT NULL,
    "key" TEXT NOT NULL,
    body TEXT NOT NULL,
    at BIGINT NOT NULL,
    due_at BIGINT NOT NULL,
    PRIMARY KEY ("offset")
);
CREATE TABLE history (
    run TEXT NOT NULL,
    position INTEGER NOT NULL,
    entry TEXT NOT NULL,
    PRIMARY KEY (run, position)
);
INSERT INTO "history" VALUES('p3nbqcvhr475pr00',0,'{"calls":[["square[0]","eaeb0f0edcc4aecbb11b240c-1","square(n=2)",1],["square[1]","a1a22b62592fb01d6a2b296a-1","square(n=3)",2]]}');
INSERT INTO "history" VALUES('p3nbqcvhr475pr00',1,'{"name":"square[1]","state":"succeeded","output":9,"manifest":""}');
INSERT INTO "history" VALUES('p3nbqcvhr475pr00',2,'{"name":"square[0]","state":"succeeded","output":4,"manifest":""}');
INSERT INTO "history" VALUES('p3nbqcvhr475pr00',3,'{"calls":[["approve","1d7872483c4943cafd540e36-1","approve()",3]]}');
CREATE TABLE inbox (
    message_id TEXT NOT NULL,
    at BIGINT NOT NULL,
    PRIMARY KEY (message_id)
);
CREATE TABLE inbox_items (
    id INTEGER NOT NULL,
    type TEXT NOT NULL,
    subject TEXT NOT NULL,
    body TEXT NOT NULL,
    at BIGINT NOT NULL,
    PRIMARY KEY (id)
);
CREATE TABLE installation (
    id SMALLINT NOT NULL,
    shards SMALLINT NOT NULL,
    changes BIGINT,
    secrets_public_key TEXT,
    PRIMARY KEY (id)
);
INSERT INTO "installation" VALUES(1,1,26,'2897667f823f5b9cf7258fda4222fd5905590d7efc4d2cc93e77f10dfdbfed2f');
CREATE TABLE interests (
    topic TEXT NOT NULL,
    "key" TEXT NOT NULL,
    wait TEXT NOT NULL,
    PRIMARY KEY (topic, "key", wait)
);
CREATE TABLE items (
    run TEXT NOT NULL,
    n INTEGER NOT NULL,
    first INTEGER NOT NULL,
    items TEXT NOT NULL,
    PRIMARY KEY (run, n, first)
);
INSERT INTO "items" VALUES('10cehcvhr3z1r900',0,0,'[["a",{"name":"a"},[],["counts/a.txt"],"",{},false],["b",{"name":"b"},[],["counts/b.txt"],"",{},false]]');
CREATE TABLE journal (
    id SMALLINT NOT NULL,
    "offset" BIGINT NOT NULL,
    PRIMARY KEY (id)
);
INSERT INTO "journal" VALUES(1,0);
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
CREATE TABLE limits (
    name TEXT NOT NULL,
    maximum INTEGER NOT NULL,
    starts INTEGER,
    per_s DOUBLE,
    burst INTEGER,
    "by" TEXT NOT NULL,
    reason TEXT NOT NULL,
    at BIGINT NOT NULL,
    PRIMARY KEY (name)
);
CREATE TABLE links (
    name TEXT NOT NULL,
    role TEXT NOT NULL,
    topic TEXT NOT NULL,
    since BIGINT NOT NULL,
    PRIMARY KEY (name, role, topic)
);
CREATE TABLE login_codes (
    digest TEXT NOT NULL,
    expires_at BIGINT NOT NULL,
    user TEXT NOT NULL,
    token_id TEXT,
    PRIMARY KEY (digest)
);
INSERT INTO "login_codes" VALUES('f7bff5478693596cdb0913ea73221e8458940303b9eb44ed943c97e63ff8fe45',1767700826525681,'local',NULL);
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
INSERT INTO "maps" VALUES('10cehcvhr3z1r900',0,0,5,2,2,2,0,0);
CREATE TABLE needs (
    run TEXT NOT NULL,
    upstream INTEGER NOT NULL,
    n INTEGER NOT NULL,
    condition TEXT,
    cases TEXT,
    PRIMARY KEY (run, upstream, n)
);
INSERT INTO "needs" VALUES('10cehcvhr3z1r900',0,1,NULL,NULL);
INSERT INTO "needs" VALUES('10cehcvhr3z1r900',1,2,NULL,NULL);
INSERT INTO "needs" VALUES('p3nbqcvhr475pr00',2,3,NULL,NULL);
CREATE TABLE notifications (
    token TEXT NOT NULL,
    destination TEXT NOT NULL,
    "group" TEXT NOT NULL,
    content TEXT NOT NULL,
    opened_at BIGINT NOT NULL,
    due_at BIGINT NOT NULL,
    next_try_at BIGINT NOT NULL,
    window_s DOUBLE NOT NULL,
    tries INTEGER NOT NULL,
    sealed BOOLEAN NOT NULL,
    claimed_by TEXT,
    ended_at BIGINT,
    outcome TEXT,
    webhook TEXT,
    project TEXT DEFAULT 'default' NOT NULL,
    id INTEGER NOT NULL,
    PRIMARY KEY (id),
    CONSTRAINT notifications_token UNIQUE (token)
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
CREATE TABLE outbox (
    message_id TEXT NOT NULL,
    shard SMALLINT NOT NULL,
    exchange TEXT NOT NULL,
    routing_key TEXT NOT NULL,
    kind TEXT NOT NULL,
    body BLOB NOT NULL,
    priority SMALLINT NOT NULL,
    mandatory BOOLEAN NOT NULL,
    correlation_id TEXT,
    headers TEXT NOT NULL,
    PRIMARY KEY (message_id)
);
CREATE TABLE pending_batches (
    consumer TEXT NOT NULL,
    "key" TEXT NOT NULL,
    offsets TEXT NOT NULL,
    size BIGINT NOT NULL,
    at BIGINT NOT NULL,
    due_at BIGINT,
    superseded TEXT NOT NULL,
    is_quorum BOOLEAN NOT NULL,
    PRIMARY KEY (consumer, "key")
);
CREATE TABLE pilots (
    run TEXT NOT NULL,
    worker TEXT NOT NULL,
    job_id TEXT NOT NULL,
    node TEXT NOT NULL,
    cpus INTEGER NOT NULL,
    tasks INTEGER NOT NULL,
    elapsed_s DOUBLE NOT NULL,
    busy_cpu_s DOUBLE NOT NULL,
    PRIMARY KEY (run, worker, job_id)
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
CREATE TABLE project_members (
    project TEXT DEFAULT 'default' NOT NULL,
    kind TEXT NOT NULL,
    name TEXT NOT NULL,
    role TEXT NOT NULL,
    PRIMARY KEY (project, kind, name)
);
CREATE TABLE projects (
    name TEXT NOT NULL,
    description TEXT NOT NULL,
    max_priority BIGINT,
    max_active_runs BIGINT,
    max_stored_bytes BIGINT,
    stored_bytes BIGINT NOT NULL,
    PRIMARY KEY (name)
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
CREATE TABLE reads (
    run TEXT NOT NULL,
    "offset" BIGINT NOT NULL,
    since BIGINT NOT NULL,
    PRIMARY KEY (run, "offset")
);
CREATE TABLE resource_suggestions (
    project TEXT DEFAULT 'default' NOT NULL,
    workflow TEXT NOT NULL,
    task TEXT NOT NULL,
    day BIGINT NOT NULL,
    memory_bytes BIGINT NOT NULL,
    time_s BIGINT NOT NULL,
    PRIMARY KEY (project, workflow, task, day, memory_bytes, time_s)
);
INSERT INTO "resource_suggestions" VALUES('default','words','count',1767571200000000,268435456,60);
INSERT INTO "resource_suggestions" VALUES('default','squares','square',1767571200000000,268435456,60);
CREATE TABLE restore_points (
    number INTEGER NOT NULL,
    last_run TEXT NOT NULL,
    at BIGINT NOT NULL,
    PRIMARY KEY (number)
);
CREATE TABLE results (
    "key" TEXT NOT NULL,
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
    PRIMARY KEY ("key")
);
INSERT INTO "results" VALUES('86a9f8cc5901d891b137561932d32743614a1b0d8fc8b4d394db86badaef4c8c','default','words','count[a]','10cehcvhr3z1r900',5,'10cehcvhr3z1r900','7tvnq6246gy6s30p',1767614470440766,'{"exit_code":0}',NULL,0,1,'4ead6013af580eab797e71f89a0e6535',1767614470440766,'{"command":"1700f8aa11fb792fe7db2257d198315f","declared outputs":"1343b17252287d3953e59a5aebd5d384","cache version":"6b86b273ff34fce19d6b804eff5a3f57","file:the program wc":"55fcb9c5","file:texts/a.txt":"e0ab2ca1"}','10cehcvhr3z1r900','["fcc9fad8d3a1e7c01b83dbe1a3e03096a9174b7d588a421a45cc4e373fbc0c32","f0c5b946edb2ea595fd58755ee391dc2","6127e69f4a91baff081385f04978c2ef5736a3cfc360f99dbdb069e582dadff4","8eb25e2e6939e0b6eb18e7e590d8b228"]');
INSERT INTO "results" VALUES('9e2b8a9e2e1613aca23071b3074c08da770e890b7cf5f0b48dcf4523e837a960','default','words','count[b]','10cehcvhr3z1r900',6,'10cehcvhr3z1r900','c9a5rgnzmzka9d27',1767614470440766,'{"exit_code":0}',NULL,0,1,'ba944cb17412a141b01e014a51f50654',1767614470440766,'{"command":"dffac05d09ff183b263538acc5059762","declared outputs":"e4bfad7d35f4b4ab7e38797e7f4571d2","cache version":"6b86b273ff34fce19d6b804eff5a3f57","file:the program wc":"55fcb9c5","file:texts/b.txt":"6da2ec43"}','10cehcvhr3z1r900','["02faa5d6a9a947830343fd61371e9a646e2155e30eb95b3896a7c5be2d6ed6f7","ebb3c7548fe2013bdbcdbc5aae860c3b","77fd01ab36147afdd786f42f95450e5e0d74e754daed787e9e8cf73cfb8bf54d","8efd69e42ab57120c509221a9e5e7c62"]');
CREATE TABLE retained_limits (
    run TEXT NOT NULL,
    n INTEGER NOT NULL,
    name TEXT NOT NULL,
    units INTEGER NOT NULL,
    shard SMALLINT NOT NULL,
    at BIGINT NOT NULL,
    PRIMARY KEY (run, n, name)
);
CREATE TABLE run_annotations (
    run TEXT NOT NULL,
    n INTEGER NOT NULL,
    text TEXT NOT NULL,
    PRIMARY KEY (run, n)
);
CREATE TABLE run_commands (
    id INTEGER NOT NULL,
    shard SMALLINT NOT NULL,
    run TEXT NOT NULL,
    action TEXT NOT NULL,
    at BIGINT NOT NULL,
    reason TEXT,
    detail TEXT,
    actor TEXT,
    "deferred" BOOLEAN,
    PRIMARY KEY (id)
);
CREATE TABLE run_outcomes (
    run TEXT NOT NULL,
    workflow TEXT NOT NULL,
    time BIGINT NOT NULL,
    state TEXT,
    finished_at BIGINT NOT NULL,
    PRIMARY KEY (run)
);
CREATE TABLE run_times (
    workflow TEXT NOT NULL,
    task TEXT NOT NULL,
    mean_s DOUBLE NOT NULL,
    at BIGINT NOT NULL,
    PRIMARY KEY (workflow, task)
);
INSERT INTO "run_times" VALUES('words','count',2.65204000000230744049e+00,1767614474530779);
INSERT INTO "run_times" VALUES('squares','square',6.6100000000005820766e-01,1767614484632195);
CREATE TABLE runs (
    id TEXT NOT NULL,
    shard SMALLINT NOT NULL,
    owner TEXT NOT NULL,
    "key" TEXT NOT NULL,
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
    CONSTRAINT runs_project_owner_key UNIQUE (project, owner, "key")
);
INSERT INTO "runs" VALUES('10cehcvhr3z1r900',0,'root','319400b9104c448d34ef','words','016c8e49a3512c348c5f148fb674e8bd6d36fe63cbcff57902e80712194c5552','{}',NULL,NULL,'running',1767614443745915,7,2,0,0,'local','b29f',NULL,'default',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,0,0,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,1,1,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,'5dfdab38172315cc767bfcd90e37f3e8',NULL);
INSERT INTO "runs" VALUES('p3nbqcvhr475pr00',0,'root','169e00d03f534f55f245','squares','81e2942d11607da28ff9145a3c3227d0f202fe0bb4aef66b2e8c62b8ec80aee6','{}',NULL,NULL,'running',1767614477019575,4,2,0,0,'local','b29f',NULL,'default',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,0,0,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,1,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,'632681c1a143af0e2a103369dada4dab',NULL);
INSERT INTO "runs" VALUES('0mem6cvhr4ccv000',0,'root','04fccb866aad966eafde','approval','2eefc61b1b6c91bdfbca4deade541d2634037d3797a2054320f57f1415e28e00','{}',NULL,NULL,'running',1767614498412527,1,1,0,0,NULL,NULL,NULL,'default',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,0,0,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,'e01bebe7dcd1567bbb6445f109a2338c',NULL);
INSERT INTO "runs" VALUES('0ketmcvhr4dtyt00',0,'root','7987d11ef2a4269a3292','retry','8d7c5bdef3ca26a907ae0a4f5a8d1d0d1b9663595025edeee6faf291618d8c5a','{}',NULL,NULL,'running',1767614504315140,1,1,0,0,'local','b29f',NULL,'default',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,0,0,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,'3f1bee82cf0f32deec8f41de24466151',NULL);
CREATE TABLE schedule_refreshes (
    id INTEGER NOT NULL,
    shard SMALLINT NOT NULL,
    schedule TEXT NOT NULL,
    PRIMARY KEY (id)
);
CREATE TABLE schedulers (
    name TEXT NOT NULL,
    instance_id TEXT NOT NULL,
    heartbeat BIGINT NOT NULL,
    PRIMARY KEY (name)
);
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
INSERT INTO "schedules" VALUES('default/nightly',0,1767614439073533,1767668400000000,1767668400000000,0,NULL,0,NULL,'',1);
CREATE TABLE scheduling (
    version INTEGER NOT NULL,
    text TEXT NOT NULL,
    "by" TEXT NOT NULL,
    at BIGINT NOT NULL,
    PRIMARY KEY (version)
);
CREATE TABLE schema_version (
    revision INTEGER NOT NULL,
    warrener TEXT NOT NULL,
    PRIMARY KEY (revision)
);
INSERT INTO "schema_version" VALUES(1,'0.2.0');
CREATE TABLE secrets (
    project TEXT DEFAULT 'default' NOT NULL,
    name TEXT NOT NULL,
    sealed TEXT NOT NULL,
    "by" TEXT NOT NULL,
    at BIGINT NOT NULL,
    PRIMARY KEY (project, name)
);
CREATE TABLE sessions (
    digest TEXT NOT NULL,
    expires_at BIGINT NOT NULL,
    idle_expires_at BIGINT NOT NULL,
    user TEXT NOT NULL,
    token_id TEXT,
    PRIMARY KEY (digest)
);
CREATE TABLE shards (
    shard SMALLINT NOT NULL,
    leader TEXT,
    epoch BIGINT NOT NULL,
    heartbeat BIGINT NOT NULL,
    at BIGINT,
    PRIMARY KEY (shard)
);
INSERT INTO "shards" VALUES(0,NULL,1,40,1767614507679459);
CREATE TABLE share_usage (
    task_queue TEXT NOT NULL,
    "key" TEXT NOT NULL,
    scheduler TEXT NOT NULL,
    slot_s DOUBLE NOT NULL,
    at BIGINT NOT NULL,
    PRIMARY KEY (task_queue, "key", scheduler)
);
CREATE TABLE stale_reports (
    run TEXT NOT NULL,
    n INTEGER NOT NULL,
    attempt INTEGER NOT NULL,
    worker TEXT NOT NULL,
    reason TEXT NOT NULL,
    report TEXT NOT NULL,
    at BIGINT NOT NULL,
    id INTEGER NOT NULL,
    PRIMARY KEY (id)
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
CREATE TABLE suspensions (
    scope TEXT NOT NULL,
    name TEXT NOT NULL,
    "by" TEXT NOT NULL,
    reason TEXT NOT NULL,
    at BIGINT NOT NULL,
    begins_at BIGINT,
    ends_at BIGINT,
    PRIMARY KEY (scope, name)
);
CREATE TABLE targets (
    version INTEGER NOT NULL,
    text TEXT NOT NULL,
    "by" TEXT NOT NULL,
    at BIGINT NOT NULL,
    PRIMARY KEY (version)
);
INSERT INTO "targets" VALUES(0,'{"allow_any_options":true,"local_capacity":{"cpus":2,"memory":25272778752}}','default',1767614409870329);
CREATE TABLE task_groupings (
    run TEXT NOT NULL,
    revision TEXT NOT NULL,
    grouping TEXT NOT NULL,
    PRIMARY KEY (run)
);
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
    minus_path_s DOUBLE NOT NULL,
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
INSERT INTO "tasks" VALUES('10cehcvhr3z1r900',0,0,'count','job','job','words','{"template":{"inputs":["texts/{{ name }}.txt"],"outputs":["counts/{{ name }}.txt"],"shell":"wc -w < {{ inputs }} > {{ outputs }}","file_layout":{"inputs":0,"outputs":0},"needs_directory":true,"directory":"@PROJECT@","directory_inode":@INODE@,"results_dir":"results"},"task":"count","kind":"job","task_numbers":{},"known":{"params":{},"run":{}},"attempt":true,"item_data":{"cache":{"key":"auto","scope":"task","version":1,"inputs":"digest","is_default":true}},"for_each":{"as":"name","source":{"directory":"@PROJECT@","directory_inode":@INODE@,"needs_directory":true,"pattern":"texts/{name}.txt"},"outputs":["counts/{{ name }}.txt"],"keys":["name"]}}',1,'{"uses_events":true}','[]',4,1,253370764800000000,1,'succeeded',0,5,-3.0,NULL,NULL,NULL,0,0,0,NULL,NULL,NULL,NULL,1767614468501722,NULL,NULL,NULL,NULL,'default',NULL,NULL,NULL,NULL,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,11,'root');
INSERT INTO "tasks" VALUES('10cehcvhr3z1r900',1,0,'total','job','job?slocal~b29f','words','{"argv":["bash","-e","-u","-o","pipefail","-c","LC_COLLATE=C; [ \"$WARRENER_ATTEMPT\" -gt 1 ] || while [ -d \"$PWD\" ]; do sleep 1; done\nawk ''{n += $1} END {print n}'' ''counts/''*''.txt'' > ''total.txt''\n"],"directory":"@PROJECT@","directory_inode":@INODE@,"inputs":["counts/*.txt"],"produced":["counts/*.txt"],"companion_outputs":["counts/*.txt"],"outputs":["total.txt"]}',0,'{}','[]',4,1,253370764800000000,1,'running',0,5,-2.0,1767614468501722,1767614455110278,1767614539997708,1,0,0,'job-laptop','cvhr3rcsmceterh0',1767614468501722,1767614470438706,NULL,NULL,NULL,NULL,NULL,'default',NULL,NULL,NULL,NULL,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,26,'root');
INSERT INTO "tasks" VALUES('10cehcvhr3z1r900',2,0,'warrener.publish','stage','stage','words','{"directory":"@PROJECT@","directory_inode":@INODE@,"publish":{"files":["total.txt"]}}',0,'{"join":"none_failed"}','[]',0,1,253370764800000000,0,'waiting',1,9,-1.0,NULL,NULL,NULL,0,0,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,'default',NULL,NULL,NULL,NULL,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,1,'root');
INSERT INTO "tasks" VALUES('10cehcvhr3z1r900',3,0,'count[]','stage','stage','words','{"source":{"directory":"@PROJECT@","directory_inode":@INODE@,"needs_directory":true,"pattern":"texts/{name}.txt","task_queue":"job"},"max_items":100000,"item_count":2,"item_bytes":8192,"is_complete":true}',0,'{"allow_failure":true,"repeats":true}','[]',4,1,253370764800000000,0,'succeeded',0,5,-3.0,1767614447483672,1767614447483672,NULL,1,0,0,'stage-laptop','cvhr3qz5rrv4ae7r',1767614447483672,1767614450784364,1767614454752485,NULL,NULL,NULL,'null','default',NULL,NULL,NULL,0,0,NULL,NULL,NULL,'["","","","9077166d8e2c616653734f856bf25f85"]',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,4,'root');
INSERT INTO "tasks" VALUES('10cehcvhr3z1r900',5,0,'count[a]','job','job?slocal~b29f','words','{"template":{"inputs":["texts/{{ name }}.txt"],"outputs":["counts/{{ name }}.txt"],"shell":"wc -w < {{ inputs }} > {{ outputs }}","file_layout":{"inputs":0,"outputs":0},"needs_directory":true,"directory":"@PROJECT@","directory_inode":@INODE@,"results_dir":"results"},"task":"count","kind":"job","task_numbers":{},"known":{"params":{},"run":{}},"attempt":true,"data":{"cache":{"key":"auto","scope":"task","version":1,"inputs":"digest","is_default":true}},"item":{"name":"a"}}',1,'{"allow_failure":true,"uses_events":true}','[]',4,1,253370764800000000,0,'succeeded',0,5,-3.0,1767614461341021,1767614455110278,NULL,1,0,0,'job-laptop','cvhr3rcsmceterh0',1767614461341021,1767614462589635,1767614468501722,NULL,NULL,0,'{"exit_code":0}','default',NULL,NULL,NULL,0,0,NULL,'{"input_digest":"8eb25e2e6939e0b6eb18e7e590d8b228","input_parts":{"the program wc":"55fcb9c5","texts/a.txt":"e0ab2ca1"},"cache_key":"86a9f8cc5901d891b137561932d32743614a1b0d8fc8b4d394db86badaef4c8c","first_lookup_at":"2026-01-05T12:00:56.886016+00:00","leader_ticket":"7tvnq6246gy6s30p"}',NULL,'["fcc9fad8d3a1e7c01b83dbe1a3e03096a9174b7d588a421a45cc4e373fbc0c32","f0c5b946edb2ea595fd58755ee391dc2","6127e69f4a91baff081385f04978c2ef5736a3cfc360f99dbdb069e582dadff4","8eb25e2e6939e0b6eb18e7e590d8b228"]','no earlier result',NULL,NULL,NULL,NULL,NULL,NULL,NULL,11,'root');
INSERT INTO "tasks" VALUES('10cehcvhr3z1r900',6,0,'count[b]','job','job?slocal~b29f','words','{"template":{"inputs":["texts/{{ name }}.txt"],"outputs":["counts/{{ name }}.txt"],"shell":"wc -w < {{ inputs }} > {{ outputs }}","file_layout":{"inputs":0,"outputs":0},"needs_directory":true,"directory":"@PROJECT@","directory_inode":@INODE@,"results_dir":"results"},"task":"count","kind":"job","task_numbers":{},"known":{"params":{},"run":{}},"attempt":true,"data":{"cache":{"key":"auto","scope":"task","version":1,"inputs":"digest","is_default":true}},"item":{"name":"b"}}',1,'{"allow_failure":true,"uses_events":true}','[]',4,1,253370764800000000,0,'succeeded',0,5,-3.0,1767614462589635,1767614455110278,NULL,1,0,0,'job-laptop','cvhr3rcsmceterh0',1767614462589635,1767614464449096,1767614468501722,NULL,NULL,0,'{"exit_code":0}','default',NULL,NULL,NULL,0,0,NULL,'{"input_digest":"8efd69e42ab57120c509221a9e5e7c62","input_parts":{"the program wc":"55fcb9c5","texts/b.txt":"6da2ec43"},"cache_key":"9e2b8a9e2e1613aca23071b3074c08da770e890b7cf5f0b48dcf4523e837a960","first_lookup_at":"2026-01-05T12:00:56.886016+00:00","leader_ticket":"c9a5rgnzmzka9d27"}',NULL,'["02faa5d6a9a947830343fd61371e9a646e2155e30eb95b3896a7c5be2d6ed6f7","ebb3c7548fe2013bdbcdbc5aae860c3b","77fd01ab36147afdd786f42f95450e5e0d74e754daed787e9e8cf73cfb8bf54d","8efd69e42ab57120c509221a9e5e7c62"]','no earlier result',NULL,NULL,NULL,NULL,NULL,NULL,NULL,11,'root');
INSERT INTO "tasks" VALUES('10cehcvhr3z1r900',7,0,'count[a][inputs][]','job','job?slocal~b29f','words','{"files_request":{}}',0,'{"expected_duration_s":0.1,"allow_failure":true}','[]',4,1,253370764800000000,0,'succeeded',0,5,-3.0,1767614455110278,1767614455110278,NULL,1,0,0,'job-laptop','cvhr3rcsmceterh0',1767614455110278,1767614456081671,1767614456886016,NULL,NULL,0,'null','default',NULL,NULL,NULL,5,2048,NULL,'{"waiters":[5,6]}',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,7,'root');
INSERT INTO "tasks" VALUES('p3nbqcvhr475pr00',0,0,'workflow','job','job?slocal~b29f','squares','{"argv":["squares:squares"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"6dd8ef52393fe1868e3325c6648c43fc90bb684fc413e92506c5920003415c82","function":"squares:squares","is_driver":true,"python":"@PYTHON@","target":"local"}',0,'{"expected_duration_s":0.1,"retries":{"count":3,"delay":0.0,"on":["exit"]},"is_driver":true}','[]',4,1,253370764800000000,0,'deferred',0,5,-0.1,1767614484049609,1767614477207206,NULL,2,0,0,'job-laptop','cvhr3rcsmceterh0',1767614484049609,1767614484657281,NULL,NULL,NULL,NULL,NULL,'default',NULL,NULL,NULL,NULL,4096,'calls','{"driver":{"length":4,"calls":3,"ends":2,"wake_at":3,"delivered":3,"replayed":3}}',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,19,'root');
INSERT INTO "tasks" VALUES('p3nbqcvhr475pr00',1,0,'square[0]','job','job?slocal~b29f','squares','{"argv":["squares:square"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"6dd8ef52393fe1868e3325c6648c43fc90bb684fc413e92506c5920003415c82","function":"squares:square","fingerprint":"9480037647cd9157dec1ea35f38ed32765c011918a625866bc0168c54000e2bc","gets_upstream":true,"python":"@PYTHON@","kwargs":{"n":{"$type":"result","value":2}}}',0,'{"allow_failure":true,"is_call":true,"group":"square"}','["square"]',4,1,253370764800000000,0,'succeeded',0,5,-1.0,1767614482218128,1767614477207206,NULL,1,0,0,'job-laptop','cvhr3rcsmceterh0',1767614482218128,1767614483067804,1767614484049609,NULL,NULL,0,'4','default',NULL,NULL,NULL,NULL,0,NULL,'{"call":{"signature":"eaeb0f0edcc4aecbb11b240c-1","may_reuse":true}}',NULL,'["","","","4f53cda18c2baa0c0354bb5f9a3ecbe5"]',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,17,'root');
INSERT INTO "tasks" VALUES('p3nbqcvhr475pr00',2,0,'square[1]','job','job?slocal~b29f','squares','{"argv":["squares:square"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"6dd8ef52393fe1868e3325c6648c43fc90bb684fc413e92506c5920003415c82","function":"squares:square","fingerprint":"9480037647cd9157dec1ea35f38ed32765c011918a625866bc0168c54000e2bc","gets_upstream":true,"python":"@PYTHON@","kwargs":{"n":{"$type":"result","value":3}}}',0,'{"allow_failure":true,"is_call":true,"group":"square"}','["square"]',4,1,253370764800000000,0,'succeeded',0,5,-1.0,1767614482218128,1767614477207206,NULL,1,0,0,'job-laptop','cvhr3rcsmceterh0',1767614482218128,1767614483067804,1767614484049609,NULL,NULL,0,'9','default',NULL,NULL,NULL,NULL,0,NULL,'{"call":{"signature":"a1a22b62592fb01d6a2b296a-1","may_reuse":true}}',NULL,'["","","","4f53cda18c2baa0c0354bb5f9a3ecbe5"]',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,17,'root');
INSERT INTO "tasks" VALUES('p3nbqcvhr475pr00',3,0,'approve','wait','wait','squares','{"question":"Add them?"}',0,'{"allow_failure":true,"is_call":true,"approve":{}}','[]',4,1,253370764800000000,0,'deferred',0,5,-1.0,NULL,NULL,NULL,0,0,0,NULL,NULL,NULL,NULL,NULL,NULL,'Add them?',NULL,NULL,'default',NULL,NULL,NULL,NULL,0,'approval','{"call":{"signature":"1d7872483c4943cafd540e36-1"}}',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,20,'root');
INSERT INTO "tasks" VALUES('0mem6cvhr4ccv000',0,0,'ship','job','job','approval','{"argv":["bash","-e","-u","-o","pipefail","-c","echo shipped"],"directory":"@PROJECT@","directory_inode":@INODE@}',0,'{"approve":{}}','[]',4,1,253370764800000000,0,'deferred',0,5,-1.0,NULL,NULL,NULL,0,0,0,NULL,NULL,NULL,NULL,NULL,NULL,'it is waiting for approval: warrener tasks approve',NULL,NULL,'default',NULL,NULL,NULL,NULL,0,'approval',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,22,'root');
INSERT INTO "tasks" VALUES('0ketmcvhr4dtyt00',0,0,'flaky','job','job','retry','{"argv":["bash","-e","-u","-o","pipefail","-c","test \"$WARRENER_ATTEMPT\" = 2"],"directory":"@PROJECT@","directory_inode":@INODE@}',0,'{"retries":{"count":1,"delay":3600.0}}','[]',4,1,253370764800000000,0,'waiting',0,5,-1.0,1767614504563446,1767614504563446,1767618104997708,1,1,0,NULL,NULL,NULL,NULL,NULL,'exit','the command ended with exit code 1',1,NULL,'default',NULL,NULL,NULL,NULL,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,25,'root');
CREATE TABLE upload_chunks (
    project TEXT NOT NULL,
    digest TEXT NOT NULL,
    start BIGINT NOT NULL,
    checksum BIGINT NOT NULL,
    content BLOB NOT NULL,
    PRIMARY KEY (project, digest, start)
);
INSERT INTO "upload_chunks" VALUES('default','ef932ee0e12fcf3a468f6b2b7588767751798c26fbd63896be7ef32e11bfbc6e',0,3260758889,X'7B2266696E6765727072696E7473223A207B22223A202262373130366161626163323039646332346130643566316665313566646264303130636265363333386566333133633334383263636637366237643830306161222C2022737175617265733A616464223A202232656234393333343461663636613339646337363063316465313830616539383764313231326164363265636538363138323465323533326366313032626638222C2022737175617265733A737175617265223A202239343830303337363437636439313537646563316561333566333865643332373635633031313931386136323538363662633031363863353430303065326263222C2022737175617265733A73717561726573223A202262373130366161626163323039646332346130643566316665313566646264303130636265363333386566333133633334383263636637366237643830306161227D2C2022736F667477617265223A207B7D7D');
INSERT INTO "upload_chunks" VALUES('default','39a2276dc0acc731152326ca78ab44c4e3366dd0136df6eb02498d8018dfa834',0,3266602548,X'7B22737175617265732E7079223A2022737175617265732E7079227D');
INSERT INTO "upload_chunks" VALUES('default','31447a2d0e266cf4210f8a55a15ee3ce595522ad7487112de64d4299343b9c39',0,1757674450,X'66726F6D2077617272656E657220696D706F727420617070726F76652C207461736B2C20776F726B666C6F770A0A0A407461736B0A64656620737175617265286E3A20696E7429202D3E20696E743A0A2020202072657475726E206E202A206E0A0A0A407461736B0A64656620616464286E756D626572733A206C6973745B696E745D29202D3E20696E743A0A2020202072657475726E2073756D286E756D62657273290A0A0A40776F726B666C6F770A64656620737175617265732829202D3E20696E743A0A202020206E756D62657273203D207371756172652E6D6170285B322C20335D290A2020202072657475726E20616464286E756D626572732920696620617070726F76652822416464207468656D3F222920656C736520300A');
INSERT INTO "upload_chunks" VALUES('default','6dd8ef52393fe1868e3325c6648c43fc90bb684fc413e92506c5920003415c82',0,3374369368,X'5B5B222E77617272656E65722F66756E6374696F6E732F2E636174616C6F672E6A736F6E222C2266696C65222C3432302C3934363638343830303030303030303030302C3336322C2265663933326565306531326663663361343638663662326237353838373637373531373938633236666264363338393662653765663332653131626662633665222C22222C22222C22222C2D312C66616C73652C22225D2C5B222E77617272656E65722F66756E6374696F6E732F2E6F726967696E732E6A736F6E222C2266696C65222C3432302C3934363638343830303030303030303030302C32382C2233396132323736646330616363373331313532333236636137386162343463346533333636646430313336646636656230323439386438303138646661383334222C22222C22222C22222C2D312C66616C73652C22225D2C5B222E77617272656E65722F66756E6374696F6E732F737175617265732E7079222C2266696C65222C3432302C3934363638343830303030303030303030302C3238372C2233313434376132643065323636636634323130663861353561313565653363653539353532326164373438373131326465363464343239393334336239633339222C22222C22222C22222C2D312C66616C73652C22225D5D');
CREATE TABLE uploads (
    project TEXT DEFAULT 'default' NOT NULL,
    digest TEXT NOT NULL,
    "key" TEXT NOT NULL,
    size_bytes BIGINT NOT NULL,
    used_at BIGINT NOT NULL,
    received_bytes BIGINT NOT NULL,
    is_verified BOOLEAN NOT NULL,
    is_manifest BOOLEAN NOT NULL,
    PRIMARY KEY (digest, project)
);
INSERT INTO "uploads" VALUES('default','ef932ee0e12fcf3a468f6b2b7588767751798c26fbd63896be7ef32e11bfbc6e','jrqj9xxhbx7b1eaw',362,1767571200000000,362,1,0);
INSERT INTO "uploads" VALUES('default','39a2276dc0acc731152326ca78ab44c4e3366dd0136df6eb02498d8018dfa834','94rfekr87j2cf3hy',28,1767571200000000,28,1,0);
INSERT INTO "uploads" VALUES('default','31447a2d0e266cf4210f8a55a15ee3ce595522ad7487112de64d4299343b9c39','bc0b0p3rxy6vvcza',287,1767571200000000,287,1,0);
INSERT INTO "uploads" VALUES('default','6dd8ef52393fe1868e3325c6648c43fc90bb684fc413e92506c5920003415c82','7xn1ec8jfkyqdz3t',477,1767571200000000,477,1,1);
CREATE TABLE usage (
    run TEXT NOT NULL,
    n INTEGER NOT NULL,
    attempt INTEGER NOT NULL,
    usage TEXT,
    progress TEXT,
    PRIMARY KEY (run, n, attempt)
);
INSERT INTO "usage" VALUES('10cehcvhr3z1r900',6,1,'{"memory_bytes":8208384,"cpu_s":0.009,"run_s":0.029,"read_bytes":0,"written_bytes":4096}',NULL);
INSERT INTO "usage" VALUES('10cehcvhr3z1r900',5,1,'{"memory_bytes":8196096,"cpu_s":0.009,"run_s":0.037,"read_bytes":0,"written_bytes":4096}',NULL);
INSERT INTO "usage" VALUES('p3nbqcvhr475pr00',2,1,'{"memory_bytes":14729216,"cpu_s":0.009,"run_s":0.045,"read_bytes":0,"written_bytes":4096}',NULL);
INSERT INTO "usage" VALUES('p3nbqcvhr475pr00',1,1,'{"memory_bytes":14745600,"cpu_s":0.009,"run_s":0.031,"read_bytes":0,"written_bytes":4096}',NULL);
INSERT INTO "usage" VALUES('0ketmcvhr4dtyt00',0,1,'{"memory_bytes":8187904,"cpu_s":0.006,"run_s":0.025,"read_bytes":0,"written_bytes":0}',NULL);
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
    "by" TEXT NOT NULL,
    at BIGINT NOT NULL,
    "key" TEXT,
    run TEXT,
    root TEXT,
    task TEXT,
    attempt BIGINT,
    reason TEXT NOT NULL,
    PRIMARY KEY ("offset")
);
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
INSERT INTO "waits" VALUES('10cehcvhr3z1r900/5/cache','10cehcvhr3z1r900',5,'10cehcvhr3z1r900','default','7tvnq6246gy6s30p','[{"type":"cache","key":"86a9f8cc5901d891b137561932d32743614a1b0d8fc8b4d394db86badaef4c8c","task_id":"4ead6013af580eab797e71f89a0e6535","parts":{"command":"1700f8aa11fb792fe7db2257d198315f","declared outputs":"1343b17252287d3953e59a5aebd5d384","cache version":"6b86b273ff34fce19d6b804eff5a3f57","file:the program wc":"55fcb9c5","file:texts/a.txt":"e0ab2ca1"},"force":false,"workflow":"words","task":"count[a]","queue_digest":"33d1d1ce83bdfabc2669dc3ec47de95a","handovers":0}]',1767614456886016,NULL,'[{"counted":"executed"}]','[]','cache miss (no earlier result); the key is 86a9f8cc5901d891b137561932d32743614a1b0d8fc8b4d394db86badaef4c8c',0,0,'root',NULL,'');
INSERT INTO "waits" VALUES('10cehcvhr3z1r900/6/cache','10cehcvhr3z1r900',6,'10cehcvhr3z1r900','default','c9a5rgnzmzka9d27','[{"type":"cache","key":"9e2b8a9e2e1613aca23071b3074c08da770e890b7cf5f0b48dcf4523e837a960","task_id":"ba944cb17412a141b01e014a51f50654","parts":{"command":"dffac05d09ff183b263538acc5059762","declared outputs":"e4bfad7d35f4b4ab7e38797e7f4571d2","cache version":"6b86b273ff34fce19d6b804eff5a3f57","file:the program wc":"55fcb9c5","file:texts/b.txt":"6da2ec43"},"force":false,"workflow":"words","task":"count[b]","queue_digest":"33d1d1ce83bdfabc2669dc3ec47de95a","handovers":0}]',1767614456886016,NULL,'[{"counted":"executed"}]','[]','cache miss (no earlier result); the key is 9e2b8a9e2e1613aca23071b3074c08da770e890b7cf5f0b48dcf4523e837a960',0,0,'root',NULL,'');
CREATE TABLE wakeups (
    id INTEGER NOT NULL,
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
CREATE TABLE worker_crashes (
    run TEXT NOT NULL,
    n INTEGER NOT NULL,
    attempt INTEGER NOT NULL,
    shard SMALLINT NOT NULL,
    worker TEXT NOT NULL,
    instance_id TEXT NOT NULL,
    PRIMARY KEY (run, n, attempt)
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
    load DOUBLE NOT NULL,
    speed DOUBLE NOT NULL,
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
INSERT INTO "workers" VALUES('env-laptop','cvhr3qtapgca2v8v','env','[]','local','laptop',NULL,'leaving','',4,4,0,NULL,0,5.206787109375,1.0,46226,0,'{"cores":2,"memory_mib":24102,"gpus":0,"platform":"Linux x86_64","python":"3.11.7","software":["docker","gcc","git","python3","sbatch","ssh"],"labels":{},"targets":[],"gpu_model":"","gpu_memory_mib":0,"disk_mib":258019,"file_roots":["/"],"warrener":"0.2.0","build":""}','[]','[]','{}',1767614506648466,'019b8e078873a0f1b29f');
INSERT INTO "workers" VALUES('stage-laptop','cvhr3qz5rrv4ae7r','stage','[]','local','laptop',NULL,'leaving','',4,4,0,NULL,0,5.206787109375,1.0,46226,0,'{"cores":2,"memory_mib":24102,"gpus":0,"platform":"Linux x86_64","python":"3.11.7","software":["docker","gcc","git","python3","sbatch","ssh"],"labels":{},"targets":[],"gpu_model":"","gpu_memory_mib":0,"disk_mib":258019,"file_roots":["/"],"warrener":"0.2.0","build":""}','[]','[]','{}',1767614506648466,'019b8e078873a0f1b29f');
INSERT INTO "workers" VALUES('job-laptop','cvhr3rcsmceterh0','job','[]','local','laptop',NULL,'leaving','',4,4,0,NULL,1,5.206787109375,1.0,46226,0,'{"cores":2,"memory_mib":24102,"gpus":0,"platform":"Linux x86_64","python":"3.11.7","software":["docker","gcc","git","python3","sbatch","ssh"],"labels":{},"targets":["local"],"gpu_model":"","gpu_memory_mib":0,"disk_mib":258019,"file_roots":["/"],"warrener":"0.2.0","build":""}','[]','[]','{}',1767614506648466,'019b8e078873a0f1b29f');
CREATE TABLE workflow_states (
    project TEXT DEFAULT 'default' NOT NULL,
    workflow TEXT NOT NULL,
    holder TEXT NOT NULL,
    value TEXT NOT NULL,
    PRIMARY KEY (project, workflow)
);
CREATE TABLE workflows (
    digest TEXT NOT NULL,
    definition TEXT NOT NULL,
    package TEXT,
    "plan" TEXT,
    is_selection BOOLEAN NOT NULL,
    PRIMARY KEY (digest)
);
INSERT INTO "workflows" VALUES('803ec6897f64053b81bf3d1f36abb2754bdb6c610164429315e1357ec54b07cc','{"workflow":"nightly","schedule":{"cron":"0 3 * * *","until":"2026-01-07","misfire":"all"},"tasks":{"report":{"inputs":"texts/a.txt","shell":"grep two {{ inputs }}"}},"directory":"@PROJECT@","directory_inode":@INODE@,"source_paths":["texts/a.txt"]}',NULL,'d3c813377cefa2ff12c2d7672a14c323f83c7e393a32af935cde18b09e873fc4 [{"name":"nightly","version":"","digest":"803ec6897f64053b81bf3d1f36abb2754bdb6c610164429315e1357ec54b07cc","finally_count":null,"on_failure":null,"groups":{},"total_task_count":1,"classes":[],"unbounded_groups":[],"_uncached_tasks":[],"limits":[],"params":{},"concurrency":null,"children":[],"tasks":{"shared":[{"kind":"job","task_queue":"job","spec":"{\"inputs\":[\"texts/a.txt\"],\"shell\":\"grep two {{ inputs }}\",\"file_layout\":{\"inputs\":0},\"needs_directory\":true,\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@}","priority":4,"slots":1,"references":{"names":["inputs"]}}],"policies":["{}"],"rows":[{"name":"report"}]}},{}]',0);
INSERT INTO "workflows" VALUES('016c8e49a3512c348c5f148fb674e8bd6d36fe63cbcff57902e80712194c5552','{"workflow":"words","publish":["total.txt"],"tasks":{"count":{"for_each":"texts/{name}.txt","inputs":"texts/{{ name }}.txt","outputs":"counts/{{ name }}.txt","shell":"wc -w < {{ inputs }} > {{ outputs }}"},"total":{"inputs":"counts/*.txt","outputs":"total.txt","shell":"[ \"$WARRENER_ATTEMPT\" -gt 1 ] || while [ -d \"$PWD\" ]; do sleep 1; done\nawk ''{n += $1} END {print n}'' {{ inputs }} > {{ outputs }}\n"}},"directory":"@PROJECT@","directory_inode":@INODE@,"source_paths":["texts/*.txt"]}',NULL,'90bb7d40ccd36f4c27011dd8786673900e407a0e7ac4c9a2f13fea88171fbdef [{"name":"words","version":"","digest":"016c8e49a3512c348c5f148fb674e8bd6d36fe63cbcff57902e80712194c5552","finally_count":null,"on_failure":null,"groups":{},"total_task_count":3,"classes":[],"unbounded_groups":[],"_uncached_tasks":["total"],"limits":[],"params":{},"concurrency":null,"children":[],"tasks":{"shared":[{"kind":"job","task_queue":"job","spec":"{\"inputs\":[\"texts/{{ name }}.txt\"],\"outputs\":[\"counts/{{ name }}.txt\"],\"shell\":\"wc -w < {{ inputs }} > {{ outputs }}\",\"file_layout\":{\"inputs\":0,\"outputs\":0},\"needs_directory\":true,\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"results_dir\":\"results\"}","is_unresolved":true,"priority":4,"slots":1,"references":{"names":["inputs","name","outputs"]},"for_each":[{"as":"name","source":{"directory":"@PROJECT@","directory_inode":@INODE@,"needs_directory":true,"pattern":"texts/{name}.txt"},"outputs":["counts/{{ name }}.txt"],"keys":["name"]},{},false],"data":{"item_data":{"cache":{"key":"auto","scope":"task","version":1,"inputs":"digest","is_default":true}}}},{"kind":"job","task_queue":"job","spec":"{\"inputs\":[\"counts/*.txt\"],\"outputs\":[\"total.txt\"],\"shell\":\"[ \\\"$WARRENER_ATTEMPT\\\" -gt 1 ] || while [ -d \\\"$PWD\\\" ]; do sleep 1; done\\nawk ''{n += $1} END {print n}'' {{ inputs }} > {{ outputs }}\\n\",\"file_layout\":{\"inputs\":0,\"outputs\":0},\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"results_dir\":\"results\",\"produced\":[\"counts/*.txt\"],\"companion_outputs\":[\"counts/*.txt\"]}","priority":4,"slots":1,"references":{"names":["inputs","outputs"]}},{"kind":"stage","task_queue":"stage","spec":"{\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"publish\":{\"files\":[\"total.txt\"]}}","slots":1,"is_constant":true}],"policies":["{\"uses_events\":true}","{}","{\"join\":\"none_failed\"}"],"rows":[{"name":"count"},{"name":"total","shared":1,"policy":1,"needs":[0],"uncached_reason":"it uses WARRENER_ATTEMPT","file_needs":[0],"inferred_needs":[0]},{"name":"warrener.publish","shared":2,"policy":2,"needs":[1],"file_needs":[1],"inferred_needs":[1]}]}},{}]',0);
INSERT INTO "workflows" VALUES('81e2942d11607da28ff9145a3c3227d0f202fe0bb4aef66b2e8c62b8ec80aee6','{"workflow":"squares","code":{"digest":"6dd8ef52393fe1868e3325c6648c43fc90bb684fc413e92506c5920003415c82","python":"@PYTHON@"},"tasks":{"workflow":{"is_driver":true,"target":"local","cache":false,"expected_duration":0.1,"retries":{"count":3,"delay":0,"on":["exit"]},"function":"squares:squares","kwargs":{}}},"directory":"@PROJECT@","directory_inode":@INODE@}','6dd8ef52393fe1868e3325c6648c43fc90bb684fc413e92506c5920003415c82','6721cd6b5d542e59e2e01f3ea9d0b03dc7687e5c7b204f2eaad4c507c9c28fe6 [{"name":"squares","version":"","digest":"81e2942d11607da28ff9145a3c3227d0f202fe0bb4aef66b2e8c62b8ec80aee6","finally_count":null,"on_failure":null,"groups":{},"total_task_count":1,"classes":[],"unbounded_groups":[],"_uncached_tasks":["workflow"],"limits":[],"params":{},"concurrency":null,"children":[],"tasks":{"shared":[{"kind":"job","task_queue":"job","spec":"{\"argv\":[\"squares:squares\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"code\":\"6dd8ef52393fe1868e3325c6648c43fc90bb684fc413e92506c5920003415c82\",\"function\":\"squares:squares\",\"is_driver\":true,\"python\":\"@PYTHON@\",\"target\":\"local\"}","priority":4,"slots":1,"explicit_fields":["retries"],"is_constant":true}],"policies":["{\"expected_duration_s\":0.1,\"retries\":{\"count\":3,\"delay\":0.0,\"on\":[\"exit\"]},\"is_driver\":true}"],"rows":[{"name":"workflow","uncached_reason":"it has cache: false"}]}},{}]',0);
INSERT INTO "workflows" VALUES('2eefc61b1b6c91bdfbca4deade541d2634037d3797a2054320f57f1415e28e00','{"workflow":"approval","tasks":{"ship":{"approve":{},"shell":"echo shipped"}},"directory":"@PROJECT@","directory_inode":@INODE@}',NULL,'ec827ce177907ad17cc370b97b78505c6e5bdaf25ec97e59691e0675a00c9982 [{"name":"approval","version":"","digest":"2eefc61b1b6c91bdfbca4deade541d2634037d3797a2054320f57f1415e28e00","finally_count":null,"on_failure":null,"groups":{},"total_task_count":1,"classes":[],"unbounded_groups":[],"_uncached_tasks":[],"limits":[],"params":{},"concurrency":null,"children":[],"tasks":{"shared":[{"kind":"job","task_queue":"job","spec":"{\"argv\":[\"bash\",\"-e\",\"-u\",\"-o\",\"pipefail\",\"-c\",\"echo shipped\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@}","priority":4,"slots":1,"is_constant":true}],"policies":["{\"approve\":{}}"],"rows":[{"name":"ship"}]}},{}]',0);
INSERT INTO "workflows" VALUES('8d7c5bdef3ca26a907ae0a4f5a8d1d0d1b9663595025edeee6faf291618d8c5a','{"workflow":"retry","tasks":{"flaky":{"retries":{"count":1,"delay":"1h"},"shell":"test \"$WARRENER_ATTEMPT\" = 2"}},"directory":"@PROJECT@","directory_inode":@INODE@}',NULL,'8c37248cefdf392cf7b67d6be55aa9e7ab0d88a894793d0549e95bd82dc053df [{"name":"retry","version":"","digest":"8d7c5bdef3ca26a907ae0a4f5a8d1d0d1b9663595025edeee6faf291618d8c5a","finally_count":null,"on_failure":null,"groups":{},"total_task_count":1,"classes":[],"unbounded_groups":[],"_uncached_tasks":[],"limits":[],"params":{},"concurrency":null,"children":[],"tasks":{"shared":[{"kind":"job","task_queue":"job","spec":"{\"argv\":[\"bash\",\"-e\",\"-u\",\"-o\",\"pipefail\",\"-c\",\"test \\\"$WARRENER_ATTEMPT\\\" = 2\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@}","priority":4,"slots":1,"explicit_fields":["retries"],"is_constant":true}],"policies":["{\"retries\":{\"count\":1,\"delay\":3600.0}}"],"rows":[{"name":"flaky"}]}},{}]',0);
CREATE INDEX workflows_package ON workflows (package) WHERE package IS NOT NULL;
CREATE INDEX uploads_used_at ON uploads (used_at);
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
CREATE INDEX tasks_ageing ON tasks ((ready_at - CAST(priority + level AS BIGINT) * 600000000)) WHERE state = 'ready' AND level > 0 AND priority + level > 7;
CREATE INDEX tasks_delayed ON tasks (run, due_at) WHERE (state = 'deferred' OR (state = 'waiting' AND due_at IS NOT NULL));
CREATE INDEX tasks_due ON tasks (due_at) WHERE due_at IS NOT NULL;
CREATE INDEX tasks_failed ON tasks (finished_at) WHERE state = 'failed';
CREATE INDEX tasks_held ON tasks (run, groups, n) WHERE state = 'waiting' AND unmet_needs = 0 AND due_at IS NULL;
CREATE INDEX tasks_in_flight ON tasks (shard) WHERE state IN ('dispatched', 'queued', 'running', 'suspended', 'unreachable', 'cancelling');
CREATE INDEX tasks_late ON tasks (deadline_at) WHERE deadline_at < 253370764800000000 AND finished_at IS NULL;
CREATE INDEX tasks_ready ON tasks (shard, scheduling_key, level, deadline_at, queued_at, minus_path_s, ready_at, (substr(run, 6) || substr(run, 1, 5)), n) WHERE state = 'ready';
CREATE INDEX tasks_unsuccessful ON tasks (run, state, cause) WHERE finished_at IS NOT NULL AND state <> 'succeeded';
CREATE INDEX run_annotations_tag ON run_annotations (text, (substr(run, 6) || substr(run, 1, 5))) WHERE n > 0;
CREATE INDEX maps_open ON maps (shard) WHERE is_open;
CREATE INDEX attempts_ended ON attempts (ended_at);
CREATE INDEX run_times_at ON run_times (at);
CREATE INDEX resource_suggestions_day ON resource_suggestions (day);
CREATE UNIQUE INDEX users_oidc ON users (oidc_issuer, oidc_subject);
CREATE UNIQUE INDEX api_tokens_digest ON api_tokens (digest);
CREATE INDEX api_tokens_user ON api_tokens (user);
CREATE INDEX project_members_name ON project_members (kind, name);
CREATE INDEX login_codes_expires_at ON login_codes (expires_at);
CREATE INDEX worker_crashes_instance_id ON worker_crashes (instance_id);
CREATE INDEX worker_crashes_shard ON worker_crashes (shard);
CREATE INDEX inbox_at ON inbox (at);
CREATE INDEX run_commands_grants ON run_commands (id) WHERE action = 'admit';
CREATE INDEX run_commands_run ON run_commands (run, id);
CREATE INDEX run_commands_shard ON run_commands (shard, id) WHERE deferred IS NOT TRUE;
CREATE INDEX audit_entries_run ON audit_entries (run);
CREATE INDEX audit_events_at ON audit_events (at);
CREATE INDEX audit_events_project ON audit_events (project, id);
CREATE INDEX audit_events_user ON audit_events (user, id);
CREATE INDEX stale_reports_run ON stale_reports (run, n);
CREATE INDEX alerts_incident ON alerts (incident, id);
CREATE INDEX alerts_open ON alerts (id) WHERE resolved_at IS NULL AND acked_at IS NULL;
CREATE INDEX alerts_unprocessed ON alerts (id) WHERE processed_at IS NULL;
CREATE INDEX notifications_group ON notifications (destination, "group", id);
CREATE INDEX notifications_waiting ON notifications (next_try_at) WHERE ended_at IS NULL;
CREATE INDEX deployed_digest ON deployed (digest);
CREATE INDEX schedules_due ON schedules (due_at) WHERE due_at IS NOT NULL;
CREATE INDEX occurrences_at ON occurrences (at);
CREATE INDEX occurrences_waiting ON occurrences (schedule, logical_time) WHERE state = 'waiting';
CREATE INDEX run_outcomes_times ON run_outcomes (workflow, time, run);
CREATE INDEX backfills_schedule ON backfills (schedule, finished_at);
CREATE INDEX entries_due_at ON entries (due_at);
CREATE INDEX entries_key_topic_offset ON entries ("key", topic, "offset");
CREATE INDEX entries_topic_offset ON entries (topic, "offset");
CREATE INDEX datasets_due_at ON datasets (due_at) WHERE "due_at" IS NOT NULL;
CREATE INDEX versions_key ON versions ("key") WHERE "key" IS NOT NULL;
CREATE INDEX versions_root ON versions (root) WHERE "root" IS NOT NULL;
CREATE INDEX versions_topic_offset ON versions (topic, "offset");
CREATE INDEX versions_topic_partition_offset ON versions (topic, partition, "offset");
CREATE INDEX reads_offset ON reads ("offset");
CREATE INDEX links_topic_role ON links (topic, role);
CREATE INDEX consumers_due_at ON consumers (due_at) WHERE "due_at" IS NOT NULL;
CREATE INDEX deliveries_consumer_outcome_offset ON deliveries (consumer, outcome, "offset");
CREATE INDEX deliveries_key ON deliveries ("key") WHERE "key" IS NOT NULL;
CREATE INDEX deliveries_offset ON deliveries ("offset");
CREATE INDEX pending_batches_consumer_due_at ON pending_batches (consumer, due_at) WHERE "due_at" IS NOT NULL;
CREATE INDEX waits_due_at ON waits (due_at) WHERE "due_at" IS NOT NULL;
CREATE INDEX waits_run ON waits (run);
CREATE INDEX interests_wait ON interests (wait);
CREATE INDEX results_due_at ON results (due_at) WHERE "due_at" IS NOT NULL;
CREATE INDEX results_holder_run ON results (holder_run) WHERE "holder_run" IS NOT NULL;
CREATE INDEX results_root ON results (root);
CREATE INDEX results_task_id_used_at ON results (task_id, used_at);
COMMIT;
