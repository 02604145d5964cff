"""The database layer, for SQLite and PostgreSQL.

Start with `base.py`, which defines `Store`, its guarantees, and `Transaction`. `tables.py` describes the schema. Each
group of tables has a module in `rows/` with its row types, and a module of the same name in `queries/` with the SQL.
"""
