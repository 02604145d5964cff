"""Tests that secrets are read safely, and are redacted from everything that a job outputs."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.fs.secrets import read_secret
from warrener.sdk.redaction import SecretRedactor, StreamRedactor
from warrener.sdk.storage import ConstantStore
from warrener.sdk.values.serialization import Encoder


@pytest.fixture
def secrets(tmp_path):
    def put(name, value, mode=0o600):
        (tmp_path / name).write_bytes(value)
        (tmp_path / name).chmod(mode)

    put("good", b"canary\n")
    put("open", b"canary", 0o644)
    put("empty", b"\n")
    put("nul", b"a\0b")
    (tmp_path / "link").symlink_to(tmp_path / "good")
    (tmp_path / "folder").mkdir()
    return tmp_path


def test_secret_is_file_content_without_trailing_newline(secrets):
    assert read_secret("secret://good", secrets, Path()) == "canary"


@pytest.mark.parametrize(
    "name", ["open", "empty", "nul", "link", "folder", "missing", "../good", "", ".good", "a/b", "x" * 65, "a\n"]
)
def test_unsafe_secret_is_rejected_without_leaking_value(secrets, name):
    with pytest.raises(TaskFailedError) as failed:
        read_secret(f"secret://{name}", secrets, Path())
    assert failed.value.cause is FailureCause.REJECTED
    assert "canary" not in str(failed.value)


@given(st.data())
def test_secret_is_redacted_however_stream_is_split(data):
    raw = b"before hunter2 and hunter2hunter2 then p\xc3\xa4ss \xff after hunt"
    cuts = sorted(data.draw(st.lists(st.integers(0, len(raw)), max_size=8)))
    text = StreamRedactor(SecretRedactor(["hunter2", "päss"]))
    pieces = [text.feed(raw[a:b]) for a, b in zip([0, *cuts], [*cuts, len(raw)], strict=True)]
    output = "".join(pieces) + text.feed(b"", final=True)
    assert output == "before *** and ****** then *** \ufffd after hunt"


def test_secrets_are_redacted_in_json_keys_and_values():
    redaction = SecretRedactor(["canary", "12345"])
    output = {"a": ["x canary y", 12345, 1, None, True], "canary": {"b": "canarycanary"}}
    assert redaction.redact_json(output) == {"a": ["x *** y", "***", 1, None, True], "***": {"b": "******"}}


def test_without_secrets_nothing_changes():
    assert SecretRedactor([]).redact_json({"a": ["***", 1.5]}) == {"a": ["***", 1.5]}
    assert StreamRedactor(SecretRedactor([])).feed(b"abc") == "abc"


def test_longer_of_two_overlapping_secrets_is_fully_redacted():
    assert SecretRedactor(["abc", "abcdef"]).redact_text("abcdef abc") == "*** ***"


def test_nul_byte_is_replaced():
    assert StreamRedactor(SecretRedactor([])).feed(b"a\0b") == "a\ufffdb"


def test_message_that_was_truncated_within_a_secret_is_redacted():
    assert SecretRedactor(["canary-of-the-database"]).redact_message("no file canary-of-the") == "no file ***"


TEXTS = st.text("ab*", max_size=4)


@given(st.recursive(TEXTS | st.integers(), lambda inner: st.lists(inner) | st.dictionaries(TEXTS, inner), max_leaves=4))
def test_result_is_unchanged_or_rejected(result):
    redactor = SecretRedactor(["ab"])
    sent, has_secret = redactor.withhold_result(result), "ab" in json.dumps(result)
    assert "ab" not in json.dumps(sent)
    assert (sent != result, redactor.is_in_result(sent), redactor.is_in_result(result)) == (has_secret,) * 3


@given(st.binary(max_size=5), st.binary(max_size=5))
def test_secret_is_found_in_a_binary_result(before, after):
    redactor, encode = SecretRedactor(["the-canäry"]), Encoder(ConstantStore()).encode
    assert redactor.is_in_result(encode([before + "the-canäry".encode() + after]))
    assert not redactor.is_in_result(encode([before + after]))


LONG_SECRET = "".join(f"{n:x}Zq" for n in range(100))


@pytest.mark.parametrize(("text", "expected"), [
    (f"invalid literal for int() with base 10: '{LONG_SECRET[:199]}", "invalid literal for int() with base 10: '***"),
    (f"input_value='{LONG_SECRET[:24]}...{LONG_SECRET[-23:]}'", "input_value='***...***'"),
    (f"'{LONG_SECRET[:12]}...{LONG_SECRET[-13:]}'", "'***...***'"),
    (f"{LONG_SECRET[:11]} is too short", f"{LONG_SECRET[:11]} is too short"),
])  # fmt: skip
def test_quoted_start_or_end_of_a_secret_is_hidden(text, expected):
    redactor = SecretRedactor([], [LONG_SECRET])
    stream = StreamRedactor(redactor)
    assert redactor.redact_message(text) == expected
    assert stream.feed(text.encode()[:30]) + stream.feed(text.encode()[30:], final=True) == expected


def test_result_may_begin_like_a_secret():
    assert not SecretRedactor(["postgresql://me:pw@db/lab"]).is_in_result("postgresql://me@db")
