"""Transactional submissions: an outbox table in the application's own database, and the relay that delivers it.

transactional_submitter.py  `TransactionalSubmitter` adds a signed row to the caller's transaction
submission_outbox.py        the table in SQLite or PostgreSQL, and the relay that sends committed rows to a gateway
commands.py                 `warrener admin relay`
"""
