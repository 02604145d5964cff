"""Data set paths.

A path is the name of a data set, followed by the segments that identify a partition, as in `sst/2026/03`.
"""

from __future__ import annotations

import re

from warrener.formats.validation_messages import describe_value

MAX_PATH_LENGTH = 255
DATA_EVENT_STATE = "announced"
"""The `state` of a subscription's event for a new version."""
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,99}")
_SEGMENT = re.compile(r"[\w=+@-][\w.:=+@,-]*")


def validate_topic_name(name: str) -> str:
    """Validate and return the name of a data set or an event.

    Raises:
        ValueError: If the name is invalid.
    """
    if not _NAME.fullmatch(name):
        raise ValueError(
            f"expected a name of up to 100 letters, digits, . _ and -, without templates, got {describe_value(name)}"
        )
    return name


def validate_partition_path(path: str, *, allow_wildcards: bool = False) -> str:
    """Validate and return a data set path. With `allow_wildcards`, a segment may be `*`.

    Raises:
        ValueError: If the path is invalid.
    """
    name, *segments = path.split("/")
    validate_topic_name(name)
    if len(path) > MAX_PATH_LENGTH or not all(
        _SEGMENT.fullmatch(segment) or (allow_wildcards and segment == "*") for segment in segments
    ):
        rule = (
            f"segments of letters, digits and . : = + @ , _ -{', or one *' * allow_wildcards}; "
            f"up to {MAX_PATH_LENGTH} characters in total"
        )
        raise ValueError(f"expected a path such as sst/2026-03-01 ({rule}), got {describe_value(path)}")
    return path


def matches_partition(pattern: str, path: str) -> bool:
    """Return whether a path matches a pattern or lies below a match. In the pattern, `*` matches any one segment."""
    expected = pattern.split("/")
    segments = path.split("/")
    return len(expected) <= len(segments) and all(
        expected_segment in ("*", segment) for expected_segment, segment in zip(expected, segments, strict=False)
    )
