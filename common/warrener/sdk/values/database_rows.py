"""Keeps the rows of Django's ORM out of stored calls."""

from __future__ import annotations

import sys
from typing import Any

from warrener.sdk.encoding import SerializationError


def refuse_database_rows(value: object) -> Any:
    """Raise `SerializationError` for a model instance or a query set. This is the `reduce` of an `Encoder`."""
    models = sys.modules.get("django.db.models")
    if models is not None and isinstance(value, (models.Model, models.QuerySet)):
        raise SerializationError(
            f"a {type(value).__name__} of Django would be out of date when the task runs; pass a primary key instead"
        )
    return NotImplemented
