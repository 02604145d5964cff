"""Tests for the format and size of the Serf tags that describe workers."""

from __future__ import annotations

import msgpack
import pytest

from warrener.membership import tags
from warrener.membership.tags import WorkerGossipTag
from warrener.messages.heartbeats import GossipAttributes, HostAttributes
from warrener.model.task_kinds import WORKERLESS_KINDS, TaskKind
from warrener.workflows.templates.requirement_expressions import BUILT_IN_ATTRIBUTES

TAG = WorkerGossipTag(TaskKind.JOB, 4, "local")


@pytest.mark.parametrize("kind", sorted({*TaskKind} - WORKERLESS_KINDS))
def test_worker_tag_round_trips(kind: TaskKind) -> None:
    tag = WorkerGossipTag(kind, 4, "local")
    assert tags.parse_worker_tag(tags.format_worker_tag(tag)) == tag


def test_host_tags_give_labels_software_and_load() -> None:
    found = tags.parse_host_tags(
        {"cuda": "12.4", "ssd": "", "software": "bwa, gatk/4", "load": "0.5", "site": "lab", "w:job-a": "job 4 lab"},
        BUILT_IN_ATTRIBUTES,
    )
    assert found.attributes == GossipAttributes(labels={"cuda": "12.4", "ssd": ""}, software=["bwa", "gatk/4"])
    assert found.load == 0.5
    assert found.ignored == ()


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("load", "heavy"),
        ("load", "nan"),
        ("load", "-1"),
        ("load", "1e99"),
        ("w:job-a", "job ² lab"),
        ("w:job-a", "wait 4 lab"),
        ("slots", "0"),
        ("gpu.count", "8"),
        ("two words", "x"),
        ("rack", "a\0"),
        ("rack", "\x1b[2J"),
    ],
)
def test_bad_tag_is_ignored_and_others_apply(name: str, value: str) -> None:
    found = tags.parse_host_tags({name: value, "cuda": "12.4"}, BUILT_IN_ATTRIBUTES)
    assert found == tags.HostTags(GossipAttributes(labels={"cuda": "12.4"}), None, (name,))


def test_fourteen_workers_fit_in_one_agent() -> None:
    written = {tags.SITE_TAG: "local", "cfg": "12", "load": "10.5"}
    written |= {tags.get_worker_tag_key(f"job-server-{n}"): tags.format_worker_tag(TAG) for n in range(14)}
    assert 1 + len(msgpack.packb(written, use_bin_type=False)) <= tags.MAX_TAG_BYTES


def test_member_site_comes_from_site_tag_or_else_from_worker_tag() -> None:
    assert tags.get_site_from_tags({"site": "lab", "w:job-a": "job 4 local"}) == "lab"
    assert tags.get_site_from_tags({"site": "local", "w:job-a": "nonsense", "w:job-b": "job 4 lab"}) == "lab"
    assert tags.get_site_from_tags({"cfg": "1"}) == ""


def test_digests_are_equal_exactly_if_attributes_are_equal() -> None:
    one = HostAttributes(cores=2, labels={"a": "1", "b": "2"})
    assert HostAttributes(cores=2, labels={"b": "2", "a": "1"}).digest == one.digest
    assert len({one.digest, HostAttributes(cores=3).digest, HostAttributes().digest}) == 3
    assert len(one.digest) == 8
