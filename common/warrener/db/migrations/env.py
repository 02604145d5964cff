"""Alembic's entry point. It runs the migrations on the connection, and in the transaction, passed to `upgrade`."""

from alembic import context

from warrener.db.tables import metadata

context.configure(connection=context.config.attributes["connection"], target_metadata=metadata)
context.run_migrations()
