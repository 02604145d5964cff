"""The values and the files that pass through a workflow function.

A call's arguments are encoded when the call is made, so that later changes to them have no effect. A future among them
is a placeholder until the call is sent, and its value then goes to the task without being decoded here.

In the project, a path is only a name, and nothing here copies or restores what a function has written there. The
outputs of a command are copied to the function's directory only when the function uses one of their paths, or when an
older file is there that could be mistaken for them.
"""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any, Generic, Protocol, TypeVar

from warrener.sdk.encoding import (
    CODE_ARGUMENT,
    TAG,
    VALUE,
    SerializationError,
    drop_encryption,
    drop_hidden_arguments,
    get_digest,
    get_tag,
    has_pickle,
    iter_references,
    strip_previews,
    to_readable,
    wrap_result,
)
from warrener.sdk.futures import Future
from warrener.sdk.state_encryption import get_job_key
from warrener.sdk.storage import ConstantStore, ValueStore, build_reference
from warrener.sdk.values.secret_arguments import ArgumentSecrets
from warrener.sdk.values.serialization import INLINE_BYTES, INLINE_ITEM_BYTES, UNLIMITED, Decoder, Encoder, Placeholder
from warrener.sdk.variables import is_code
from warrener.sdk.workflow_function.task_fields import escape, iter_leaves

T = TypeVar("T")
Source = tuple[int, str]
"""The number of a task, and the digest of the manifest of its outputs."""

MAX_STATE_BYTES = 48 * 1024
_MAX_WORD_LENGTH = 1_000


class ValueHost(Protocol):
    """Gives a workflow function the files of its run."""

    def fetch(self, node: Any, source: Source) -> None:
        """Put the stored values to which an encoded value refers into the directory of the fetched values."""

    def deliver(self, sources: Sequence[Source], paths: Sequence[str], outputs: Sequence[str]) -> None:
        """Make some paths of the current directory what these tasks have left there. They have declared `outputs`."""


class OutputIndex(Generic[T]):
    """Finds the calls that write a path. An output with a `*` counts as the directory in which its pattern starts."""

    def __init__(self) -> None:
        self._writers = dict[str, list[T]]()
        self._below = dict[str, list[T]]()
        self._beside = dict[str, list[T]]()

    def add(self, call: T, paths: Iterable[str]) -> None:
        paths = [*paths]
        for path in paths:
            stem = to_relative(path)
            while stem != (stem := os.path.splitext(stem)[0]):
                self._beside.setdefault(stem, []).append(call)
        for path in {os.path.dirname(path.partition("*")[0]) if "*" in path else to_relative(path) for path in paths}:
            self._writers.setdefault(path, []).append(call)
            for parent in _iter_parents(path):
                self._below.setdefault(parent, []).append(call)

    def find_companions(self, patterns: Iterable[str]) -> list[T]:
        """Return the writers of the files `X.*`, for each path `X` that matches one of some paths or patterns."""
        found: list[T] = []
        for pattern in map(to_relative, patterns if self._beside else ()):
            stems = (
                [stem for stem in self._beside if fnmatchcase(stem, pattern.replace("**/", "*"))]
                if "*" in pattern
                else [pattern]
            )
            found += (call for stem in stems for call in self._beside.get(stem, ()))
        return found

    def find(self, paths: Iterable[str], patterns: Iterable[str], *, with_undeclared: bool = False) -> list[T]:
        """Return the writers of `paths`, of their directories, and of what matches `patterns` or is below them."""
        found = [*self._writers.get("", ())] if with_undeclared else []
        for path in map(to_relative, paths if self._writers else ()):
            for name in (path, *_iter_parents(path)):
                found += self._writers.get(name, ()) if name else ()
        for pattern in map(to_relative, patterns if self._writers else ()):
            found += self._below.get(pattern, ())
            for names in (self._writers, self._below) if "*" in pattern else ():
                matches = (name for name in names if name and fnmatchcase(name, pattern.replace("**/", "*")))
                found += (call for name in matches for call in names[name])
        return [*dict.fromkeys(found)]


def to_relative(path: str) -> str:
    """Return the normal form of a path, which is relative if it is in the current directory."""
    return os.path.normpath(path).removeprefix(f"{os.getcwd()}/") if path else ""


def _iter_parents(path: str) -> Iterator[str]:
    while path := path.rpartition("/")[0]:
        yield path


class _RecordingStore(ValueStore):
    """Lists the digests of what it has stored."""

    def __init__(self, directory: str, fetched: str) -> None:
        super().__init__(directory, [fetched])
        self.written: list[str] = []

    def commit(self, staging: str, digest: str) -> str:
        self.written.append(digest)
        return super().commit(staging, digest)


class _ResultDecoder(Decoder):
    """Gives the function the stored copy of a file from a task's private directory."""

    def _get_file(self, node: dict[str, Any]) -> Any:
        return super()._get_file(node) if node.get("is_shared") else Path(self._store.locate(node[VALUE]))


