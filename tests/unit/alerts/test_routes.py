"""Tests for alert routes and quiet hours, which decide who is notified of an alert and when."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given
from hypothesis import strategies as st

from warrener.config.dynamic import set_overrides
from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError
from warrener.model.alerts import ALERT_KIND_INFO, OWNER_ALERT_KINDS, Alert, AlertKind, Severity
from warrener_services.alerts.routing import (
    AlertRoute,
    AlertRouter,
    QuietHours,
    get_quiet_end,
    get_webhook_name,
    load_alert_router,
)

NOON = datetime(2026, 3, 4, 12, tzinfo=UTC)  # This is a Wednesday.
NIGHT = NOON.replace(hour=23)
QUIET = {"from": "22:00", "to": "07:00"}
HOOK = "https://hooks.example.org/secret/path"

TIMES = st.times().map(lambda time: f"{time.hour:02}:{time.minute:02}")
HOURS = st.builds(
    lambda begin, to, zone, days: QuietHours.model_validate({"from": begin, "to": to, "zone": zone, "days": days}),
    TIMES, TIMES, st.sampled_from(["UTC", "Europe/Zurich", "America/New_York", "Asia/Kolkata", "Pacific/Apia"]),
    st.lists(st.sampled_from(["mon", "tue", "wed", "thu", "fri", "sat", "sun"]), min_size=1, unique=True).map(tuple),
)  # fmt: skip
MOMENTS = st.integers(0, 2_000_000_000).map(lambda seconds: datetime.fromtimestamp(seconds, UTC))


@given(st.lists(HOURS, max_size=3).map(tuple), MOMENTS)
def test_quiet_end_is_in_future_and_outside_quiet_hours(hours: tuple[QuietHours, ...], now: datetime) -> None:
    until = get_quiet_end(hours, now)

    assert (until is not None) == any(item.get_end(now) is not None for item in hours)
    if until is not None:
        assert now < until <= now + timedelta(days=15)
        if until <= now + timedelta(days=9):
            assert get_quiet_end(hours, until) is None or len(hours) > 1


@given(HOURS, MOMENTS)
def test_quiet_hours_follow_local_wall_clock_time(hours: QuietHours, now: datetime) -> None:
    local = now.astimezone(ZoneInfo(hours.zone))
    if (
        local.utcoffset() != (local + timedelta(days=2)).utcoffset()
        or local.utcoffset() != (local - timedelta(days=2)).utcoffset()
    ):
        return  # Local time is ambiguous around a daylight saving change.
    if len(hours.days) != 7:
        return
    time, begin, to = local.strftime("%H:%M"), hours.begin, hours.to
    inside = begin <= time < to if begin < to else time >= begin or time < to
    assert (hours.get_end(now) is not None) == inside


def test_quiet_hours_end_correctly_across_daylight_saving_change() -> None:
    hours = QuietHours.model_validate({**QUIET, "zone": "Europe/Zurich"})
    # This is Sunday 00:00 in Zurich, where the clocks jump from 02:00 to 03:00 that night.
    before = datetime(2026, 3, 28, 23, tzinfo=UTC)

    assert hours.get_end(before) == datetime(2026, 3, 29, 5, tzinfo=UTC)


def test_quiet_hours_on_consecutive_days_are_merged() -> None:
    hours = QuietHours.model_validate({"from": "00:00", "to": "24:00", "days": ["sat", "sun"]})
    saturday = datetime(2026, 3, 7, 9, tzinfo=UTC)

    assert get_quiet_end((hours,), saturday) == datetime(2026, 3, 9, tzinfo=UTC)
    assert get_quiet_end((hours,), NOON) is None


def list_destinations(routes: AlertRouter, kind: str = AlertKind.TASK_FAILED, **fields: str) -> list[str]:
    return [destination.address for destination in routes.get_destinations(Alert(kind, "x", "", **fields))]


def test_alert_goes_to_matching_routes_or_else_to_default_route() -> None:
    routes = AlertRouter(
        (
            AlertRoute(to=("ops@x.org",), severity=Severity.CRITICAL),
            AlertRoute(to=("ada@x.org",), owner=("ada",), kind=(AlertKind.TASK_POISON,)),
            AlertRoute(webhook=(HOOK,), site=("lab",)),
        ),
        AlertRoute(to=("rest@x.org",)),
    )

    assert list_destinations(routes, AlertKind.MEMBER_FAILED) == ["mail:ops@x.org"]
    assert list_destinations(routes, AlertKind.TASK_POISON, owner="ada", site="lab") == [
        "mail:ada@x.org",
        f"webhook:{get_webhook_name(HOOK)}",
    ]
    assert list_destinations(routes, AlertKind.RUN_STUCK, owner="eve") == ["mail:rest@x.org"]
    assert list_destinations(routes, AlertKind.TEST) == [
        "mail:ops@x.org", "mail:ada@x.org", f"webhook:{get_webhook_name(HOOK)}", "mail:rest@x.org"
    ]  # fmt: skip
    assert "secret" not in get_webhook_name(HOOK)


def test_failed_task_of_a_user_takes_only_routes_that_name_its_kind_or_owner() -> None:
    routes = (
        AlertRoute(to=("all@x.org",)),
        AlertRoute(to=("ada@x.org",), owner=("ada",)),
        AlertRoute(to=("support@x.org",), kind=(AlertKind.START_TIMEOUT,)),
    )
    shared = AlertRouter(routes, AlertRoute(to=("rest@x.org",)))

    assert list_destinations(shared, owner="eve") == []
    assert list_destinations(shared, owner="ada") == ["mail:ada@x.org"]
    assert list_destinations(shared, AlertKind.START_TIMEOUT, owner="eve") == ["mail:support@x.org"]
    assert list_destinations(shared, AlertKind.TASK_POISON, owner="eve") == ["mail:all@x.org"]
    assert list_destinations(AlertRouter(routes, is_single_user=True), owner="eve") == ["mail:all@x.org"]


def test_route_without_window_uses_current_setting() -> None:
    routes = load_alert_router(Settings(mail_to=("ada@x.org",), alert_window=timedelta(minutes=5)))
    alert = Alert(AlertKind.TASK_FAILED, "x", "")
    assert [destination.window for destination in routes.get_destinations(alert)] == [timedelta(minutes=5)]
    set_overrides({"alert_window": "1m"})
    try:
        assert [destination.window for destination in routes.get_destinations(alert)] == [timedelta(minutes=1)]
    finally:
        set_overrides({})


@given(
    st.lists(
        st.builds(
            AlertRoute, to=st.sampled_from([("a@x.org",), ("b@x.org",), ("a@x.org", "b@x.org")]),
            kind=st.sampled_from([(), (AlertKind.TASK_FAILED,), (AlertKind.BACKLOG,)]),
            severity=st.sampled_from(list(Severity)), site=st.sampled_from([(), ("lab",)]),
        ),
        max_size=4,
    ),
    st.sampled_from(list(AlertKind)), st.sampled_from(["", "lab", "hall"]),
)  # fmt: skip
def test_every_admin_alert_has_destination_and_no_duplicates(routes: list, kind: AlertKind, site: str) -> None:
    given = AlertRouter(tuple(routes), AlertRoute(to=("rest@x.org",)))

    destinations = list_destinations(given, kind, site=site)

    assert bool(destinations) != (kind in OWNER_ALERT_KINDS)
    assert len(destinations) == len(set(destinations))


def test_critical_alerts_skip_quiet_hours_and_least_restrictive_route_wins() -> None:
    quiet = AlertRoute.model_validate({"to": ["ada@x.org"], "quiet": QUIET})
    immediate = AlertRoute(to=("ada@x.org",), kind=(AlertKind.BACKLOG,))
    routes = AlertRouter((quiet, immediate))

    def get_allowed_time(kind: str, moment: datetime) -> datetime:
        return routes.get_next_allowed_time(Alert(kind, "x", ""), "mail:ada@x.org", moment)

    assert get_allowed_time(AlertKind.TASK_FAILED, NIGHT) == NIGHT.replace(day=5, hour=7)
    assert get_allowed_time(AlertKind.MEMBER_FAILED, NIGHT) == NIGHT
    assert get_allowed_time(AlertKind.BACKLOG, NIGHT) == NIGHT
    assert routes.get_next_allowed_time(Alert(AlertKind.TASK_FAILED, "x", ""), "mail:who@is.this", NIGHT) == NIGHT


def test_destination_is_quiet_only_while_all_its_routes_are() -> None:
    late = AlertRoute.model_validate({"to": ["ada@x.org"], "quiet": {"from": "23:30", "to": "08:00"}, "window": "30m"})
    routes = AlertRouter((AlertRoute.model_validate({"to": ["ada@x.org"], "quiet": QUIET}), late))

    (destination,) = routes.get_destinations(Alert(AlertKind.TASK_FAILED, "x", ""))
    assert destination.get_next_allowed_time(NIGHT) == NIGHT
    assert destination.get_next_allowed_time(NIGHT.replace(minute=45)) == NIGHT.replace(day=5, hour=7)
    assert destination.window == timedelta(minutes=5)


# ── The routes file ──


def read(tmp_path: Path, text: str, **settings: object) -> AlertRouter:
    file = tmp_path / "routes.yaml"
    file.write_text(text)
    return load_alert_router(Settings(alert_routes=file, **settings))


def test_routes_file_is_parsed(tmp_path: Path) -> None:
    routes = read(
        tmp_path,
        """
