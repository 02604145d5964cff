"""Encodes a `SchedulingKey` for the column `tasks.scheduling_key`. Only the database layer sees the encoded form.

The key is stored in one column, because the index of ready tasks groups them by it. The format is
`LIMITS@TASK_QUEUE/SITE?FIELDS`, without the parts that are empty. `FIELDS` lists the other fields that differ from
their defaults, each after a one-letter code. An ordinary job has the key `job`, and an urgent one that needs a licence
might have `licence@job/west?p9;curgent`. `LIMITS` gives `units` and `keep` unless they are the defaults, as in
`licence,tape*2,writer!task`.
"""

from __future__ import annotations

import hashlib
from functools import lru_cache
from typing import Any
from urllib.parse import quote, unquote

from warrener.model.resources import ResourceVector
from warrener.model.site_location import SiteLocation
from warrener.model.task_queues import TaskQueue
from warrener.scheduling.limits import KEEP_FOR_ATTEMPT, LimitUse
from warrener.scheduling.scheduling_key import SchedulingKey

LIMITS_SEPARATOR = "@"
"""A character that occurs in an encoded key only if the key has limits."""

_FIELDS_BY_CODE = {
    "p": "priority",
    "c": "task_class",
    "n": "need",
    "a": "requirements_digest",
    "s": "run_location",
    "r": "run",
    "o": "owner",
    "w": "workflow",
    "j": "project",
    "x": "allows_cross_site",
    "l": "waits_for_lost_site",
    "f": "crashes",
    "k": "retained_limits",
    "d": "has_deadline",
    "i": "is_confinable",
    "h": "driver_worker",
    "m": "driver_memory_mib",
}
_DIRECTORY_SEPARATOR = "~"
_ESCAPES = str.maketrans({character: quote(character) for character in "%;@"})
_DEFAULTS = SchedulingKey._field_defaults


@lru_cache(maxsize=32_768)
def encode_scheduling_key(key: SchedulingKey) -> str:
    """Return the text that the database stores for a scheduling key."""
    fields = ";".join(
        code + _encode_value(getattr(key, name))
        for code, name in _FIELDS_BY_CODE.items()
        if getattr(key, name) != _DEFAULTS[name]
    )
    text = f"{_encode_limits(key.limits)}{LIMITS_SEPARATOR}{key.task_queue}" if key.limits else key.task_queue
    return text + (f"/{key.site}" if key.site else "") + (f"?{fields}" if fields else "")


@lru_cache(maxsize=32_768)
def decode_scheduling_key(text: str) -> SchedulingKey:
    """Parse the text that the database stores for a task's scheduling key, which identifies its ready queue.

    Raises:
        ValueError: If `encode_scheduling_key` cannot have produced the text. Queries would not find such a queue.
    """
    try:
        limits, _, rest = text.rpartition(LIMITS_SEPARATOR)
        queue_and_site, _, fields = rest.partition("?")
        task_queue, _, site = queue_and_site.partition("/")
        encoded = {_FIELDS_BY_CODE[part[0]]: part[1:] for part in fields.split(";") if part}
        values = {name: _decode_value(name, value) for name, value in encoded.items()}
        key = SchedulingKey(TaskQueue(task_queue), _decode_limits(limits), site, **values)
    except (AttributeError, KeyError, TypeError, ValueError):
        key = None
    if key is None or encode_scheduling_key(key) != text:
        raise ValueError(f"the scheduling key {text!r} is invalid")
    return key


@lru_cache(maxsize=32_768)
def compute_scheduling_key_digest(key: SchedulingKey) -> str:
    """Return a short name for a ready queue, by which schedulers and gateways refer to it in messages."""
    return hashlib.blake2b(encode_scheduling_key(key).encode(), digest_size=8).hexdigest()


def _encode_limits(uses: tuple[LimitUse, ...]) -> str:
    return ",".join(
        name + (f"*{units}" if units != 1 else "") + (f"!{keep}" if keep != KEEP_FOR_ATTEMPT else "")
        for name, units, keep in uses
    )


def _decode_limits(text: str) -> tuple[LimitUse, ...]:
    uses = []
    for part in filter(None, text.split(",")):
        amount, _, keep = part.partition("!")
        name, _, units = amount.partition("*")
        uses.append(LimitUse(name, int(units or 1), keep or KEEP_FOR_ATTEMPT))
    return tuple(uses)


def _encode_value(value: object) -> str:
    if isinstance(value, ResourceVector):
        return ".".join(map(str, value))
    if isinstance(value, SiteLocation):
        value = _DIRECTORY_SEPARATOR.join(value).removesuffix(_DIRECTORY_SEPARATOR)
    # Escaping keeps the separators out of values, such as the `@` of an owner's email address.
    return "" if value is True else str(value).translate(_ESCAPES)


def _decode_value(name: str, text: str) -> Any:
    if name == "run_location":
        return SiteLocation(*unquote(text).split(_DIRECTORY_SEPARATOR))
    match _DEFAULTS[name]:
        case ResourceVector():
            return ResourceVector(*map(int, text.split(".")))
        case bool():
            return True
        case int():
            return int(text)
        case _:
            return unquote(text)
