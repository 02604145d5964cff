"""Tests that no part of a password in a URL reaches a log, an alert, a settings listing or another service."""

from __future__ import annotations

from urllib.parse import quote

import pytest
from hypothesis import given
from hypothesis import strategies as st

from warrener.broker.rabbitmq.connection import parse_broker_url
from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError
from warrener.formats.redaction import redact_secrets, redact_urls, strip_credentials
from warrener.membership.discovery import apply_discovered_addresses
from warrener.runtime.logs import hide_passwords
from warrener_services.cli.settings_reference import format_value
from warrener_services.control_plane.db.store import parse_database_url
from warrener_services.gossip.discovery_and_config import get_installation_addresses

ACCEPTED = ["sesame", "ses/ame", "/ses/ame/", "ses?ame", "ses#ame", "ses:ame", "ses/ame==", "sesame" * 200]
REFUSED = ["ses@ame", "ses@am/e", "ses@am?e"]


def url_with(password: str, user: str = "doe") -> str:
    return f"postgresql://{user}:{password}@db:5432/warrener"


@pytest.mark.parametrize("password", [*ACCEPTED, "ses@ame", "80/a'me", "ses//ame"], ids=lambda password: password[:12])
def test_password_is_redacted_in_logs_and_alerts(password):
    text, displayed = (f"cannot reach {url_with(item)} as me@here" for item in (password, "***"))
    assert hide_passwords(None, "info", text) == displayed
    assert redact_secrets(text) == displayed


@pytest.mark.parametrize("text", ["http://host:8080/users/me@here", "http://[::1]:80/a@b", "ssh://git@host:22/a"])
def test_port_is_not_mistaken_for_password(text):
    assert hide_passwords(None, "info", text) == text


@pytest.mark.parametrize("password", [*ACCEPTED, *REFUSED, "80/ame", "ses//ame"], ids=lambda password: password[:12])
def test_password_is_redacted_in_listing_and_omitted_from_gossip(password):
    assert format_value("store", url_with(password)) == url_with("***")
    assert (
        get_installation_addresses(Settings.model_construct(store=url_with(password))).store
        == "postgresql://db:5432/warrener"
    )


@pytest.mark.parametrize("password", REFUSED)
def test_password_with_unescaped_at_sign_is_rejected(password):
    with pytest.raises(InvalidSettingsError, match="write it as %40"):
        parse_database_url(url_with(password))


HOSTS = st.tuples(st.sampled_from(["db", "10.0.0.1", "[::1]"]), st.sampled_from([None, 5433]))


@given(st.lists(HOSTS, min_size=1, max_size=3), st.sampled_from([*ACCEPTED, "ses,ame"]))
def test_host_lists_are_parsed_and_survive_discovery(hosts, password):
    listed = ",".join(f"{host}:{port}" if port else host for host, port in hosts)
    store = f"postgresql://doe:{password}@{listed}/runs?target_session_attrs=read-write"
    assert [(url.host, url.port, url.password, url.database, url.query) for url in parse_database_url(store)] == [
        (host.strip("[]"), port, password, "runs", {}) for host, port in hosts
    ]

    broker = f"amqp://doe:sesame@{listed}/v?keyfile=/mine&queues=quorum"
    addresses = get_installation_addresses(Settings.model_construct(store=store, broker=broker))
    joined = apply_discovered_addresses(Settings.model_construct(store_login="a:b", broker_login="c:d"), addresses)
    assert (joined.store, joined.broker) == (f"postgresql://a:b@{listed}/runs", f"amqp://c:d@{listed}/v?queues=quorum")


@pytest.mark.parametrize("scheme", ["postgres", "postgresql"])
@pytest.mark.parametrize("password", [*ACCEPTED, "a?sslmode=sesame&b"])
def test_discovery_keeps_server_verification_but_no_credentials(scheme, password):
    verification = "sslmode=verify-full&sslrootcert=/our%20ca&sslcrl=/crl"
    store = f"{scheme}://doe:{password}@a,b/runs?sslkey=/mine&{verification}&password=sesame"
    broker = "amqps://doe:sesame@a/v?cafile=/ca&keyfile=/mine"
    addresses = get_installation_addresses(Settings.model_construct(store=store, broker=broker))
    assert (addresses.store, addresses.broker) == (f"{scheme}://a,b/runs?{verification}", "amqps://a/v?cafile=/ca")


def test_database_name_may_contain_at_sign():
    url = "postgresql://doe:sesame@db/runs@lab"
    assert parse_database_url(url)[0].database == "runs@lab"
    assert get_installation_addresses(Settings.model_construct(store=url)).store == "postgresql://db/runs@lab"


@pytest.mark.parametrize("user", ["doe@lab", "doe[1]", "token_reader"])
@pytest.mark.parametrize("password", ["sesame", "se/same==", "ses?ame"])
def test_password_is_redacted_for_unusual_user_names(user, password):
    url, displayed = url_with(password, user), url_with("***", user)
    assert hide_passwords(None, "info", url) == redact_secrets(url) == format_value("store", url) == displayed
    assert strip_credentials(url) == "postgresql://db:5432/warrener"


@pytest.mark.parametrize("url", ["amqp://mq:5672/v@lab", "amqp://[::1]/v@lab", "https://gw/~me@lab/api"])
def test_at_sign_in_path_of_non_database_url_is_not_treated_as_credentials(url):
    assert strip_credentials(url) == url


def test_broker_url_with_unparsable_credentials_is_omitted():
    assert strip_credentials("amqp://doe:ses/ame@mq/") == ""


@pytest.mark.parametrize("text", ['{"url":"http://h:80","dir":"/a","password":"%s"}', "http://h:80?password=%s"])
def test_secret_that_follows_url_is_fully_redacted(text):
    assert redact_secrets(text % "se/sa@me") == text % "***"


@pytest.mark.parametrize("password", ["ses/ame", "80/ame", "ses?ame", "80?ame", "ses#ame", "80#ame", "ses@am/e"])
def test_broker_password_with_reserved_characters_gets_advice_to_encode_it(password):
    with pytest.raises(InvalidSettingsError, match="need percent-encoding: write / as %2F") as caught:
        parse_broker_url(f"amqp://doe:{password}@mq/vhost")
    assert password not in str(caught.value)

    (url,) = parse_broker_url(f"amqp://doe:{quote(password, safe='')}@mq/vhost").urls
    assert (url.host, url.password) == ("mq", password)


URL_SECRETS = ["https://ada:{}@host/a", "s3://bucket/it's?X-Amz-Signature={}&day=1", "https://host/{{a}}?token={}"]


@given(
    st.sampled_from(URL_SECRETS),
    st.sampled_from(["{}", "get[{}]", "curl '{}' -o a", "see `{}`.", '{{"url": "{}"}}', "a://b {} c://d?e"]),
    st.text("Q", min_size=1),
)
def test_urls_are_redacted_without_their_surrounding_text(url: str, context: str, secret: str) -> None:
    displayed = redact_urls(context.format(url.format(secret)))
    assert "Q" not in displayed
    assert displayed == redact_urls(displayed) == redact_urls(context).format(redact_urls(url.format(secret)))
