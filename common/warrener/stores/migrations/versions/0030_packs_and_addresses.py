"""Packs of code, and the addresses of owners."""

import sqlalchemy as sa
from alembic import op

revision = "0030"
down_revision = "0029"
branch_labels = None
depends_on = None


def upgrade() -> None:
    op.add_column("runs", sa.Column("notify", sa.Text))
    op.add_column("workflows", sa.Column("pack", sa.Text))
    where = sa.text("pack IS NOT NULL")
    op.create_index("workflows_pack", "workflows", ["pack"], sqlite_where=where, postgresql_where=where)
    op.create_table(
        "packs",
        sa.Column("digest", sa.Text, primary_key=True),
        sa.Column("key", sa.Text, nullable=False),
        sa.Column("pieces", sa.Text, nullable=False),
        sa.Column("offered_at", sa.BigInteger, nullable=False),
    )
    op.create_table(
        "pack_pieces",
        sa.Column("pack", sa.Text, primary_key=True),
        sa.Column("digest", sa.Text, primary_key=True),
        sa.Column("content", sa.LargeBinary, nullable=False),
    )
    op.create_table(
        "mailboxes",
        sa.Column("owner", sa.Text, primary_key=True),
        sa.Column("address", sa.Text),
        sa.Column("wanted", sa.Text),
        sa.Column("code_digest", sa.Text),
        sa.Column("set_at", sa.BigInteger, nullable=False),
    )
