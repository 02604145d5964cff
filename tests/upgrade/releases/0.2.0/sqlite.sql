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
INSERT INTO "alerts" VALUES(1,NULL,'task-failed:mx8jqcvhr41hxd00/send','task-failed','mx8jqcvhr41hxd00/send','send of payment failed: ConnectionError: the bank is down','error','local','root','The function raised an exception, or the command could not be started.','warrener logs mx8jqcvhr41hxd00 send','',0,'default',1767614466370014,1767614467351685,0,NULL,NULL,NULL,NULL,NULL);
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
INSERT INTO "attempts" VALUES('w35pccvhr4jnn900',0,1,'retry','job-laptop',1767614524654663,1767614524965470,1767614525648320,'exit','the command ended with exit code 1',1,0,1767614524654663,NULL,NULL,NULL);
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
INSERT INTO "audit_entries" VALUES('1cpj2cvhr46kez00','pause',1767614555173265,NULL,'the server has restarted, and lacks the run''s variables',NULL,NULL,1);
INSERT INTO "audit_entries" VALUES('jvjkxcvhr4bnz100','pause',1767614555173265,NULL,'the server has restarted, and lacks the run''s variables',NULL,NULL,2);
INSERT INTO "audit_entries" VALUES('4ajswcvhr4fccs00','pause',1767614555173265,NULL,'the server has restarted, and lacks the run''s variables',NULL,NULL,3);
INSERT INTO "audit_entries" VALUES('w35pccvhr4jnn900','pause',1767614555173265,NULL,'the server has restarted, and lacks the run''s variables',NULL,NULL,4);
INSERT INTO "audit_entries" VALUES('9yjbqcvhr4mfjr00','pause',1767614555173265,NULL,'the server has restarted, and lacks the run''s variables',NULL,NULL,5);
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
INSERT INTO "audit_events" VALUES(1767614427637100,'local','','','','POST','/api/v1/login-codes',201,'{}',1,1);
INSERT INTO "audit_events" VALUES(1767614433290284,'local','','','default','POST','/api/v1/deployments',200,'{"dry_run":["true"],"workflow":["nightly"]}',1,2);
INSERT INTO "audit_events" VALUES(1767614433511700,'local','','','default','POST','/api/v1/deployments',200,'{"dry_run":["true"],"workflow":["prices"]}',1,3);
INSERT INTO "audit_events" VALUES(1767614434331204,'local','','','default','PUT','/api/v1/uploads/manifests/e66947a4fa7708e5d79f9b579bbf42d1948cbe95e660b55073ebc4596d2f1d20',200,'{}',1,4);
INSERT INTO "audit_events" VALUES(1767614434677172,'local','','','default','POST','/api/v1/deployments',200,'{"workflow":["nightly"]}',1,5);
INSERT INTO "audit_events" VALUES(1767614434815115,'local','','','default','POST','/api/v1/deployments',200,'{"workflow":["prices"]}',1,6);
INSERT INTO "audit_events" VALUES(1767614438696970,'local','','','default','POST','/api/v1/deployments',200,'{"dry_run":["true"],"workflow":["upload"]}',1,7);
INSERT INTO "audit_events" VALUES(1767614438981649,'local','','','default','PUT','/api/v1/uploads/manifests/d1bb379a59df2de0c88b093030aafa7efacc14dcdf39f5580fb90a7e822e48da',200,'{}',1,8);
INSERT INTO "audit_events" VALUES(1767614439434736,'local','','','default','POST','/api/v1/deployments',200,'{"workflow":["upload"]}',1,9);
INSERT INTO "audit_events" VALUES(1767614447548497,'local','','','default','POST','/api/v1/apply',200,'{"dry_run":["false"],"objects":["secret/token"]}',1,10);
INSERT INTO "audit_events" VALUES(1767614453995543,'local','','','default','PUT','/api/v1/uploads/manifests/a7e7daa919d2fbfc92cbeba85b5dee4d1d37db3f9c75a768530cb44e78ad1bf2',200,'{}',1,11);
INSERT INTO "audit_events" VALUES(1767614454389012,'local','','','default','POST','/api/v1/runs',202,'{"owner":["root"],"runs":["mx8jqcvhr41hxd00"]}',1,12);
INSERT INTO "audit_events" VALUES(1767614474948574,'local','','','default','POST','/api/v1/runs',202,'{"owner":["root"],"runs":["1cpj2cvhr46kez00"]}',1,13);
INSERT INTO "audit_events" VALUES(1767614495317346,'local','','','default','PUT','/api/v1/uploads/manifests/6dd8ef52393fe1868e3325c6648c43fc90bb684fc413e92506c5920003415c82',200,'{}',1,14);
INSERT INTO "audit_events" VALUES(1767614495576492,'local','','','default','POST','/api/v1/runs',202,'{"owner":["root"],"runs":["jvjkxcvhr4bnz100"]}',1,15);
INSERT INTO "audit_events" VALUES(1767614510817979,'local','','','default','POST','/api/v1/runs',202,'{"owner":["root"],"runs":["4ajswcvhr4fccs00"]}',1,16);
INSERT INTO "audit_events" VALUES(1767614524655210,'local','','','default','POST','/api/v1/runs',202,'{"owner":["root"],"runs":["w35pccvhr4jnn900"]}',1,17);
INSERT INTO "audit_events" VALUES(1767614531913120,'local','','','default','POST','/api/v1/runs',202,'{"owner":["root"],"runs":["9yjbqcvhr4mfjr00"]}',1,18);
INSERT INTO "audit_events" VALUES(1767614562351681,'local','','','','POST','/api/v1/login-codes',201,'{}',1,19);
INSERT INTO "audit_events" VALUES(1767614568013966,'local','','','default','POST','/api/v1/runs',202,'{"owner":["root"],"runs":["cc1hmcvhr4x98f00"]}',1,20);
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
INSERT INTO "deployed" VALUES('default/nightly',1,'c3dfef7653b31f0f3831aafe3727f8a8f5240c8fea6e2a092bd1bbfc2cd0955d','{"schedule":{"cron":"0 3 * * *","until":"2026-01-07","misfire":"all"}}',1767614434344939,'root','root',1767614434344939);
INSERT INTO "deployed" VALUES('default/prices',1,'3677b65e82a765d18e640dc4a297abb5fc0ad231e3f8b17cca177562340e2b41','{"schedule":{"cron":"0 4 * * *","until":"2026-01-06T12:00:00","misfire":"all"}}',1767614434719865,'root','root',1767614434719865);
INSERT INTO "deployed" VALUES('default/upload',1,'7b83a218fff1ee41decef365726e106036f6480fded507de57d9a92f40b0cfca','{"schedule":{"cron":"0 5 * * *","until":"2026-01-06T12:00:00","misfire":"all"}}',1767614438996281,'root','root',1767614438996281);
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
INSERT INTO "history" VALUES('jvjkxcvhr4bnz100',0,'{"calls":[["square[0]","eaeb0f0edcc4aecbb11b240c-1","square(n=2)",1],["square[1]","a1a22b62592fb01d6a2b296a-1","square(n=3)",2]]}');
INSERT INTO "history" VALUES('jvjkxcvhr4bnz100',1,'{"name":"square[0]","state":"succeeded","output":4,"manifest":""}');
INSERT INTO "history" VALUES('jvjkxcvhr4bnz100',2,'{"name":"square[1]","state":"succeeded","output":9,"manifest":""}');
INSERT INTO "history" VALUES('jvjkxcvhr4bnz100',3,'{"calls":[["approve","1d7872483c4943cafd540e36-1","approve()",3]]}');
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
INSERT INTO "inbox_items" VALUES(1,'runs','','[["runs:default/spooled",""]]',1767614568028252);
CREATE TABLE installation (
    id SMALLINT NOT NULL,
    shards SMALLINT NOT NULL,
    changes BIGINT,
    secrets_public_key TEXT,
    PRIMARY KEY (id)
);
INSERT INTO "installation" VALUES(1,1,44,'8f7e52a79bb4d0e443fa887227f16c77f63f766d57b33b3141b381fe686b6200');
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
INSERT INTO "items" VALUES('1cpj2cvhr46kez00',0,0,'[["a",{"name":"a"},[],["counts/a.txt"],"",{},false],["b",{"name":"b"},[],["counts/b.txt"],"",{},false]]');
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
INSERT INTO "login_codes" VALUES('4a84adc6788600fcb21b10f1d06f6eb1791cc38c1829d215ffce00a5057bddfc',1767700827582384,'local',NULL);
INSERT INTO "login_codes" VALUES('69fa482e6774be4c189c347c5d31625a0564c75ff556ea9493691aecfbbe7b17',1767700962151526,'local',NULL);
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
INSERT INTO "logs" VALUES('mx8jqcvhr41hxd00',2,1,'stderr',0,'Traceback (most recent call last):
  File "payment.py", line 16, in send
    raise ConnectionError("the bank is down")
ConnectionError: the bank is down
',0,1767614465508323);
INSERT INTO "logs" VALUES('1cpj2cvhr46kez00',1,1,'stderr',0,'note: suspended for 5 s, while no scheduler responded
',0,1767614562347717);
INSERT INTO "logs" VALUES('cc1hmcvhr4x98f00',0,1,'stdout',0,'only in the spool
',0,1767614568441006);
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
INSERT INTO "maps" VALUES('1cpj2cvhr46kez00',0,0,5,2,2,2,0,0);
CREATE TABLE needs (
    run TEXT NOT NULL,
    upstream INTEGER NOT NULL,
    n INTEGER NOT NULL,
    condition TEXT,
    cases TEXT,
    PRIMARY KEY (run, upstream, n)
);
INSERT INTO "needs" VALUES('mx8jqcvhr41hxd00',1,2,NULL,NULL);
INSERT INTO "needs" VALUES('1cpj2cvhr46kez00',0,1,NULL,NULL);
INSERT INTO "needs" VALUES('1cpj2cvhr46kez00',1,2,NULL,NULL);
INSERT INTO "needs" VALUES('jvjkxcvhr4bnz100',2,3,NULL,NULL);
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
INSERT INTO "resource_suggestions" VALUES('default','payment','book',1767571200000000,268435456,60);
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
INSERT INTO "results" VALUES('86a9f8cc5901d891b137561932d32743614a1b0d8fc8b4d394db86badaef4c8c','default','words','count[a]','1cpj2cvhr46kez00',5,'1cpj2cvhr46kez00','tptdy4xq5r8bppca',1767614484600703,'{"exit_code":0}',NULL,0,1,'4ead6013af580eab797e71f89a0e6535',1767614484600703,'{"command":"1700f8aa11fb792fe7db2257d198315f","declared outputs":"1343b17252287d3953e59a5aebd5d384","cache version":"6b86b273ff34fce19d6b804eff5a3f57","file:the program wc":"55fcb9c5","file:texts/a.txt":"e0ab2ca1"}','1cpj2cvhr46kez00','["36a7181dfc068ee1807e5ba859eafff0bb0cc4b5631355f4856ec683df941ff0","f0c5b946edb2ea595fd58755ee391dc2","cb7fc566996946f3bd8b9ee803c5ee408b09bb9077050534fc5b453d5abd2f3b","8eb25e2e6939e0b6eb18e7e590d8b228"]');
INSERT INTO "results" VALUES('9e2b8a9e2e1613aca23071b3074c08da770e890b7cf5f0b48dcf4523e837a960','default','words','count[b]','1cpj2cvhr46kez00',6,'1cpj2cvhr46kez00','dbfsdfgc03s46tm9',1767614487174577,'{"exit_code":0}',NULL,0,1,'ba944cb17412a141b01e014a51f50654',1767614487174577,'{"command":"dffac05d09ff183b263538acc5059762","declared outputs":"e4bfad7d35f4b4ab7e38797e7f4571d2","cache version":"6b86b273ff34fce19d6b804eff5a3f57","file:the program wc":"55fcb9c5","file:texts/b.txt":"6da2ec43"}','1cpj2cvhr46kez00','["e43e700f983e03682b7bc9da989795faf90dae3c8c8df42ab89c371b482c92fd","ebb3c7548fe2013bdbcdbc5aae860c3b","a4ba24e016124ab9c305bf3465b9ad8c88c3646ac76bb3645fe6e06159e9fc08","8efd69e42ab57120c509221a9e5e7c62"]');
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
INSERT INTO "run_times" VALUES('payment','book',5.01999999999952706275e-01,1767614464545490);
INSERT INTO "run_times" VALUES('words','count',0.950720000000065,1767614496315959);
INSERT INTO "run_times" VALUES('squares','square',7.11999999999989086063e-01,1767614506384902);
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
INSERT INTO "runs" VALUES('mx8jqcvhr41hxd00',0,'root','b770190bf6c44fc44266','payment','b132013785e1f72979f468ce2fcfcdd76f56c88f5070f6edc86383e65a596bfe','{}',NULL,NULL,'failed',1767614454005348,3,0,1,0,'local','de2f',1767614466370014,'default',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,0,0,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,1,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,'9765c45533e1d6518cd49f8d659837ec',NULL);
INSERT INTO "runs" VALUES('1cpj2cvhr46kez00',0,'root','0800313305f446988077','words','017c13d657989ccc33b6559a8b7e7661c3ab63bd476bce87f493a244b3516f75','{}',NULL,NULL,'running',1767614474683492,7,2,0,0,'local','de2f',NULL,'default',1767614551107492,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,0,0,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,1,1,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,'cf0b5dd2525ba80cd3a13c90933caf3c',1);
INSERT INTO "runs" VALUES('jvjkxcvhr4bnz100',0,'root','0c2eeb4338d0e28f7170','squares','a5d050f73d78b3a95640e21f9e811fd05cf828332eda7ed31a389f6cbdd1b10d','{}',NULL,NULL,'running',1767614495484566,4,2,0,0,'local','de2f',NULL,'default',1767614551594723,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,0,0,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,1,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,'4a17e4ffec39697d432fd6e3ceace8c5',1);
INSERT INTO "runs" VALUES('4ajswcvhr4fccs00',0,'root','773214503c8bbd128687','approval','cdf45a874612823ec6816e80a5a3b7a06a2dd00d4bafb5ffb4d2611722175990','{}',NULL,NULL,'running',1767614510643950,1,1,0,0,NULL,NULL,NULL,'default',1767614551608634,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,0,0,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,'8e112aa4b49a6ac6ac501b958bc4a835',1);
INSERT INTO "runs" VALUES('w35pccvhr4jnn900',0,'root','323be74bab685cc86999','retry','0207843e7d80beefb1a22937e1ce85365ce77d35650fc65e099920a4112aed72','{}',NULL,NULL,'running',1767614524117276,1,1,0,0,'local','de2f',NULL,'default',1767614551610043,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,0,0,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,'b034405261272ffbce261856867d746a',1);
INSERT INTO "runs" VALUES('9yjbqcvhr4mfjr00',0,'root','21bed9b1c1d73de6b59e','login','892effdf0d39eb171437a0d08b7abc9ca17394b010f4d7134d92b81478cb8583','{}',NULL,NULL,'running',1767614531531894,1,1,0,0,NULL,NULL,NULL,'default',1767614551611113,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,0,0,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,'faae046c10c4d665b322bd5c16055b6e',1);
INSERT INTO "runs" VALUES('cc1hmcvhr4x98f00',0,'root','d7334fe86dab54d4d481','spooled','24dba21f76ef211b1c3feeb4b1432cd0118e280fd346599924cac134786d6eb8','{}',NULL,NULL,'running',1767614567585030,1,1,0,0,'local','de2f',NULL,'default',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,0,0,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,'49473cb5f0fb78e91e2a32c38957cda2',NULL);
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
INSERT INTO "schedulers" VALUES('scheduler-laptop','yrfbs3t1recvgjzt',7);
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
INSERT INTO "schedules" VALUES('default/nightly',0,1767614434344939,1767668400000000,1767668400000000,0,NULL,0,NULL,'',1);
INSERT INTO "schedules" VALUES('default/prices',0,1767614434719865,1767672000000000,1767672000000000,0,NULL,0,NULL,'',1);
INSERT INTO "schedules" VALUES('default/upload',0,1767614438996281,1767675600000000,1767675600000000,0,NULL,0,NULL,'',1);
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
INSERT INTO "secrets" VALUES('default','token','991c538e2be7bc3d32daa60e1c6f1257d253c990281cd53012c361919335b52d:r++ut+wUE3oEj/ZiyziQmQlKFrjyJaBMYpWR+cNtFFlD8EmbQ/9Xxci8ehgd','root',1767614447515569);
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
INSERT INTO "shards" VALUES(0,'scheduler-laptop',2,66,1767614567304988);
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
INSERT INTO "targets" VALUES(0,'{"allow_any_options":true,"local_capacity":{"cpus":2,"memory":25271730176}}','default',1767614421550098);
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
INSERT INTO "tasks" VALUES('mx8jqcvhr41hxd00',0,0,'workflow','job','job?slocal~de2f','payment','{"argv":["payment:payment"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"a7e7daa919d2fbfc92cbeba85b5dee4d1d37db3f9c75a768530cb44e78ad1bf2","function":"payment:payment","is_driver":true,"python":"@PYTHON@","target":"local"}',0,'{"expected_duration_s":0.1,"retries":{"count":3,"delay":0.0,"on":["exit"]},"is_driver":true}','[]',4,1,253370764800000000,0,'failed',0,5,-0.1,1767614465852701,1767614454396556,NULL,3,0,0,'job-laptop','cvhr3th7ty4870r3',1767614465852701,1767614454005348,1767614466370014,'error','payment.py:22: ConnectionError: the bank is down',NULL,NULL,'default',NULL,1,NULL,NULL,4096,NULL,'{"driver":{"length":4,"calls":2,"ends":2,"wake_at":2,"delivered":2,"replayed":2}}',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,11,'root');
INSERT INTO "tasks" VALUES('mx8jqcvhr41hxd00',1,0,'book','job','job?slocal~de2f','payment','{"argv":["payment:book"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"a7e7daa919d2fbfc92cbeba85b5dee4d1d37db3f9c75a768530cb44e78ad1bf2","function":"payment:book","fingerprint":"41b79c26e5e08b2fbafd614730fb950691c209b0d1a3a18954cc5dd37b70b2c6","gets_upstream":true,"python":"@PYTHON@"}',0,'{"allow_failure":true,"is_call":true}','[]',4,1,253370764800000000,0,'succeeded',0,5,-1.0,1767614462390344,1767614454396556,NULL,1,0,0,'job-laptop','cvhr3th7ty4870r3',1767614462390344,1767614462573312,1767614463118459,NULL,NULL,0,'{"$type":"set","value":["booking"]}','default',NULL,NULL,NULL,NULL,0,NULL,'{"call":{"signature":"24149903aa1b619f06761fcc-1","may_reuse":true}}',NULL,'["","","","4f53cda18c2baa0c0354bb5f9a3ecbe5","ledger.txt",""]',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,5,'root');
INSERT INTO "tasks" VALUES('mx8jqcvhr41hxd00',2,0,'send','job','job?slocal~de2f','payment','{"argv":["payment:send"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"a7e7daa919d2fbfc92cbeba85b5dee4d1d37db3f9c75a768530cb44e78ad1bf2","function":"payment:send","fingerprint":"e228071e5c1e1262455c506d2ee93f33c55bca6161de36f3d44123e52f479e33","gets_upstream":true,"python":"@PYTHON@","kwargs":{"bookings":{"$type":"result","value":{"$type":"set","value":["booking"]}}}}',0,'{"allow_failure":true,"is_call":true}','[]',4,1,253370764800000000,0,'failed',0,5,-1.0,1767614464118222,1767614454396556,NULL,1,1,0,'job-laptop','cvhr3th7ty4870r3',1767614464118222,1767614464667421,1767614465852701,'error','ConnectionError: the bank is down',NULL,NULL,'default',NULL,NULL,NULL,NULL,0,NULL,'{"call":{"signature":"688bf7a2be74e1f8d7feb21d-1"}}',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,11,'root');
INSERT INTO "tasks" VALUES('1cpj2cvhr46kez00',0,0,'count','job','job','words','{"template":{"inputs":["texts/{{ name }}.txt"],"outputs":["counts/{{ name }}.txt"],"shell":"wc -w < {{ inputs }} > {{ outputs }}","file_layout":{"inputs":0,"outputs":0},"needs_directory":true,"directory":"@PROJECT@","directory_inode":@INODE@,"results_dir":"results"},"task":"count","kind":"job","task_numbers":{},"known":{"params":{},"run":{}},"attempt":true,"item_data":{"cache":{"key":"auto","scope":"task","version":1,"inputs":"digest","is_default":true}},"for_each":{"as":"name","source":{"directory":"@PROJECT@","directory_inode":@INODE@,"needs_directory":true,"pattern":"texts/{name}.txt"},"outputs":["counts/{{ name }}.txt"],"keys":["name"]}}',1,'{"uses_events":true}','[]',4,1,253370764800000000,1,'succeeded',0,5,-3.0,NULL,NULL,NULL,0,0,0,NULL,NULL,NULL,NULL,1767614486398632,NULL,NULL,NULL,NULL,'default',NULL,NULL,NULL,NULL,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,24,'root');
INSERT INTO "tasks" VALUES('1cpj2cvhr46kez00',1,0,'total','job','job?slocal~de2f','words','{"argv":["bash","-e","-u","-o","pipefail","-c","[ \"$WARRENER_ATTEMPT\" -gt 1 ] || while [ -d \"$PWD\" ]; do sleep 1; done\nawk ''{n += $1} END {print n}'' ''counts/''*''.txt'' > ''total.txt''\n"],"directory":"@PROJECT@","directory_inode":@INODE@,"inputs":["counts/*.txt"],"produced":["counts/*.txt"],"companion_outputs":["counts/*.txt"],"outputs":["total.txt"]}',0,'{}','[]',4,1,253370764800000000,1,'running',0,5,-2.0,1767614486398632,1767614478315929,1767614589372948,1,0,0,'job-laptop','cvhr3th7ty4870r3',1767614486398632,1767614487295914,NULL,NULL,NULL,NULL,NULL,'default',NULL,NULL,NULL,NULL,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,42,'root');
INSERT INTO "tasks" VALUES('1cpj2cvhr46kez00',2,0,'warrener.publish','stage','stage','words','{"directory":"@PROJECT@","directory_inode":@INODE@,"publish":{"files":["total.txt"]}}',0,'{"join":"none_failed"}','[]',0,1,253370764800000000,0,'waiting',1,9,-1.0,NULL,NULL,NULL,0,0,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,'default',NULL,NULL,NULL,NULL,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,12,'root');
INSERT INTO "tasks" VALUES('1cpj2cvhr46kez00',3,0,'count[]','stage','stage','words','{"source":{"directory":"@PROJECT@","directory_inode":@INODE@,"needs_directory":true,"pattern":"texts/{name}.txt","task_queue":"job"},"max_items":100000,"item_count":2,"item_bytes":8192,"is_complete":true}',0,'{"allow_failure":true,"repeats":true}','[]',4,1,253370764800000000,0,'succeeded',0,5,-3.0,1767614476582331,1767614476582331,NULL,1,0,0,'stage-laptop','cvhr3tfy8v4ag3wm',1767614476582331,1767614477219360,1767614477729997,NULL,NULL,NULL,'null','default',NULL,NULL,NULL,0,0,NULL,NULL,NULL,'["","","","9077166d8e2c616653734f856bf25f85"]',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,15,'root');
INSERT INTO "tasks" VALUES('1cpj2cvhr46kez00',5,0,'count[a]','job','job?slocal~de2f','words','{"template":{"inputs":["texts/{{ name }}.txt"],"outputs":["counts/{{ name }}.txt"],"shell":"wc -w < {{ inputs }} > {{ outputs }}","file_layout":{"inputs":0,"outputs":0},"needs_directory":true,"directory":"@PROJECT@","directory_inode":@INODE@,"results_dir":"results"},"task":"count","kind":"job","task_numbers":{},"known":{"params":{},"run":{}},"attempt":true,"data":{"cache":{"key":"auto","scope":"task","version":1,"inputs":"digest","is_default":true}},"item":{"name":"a"}}',1,'{"allow_failure":true,"uses_events":true}','[]',4,1,253370764800000000,0,'succeeded',0,5,-3.0,1767614481659658,1767614478315929,NULL,1,0,0,'job-laptop','cvhr3th7ty4870r3',1767614481659658,1767614482030423,1767614483488680,NULL,NULL,0,'{"exit_code":0}','default',NULL,NULL,NULL,0,0,NULL,'{"input_digest":"8eb25e2e6939e0b6eb18e7e590d8b228","input_parts":{"the program wc":"55fcb9c5","texts/a.txt":"e0ab2ca1"},"cache_key":"86a9f8cc5901d891b137561932d32743614a1b0d8fc8b4d394db86badaef4c8c","first_lookup_at":"2026-01-05T12:01:18.947100+00:00","leader_ticket":"tptdy4xq5r8bppca"}',NULL,'["36a7181dfc068ee1807e5ba859eafff0bb0cc4b5631355f4856ec683df941ff0","f0c5b946edb2ea595fd58755ee391dc2","cb7fc566996946f3bd8b9ee803c5ee408b09bb9077050534fc5b453d5abd2f3b","8eb25e2e6939e0b6eb18e7e590d8b228"]','no earlier result',NULL,NULL,NULL,NULL,NULL,NULL,NULL,23,'root');
INSERT INTO "tasks" VALUES('1cpj2cvhr46kez00',6,0,'count[b]','job','job?slocal~de2f','words','{"template":{"inputs":["texts/{{ name }}.txt"],"outputs":["counts/{{ name }}.txt"],"shell":"wc -w < {{ inputs }} > {{ outputs }}","file_layout":{"inputs":0,"outputs":0},"needs_directory":true,"directory":"@PROJECT@","directory_inode":@INODE@,"results_dir":"results"},"task":"count","kind":"job","task_numbers":{},"known":{"params":{},"run":{}},"attempt":true,"data":{"cache":{"key":"auto","scope":"task","version":1,"inputs":"digest","is_default":true}},"item":{"name":"b"}}',1,'{"allow_failure":true,"uses_events":true}','[]',4,1,253370764800000000,0,'succeeded',0,5,-3.0,1767614482177390,1767614478315929,NULL,1,0,0,'job-laptop','cvhr3th7ty4870r3',1767614482177390,1767614482401674,1767614486398632,NULL,NULL,0,'{"exit_code":0}','default',NULL,NULL,NULL,0,0,NULL,'{"input_digest":"8efd69e42ab57120c509221a9e5e7c62","input_parts":{"the program wc":"55fcb9c5","texts/b.txt":"6da2ec43"},"cache_key":"9e2b8a9e2e1613aca23071b3074c08da770e890b7cf5f0b48dcf4523e837a960","first_lookup_at":"2026-01-05T12:01:18.947100+00:00","leader_ticket":"dbfsdfgc03s46tm9"}',NULL,'["e43e700f983e03682b7bc9da989795faf90dae3c8c8df42ab89c371b482c92fd","ebb3c7548fe2013bdbcdbc5aae860c3b","a4ba24e016124ab9c305bf3465b9ad8c88c3646ac76bb3645fe6e06159e9fc08","8efd69e42ab57120c509221a9e5e7c62"]','no earlier result',NULL,NULL,NULL,NULL,NULL,NULL,NULL,24,'root');
INSERT INTO "tasks" VALUES('1cpj2cvhr46kez00',7,0,'count[a][inputs][]','job','job?slocal~de2f','words','{"files_request":{}}',0,'{"expected_duration_s":0.1,"allow_failure":true}','[]',4,1,253370764800000000,0,'succeeded',0,5,-3.0,1767614478315929,1767614478315929,NULL,1,0,0,'job-laptop','cvhr3th7ty4870r3',1767614478315929,1767614478725231,1767614478947100,NULL,NULL,0,'null','default',NULL,NULL,NULL,5,2048,NULL,'{"waiters":[5,6]}',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,18,'root');
INSERT INTO "tasks" VALUES('jvjkxcvhr4bnz100',0,0,'workflow','job','job?slocal~de2f','squares','{"argv":["squares:squares"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"6dd8ef52393fe1868e3325c6648c43fc90bb684fc413e92506c5920003415c82","function":"squares:squares","is_driver":true,"python":"@PYTHON@","target":"local"}',0,'{"expected_duration_s":0.1,"retries":{"count":3,"delay":0.0,"on":["exit"]},"is_driver":true}','[]',4,1,253370764800000000,0,'deferred',0,5,-0.1,1767614500201974,1767614495576954,NULL,2,0,0,'job-laptop','cvhr3th7ty4870r3',1767614500201974,1767614500303826,NULL,NULL,NULL,NULL,NULL,'default',NULL,NULL,NULL,NULL,4096,'calls','{"driver":{"length":4,"calls":3,"ends":2,"wake_at":3,"delivered":3,"replayed":3}}',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,32,'root');
INSERT INTO "tasks" VALUES('jvjkxcvhr4bnz100',1,0,'square[0]','job','job?slocal~de2f','squares','{"argv":["squares:square"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"6dd8ef52393fe1868e3325c6648c43fc90bb684fc413e92506c5920003415c82","function":"squares:square","fingerprint":"9480037647cd9157dec1ea35f38ed32765c011918a625866bc0168c54000e2bc","gets_upstream":true,"python":"@PYTHON@","kwargs":{"n":{"$type":"result","value":2}}}',0,'{"allow_failure":true,"is_call":true,"group":"square"}','["square"]',4,1,253370764800000000,0,'succeeded',0,5,-1.0,1767614498037504,1767614495576954,NULL,1,0,0,'job-laptop','cvhr3th7ty4870r3',1767614498037504,1767614499395344,1767614500201974,NULL,NULL,0,'4','default',NULL,NULL,NULL,NULL,0,NULL,'{"call":{"signature":"eaeb0f0edcc4aecbb11b240c-1","may_reuse":true}}',NULL,'["","","","4f53cda18c2baa0c0354bb5f9a3ecbe5"]',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,30,'root');
INSERT INTO "tasks" VALUES('jvjkxcvhr4bnz100',2,0,'square[1]','job','job?slocal~de2f','squares','{"argv":["squares:square"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"6dd8ef52393fe1868e3325c6648c43fc90bb684fc413e92506c5920003415c82","function":"squares:square","fingerprint":"9480037647cd9157dec1ea35f38ed32765c011918a625866bc0168c54000e2bc","gets_upstream":true,"python":"@PYTHON@","kwargs":{"n":{"$type":"result","value":3}}}',0,'{"allow_failure":true,"is_call":true,"group":"square"}','["square"]',4,1,253370764800000000,0,'succeeded',0,5,-1.0,1767614498037504,1767614495576954,NULL,1,0,0,'job-laptop','cvhr3th7ty4870r3',1767614498037504,1767614499395344,1767614500201974,NULL,NULL,0,'9','default',NULL,NULL,NULL,NULL,0,NULL,'{"call":{"signature":"a1a22b62592fb01d6a2b296a-1","may_reuse":true}}',NULL,'["","","","4f53cda18c2baa0c0354bb5f9a3ecbe5"]',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,30,'root');
INSERT INTO "tasks" VALUES('jvjkxcvhr4bnz100',3,0,'approve','wait','wait','squares','{"question":"Add them?"}',0,'{"allow_failure":true,"is_call":true,"approve":{}}','[]',4,1,253370764800000000,0,'deferred',0,5,-1.0,NULL,NULL,NULL,0,0,0,NULL,NULL,NULL,NULL,NULL,NULL,'Add them?',NULL,NULL,'default',NULL,NULL,NULL,NULL,0,'approval','{"call":{"signature":"1d7872483c4943cafd540e36-1"}}',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,33,'root');
INSERT INTO "tasks" VALUES('4ajswcvhr4fccs00',0,0,'ship','job','job','approval','{"argv":["bash","-e","-u","-o","pipefail","-c","echo shipped"],"directory":"@PROJECT@","directory_inode":@INODE@}',0,'{"approve":{}}','[]',4,1,253370764800000000,0,'deferred',0,5,-1.0,NULL,NULL,NULL,0,0,0,NULL,NULL,NULL,NULL,NULL,NULL,'it is waiting for approval: warrener tasks approve',NULL,NULL,'default',NULL,NULL,NULL,NULL,0,'approval',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,35,'root');
INSERT INTO "tasks" VALUES('w35pccvhr4jnn900',0,0,'flaky','job','job','retry','{"argv":["bash","-e","-u","-o","pipefail","-c","test \"$WARRENER_ATTEMPT\" = 2"],"directory":"@PROJECT@","directory_inode":@INODE@}',0,'{"retries":{"count":1,"delay":3600.0}}','[]',4,1,253370764800000000,0,'waiting',0,5,-1.0,1767614524654663,1767614524654663,1767618068899938,1,1,0,NULL,NULL,NULL,NULL,NULL,'exit','the command ended with exit code 1',1,NULL,'default',NULL,NULL,NULL,NULL,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,39,'root');
INSERT INTO "tasks" VALUES('9yjbqcvhr4mfjr00',0,0,'connect','job','job','login','{"argv":["bash","-e","-u","-o","pipefail","-c","test \"$TOKEN\" = recorded-password"],"directory":"@PROJECT@","directory_inode":@INODE@,"secrets":{"TOKEN":"secret://token"}}',0,'{"approve":{}}','[]',4,1,253370764800000000,0,'deferred',0,5,-1.0,NULL,NULL,NULL,0,0,0,NULL,NULL,NULL,NULL,NULL,NULL,'it is waiting for approval: warrener tasks approve',NULL,NULL,'default',NULL,NULL,NULL,NULL,0,'approval',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,41,'root');
INSERT INTO "tasks" VALUES('cc1hmcvhr4x98f00',0,0,'report','job','job','spooled','{"argv":["bash","-e","-u","-o","pipefail","-c","echo ''{\"crash_after_spooling\": true}'' > \"$WARRENER_OUTPUT\"\necho only in the spool\n"],"directory":"@PROJECT@","directory_inode":@INODE@}',0,'{}','[]',4,1,253370764800000000,0,'running',0,5,-1.0,1767614568028252,1767614568028252,1767614603089838,1,0,0,'job-laptop','cvhr4tmhsrs1yy7e',1767614568028252,1767614568089838,NULL,NULL,NULL,NULL,NULL,'default',NULL,NULL,NULL,NULL,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,44,'root');
CREATE TABLE upload_chunks (
    project TEXT NOT NULL,
    digest TEXT NOT NULL,
    start BIGINT NOT NULL,
    checksum BIGINT NOT NULL,
    content BLOB NOT NULL,
    PRIMARY KEY (project, digest, start)
);
INSERT INTO "upload_chunks" VALUES('default','17214683a80d5818f586f718e0caed85772d345585356fdfa19357c922329f61',0,2941704076,X'7B2266696E6765727072696E7473223A207B22223A202262643438336564303230376664313036336162643465663866386634316337363731626466346162373737346664396462386330363462626664343966346562222C20227072696365733A6C6F61645F7072696365223A202231663266386165376366356463633036663364303631366338613937643162643839313632383534613236383938653033623632393337383131393137623232222C20227072696365733A707269636573223A202262643438336564303230376664313036336162643465663866386634316337363731626466346162373737346664396462386330363462626664343966346562227D2C2022736F667477617265223A207B7D7D');
INSERT INTO "upload_chunks" VALUES('default','4e11b43b0d835f869aace3465201a8ae742460bd297e597d929a864f89f59624',0,2739461013,X'7B227072696365732E7079223A20227072696365732E7079227D');
INSERT INTO "upload_chunks" VALUES('default','cfc06e8bac1fe9cc55b9585ac94d6a7d3e61fd42c4fb724b2c4e3adada9a89c0',0,4232779590,X'66726F6D2077617272656E657220696D706F7274207461736B2C20776F726B666C6F770A0A0A407461736B0A646566206C6F61645F70726963652829202D3E20696E743A0A2020202072657475726E20370A0A0A40776F726B666C6F77287363686564756C653D7B2263726F6E223A2022302034202A202A202A222C2022756E74696C223A2022323032362D30312D30365431323A30303A3030222C20226D697366697265223A2022616C6C227D29202023204F6E65206D6973736564206E696768742E0A646566207072696365732829202D3E20696E743A0A2020202072657475726E206C6F61645F707269636528290A');
INSERT INTO "upload_chunks" VALUES('default','e66947a4fa7708e5d79f9b579bbf42d1948cbe95e660b55073ebc4596d2f1d20',0,374390930,X'5B5B222E77617272656E65722F66756E6374696F6E732F2E636174616C6F672E6A736F6E222C2266696C65222C3432302C3934363638343830303030303030303030302C3238302C2231373231343638336138306435383138663538366637313865306361656438353737326433343535383533353666646661313933353763393232333239663631222C22222C22222C22222C2D312C66616C73652C22225D2C5B222E77617272656E65722F66756E6374696F6E732F2E6F726967696E732E6A736F6E222C2266696C65222C3432302C3934363638343830303030303030303030302C32362C2234653131623433623064383335663836396161636533343635323031613861653734323436306264323937653539376439323961383634663839663539363234222C22222C22222C22222C2D312C66616C73652C22225D2C5B222E77617272656E65722F66756E6374696F6E732F7072696365732E7079222C2266696C65222C3432302C3934363638343830303030303030303030302C3234322C2263666330366538626163316665396363353562393538356163393464366137643365363166643432633466623732346232633465336164616461396138396330222C22222C22222C22222C2D312C66616C73652C22225D5D');
INSERT INTO "upload_chunks" VALUES('default','5a34e0385174bc270851540f80ba3bd4fa915c2bae5e99dc59ec1a664d6e4ac3',0,4019877003,X'6F6E6C7920696E207468652075706C6F61640A');
INSERT INTO "upload_chunks" VALUES('default','cf33f4f80e252c65b2d2914b7b4c59ab5830c6d25478f9eec515a134db1629c2',0,757375485,X'776F726B666C6F773A2075706C6F61640A7363686564756C653A207B63726F6E3A20302035202A202A202A2C20756E74696C3A2022323032362D30312D30365431323A30303A3030222C206D6973666972653A20616C6C7D202023204F6E65206D6973736564206E696768742E0A7461736B733A0A202073686F773A207B696E707574733A205B646174612E7478742C20656D7074792E7478745D2C207368656C6C3A2022636174207B7B20696E70757473207D7D227D0A');
INSERT INTO "upload_chunks" VALUES('default','d1bb379a59df2de0c88b093030aafa7efacc14dcdf39f5580fb90a7e822e48da',0,3992924759,X'5B5B22646174612E747874222C2266696C65222C3432302C313739393135363937383532363330343737382C31392C2235613334653033383531373462633237303835313534306638306261336264346661393135633262616535653939646335396563316136363464366534616333222C22222C22222C22222C2D312C66616C73652C22225D2C5B22656D7074792E747874222C2266696C65222C3432302C313739393135363937383532363330343737382C302C2265336230633434323938666331633134396166626634633839393666623932343237616534316534363439623933346361343935393931623738353262383535222C22222C22222C22222C2D312C66616C73652C22225D2C5B2275706C6F61642E79616D6C222C2266696C65222C3432302C313739393135363937383532363237333031382C3138342C2263663333663466383065323532633635623264323931346237623463353961623538333063366432353437386639656563353135613133346462313632396332222C22222C22222C22222C2D312C66616C73652C22225D5D');
INSERT INTO "upload_chunks" VALUES('default','a824c23722cf59d2390084a7125e63e0113053edaa3bc077d78da5c12839bee6',0,2028285639,X'7B2266696E6765727072696E7473223A207B22223A202233393161626565343366373032313362313766383738363537616236663832336466323737343139336233383664663638366166633033323834633235383766222C20227061796D656E743A626F6F6B223A202234316237396332366535653038623266626166643631343733306662393530363931633230396230643161336131383935346363356464333762373062326336222C20227061796D656E743A7061796D656E74223A202233393161626565343366373032313362313766383738363537616236663832336466323737343139336233383664663638366166633033323834633235383766222C20227061796D656E743A73656E64223A202265323238303731653563316531323632343535633530366432656539336633336335356263613631363164653336663364343431323365353266343739653333227D2C2022736F667477617265223A207B7D7D');
INSERT INTO "upload_chunks" VALUES('default','0facc4252f109ac1101405e308491fd7442faf2d4138520af079d30fe044722f',0,3967872032,X'7B227061796D656E742E7079223A20227061796D656E742E7079227D');
INSERT INTO "upload_chunks" VALUES('default','0af13be08258d2e3fb7a34bdeae17f56ce3033275d43d67dc4b36799c318aa2b',0,1116552652,X'696D706F7274206F730A0A66726F6D2077617272656E657220696D706F7274207461736B2C20776F726B666C6F770A0A0A407461736B0A64656620626F6F6B2829202D3E207365745B7374725D3A0A2020202077697468206F70656E28226C65646765722E747874222C2022612229206173206C65646765723A0A20202020202020206C65646765722E77726974652822626F6F6B65645C6E22290A2020202072657475726E207B22626F6F6B696E67227D202023204A534F4E2063616E6E6F7420726570726573656E7420746869732076616C75652E0A0A0A407461736B0A6465662073656E6428626F6F6B696E67733A207365745B7374725D29202D3E207374723A0A202020206966206E6F74206F732E706174682E6578697374732822726570616972656422293A0A2020202020202020726169736520436F6E6E656374696F6E4572726F7228227468652062616E6B20697320646F776E22290A2020202072657475726E20662273656E74207B6D696E28626F6F6B696E6773297D220A0A0A40776F726B666C6F770A646566207061796D656E742829202D3E207374723A0A2020202072657475726E2073656E6428626F6F6B2829290A');
INSERT INTO "upload_chunks" VALUES('default','a7e7daa919d2fbfc92cbeba85b5dee4d1d37db3f9c75a768530cb44e78ad1bf2',0,1022199295,X'5B5B222E77617272656E65722F66756E6374696F6E732F2E636174616C6F672E6A736F6E222C2266696C65222C3432302C3934363638343830303030303030303030302C3336312C2261383234633233373232636635396432333930303834613731323565363365303131333035336564616133626330373764373864613563313238333962656536222C22222C22222C22222C2D312C66616C73652C22225D2C5B222E77617272656E65722F66756E6374696F6E732F2E6F726967696E732E6A736F6E222C2266696C65222C3432302C3934363638343830303030303030303030302C32382C2230666163633432353266313039616331313031343035653330383439316664373434326661663264343133383532306166303739643330666530343437323266222C22222C22222C22222C2D312C66616C73652C22225D2C5B222E77617272656E65722F66756E6374696F6E732F7061796D656E742E7079222C2266696C65222C3432302C3934363638343830303030303030303030302C3434332C2230616631336265303832353864326533666237613334626465616531376635366365333033333237356434336436376463346233363739396333313861613262222C22222C22222C22222C2D312C66616C73652C22225D5D');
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
INSERT INTO "uploads" VALUES('default','17214683a80d5818f586f718e0caed85772d345585356fdfa19357c922329f61','a3htdgw6kw3fjr6b',280,1767571200000000,280,1,0);
INSERT INTO "uploads" VALUES('default','4e11b43b0d835f869aace3465201a8ae742460bd297e597d929a864f89f59624','v0g2rkzsqk3j9zpm',26,1767571200000000,26,1,0);
INSERT INTO "uploads" VALUES('default','cfc06e8bac1fe9cc55b9585ac94d6a7d3e61fd42c4fb724b2c4e3adada9a89c0','3m4vxs63jntjs00v',242,1767571200000000,242,1,0);
INSERT INTO "uploads" VALUES('default','e66947a4fa7708e5d79f9b579bbf42d1948cbe95e660b55073ebc4596d2f1d20','1eq4xjckn8asvwzb',476,1767571200000000,476,1,1);
INSERT INTO "uploads" VALUES('default','5a34e0385174bc270851540f80ba3bd4fa915c2bae5e99dc59ec1a664d6e4ac3','kxv3dtqqn6vjky3v',19,1767571200000000,19,1,0);
INSERT INTO "uploads" VALUES('default','e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855','phhhr2wrawfce0bg',0,1767571200000000,0,1,0);
INSERT INTO "uploads" VALUES('default','cf33f4f80e252c65b2d2914b7b4c59ab5830c6d25478f9eec515a134db1629c2','jgmrzq93a04cx3vk',184,1767571200000000,184,1,0);
INSERT INTO "uploads" VALUES('default','d1bb379a59df2de0c88b093030aafa7efacc14dcdf39f5580fb90a7e822e48da','s23wybb5h52gx65a',410,1767571200000000,410,1,1);
INSERT INTO "uploads" VALUES('default','a824c23722cf59d2390084a7125e63e0113053edaa3bc077d78da5c12839bee6','37gh5kpw89zyh0ea',361,1767571200000000,361,1,0);
INSERT INTO "uploads" VALUES('default','0facc4252f109ac1101405e308491fd7442faf2d4138520af079d30fe044722f','cw2v2nydpms5dh0m',28,1767571200000000,28,1,0);
INSERT INTO "uploads" VALUES('default','0af13be08258d2e3fb7a34bdeae17f56ce3033275d43d67dc4b36799c318aa2b','37srmvm80aseymaf',443,1767571200000000,443,1,0);
INSERT INTO "uploads" VALUES('default','a7e7daa919d2fbfc92cbeba85b5dee4d1d37db3f9c75a768530cb44e78ad1bf2','mt82y1er6k93gh5e',477,1767571200000000,477,1,1);
INSERT INTO "uploads" VALUES('default','ef932ee0e12fcf3a468f6b2b7588767751798c26fbd63896be7ef32e11bfbc6e','wqvm79c0pnn5x645',362,1767571200000000,362,1,0);
INSERT INTO "uploads" VALUES('default','39a2276dc0acc731152326ca78ab44c4e3366dd0136df6eb02498d8018dfa834','avbj68et7z0a0eqp',28,1767571200000000,28,1,0);
INSERT INTO "uploads" VALUES('default','31447a2d0e266cf4210f8a55a15ee3ce595522ad7487112de64d4299343b9c39','rfkgrxs9haxmpn9s',287,1767571200000000,287,1,0);
INSERT INTO "uploads" VALUES('default','6dd8ef52393fe1868e3325c6648c43fc90bb684fc413e92506c5920003415c82','hm8ybwzg2gjsf8dd',477,1767571200000000,477,1,1);
CREATE TABLE usage (
    run TEXT NOT NULL,
    n INTEGER NOT NULL,
    attempt INTEGER NOT NULL,
    usage TEXT,
    progress TEXT,
    PRIMARY KEY (run, n, attempt)
);
INSERT INTO "usage" VALUES('mx8jqcvhr41hxd00',1,1,'{"memory_bytes":15982592,"cpu_s":0.007,"run_s":0.032,"read_bytes":0,"written_bytes":12288}',NULL);
INSERT INTO "usage" VALUES('mx8jqcvhr41hxd00',2,1,'{"memory_bytes":17215488,"cpu_s":0.008,"run_s":0.02,"read_bytes":0,"written_bytes":4096}',NULL);
INSERT INTO "usage" VALUES('1cpj2cvhr46kez00',5,1,'{"memory_bytes":8192000,"cpu_s":0.004,"run_s":0.006,"read_bytes":0,"written_bytes":4096}',NULL);
INSERT INTO "usage" VALUES('1cpj2cvhr46kez00',6,1,'{"memory_bytes":8192000,"cpu_s":0.005,"run_s":0.013,"read_bytes":0,"written_bytes":4096}',NULL);
INSERT INTO "usage" VALUES('jvjkxcvhr4bnz100',1,1,'{"memory_bytes":15826944,"cpu_s":0.006,"run_s":0.048,"read_bytes":0,"written_bytes":4096}',NULL);
INSERT INTO "usage" VALUES('jvjkxcvhr4bnz100',2,1,'{"memory_bytes":15843328,"cpu_s":0.006,"run_s":0.024,"read_bytes":0,"written_bytes":4096}',NULL);
INSERT INTO "usage" VALUES('w35pccvhr4jnn900',0,1,'{"memory_bytes":8171520,"cpu_s":0.003,"run_s":0.015,"read_bytes":0,"written_bytes":0}',NULL);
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
INSERT INTO "waits" VALUES('1cpj2cvhr46kez00/5/cache','1cpj2cvhr46kez00',5,'1cpj2cvhr46kez00','default','tptdy4xq5r8bppca','[{"type":"cache","key":"86a9f8cc5901d891b137561932d32743614a1b0d8fc8b4d394db86badaef4c8c","task_id":"4ead6013af580eab797e71f89a0e6535","parts":{"command":"1700f8aa11fb792fe7db2257d198315f","declared outputs":"1343b17252287d3953e59a5aebd5d384","cache version":"6b86b273ff34fce19d6b804eff5a3f57","file:the program wc":"55fcb9c5","file:texts/a.txt":"e0ab2ca1"},"force":false,"workflow":"words","task":"count[a]","queue_digest":"92870ce0778affb2d487f5cb94e3378f","handovers":0}]',1767614478947100,NULL,'[{"counted":"executed"}]','[]','cache miss (no earlier result); the key is 86a9f8cc5901d891b137561932d32743614a1b0d8fc8b4d394db86badaef4c8c',0,0,'root',NULL,'');
INSERT INTO "waits" VALUES('1cpj2cvhr46kez00/6/cache','1cpj2cvhr46kez00',6,'1cpj2cvhr46kez00','default','dbfsdfgc03s46tm9','[{"type":"cache","key":"9e2b8a9e2e1613aca23071b3074c08da770e890b7cf5f0b48dcf4523e837a960","task_id":"ba944cb17412a141b01e014a51f50654","parts":{"command":"dffac05d09ff183b263538acc5059762","declared outputs":"e4bfad7d35f4b4ab7e38797e7f4571d2","cache version":"6b86b273ff34fce19d6b804eff5a3f57","file:the program wc":"55fcb9c5","file:texts/b.txt":"6da2ec43"},"force":false,"workflow":"words","task":"count[b]","queue_digest":"92870ce0778affb2d487f5cb94e3378f","handovers":0}]',1767614478947100,NULL,'[{"counted":"executed"}]','[]','cache miss (no earlier result); the key is 9e2b8a9e2e1613aca23071b3074c08da770e890b7cf5f0b48dcf4523e837a960',0,0,'root',NULL,'');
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
INSERT INTO "workers" VALUES('env-laptop','cvhr4te21wr1j1bs','env','[]','local','laptop',NULL,'up','',4,4,0,NULL,0,3.696533203125,1.0,75901,0,'{"cores":2,"memory_mib":24101,"gpus":0,"platform":"Linux x86_64","python":"3.11.7","software":["docker","gcc","git","python3","sbatch","ssh"],"labels":{},"targets":[],"gpu_model":"","gpu_memory_mib":0,"disk_mib":258019,"file_roots":["/"],"warrener":"0.2.0","build":""}','[]','[]','{}',1767614567845375,'019b8e07a96d891fde2f');
INSERT INTO "workers" VALUES('stage-laptop','cvhr4tekcgkv901a','stage','[]','local','laptop',NULL,'up','',4,4,0,NULL,0,3.776123046875,1.0,75804,0,'{"cores":2,"memory_mib":24101,"gpus":0,"platform":"Linux x86_64","python":"3.11.7","software":["docker","gcc","git","python3","sbatch","ssh"],"labels":{},"targets":[],"gpu_model":"","gpu_memory_mib":0,"disk_mib":258019,"file_roots":["/"],"warrener":"0.2.0","build":""}','[]','[]','{}',1767614559371055,'019b8e07a96d891fde2f');
INSERT INTO "workers" VALUES('job-laptop','cvhr4tmhsrs1yy7e','job','[]','local','laptop',NULL,'up','',4,3,0,NULL,1,3.7138671875,1.0,75803,0,'{"cores":2,"memory_mib":24101,"gpus":0,"platform":"Linux x86_64","python":"3.11.7","software":["docker","gcc","git","python3","sbatch","ssh"],"labels":{},"targets":["local"],"gpu_model":"","gpu_memory_mib":0,"disk_mib":258019,"file_roots":["/"],"warrener":"0.2.0","build":""}','[]','[]','{}',1767614561496807,'019b8e07a96d891fde2f');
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
INSERT INTO "workflows" VALUES('c3dfef7653b31f0f3831aafe3727f8a8f5240c8fea6e2a092bd1bbfc2cd0955d','{"workflow":"nightly","schedule":{"cron":"0 3 * * *","until":"2026-01-07","misfire":"all"},"tasks":{"report":{"inputs":"texts/a.txt","shell":"grep two {{ inputs }}"}},"directory":"@PROJECT@","directory_inode":@INODE@,"source_paths":["texts/a.txt"]}',NULL,'6d759346016ce02f8a28bbe81e286229b839a859e77c936e83936c299d88d143 [{"name":"nightly","version":"","digest":"c3dfef7653b31f0f3831aafe3727f8a8f5240c8fea6e2a092bd1bbfc2cd0955d","finally_count":null,"on_failure":null,"groups":{},"total_task_count":1,"classes":[],"unbounded_groups":[],"_uncached_tasks":[],"limits":[],"params":{},"concurrency":null,"children":[],"tasks":{"shared":[{"kind":"job","task_queue":"job","spec":"{\"inputs\":[\"texts/a.txt\"],\"shell\":\"grep two {{ inputs }}\",\"file_layout\":{\"inputs\":0},\"needs_directory\":true,\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@}","priority":4,"slots":1,"references":{"names":["inputs"]}}],"policies":["{}"],"rows":[{"name":"report"}]}},{}]',0);
INSERT INTO "workflows" VALUES('3677b65e82a765d18e640dc4a297abb5fc0ad231e3f8b17cca177562340e2b41','{"workflow":"prices","schedule":{"cron":"0 4 * * *","until":"2026-01-06T12:00:00","misfire":"all"},"code":{"digest":"e66947a4fa7708e5d79f9b579bbf42d1948cbe95e660b55073ebc4596d2f1d20","python":"@PYTHON@"},"tasks":{"workflow":{"is_driver":true,"target":"local","cache":false,"expected_duration":0.1,"retries":{"count":3,"delay":0,"on":["exit"]},"function":"prices:prices","kwargs":{}}},"directory":"@PROJECT@","directory_inode":@INODE@}','e66947a4fa7708e5d79f9b579bbf42d1948cbe95e660b55073ebc4596d2f1d20','423d3ea891dc6196e70f1f56ea2ffd959910bf372b7f45ab50b0faddfff3941e [{"name":"prices","version":"","digest":"3677b65e82a765d18e640dc4a297abb5fc0ad231e3f8b17cca177562340e2b41","finally_count":null,"on_failure":null,"groups":{},"total_task_count":1,"classes":[],"unbounded_groups":[],"_uncached_tasks":["workflow"],"limits":[],"params":{},"concurrency":null,"children":[],"tasks":{"shared":[{"kind":"job","task_queue":"job","spec":"{\"argv\":[\"prices:prices\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"code\":\"e66947a4fa7708e5d79f9b579bbf42d1948cbe95e660b55073ebc4596d2f1d20\",\"function\":\"prices:prices\",\"is_driver\":true,\"python\":\"@PYTHON@\",\"target\":\"local\"}","priority":4,"slots":1,"explicit_fields":["retries"],"is_constant":true}],"policies":["{\"expected_duration_s\":0.1,\"retries\":{\"count\":3,\"delay\":0.0,\"on\":[\"exit\"]},\"is_driver\":true}"],"rows":[{"name":"workflow","uncached_reason":"it has cache: false"}]}},{}]',0);
INSERT INTO "workflows" VALUES('7b83a218fff1ee41decef365726e106036f6480fded507de57d9a92f40b0cfca','{"workflow":"upload","schedule":{"cron":"0 5 * * *","until":"2026-01-06T12:00:00","misfire":"all"},"tasks":{"show":{"inputs":["data.txt","empty.txt"],"shell":"cat {{ inputs }}"}},"code":{"digest":"d1bb379a59df2de0c88b093030aafa7efacc14dcdf39f5580fb90a7e822e48da"},"directory":"@PROJECT@/uploaded","directory_inode":2449475}','d1bb379a59df2de0c88b093030aafa7efacc14dcdf39f5580fb90a7e822e48da','77bc3a943607c54ddb7fbf6537255994b0b9cff4760bcb79e4c26e196f6c3bc0 [{"name":"upload","version":"","digest":"7b83a218fff1ee41decef365726e106036f6480fded507de57d9a92f40b0cfca","finally_count":null,"on_failure":null,"groups":{},"total_task_count":1,"classes":[],"unbounded_groups":[],"_uncached_tasks":[],"limits":[],"params":{},"concurrency":null,"children":[],"tasks":{"shared":[{"kind":"job","task_queue":"job","spec":"{\"inputs\":[\"data.txt\",\"empty.txt\"],\"shell\":\"cat {{ inputs }}\",\"code\":\"d1bb379a59df2de0c88b093030aafa7efacc14dcdf39f5580fb90a7e822e48da\",\"directory\":\"@PROJECT@/uploaded\",\"directory_inode\":2449475}","priority":4,"slots":1,"references":{"names":["inputs"]}}],"policies":["{}"],"rows":[{"name":"show"}]}},{}]',0);
INSERT INTO "workflows" VALUES('b132013785e1f72979f468ce2fcfcdd76f56c88f5070f6edc86383e65a596bfe','{"workflow":"payment","code":{"digest":"a7e7daa919d2fbfc92cbeba85b5dee4d1d37db3f9c75a768530cb44e78ad1bf2","python":"@PYTHON@"},"tasks":{"workflow":{"is_driver":true,"target":"local","cache":false,"expected_duration":0.1,"retries":{"count":3,"delay":0,"on":["exit"]},"function":"payment:payment","kwargs":{}}},"directory":"@PROJECT@","directory_inode":@INODE@}','a7e7daa919d2fbfc92cbeba85b5dee4d1d37db3f9c75a768530cb44e78ad1bf2','5466dae1a8f2397a4118238247a53f78c6f225c2b1d99deaf58da74627b21912 [{"name":"payment","version":"","digest":"b132013785e1f72979f468ce2fcfcdd76f56c88f5070f6edc86383e65a596bfe","finally_count":null,"on_failure":null,"groups":{},"total_task_count":1,"classes":[],"unbounded_groups":[],"_uncached_tasks":["workflow"],"limits":[],"params":{},"concurrency":null,"children":[],"tasks":{"shared":[{"kind":"job","task_queue":"job","spec":"{\"argv\":[\"payment:payment\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"code\":\"a7e7daa919d2fbfc92cbeba85b5dee4d1d37db3f9c75a768530cb44e78ad1bf2\",\"function\":\"payment:payment\",\"is_driver\":true,\"python\":\"@PYTHON@\",\"target\":\"local\"}","priority":4,"slots":1,"explicit_fields":["retries"],"is_constant":true}],"policies":["{\"expected_duration_s\":0.1,\"retries\":{\"count\":3,\"delay\":0.0,\"on\":[\"exit\"]},\"is_driver\":true}"],"rows":[{"name":"workflow","uncached_reason":"it has cache: false"}]}},{}]',0);
INSERT INTO "workflows" VALUES('017c13d657989ccc33b6559a8b7e7661c3ab63bd476bce87f493a244b3516f75','{"workflow":"words","publish":["total.txt"],"tasks":{"count":{"for_each":"texts/{name}.txt","inputs":"texts/{{ name }}.txt","outputs":"counts/{{ name }}.txt","shell":"wc -w < {{ inputs }} > {{ outputs }}"},"total":{"inputs":"counts/*.txt","outputs":"total.txt","shell":"[ \"$WARRENER_ATTEMPT\" -gt 1 ] || while [ -d \"$PWD\" ]; do sleep 1; done\nawk ''{n += $1} END {print n}'' {{ inputs }} > {{ outputs }}\n"}},"directory":"@PROJECT@","directory_inode":@INODE@,"source_paths":["texts/*.txt"]}',NULL,'4e0306513bf9b39895e4e6f3529bad491e3816e729eafa2d8f5b9f751029c6f1 [{"name":"words","version":"","digest":"017c13d657989ccc33b6559a8b7e7661c3ab63bd476bce87f493a244b3516f75","finally_count":null,"on_failure":null,"groups":{},"total_task_count":3,"classes":[],"unbounded_groups":[],"_uncached_tasks":["total"],"limits":[],"params":{},"concurrency":null,"children":[],"tasks":{"shared":[{"kind":"job","task_queue":"job","spec":"{\"inputs\":[\"texts/{{ name }}.txt\"],\"outputs\":[\"counts/{{ name }}.txt\"],\"shell\":\"wc -w < {{ inputs }} > {{ outputs }}\",\"file_layout\":{\"inputs\":0,\"outputs\":0},\"needs_directory\":true,\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"results_dir\":\"results\"}","is_unresolved":true,"priority":4,"slots":1,"references":{"names":["inputs","name","outputs"]},"for_each":[{"as":"name","source":{"directory":"@PROJECT@","directory_inode":@INODE@,"needs_directory":true,"pattern":"texts/{name}.txt"},"outputs":["counts/{{ name }}.txt"],"keys":["name"]},{},false],"data":{"item_data":{"cache":{"key":"auto","scope":"task","version":1,"inputs":"digest","is_default":true}}}},{"kind":"job","task_queue":"job","spec":"{\"inputs\":[\"counts/*.txt\"],\"outputs\":[\"total.txt\"],\"shell\":\"[ \\\"$WARRENER_ATTEMPT\\\" -gt 1 ] || while [ -d \\\"$PWD\\\" ]; do sleep 1; done\\nawk ''{n += $1} END {print n}'' {{ inputs }} > {{ outputs }}\\n\",\"file_layout\":{\"inputs\":0,\"outputs\":0},\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"results_dir\":\"results\",\"produced\":[\"counts/*.txt\"],\"companion_outputs\":[\"counts/*.txt\"]}","priority":4,"slots":1,"references":{"names":["inputs","outputs"]}},{"kind":"stage","task_queue":"stage","spec":"{\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"publish\":{\"files\":[\"total.txt\"]}}","slots":1,"is_constant":true}],"policies":["{\"uses_events\":true}","{}","{\"join\":\"none_failed\"}"],"rows":[{"name":"count"},{"name":"total","shared":1,"policy":1,"needs":[0],"uncached_reason":"it uses WARRENER_ATTEMPT","file_needs":[0],"inferred_needs":[0]},{"name":"warrener.publish","shared":2,"policy":2,"needs":[1],"file_needs":[1],"inferred_needs":[1]}]}},{}]',0);
INSERT INTO "workflows" VALUES('a5d050f73d78b3a95640e21f9e811fd05cf828332eda7ed31a389f6cbdd1b10d','{"workflow":"squares","code":{"digest":"6dd8ef52393fe1868e3325c6648c43fc90bb684fc413e92506c5920003415c82","python":"@PYTHON@"},"tasks":{"workflow":{"is_driver":true,"target":"local","cache":false,"expected_duration":0.1,"retries":{"count":3,"delay":0,"on":["exit"]},"function":"squares:squares","kwargs":{}}},"directory":"@PROJECT@","directory_inode":@INODE@}','6dd8ef52393fe1868e3325c6648c43fc90bb684fc413e92506c5920003415c82','73ed3c139f31a7c9ebd4cbe023d678d7bb883ee8a680c4344a55211378056ffe [{"name":"squares","version":"","digest":"a5d050f73d78b3a95640e21f9e811fd05cf828332eda7ed31a389f6cbdd1b10d","finally_count":null,"on_failure":null,"groups":{},"total_task_count":1,"classes":[],"unbounded_groups":[],"_uncached_tasks":["workflow"],"limits":[],"params":{},"concurrency":null,"children":[],"tasks":{"shared":[{"kind":"job","task_queue":"job","spec":"{\"argv\":[\"squares:squares\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"code\":\"6dd8ef52393fe1868e3325c6648c43fc90bb684fc413e92506c5920003415c82\",\"function\":\"squares:squares\",\"is_driver\":true,\"python\":\"@PYTHON@\",\"target\":\"local\"}","priority":4,"slots":1,"explicit_fields":["retries"],"is_constant":true}],"policies":["{\"expected_duration_s\":0.1,\"retries\":{\"count\":3,\"delay\":0.0,\"on\":[\"exit\"]},\"is_driver\":true}"],"rows":[{"name":"workflow","uncached_reason":"it has cache: false"}]}},{}]',0);
INSERT INTO "workflows" VALUES('cdf45a874612823ec6816e80a5a3b7a06a2dd00d4bafb5ffb4d2611722175990','{"workflow":"approval","tasks":{"ship":{"approve":{},"shell":"echo shipped"}},"directory":"@PROJECT@","directory_inode":@INODE@}',NULL,'e3681ca0a328bdc4aa5d99ded75a6a1e16edfd5b4cadae8deebd7d81ca035a74 [{"name":"approval","version":"","digest":"cdf45a874612823ec6816e80a5a3b7a06a2dd00d4bafb5ffb4d2611722175990","finally_count":null,"on_failure":null,"groups":{},"total_task_count":1,"classes":[],"unbounded_groups":[],"_uncached_tasks":[],"limits":[],"params":{},"concurrency":null,"children":[],"tasks":{"shared":[{"kind":"job","task_queue":"job","spec":"{\"argv\":[\"bash\",\"-e\",\"-u\",\"-o\",\"pipefail\",\"-c\",\"echo shipped\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@}","priority":4,"slots":1,"is_constant":true}],"policies":["{\"approve\":{}}"],"rows":[{"name":"ship"}]}},{}]',0);
INSERT INTO "workflows" VALUES('0207843e7d80beefb1a22937e1ce85365ce77d35650fc65e099920a4112aed72','{"workflow":"retry","tasks":{"flaky":{"retries":{"count":1,"delay":"1h"},"shell":"test \"$WARRENER_ATTEMPT\" = 2"}},"directory":"@PROJECT@","directory_inode":@INODE@}',NULL,'78e7d48564d0610d2cd3936f068ba899db96741438f6b9bbff22b752dc60e53f [{"name":"retry","version":"","digest":"0207843e7d80beefb1a22937e1ce85365ce77d35650fc65e099920a4112aed72","finally_count":null,"on_failure":null,"groups":{},"total_task_count":1,"classes":[],"unbounded_groups":[],"_uncached_tasks":[],"limits":[],"params":{},"concurrency":null,"children":[],"tasks":{"shared":[{"kind":"job","task_queue":"job","spec":"{\"argv\":[\"bash\",\"-e\",\"-u\",\"-o\",\"pipefail\",\"-c\",\"test \\\"$WARRENER_ATTEMPT\\\" = 2\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@}","priority":4,"slots":1,"explicit_fields":["retries"],"is_constant":true}],"policies":["{\"retries\":{\"count\":1,\"delay\":3600.0}}"],"rows":[{"name":"flaky"}]}},{}]',0);
INSERT INTO "workflows" VALUES('892effdf0d39eb171437a0d08b7abc9ca17394b010f4d7134d92b81478cb8583','{"workflow":"login","tasks":{"connect":{"approve":{},"env":{"TOKEN":"secret://token"},"shell":"test \"$TOKEN\" = recorded-password"}},"directory":"@PROJECT@","directory_inode":@INODE@}',NULL,'c74f74e66ef3e1e831630574bc9d97346c03c81733097ebf28608cc89cdfffbf [{"name":"login","version":"","digest":"892effdf0d39eb171437a0d08b7abc9ca17394b010f4d7134d92b81478cb8583","finally_count":null,"on_failure":null,"groups":{},"total_task_count":1,"classes":[],"unbounded_groups":[],"_uncached_tasks":[],"limits":[],"params":{},"concurrency":null,"children":[],"tasks":{"shared":[{"kind":"job","task_queue":"job","spec":"{\"argv\":[\"bash\",\"-e\",\"-u\",\"-o\",\"pipefail\",\"-c\",\"test \\\"$TOKEN\\\" = recorded-password\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"secrets\":{\"TOKEN\":\"secret://token\"}}","priority":4,"slots":1,"is_constant":true}],"policies":["{\"approve\":{}}"],"rows":[{"name":"connect"}]}},{}]',0);
INSERT INTO "workflows" VALUES('24dba21f76ef211b1c3feeb4b1432cd0118e280fd346599924cac134786d6eb8','{"workflow":"spooled","tasks":{"report":{"shell":"echo ''{\"crash_after_spooling\": true}'' > \"$WARRENER_OUTPUT\"\necho only in the spool\n"}},"directory":"@PROJECT@","directory_inode":@INODE@}',NULL,'5ff5b2dab5d2cba06bf1d5a561d1dea4c251d6fd57b0d212bbbf7def33003e4e [{"name":"spooled","version":"","digest":"24dba21f76ef211b1c3feeb4b1432cd0118e280fd346599924cac134786d6eb8","finally_count":null,"on_failure":null,"groups":{},"total_task_count":1,"classes":[],"unbounded_groups":[],"_uncached_tasks":[],"limits":[],"params":{},"concurrency":null,"children":[],"tasks":{"shared":[{"kind":"job","task_queue":"job","spec":"{\"argv\":[\"bash\",\"-e\",\"-u\",\"-o\",\"pipefail\",\"-c\",\"echo ''{\\\"crash_after_spooling\\\": true}'' > \\\"$WARRENER_OUTPUT\\\"\\necho only in the spool\\n\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@}","priority":4,"slots":1,"is_constant":true}],"policies":["{}"],"rows":[{"name":"report"}]}},{}]',0);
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
