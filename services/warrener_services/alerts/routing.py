"""Alert routing, which determines the addresses that receive each alert.

A route can have quiet hours, during which it holds back all alerts except critical ones.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from pathlib import Path
from typing import Annotated, Any, Literal
from urllib.parse import urlsplit

from pydantic import BaseModel, BeforeValidator, ConfigDict, Field, ValidationError, field_validator, model_validator

from warrener.config.dynamic import get_effective_settings
from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError, InvalidWorkflowError
from warrener.formats.duration_fields import PositiveDuration
from warrener.formats.field_types import validate_email_address
from warrener.formats.timezones import get_timezone
from warrener.formats.validation_messages import convert_validation_error, format_path
from warrener.formats.yaml_shorthands import ensure_list
from warrener.model.alerts import OWNER_ALERT_KINDS, TASK_FAILURE_KINDS, Alert, AlertKind, Severity
from warrener.model.ids import DEFAULT_PROJECT
from warrener.workflows.spec.notify import describe_webhook, is_webhook, validate_webhook_url
from warrener.workflows.yaml_reader import parse_yaml, read_source_file

_TIME_PATTERN = re.compile(r"([01]?[0-9]|2[0-4]):([0-5][0-9])")
Day = Literal["mon", "tue", "wed", "thu", "fri", "sat", "sun"]
_DAYS: tuple[Day, ...] = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")
_MAX_QUIET_PERIODS = 14


class QuietHours(BaseModel):
    """A recurring period, such as every night, during which only critical alerts are sent.

    It has a start and an end time, the days on which it starts, and a time zone.

    If `to` is earlier than `from`, the period ends on the next day.
    """

    model_config = ConfigDict(frozen=True, extra="forbid", populate_by_name=True, defer_build=True)

    begin: str = Field(alias="from")
    to: str
    zone: str = "UTC"
    days: Annotated[tuple[Day, ...], Field(min_length=1)] = _DAYS

    @field_validator("begin", "to")
    @classmethod
    def _validate_time(cls, value: str) -> str:
        if not _TIME_PATTERN.fullmatch(value) or _parse_minutes(value) > 24 * 60:
            raise ValueError(f"{value[:20]!r} is not a time of day; write it in quotes, such as '22:00', up to '24:00'")
        return value

    @field_validator("zone")
    @classmethod
    def _validate_zone(cls, value: str) -> str:
        return get_timezone(value).key

    def get_end(self, moment: datetime) -> datetime | None:
        """Return the end of the quiet period that contains `moment`, or `None` if it is outside of quiet hours."""
        today = moment.astimezone(get_timezone(self.zone)).date()
        for day in (today - timedelta(days=1), today):
            begin, end = self._get_period(day)
            if _DAYS[day.weekday()] in self.days and begin <= moment < end:
                return end
        return None

    def _get_period(self, day: date) -> tuple[datetime, datetime]:
        begin = _parse_minutes(self.begin)
        end = _parse_minutes(self.to)
        return self._to_utc(day, begin), self._to_utc(day, end if end > begin else end + 24 * 60)

    def _to_utc(self, day: date, minutes: int) -> datetime:
        days, minutes = divmod(minutes, 24 * 60)
        local = datetime.combine(day + timedelta(days=days), datetime.min.time(), get_timezone(self.zone))
        return local.replace(hour=minutes // 60, minute=minutes % 60).astimezone(UTC)


def get_quiet_end(hours: tuple[QuietHours, ...], now: datetime) -> datetime | None:
    """Return when the current quiet hours end, or `None` if it is not quiet now.

    The result is at most two weeks ahead, even if the configured periods never end.
    """
    moment = now
    for _ in range(_MAX_QUIET_PERIODS):
        ends = [end for period in hours if (end := period.get_end(moment)) is not None]
        if not ends:
            break
        moment = max(ends)
    return None if moment == now else moment


def _parse_minutes(text: str) -> int:
    hours, minutes = text.split(":")
    return 60 * int(hours) + int(minutes)


def get_webhook_name(url: str) -> str:
    """Return a name for a webhook that does not reveal its path, which may be a secret."""
    return f"{urlsplit(url).hostname}-{hashlib.blake2b(url.encode(), digest_size=4).hexdigest()}"


StringList = Annotated[tuple[str, ...], BeforeValidator(ensure_list)]


def _is_only_for_owner(alert: Alert) -> bool:
    """Return whether an alert reports a user's failed task. A task that crashes workers concerns everyone."""
    return bool(alert.owner) and alert.kind in TASK_FAILURE_KINDS and alert.kind != AlertKind.TASK_POISON


