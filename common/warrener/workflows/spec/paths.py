"""The types of the fields that hold paths, such as a job's `inputs`."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Annotated, Any

from pydantic import (
    AfterValidator,
    PlainSerializer,
    PlainValidator,
    TypeAdapter,
    ValidationInfo,
)

from warrener.core.shell_and_paths import is_url, normalize_path
from warrener.files.transfers.base import (
    validate_input_url,
)
from warrener.formats.validation_messages import (
    describe_value,
)
from warrener.workflows.spec.base import is_unrendered

MAX_DECLARED_FILES = 10_000


def validate_relative_path(value: str, info: ValidationInfo) -> str:
    """Check that a relative path stays inside its base directory, and return it normalized."""
    return value if is_unrendered(info, value) else _check_relative_path(value)


def _check_relative_path(value: str) -> str:
    """Return a rendered path normalized. Raise `ValueError` unless it names a file inside its base directory."""
    parts = value.split("/")
    if "\n" in value:
        raise ValueError(f"{value[:80]!r} contains a newline, which a file name cannot have here; rename the file")
    if is_url(value):
        raise ValueError(
            "expected a path in the run directory, not a URL; to upload files, use publish or a stage task"
        )
    if not value or value[0] == "/" or ".." in parts or "\0" in value:
        raise ValueError(f"{value[:80]!r} must be a relative path inside the run directory, without '..'")
    if parts[-1] in ("", "."):
        raise ValueError(f"{value[:80]!r} is a directory; add the file name")
    return normalize_path(value)


def _validate_declared_path(value: str, info: ValidationInfo) -> str:
    """Check a job's input or output, and return it normalized. Only an input may be absolute or start with `../`."""
    is_input = bool(info.context and info.context.get("is_input"))
    return value if is_unrendered(info, value) else check_declared_path(value, is_input=is_input)


@lru_cache(maxsize=256)  # Rendering checks each path, and validating the result checks it again.
def check_declared_path(value: str, *, is_input: bool) -> str:
    """Return a rendered input or output of a job normalized. Raise `ValueError` if it is not a valid path."""
    if not is_input or "\n" in value:
        return _check_relative_path(value.rstrip("/") or value)
    name = normalize_path(value)
    if is_url(value):
        validate_input_url(value)
    rest = re.sub(r"^(?:/|(?:\.\./)+)", "", name)
    if not rest or ".." in rest.split("/") or "\0" in rest:
        raise ValueError(f"{value[:80]!r} must name a file or directory, with '..' only at its start")
    return name


RelativePath = Annotated[str, AfterValidator(validate_relative_path)]
_DeclaredPath = Annotated[str, AfterValidator(_validate_declared_path)]


_PATH_ADAPTER: TypeAdapter[str] = TypeAdapter(_DeclaredPath, config={"defer_build": True})
_PATHS_ADAPTER: TypeAdapter[tuple[str, ...]] = TypeAdapter(tuple[_DeclaredPath, ...], config={"defer_build": True})


def _validate_path_group(value: Any, info: ValidationInfo) -> tuple[str, ...]:
    if isinstance(value, (list, tuple)):
        return _PATHS_ADAPTER.validate_python(value, context=info.context)
    return (_PATH_ADAPTER.validate_python(value, context=info.context),)


_PathGroup = Annotated[tuple[str, ...], PlainValidator(_validate_path_group)]
_NAMED_PATHS_ADAPTER: TypeAdapter[dict[str, tuple[str, ...]]] = TypeAdapter(
    dict[str, _PathGroup], config={"defer_build": True}
)


def _validate_declared_files(value: Any, info: ValidationInfo) -> tuple[str, ...]:
    """Validate `inputs` or `outputs` in the form in which they are written, so that errors point to that form."""
    context = {**(info.context or {}), "is_input": info.field_name == "inputs"}
    if isinstance(value, dict):
        groups = _NAMED_PATHS_ADAPTER.validate_python(value, context=context)
        paths = tuple(path for group in groups.values() for path in group)
    elif isinstance(value, str):
        paths = (_PATH_ADAPTER.validate_python(value, context=context),)
    elif isinstance(value, (list, tuple)):
        paths = _PATHS_ADAPTER.validate_python(value, context=context)
    else:
        message = f"expected a path, a list of paths, or a mapping of names to paths, got {describe_value(value)}"
        raise ValueError(message)  # noqa: TRY004 - pydantic reports only ValueError
    if len(paths) > MAX_DECLARED_FILES:
        raise ValueError(f"must have at most {MAX_DECLARED_FILES:,} items")
    return paths


DeclaredFiles = Annotated[
    tuple[str, ...],
    PlainValidator(_validate_declared_files, json_schema_input_type=str | list[str] | dict[str, str | list[str]]),
    PlainSerializer(list),
]
"""The `inputs` or `outputs` of a job: a path, a list of paths, or a mapping of names to either. The result is flat."""


def _validate_output_list(value: Any, info: ValidationInfo) -> tuple[str, ...]:
    """Check the form of `temporary` or `optional`. `resolve_output_list` then looks its entries up in `outputs`."""
    if isinstance(value, bool):
        return info.data.get("outputs", ()) if value else ()
    entries = [value] if isinstance(value, str) else value
    if not isinstance(entries, (list, tuple)) or not all(isinstance(entry, str) for entry in entries):
        raise ValueError(f"expected true, or a list of names or paths of outputs, got {describe_value(value)}")
    return tuple(map(normalize_path, entries))


OutputList = Annotated[
    tuple[str, ...],
    PlainValidator(_validate_output_list, json_schema_input_type=bool | str | list[str]),
    PlainSerializer(list),
]
