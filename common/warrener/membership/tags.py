"""Format and parse the Serf tags that describe workers and agents. This module does no I/O.

A member has one tag named `w:<name>` for each worker that uses its agent. All tags of a member may total only 512
bytes, so the format is compact:

    ju local 0kf3q0v9n2x5t8ab 3/4 0.5 8f3ak2q1

The fields are the task kind and worker state (one character each), the site, the instance ID, the free and total slots,
the load per core, and a digest of the worker's attributes. A `-` replaces a value that did not fit. An agent that
Warrener supervises also has a tag with its site. Tags are only hints, because any member of the pool can put arbitrary
values in them.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from warrener.core.task_kinds import TaskKind

WORKER_TAG_PREFIX = "w:"
SITE_TAG = "site"
"""The tag that holds the site of an agent's host. It is needed because a host may have no workers."""
QUERY_ONLY_TAG = "query-only"
"""The tag of an agent that joins only to send a query (`warrener admin discover`) and does not count as a host."""
UNKNOWN = "-"
_STATES = {"u": "up", "d": "draining", "l": "leaving"}
_KINDS = {"e": TaskKind.ENV, "s": TaskKind.STAGE, "j": TaskKind.JOB, "c": TaskKind.CALL}
_CODES = {name: letter for letter, name in (*_STATES.items(), *_KINDS.items())}
_FIELD_COUNT = 6
_MAX_DIGITS = 9
_MAX_LOAD = 1e6


@dataclass(frozen=True, slots=True)
class WorkerGossipTag:
    """The worker information stored in a tag. `site`, `load` and `digest` are `None` if unknown."""

    kind: TaskKind
    state: str
    instance_id: str
    free: int
    slots: int
    site: str | None = None
    load: float | None = None
    digest: str | None = None


def get_worker_tag_key(worker: str) -> str:
    """Return the tag name for a worker."""
    return f"{WORKER_TAG_PREFIX}{worker}"


def format_worker_tag(tag: WorkerGossipTag, *, short: bool = False) -> str:
    """Format the value of a worker tag. The short form omits the site, load and digest."""
    codes = _CODES[tag.kind] + _CODES[tag.state]
    template = f"{codes} {{}} {tag.instance_id} {tag.free}/{tag.slots} {{}} {{}}"
    if short:
        return template.format(UNKNOWN, UNKNOWN, UNKNOWN)
    load = UNKNOWN if tag.load is None else f"{tag.load:.1f}"
    return template.format(tag.site or UNKNOWN, load, tag.digest or UNKNOWN)


def get_site_from_tags(tags: Mapping[str, str]) -> str:
    """Return a member's site from its site tag or else from a worker tag, or an empty string if it has none."""
    workers = (parse_worker_tag(text) for name, text in sorted(tags.items()) if name.startswith(WORKER_TAG_PREFIX))
    if (site := tags.get(SITE_TAG, "")) not in ("", "local"):  # An agent that several pools share has the default site.
        return site
    return next((tag.site for tag in workers if tag is not None and tag.site), site)


def parse_worker_tag(text: str) -> WorkerGossipTag | None:
    """Parse the value of a worker tag. Return `None` if it is malformed."""
    parts = text.split(" ")
    if len(parts) != _FIELD_COUNT or len(parts[0]) != 2:  # noqa: PLR2004 - one character each for kind and state
        return None
    codes, site, instance_id, slots, load, digest = parts
    kind, state = _KINDS.get(codes[0]), _STATES.get(codes[1])
    free, _, count = slots.partition("/")
    if kind is None or state is None or not _is_count(free) or not _is_count(count):
        return None
    try:
        parsed_load = None if load == UNKNOWN else float(load)
    except ValueError:
        return None
    if parsed_load is not None and not 0 <= parsed_load <= _MAX_LOAD:  # This also rejects NaN.
        return None
    return WorkerGossipTag(
        kind, state, instance_id, int(free), int(count),
        site=None if site == UNKNOWN else site, load=parsed_load, digest=None if digest == UNKNOWN else digest,
    )  # fmt: skip


def _is_count(text: str) -> bool:
    return text.isdecimal() and len(text) <= _MAX_DIGITS
