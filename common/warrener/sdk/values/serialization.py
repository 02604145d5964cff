"""Converts Python values to the JSON form of `warrener.sdk.encoding` and back.

The encoder keeps as much of a value inline as fits into a size limit, and stores the large parts as files. In
`{"count": 3000, "rows": […]}`, only the rows are stored, so that people and templates can still read the count.

The decoder looks up the classes of dataclasses, named tuples, enums and pydantic models by name, and checks that they
are such classes. A value of any other class is pickled, and `warrener.sdk.pickling` decides whether it may be loaded.

Modules are imported only when a value needs them, because this code runs in every function job.
"""

from __future__ import annotations

import binascii
import builtins
import collections
import functools
import importlib
import io
import itertools
import json
import os
import re
import sys
from collections.abc import Callable, Iterable, Iterator
from typing import IO, Any

from warrener.sdk import pickling
from warrener.sdk.conversion import convert, find_object, get_class_name
from warrener.sdk.encoding import (
    IDENTITY,
    PICKLE_MARK,
    PLAIN_DIGEST,
    TAG,
    VALUE,
    SerializationError,
    get_digest,
    get_tag,
    has_pickle,
    iter_references,
    to_plain,
)
from warrener.sdk.state_encryption import encrypt
from warrener.sdk.storage import CHUNK_BYTES, ConstantStore, ValueStore, Writer, build_reference, hash_tree
from warrener.sdk.values import arrays
from warrener.sdk.values.secret_arguments import ArgumentSecrets, decrypt_file, is_secret_name

INLINE_BYTES = 32 * 1024
"""The approximate size above which the result of a task is stored in a file."""
INLINE_ITEM_BYTES = 4 * 1024
"""The same for an item of a map. It is lower, because a map can have many."""

UNLIMITED = 2**62
"""The limit with which nothing is stored in a file."""

_LINE_BYTES = 1024 * 1024
"""The size above which an item of a stored list gets a file of its own."""
_REFERENCE_BYTES = 160
_MAX_INLINE_DEPTH = 32
"""A value with deeper JSON is stored, because templates and messages limit the depth."""
_MAX_SAFE_INTEGER = 2**53
_MAX_FIELDS = 200
"""A dictionary with more entries is stored as a whole, instead of storing its largest entries."""
_UNSAFE_TEXT = re.compile("[\0\ud800-\udfff]")
_IDENTITY_PATTERN = re.compile(rb'("value":")[0-9a-f]{64}("[^{}]*),"identity":"([0-9a-f]{64})"')
"""Matches the two digests of a reference in JSON text. It cannot match inside a string, where quotes are escaped."""
_JSON_FORMATS = ("json", "lines")
_SEQUENCES = {tuple: "tuple", set: "set", frozenset: "frozenset", collections.deque: "deque"}
_MAPPINGS: dict[type, str] = {
    dict: "dict",
    collections.OrderedDict: "OrderedDict",
    collections.Counter: "Counter",
    collections.defaultdict: "defaultdict",
    **({builtins.frozendict: "frozendict"} if hasattr(builtins, "frozendict") else {}),
}
_FACTORIES = {cls.__name__: cls for cls in (list, set, dict, int, float, str)}

_dump = json.JSONEncoder(separators=(",", ":"), check_circular=False).encode
_quote = json.encoder.encode_basestring_ascii

Sized = tuple[Any, int]
"""An encoded value, and its approximate size in bytes as JSON."""


class Placeholder(dict[str, Any]):
    """The encoded form of a future. It is replaced later, so it is never stored in a file."""


class _UnsupportedError(Exception):
    """A part of a value cannot be encoded. The containers add their keys while the error propagates."""

    def __init__(self, reason: str) -> None:
        self.reason = reason
        self.place: list[str] = []


