"""Tests for the format and size of the Serf tags that describe workers."""

from __future__ import annotations

from datetime import UTC, datetime
from random import Random

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.membership import MAX_TAGS_BYTES
from warrener.core.ids import new_instance_id
from warrener.core.task_kinds import WORKERLESS_KINDS, TaskKind
from warrener.membership import tags
from warrener.membership.tags import WorkerGossipTag
from warrener.messages.heartbeats import HostAttributes

INSTANCE_ID = new_instance_id(datetime(2026, 11, 21, tzinfo=UTC), Random(1))
TAG = WorkerGossipTag(
    TaskKind.JOB, "up", INSTANCE_ID, 3, 4, site="local", load=0.5, digest=HostAttributes(cores=2).digest
)


def test_worker_tag_round_trips() -> None:
    assert tags.parse_worker_tag(tags.format_worker_tag(TAG)) == TAG


def test_short_tag_omits_optional_fields() -> None:
    assert tags.parse_worker_tag(tags.format_worker_tag(TAG, short=True)) == WorkerGossipTag(
        TaskKind.JOB, "up", INSTANCE_ID, 3, 4
    )


@pytest.mark.parametrize("kind", sorted({*TaskKind} - WORKERLESS_KINDS))
@pytest.mark.parametrize("state", ["up", "draining", "leaving"])
def test_every_kind_and_state_has_distinct_encoding(kind: TaskKind, state: str) -> None:
    read = tags.parse_worker_tag(tags.format_worker_tag(WorkerGossipTag(kind, state, INSTANCE_ID, 0, 1)))
    assert read is not None
    assert (read.kind, read.state) == (kind, state)


@pytest.mark.parametrize(
    "text",
    [
        "",
        "x",
        "ju a b c d e",
        "xu local b 1/2 0.5 d",
        "ju local b 1/2 heavy d",
        "ju local b -1/2 0.5 d",
        "up 3/4",
        "ju - b ²/4 - -",
        "ju - b 1/④ - -",
        "ju local b 1/2 nan d",
        "ju local b 1/2 inf d",
    ],
)
def test_malformed_tag_is_ignored(text: str) -> None:
    assert tags.parse_worker_tag(text) is None


@given(free=st.characters(categories=["N"]), slots=st.characters(categories=["N"]))
def test_unicode_digits_in_tag_do_not_raise(free: str, slots: str) -> None:
    tags.parse_worker_tag(f"ju - b {free}/{slots} - -")


def test_seven_full_or_ten_short_worker_tags_fit_in_one_agent() -> None:
    def size(workers: int, *, short: bool) -> int:
        agents = {tags.SITE_TAG: "local", "cfg": "12"}
        written = agents | {
            tags.get_worker_tag_key(f"job-server-{n}"): tags.format_worker_tag(TAG, short=short) for n in range(workers)
        }
        return 1 + len(msgpack.packb(written, use_bin_type=False))

    assert size(7, short=False) <= MAX_TAGS_BYTES
    assert size(10, short=True) <= MAX_TAGS_BYTES


def test_member_site_comes_from_site_tag_or_else_from_worker_tag() -> None:
    worker = {
        "w:job-a": tags.format_worker_tag(TAG, short=True),
        "w:job-b": tags.format_worker_tag(TAG),
        "w:job-c": "nonsense",
    }
    assert tags.get_site_from_tags(worker | {"site": "lab"}) == "lab"
    assert tags.get_site_from_tags(worker) == "local"
    assert tags.get_site_from_tags({"site": "local", "w:job-b": worker["w:job-b"].replace("local", "lab")}) == "lab"
    assert tags.get_site_from_tags({"cfg": "1", "w:job-a": worker["w:job-a"]}) == ""


def test_digests_are_equal_exactly_if_attributes_are_equal() -> None:
    one = HostAttributes(cores=2, labels={"a": "1", "b": "2"})
    assert HostAttributes(cores=2, labels={"b": "2", "a": "1"}).digest == one.digest
    assert len({one.digest, HostAttributes(cores=3).digest, HostAttributes().digest}) == 3
    assert len(one.digest) == 8
