"""The JSON form of Python values, and the operations on it that need no Python objects.

Plain JSON stands for itself. Any other value is a *tagged* object, such as `{"$type": "date", "value": "2026-12-01"}`.
A dictionary that has the key `$type` is written as a tagged list of pairs, so data can never be mistaken for a tag.

These tags do not name a Python type:

    stored    a reference to `.values/<digest>/` among a task's outputs; see `warrener.sdk.storage`
    file      a file or directory from a task's private directory, with a reference to its content
    data      plain JSON from an untrusted source, such as a parameter; nothing inside it is interpreted
    parameter a reference to such data, if it is too large for a dispatch message
    result    a value that is in this form, such as a template for the output of a function job
    optional  a part of an exception, as a list with one value; the list is empty if that value cannot be decoded
    escaped   the JSON text of a string that a definition or a database cannot hold as it is

The scheduler and the gateway use only this module. They never create objects or import anything.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

TAG = "$type"
VALUE = "value"
PREVIEW = "preview"
VALUES_DIR = ".values"
"""The directory of a task's outputs, or of a code package, that holds the stored values."""
CONTENT_FILE = "value"
"""The name of the file in a stored value's directory, unless the value is a file that has its own name."""
FUNCTION_ARGUMENT = "__function__"
"""The hidden argument that has the function itself, if that cannot be imported and is not in the code package."""
VARIABLES_ARGUMENT = "__variables__"
STATE_ARGUMENT = "__state__"
"""See `warrener.sdk.caller.state`."""
PLAIN_DIGEST = "plain"
"""The entry of a reference to an encrypted pickle that has the digest of its plain form."""
DEFAULT_PATH = "default_path"
"""In a parameter whose default each run computes, the file that it named at the deployment. This is an input."""
IDENTITY = "identity"
"""The entry of a reference that has the digest of its content without encryption and without the name of a Python."""
CHANGED_ARGUMENTS = "changed"
"""The entry of a task's result with the tag `result` that lists the task's changes to arguments and variables."""
CODE_ARGUMENT = "__code__"
"""See `warrener.sdk.workflow_function.fingerprints`."""
SECRETS_ARGUMENT = "__secrets__"
"""See `warrener.sdk.values.secret_arguments`."""
POSITIONAL_ARGUMENT = "*"
"""The argument of a call by name that has its positional arguments, which only the worker can name."""
HIDDEN_ARGUMENTS = (FUNCTION_ARGUMENT, CODE_ARGUMENT, VARIABLES_ARGUMENT, STATE_ARGUMENT, SECRETS_ARGUMENT)
DIGEST_PATTERN = re.compile(r"[0-9a-f]{64}")
PREVIEWED_TAGS = frozenset({"stored", "pickle", "npy", "pandas", "polars", "pyarrow"})
FAILURE_DIR = "failure"
"""The directory of a job's results whose `VALUES_DIR` has the stored values of its exception."""
SECRET_MASK = "***"  # noqa: S105
MIN_SECRET_PART_CHARS = 8
"""The minimum length of a part of a secret that is redacted. Shorter parts would also match harmless text."""
ENCRYPTED_TEXT_PATTERN = re.compile(r"encrypted:([0-9a-f]{64}:[A-Za-z0-9+/=]{1,200}):([A-Za-z0-9+/=]+)")
"""Matches a secret in the parameters of a Python workflow: its sealed key, and its ciphertext."""
OPTION_STRING_PATTERN = re.compile(r"\s*--?[^\s-]\S*\s+\S")
"""Matches the start of text such as `-k 19`, which a program would misread if it got it as one argument."""
PICKLE_MARK = 'pickle"'
"""Occurs in the JSON text of every value that contains a pickle."""

_MAX_READABLE_HEX_DIGITS = 3_000
"""Python refuses to format integers with more than 4,300 decimal digits."""
_SEQUENCE_TAGS = frozenset({"tuple", "set", "frozenset", "deque"})
_MAPPING_TAGS = frozenset({"dict", "OrderedDict", "Counter", "defaultdict", "frozendict"})
_OBJECT_TAGS = frozenset({"dataclass", "namedtuple", "pydantic"})
_TRANSPARENT_TAGS = frozenset(
    {"date", "time", "datetime", "timedelta", "Decimal", "UUID", "Path", "PurePath", "enum", "numpy.scalar"}
) | {"pandas.Timestamp"}
"""The tags whose `value` is also the plain form."""