class AlertRoute(BaseModel):
    """A rule that sends matching alerts to email addresses and webhooks.

    An empty filter matches everything. For example, a route without `site` matches alerts from any site. Only a
    route with `kind` or `owner` matches the failed tasks of users.
    """

    model_config = ConfigDict(frozen=True, extra="forbid", defer_build=True)

    to: StringList = ()
    webhook: StringList = ()
    kind: Annotated[tuple[AlertKind, ...], BeforeValidator(ensure_list)] = ()
    severity: Severity = Severity.INFO
    """The minimum severity."""
    site: StringList = ()
    owner: StringList = ()
    quiet: Annotated[tuple[QuietHours, ...], BeforeValidator(ensure_list)] = ()
    window: PositiveDuration | None = None
    """How long further alerts are collected after a notification (default: `WARRENER_ALERT_WINDOW`)."""

    @field_validator("to")
    @classmethod
    def _validate_addresses(cls, value: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(validate_email_address(item) for item in value)

    @field_validator("webhook")
    @classmethod
    def _validate_webhooks(cls, value: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(validate_webhook_url(item) for item in value)

    @model_validator(mode="after")
    def _require_destination(self) -> AlertRoute:
        if not self.to and not self.webhook:
            raise ValueError("a route needs a destination; add to: or webhook:")
        return self

    def matches(self, alert: Alert) -> bool:
        """Return whether this route applies to an alert."""
        return (
            alert.effective_severity.rank <= self.severity.rank
            and (alert.kind in self.kind if self.kind else alert.kind not in OWNER_ALERT_KINDS)
            and (not self.site or alert.site in self.site)
            and (not self.owner or alert.owner in self.owner)
        )

    @property
    def destinations(self) -> tuple[str, ...]:
        return (*(f"mail:{item}" for item in self.to), *(f"webhook:{get_webhook_name(item)}" for item in self.webhook))


class AlertRoutesFile(BaseModel):
    """The file of alert routes that `WARRENER_ALERT_ROUTES` names."""

    model_config = ConfigDict(frozen=True, extra="forbid", defer_build=True)

    routes: Annotated[tuple[AlertRoute, ...], Field(min_length=1)]


@dataclass(frozen=True, slots=True)
class AlertDestination:
    """An email address or webhook that receives an alert, with the rules for when it may be notified.

    Attributes:
        address: The destination, as `mail:ADDRESS` or `webhook:NAME`.
        window: How long further alerts are collected after a notification.
        quiet: The quiet hours of each route that leads to the address. The destination is quiet only while all of these
            routes are.
        webhook: The URL or secret reference, if the destination is a webhook from a workflow's `notify`.
        project: The project whose secret `webhook` refers to.
    """

    address: str
    window: timedelta
    quiet: tuple[tuple[QuietHours, ...], ...] = ((),)
    webhook: str | None = field(default=None, repr=False)
    project: str = DEFAULT_PROJECT

    def get_next_allowed_time(self, moment: datetime) -> datetime:
        """Return `moment`, or the end of the quiet hours if it falls within them."""
        return min(get_quiet_end(hours, moment) or moment for hours in self.quiet)

    @property
    def quiet_hours_key(self) -> str:
        """A short digest that identifies the quiet hours, or an empty string if there are none."""
        if not all(self.quiet):
            return ""
        text = " ".join(sorted({repr(hours) for hours in self.quiet}))
        return hashlib.blake2b(text.encode(), digest_size=4).hexdigest()

    def merge(self, other: AlertDestination) -> AlertDestination:
        """Combine two routes to the same address: use the shorter window, and be quiet only while both routes are."""
        return AlertDestination(self.address, min(self.window, other.window), self.quiet + other.quiet)


@dataclass(frozen=True, slots=True)
class AlertRouter:
    """Decides which email addresses and webhooks receive an alert. Unmatched alerts take the default route."""

    routes: tuple[AlertRoute, ...] = ()
    default_route: AlertRoute | None = None
    window: Callable[[], timedelta] = lambda: timedelta(minutes=5)
    """Returns the current window for routes that do not set their own."""
    is_single_user: bool = False
    """Whether the administrator owns all runs, so that failed tasks are routed like other alerts."""

    def get_destinations(self, alert: Alert) -> list[AlertDestination]:
        """Return the destinations of an alert, with each address listed only once."""
        if alert.kind == AlertKind.TEST:
            return [AlertDestination(destination, self.window()) for destination in self.destinations]
        matching = [route for route in self.routes if route.matches(alert)]
        if _is_only_for_owner(alert) and not self.is_single_user:
            matching = [route for route in matching if route.kind or route.owner]
        elif not matching and self.default_route is not None and alert.kind not in OWNER_ALERT_KINDS:
            matching = [self.default_route]
        by_address: dict[str, AlertDestination] = {}
        for route in matching:
            quiet = () if alert.severity is Severity.CRITICAL else route.quiet
            for destination in route.destinations:
                alert_destination = AlertDestination(destination, route.window or self.window(), (quiet,))
                by_address[destination] = (
                    by_address[destination].merge(alert_destination) if destination in by_address else alert_destination
                )
        return list(by_address.values())

    def include_recipients(
        self, recipients: Mapping[Alert, Sequence[str]]
    ) -> Callable[[Alert], list[AlertDestination]]:
        """Return a variant of `get_destinations` that also sends alerts to owners and the recipients of `notify`."""

        def get_destinations(alert: Alert) -> list[AlertDestination]:
            found = {destination.address: destination for destination in self.get_destinations(alert)}
            for recipient in recipients.get(alert, ()):
                if is_webhook(recipient):
                    # The digest is long, so that nobody can choose a URL that shares another workflow's notifications.
                    digest = hashlib.blake2b(f"{alert.project} {recipient}".encode(), digest_size=12).hexdigest()
                    address = f"webhook:{describe_webhook(recipient)}-{digest}"
                    webhook = recipient
                else:
                    address = f"mail:{recipient}"
                    webhook = None
                found.setdefault(
                    address, AlertDestination(address, self.window(), webhook=webhook, project=alert.project)
                )
            return list(found.values())

        return get_destinations

    def get_next_allowed_time(self, alert: Alert, destination: str, moment: datetime) -> datetime:
        """Return the earliest time from `moment` on at which quiet hours allow sending an alert to a destination."""
        matching = (
            alert_destination
            for alert_destination in self.get_destinations(alert)
            if alert_destination.address == destination
        )
        return max((alert_destination.get_next_allowed_time(moment) for alert_destination in matching), default=moment)

    @property
    def destinations(self) -> list[str]:
        """All distinct destinations of all routes."""
        return list(dict.fromkeys(item for route in self._all_routes for item in route.destinations))

    @property
    def webhooks(self) -> dict[str, str]:
        """The URLs of all webhooks, keyed by name."""
        return {get_webhook_name(url): url for route in self._all_routes for url in route.webhook}

    @property
    def _all_routes(self) -> Iterator[AlertRoute]:
        yield from self.routes
        if self.default_route is not None:
            yield self.default_route


def load_alert_router(settings: Settings) -> AlertRouter:
    """Build the alert router from the settings.

    Raises:
        InvalidSettingsError: If a setting or the routes file is invalid. The error lists every problem in the file.
    """
    default_route = None
    if settings.mail_to or settings.webhook:
        _validate_setting("WARRENER_MAIL_TO", validate_email_address, settings.mail_to)
        hooks = (settings.webhook,) if settings.webhook else ()
        _validate_setting("WARRENER_WEBHOOK", validate_webhook_url, hooks)
        default_route = AlertRoute(to=settings.mail_to, webhook=hooks)
    routes = _read_routes_file(settings.alert_routes) if settings.alert_routes else ()
    return AlertRouter(
        routes, default_route, lambda: get_effective_settings(settings).alert_window, settings.is_single_user
    )


def _validate_setting(variable: str, check: Any, values: Iterable[str]) -> None:
    for value in values:
        try:
            check(value)
        except ValueError as error:
            raise InvalidSettingsError(f"{variable}: {error}") from error


def _read_routes_file(path: Path) -> tuple[AlertRoute, ...]:
    try:
        value, _ = parse_yaml(read_source_file(path, str(path)), str(path))
    except InvalidWorkflowError as error:
        raise InvalidSettingsError(
            "\n".join(f"WARRENER_ALERT_ROUTES: {problem}" for problem in error.problems)
        ) from error
    try:
        return AlertRoutesFile.model_validate(value).routes
    except ValidationError as error:
        problems = [
            f"WARRENER_ALERT_ROUTES: {path}: {format_path(problem.path) or 'the file'}: {problem.message}"
            for problem, _ in convert_validation_error(error, AlertRoutesFile, ())
        ]
        raise InvalidSettingsError("\n".join(problems)) from error
