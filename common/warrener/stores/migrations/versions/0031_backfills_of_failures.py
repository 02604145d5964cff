"""Backfills that repeat only failed runs."""

import sqlalchemy as sa
from alembic import op

revision = "0031"
down_revision = "0030"
branch_labels = None
depends_on = None


def upgrade() -> None:
    op.add_column("backfills", sa.Column("only_failed", sa.Boolean, server_default=sa.text("false"), nullable=False))
