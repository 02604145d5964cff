"""The keys of what a site has cached."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping
from typing import Any

from warrener.kinds import Kind

KEY_LENGTH = 16


def cache_keys(kind: str, section: Mapping[str, Any]) -> list[str]:
    """Return the keys by which workers announce the environment of a task, or the files that it stages."""
    if kind == Kind.ENV:
        return [hashlib.sha256(json.dumps(section, sort_keys=True).encode()).hexdigest()[:KEY_LENGTH]]
    items = section.get("items", ()) if kind == Kind.STAGE else ()
    return sorted({item["sha256"][:KEY_LENGTH] for item in items if item.get("sha256")})
