"""Parses the setting `pilots`, such as `4` or `max=4,cpus=32,time=2h`."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from warrener.formats.durations import parse_duration
from warrener.formats.sizes import parse_size
from warrener.formats.validation_messages import suggest_name

_DEFAULT_MAX = "4"


class _Key(NamedTuple):
    field: str
    parse: Callable[[str], float]
    minimum: str
    maximum: str


def _parse_count(text: str) -> int:
    if not text.removeprefix("-").isdecimal():
        raise ValueError(f"{text[:40]!r} is not a whole number")
    return int(text)


def _parse_seconds(text: str) -> float:
    if text.isdecimal():
        raise ValueError(f"add a unit, as in {text[:40]}m")  # Slurm would mean minutes, and Warrener seconds.
    return parse_duration(text).total_seconds()


_KEYS = {
    "max": _Key("max_count", _parse_count, "0", "1000"),
    "cpus": _Key("cpus", _parse_count, "1", "100000"),
    "memory": _Key("memory_bytes", parse_size, "1MiB", "1PiB"),
    "gpus": _Key("gpus", _parse_count, "0", "1000"),
    "time": _Key("time_s", _parse_seconds, "1m", "365d"),
    "idle": _Key("idle_s", _parse_seconds, "1s", "365d"),
}


def _split(text: str) -> dict[str, str]:
    """Return the text of each key. A number by itself is `max`, and the last of several values counts."""
    values = {}
    for entry in filter(None, map(str.strip, text.split(","))):
        name, has_value, value = (f"max={entry}" if entry.isdecimal() else entry).partition("=")
        if not has_value:
            raise ValueError("write the maximum number of pilots, such as 4, or keys such as max=4,cpus=32,time=2h")
        if (name := name.strip()) not in _KEYS:
            advice = suggest_name(name, _KEYS) or f"; the keys are {', '.join(_KEYS)}"
            raise ValueError(f"there is no key {name[:40]!r}{advice}")
        values[name] = value.strip()
    return values


def parse_pilots(text: str) -> dict[str, Any]:
    """Return the arguments for `PilotConfig`, or none if pilots are off. Raise `ValueError` if the text is invalid."""
    fields = {}
    values = _split(text)
    for name, value in {"max": _DEFAULT_MAX if values else "0", **values}.items():
        key = _KEYS[name]
        try:
            fields[key.field] = number = key.parse(value)
        except ValueError as error:
            raise ValueError(f"{name}: {error}") from None
        if not key.parse(key.minimum) <= number <= key.parse(key.maximum):
            raise ValueError(f"{name} must be between {key.minimum} and {key.maximum}, not {value}")
    return fields if fields["max_count"] else {}


def merge_pilots(setting: str, flag: int | str | Mapping[str, object]) -> str:
    """Return a valid setting with the keys of a flag in place of its own. Raise `ValueError` for an unknown key."""
    values = _split(setting)
    given = _split(",".join(f"{name}={flag[name]}" for name in flag) if isinstance(flag, Mapping) else str(flag))
    if given and not parse_pilots(setting):  # Whoever describes pilots wants some.
        values.pop("max", None)
    values |= given
    return values["max"] if [*values] == ["max"] else ",".join(f"{name}={value}" for name, value in values.items())
