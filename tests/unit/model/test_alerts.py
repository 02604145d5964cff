"""Tests that the text of an alert is sanitized, wherever it came from."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.complexity import is_superlinear
from warrener.formats.control_characters import strip_control_characters
from warrener.formats.redaction import redact_for_sharing, redact_secrets
from warrener.messages.base import decode, encode
from warrener.messages.events import AlertMessage
from warrener.model.alerts import (
    ALERT_KIND_INFO,
    MAX_EXCERPT_BYTES,
    MAX_LINE_LENGTH,
    MAX_PARAM_LENGTH,
    MAX_SUBJECT_LENGTH,
    MAX_SUMMARIZED_PARAMS,
    Alert,
    AlertKind,
    Severity,
    get_alert_kind_info,
    summarize_params,
    to_single_line,
)

AT = datetime(2026, 3, 1, 12, tzinfo=UTC)
ANY = st.text(st.characters(exclude_categories=()), max_size=2_000)
"""Arbitrary text, including lone surrogates."""


@given(ANY, ANY, ANY)
def test_single_line_fields_are_sanitized_for_any_input(subject: str, text: str, excerpt: str) -> None:
    fields = {"site": subject, "owner": text, "cause": text, "suggested_command": text}
    alert = Alert(AlertKind.TASK_FAILED, subject, text, **fields, excerpt=excerpt)

    for line in (alert.subject, alert.text, alert.site, alert.owner, alert.cause, alert.suggested_command):
        assert len(line) <= MAX_LINE_LENGTH
        assert not set(line) & {*map(chr, [*range(32), *range(0x7F, 0xA0)]), "\u2028", "\u2029", "\u202e", "\ud800"}
    assert 0 < len(alert.subject) <= MAX_SUBJECT_LENGTH
    assert len(alert.excerpt.encode()) <= MAX_EXCERPT_BYTES
    assert not set(alert.excerpt) & set("\r\x00\x1b\u202e")


@given(ANY, ANY)
def test_sanitizing_is_idempotent(subject: str, text: str) -> None:
    once = Alert(AlertKind.BACKLOG, subject, text, excerpt=text)

    assert Alert(AlertKind.BACKLOG, once.subject, once.text, excerpt=once.excerpt) == once


@given(ANY, ANY, st.booleans())
def test_alert_round_trips_through_message(subject: str, text: str, resolved: bool) -> None:
    alert = Alert(AlertKind.TASK_POISON, subject, text, resolved=resolved, excerpt=text, severity=Severity.INFO)

    assert decode(AlertMessage.KIND, encode(AlertMessage.from_alert(alert, AT)), AlertMessage).to_alert() == alert


def test_newlines_in_subject_and_text_are_replaced() -> None:
    alert = Alert(AlertKind.TASK_FAILED, "run/plot\r\nBcc: eve@example.org", "plot\nfailed")

    assert alert.subject == "run/plot Bcc: eve@example.org"
    assert alert.text == "plot failed"


@pytest.mark.parametrize(
    ("text", "displayed"),
    [
        ("amqp://me:s3cret@host/vhost is away", "amqp://me:***@host/vhost is away"),
        ("PASSWORD=hunter2 ./run", "PASSWORD=*** ./run"),
        ('{"api_key": "abcdef123"}', '{"api_key": "***"}'),
        ('login with password="two words" failed', 'login with password="***" failed'),
        ("passwd: 'it\\'s two', user: ada", "passwd: '***', user: ada"),
        ('{"password": "a\\"b c", "user": "ada"}', '{"password": "***", "user": "ada"}'),
        ('password="cut off in the', 'password="***'),
        ('secret="one line\nand another', 'secret="***\nand another'),
        ("password=a,b ./run", "password=*** ./run"),
        ('password="" ./run', 'password="" ./run'),
        ("Authorization: Bearer abcdefghijkl.mnop", "Authorization: Bearer ***"),
        ("Authorization: Basic bWU6c2VzYW1l", "Authorization: Basic ***"),
        ("upload with token: abcdef", "upload with token: ***"),
        ("CLIENT_SECRET=abcdef ./run", "CLIENT_SECRET=*** ./run"),
        ("passwd=abcdef", "passwd=***"),
        ("id AKIAABCDEFGHIJKLMNOP here", "id *** here"),
        *((f"push by {mark}{'a1' * 10}!", "push by ***!") for mark in ("ghp_", "gho_", "ghu_", "ghs_", "ghr_")),
        *((f"push by {mark}{'a1' * 10}!", "push by ***!") for mark in ("glpat-", "xoxb-", "xoxp-")),
        ("-----BEGIN RSA PRIVATE KEY-----\nMIIE\n-----END RSA PRIVATE KEY-----\nafter", "***\nafter"),
        ("MIIE\n-----END RSA PRIVATE KEY-----\nafter", "***\nafter"),
        ("-----BEGIN PRIVATE KEY-----\nMII-E", "***"),
        ("jwt eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiIxMjM0NTY3ODkwIn0.c2lnbmF0dXJl!", "jwt ***!"),
        (
            "a-long-prefix-of-a-name-that-goes-on-and-on-MY_API_KEY=abc",
            "a-long-prefix-of-a-name-that-goes-on-and-on-MY_API_KEY=***",
        ),
        ("nothing to hide, 3:15 pm, https://host/path", "nothing to hide, 3:15 pm, https://host/path"),
    ],
)
def test_secrets_are_redacted(text: str, displayed: str) -> None:
    assert redact_secrets(text) == displayed


@pytest.mark.parametrize(
    ("text", "line"),
    [
        ("short ", "short"),
        ("a  b\n c", "a b c"),
        ("x" * 10, "x" * 10),
        ("x" * 11, "x" * 9 + "…"),
        ("ä" * 11, "ä" * 9 + "…"),
    ],
)
def test_text_becomes_single_line_of_limited_length(text: str, line: str) -> None:
    assert to_single_line(text, 10) == line


def test_unterminated_escape_sequence_removes_only_rest_of_its_line() -> None:
    assert strip_control_characters("a\x1b]0;title\nb\x1b]0;title\x07c\x1b]8;;http://x\x1b\\d") == "a\nbcd"


def test_text_is_truncated_before_it_is_scanned() -> None:
    texts = {lines: "password=\x1b]\n" * lines for lines in (4_000, 400_000)}

    def alerts(lines: int) -> None:
        for _ in range(5):
            Alert(AlertKind.TASK_FAILED, "run/task", "it failed", excerpt=texts[lines])

    assert not is_superlinear(alerts, *texts)


def test_partial_line_at_truncation_point_is_dropped() -> None:
    text = f"password={'secret' * 2_000}\nthe last line"

    assert Alert(AlertKind.TASK_FAILED, "run/task", "it failed", excerpt=text).excerpt == "the last line"


def test_long_excerpt_keeps_its_end_without_splitting_characters() -> None:
    excerpt = Alert(AlertKind.TASK_FAILED, "run/task", "it failed", excerpt="begin" + "ä" * 3_000).excerpt

    assert excerpt == "…" + "ä" * 2_046
    # One byte is unused, because a two-byte character cannot be split.
    assert len(excerpt.encode()) == MAX_EXCERPT_BYTES - 1


def test_every_kind_has_info_and_unknown_kind_has_error_severity() -> None:
    assert ALERT_KIND_INFO.keys() == set(AlertKind)
    assert get_alert_kind_info("of-a-newer-version").severity is Severity.ERROR
    assert Alert("of-a-newer-version", "x", "y").severity is Severity.ERROR


def test_same_subject_and_kind_form_one_incident() -> None:
    raised = Alert(AlertKind.MEMBER_FAILED, "host-1", "host-1 does not answer")
    resolved = Alert(AlertKind.MEMBER_FAILED, "host-1", "host-1 is back", resolved=True)

    assert raised.incident == resolved.incident != Alert(AlertKind.MEMBER_FLAPPING, "host-1", "").incident


@given(st.integers(0, 1_200), st.integers(0, 30), st.sampled_from(range(5)))
def test_parameter_summary_is_bounded_and_has_no_secret_wherever_it_is_cut(padding: int, count: int, kind: int) -> None:
    secret, text = "Q" * 40, "a" * padding
    params = [
        {"api_key": f"{text} {secret}"},
        {"chat_webhook": f"https://example.org/{secret}", "private_key": secret, "credentials": [secret]},
        {"database": f"{text} postgresql://ada:{secret}@host/name"},
        {"options": {"note": text, "password": f"two {secret}"}},
        {"source": f"{text} https://example.org/a?sig={secret}"},
    ][kind] | {f"p{n}": f"line\n{text}" for n in range(count)}
    summary = summarize_params(params)
    assert len(summary) == min(len(params), MAX_SUMMARIZED_PARAMS + 1)
    assert all(len(value) <= MAX_PARAM_LENGTH and value.isprintable() for value in summary.values())
    assert "Q" not in "".join(summary.values())


@pytest.mark.parametrize("path", ["", "a", "a" * 3000])
def test_query_is_redacted_in_a_url_of_any_length(path: str) -> None:
    url = f"https://example.org/{path}"
    assert redact_for_sharing(f"{url}?x=1 and {url}") == f"{url}?*** and {url}"
