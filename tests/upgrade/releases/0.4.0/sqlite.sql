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
INSERT INTO "alerts" VALUES(1,NULL,'task-failed:s128xcvhr3s4ga00/send','task-failed','s128xcvhr3s4ga00/send','send of payment failed: ConnectionError: the bank is down','error','local','root','The function raised an exception, or the command could not be started.','warrener logs s128xcvhr3s4ga00 send','',0,'default',1767614421777659,1767614421846172,0,NULL,NULL,NULL,NULL,NULL);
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
    in_pilot BOOLEAN, number INTEGER,
    PRIMARY KEY (run, n, attempt)
);
INSERT INTO "attempts" VALUES('v857bcvhr3vhvr00',0,1,'retry','job-laptop',1767614429431110,1767614429431110,1767614429477726,'exit','the command ended with exit code 1',1,0,1767614429431110,NULL,NULL,NULL,1);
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
INSERT INTO "audit_entries" VALUES('jk1wwcvhr3t1ay00','pause',1767614435164924,NULL,'the server has restarted, and lacks the run''s variables',NULL,NULL,1);
INSERT INTO "audit_entries" VALUES('9h19pcvhr3tnna00','pause',1767614435164924,NULL,'the server has restarted, and lacks the run''s variables',NULL,NULL,2);
INSERT INTO "audit_entries" VALUES('gm2wrcvhr3v7am00','pause',1767614435164924,NULL,'the server has restarted, and lacks the run''s variables',NULL,NULL,3);
INSERT INTO "audit_entries" VALUES('v857bcvhr3vhvr00','pause',1767614435164924,NULL,'the server has restarted, and lacks the run''s variables',NULL,NULL,4);
INSERT INTO "audit_entries" VALUES('vxde8cvhr3vv1j00','pause',1767614435164924,NULL,'the server has restarted, and lacks the run''s variables',NULL,NULL,5);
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
INSERT INTO "audit_events" VALUES(1767614413545849,'local','','','','POST','/api/v1/login-codes',201,'{}',1,1);
INSERT INTO "audit_events" VALUES(1767614415458478,'local','','','default','POST','/api/v1/deployments',200,'{"dry_run":["true"],"workflow":["nightly"]}',1,2);
INSERT INTO "audit_events" VALUES(1767614415510142,'local','','','default','POST','/api/v1/deployments',200,'{"dry_run":["true"],"workflow":["prices"]}',1,3);
INSERT INTO "audit_events" VALUES(1767614415618113,'local','','','default','PUT','/api/v1/uploads/manifests/cd3358dbd4d97b7576d1d0e436f9f0f69820973643170aea9445c00e978164fc',200,'{}',1,4);
INSERT INTO "audit_events" VALUES(1767614415714837,'local','','','default','POST','/api/v1/deployments',200,'{"workflow":["nightly"]}',1,5);
INSERT INTO "audit_events" VALUES(1767614415761444,'local','','','default','POST','/api/v1/deployments',200,'{"workflow":["prices"]}',1,6);
INSERT INTO "audit_events" VALUES(1767614417041082,'local','','','default','POST','/api/v1/deployments',200,'{"dry_run":["true"],"workflow":["upload"]}',1,7);
INSERT INTO "audit_events" VALUES(1767614417067143,'local','','','default','PUT','/api/v1/uploads/manifests/0747382b8f2e89c1e765a6dc78724f88eaa02144c5043a75810e70f49920f526',200,'{}',1,8);
INSERT INTO "audit_events" VALUES(1767614417092287,'local','','','default','POST','/api/v1/deployments',200,'{"workflow":["upload"]}',1,9);
INSERT INTO "audit_events" VALUES(1767614418114150,'local','','','default','POST','/api/v1/apply',200,'{"dry_run":["false"],"objects":["secret/token"]}',1,10);
INSERT INTO "audit_events" VALUES(1767614419506337,'local','','','default','PUT','/api/v1/uploads/manifests/3e827c5e7f5de3438cf207de7eee84093c283ef716abf05c1aebdc1390eb4d55',200,'{}',1,11);
INSERT INTO "audit_events" VALUES(1767614419538328,'local','','','default','POST','/api/v1/runs',202,'{"owner":["root"],"runs":["s128xcvhr3s4ga00"]}',1,12);
INSERT INTO "audit_events" VALUES(1767614423250587,'local','','','default','POST','/api/v1/runs',202,'{"owner":["root"],"runs":["jk1wwcvhr3t1ay00"]}',1,13);
INSERT INTO "audit_events" VALUES(1767614425799374,'local','','','default','PUT','/api/v1/uploads/manifests/321470fa81dc128d345f79e4958b3877ab638bc1b2ee5ec7909a6804b9294746',200,'{}',1,14);
INSERT INTO "audit_events" VALUES(1767614425847045,'local','','','default','POST','/api/v1/runs',202,'{"owner":["root"],"runs":["9h19pcvhr3tnna00"]}',1,15);
INSERT INTO "audit_events" VALUES(1767614428085126,'local','','','default','POST','/api/v1/runs',202,'{"owner":["root"],"runs":["gm2wrcvhr3v7am00"]}',1,16);
INSERT INTO "audit_events" VALUES(1767614429430650,'local','','','default','POST','/api/v1/runs',202,'{"owner":["root"],"runs":["v857bcvhr3vhvr00"]}',1,17);
INSERT INTO "audit_events" VALUES(1767614430664295,'local','','','default','POST','/api/v1/runs',202,'{"owner":["root"],"runs":["vxde8cvhr3vv1j00"]}',1,18);
INSERT INTO "audit_events" VALUES(1767614437468466,'local','','','','POST','/api/v1/login-codes',201,'{}',1,19);
CREATE TABLE buckets (
    name TEXT NOT NULL,
    tokens DOUBLE NOT NULL,
    at BIGINT NOT NULL,
    full_at BIGINT NOT NULL,
    PRIMARY KEY (name)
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
    is_stalled BOOLEAN NOT NULL,
    PRIMARY KEY (name)
);
CREATE TABLE datasets (
    topic TEXT NOT NULL,
    project TEXT DEFAULT 'default' NOT NULL,
    versions BIGINT NOT NULL,
    newest_at BIGINT,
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
INSERT INTO "deployed" VALUES('default/nightly',1,'72ea714673174ae1688e3c3677e6db753cfbf1a9eecaa38406088075c10462be','{"schedule":{"cron":"0 3 * * *","until":"2026-01-07","misfire":"all"}}',1767614415637492,'root','root',1767614415637492);
INSERT INTO "deployed" VALUES('default/prices',1,'8b39714b4d8c2560b211923dbcb44132a61e6700899be0469b7fc72881d427d1','{"schedule":{"cron":"0 4 * * *","until":"2026-01-06T12:00:00","misfire":"all"}}',1767614415726013,'root','root',1767614415726013);
INSERT INTO "deployed" VALUES('default/upload',1,'197b8c9e9ebd0a53ff63bc99ecbccb2135f78a8285c42fc0bcbab20bfcc007e6','{"schedule":{"cron":"0 5 * * *","until":"2026-01-06T12:00:00","misfire":"all"}}',1767614417069580,'root','root',1767614417069580);
CREATE TABLE driver_processes (
    run TEXT NOT NULL,
    shard SMALLINT NOT NULL,
    worker TEXT NOT NULL,
    instance_id TEXT NOT NULL,
    memory_mib BIGINT NOT NULL,
    PRIMARY KEY (run)
);
CREATE TABLE email_addresses (
    owner TEXT NOT NULL,
    address TEXT NOT NULL,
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
INSERT INTO "history" VALUES('9h19pcvhr3tnna00',0,'{"calls":[["square[0]","eaeb0f0edcc4aecbb11b240c-1","square(n=2)",1],["square[1]","a1a22b62592fb01d6a2b296a-1","square(n=3)",2]],"time":1767614426.604098}');
INSERT INTO "history" VALUES('9h19pcvhr3tnna00',1,'{"name":"square[1]","state":"succeeded","output":9,"manifest":"","time":1767614426.851011}');
INSERT INTO "history" VALUES('9h19pcvhr3tnna00',2,'{"name":"square[0]","state":"succeeded","output":4,"manifest":"","time":1767614426.862605}');
INSERT INTO "history" VALUES('9h19pcvhr3tnna00',3,'{"calls":[["approve","1d7872483c4943cafd540e36-1","approve()",3]],"time":1767614426.918918}');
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
INSERT INTO "installation" VALUES(1,1,24,'f717ac51a96d70f0b92c6d570f4117f88cd71a574b68ef06db42b43b51c54c44');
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
INSERT INTO "items" VALUES('jk1wwcvhr3t1ay00',0,0,'[["a",{"name":"a"},[],["counts/a.txt"],"",{},false],["b",{"name":"b"},[],["counts/b.txt"],"",{},false]]');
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
CREATE TABLE log_sizes (
    run TEXT NOT NULL,
    size_bytes BIGINT NOT NULL,
    PRIMARY KEY (run)
);
CREATE TABLE login_codes (
    digest TEXT NOT NULL,
    expires_at BIGINT NOT NULL,
    user TEXT NOT NULL,
    token_id TEXT,
    PRIMARY KEY (digest)
);
INSERT INTO "login_codes" VALUES('45dd60a42c3f351c64c72361011815891ac989d43c3484b0909401c440770aed',1767700813538663,'local',NULL);
INSERT INTO "login_codes" VALUES('54c7851a32a057289020540916695d505470c07df4a48be5a349406a2c2ce2ee',1767700837462025,'local',NULL);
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
INSERT INTO "logs" VALUES('s128xcvhr3s4ga00',2,1,'stderr',0,'Traceback (most recent call last):
  File "payment.py", line 16, in send
    raise ConnectionError("the bank is down")
ConnectionError: the bank is down
',0,1767614421684990);
INSERT INTO "logs" VALUES('yezm6cvhr3xy3000',0,1,'stdout',0,'only in the spool
',0,1767614439652801);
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
    succeeded INTEGER NOT NULL,
    skipped INTEGER NOT NULL,
    cached INTEGER NOT NULL,
    PRIMARY KEY (run, n)
);
INSERT INTO "maps" VALUES('jk1wwcvhr3t1ay00',0,0,5,2,2,2,0,0,2,0,0);
CREATE TABLE needs (
    run TEXT NOT NULL,
    upstream INTEGER NOT NULL,
    n INTEGER NOT NULL,
    condition TEXT,
    cases TEXT,
    PRIMARY KEY (run, upstream, n)
);
INSERT INTO "needs" VALUES('s128xcvhr3s4ga00',1,2,NULL,NULL);
INSERT INTO "needs" VALUES('jk1wwcvhr3t1ay00',0,1,NULL,NULL);
INSERT INTO "needs" VALUES('jk1wwcvhr3t1ay00',1,2,NULL,NULL);
INSERT INTO "needs" VALUES('9h19pcvhr3tnna00',2,3,NULL,NULL);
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
    at BIGINT NOT NULL,
    due_at BIGINT,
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
    stored_bytes BIGINT NOT NULL, has_auto_quota BOOLEAN,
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
    files TEXT, owner TEXT, pool TEXT, work_key TEXT NOT NULL DEFAULT '', trace_id TEXT, trace TEXT,
    PRIMARY KEY ("key")
);
INSERT INTO "results" VALUES('0e3cd4366af49c8131714c02f5e6d8d67d6ef792f3ffea7041ba3d8503170158','default','words','count[b]','jk1wwcvhr3t1ay00',6,'c51yebx455h7cg40',1767614424268407,'{"exit_code":0}',NULL,0,1,'ba944cb17412a141b01e014a51f50654',1767614424268407,'{"command":"dffac05d09ff183b263538acc5059762","declared outputs":"e4bfad7d35f4b4ab7e38797e7f4571d2","cache version":"6b86b273ff34fce19d6b804eff5a3f57","file:the program wc":"55fcb9c5","file:texts/b.txt":"6da2ec43"}','jk1wwcvhr3t1ay00','["75b0fb39c5b14b4060b3bfd61157379b8edea581b74157c95bb2de8609a94603","ebb3c7548fe2013bdbcdbc5aae860c3b","a8d2b7c908f10650fe293f98899db8cdecf9409f023c8067999432a7bcf3696b","8efd69e42ab57120c509221a9e5e7c62"]','root','','fac6a838cbdae0778e9f90735c88cbd15e7ccd5a543d691228159ad727cb0b46','cfbdde22363116b646238294ee22ffe8','["@PROJECT@",2163521,[["type","texts/b.txt"],["type","-w"],["companions","texts/b.txt"]],["texts/b.txt"],[[],[],false,[]],[[],["-w","wc"],"",[],[],"",false,false],["texts/b.txt"],[],"79b23329d9ea284ab09b4e1bf7ffe299","ac3fa0432248ba8406aa9fbf08259d69"]');
INSERT INTO "results" VALUES('577a2bb1f35e856ac490a2c2c6e40dc3c3800f48655ea08960a3d19bc3961863','default','words','count[a]','jk1wwcvhr3t1ay00',5,'w641xbbkqa71zvpn',1767614424268407,'{"exit_code":0}',NULL,0,1,'4ead6013af580eab797e71f89a0e6535',1767614424268407,'{"command":"1700f8aa11fb792fe7db2257d198315f","declared outputs":"1343b17252287d3953e59a5aebd5d384","cache version":"6b86b273ff34fce19d6b804eff5a3f57","file:the program wc":"55fcb9c5","file:texts/a.txt":"e0ab2ca1"}','jk1wwcvhr3t1ay00','["6662334431ff385e7e8779769a4dcf50c453bf33b8ad7f40b36a88bb955a7731","f0c5b946edb2ea595fd58755ee391dc2","1e24f298e8076049d7c3a5279f3208468ca57c34a5ff637f2cd532000ac55bc8","8eb25e2e6939e0b6eb18e7e590d8b228"]','root','','018b02d5063d1acf1e4b3e1cc270ede18b3bbc4dec411d92f9d0e300174c3461','6c50e824c74efe7df35969abcf811916','["@PROJECT@",2163521,[["type","texts/a.txt"],["type","-w"],["companions","texts/a.txt"]],["texts/a.txt"],[[],[],false,[]],[[],["-w","wc"],"",[],[],"",false,false],["texts/a.txt"],[],"e35b6d441589092148a09851f4a0a025","ac3fa0432248ba8406aa9fbf08259d69"]');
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
INSERT INTO "run_times" VALUES('payment','book',0.13399999999819556,1767614430825016);
INSERT INTO "run_times" VALUES('squares','square',0.22599999999874854,1767614430825016);
INSERT INTO "run_times" VALUES('words','count',0.15299999999842839,1767614430825016);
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
    waits_for TEXT,
    queue_priority SMALLINT,
    force BOOLEAN,
    check_inputs BOOLEAN,
    trigger_chain TEXT,
    target TEXT,
    submitted_by TEXT,
    continues TEXT,
    first_run TEXT,
    first_accepted_at BIGINT,
    latest_run TEXT,
    rerun_mode TEXT,
    selected_tasks TEXT,
    skip_output TEXT,
    env_id TEXT,
    waits_for_env BOOLEAN,
    is_backfill BOOLEAN,
    copied_bytes BIGINT,
    is_application BOOLEAN,
    results_url TEXT, repeats_work BOOLEAN, used_variables TEXT, lacks_script_files BOOLEAN,
    PRIMARY KEY (id),
    CONSTRAINT runs_state_check CHECK (state = 'accepted' OR state = 'running' OR state = 'cancelling' OR state = 'succeeded' OR state = 'failed' OR state = 'cancelled'),
    CONSTRAINT runs_shard_check CHECK (shard BETWEEN 0 AND 1023),
    CONSTRAINT runs_priority_check CHECK (priority BETWEEN 0 AND 9),
    CONSTRAINT runs_max_parallel_check CHECK (max_parallel BETWEEN 1 AND 2147483647),
    CONSTRAINT runs_max_runs_check CHECK (max_runs BETWEEN 1 AND 2147483647),
    CONSTRAINT runs_tasks_check CHECK (tasks BETWEEN 0 AND 2147483647),
    CONSTRAINT runs_unfinished_check CHECK (unfinished BETWEEN 0 AND 2147483647),
    CONSTRAINT runs_failed_check CHECK (failed BETWEEN 0 AND 2147483647),
    CONSTRAINT runs_cancelled_check CHECK (cancelled BETWEEN 0 AND 2147483647),
    CONSTRAINT runs_final_task_count_check CHECK (final_task_count BETWEEN 0 AND 2147483647),
    CONSTRAINT runs_project_owner_key UNIQUE (project, owner, "key")
);
INSERT INTO "runs" VALUES('s128xcvhr3s4ga00',0,'root','3083000a545fc6cca7dc','payment','baf383b9fec2b4f595d3cc924c01da24505e164f4aaa6c5d8086670033c4441a','{}',NULL,NULL,'failed',1767614419521308,3,0,1,0,'local','524c',1767614421777659,'default',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,0,0,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,1,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,'fc1d36cea72d03dfea72f39da1d9f300',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "runs" VALUES('jk1wwcvhr3t1ay00',0,'root','f05c19b919206ff4c568','words','7f6276f1546d9e8d14ce4673b987a59ae95543820fc6f5ea54c5067f2501dc25','{}',NULL,NULL,'running',1767614423211813,6,2,0,0,'local','524c',NULL,'default',1767614434249419,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,0,0,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,1,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,'c6334e4bd35748c837b3d616acc3d2aa',1,NULL,14,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "runs" VALUES('9h19pcvhr3tnna00',0,'root','225edc475dc4e229e1c2','squares','46fe6c00fd83ef3d0c790cec9f0debbcca9559dc552b677f5db4872965f0867a','{}',NULL,NULL,'running',1767614425813265,4,2,0,0,'local','524c',NULL,'default',1767614434251355,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,0,0,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,1,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,'5a46f7a010d9491d521f6b4c08ddefce',1,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "runs" VALUES('gm2wrcvhr3v7am00',0,'root','a89fd89caaf365a5bf0c','approval','00c0b40f9a1a49229a4cef0fac180d5f368c2be12ed1cec5565c5acf3a0327f9','{}',NULL,NULL,'running',1767614428074531,1,1,0,0,NULL,NULL,NULL,'default',1767614434252014,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,0,0,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,'f0fd5447ea8f06f561656cd9c0884e96',1,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "runs" VALUES('v857bcvhr3vhvr00',0,'root','46751c1c17a30a56db54','retry','67f15c4029b7f14cec648c709b4524c63984965298dab15a0d5d4b131d984adb','{}',NULL,NULL,'running',1767614429423110,1,1,0,0,'local','524c',NULL,'default',1767614434252547,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,0,0,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,'642432a6dfd557a6d203ac4663d3fb69',1,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "runs" VALUES('vxde8cvhr3vv1j00',0,'root','bcde980341ba0f87b28a','login','6e202d0b113a865947d3a993c85c5dc20235a3d856d9d83c866df03bad8f9b39','{}',NULL,NULL,'running',1767614430598250,1,1,0,0,NULL,NULL,NULL,'default',1767614434253155,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,0,0,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,'3234193a22dc7f88dc8f39160745e016',1,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "runs" VALUES('yezm6cvhr3xy3000',0,'root','053ea871e044cad39c3d','spooled','5d856ec4fcf2da091acbad5b761434e4e9eb4d605ac5f88cd2598ee4b71255a6','{}',NULL,NULL,'running',1767614439180117,1,1,0,0,'local','524c',NULL,'default',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,0,0,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,'3080dc728521ceaa385bcbf1a1622316',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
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
INSERT INTO "schedulers" VALUES('scheduler-laptop','h364b3hn2jsq7e2q',1);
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
INSERT INTO "schedules" VALUES('default/nightly',0,1767614415637492,1767668400000000,1767668400000000,0,NULL,0,NULL,'',1);
INSERT INTO "schedules" VALUES('default/prices',0,1767614415726013,1767672000000000,1767672000000000,0,NULL,0,NULL,'',1);
INSERT INTO "schedules" VALUES('default/upload',0,1767614417069580,1767675600000000,1767675600000000,0,NULL,0,NULL,'',1);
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
INSERT INTO "schema_version" VALUES(3,'0.4.0');
CREATE TABLE secrets (
    project TEXT DEFAULT 'default' NOT NULL,
    name TEXT NOT NULL,
    sealed TEXT NOT NULL,
    "by" TEXT NOT NULL,
    at BIGINT NOT NULL,
    PRIMARY KEY (project, name)
);
INSERT INTO "secrets" VALUES('default','token','157787be6156ea53f33c06913a485cb83452f28ad068161afc40bf6d7113256f:UkdCGt3T7r4T8zjJJrpRGiLJ9EQ5701lAFw9dRRfPjxGQTaO/MWQnnzaWH9/','root',1767614418097145);
CREATE TABLE sent_contents (
    project TEXT DEFAULT 'default' NOT NULL,
    sender TEXT NOT NULL,
    digest TEXT NOT NULL,
    at BIGINT NOT NULL,
    PRIMARY KEY (project, sender, digest)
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
INSERT INTO "shards" VALUES(0,'scheduler-laptop',2,3,NULL);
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
    dropped BIGINT NOT NULL,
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
INSERT INTO "targets" VALUES(0,'{"allow_any_options":true,"local_capacity":{"cpus":2,"memory":25271730176}}','default',1767614410046786);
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
    parent INTEGER,
    flags SMALLINT DEFAULT 0 NOT NULL,
    wait_type TEXT,
    wait_state TEXT,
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
    role TEXT DEFAULT 'task' NOT NULL, uncounted_attempts INTEGER NOT NULL DEFAULT 0
    CONSTRAINT tasks_uncounted_attempts_check CHECK (uncounted_attempts BETWEEN 0 AND 2147483647),
    PRIMARY KEY (run, n),
    CONSTRAINT tasks_state_check CHECK (state = 'waiting' OR state = 'ready' OR state = 'dispatched' OR state = 'queued' OR state = 'running' OR state = 'suspended' OR state = 'unreachable' OR state = 'cancelling' OR state = 'deferred' OR state = 'succeeded' OR state = 'failed' OR state = 'cancelled' OR state = 'expired' OR state = 'skipped' OR state = 'upstream_failed'),
    CONSTRAINT tasks_kind_check CHECK (kind = 'env' OR kind = 'stage' OR kind = 'job' OR kind = 'call' OR kind = 'switch' OR kind = 'approve' OR kind = 'wait' OR kind = 'driver'),
    CONSTRAINT tasks_role_check CHECK (role = 'task' OR role = 'item' OR role = 'reader' OR role = 'builder' OR role = 'publish' OR role = 'inputs' OR role = 'merge' OR role = 'delete' OR role = 'recreate' OR role = 'rebuild'),
    CONSTRAINT tasks_wait_type_check CHECK (wait_type = 'awaits' OR wait_type = 'approval' OR wait_type = 'cache' OR wait_type = 'files' OR wait_type = 'callback' OR wait_type = 'calls' OR wait_type = 'driver'),
    CONSTRAINT tasks_shard_check CHECK (shard BETWEEN 0 AND 1023),
    CONSTRAINT tasks_priority_check CHECK (priority BETWEEN 0 AND 9),
    CONSTRAINT tasks_level_check CHECK (level BETWEEN 0 AND 9),
    CONSTRAINT tasks_slots_check CHECK (slots BETWEEN 1 AND 2147483647),
    CONSTRAINT tasks_n_check CHECK (n BETWEEN 0 AND 2147483647),
    CONSTRAINT tasks_fanout_check CHECK (fanout BETWEEN 0 AND 2147483647),
    CONSTRAINT tasks_unmet_needs_check CHECK (unmet_needs BETWEEN 0 AND 2147483647),
    CONSTRAINT tasks_attempt_check CHECK (attempt BETWEEN 0 AND 2147483647),
    CONSTRAINT tasks_tries_check CHECK (tries BETWEEN 0 AND 2147483647),
    CONSTRAINT tasks_flags_check CHECK (flags BETWEEN 0 AND 2147483647),
    CONSTRAINT tasks_minus_path_s_check CHECK (minus_path_s <= 0)
);
INSERT INTO "tasks" VALUES('s128xcvhr3s4ga00',0,0,'workflow','job','job?slocal~524c;hjob-laptop','payment','{"argv":["payment:payment"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"3e827c5e7f5de3438cf207de7eee84093c283ef716abf05c1aebdc1390eb4d55","function":"payment:payment","is_workflow_function":true,"python":"@PYTHON@","target":"local"}',0,'{"expected_duration_s":0.1,"retries":{"count":3,"delay":0.0,"on":["exit"]},"is_workflow_function":true}','[]',4,1,253370764800000000,0,'failed',0,5,-0.1,1767614421715226,1767614419557891,NULL,3,0,0,'job-laptop','cvhr3q6s7kwthpnv',1767614421715226,1767614419521308,1767614421777659,'error','payment.py:22: ConnectionError: the bank is down',NULL,NULL,'default',NULL,1,NULL,4096,NULL,'{"exception":"{\"classes\":[\"builtins:ConnectionError\",\"builtins:OSError\",\"builtins:Exception\",\"builtins:BaseException\",\"builtins:object\"],\"message\":\"the bank is down\",\"traceback\":\"Traceback (most recent call last):\\n  File \\\"payment.py\\\", line 22, in payment\\n    return send(book())\\nConnectionError: the bank is down\\n\",\"value\":{\"records\":[{\"classes\":[\"builtins:ConnectionError\",\"builtins:OSError\",\"builtins:Exception\",\"builtins:BaseException\",\"builtins:object\"],\"class\":{\"$type\":\"optional\",\"value\":[{\"$type\":\"pickle\",\"value\":\"nEiNL70IR2F8K15TzMwNZb4LPZHu/wwpxEJzLcrQ0UeABZUgAAAAAAAAAIwIYnVpbHRpbnOUjA9Db25uZWN0aW9uRXJyb3KUk5Qu\",\"class\":\"type\"}]},\"message\":{\"$type\":\"optional\",\"value\":[\"the bank is down\"]},\"args\":[{\"$type\":\"optional\",\"value\":[\"the bank is down\"]}],\"attributes\":[[\"__cause__\",{\"$type\":\"optional\",\"value\":[null]}],[\"__context__\",{\"$type\":\"optional\",\"value\":[null]}],[\"__suppress_context__\",{\"$type\":\"optional\",\"value\":[false]}],[\"__notes__\",{\"$type\":\"optional\",\"value\":[[\"\\nIt was raised by the task send:\\nTraceback (most recent call last):\\n  File \\\"payment.py\\\", line 16, in send\\n    raise ConnectionError(\\\"the bank is down\\\")\\nConnectionError: the bank is down\"]]}]]}],\"traceback\":\"Traceback (most recent call last):\\n  File \\\"payment.py\\\", line 22, in payment\\n    return send(book())\\nConnectionError: the bank is down\\n\"}}","driver":{"length":4,"calls":2,"ends":2,"wake_at":2,"delivered":2,"replayed":2,"replay_reason":"lost"}}',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,6,'root','task',0);
INSERT INTO "tasks" VALUES('s128xcvhr3s4ga00',1,0,'book','job','job?slocal~524c','payment','{"argv":["payment:book"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"3e827c5e7f5de3438cf207de7eee84093c283ef716abf05c1aebdc1390eb4d55","function":"payment:book","fingerprint":"28e7537df187477a40bfdcab8c2343332ef623f6fa68e5896e076e3c9b064346","gets_upstream":true,"python":"@PYTHON@","kwargs":{"__code__":{"$type":"result","value":{"parts":{"payment.py":"d3caa2","payment.py:book":"53820d"},"earlier":"89383f50435fae9746c98017ce17f06a2e12a6854bb07712ef7a298245cba747","files":{"write":["ledger.txt"]}}}}}',0,'{"allow_failure":true,"is_dynamic":true}','[]',4,1,253370764800000000,0,'succeeded',0,5,-1.0,1767614421346403,1767614419557891,NULL,1,0,0,'job-laptop','cvhr3q6s7kwthpnv',1767614421346403,1767614421346403,1767614421505982,NULL,NULL,0,'{"$type":"set","value":["booking"]}','default',NULL,NULL,NULL,0,NULL,'{"call":{"signature":"24149903aa1b619f06761fcc-1","may_reuse":true}}','["","","","127687147b0bff0f57a7a3246b8374bd","ledger.txt","",""]',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,3,'root','task',0);
INSERT INTO "tasks" VALUES('s128xcvhr3s4ga00',2,0,'send','job','job?slocal~524c','payment','{"argv":["payment:send"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"3e827c5e7f5de3438cf207de7eee84093c283ef716abf05c1aebdc1390eb4d55","function":"payment:send","fingerprint":"913e88a1be8ffa3664d1a8f26504baf8d30c3f7c28dd42acdd6d3c263dd3aeb9","gets_upstream":true,"python":"@PYTHON@","kwargs":{"bookings":{"$type":"result","value":{"$type":"set","value":["booking"]}},"__code__":{"$type":"result","value":{"parts":{"payment.py":"5bbe4a","payment.py:send":"103963"},"earlier":"3e29f3ac7f18096a15df17ec81cf74acc374b146b86b518843ff16b15e179ada"}}}}',0,'{"allow_failure":true,"is_dynamic":true}','[]',4,1,253370764800000000,0,'failed',0,5,-1.0,1767614421565654,1767614419557891,NULL,1,1,0,'job-laptop','cvhr3q6s7kwthpnv',1767614421565654,1767614421565654,1767614421715226,'error','ConnectionError: the bank is down',NULL,NULL,'default',NULL,NULL,NULL,0,NULL,'{"call":{"signature":"688bf7a2be74e1f8d7feb21d-1"}}',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,6,'root','task',0);
INSERT INTO "tasks" VALUES('jk1wwcvhr3t1ay00',0,0,'count','job','job','words','{"template":{"inputs":["texts/{{ name }}.txt"],"outputs":["counts/{{ name }}.txt"],"shell":"wc -w < {{ inputs }} > {{ outputs }}","file_layout":{"inputs":0,"outputs":0},"needs_directory":true,"workflow_outputs":["total.txt"],"directory":"@PROJECT@","directory_inode":@INODE@,"results_dir":"results"},"task":"count","kind":"job","task_numbers":{},"known":{"params":{},"run":{}},"attempt":true,"item_data":{"cache":{"key":"auto","scope":"task","version":1,"inputs":"digest","is_default":true}},"for_each":{"as":"name","source":{"directory":"@PROJECT@","directory_inode":@INODE@,"needs_directory":true,"pattern":"texts/{name}.txt"},"outputs":["counts/{{ name }}.txt"],"keys":["name"]}}',1,'{"uses_events":true}','[]',4,1,253370764800000000,1,'succeeded',0,5,-3.0,NULL,NULL,NULL,0,0,0,NULL,NULL,NULL,NULL,1767614424268407,NULL,NULL,NULL,NULL,'default',NULL,NULL,NULL,2048,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,11,'root','task',0);
INSERT INTO "tasks" VALUES('jk1wwcvhr3t1ay00',1,0,'total','job','job?slocal~524c','words','{"argv":["bash","-e","-u","-o","pipefail","-c","[ \"$WARRENER_ATTEMPT\" -gt 1 ] || while [ -d \"$PWD\" ]; do sleep 1; done\nawk ''{n += $1} END {print n}'' ''counts/''*''.txt'' > ''total.txt''\n"],"directory":"@PROJECT@","directory_inode":@INODE@,"inputs":["counts/*.txt"],"produced":["counts/*.txt"],"companion_outputs":["counts/*.txt"],"outputs":["total.txt"]}',0,'{}','[]',4,1,253370764800000000,1,'running',0,5,-2.0,1767614424268407,1767614424011582,1767614459268407,1,0,0,'job-laptop','cvhr3q6s7kwthpnv',1767614424268407,1767614424268407,NULL,NULL,NULL,NULL,NULL,'default',NULL,NULL,NULL,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,11,'root','task',0);
INSERT INTO "tasks" VALUES('jk1wwcvhr3t1ay00',2,0,'warrener.publish','stage','stage','words','{"directory":"@PROJECT@","directory_inode":@INODE@,"publish":{"files":["total.txt"]}}',0,'{"join":"none_failed"}','[]',0,1,253370764800000000,0,'waiting',1,9,-1.0,NULL,NULL,NULL,0,0,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,'default',NULL,NULL,NULL,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,7,'root','publish',0);
INSERT INTO "tasks" VALUES('jk1wwcvhr3t1ay00',3,0,'count[]','stage','stage','words','{"source":{"directory":"@PROJECT@","directory_inode":@INODE@,"needs_directory":true,"pattern":"texts/{name}.txt","task_queue":"job"},"max_items":100000,"item_count":2,"item_bytes":8192,"is_complete":true}',0,'{"allow_failure":true}','[]',4,1,253370764800000000,0,'succeeded',0,5,-3.0,1767614423413738,1767614423413738,NULL,1,0,0,'stage-laptop','cvhr3q36vzpb2pr8',1767614423413738,1767614423413738,1767614423798034,NULL,NULL,NULL,'null','default',NULL,NULL,0,0,NULL,NULL,'["","","","9077166d8e2c616653734f856bf25f85"]',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,9,'root','reader',0);
INSERT INTO "tasks" VALUES('jk1wwcvhr3t1ay00',5,0,'count[a]','job','job?slocal~524c','words','{"template":{"inputs":["texts/{{ name }}.txt"],"outputs":["counts/{{ name }}.txt"],"shell":"wc -w < {{ inputs }} > {{ outputs }}","file_layout":{"inputs":0,"outputs":0},"needs_directory":true,"workflow_outputs":["total.txt"],"directory":"@PROJECT@","directory_inode":@INODE@,"results_dir":"results"},"task":"count","kind":"job","task_numbers":{},"known":{"params":{},"run":{}},"attempt":true,"data":{"cache":{"key":"auto","scope":"task","version":1,"inputs":"digest","is_default":true}},"item":{"name":"a"}}',1,'{"allow_failure":true,"uses_events":true}','[]',4,1,253370764800000000,0,'succeeded',0,5,-3.0,1767614424011582,1767614424011582,NULL,1,0,0,'job-laptop','cvhr3q6s7kwthpnv',1767614424011582,1767614424011582,1767614424268407,NULL,NULL,0,'{"exit_code":0}','default',NULL,NULL,0,0,NULL,'{"cache_key":"577a2bb1f35e856ac490a2c2c6e40dc3c3800f48655ea08960a3d19bc3961863","leader_ticket":"w641xbbkqa71zvpn"}','["6662334431ff385e7e8779769a4dcf50c453bf33b8ad7f40b36a88bb955a7731","f0c5b946edb2ea595fd58755ee391dc2","1e24f298e8076049d7c3a5279f3208468ca57c34a5ff637f2cd532000ac55bc8","8eb25e2e6939e0b6eb18e7e590d8b228"]','no earlier result',NULL,NULL,NULL,NULL,NULL,NULL,NULL,11,'root','item',0);
INSERT INTO "tasks" VALUES('jk1wwcvhr3t1ay00',6,0,'count[b]','job','job?slocal~524c','words','{"template":{"inputs":["texts/{{ name }}.txt"],"outputs":["counts/{{ name }}.txt"],"shell":"wc -w < {{ inputs }} > {{ outputs }}","file_layout":{"inputs":0,"outputs":0},"needs_directory":true,"workflow_outputs":["total.txt"],"directory":"@PROJECT@","directory_inode":@INODE@,"results_dir":"results"},"task":"count","kind":"job","task_numbers":{},"known":{"params":{},"run":{}},"attempt":true,"data":{"cache":{"key":"auto","scope":"task","version":1,"inputs":"digest","is_default":true}},"item":{"name":"b"}}',1,'{"allow_failure":true,"uses_events":true}','[]',4,1,253370764800000000,0,'succeeded',0,5,-3.0,1767614424011582,1767614424011582,NULL,1,0,0,'job-laptop','cvhr3q6s7kwthpnv',1767614424011582,1767614424011582,1767614424268407,NULL,NULL,0,'{"exit_code":0}','default',NULL,NULL,0,0,NULL,'{"cache_key":"0e3cd4366af49c8131714c02f5e6d8d67d6ef792f3ffea7041ba3d8503170158","leader_ticket":"c51yebx455h7cg40"}','["75b0fb39c5b14b4060b3bfd61157379b8edea581b74157c95bb2de8609a94603","ebb3c7548fe2013bdbcdbc5aae860c3b","a8d2b7c908f10650fe293f98899db8cdecf9409f023c8067999432a7bcf3696b","8efd69e42ab57120c509221a9e5e7c62"]','no earlier result',NULL,NULL,NULL,NULL,NULL,NULL,NULL,11,'root','item',0);
INSERT INTO "tasks" VALUES('9h19pcvhr3tnna00',0,0,'workflow','job','job?slocal~524c;hjob-laptop','squares','{"argv":["squares:squares"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"321470fa81dc128d345f79e4958b3877ab638bc1b2ee5ec7909a6804b9294746","function":"squares:squares","is_workflow_function":true,"python":"@PYTHON@","target":"local"}',0,'{"expected_duration_s":0.1,"retries":{"count":3,"delay":0.0,"on":["exit"]},"is_workflow_function":true}','[]',4,1,253370764800000000,0,'deferred',0,5,-0.1,1767614426862605,1767614425852481,NULL,2,0,0,'job-laptop','cvhr3q6s7kwthpnv',1767614426862605,1767614426862605,NULL,NULL,NULL,NULL,NULL,'default',NULL,NULL,NULL,4096,'calls','{"driver":{"length":4,"calls":3,"ends":2,"wake_at":3,"delivered":3,"replayed":3,"replay_reason":"released","has_released":true}}',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,16,'root','task',0);
INSERT INTO "tasks" VALUES('9h19pcvhr3tnna00',1,0,'square[0]','job','job?slocal~524c','squares','{"argv":["squares:square"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"321470fa81dc128d345f79e4958b3877ab638bc1b2ee5ec7909a6804b9294746","function":"squares:square","fingerprint":"ea0abb295215b5daf43f8e62019768086c31c6870caceacaba02875f5ee92ec4","gets_upstream":true,"python":"@PYTHON@","kwargs":{"n":{"$type":"result","value":2},"__code__":{"$type":"result","value":{"parts":{"squares.py":"79534f","squares.py:square":"6ce4e3"},"earlier":"15e39bab4c278c6d6331cfee8ea862a5451b37663dddcc2a5f59372032479e61"}}}}',0,'{"allow_failure":true,"is_dynamic":true,"group":"square"}','["square"]',4,1,253370764800000000,0,'succeeded',0,5,-1.0,1767614426604098,1767614425852481,NULL,1,0,0,'job-laptop','cvhr3q6s7kwthpnv',1767614426604098,1767614426604098,1767614426862605,NULL,NULL,0,'4','default',NULL,NULL,NULL,1024,NULL,'{"call":{"signature":"eaeb0f0edcc4aecbb11b240c-1","may_reuse":true}}','["","","","127687147b0bff0f57a7a3246b8374bd"]',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,15,'root','task',0);
INSERT INTO "tasks" VALUES('9h19pcvhr3tnna00',2,0,'square[1]','job','job?slocal~524c','squares','{"argv":["squares:square"],"directory":"@PROJECT@","directory_inode":@INODE@,"code":"321470fa81dc128d345f79e4958b3877ab638bc1b2ee5ec7909a6804b9294746","function":"squares:square","fingerprint":"ea0abb295215b5daf43f8e62019768086c31c6870caceacaba02875f5ee92ec4","gets_upstream":true,"python":"@PYTHON@","kwargs":{"n":{"$type":"result","value":3},"__code__":{"$type":"result","value":{"parts":{"squares.py":"79534f","squares.py:square":"6ce4e3"},"earlier":"15e39bab4c278c6d6331cfee8ea862a5451b37663dddcc2a5f59372032479e61"}}}}',0,'{"allow_failure":true,"is_dynamic":true,"group":"square"}','["square"]',4,1,253370764800000000,0,'succeeded',0,5,-1.0,1767614426604098,1767614425852481,NULL,1,0,0,'job-laptop','cvhr3q6s7kwthpnv',1767614426604098,1767614426604098,1767614426851011,NULL,NULL,0,'9','default',NULL,NULL,NULL,1024,NULL,'{"call":{"signature":"a1a22b62592fb01d6a2b296a-1","may_reuse":true}}','["","","","127687147b0bff0f57a7a3246b8374bd"]',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,14,'root','task',0);
INSERT INTO "tasks" VALUES('9h19pcvhr3tnna00',3,0,'approve','wait','wait','squares','{"question":"Add them?"}',0,'{"allow_failure":true,"is_dynamic":true,"approve":{}}','[]',4,1,253370764800000000,0,'deferred',0,5,-1.0,NULL,NULL,NULL,0,0,0,NULL,NULL,NULL,NULL,NULL,NULL,'Add them?',NULL,NULL,'default',NULL,NULL,NULL,0,'approval','{"call":{"signature":"1d7872483c4943cafd540e36-1"}}',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,17,'root','task',0);
INSERT INTO "tasks" VALUES('gm2wrcvhr3v7am00',0,0,'ship','job','job','approval','{"argv":["bash","-e","-u","-o","pipefail","-c","echo shipped"],"directory":"@PROJECT@","directory_inode":@INODE@}',0,'{"approve":{}}','[]',4,1,253370764800000000,0,'deferred',0,5,-1.0,NULL,NULL,NULL,0,0,0,NULL,NULL,NULL,NULL,NULL,NULL,'it is waiting for approval: warrener tasks approve',NULL,NULL,'default',NULL,NULL,NULL,0,'approval',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,19,'root','task',0);
INSERT INTO "tasks" VALUES('v857bcvhr3vhvr00',0,0,'flaky','job','job','retry','{"argv":["bash","-e","-u","-o","pipefail","-c","test \"$WARRENER_ATTEMPT\" = 2"],"directory":"@PROJECT@","directory_inode":@INODE@}',0,'{"retries":{"count":1,"delay":3600.0}}','[]',4,1,253370764800000000,0,'waiting',0,5,-1.0,1767614429431110,1767614429431110,1767618029477726,1,1,0,NULL,NULL,NULL,NULL,NULL,'exit','the command ended with exit code 1',1,NULL,'default',NULL,NULL,NULL,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,21,'root','task',0);
INSERT INTO "tasks" VALUES('vxde8cvhr3vv1j00',0,0,'connect','job','job','login','{"argv":["bash","-e","-u","-o","pipefail","-c","test \"$TOKEN\" = recorded-password"],"directory":"@PROJECT@","directory_inode":@INODE@,"secrets":{"TOKEN":"secret://token"}}',0,'{"approve":{}}','[]',4,1,253370764800000000,0,'deferred',0,5,-1.0,NULL,NULL,NULL,0,0,0,NULL,NULL,NULL,NULL,NULL,NULL,'it is waiting for approval: warrener tasks approve',NULL,NULL,'default',NULL,NULL,NULL,0,'approval',NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,23,'root','task',0);
INSERT INTO "tasks" VALUES('yezm6cvhr3xy3000',0,0,'report','job','job','spooled','{"argv":["bash","-e","-u","-o","pipefail","-c","echo ''{\"crash_after_spooling\": true}'' > \"$WARRENER_OUTPUT\"\necho only in the spool\n"],"directory":"@PROJECT@","directory_inode":@INODE@}',0,'{}','[]',4,1,253370764800000000,0,'running',0,5,-1.0,1767614439236286,1767614439236286,1767614474236286,1,0,0,'job-laptop','cvhr3x3y2qgrrstt',1767614439236286,1767614439236286,NULL,NULL,NULL,NULL,NULL,'default',NULL,NULL,NULL,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,24,'root','task',0);
CREATE TABLE upload_chunks (
    project TEXT NOT NULL,
    digest TEXT NOT NULL,
    start BIGINT NOT NULL,
    checksum BIGINT NOT NULL,
    content BLOB NOT NULL,
    PRIMARY KEY (project, digest, start)
);
CREATE TABLE uploads (
    project TEXT DEFAULT 'default' NOT NULL,
    digest TEXT NOT NULL,
    key TEXT NOT NULL,
    used_at BIGINT NOT NULL,
    PRIMARY KEY (digest, project)
);
INSERT INTO "uploads" VALUES('default','cd3358dbd4d97b7576d1d0e436f9f0f69820973643170aea9445c00e978164fc','2axg5r7v5azgmq9j',1767614415606259);
INSERT INTO "uploads" VALUES('default','0747382b8f2e89c1e765a6dc78724f88eaa02144c5043a75810e70f49920f526','pk7zt0mef7p7jqca',1767614417065123);
INSERT INTO "uploads" VALUES('default','3e827c5e7f5de3438cf207de7eee84093c283ef716abf05c1aebdc1390eb4d55','c3kdz3yj9j3ds05t',1767614419504146);
INSERT INTO "uploads" VALUES('default','321470fa81dc128d345f79e4958b3877ab638bc1b2ee5ec7909a6804b9294746','nv6h7jxyz7atkxw0',1767614425796931);
CREATE TABLE usage (
    run TEXT NOT NULL,
    n INTEGER NOT NULL,
    attempt INTEGER NOT NULL,
    usage TEXT,
    progress TEXT,
    PRIMARY KEY (run, n, attempt)
);
INSERT INTO "usage" VALUES('s128xcvhr3s4ga00',1,1,'{"memory_bytes":21647360,"cpu_s":0.013,"run_s":0.015,"read_bytes":0,"written_bytes":16384}',NULL);
INSERT INTO "usage" VALUES('s128xcvhr3s4ga00',2,1,'{"memory_bytes":23117824,"cpu_s":0.037,"run_s":0.04,"read_bytes":0,"written_bytes":4096}',NULL);
INSERT INTO "usage" VALUES('jk1wwcvhr3t1ay00',5,1,'{"memory_bytes":26722304,"cpu_s":0.006,"run_s":0.008,"read_bytes":0,"written_bytes":8192}',NULL);
INSERT INTO "usage" VALUES('jk1wwcvhr3t1ay00',6,1,'{"memory_bytes":26595328,"cpu_s":0.006,"run_s":0.008,"read_bytes":0,"written_bytes":8192}',NULL);
INSERT INTO "usage" VALUES('9h19pcvhr3tnna00',2,1,'{"memory_bytes":21495808,"cpu_s":0.01,"run_s":0.024,"read_bytes":0,"written_bytes":8192}',NULL);
INSERT INTO "usage" VALUES('9h19pcvhr3tnna00',1,1,'{"memory_bytes":21577728,"cpu_s":0.011,"run_s":0.018,"read_bytes":0,"written_bytes":8192}',NULL);
INSERT INTO "usage" VALUES('v857bcvhr3vhvr00',0,1,'{"memory_bytes":26722304,"cpu_s":0.003,"run_s":0.005,"read_bytes":0,"written_bytes":0}',NULL);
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
    digest TEXT NOT NULL,
    uri TEXT NOT NULL,
    "by" TEXT NOT NULL,
    at BIGINT NOT NULL,
    "key" TEXT,
    run TEXT,
    root TEXT,
    task TEXT,
    attempt BIGINT,
    PRIMARY KEY ("offset")
);
CREATE TABLE waits (
    name TEXT NOT NULL,
    run TEXT NOT NULL,
    n BIGINT NOT NULL,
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
    site_dir_id TEXT NOT NULL, gossip_attributes TEXT, gossip_load DOUBLE, drivers INTEGER DEFAULT 0 NOT NULL,
    PRIMARY KEY (name)
);
INSERT INTO "workers" VALUES('stage-laptop','cvhr3x01ghjbrttk','stage','[]','local','laptop',NULL,'up','',4,4,0,NULL,0,0.596923828125,1.0,70162,0,'{"cores":2,"memory_mib":24101,"gpus":0,"platform":"Linux x86_64","python":"3.15.1","software":["R","docker","gcc","git","python3","sbatch","ssh"],"labels":{},"targets":[],"gpu_model":"","gpu_memory_mib":0,"disk_mib":258019,"file_roots":["/"],"warrener":"0.4.0","build":""}','[]','[]','{}',1767614436847667,'019b8e0774dce57e524c',NULL,NULL,0);
INSERT INTO "workers" VALUES('env-laptop','cvhr3wzxkd4cv568','env','[]','local','laptop',NULL,'up','',4,4,0,NULL,0,0.596923828125,1.0,70162,0,'{"cores":2,"memory_mib":24101,"gpus":0,"platform":"Linux x86_64","python":"3.15.1","software":["R","docker","gcc","git","python3","sbatch","ssh"],"labels":{},"targets":[],"gpu_model":"","gpu_memory_mib":0,"disk_mib":258019,"file_roots":["/"],"warrener":"0.4.0","build":""}','[]','[]','{}',1767614436847667,'019b8e0774dce57e524c',NULL,NULL,0);
INSERT INTO "workers" VALUES('job-laptop','cvhr3x3y2qgrrstt','job','[]','local','laptop',NULL,'up','',4,3,0,NULL,1,0.596923828125,1.0,70162,0,'{"cores":2,"memory_mib":24101,"gpus":0,"platform":"Linux x86_64","python":"3.15.1","software":["R","docker","gcc","git","python3","sbatch","ssh"],"labels":{},"targets":["local"],"gpu_model":"","gpu_memory_mib":0,"disk_mib":258019,"file_roots":["/"],"warrener":"0.4.0","build":""}','[]','[]','{}',1767614436847667,'019b8e0774dce57e524c',NULL,NULL,0);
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
INSERT INTO "workflows" VALUES('72ea714673174ae1688e3c3677e6db753cfbf1a9eecaa38406088075c10462be','{"workflow":"nightly","schedule":{"cron":"0 3 * * *","until":"2026-01-07","misfire":"all"},"tasks":{"report":{"inputs":"texts/a.txt","shell":"grep two {{ inputs }}"}},"directory":"@PROJECT@","directory_inode":@INODE@,"source_paths":["texts/a.txt"]}',NULL,'65b3654c2044a3b06a40f0d6e87836171612c2c6d111a7d65028d4f5a08aec97 {"name":"nightly","version":"","digest":"72ea714673174ae1688e3c3677e6db753cfbf1a9eecaa38406088075c10462be","finally_count":null,"on_failure":null,"groups":{},"classes":[],"limits":[],"params":{},"concurrency":null,"tasks":{"shared":[{"kind":"job","role":"task","task_queue":"job","spec":"{\"inputs\":[\"texts/a.txt\"],\"shell\":\"grep two {{ inputs }}\",\"file_layout\":{\"inputs\":0},\"needs_directory\":true,\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@}","priority":4,"slots":1,"references":{"names":["inputs"]}}],"policies":["{}"],"rows":[{"name":"report"}]}}',0);
INSERT INTO "workflows" VALUES('8b39714b4d8c2560b211923dbcb44132a61e6700899be0469b7fc72881d427d1','{"workflow":"prices","schedule":{"cron":"0 4 * * *","until":"2026-01-06T12:00:00","misfire":"all"},"code":{"digest":"cd3358dbd4d97b7576d1d0e436f9f0f69820973643170aea9445c00e978164fc","python":"@PYTHON@"},"tasks":{"workflow":{"is_workflow_function":true,"target":"local","cache":false,"expected_duration":0.1,"retries":{"count":3,"delay":0,"on":["exit"]},"function":"prices:prices","kwargs":{}}},"directory":"@PROJECT@","directory_inode":@INODE@}','cd3358dbd4d97b7576d1d0e436f9f0f69820973643170aea9445c00e978164fc','bed715431825cfab53b39c96f09ea3b6bd507f77f51b0eb02aa0dec0cc4b8d97 {"name":"prices","version":"","digest":"8b39714b4d8c2560b211923dbcb44132a61e6700899be0469b7fc72881d427d1","finally_count":null,"on_failure":null,"groups":{},"classes":[],"limits":[],"params":{},"concurrency":null,"tasks":{"shared":[{"kind":"job","role":"task","task_queue":"job","spec":"{\"argv\":[\"prices:prices\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"code\":\"cd3358dbd4d97b7576d1d0e436f9f0f69820973643170aea9445c00e978164fc\",\"function\":\"prices:prices\",\"is_workflow_function\":true,\"python\":\"@PYTHON@\",\"target\":\"local\"}","priority":4,"slots":1,"explicit_fields":["retries"],"is_constant":true}],"policies":["{\"expected_duration_s\":0.1,\"retries\":{\"count\":3,\"delay\":0.0,\"on\":[\"exit\"]},\"is_workflow_function\":true}"],"rows":[{"name":"workflow","uncached_reason":"it has cache: false"}]}}',0);
INSERT INTO "workflows" VALUES('197b8c9e9ebd0a53ff63bc99ecbccb2135f78a8285c42fc0bcbab20bfcc007e6','{"workflow":"upload","schedule":{"cron":"0 5 * * *","until":"2026-01-06T12:00:00","misfire":"all"},"tasks":{"show":{"inputs":["data.txt","empty.txt"],"shell":"cat {{ inputs }}"}},"code":{"digest":"0747382b8f2e89c1e765a6dc78724f88eaa02144c5043a75810e70f49920f526"},"directory":"@PROJECT@/uploaded","directory_inode":2165201}','0747382b8f2e89c1e765a6dc78724f88eaa02144c5043a75810e70f49920f526','b19980868ad4fa53760fdc64e463e7f826702b9c07cf34449a52a0c90f31c1af {"name":"upload","version":"","digest":"197b8c9e9ebd0a53ff63bc99ecbccb2135f78a8285c42fc0bcbab20bfcc007e6","finally_count":null,"on_failure":null,"groups":{},"classes":[],"limits":[],"params":{},"concurrency":null,"tasks":{"shared":[{"kind":"job","role":"task","task_queue":"job","spec":"{\"inputs\":[\"data.txt\",\"empty.txt\"],\"shell\":\"cat {{ inputs }}\",\"code\":\"0747382b8f2e89c1e765a6dc78724f88eaa02144c5043a75810e70f49920f526\",\"directory\":\"@PROJECT@/uploaded\",\"directory_inode\":2165201}","priority":4,"slots":1,"references":{"names":["inputs"]}}],"policies":["{}"],"rows":[{"name":"show"}]}}',0);
INSERT INTO "workflows" VALUES('baf383b9fec2b4f595d3cc924c01da24505e164f4aaa6c5d8086670033c4441a','{"workflow":"payment","code":{"digest":"3e827c5e7f5de3438cf207de7eee84093c283ef716abf05c1aebdc1390eb4d55","python":"@PYTHON@"},"tasks":{"workflow":{"is_workflow_function":true,"target":"local","cache":false,"expected_duration":0.1,"retries":{"count":3,"delay":0,"on":["exit"]},"function":"payment:payment","kwargs":{}}},"directory":"@PROJECT@","directory_inode":@INODE@}','3e827c5e7f5de3438cf207de7eee84093c283ef716abf05c1aebdc1390eb4d55','607d9d6f989591344a3dd857876f13fce2799cd8656525c70adbd52984a6fa6f {"name":"payment","version":"","digest":"baf383b9fec2b4f595d3cc924c01da24505e164f4aaa6c5d8086670033c4441a","finally_count":null,"on_failure":null,"groups":{},"classes":[],"limits":[],"params":{},"concurrency":null,"tasks":{"shared":[{"kind":"job","role":"task","task_queue":"job","spec":"{\"argv\":[\"payment:payment\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"code\":\"3e827c5e7f5de3438cf207de7eee84093c283ef716abf05c1aebdc1390eb4d55\",\"function\":\"payment:payment\",\"is_workflow_function\":true,\"python\":\"@PYTHON@\",\"target\":\"local\"}","priority":4,"slots":1,"explicit_fields":["retries"],"is_constant":true}],"policies":["{\"expected_duration_s\":0.1,\"retries\":{\"count\":3,\"delay\":0.0,\"on\":[\"exit\"]},\"is_workflow_function\":true}"],"rows":[{"name":"workflow","uncached_reason":"it has cache: false"}]}}',0);
INSERT INTO "workflows" VALUES('7f6276f1546d9e8d14ce4673b987a59ae95543820fc6f5ea54c5067f2501dc25','{"workflow":"words","publish":["total.txt"],"tasks":{"count":{"for_each":"texts/{name}.txt","inputs":"texts/{{ name }}.txt","outputs":"counts/{{ name }}.txt","shell":"wc -w < {{ inputs }} > {{ outputs }}"},"total":{"inputs":"counts/*.txt","outputs":"total.txt","shell":"[ \"$WARRENER_ATTEMPT\" -gt 1 ] || while [ -d \"$PWD\" ]; do sleep 1; done\nawk ''{n += $1} END {print n}'' {{ inputs }} > {{ outputs }}\n"}},"directory":"@PROJECT@","directory_inode":@INODE@,"source_paths":["texts/*.txt"]}',NULL,'fe7d9ce3ba3df7a8f92e5e635112fb52cf0318c7a623667582649c2fa50316ed {"name":"words","version":"","digest":"7f6276f1546d9e8d14ce4673b987a59ae95543820fc6f5ea54c5067f2501dc25","finally_count":null,"on_failure":null,"groups":{},"classes":[],"limits":[],"params":{},"concurrency":null,"tasks":{"shared":[{"kind":"job","role":"task","task_queue":"job","spec":"{\"inputs\":[\"texts/{{ name }}.txt\"],\"outputs\":[\"counts/{{ name }}.txt\"],\"shell\":\"wc -w < {{ inputs }} > {{ outputs }}\",\"file_layout\":{\"inputs\":0,\"outputs\":0},\"needs_directory\":true,\"workflow_outputs\":[\"total.txt\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"results_dir\":\"results\"}","is_unresolved":true,"priority":4,"slots":1,"references":{"names":["inputs","name","outputs"]},"for_each":[{"as":"name","source":{"directory":"@PROJECT@","directory_inode":@INODE@,"needs_directory":true,"pattern":"texts/{name}.txt"},"outputs":["counts/{{ name }}.txt"],"keys":["name"]},{},false],"data":{"item_data":{"cache":{"key":"auto","scope":"task","version":1,"inputs":"digest","is_default":true}}}},{"kind":"job","role":"task","task_queue":"job","spec":"{\"inputs\":[\"counts/*.txt\"],\"outputs\":[\"total.txt\"],\"shell\":\"[ \\\"$WARRENER_ATTEMPT\\\" -gt 1 ] || while [ -d \\\"$PWD\\\" ]; do sleep 1; done\\nawk ''{n += $1} END {print n}'' {{ inputs }} > {{ outputs }}\\n\",\"file_layout\":{\"inputs\":0,\"outputs\":0},\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"results_dir\":\"results\",\"produced\":[\"counts/*.txt\"],\"companion_outputs\":[\"counts/*.txt\"]}","priority":4,"slots":1,"references":{"names":["inputs","outputs"]}},{"kind":"stage","role":"publish","task_queue":"stage","spec":"{\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"publish\":{\"files\":[\"total.txt\"]}}","slots":1,"is_constant":true}],"policies":["{\"uses_events\":true}","{}","{\"join\":\"none_failed\"}"],"rows":[{"name":"count"},{"name":"total","shared":1,"policy":1,"needs":[0],"uncached_reason":"it uses WARRENER_ATTEMPT","file_needs":[0],"inferred_needs":[0]},{"name":"warrener.publish","shared":2,"policy":2,"needs":[1],"file_needs":[1],"inferred_needs":[1]}]}}',0);
INSERT INTO "workflows" VALUES('46fe6c00fd83ef3d0c790cec9f0debbcca9559dc552b677f5db4872965f0867a','{"workflow":"squares","code":{"digest":"321470fa81dc128d345f79e4958b3877ab638bc1b2ee5ec7909a6804b9294746","python":"@PYTHON@"},"tasks":{"workflow":{"is_workflow_function":true,"target":"local","cache":false,"expected_duration":0.1,"retries":{"count":3,"delay":0,"on":["exit"]},"function":"squares:squares","kwargs":{}}},"directory":"@PROJECT@","directory_inode":@INODE@}','321470fa81dc128d345f79e4958b3877ab638bc1b2ee5ec7909a6804b9294746','3da8ab64babc5870ec973b03d51a7a6145b98cf9ed1015027e57d68a4645effe {"name":"squares","version":"","digest":"46fe6c00fd83ef3d0c790cec9f0debbcca9559dc552b677f5db4872965f0867a","finally_count":null,"on_failure":null,"groups":{},"classes":[],"limits":[],"params":{},"concurrency":null,"tasks":{"shared":[{"kind":"job","role":"task","task_queue":"job","spec":"{\"argv\":[\"squares:squares\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"code\":\"321470fa81dc128d345f79e4958b3877ab638bc1b2ee5ec7909a6804b9294746\",\"function\":\"squares:squares\",\"is_workflow_function\":true,\"python\":\"@PYTHON@\",\"target\":\"local\"}","priority":4,"slots":1,"explicit_fields":["retries"],"is_constant":true}],"policies":["{\"expected_duration_s\":0.1,\"retries\":{\"count\":3,\"delay\":0.0,\"on\":[\"exit\"]},\"is_workflow_function\":true}"],"rows":[{"name":"workflow","uncached_reason":"it has cache: false"}]}}',0);
INSERT INTO "workflows" VALUES('00c0b40f9a1a49229a4cef0fac180d5f368c2be12ed1cec5565c5acf3a0327f9','{"workflow":"approval","tasks":{"ship":{"approve":{},"shell":"echo shipped"}},"directory":"@PROJECT@","directory_inode":@INODE@}',NULL,'70890bcffd391ea99c5a976e82144acb14ae863ea480b27fb819c362790ecaa1 {"name":"approval","version":"","digest":"00c0b40f9a1a49229a4cef0fac180d5f368c2be12ed1cec5565c5acf3a0327f9","finally_count":null,"on_failure":null,"groups":{},"classes":[],"limits":[],"params":{},"concurrency":null,"tasks":{"shared":[{"kind":"job","role":"task","task_queue":"job","spec":"{\"argv\":[\"bash\",\"-e\",\"-u\",\"-o\",\"pipefail\",\"-c\",\"echo shipped\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@}","priority":4,"slots":1,"is_constant":true}],"policies":["{\"approve\":{}}"],"rows":[{"name":"ship"}]}}',0);
INSERT INTO "workflows" VALUES('67f15c4029b7f14cec648c709b4524c63984965298dab15a0d5d4b131d984adb','{"workflow":"retry","tasks":{"flaky":{"retries":{"count":1,"delay":"1h"},"shell":"test \"$WARRENER_ATTEMPT\" = 2"}},"directory":"@PROJECT@","directory_inode":@INODE@}',NULL,'4be412e19987b0f07ab02d84f1517c0cccc2040b8a9e8bd776bc85f79f94f540 {"name":"retry","version":"","digest":"67f15c4029b7f14cec648c709b4524c63984965298dab15a0d5d4b131d984adb","finally_count":null,"on_failure":null,"groups":{},"classes":[],"limits":[],"params":{},"concurrency":null,"tasks":{"shared":[{"kind":"job","role":"task","task_queue":"job","spec":"{\"argv\":[\"bash\",\"-e\",\"-u\",\"-o\",\"pipefail\",\"-c\",\"test \\\"$WARRENER_ATTEMPT\\\" = 2\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@}","priority":4,"slots":1,"explicit_fields":["retries"],"is_constant":true}],"policies":["{\"retries\":{\"count\":1,\"delay\":3600.0}}"],"rows":[{"name":"flaky"}]}}',0);
INSERT INTO "workflows" VALUES('6e202d0b113a865947d3a993c85c5dc20235a3d856d9d83c866df03bad8f9b39','{"workflow":"login","tasks":{"connect":{"approve":{},"env":{"TOKEN":"secret://token"},"shell":"test \"$TOKEN\" = recorded-password"}},"directory":"@PROJECT@","directory_inode":@INODE@}',NULL,'3af63fcd7bdcdef4674faacbea89943cde37d353bd136faec8e4f87e57ef7bdf {"name":"login","version":"","digest":"6e202d0b113a865947d3a993c85c5dc20235a3d856d9d83c866df03bad8f9b39","finally_count":null,"on_failure":null,"groups":{},"classes":[],"limits":[],"params":{},"concurrency":null,"tasks":{"shared":[{"kind":"job","role":"task","task_queue":"job","spec":"{\"argv\":[\"bash\",\"-e\",\"-u\",\"-o\",\"pipefail\",\"-c\",\"test \\\"$TOKEN\\\" = recorded-password\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@,\"secrets\":{\"TOKEN\":\"secret://token\"}}","priority":4,"slots":1,"is_constant":true}],"policies":["{\"approve\":{}}"],"rows":[{"name":"connect"}]}}',0);
INSERT INTO "workflows" VALUES('5d856ec4fcf2da091acbad5b761434e4e9eb4d605ac5f88cd2598ee4b71255a6','{"workflow":"spooled","tasks":{"report":{"shell":"echo ''{\"crash_after_spooling\": true}'' > \"$WARRENER_OUTPUT\"\necho only in the spool\n"}},"directory":"@PROJECT@","directory_inode":@INODE@}',NULL,'b547d0b9d80c2864be7397dab522805ab5161ed732cb02e37bff94520aacceb5 {"name":"spooled","version":"","digest":"5d856ec4fcf2da091acbad5b761434e4e9eb4d605ac5f88cd2598ee4b71255a6","finally_count":null,"on_failure":null,"groups":{},"classes":[],"limits":[],"params":{},"concurrency":null,"tasks":{"shared":[{"kind":"job","role":"task","task_queue":"job","spec":"{\"argv\":[\"bash\",\"-e\",\"-u\",\"-o\",\"pipefail\",\"-c\",\"echo ''{\\\"crash_after_spooling\\\": true}'' > \\\"$WARRENER_OUTPUT\\\"\\necho only in the spool\\n\"],\"directory\":\"@PROJECT@\",\"directory_inode\":@INODE@}","priority":4,"slots":1,"is_constant":true}],"policies":["{}"],"rows":[{"name":"report"}]}}',0);
CREATE INDEX workflows_package ON workflows (package) WHERE package IS NOT NULL;
CREATE INDEX run_annotations_tag ON run_annotations (text, (substr(run, 6) || substr(run, 1, 5))) WHERE n > 0;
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
CREATE INDEX entries_due_at ON entries (due_at);
CREATE INDEX entries_key_topic_offset ON entries ("key", topic, "offset");
CREATE INDEX entries_topic_offset ON entries (topic, "offset");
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
CREATE INDEX results_task_id_used_at ON results (task_id, used_at);
CREATE INDEX results_run ON results (run);
CREATE INDEX results_work_key ON results (work_key);
CREATE INDEX results_trace_id_used_at ON results (trace_id, used_at);
CREATE INDEX run_commands_shard ON run_commands (shard, id);
CREATE INDEX runs_accepted ON runs ((substr(id, 6) || substr(id, 1, 5))) WHERE state = 'accepted' AND blocked IS NOT TRUE;
CREATE INDEX runs_cancelled ON runs (finished_at, id) WHERE state = 'cancelled';
CREATE INDEX runs_chain ON runs (first_run) WHERE first_run IS NOT NULL;
CREATE INDEX runs_concurrent ON runs (concurrency, blocked, accepted_at, id) WHERE concurrency IS NOT NULL AND finished_at IS NULL;
CREATE INDEX runs_continued ON runs (finished_at, state) WHERE latest_run IS NOT NULL;
CREATE UNIQUE INDEX runs_continues ON runs (continues) WHERE first_run IS NOT NULL;
CREATE INDEX runs_created ON runs ((substr(id, 6) || substr(id, 1, 5)));
CREATE INDEX runs_expires_at ON runs (expires_at) WHERE expires_at IS NOT NULL;
CREATE INDEX runs_failed ON runs (finished_at, id) WHERE state = 'failed';
CREATE INDEX runs_finished ON runs (shard, finished_at, id) WHERE finished_at IS NOT NULL;
CREATE INDEX runs_not_before ON runs (not_before) WHERE not_before IS NOT NULL;
CREATE INDEX runs_open ON runs (accepted_at, id) WHERE finished_at IS NULL;
CREATE INDEX runs_origin_slots ON runs (project, workflow) WHERE origin_type IS NOT NULL AND finished_at IS NULL;
CREATE INDEX runs_owner ON runs ((owner || ''), ((substr(id, 6) || substr(id, 1, 5)) || ''));
CREATE INDEX runs_paused ON runs (shard) WHERE paused_at IS NOT NULL;
CREATE INDEX runs_project ON runs ((project || ''), ((substr(id, 6) || substr(id, 1, 5)) || ''));
CREATE INDEX runs_queued ON runs ((substr(id, 6) || substr(id, 1, 5))) WHERE blocked IS TRUE AND finished_at IS NULL AND (first_run IS NOT NULL OR origin_type IS NOT NULL OR is_backfill);
CREATE INDEX runs_times ON runs (workflow, logical_time, accepted_at);
CREATE INDEX runs_with_site ON runs (shard) WHERE finished_at IS NULL AND site IS NOT NULL;
CREATE INDEX runs_workflow ON runs ((workflow || ''), ((substr(id, 6) || substr(id, 1, 5)) || ''));
CREATE INDEX tasks_ageing ON tasks ((ready_at - CAST(priority + level AS BIGINT) * 600000000)) WHERE state = 'ready' AND level > 0 AND priority + level > 7;
CREATE INDEX tasks_delayed ON tasks (run, due_at) WHERE (state = 'deferred' OR (state = 'waiting' AND due_at IS NOT NULL));
CREATE INDEX tasks_due ON tasks (due_at) WHERE due_at IS NOT NULL;
CREATE INDEX tasks_failed ON tasks (finished_at) WHERE state = 'failed';
CREATE INDEX tasks_held ON tasks (run, groups, level, deadline_at, minus_path_s, n) WHERE state = 'waiting' AND unmet_needs = 0 AND due_at IS NULL;
CREATE INDEX tasks_in_flight ON tasks (shard) WHERE state IN ('dispatched', 'queued', 'running', 'suspended', 'unreachable', 'cancelling');
CREATE INDEX tasks_late ON tasks (deadline_at) WHERE deadline_at < 253370764800000000 AND finished_at IS NULL;
CREATE INDEX tasks_ready ON tasks (shard, scheduling_key, level, deadline_at, queued_at, minus_path_s, ready_at, (substr(run, 6) || substr(run, 1, 5)), n) WHERE state = 'ready';
CREATE INDEX tasks_unsuccessful ON tasks (run, state, cause) WHERE finished_at IS NOT NULL AND state <> 'succeeded';
CREATE INDEX maps_open ON maps (shard) WHERE is_open;
COMMIT;
