"""When the archived run of a fire had ended."""

import sqlalchemy as sa
from alembic import op

revision = "0032"
down_revision = "0031"
branch_labels = None
depends_on = None


def upgrade() -> None:
    op.add_column("fires", sa.Column("run_finished_at", sa.BigInteger))
