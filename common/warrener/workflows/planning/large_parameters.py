"""Passes large parameters to function jobs by reference, so that they are not copied into every task and message."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping

from warrener.core.json_utils import Json, dump_json
from warrener.sdk.encoding import TAG, VALUE, get_tag
from warrener.sdk.storage import build_reference

_MAX_INLINE_BYTES = 16 * 1024
_PARAMETER_PATTERN = re.compile(r"\{\{ *params(?:\.(\w+)|\['([\w-]+)'\]) *\}\}")


class LargeParameters:
    """Builds the references to the large parameters of one run."""

    def __init__(self, params: Mapping[str, Json]) -> None:
        self._params = params
        self._digests: dict[str, str | None] = {}

    def replace(self, node: Json, replaced: set[str]) -> Json:
        """Return unrendered arguments with a reference for each large parameter, and add its name to `replaced`."""
        if isinstance(node, list):
            return [self.replace(item, replaced) for item in node]
        if not isinstance(node, dict):
            return node
        if get_tag(node) != "data":
            return {key: self.replace(item, replaced) for key, item in node.items()}
        found = _PARAMETER_PATTERN.fullmatch(node[VALUE]) if isinstance(node[VALUE], str) else None
        if found is None or (digest := self._get_digest(name := found[1] or found[2])) is None:
            return node
        replaced.add(name)
        return {**node, TAG: "parameter", VALUE: build_reference(digest, "json", parameter=name)}

    def _get_digest(self, name: str) -> str | None:
        if name not in self._digests:
            text = dump_json(self._params.get(name))
            self._digests[name] = hashlib.sha256(text.encode()).hexdigest() if len(text) > _MAX_INLINE_BYTES else None
        return self._digests[name]
