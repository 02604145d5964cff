"""The baseline revision. An empty database runs no migration, and gets the newest schema from `warrener.db.tables`."""

revision = "0001"
down_revision = None


def upgrade() -> None:
    """Do nothing, because no database is older than this revision."""
