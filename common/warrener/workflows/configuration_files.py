"""Records the files from which a run's values have come, and computes what an edit of those files would change.

A run keeps the values with which it was submitted. The client lists the files of `config` and `--params` in the
definition, so that a linked run can ask whether to use the old values or the edited files.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from warrener.core.errors import InvalidWorkflowError
from warrener.formats.json_utils import Json
from warrener.fs.safe_io import read_text_limited
from warrener.workflows.param_layers import as_replacement, drop_markers, merge_params
from warrener.workflows.param_values import ValueReader
from warrener.workflows.spec.params import parse_workflow_params
from warrener.workflows.spec.value_types import ValueType
from warrener.workflows.spec.workflow import ConfigurationSource
from warrener.workflows.workflow_values import parse_values_file, read_files

CONFIGURATION_FIELD: Final = "configuration_files"
"""The field of a definition that lists its `ConfigurationSource` entries."""

_ABSENT: Final = object()


class Configuration(NamedTuple):
    """The values of a run: the `config` of its definition, and the parameters that it was given."""

    config: Mapping[str, Json]
    params: Mapping[str, Json]
    types: frozenset[ValueType] = frozenset()
    """The notes about the files that have been read again."""

    def list_differences(self, other: Configuration) -> list[str]:
        """Return the dotted names of the values that a run would see differently."""
        return [*_iter_differences(*(drop_markers(merge_params(side.config, side.params)) for side in (self, other)))]


def parse_configuration_sources(definition: Mapping[str, Json]) -> list[Json]:
    """Return the entries of `CONFIGURATION_FIELD` in a definition that has not been validated yet."""
    sources = definition.get(CONFIGURATION_FIELD, [])
    try:
        for source in sources:
            ConfigurationSource.model_validate(source)
    except (TypeError, ValueError):
        raise InvalidWorkflowError([f"{CONFIGURATION_FIELD}: is set by Warrener; omit it"]) from None
    return [*sources]


def list_configuration_paths(sources: Iterable[Mapping[str, Json]]) -> list[str]:
    """Return the paths in the entries of `CONFIGURATION_FIELD`."""
    return [*dict.fromkeys(path for source in sources for path in source["paths"])]


def read_configuration_files(paths: Iterable[str]) -> dict[str, str]:
    """Return the texts of those files that this host has. A file that is gone offers no other values. This blocks."""
    texts = {}
    for path in paths:
        with suppress(OSError, ValueError):
            if Path(path).is_file():
                texts[path] = read_text_limited(Path(path))
    return texts


def apply_edits(
    definition: Mapping[str, Json],
    sources: Sequence[Mapping[str, Json]],
    texts: Mapping[str, str],
    current: Configuration,
) -> tuple[Configuration, list[Json]]:
    """Return a run's values and sources as they are with the present texts of its files.

    Only what a file has changed is applied, so other values that a rerun has set since then stay.

    Raises:
        InvalidWorkflowError: If a text is invalid.
    """
    updated: list[Json] = []
    for source in sources:
        if any(path not in texts for path in source["paths"]):
            updated.append(source)
            continue
        is_config = source.get("values") is None
        params = definition.get("params")  # An edited definition has not been validated yet.
        declared = {"params": params if isinstance(params, dict) else {}, "config": {} if is_config else current.config}
        reader = ValueReader(parse_workflow_params(declared, []))
        layer = read_files(
            reader, [parse_values_file(texts[path], path) for path in source["paths"]], is_config=is_config
        )
        current = current._replace(types=current.types | reader.types)
        if is_config:
            current = current._replace(config=layer)
            updated.append(source)
        else:
            values = merge_params(layer, source.get("overrides", {}))
            current = current._replace(params=_apply_changes(current.params, source["values"], values))
            updated.append({**source, "values": values})
    return current, updated


def drop_unchanged(changes: Mapping[str, Json], current: Mapping[str, Json]) -> dict[str, Json]:
    """Return those of some new parameters that differ from a run's. A client may send all of them again."""
    return {name: value for name, value in changes.items() if not _is_same(value, current.get(name, _ABSENT))}


def _apply_changes(current: Mapping[str, Json], before: Mapping[str, Json], after: Mapping[str, Json]) -> Json:
    result = {name: value for name, value in current.items() if name in after or name not in before}
    for name, value in after.items():
        if _is_same(value, before.get(name, _ABSENT)):
            continue
        if all(isinstance(side.get(name), dict) for side in (current, before, after)):
            result[name] = _apply_changes(current[name], before[name], value)
        else:
            result[name] = as_replacement(value) if name in before else value
    return result


def _iter_differences(before: Mapping[str, Json], after: Mapping[str, Json]) -> Iterator[str]:
    for name in {**before, **after}:
        old, new = before.get(name, _ABSENT), after.get(name, _ABSENT)
        if isinstance(old, dict) and isinstance(new, dict):
            yield from (f"{name}.{inner}" for inner in _iter_differences(old, new))
        elif not _is_same(old, new):
            yield name


def _is_same(one: Json, other: Json) -> bool:
    """Compare two values. Python takes `1`, `1.0` and `True` for equal, but a command gets different words."""
    if isinstance(one, dict) and isinstance(other, dict):
        return one.keys() == other.keys() and all(_is_same(value, other[name]) for name, value in one.items())
    if isinstance(one, list) and isinstance(other, list):
        return len(one) == len(other) and all(map(_is_same, one, other))
    return type(one) is type(other) and one == other
