"""Tests that errors about invalid URLs do not leak passwords.

A URL that cannot be parsed may still contain a password, so neither the error message nor a chained exception may quote
it.
"""

from __future__ import annotations

from collections.abc import Callable
from traceback import format_exception

import pytest

from warrener.broker.factory import open_broker
from warrener.client.gateway_address import resolve_gateway_address
from warrener.core.errors import InvalidRequestError
from warrener.membership.factory import open_membership
from warrener_services.alerts.routing import validate_webhook_url
from warrener_services.alerts.smtp import parse_server_url
from warrener_services.control_plane.db.postgresql import PostgresqlBackend
from warrener_services.control_plane.db.store import open_store, parse_database_url


def broker(url: str) -> None:
    open_broker(url, name="test")


def gateway(url: str) -> None:
    resolve_gateway_address(url, "")


@pytest.mark.parametrize(
    ("read", "url"),
    [
        (open_store, "postgresql//hare:sesame@db/warrener"),
        (open_store, "postgresql://hare:x@db:sesame/warrener"),
        (open_store, "postgresql://hare:open@sesame@db/warrener"),
        (open_store, "postgresql://hare:sesame@one,/warrener"),
        (open_store, "postgresql://hare:sesame@one,two/warrener?target_session_attrs=standby"),
        (open_store, "mysql://hare:sesame@db/warrener"),
        (open_store, "hare:sesame@db"),
        (open_store, "postgresql://hare@db/warrener?password=sesame"),
        (broker, "hare:sesame@rabbit:5672"),
        (broker, "sesame@rabbit:5672"),
        (broker, "amqp://hare:sesame/x@rabbit/"),
        (broker, "amqp://hare:sesame@rabbit:99999/"),
        (open_membership, "serf://sesame/x@127.0.0.1:7373"),
        (open_membership, "sesame@127.0.0.1:7373"),
        (parse_server_url, "smtp://hare:sesame/x@mail"),
        (parse_server_url, "mail://hare:sesame@mail"),
        (gateway, "hare:sesame@gateway"),
        (validate_webhook_url, "http://hare:sesame@hook/x"),
        (validate_webhook_url, "https://hare:sesame\N{CARE OF}@hook/x"),
    ],
)
def test_invalid_url_is_rejected_without_leaking_password(read: Callable[[str], object], url: str) -> None:
    with pytest.raises((InvalidRequestError, ValueError)) as caught:
        read(url)
    # Traceback frames are excluded because they quote this file's source code.
    stored = [part for part in format_exception(caught.value) if not part.startswith("  File")]
    assert "sesame" not in "".join(stored)


async def test_display_name_of_valid_url_has_no_password() -> None:
    database = PostgresqlBackend(parse_database_url("postgresql://hare:sesame@db/warrener?sslmode=require"))
    assert database.description == "the database postgresql://hare:***@db/warrener"
    await database.close()
    assert resolve_gateway_address("https://hare:sesame@gateway/", "").display_name == "https://hare:***@gateway/"
