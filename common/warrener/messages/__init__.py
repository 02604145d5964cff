"""The messages that Warrener's services exchange through the broker.

A message body is JSON, has a versioned kind, and is validated when it is received. The kind is sent twice: in the AMQP
property `type`, which is used for routing, and in the body's `kind` field, which is authoritative. Receivers ignore
unknown fields. After the first release, a change that older receivers must not ignore requires a new version number.
All bodies are written by `encode` and read by `decode`.

Most messages are batches that carry many submissions, dispatches, claims, replies or reports.

Messages are authenticated. Submissions carry an HMAC of the body, and dispatches carry an Ed25519 signature of the
body. Reports and heartbeats carry the claim token of each attempt that they mention. Every message from a worker
states its broker user, which identifies the worker's pool.

    base.py                base classes, field types, encoding and decoding
    signing.py             keys, signatures and claim tokens
    submissions.py         submissions from clients, and the schedulers' replies
    dispatches.py          dispatches and replies from schedulers to workers
    reports.py             claims, reports and logs from workers
    heartbeats.py          worker heartbeats
    usage_and_progress.py  resource usage and progress of attempts
    sensors.py             sensor checks and their results
    files.py               references to files, and the work on them that schedulers give to workers
    run_files.py           a gateway's requests about files
    control.py             advisory messages between services, and run completion requests
    events.py              state change events and alerts

`warrener.broker.topology` defines the exchanges, queues and routing keys.
"""