class SerializationError(ValueError):
    """A value cannot be passed between tasks. Trying again would give the same error."""


def get_tag(node: Any) -> str | None:
    """Return the tag of an encoded value, or `None` if it has none."""
    tag = node.get(TAG) if isinstance(node, dict) and VALUE in node else None
    return tag if isinstance(tag, str) else None


def get_digest(node: Any) -> str:
    """Return the digest in a reference. It is validated, so that a reference cannot lead outside its directory."""
    digest = node[VALUE]
    if not isinstance(digest, str) or not DIGEST_PATTERN.fullmatch(digest):
        raise SerializationError("a reference to a stored value is damaged")
    return digest


def iter_references(node: Any) -> Iterator[dict[str, Any]]:
    """Yield the references in an encoded value. Those inside the stored values themselves are not included."""
    pending = [node]
    while pending:
        item = pending.pop()
        if isinstance(item, list):
            pending.extend(item)
        elif (tag := get_tag(item)) == "stored":
            yield item
        elif isinstance(item, dict) and tag != "data":
            pending.extend(item.values())


def drop_hidden_arguments(kwargs: Any) -> Any:
    """Return the encoded arguments of a function job without those that the function itself does not get."""
    if not isinstance(kwargs, dict):
        return kwargs
    return {name: node for name, node in kwargs.items() if name not in HIDDEN_ARGUMENTS}


def get_named_files(kwargs: Any) -> dict[str, list[str]]:
    """Return what `warrener.sdk.workflow_function.named_files` has put into the encoded arguments of a function job."""
    found = kwargs
    for name in (CODE_ARGUMENT, VALUE, "files"):
        found = found.get(name) if isinstance(found, dict) else None
    lists = found.items() if isinstance(found, dict) else ()
    return {use: [one for one in paths if isinstance(one, str)] for use, paths in lists if isinstance(paths, list)}


def drop_encryption(kwargs: dict[str, Any]) -> dict[str, Any]:
    """Return what identifies the work in some encoded arguments: not the state, nor how a value was stored."""

    def restore(node: Any) -> Any:
        if isinstance(node, list):
            return [restore(item) for item in node]
        if not isinstance(node, dict) or (tag := get_tag(node)) == "data":
            return node
        for name in (IDENTITY, PLAIN_DIGEST) if tag == "stored" else ():
            if name in node:
                return {**{key: item for key, item in node.items() if key != name}, VALUE: node[name]}
        return {key: restore(item) for key, item in node.items()}

    return {name: restore(node) for name, node in kwargs.items() if name not in (STATE_ARGUMENT, CODE_ARGUMENT)}


def has_pickle(node: Any) -> bool:
    """Return whether an encoded value contains a pickle, also inside one of its stored values."""
    pending = [node]
    while pending:
        item = pending.pop()
        tag = get_tag(item)
        if tag == "pickle" or (tag == "stored" and (item.get("format") == "pickle" or item.get("has_pickle"))):
            return True
        if isinstance(item, list):
            pending.extend(item)
        elif isinstance(item, dict) and tag != "data":
            pending.extend(item.values())
    return False


def is_pickled_output(text: str | None) -> bool:
    """Return whether a task's stored output contains a pickle."""
    return text is not None and PICKLE_MARK in text and has_pickle(json.loads(text))


def strip_previews(node: Any) -> Any:
    """Return an encoded value without what `warrener.sdk.values.previews` has added."""
    if isinstance(node, list):
        return [strip_previews(item) for item in node]
    if not isinstance(node, dict) or (tag := get_tag(node)) == "data":
        return node
    return {key: strip_previews(item) for key, item in node.items() if key != PREVIEW or tag not in PREVIEWED_TAGS}


def parse_output(text: str | None) -> Any:
    """Return a task's stored output as other tasks see it, which is without previews."""
    output = json.loads(text or "null")
    return strip_previews(output) if text and f'"{PREVIEW}"' in text else output


