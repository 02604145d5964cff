"""Format and parse the Serf tags that describe a host and its workers. This module does no I/O.

All tags of a member may total only 512 bytes. A member has these tags:

    w:job-a=job 4 lab    One for each worker that uses the agent: its kind of tasks, its slots and its site.
    load=0.5             The host's load per core, which its workers keep up to date.
    site=lab             The site of an agent that Warrener supervises.
    cfg=12               The version of the live settings.
    software=bwa,gatk/4  Programs that an administrator declares, beside those that the workers have found.
    cuda=12.4            Any other tag is a label, which an administrator sets with `serf tags -set`.

Tags are untrusted, because any holder of the gossip key can set them for any member.
"""

from __future__ import annotations

import re
from collections.abc import Container, Mapping
from dataclasses import dataclass

from warrener.messages.heartbeats import GossipAttributes
from warrener.model.task_kinds import TaskKind

MAX_TAG_BYTES = 512
"""Serf's limit on the size of all tags of a member, as encoded with MessagePack after one marker byte."""
WORKER_TAG_PREFIX = "w:"
LOAD_TAG = "load"
SOFTWARE_TAG = "software"
SITE_TAG = "site"
"""The tag that holds the site of an agent's host. It is needed because a host may have no workers."""
CONFIG_VERSION_TAG = "cfg"
"""The tag in which the gossip service announces the latest version of the live settings."""
QUERY_ONLY_TAG = "query-only"
"""The tag of an agent that joins only to send a query (`warrener admin discover`) and does not count as a host."""

_WORKER_TAG = re.compile(r"(env|stage|job|call) ([0-9]{1,9}) (\S+)")
_LOAD = re.compile(r"[0-9]{1,5}(\.[0-9]+)?")
_LABEL_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_.-]*")


@dataclass(frozen=True, slots=True)
class WorkerGossipTag:
    """What a worker advertises in its tag."""

    kind: TaskKind
    slots: int
    site: str


@dataclass(frozen=True, slots=True)
class HostTags:
    """What the tags of a member say about its host.

    Attributes:
        attributes: The labels and software.
        load: The load per core, or `None` if no worker has published it.
        ignored: The sorted names of the tags that are malformed, or that would redefine a built-in attribute.
    """

    attributes: GossipAttributes
    load: float | None
    ignored: tuple[str, ...]


def get_worker_tag_key(worker: str) -> str:
    """Return the tag name for a worker."""
    return f"{WORKER_TAG_PREFIX}{worker}"


def format_worker_tag(tag: WorkerGossipTag) -> str:
    """Format the value of a worker tag."""
    return f"{tag.kind} {tag.slots} {tag.site}"


def parse_worker_tag(text: str) -> WorkerGossipTag | None:
    """Parse the value of a worker tag. Return `None` if it is malformed."""
    found = _WORKER_TAG.fullmatch(text)
    if found is None:
        return None
    return WorkerGossipTag(TaskKind(found[1]), int(found[2]), found[3])


def is_set_by_warrener(name: str) -> bool:
    """Return whether a tag is one that Warrener sets, as opposed to an administrator."""
    return name.startswith(WORKER_TAG_PREFIX) or name in (LOAD_TAG, SITE_TAG, CONFIG_VERSION_TAG, QUERY_ONLY_TAG)


def parse_host_tags(tags: Mapping[str, str], built_in: Container[str]) -> HostTags:
    """Parse the tags of a member. No label may have a name in `built_in`. A bad tag has no effect on the others."""
    labels: dict[str, str] = {}
    software: list[str] = []
    load = None
    ignored: list[str] = []
    for name, value in sorted(tags.items()):
        if not _is_valid(name, value, built_in):
            ignored.append(name)
        elif name == LOAD_TAG:
            load = float(value)
        elif name == SOFTWARE_TAG:
            software = value.replace(",", " ").split()
        elif not is_set_by_warrener(name):
            labels[name] = value
    return HostTags(GossipAttributes(labels=labels, software=software), load, tuple(ignored))


def _is_valid(name: str, value: str, built_in: Container[str]) -> bool:
    if not value.isprintable():
        return False
    if name.startswith(WORKER_TAG_PREFIX):
        return parse_worker_tag(value) is not None
    if name == LOAD_TAG:
        return _LOAD.fullmatch(value) is not None
    if name in (SITE_TAG, SOFTWARE_TAG):
        return True
    return _LABEL_NAME.fullmatch(name) is not None and name not in built_in


def get_site_from_tags(tags: Mapping[str, str]) -> str:
    """Return a member's site from its site tag or else from a worker tag, or an empty string if it has none."""
    site = tags.get(SITE_TAG, "")
    if site not in ("", "local"):  # An agent that several pools share has the default site.
        return site
    workers = (parse_worker_tag(text) for name, text in sorted(tags.items()) if name.startswith(WORKER_TAG_PREFIX))
    return next((tag.site for tag in workers if tag is not None), site)
