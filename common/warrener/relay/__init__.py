"""Submissions within a transaction of the caller's own database, and the relay that delivers them.

writing.py      `Submissions` adds a signed row to the caller's transaction
table.py        the table of these rows, in SQLite and PostgreSQL
delivery.py     the relay hands committed rows to a gateway
"""