def to_plain(node: Any) -> Any:  # noqa: PLR0911 - one case for each kind of tag
    """Return an encoded value as plain JSON, for commands and parameters.

    Raises:
        SerializationError: If the value has no such form.
    """
    tag = get_tag(node)
    if tag is None:
        if isinstance(node, dict):
            return {key: to_plain(item) for key, item in node.items()}
        return [to_plain(item) for item in node] if isinstance(node, list) else node
    value = node[VALUE]
    if tag == "namedtuple":
        return [to_plain(value)[name] for name in node["fields"]]
    if tag in _TRANSPARENT_TAGS | _SEQUENCE_TAGS | _OBJECT_TAGS | {"result"}:
        return to_plain(value)
    if tag in _MAPPING_TAGS:
        return {key if isinstance(key, str) else json.dumps(key): item for key, item in to_plain(value)}
    if tag == "data":
        return value
    if tag == "escaped" and "\0" not in (text := json.loads(value)):
        return text.encode("utf-8", "replace").decode()
    if tag == "int":
        return int(value, 16)
    if tag == "file":
        return f"{VALUES_DIR}/{get_digest(value)}/{value['name']}"
    found = f"the number {value}" if tag == "float" else f"a value of type {node.get('class', tag)!s:.100}"
    raise SerializationError(f"{found} has no form as text or JSON; convert it in a task first")


def to_readable(node: Any) -> Any:  # noqa: PLR0911 - one case for each kind of tag
    """Return an output as plain JSON for display. A part without such a form becomes a description like `<bytes>`."""
    tag = get_tag(node)
    if tag is None:
        if isinstance(node, dict):
            return {key: to_readable(item) for key, item in node.items()}
        return [to_readable(item) for item in node] if isinstance(node, list) else node
    preview = node.get(PREVIEW)
    if isinstance(preview, dict):
        return f"<{preview.get('title')!s:.100}>"
    if (value_format := node.get("format", tag)) in ("npy", "pandas", "polars", "pyarrow"):
        return "<an array>" if value_format == "npy" else "<a table>"
    if "pickle" in (tag, node.get("format")):
        return f"<{node.get('class')!s:.100}>"
    if tag == "stored":
        return f"<a list of {node['length']} items>" if "length" in node else "<a large value>"
    if tag in _TRANSPARENT_TAGS | _SEQUENCE_TAGS | _OBJECT_TAGS | {"float", "result"}:
        return to_readable(node[VALUE])
    if tag == "int" and len(str(node[VALUE])) > _MAX_READABLE_HEX_DIGITS:
        return "<a large integer>"
    try:
        if tag not in _MAPPING_TAGS:
            return to_plain(node)
        pairs = to_readable(node[VALUE])
        return pairs if isinstance(pairs, str) else {k if isinstance(k, str) else json.dumps(k): v for k, v in pairs}
    except (ValueError, TypeError, LookupError, AttributeError, RecursionError):  # Any job can forge a tag.
        return f"<{tag}>"


def wrap_result(node: Any) -> dict[str, Any]:
    """Mark an argument in a job's `kwargs` as a value that is already encoded."""
    return {TAG: "result", VALUE: node}


def wrap_templates(node: Any) -> Any:
    """Mark every template in a job's `kwargs` as untrusted data, unless it is already the value of such a mark.

    This is applied to the definition, before any template is rendered. Only the author of a workflow can therefore
    decide that a value is decoded.
    """
    if isinstance(node, str):
        return {TAG: "data", VALUE: node} if "{{" in node else node
    if isinstance(node, list):
        return [wrap_templates(item) for item in node]
    if isinstance(node, dict) and get_tag(node) not in ("data", "result"):
        return {key: wrap_templates(item) for key, item in node.items()}
    return node


def iter_secret_variants(value: str) -> Iterator[str]:
    """Yield a secret, its lines, the strings in it if it is JSON, and the escaped forms of all of these."""
    found = [value, *(line.strip() for line in value.splitlines())]
    with suppress(ValueError, RecursionError):
        found += _collect_strings(json.loads(value))
    for part in found:
        if part == value or len(part) >= MIN_SECRET_PART_CHARS:
            yield part
            yield json.dumps(part)[1:-1]
            yield repr(part)[1:-1]
            yield repr(part.encode("utf-8", "replace"))[2:-1]


def _collect_strings(value: Any) -> list[str]:
    """Return all strings in a JSON value, together with their individual lines."""
    if isinstance(value, str):
        return [value, *(line.strip() for line in value.splitlines())]
    inner = value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()
    return [text for item in inner for text in _collect_strings(item)]
