"""The baseline: create the schema that `warrener.db.tables` declares.

An empty database runs only this migration, and is then marked as being at the newest revision. Later migrations run
only on databases that an earlier version created. This is Alembic's recipe "Building an Up to Date Database from
Scratch" (https://alembic.sqlalchemy.org/en/latest/cookbook.html).
"""

from alembic import op

from warrener.db.tables import metadata

revision = "0001"
down_revision = None


def upgrade() -> None:
    metadata.create_all(op.get_bind(), checkfirst=False)
    if op.get_bind().dialect.name == "postgresql":
        # The column owns the sequence, so that a restore drops the sequence together with the table.
        op.execute("CREATE SEQUENCE changes OWNED BY tasks.changed")
        _tune_autovacuum()


def _tune_autovacuum() -> None:
    """Make PostgreSQL vacuum by the number of dead rows, not by a fraction of a table that may be large.

    Every task row is rewritten three times, and an outbox row lives for milliseconds. `runs` leaves free space in its
    pages, so that its counters can be updated without new index entries.
    """
    op.execute(
        "ALTER TABLE tasks SET (autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 20000,"
        " autovacuum_analyze_scale_factor = 0.02, autovacuum_analyze_threshold = 20000, fillfactor = 90)"
    )
    op.execute("ALTER TABLE runs SET (autovacuum_vacuum_scale_factor = 0.05, fillfactor = 80)")
    op.execute(
        "ALTER TABLE outbox SET (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000,"
        " autovacuum_analyze_scale_factor = 0, autovacuum_analyze_threshold = 10000)"
    )
    op.execute("ALTER TABLE inbox SET (autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 20000)")