routes:
  - to: [ops@example.org, chief@example.org]
    severity: critical
  - to: ada@example.org
    kind: task-failed
    owner: ada
    quiet: {from: "22:00", to: "07:00", zone: Europe/Zurich}
    window: 10m
  - webhook: https://chat.example.org/hook
    site: [lab, hall]
""",
        mail_to=("rest@example.org",),
    )

    assert len(routes.routes) == 3
    assert routes.routes[1].window == timedelta(minutes=10)
    assert routes.routes[1].quiet[0].begin == "22:00"
    assert len(routes.destinations) == 5


@pytest.mark.parametrize(
    ("text", "description"),
    [
        ("routes: []", "routes: must not be empty"),
        ("routes:\n  - severity: error", "routes[0]: a route needs a destination; add to: or webhook:"),
        ("routes:\n  - {to: a@b.c, kinds: backlog}", "unknown field 'kinds'; did you mean 'kind'?"),
        ("routes:\n  - {to: a@b.c, kind: task-faild}", "did you mean 'task-failed'?"),
        ("routes:\n  - {to: nobody}", "routes[0].to: 'nobody' is not an email address"),
        ('routes:\n  - {to: "a@b.c\\nBcc: eve@b.c"}', "is not an email address"),
        ("routes:\n  - {webhook: http://chat.example.org}", "https://"),
        ("routes:\n  - {to: a@b.c, quiet: {from: '25:00', to: '7:00'}}", "not a time of day"),
        ("routes:\n  - {to: a@b.c, quiet: {from: '22:00', to: '7:00', zone: Mars/Base}}", "no time zone"),
        ("routes: [", "routes.yaml"),
        ("- a", "expected a mapping"),
    ],
)
def test_invalid_routes_file_error_describes_problem(tmp_path: Path, text: str, description: str) -> None:
    with pytest.raises(InvalidSettingsError) as caught:
        read(tmp_path, text)
    assert description in str(caught.value)
    assert "WARRENER_ALERT_ROUTES" in str(caught.value)


@pytest.mark.parametrize(
    ("settings", "description"),
    [
        ({"mail_to": ("nobody",)}, "WARRENER_MAIL_TO: 'nobody' is not an email address"),
        ({"mail_to": ("ops@example..org",)}, "WARRENER_MAIL_TO: 'ops@example..org' is not an email address"),
        ({"mail_to": (".ops@example.org",)}, "WARRENER_MAIL_TO: '.ops@example.org' is not an email address"),
        ({"webhook": "ftp://x"}, "WARRENER_WEBHOOK: a webhook must be an https:// URL"),
        ({"alert_routes": Path("/nowhere/routes.yaml")}, "cannot be read: No such file"),
    ],
)
def test_invalid_alert_setting_error_describes_problem(settings: dict, description: str) -> None:
    with pytest.raises(InvalidSettingsError, match=description.replace("(", r"\(")):
        load_alert_router(Settings(**settings))


# ── Consistency with the documentation ──

PAGE = (Path(__file__).parents[3] / "docs/operating/alerts.md").read_text()


def test_routes_example_in_docs_is_valid(tmp_path: Path) -> None:
    (example,) = re.findall(r"```yaml\n(routes:.*?)```", PAGE, re.DOTALL)
    assert len(read(tmp_path, example).routes) == 3


def test_docs_list_every_alert_kind_with_its_severity() -> None:
    rows = dict(re.findall(r"^\| `([a-z-]+)` \| (\w+) \|", PAGE, re.MULTILINE))
    assert rows == {kind: rule.severity for kind, rule in ALERT_KIND_INFO.items()}
