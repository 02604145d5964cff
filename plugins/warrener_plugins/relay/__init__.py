"""Transactional submissions: an outbox table in the application's own database, and the relay that delivers it.

transactional_submitter.py  `TransactionalSubmitter` adds a signed row to the caller's transaction
outbox_delivery.py          the table in SQLite or PostgreSQL, and the relay that sends committed rows to a gateway
cli.py                      `warrener admin relay`
"""
