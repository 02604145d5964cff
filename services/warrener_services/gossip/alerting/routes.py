"""The routes of alerts: addresses, their alerts, and the hours in which they get none.

Quiet hours: a route holds back all but critical alerts.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from pathlib import Path
from typing import Annotated, Any, Literal
from urllib.parse import urlsplit
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from pydantic import BaseModel, BeforeValidator, ConfigDict, Field, ValidationError, field_validator, model_validator

from warrener.config.dynamic import live
from warrener.config.settings import AlertSettings
from warrener.core.errors import InvalidSettings, InvalidWorkflow
from warrener.core.field_types import address
from warrener.core.ids import RunId
from warrener.core.validation import findings, join
from warrener.db.base import Transaction
from warrener.scheduling.alerts import FOR_OWNERS, Alert, AlertKind, Severity
from warrener.scheduling.retries import PositiveDuration
from warrener.workflow.loader import read_yaml

_TIME = re.compile(r"([01]?[0-9]|2[0-4]):([0-5][0-9])")
Day = Literal["mon", "tue", "wed", "thu", "fri", "sat", "sun"]
_DAYS: tuple[Day, ...] = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")
_LONGEST = 14


class QuietHours(BaseModel):
    """The beginning and end of quiet hours, the days on which they begin, and their time zone.

    `to` before `from` is on the next day.
    """

    model_config = ConfigDict(frozen=True, extra="forbid", populate_by_name=True)

    begin: str = Field(alias="from")
    to: str
    zone: str = "UTC"
    days: Annotated[tuple[Day, ...], Field(min_length=1)] = _DAYS

    @field_validator("begin", "to")
    @classmethod
    def _is_time(cls, value: str) -> str:
        if not _TIME.fullmatch(value) or _minutes(value) > 24 * 60:
            raise ValueError(f"{value[:20]!r} is no time of day; write one as '22:00', in quotes, up to '24:00'")
        return value

    @field_validator("zone")
    @classmethod
    def _is_zone(cls, value: str) -> str:
        try:
            ZoneInfo(value)
        except (ZoneInfoNotFoundError, ValueError, OSError) as error:
            raise ValueError(
                f"{value[:40]!r} is no time zone that this host knows; write one as 'Europe/Zurich', and install the"
                " package tzdata if it has none"
            ) from error
        return value

    def end_of(self, moment: datetime) -> datetime | None:
        """Return the end of the quiet hours at a moment; None outside of them."""
        today = moment.astimezone(ZoneInfo(self.zone)).date()
        for day in (today - timedelta(days=1), today):
            begin, end = self._on(day)
            if _DAYS[day.weekday()] in self.days and begin <= moment < end:
                return end
        return None

    def _on(self, day: date) -> tuple[datetime, datetime]:
        begin, end = _minutes(self.begin), _minutes(self.to)
        return self._moment(day, begin), self._moment(day, end if end > begin else end + 24 * 60)

    def _moment(self, day: date, minutes: int) -> datetime:
        days, minutes = divmod(minutes, 24 * 60)
        local = datetime.combine(day + timedelta(days=days), datetime.min.time(), ZoneInfo(self.zone))
        return local.replace(hour=minutes // 60, minute=minutes % 60).astimezone(UTC)


def quiet_until(hours: tuple[QuietHours, ...], now: datetime) -> datetime | None:
    """Return the end of the quiet hours; None if it is not quiet now.

    The end is at most two weeks ahead, whatever the file says.
    """
    moment = now
    for _ in range(_LONGEST):
        ends = [end for one in hours if (end := one.end_of(moment)) is not None]
        if not ends:
            break
        moment = max(ends)
    return None if moment == now else moment


def _minutes(text: str) -> int:
    hours, minutes = text.split(":")
    return 60 * int(hours) + int(minutes)


_LATE = (AlertKind.DEADLINE_MISSED, AlertKind.DEADLINE_FORESEEN)
_LOOPBACK = ("127.0.0.1", "::1", "localhost")


def webhook(url: str) -> str:
    """Return the URL of a webhook; raises ValueError."""
    with suppress(ValueError):  # its text may quote a secret
        parts = urlsplit(url)
        if (parts.scheme == "https" and parts.hostname) or (parts.scheme == "http" and parts.hostname in _LOOPBACK):
            return url
    raise ValueError("a webhook is an https:// URL; http:// is for this host only, as in http://127.0.0.1:8080/hook")


def webhook_name(url: str) -> str:
    """Name a webhook without its path, which may be a secret."""
    return f"{urlsplit(url).hostname}-{hashlib.blake2b(url.encode(), digest_size=4).hexdigest()}"


def _listed(value: Any) -> Any:
    return [value] if isinstance(value, str) else value


Texts = Annotated[tuple[str, ...], BeforeValidator(_listed)]


class Route(BaseModel):
    """A route: some addresses, and the alerts that they get.

    An empty field does not matter: without `site`, any site fits.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    to: Texts = ()
    webhook: Texts = ()
    kind: Annotated[tuple[AlertKind, ...], BeforeValidator(_listed)] = ()
    severity: Severity = Severity.INFO
    """The least severity."""
    site: Texts = ()
    owner: Texts = ()
    quiet: Annotated[
        tuple[QuietHours, ...], BeforeValidator(lambda value: [value] if isinstance(value, Mapping) else value)
    ] = ()
    window: PositiveDuration | None = None
    """How long alerts are gathered after a first mail; default: WARRENER_ALERT_WINDOW."""

    @field_validator("to")
    @classmethod
    def _are_addresses(cls, value: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(address(one) for one in value)

    @field_validator("webhook")
    @classmethod
    def _are_webhooks(cls, value: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(webhook(one) for one in value)

    @model_validator(mode="after")
    def _leads_somewhere(self) -> Route:
        if not self.to and not self.webhook:
            raise ValueError("a route leads somewhere: give to: or webhook:")
        return self

    def takes(self, alert: Alert) -> bool:
        """Tell whether this route takes an alert."""
        return (
            alert.urgency.rank <= self.severity.rank
            and (alert.kind in self.kind if self.kind else alert.kind not in FOR_OWNERS)
            and (not self.site or alert.site in self.site)
            and (not self.owner or alert.owner in self.owner)
        )

    @property
    def destinations(self) -> tuple[str, ...]:
        return (*(f"mail:{one}" for one in self.to), *(f"webhook:{webhook_name(one)}" for one in self.webhook))


class RoutesFile(BaseModel):
    """The file of routes."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    routes: Annotated[tuple[Route, ...], Field(min_length=1)]


@dataclass(frozen=True, slots=True)
class AlertWay:
    """The way of an alert to one destination.

    `window`: how long later alerts are gathered. `quiet`: the quiet hours of each route that leads there; it is quiet
    while all of them are.
    """

    destination: str
    window: timedelta
    quiet: tuple[tuple[QuietHours, ...], ...] = ((),)

    def loud_at(self, moment: datetime) -> datetime:
        """Return the moment itself, or the end of the quiet hours that it lies in."""
        return min(quiet_until(hours, moment) or moment for hours in self.quiet)

    @property
    def hush(self) -> str:
        """A name for its quiet hours; empty if it has none."""
        if not all(self.quiet):
            return ""
        text = " ".join(sorted({repr(hours) for hours in self.quiet}))
        return hashlib.blake2b(text.encode(), digest_size=4).hexdigest()

    def beside(self, other: AlertWay) -> AlertWay:
        """Return the way of an alert that takes both, to the same destination."""
        return AlertWay(self.destination, min(self.window, other.window), self.quiet + other.quiet)


@dataclass(frozen=True, slots=True)
class Routes:
    """All routes, and the addresses for alerts that no route takes."""

    routes: tuple[Route, ...] = ()
    otherwise: Route | None = None
    window: Callable[[], timedelta] = lambda: timedelta(minutes=5)
    """How long alerts are gathered now on a route that does not say it."""

    def ways(self, alert: Alert) -> list[AlertWay]:
        """Return the ways of an alert. Each destination gets it once."""
        if alert.kind == AlertKind.TEST:
            return [AlertWay(destination, self.window()) for destination in self.destinations]
        taking = [route for route in self.routes if route.takes(alert)]
        if not taking and self.otherwise is not None and alert.kind not in FOR_OWNERS:
            taking = [self.otherwise]
        ways: dict[str, AlertWay] = {}
        for route in taking:
            quiet = () if alert.severity is Severity.CRITICAL else route.quiet
            for destination in route.destinations:
                way = AlertWay(destination, route.window or self.window(), (quiet,))
                ways[destination] = ways[destination].beside(way) if destination in ways else way
        return list(ways.values())

    def with_owners(self, addresses: Mapping[Alert, str]) -> Callable[[Alert], list[AlertWay]]:
        """Return `ways` with one more for some alerts, to the address of their owner."""

        def ways(alert: Alert) -> list[AlertWay]:
            found = self.ways(alert)
            if alert not in addresses or any(way.destination == f"mail:{addresses[alert]}" for way in found):
                return found
            return [*found, AlertWay(f"mail:{addresses[alert]}", self.window())]

        return ways

    def loud_at(self, alert: Alert, destination: str, moment: datetime) -> datetime:
        """Return when a destination may get an alert: at a moment, or at the end of the quiet hours."""
        ways = (way for way in self.ways(alert) if way.destination == destination)
        return max((way.loud_at(moment) for way in ways), default=moment)

    @property
    def destinations(self) -> list[str]:
        """Every destination that there is."""
        return list(dict.fromkeys(one for route in self._all for one in route.destinations))

    @property
    def webhooks(self) -> dict[str, str]:
        """The URLs of the webhooks by their names."""
        return {webhook_name(url): url for route in self._all for url in route.webhook}

    @property
    def _all(self) -> Iterator[Route]:
        yield from self.routes
        if self.otherwise is not None:
            yield self.otherwise


def owners_addresses(tx: Transaction, alerts: Sequence[Alert]) -> dict[Alert, str]:
    """Return the confirmed address for each alert that the owner of its run has asked for by `notify`."""
    owners = {alert: alert.owner for alert in alerts if alert.kind in FOR_OWNERS}
    late = {alert: RunId(alert.subject.partition("/")[0]) for alert in alerts if alert.kind in _LATE}
    asking = {run.id: run.owner for run in tx.runs.load({*late.values()}).values() if "late" in (run.notify or "")}
    owners |= {alert: asking[run] for alert, run in late.items() if run in asking}
    confirmed = {one.owner: one.address for one in tx.mailboxes.of({*owners.values()}).values() if one.address}
    return {alert: confirmed[owner] for alert, owner in owners.items() if owner in confirmed}


def read_routes(settings: AlertSettings) -> Routes:
    """Return the routes that the settings give; raises InvalidSettings with every problem of the file."""
    otherwise = None
    if settings.mail_to or settings.webhook:
        _checked("WARRENER_MAIL_TO", address, settings.mail_to)
        hooks = (settings.webhook,) if settings.webhook else ()
        _checked("WARRENER_WEBHOOK", webhook, hooks)
        otherwise = Route(to=settings.mail_to, webhook=hooks)
    routes = _read(settings.alert_routes) if settings.alert_routes else ()
    return Routes(routes, otherwise, lambda: live(settings).alert_window)


def _checked(variable: str, check: Any, values: Iterable[str]) -> None:
    for value in values:
        try:
            check(value)
        except ValueError as error:
            raise InvalidSettings(f"{variable}: {error}") from error


def _read(path: Path) -> tuple[Route, ...]:
    try:
        text = path.read_text(encoding="utf-8-sig")
    except (OSError, UnicodeDecodeError) as error:
        reason = error.strerror if isinstance(error, OSError) else "it is no text in UTF-8"
        raise InvalidSettings(f"WARRENER_ALERT_ROUTES: {path} cannot be read: {reason}") from error
    try:
        value, _ = read_yaml(text, str(path))
    except InvalidWorkflow as error:
        raise InvalidSettings("\n".join(f"WARRENER_ALERT_ROUTES: {problem}" for problem in error.problems)) from error
    try:
        return RoutesFile.model_validate(value).routes
    except ValidationError as error:
        problems = [
            f"WARRENER_ALERT_ROUTES: {path}: {join(problem.path) or 'the file'}: {problem.says}"
            for problem, _ in findings(error, RoutesFile, ())
        ]
        raise InvalidSettings("\n".join(problems)) from error
