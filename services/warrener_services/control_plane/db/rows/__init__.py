"""The row types of the database, with one module per group of tables.

These modules never import SQLAlchemy, because the CLI and the workers load some of them.
"""
