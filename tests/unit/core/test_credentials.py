"""No part of a password in a URL reaches a log, an alert, a listing or another program."""

from __future__ import annotations

from urllib.parse import quote

import pytest

from warrener.broker.rabbitmq.connection import parse_broker_url
from warrener.config.reference import format_value
from warrener.config.settings import Settings
from warrener.core.credentials import strip_credentials
from warrener.core.errors import InvalidSettingsError
from warrener.db.store import parse_database_url
from warrener.membership.discovery import get_installation_addresses
from warrener.runtime.logs import hide_passwords
from warrener.scheduling.alerts import redact_secrets

ACCEPTED = ["sesame", "ses/ame", "/ses/ame/", "ses?ame", "ses#ame", "ses:ame", "ses/ame==", "sesame" * 200]
REFUSED = ["ses@ame", "ses@am/e", "ses@am?e"]


def url_with(password: str, user: str = "doe") -> str:
    return f"postgresql://{user}:{password}@db:5432/warrener"


@pytest.mark.parametrize("password", [*ACCEPTED, "ses@ame", "80/a'me", "ses//ame"], ids=lambda password: password[:12])
def test_a_log_and_an_alert_hide_it(password):
    text, displayed = (f"cannot reach {url_with(one)} as me@here" for one in (password, "***"))
    assert hide_passwords(None, "info", text) == displayed
    assert redact_secrets(text) == displayed


@pytest.mark.parametrize("text", ["http://host:8080/users/me@here", "http://[::1]:80/a@b", "ssh://git@host:22/a"])
def test_a_port_is_no_password(text):
    assert hide_passwords(None, "info", text) == text


@pytest.mark.parametrize("password", [*ACCEPTED, *REFUSED, "80/ame", "ses//ame"], ids=lambda password: password[:12])
def test_a_listing_hides_it_and_gossip_leaves_it_out(password):
    assert format_value("store", url_with(password)) == url_with("***")
    assert (
        get_installation_addresses(Settings.model_construct(store=url_with(password))).store
        == "postgresql://db:5432/warrener"
    )


@pytest.mark.parametrize("password", REFUSED)
def test_one_whose_end_would_pass_for_the_host_is_refused(password):
    with pytest.raises(InvalidSettingsError, match="write it as %40"):
        parse_database_url(url_with(password))


def test_the_name_of_a_database_may_have_an_at_sign():
    url = "postgresql://doe:sesame@db/runs@lab"
    assert parse_database_url(url).database == "runs@lab"
    assert get_installation_addresses(Settings.model_construct(store=url)).store == "postgresql://db/runs@lab"


@pytest.mark.parametrize("user", ["doe@lab", "doe[1]", "token_reader"])
@pytest.mark.parametrize("password", ["sesame", "se/same==", "ses?ame"])
def test_whatever_the_user_is_called(user, password):
    url, displayed = url_with(password, user), url_with("***", user)
    assert hide_passwords(None, "info", url) == redact_secrets(url) == format_value("store", url) == displayed
    assert strip_credentials(url) == "postgresql://db:5432/warrener"


@pytest.mark.parametrize("url", ["amqp://mq:5672/v@lab", "amqp://[::1]/v@lab", "https://gw/~me@lab/api"])
def test_an_at_sign_in_the_path_of_another_server_ends_no_login(url):
    assert strip_credentials(url) == url


def test_a_broker_whose_login_cannot_be_read_is_not_told():
    assert strip_credentials("amqp://doe:ses/ame@mq/") == ""


@pytest.mark.parametrize("text", ['{"url":"http://h:80","dir":"/a","password":"%s"}', "http://h:80?password=%s"])
def test_a_url_before_another_secret_does_not_cut_it(text):
    assert redact_secrets(text % "se/sa@me") == text % "***"


@pytest.mark.parametrize("password", ["ses/ame", "80/ame", "ses?ame", "80?ame", "ses#ame", "80#ame", "ses@am/e"])
def test_broker_password_with_reserved_characters_gets_advice_to_encode_it(password):
    with pytest.raises(InvalidSettingsError, match="need percent-encoding: write / as %2F") as caught:
        parse_broker_url(f"amqp://doe:{password}@mq/vhost")
    assert password not in str(caught.value)

    (url,) = parse_broker_url(f"amqp://doe:{quote(password, safe='')}@mq/vhost").urls
    assert (url.host, url.password) == ("mq", password)
