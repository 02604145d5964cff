"""The tags of workers and agents in the gossip pool; pure.

A member has one tag for each worker beside it, `w:<name>`, and all its tags together have 512 bytes. So a tag is short:

    ju local 0kf3q0v9n2x5t8ab 3/4 0.5 8f3ak2q1

kind and state (a letter each), site, boot, free slots of all, load per core, digest of the attributes. A `-` stands for
a value that did not fit. An agent of Warrener's own has one more tag, its site. Tags are hints: any member of the pool
can write anything there.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from warrener.core.kinds import TaskKind

WORKER_TAG_PREFIX = "w:"
SITE_TAG = "site"
"""The tag with the site of an agent's host, which may have no worker."""
QUERY_ONLY_TAG = "asks"
"""The tag of an agent that only asks the pool a question (`warrener find`), and is no host of it."""
UNKNOWN = "-"
_STATES = {"u": "up", "d": "draining", "l": "leaving"}
_KINDS = {"e": TaskKind.ENV, "s": TaskKind.STAGE, "j": TaskKind.JOB, "c": TaskKind.CALL}
_CODES = {name: letter for letter, name in (*_STATES.items(), *_KINDS.items())}
_FIELD_COUNT = 6
_MAX_DIGITS = 9
_MAX_LOAD = 1e6


@dataclass(frozen=True, slots=True)
class WorkerTag:
    """The facts of one worker in its tag; `site`, `load` and `digest` may be unknown."""

    kind: TaskKind
    state: str
    instance_id: str
    free: int
    slots: int
    site: str | None = None
    load: float | None = None
    digest: str | None = None


def get_worker_tag_key(worker: str) -> str:
    """Return the name of a worker's tag."""
    return f"{WORKER_TAG_PREFIX}{worker}"


def format_worker_tag(tag: WorkerTag, *, short: bool = False) -> str:
    """Write a tag; the short form leaves out site, load and digest."""
    codes = _CODES[tag.kind] + _CODES[tag.state]
    template = f"{codes} {{}} {tag.instance_id} {tag.free}/{tag.slots} {{}} {{}}"
    if short:
        return template.format(UNKNOWN, UNKNOWN, UNKNOWN)
    load = UNKNOWN if tag.load is None else f"{tag.load:.1f}"
    return template.format(tag.site or UNKNOWN, load, tag.digest or UNKNOWN)


def get_site_from_tags(tags: Mapping[str, str]) -> str:
    """Return the site in a member's tags, its own or that of a worker beside it; empty without one."""
    workers = (parse_worker_tag(text) for name, text in sorted(tags.items()) if name.startswith(WORKER_TAG_PREFIX))
    return tags.get(SITE_TAG) or next((tag.site for tag in workers if tag is not None and tag.site), "")


def parse_worker_tag(text: str) -> WorkerTag | None:
    """Read a tag; None if it is not a worker's."""
    parts = text.split(" ")
    if len(parts) != _FIELD_COUNT or len(parts[0]) != 2:  # noqa: PLR2004 - kind and state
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
    if parsed_load is not None and not 0 <= parsed_load <= _MAX_LOAD:  # also refuses NaN
        return None
    return WorkerTag(
        kind, state, instance_id, int(free), int(count),
        site=None if site == UNKNOWN else site, load=parsed_load, digest=None if digest == UNKNOWN else digest,
    )  # fmt: skip


def _is_count(text: str) -> bool:
    return text.isdecimal() and len(text) <= _MAX_DIGITS