class Encoder:
    """Encodes Python values.

    Args:
        store: Where large parts are stored.
        get_placeholder: Returns the placeholder for an object of an unsupported type, if it is a future.
        capture_path: Stores the file at a path if that must travel, and returns the `file` tag.
        for_definition: Whether the result becomes part of a workflow definition, where strings could be taken for
            templates and the order of keys is not kept.
        pickle_key: Signs the pickles.
        secret_key: Encrypts the pickles that hold a secret. None refuses them, because they would be stored plainly.
        reduce: See `warrener.sdk.pickling.dump`.
        secrets: Is told about each text, if the values are the arguments of a call.

    Attributes:
        named_classes: The classes to which the encoded values refer by name, outside their pickles.
    """

    def __init__(
        self,
        store: ValueStore | ConstantStore,
        *,
        get_placeholder: Callable[[Any], Placeholder | None] = lambda _: None,
        capture_path: Callable[[Any], dict[str, Any] | None] = lambda _: None,
        for_definition: bool = False,
        pickle_key: str = "",
        secret_key: str | None = "",
        reduce: Callable[[Any], Any] = lambda _: NotImplemented,
        secrets: ArgumentSecrets | None = None,
    ) -> None:
        self._secrets = secrets
        self._is_named = False
        """Whether the value that is being encoded stands under a name that suggests a secret."""
        self.named_classes: set[type] = set()
        self._reduce = reduce
        self._store = store
        self._get_placeholder = get_placeholder
        self._capture_path = capture_path
        self._for_definition = for_definition
        self._pickle_key = pickle_key
        self._secret_key = secret_key
        self._has_identities = False
        self._get_class_name = functools.cache(_find_class_name)

    def encode(self, value: Any, limit: int = INLINE_BYTES, *, name: str = "value", parameter: str = "") -> Any:
        """Return the JSON form of a value, with about `limit` bytes at most. `name` is used in errors.

        `parameter` is the name under which a function gets the value.

        Raises:
            SerializationError: If a part of the value cannot even be pickled.
            OSError: If a file cannot be written.
        """
        self._is_named = self._secrets is not None and is_secret_name(parameter)
        try:
            try:
                node, _ = self._encode(value, limit)
            except RecursionError:  # It contains itself.
                node, _ = self._pickle(value, limit)
        except _UnsupportedError as error:
            raise SerializationError(f"{name}{''.join(reversed(error.place))} {error.reason}") from None
        if limit <= INLINE_BYTES and _is_too_deep(node) and not self._has_placeholder(node):
            return self._store_node(node)[0]
        return node

    def shrink(self, node: Any, limit: int) -> Any:
        """Return an encoded value, or a reference to it if it has more than `limit` bytes."""
        text = _dump(node)
        size = len(_restore_identities(text.encode())) if IDENTITY in text else len(text)
        self._has_identities |= size != len(text)
        return node if size <= limit and not _is_too_deep(node) else self._store_node(node)[0]

    def _encode(self, value: Any, limit: int) -> Sized:  # noqa: PLR0911 - one case for each JSON type
        kind = type(value)
        if kind is str:
            is_secret = self._secrets is not None and self._secrets.check(value, is_named=self._is_named)
            return self._encode_text(value, limit, is_secret=is_secret)
        if kind is int:
            if -_MAX_SAFE_INTEGER < value < _MAX_SAFE_INTEGER:
                return value, len(str(value)) + 1
            return self._tag("int", hex(value), limit)
        if kind is float:
            # Subtraction gives NaN for NaN and for infinity.
            return (value, len(repr(value)) + 1) if value - value == 0 else self._tag("float", repr(value), limit)
        if value is None or kind is bool:
            return value, 6
        if kind is list:
            return self._encode_items(value, limit)
        if kind is dict:
            return self._encode_dict(value, limit)
        try:
            return self._encode_other(value, kind, limit)
        except SerializationError as error:
            raise _UnsupportedError(f"cannot be passed on: {error}") from None

    def _encode_named(self, name: Any, value: Any, limit: int) -> Sized:
        """Encode the value of a key or a field."""
        if self._secrets is None or self._is_named or type(name) is not str or not is_secret_name(name):
            return self._encode(value, limit)
        self._is_named = True
        try:
            return self._encode(value, limit)
        finally:
            self._is_named = False

    def _encode_text(self, text: str, limit: int, *, is_secret: bool = False) -> Sized:
        size = len(_quote(text)) + 1 if len(text) <= limit else len(text)
        if size > max(limit, _REFERENCE_BYTES):
            chunks = (text[start : start + CHUNK_BYTES] for start in range(0, len(text), CHUNK_BYTES))
            encoded = (chunk.encode("utf-8", "surrogatepass") for chunk in chunks)
            return self._write("text", lambda file: file.writelines(encoded), is_secret=is_secret)
        if self._is_safe(text):
            return text, size
        escaped = _quote(text).replace("{", "\\u007b")
        if is_secret and self._secrets is not None:
            self._secrets.add_encoded(escaped)
        return {TAG: "escaped", VALUE: escaped}, len(_quote(escaped)) + 30

    def _is_safe(self, text: str) -> bool:
        return not (_UNSAFE_TEXT.search(text) or (self._for_definition and ("{{" in text or "{%" in text)))

    def _tag(self, tag: str, value: Any, limit: int, **details: Any) -> Sized:
        is_text = type(value) is str  # That of a path or a date is no text argument.
        return _wrap(tag, self._encode_text(value, limit) if is_text else self._encode(value, limit), **details)

    def _encode_items(
        self, items: Iterable[Any], limit: int, encode: Callable[[Any, int], Sized] | None = None
    ) -> Sized:
        """Encode a list. If it turns out to be large, the rest is written one item at a time, to save memory."""
        encode_item = encode or self._encode
        item_limit = limit

        def iter_encoded() -> Iterator[Sized]:
            for index, item in enumerate(items):
                try:
                    yield encode_item(item, item_limit)
                except _UnsupportedError as error:
                    if encode is None:
                        error.place.append(f"[{index}]")
                    raise

        encoded = iter_encoded()
        nodes = []
        size = 2
        for node, item_size in encoded:
            nodes.append(node)
            size += item_size
            if size > limit and not self._for_definition and self._secrets is None:  # Any item may be a secret.
                break
        if size <= limit or self._has_placeholder(nodes):
            return nodes, size
        item_limit = max(limit, _LINE_BYTES)
        length = 0
        is_nested = False
        is_pickled = False

        def write(file: IO[bytes]) -> None:
            nonlocal length, is_nested, is_pickled
            for node in itertools.chain(nodes, (node for node, _ in encoded)):
                line = _dump(node)
                length = length + 1
                is_nested = is_nested or '"stored"' in line
                is_pickled = is_pickled or (PICKLE_MARK in line and has_pickle(node))
                file.write(line.encode() + b"\n")

        reference, size = self._write("lines", write, is_secret=bool(self._secrets))
        return build_reference(
            reference[VALUE], "lines", length=length, nested=is_nested, has_pickle=is_pickled,
            identity=reference.get(IDENTITY),
        ), size  # fmt: skip

    def _encode_dict(self, value: dict[Any, Any], limit: int) -> Sized:
        is_plain = TAG not in value and all(type(key) is str and self._is_safe(key) for key in value)
        is_large = len(value) > max(_MAX_FIELDS, limit // 8)
        if not is_plain or is_large or (self._for_definition and [*value] != sorted(value)):
            return _wrap("dict", self._encode_items(value.items(), limit, self._encode_pair))
        return self._encode_fields(value, limit, "[{!r}]")

    def _encode_pair(self, pair: tuple[Any, Any], limit: int) -> Sized:
        try:
            (key, key_size) = self._encode(pair[0], limit)
            (item, item_size) = self._encode_named(*pair, limit)
        except _UnsupportedError as error:
            error.place.append(f"[{pair[0]!r:.60}]")
            raise
        return [key, item], key_size + item_size + 3

    def _encode_fields(self, fields: dict[str, Any], limit: int, place: str = ".{}") -> Sized:
        nodes = {}
        sizes = {}
        total = 2
        for key, item in fields.items():
            if self._secrets is not None:
                self._secrets.check(key, is_named=False)
            try:
                nodes[key], sizes[key] = self._encode_named(key, item, limit)
            except _UnsupportedError as error:
                error.place.append(place.format(key))
                raise
            total += sizes[key] + len(_quote(key)) + 1
        if total > limit and len(fields) <= _MAX_FIELDS:
            for key in sorted(sizes, key=sizes.__getitem__, reverse=True):
                if total > limit and sizes[key] > 4 * _REFERENCE_BYTES and not self._has_placeholder(nodes[key]):
                    nodes[key], size = self._store_node(nodes[key])
                    total += size - sizes[key]
        return (nodes, total) if total <= limit or self._has_placeholder(nodes) else self._store_node(nodes)

    def _store_node(self, node: Any) -> Sized:
        """Store a value that is already encoded."""
        nested = any(iter_references(node))
        is_list = isinstance(node, list)
        text = "".join(f"{_dump(item)}\n" for item in node) if is_list else _dump(node)
        details: dict[str, Any] = {"length": is_list and len(node), "nested": nested}
        details["has_pickle"] = PICKLE_MARK in text and has_pickle(node)
        details["is_secret"] = bool(self._secrets)
        return self._write("lines" if is_list else "json", lambda file: file.write(text.encode()), **details)

    def _write(self, value_format: str, writer: Writer, *, is_secret: bool = False, **details: Any) -> Sized:
        if is_secret or (self._has_identities and value_format in _JSON_FORMATS):
            return self._write_data(value_format, _collect(writer), is_secret=is_secret, **details)
        return build_reference(self._store.write(writer), value_format, **details), _REFERENCE_BYTES

    def _write_data(
        self, value_format: str, data: bytes, *, plain: bytes | None = None, is_secret: bool, **details: Any
    ) -> Sized:
        """Store some content so that keys see only its `plain` form, and those of the values to which it refers."""
        if plain is None:
            plain = _restore_identities(data) if value_format in _JSON_FORMATS else data
        if is_secret and self._secrets is not None and self._secrets.key:
            data = self._secrets.encrypt_file(data, is_nested=value_format in _JSON_FORMATS)
            self._secrets.add_encoded(_hash(plain))
        if plain != data:
            details[IDENTITY] = _hash(plain)
            self._has_identities = True
        digest = self._store.write(lambda file: file.write(data))
        return build_reference(digest, value_format, **details), _REFERENCE_BYTES

    def _has_placeholder(self, node: Any) -> bool:
        if not self._for_definition or not isinstance(node, (list, dict)):
            return False
        children = node.values() if isinstance(node, dict) else node
        return isinstance(node, Placeholder) or any(map(self._has_placeholder, children))

    def _encode_binary(
        self, value_format: str, writer: Writer, size: int, limit: int, *, is_secret: bool = False
    ) -> Sized:
        if size < limit // 2:
            text = binascii.b2a_base64(_collect(writer), newline=False).decode()
            if len(text) <= limit:
                if is_secret and self._secrets is not None:
                    self._secrets.add_encoded(text)
                return {TAG: value_format, VALUE: text}, len(text) + 30
        return self._write(value_format, writer, is_secret=is_secret)

    def _is_secret_data(self, data: bytes) -> bool:
        return self._secrets is not None and self._secrets.check_data(data, is_named=self._is_named)

    def _encode_other(self, value: Any, kind: type, limit: int) -> Sized:  # noqa: PLR0911 - one case for each kind
        if kind is bytes or kind is bytearray:
            is_secret = self._is_secret_data(value)
            sized = self._encode_binary("bytes", lambda file: file.write(value), len(value), limit, is_secret=is_secret)
            return sized if kind is bytes else _wrap("bytearray", sized)
        if kind in _SEQUENCES:
            # The order of a set differs between processes, but equal values must give equal cache keys.
            items = sorted(value, key=_get_sort_key) if kind in (set, frozenset) else value
            return _wrap(_SEQUENCES[kind], self._encode_items(items, limit), maxlen=getattr(value, "maxlen", None))
        if kind in _MAPPINGS:
            factory = getattr(value, "default_factory", None)
            if factory is not None and factory not in _FACTORIES.values():
                return self._pickle(value, limit)
            pairs = self._encode_items(value.items(), limit, self._encode_pair)
            return _wrap(_MAPPINGS[kind], pairs, factory=factory and factory.__name__)
        if (placeholder := self._get_placeholder(value)) is not None:
            return placeholder, _REFERENCE_BYTES
        package = kind.__module__.partition(".")[0]
        if package == "pathlib" and (captured := self._capture_path(value)) is not None:
            return captured, len(_dump(captured))
        if (binary := arrays.get_writer(value, package)) is not None:
            return self._encode_binary(*binary, limit)
        if (parts := _split_standard(value, kind, package) or arrays.split(value, package)) is not None:
            return self._tag(parts[0], parts[1], limit, **parts[2])
        return self._encode_object(value, kind, limit)

    def _pickle(self, value: Any, limit: int) -> Sized:
        kind = type(value)
        name = kind.__qualname__ if kind.__module__ == "builtins" else f"{kind.__module__}.{kind.__qualname__}"
        if isinstance(value, (Iterator, io.IOBase)):  # A copy would not advance with the original.
            advice = "return its path" if isinstance(value, io.IOBase) else "convert it with list(…)"
            raise _UnsupportedError(f"has the type {name}, which cannot be passed between tasks; {advice}")
        has_secret = False

        def reduce(item: Any) -> Any:
            nonlocal has_secret
            has_secret = has_secret or pickling.is_secret(item)
            return self._reduce(item)

        try:
            data = pickling.dump(value, reduce)
        except Exception as error:  # noqa: BLE001 - the value's classes can raise anything
            raise _UnsupportedError(
                f"has the type {name}, which cannot be pickled ({error}); "
                "create connections and locks in the task that uses them"
            ) from None
        details = {"class": re.sub(r"[^\w.]", "", name)}
        if has_secret and self._secret_key is None:
            raise _UnsupportedError(
                "is a secret, which only a workflow stores encrypted; let the worker read it from its own environment"
            )
        stored = pickling.add_python_tag(data)
        # A constant is trusted because its file is in the code package.
        limit = 0 if self._for_definition and limit != UNLIMITED else limit
        if has_secret and self._secret_key:
            if self._for_definition:
                details[PLAIN_DIGEST] = _hash(self._sign(data))
            stored = encrypt(self._secret_key, stored)
        is_secret = not has_secret and (self._has_secret_attribute(value) or self._is_secret_data(data))
        if limit == 0 and stored is not data and PLAIN_DIGEST not in details:
            node, size = self._write_data("pickle", self._sign(stored), plain=self._sign(data), is_secret=is_secret)
        else:
            parts = pickling.sign(self._pickle_key, stored), stored
            node, size = self._encode_binary(
                "pickle", lambda file: file.writelines(parts), len(stored), limit, is_secret=is_secret
            )
        return {**node, **details}, size + len(name) + 12

    def _has_secret_attribute(self, value: Any) -> bool:
        if self._secrets is None or type(attributes := getattr(value, "__dict__", None)) is not dict:
            return False
        texts = [(str(name), item) for name, item in attributes.items() if type(item) is str]
        return any([self._secrets.check(text, is_named=is_secret_name(name)) for name, text in texts])  # noqa: C419 - each is remembered

    def _sign(self, data: bytes) -> bytes:
        return pickling.sign(self._pickle_key, data) + data

    def _encode_object(self, value: Any, kind: Any, limit: int) -> Sized:
        tag = get_class_tag(kind)
        details = {}
        if tag is None or (name := self._get_class_name(kind)) is None:
            return self._pickle(value, limit)
        self.named_classes.add(kind)
        if tag == "enum":
            member = value.name if value.name in kind.__members__ else None
            try:
                return self._tag(tag, value.value, limit, **{"class": name, "name": member})
            except _UnsupportedError:
                return self._tag(tag, member, limit, **{"class": name, "name": member})
        if tag == "namedtuple":
            fields = value._asdict()
            details = {"fields": list(value._fields)}
        elif tag == "dataclass":
            names = [name for name in _list_dataclass_fields(kind) if hasattr(value, name)]
            fields = {**{name: getattr(value, name) for name in names}, **getattr(value, "__dict__", {})}
        else:
            fields = {name: value.__dict__[name] for name in kind.model_fields if name in value.__dict__}
            details = {"unset": sorted(fields.keys() - value.model_fields_set)}
            fields = {**fields, **(value.__pydantic_extra__ or {}), **(value.__pydantic_private__ or {})}
            if TAG in fields:
                return _wrap(tag, self._encode_dict(fields, limit), **details, **{"class": name})
        return _wrap(tag, self._encode_fields(fields, limit), **details, **{"class": name})


def to_plain_json(value: Any) -> Any:
    """Return a Python value as plain JSON, for a parameter or a command.

    Raises:
        SerializationError: If the value has no such form, as for a data frame.
    """
    return to_plain(Encoder(ConstantStore()).encode(value, UNLIMITED))


def _collect(writer: Writer) -> bytes:
    buffer = io.BytesIO()
    writer(buffer)
    return buffer.getvalue()


def _restore_identities(text: bytes) -> bytes:
    """Do to the JSON text of a value what `drop_encryption` does with `IDENTITY`."""
    return _IDENTITY_PATTERN.sub(rb"\g<1>\3\2", text)


def _hash(data: bytes) -> str:
    import hashlib

    return hashlib.sha256(data).hexdigest()


def _find_class_name(cls: type) -> str | None:
    try:
        return get_class_name(cls)
    except SerializationError:
        return None


@functools.lru_cache(maxsize=256)
def _list_dataclass_fields(cls: Any) -> list[str]:
    import dataclasses

    return [field.name for field in dataclasses.fields(cls)]


def _wrap(tag: str, inner: Sized, **details: Any) -> Sized:
    node = {TAG: tag, VALUE: inner[0]}
    size = inner[1] + len(tag) + 22
    for name, detail in details.items():
        if detail is not None:
            node[name] = detail
            size += len(name) + 4 + len(_quote(detail) if isinstance(detail, str) else _dump(detail))
    return node, size


def _get_sort_key(item: Any) -> tuple[str, Any]:
    is_ordered = type(item) in (str, int, bytes)
    return type(item).__name__, item if is_ordered else repr(item)


def _is_too_deep(node: Any) -> bool:
    """Return whether an encoded value is nested too deeply to be part of a message."""
    level = [node]
    for _ in range(_MAX_INLINE_DEPTH):
        containers = (
            item.values() if isinstance(item, dict) else item for item in level if isinstance(item, (dict, list))
        )
        if not (level := [child for container in containers for child in container]):
            return False
    return True


def get_class_tag(cls: Any) -> str | None:
    """Return the tag for the instances of a user's class, or `None` if they are not supported."""
    if not isinstance(cls, type):
        return None
    if (enum := sys.modules.get("enum")) is not None and issubclass(cls, enum.Enum):
        return "enum"
    if issubclass(cls, tuple) and hasattr(cls, "_fields"):
        return "namedtuple"
    if (pydantic := sys.modules.get("pydantic.main")) is not None and issubclass(cls, pydantic.BaseModel):
        return "pydantic"
    return "dataclass" if hasattr(cls, "__dataclass_fields__") else None


def _split_standard(value: Any, kind: type, package: str) -> arrays.Parts | None:  # noqa: PLR0911
    """Return the tag, the simpler value and the details that describe a value of the standard library."""
    name = kind.__name__
    if package == "pathlib":
        return "PurePath" if name.startswith("Pure") else "Path", str(value), {}
    if (package, name) in (("decimal", "Decimal"), ("uuid", "UUID")) or kind is complex:
        return name, str(value), {}
    if kind is range:
        return name, [value.start, value.stop, value.step], {}
    if package != "datetime":
        return None
    if name == "timedelta":
        return name, value.total_seconds(), {"exact": [value.days, value.seconds, value.microseconds]}
    if name in ("date", "time", "datetime"):
        zone = getattr(getattr(value, "tzinfo", None), "key", None)
        return name, value.isoformat(), {"zone": zone, "fold": getattr(value, "fold", 0) or None}
    return None


class Decoder:
    """Decodes values.

    Args:
        store: Where the stored values are.
        may_import: Whether the module of a class may be imported. A client does not let workers choose that.
        pickle_key: The key of the pickles that may be loaded.
        trusted_dir: A directory whose stored pickles may be loaded too.
        trusts_all: Whether all pickles may be loaded.
    """

    def __init__(
        self,
        store: ValueStore,
        *,
        may_import: bool = True,
        pickle_key: str = "",
        trusted_dir: str = "",
        trusts_all: bool = False,
    ) -> None:
        self._store = store
        self._may_import = may_import
        self._pickle_key = pickle_key
        self._trusted_dir = trusted_dir
        self._trusts_all = trusts_all
        self._classes: dict[tuple[str, str], Any] = {}

    def decode_definition(self, node: Any) -> Any:
        """Decode a value from a definition, in which the tag `data` may name a type.

        Raises:
            SerializationError: See `decode`.
        """
        if isinstance(node, list):
            return [self.decode_definition(item) for item in node]
        tag = get_tag(node)
        if tag is None and isinstance(node, dict):
            return {key: self.decode_definition(item) for key, item in node.items()}
        if tag is None or tag in ("result", "stored", "file"):
            return self.decode(node)
        if tag == "data":
            return convert(node[VALUE], node.get("as"))
        if tag == "parameter":
            with open(self._store.locate(node[VALUE]), "rb") as file:
                return convert(json.load(file), node.get("as"))
        return self._build(tag, self.decode_definition(node[VALUE]), node)

    def decode(self, node: Any) -> Any:  # noqa: PLR0911 - one case for each kind of node
        """Return the Python value for the result of a task.

        Raises:
            SerializationError: If the value is damaged, or if one of its files or classes is missing.
        """
        if isinstance(node, list):
            return [self.decode(item) for item in node]
        if not isinstance(node, dict):
            return node
        tag = get_tag(node)
        if tag is None:
            return {key: self.decode(item) for key, item in node.items()}
        if tag == "stored":
            return self._load(node)
        if tag == "optional":
            return self._decode_optional(node[VALUE])
        if tag == "file":
            return self._get_file(node)
        return self._build(tag, self.decode(node[VALUE]), node)

    def _decode_optional(self, nodes: Any) -> Any:
        try:
            return self.decode(nodes)
        except Exception:  # noqa: BLE001 - importing a class can raise anything
            return []

    def _load(self, reference: dict[str, Any]) -> Any:
        value_format = reference.get("format")
        path = self._store.locate(reference)
        with open(path, "rb") as stored:
            file = io.BytesIO(decrypt_file(stored.read())) if IDENTITY in reference else stored
            if value_format == "pickle":
                is_constant = bool(self._trusted_dir) and path.startswith(os.path.realpath(self._trusted_dir) + os.sep)
                return pickling.load(file.read(), self._pickle_key, is_trusted=self._trusts_all or is_constant)
            if value_format == "json":
                return self._parse(file.read())
            if value_format == "text":
                return _read_text(file) if file is stored else file.read().decode("utf-8", "surrogatepass")
            if value_format != "lines":
                return _read_binary(value_format, file)
            items = []
            while lines := file.readlines(CHUNK_BYTES):
                items += self._parse(b"[" + b",".join(lines) + b"]")
            return items

    def _parse(self, text: bytes) -> Any:
        return self.decode(json.loads(text)) if b'"$type"' in text else json.loads(text)

    def _get_file(self, node: dict[str, Any]) -> Any:
        """Return the path that the task returned if that file is still the same, and otherwise the stored copy."""
        from pathlib import Path

        original = node.get("path")
        if node.get("is_shared"):  # The values that version 0.2 has stored mark the files in the project like this.
            return Path(node["path"])
        is_present = isinstance(original, str) and (os.path.isfile(original) or os.path.isdir(original))
        if is_present and hash_tree(os.path.abspath(node["path"])) == get_digest(node[VALUE]):
            return Path(node["path"])
        return Path(self._store.locate(node[VALUE]))

    def _build(self, tag: str, value: Any, node: dict[str, Any]) -> Any:  # noqa: PLR0911 - one case for each kind
        if tag in _BUILDERS:
            return _BUILDERS[tag](value, node)
        if tag in _TEXT_TYPES:
            return getattr(importlib.import_module(_TEXT_TYPES[tag]), tag)(value)
        if tag in ("date", "time", "datetime", "timedelta"):
            return _build_time(tag, value, node)
        if tag == "pickle":
            return pickling.load(binascii.a2b_base64(value), self._pickle_key, is_trusted=self._trusts_all)
        if tag == "bytes" or tag in arrays.FORMATS:
            return _read_binary(tag, io.BytesIO(binascii.a2b_base64(value)))
        if tag in ("enum", "namedtuple", "dataclass", "pydantic"):
            return _build_object(self._find_class(tag, node["class"]), tag, value, node)
        return arrays.build(tag, value, node)

    def _find_class(self, tag: str, name: str) -> Any:
        if (tag, name) not in self._classes:
            cls = find_object(name, may_import=self._may_import)
            if get_class_tag(cls) != tag:
                raise SerializationError(f"{name} is not a class of the kind {tag}")
            self._classes[tag, name] = cls
        return self._classes[tag, name]


_TEXT_TYPES = {"Decimal": "decimal", "UUID": "uuid", "Path": "pathlib", "PurePath": "pathlib", "complex": "builtins"}
_BUILDERS: dict[str, Callable[[Any, dict[str, Any]], Any]] = {
    "result": lambda value, _: value,
    "escaped": lambda value, _: json.loads(value),
    "int": lambda value, _: int(value, 16),
    "float": lambda value, _: float(value),
    "range": lambda value, _: range(*value),
    "bytearray": lambda value, _: bytearray(value),
    "tuple": lambda value, _: tuple(value),
    "set": lambda value, _: set(value),
    "frozenset": lambda value, _: frozenset(value),
    "deque": lambda value, node: collections.deque(value, node.get("maxlen")),
    "dict": lambda value, _: dict(value),
    "OrderedDict": lambda value, _: collections.OrderedDict(value),
    "frozendict": lambda value, _: find_object("builtins:frozendict")(value),
    "Counter": lambda value, _: collections.Counter(dict(value)),
    "defaultdict": lambda value, node: collections.defaultdict(_FACTORIES.get(node.get("factory", "")), value),
}


def _read_text(file: IO[bytes]) -> str:
    import mmap

    # Decoding from a mapping avoids a second copy of the text in memory.
    with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as mapped:
        return str(mapped, "utf-8", "surrogatepass")


def _read_binary(value_format: Any, file: IO[bytes]) -> Any:
    return file.read() if value_format == "bytes" else arrays.read(value_format, file)


def _build_time(tag: str, value: Any, node: dict[str, Any]) -> Any:
    import datetime as dt

    if tag == "timedelta":
        return dt.timedelta(*node["exact"])
    found = getattr(dt, tag).fromisoformat(value)
    if "zone" in node:
        from zoneinfo import ZoneInfo

        found = found.replace(tzinfo=ZoneInfo(node["zone"]))
    return found.replace(fold=1) if node.get("fold") else found


def _build_object(cls: Any, tag: str, value: Any, node: dict[str, Any]) -> Any:
    """Restore an object without calling its constructor, which may validate or transform its fields again."""
    if tag == "enum":
        return cls[node["name"]] if "name" in node else cls(value)
    if tag == "namedtuple":
        return tuple.__new__(cls, [value[name] for name in cls._fields])
    found = object.__new__(cls)
    if tag == "dataclass":
        for name, item in value.items():
            object.__setattr__(found, name, item)
        return found
    fields = {name: value.pop(name) for name in cls.model_fields if name in value}
    private = {name: value.pop(name) for name in cls.__private_attributes__ if name in value}
    state = {
        "__dict__": fields,
        "__pydantic_fields_set__": {*fields, *value}.difference(node["unset"]),
        "__pydantic_extra__": value if cls.model_config.get("extra") == "allow" else None,
        "__pydantic_private__": private if cls.__private_attributes__ else None,
    }
    found.__setstate__(state)
    return found