class CallValues:
    """Encodes the arguments of a workflow function's calls, and decodes their results.

    Args:
        host: Fetches the results.
        directory: Where the large arguments are stored. The worker takes them from there after each turn.
        fetched_dir: Where the host puts the stored values of results.
        pickle_key: See `warrener.sdk.pickling`.
        secret_key: Encrypts the secrets among the arguments. A dry run stores none, and needs no key.

    Attributes:
        masks: The secrets that the function has passed to its calls.
        max_result_bytes: The size above which the workflow's result is stored.
        provide_path: Is called when the function uses the path of a command's output.
    """

    def __init__(
        self, host: ValueHost, directory: str, fetched_dir: str, pickle_key: str, secret_key: str = ""
    ) -> None:
        self._secret_key = secret_key
        self.masks = set[str]()
        self.max_result_bytes = INLINE_BYTES
        self._host = host
        self._fetched_dir = os.path.realpath(fetched_dir)
        self.pickle_key = pickle_key
        self._store = _RecordingStore(directory, fetched_dir)
        self._fetched = ValueStore(fetched_dir)
        self.provide_path: Callable[[str], None] = lambda _: None
        owner = self

        class OutputPath(type(Path())):  # type: ignore[misc]
            def __fspath__(self) -> str:
                owner.provide_path(str(self))
                return str(self)

            def __reduce__(self) -> Any:
                return Path, (str(self),)

            def __deepcopy__(self, _: object) -> Any:
                return self

        OutputPath.__module__ = "pathlib"
        OutputPath.__name__ = type(Path()).__name__
        self.create_path: Callable[[str], Path] = OutputPath

    # ── Arguments ──

    def encode_arguments(
        self, arguments: Mapping[str, Any], on_future: Callable[[Future[Any]], object], *,
        is_stored: bool, is_for_caller: bool = False, is_call: bool = False,
    ) -> dict[str, Any]:  # fmt: skip
        """Return the `nodes` of some arguments, their `paths`, stored `values`, `code` and `secrets`.

        Their futures are reported. Unless `is_stored`, the result only serves to identify the call.

        Raises:
            SerializationError: If an argument cannot be passed on.
        """
        paths = list[str]()
        code = dict[int, Any]()

        def note_code(item: Any) -> Any:
            for one in (type(item), item) if is_code(item) else (type(item),):
                code[id(one)] = one
            return NotImplemented

        def get_placeholder(item: Any) -> Placeholder | None:
            if not isinstance(item, Future):
                return None
            on_future(item)
            return Placeholder({TAG: "future", VALUE: item.call.name, "signature": item.call.signature})

        def capture_path(path: Any) -> dict[str, Any] | None:
            paths.append(str(path))
            is_copy = str(path).startswith(f"{self._fetched_dir}/") and os.path.exists(str(path))
            return {TAG: "file", VALUE: self._store.add_path(str(path), link=False)} if is_copy else None

        self._store.written = values = list[str]()
        secrets = ArgumentSecrets(self._secret_key) if is_call else None
        encoder = Encoder(
            self._store if is_stored else ConstantStore(),
            get_placeholder=get_placeholder,
            capture_path=capture_path,
            for_definition=True,
            pickle_key=self.pickle_key,
            secret_key=get_job_key(is_for_caller=is_for_caller),
            reduce=note_code,
            secrets=secrets,
        )
        nodes = {}
        # The parts of a value are stored from a smaller size than the whole.
        limit = INLINE_ITEM_BYTES + (self.max_result_bytes - INLINE_BYTES if is_for_caller else 0)
        for name, value in arguments.items():
            nodes[name] = encoder.encode(
                value, limit, name=f"the argument {name}" if name else "the result", parameter=name
            )
        self._store.written = []
        self.masks.update(secrets.masks if secrets else ())
        found = [*code.values(), *encoder.named_classes]
        return {"nodes": nodes, "paths": paths, "values": values, "code": found, "secrets": secrets}

    def store(self, data: bytes) -> dict[str, Any]:
        """Store some bytes for `add_hidden_arguments`, and return the reference to them."""
        return build_reference(self._store.write(lambda file: file.write(data)), "bytes")

    def add_hidden_arguments(self, arguments: dict[str, Any], nodes: Mapping[str, Any]) -> None:
        """Add some encoded values to the result of `encode_arguments`."""
        arguments["nodes"].update(nodes)
        arguments["values"] += map(get_digest, iter_references([*nodes.values()]))

    def identify(self, arguments: Mapping[str, Any]) -> Any:
        """Return what must be equal in the encoded arguments of two calls that do the same work."""
        nodes = drop_encryption(arguments["nodes"])
        return _replace_tags(nodes, lambda node: node["signature"] if node[TAG] == "future" else None)

    def has_pickles(self, arguments: Mapping[str, Any]) -> bool:
        """Return whether some encoded arguments may contain a pickle."""
        text = json.dumps(arguments["nodes"])
        return '"pickle"' in text or '"nested"' in text

    def describe(self, arguments: Mapping[str, Any]) -> str:
        """Return some encoded arguments as a short text."""
        nodes = _replace_tags(arguments["nodes"], lambda node: f"<{node[VALUE]}>" if node[TAG] == "future" else None)
        if secrets := arguments["secrets"]:
            nodes = {name: secrets.mask(node) for name, node in nodes.items()}
        return ", ".join(f"{name}={to_readable(node)!r:.80}" for name, node in nodes.items() if name[:2] != "__")

    def list_words(self, arguments: Mapping[str, Any]) -> list[str]:
        """Return the possible paths in some encoded arguments."""
        nodes = drop_hidden_arguments(arguments["nodes"])
        nodes = _replace_tags(nodes, lambda node: [] if node[TAG] == "future" else None)
        texts = (leaf for leaf in iter_leaves(nodes) if isinstance(leaf, str) and len(leaf) <= _MAX_WORD_LENGTH)
        return [*arguments["paths"], *(text for text in texts if "*" not in text and "\0" not in text)]

    def complete_arguments(
        self, arguments: Mapping[str, Any], get_result: Callable[[str], tuple[bool, Any]]
    ) -> tuple[dict[str, Any], list[str]]:
        """Return the `kwargs` of a job, and the digests of the values that are stored here for them.

        `get_result` takes the name of a future's call, and returns whether its result is encoded, and that result.
        """
        values = [*arguments["values"]]

        def fill(node: dict[str, Any]) -> Any:
            if node[TAG] != "future":
                return None
            is_encoded, result = get_result(node[VALUE])
            if not is_encoded:
                encoded = self.encode_arguments({"result": result}, id, is_stored=True)
                result = encoded["nodes"]["result"]
                values.extend(encoded["values"])
            return {TAG: "result", VALUE: strip_previews(result)}

        nodes = _replace_tags(arguments["nodes"], fill)
        encoder = Encoder(self._store, secrets=arguments["secrets"])
        self._store.written = values
        # Workers and schedulers must see which files the code names.
        nodes |= {name: encoder.shrink(node, INLINE_BYTES) for name, node in nodes.items() if name != CODE_ARGUMENT}
        self._store.written = []
        return _escape_templates(arguments["secrets"].hide(nodes, wrap_result)), values

    # ── Results ──

    def decode(self, node: Any, source: Source | None) -> Any:
        """Return the Python value of a task's result."""
        references = [*iter_references(node)]
        if references and source is not None:
            self._host.fetch(node, source)
        try:
            return _ResultDecoder(self._fetched, pickle_key=self.pickle_key).decode(node)
        finally:
            for reference in (one for one in references if one.get("format") != "file"):
                shutil.rmtree(os.path.join(self._fetched_dir, get_digest(reference)), ignore_errors=True)

    def encode_result(self, value: Any) -> dict[str, Any]:
        """Return the `result` of a workflow with its stored `values`. The outputs that it names are delivered."""
        from warrener.sdk.values.previews import add_previews

        encoded = self.encode_arguments({"": value}, id, is_stored=True, is_for_caller=True)
        for path in encoded["paths"]:
            self.provide_path(path)
        self._store.written = encoded["values"]
        node = Encoder(self._store).shrink(encoded["nodes"][""], self.max_result_bytes)
        add_previews(node, value)
        return {"result": node, "values": encoded["values"]}

    def encode_exception(self, encode: Callable[[ValueStore], Any]) -> dict[str, Any]:
        """Return the `exception` of a workflow, which `encode` writes to a store, with its stored `values`."""
        self._store.written = []
        return {"exception": encode(self._store), "values": self._store.written}

    def encode_state(self, state: Mapping[str, Any]) -> Any:
        """Return the JSON form of a workflow's state, or raise `SerializationError` if it is too large or pickled."""
        node = Encoder(ConstantStore()).encode(state, UNLIMITED, name="the state")
        if has_pickle(node):
            raise SerializationError(
                "the state has an object that would be pickled, so the runs of other users could not load it; "
                "keep plain data or a path in it instead"
            )
        if (size_bytes := len(json.dumps(node))) > MAX_STATE_BYTES:
            raise SerializationError(
                f"the state has {size_bytes:,} bytes (limit: {MAX_STATE_BYTES:,}); keep a path in it instead"
            )
        return node


def _replace_tags(node: Any, replace: Callable[[dict[str, Any]], Any]) -> Any:
    """Return an encoded value in which each tag is replaced, unless `replace` returns None for it."""
    if isinstance(node, list):
        return [_replace_tags(item, replace) for item in node]
    if not isinstance(node, dict):
        return node
    if get_tag(node) is not None and (replaced := replace(node)) is not None:
        return replaced
    return {key: _replace_tags(item, replace) for key, item in node.items()}


def _escape_templates(node: Any) -> Any:
    if isinstance(node, dict):
        return {key: _escape_templates(item) for key, item in node.items()}
    if isinstance(node, list):
        return [_escape_templates(item) for item in node]
    return escape(node) if isinstance(node, str) and ("{{" in node or "{%" in node) else node
