"""Tests for the stored form of a task's spec."""

from __future__ import annotations

import tracemalloc

from warrener_services.control_plane.rules.stored_spec import StoredSpec


def test_values_that_look_like_fields_are_not_facts() -> None:
    spec = StoredSpec.from_fields({"template": {"argv": ["checkpoint", "resources", "when", "cache"]}})
    assert (spec.has_checkpoint, spec.may_request_resources, spec.when, spec.cache) == (False, False, None, None)


def test_body_is_the_same_before_and_after_resolving() -> None:
    body = {"argv": ["ls"], "outputs": ["a.txt"]}
    assert StoredSpec.from_fields(body).body == body
    assert StoredSpec.from_fields({"template": body, "when": "true"}).body == body


def test_rows_with_the_same_text_share_one_parse() -> None:
    assert StoredSpec('{"argv":["ls"]}').fields is StoredSpec.from_fields({"argv": ["ls"]}).fields


def test_replace_leaves_the_original_unchanged() -> None:
    spec = StoredSpec('{"when":"a"}')
    assert spec.replace(when="b").text == '{"when":"b"}'
    assert spec.when == "a"


def test_corrupt_spec_has_no_fields() -> None:
    assert StoredSpec("[").fields == {}


def test_waiting_rows_do_not_keep_their_parsed_specs() -> None:
    specs = [StoredSpec.from_fields({"template": {"argv": ["fit", str(n)]}, "known": {}}) for n in range(30_000)]
    tracemalloc.start()
    try:
        assert not any(spec.has_checkpoint for spec in specs)
        kept_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert kept_bytes < 8_000_000  # All of them would take 20 MB.
