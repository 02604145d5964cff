"""The row types and query interfaces of the database, with one module per group of tables.

`warrener.db.queries` implements the interfaces.
"""
