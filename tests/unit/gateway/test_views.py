"""Tests for building the views of the REST API from rows."""

from __future__ import annotations

from datetime import UTC, datetime
from types import SimpleNamespace

from warrener.api.tasks import LogChunkView
from warrener.model.alerts import Alert, AlertKind
from warrener_services.control_plane.db.rows.alerts import AlertRow
from warrener_services.gateway.kinds.alerts import build_alert_view


def test_given_fields_override_row_and_missing_ones_have_defaults() -> None:
    row = SimpleNamespace(stream="stdout", text="stored", unrelated=1)
    assert LogChunkView.from_row(row, text="given") == LogChunkView(stream="stdout", text="given", missing=0)


def test_alert_view_has_project_of_alert() -> None:
    alert = Alert(AlertKind.SCHEDULE_LAGGING, "ocean/sst", "The schedule is late.", project="ocean")
    view = build_alert_view(AlertRow(1, alert, datetime(2026, 11, 21, tzinfo=UTC), "incident"))
    assert (view.project, view.subject, view.severity) == ("ocean", "ocean/sst", alert.effective_severity)
