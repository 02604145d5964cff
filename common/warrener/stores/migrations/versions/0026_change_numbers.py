"""A task has the number of the last write that changed it."""

import sqlalchemy as sa
from alembic import op

revision = "0026"
down_revision = "0025"
branch_labels = None
depends_on = None


def upgrade() -> None:
    op.add_column("tasks", sa.Column("changed", sa.BigInteger()))
    op.add_column("deployment", sa.Column("changes", sa.BigInteger()))
    if op.get_bind().dialect.name == "postgresql":
        op.execute("CREATE SEQUENCE changes OWNED BY tasks.changed")  # a restore drops it with its table
