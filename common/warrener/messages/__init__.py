"""Messages: each has a versioned kind, and is checked on entry.

A body is JSON. Its kind travels twice: in the AMQP property `type`, for routing, and as `kind` in the body, which
decides. A reader ignores fields it does not know. After the first release, a change that an old reader must not
ignore gets a new number. `decode` is the only way in, `encode` the only way out.

Batches are the rule: one message carries many submissions, orders, claims, answers or reports.

Proof instead of belief: submissions carry an HMAC of the body, orders an Ed25519 signature of the body, reports and
heartbeats the claim token of each attempt that they speak of.

wire.py         reading and writing a body
topology.py     exchanges, queues and routing keys
keys.py         keys, signatures and tokens
submissions.py  clients ↔ schedulers
orders.py       schedulers → workers
reports.py      workers → schedulers; with logs.py and heartbeats.py
run_ends.py     workers that clean a site ask schedulers
hints.py        between all programs
events.py       schedulers → watchers; any program → admins
kinds.py        all of them
"""
