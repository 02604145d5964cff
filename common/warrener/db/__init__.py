"""The database layer, for SQLite and PostgreSQL.

Start with `base.py`, which defines the `Store` interface and its guarantees. `rows/` defines the row types and the
query interfaces, `queries/` implements them in SQL, and `tables.py` describes the schema.
"""
