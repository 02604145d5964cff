"""Carries an exception to the workflow function or the program that has made the call, in the same way as a result.

An encoded exception has a `value`, which is inline or stored like any other, and also the names of its `classes`, its
`message` and the end of its `traceback`. These three suffice to raise something similar if the value is lost.

The value has one *record* for the exception, and one for each exception to which it refers, such as its cause. Every
argument and attribute in a record is encoded by itself, so one that cannot be pickled or loaded costs only itself.
Constructors are not called, because their parameters often differ from an exception's `args`.
"""

from __future__ import annotations

import io
import subprocess
import sys
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from types import MemberDescriptorType
from typing import Any

from warrener.sdk import pickling
from warrener.sdk.conversion import find_object, get_module_name
from warrener.sdk.encoding import MIN_SECRET_PART_CHARS, TAG, VALUE
from warrener.sdk.redaction import SecretRedactor
from warrener.sdk.values.serialization import INLINE_ITEM_BYTES, Encoder

CLASSES_BY_CAUSE: dict[str, type[BaseException]] = {
    "exit": subprocess.CalledProcessError,
    "oom": MemoryError,
    "timeout": TimeoutError,
}
"""What `build_exception` creates for the failures in which no function has raised anything."""

_MAX_TEXT_LENGTH = 2_000
_MAX_CLASSES = 100
_LEFT_OUT = {TAG: "optional", VALUE: []}


def list_class_names(cls: type) -> list[str]:
    """Return `module:qualname` for a class and for each of its bases, the nearest first."""
    return [f"{get_module_name(base.__module__)}:{base.__qualname__}" for base in cls.__mro__]


def encode_exception(
    error: BaseException,
    traceback_text: str,
    encoder: Encoder,
    *,
    limit: int = INLINE_ITEM_BYTES,
    secrets: Iterable[str] = (),
) -> dict[str, Any]:
    """Return the JSON form of an exception.

    Args:
        error: The exception.
        traceback_text: Its traceback as people should see it.
        encoder: Signs the pickles, and stores what is larger than `limit` bytes.
        limit: See `Encoder.encode`.
        secrets: The values that are masked wherever they occur.
    """
    writer = _RecordWriter(encoder, limit, secrets)
    notes = "".join(f"{note}\n" for note in vars(error).get("__notes__", ()))
    traceback_text = writer.mask_text(traceback_text.removesuffix(notes))  # The exception keeps its notes.
    encoded: dict[str, Any] = {
        "classes": list_class_names(type(error))[:_MAX_CLASSES],
        "message": _clean(writer.mask_text(_get_message(error))[:_MAX_TEXT_LENGTH]),
        "traceback": _clean(traceback_text[-_MAX_TEXT_LENGTH:]),
    }
    with suppress(Exception):  # The disk may be full, which must not hide the exception.
        value = {"records": writer.write(error), "traceback": encoder.encode(traceback_text, limit)}
        encoded[VALUE] = encoder.shrink(value, limit)
    return encoded


class _RecordWriter:
    """Encodes the records of an exception. A *part* of one is `{"record": index}`, or a value that may be left out."""

    def __init__(self, encoder: Encoder, limit: int, secrets: Iterable[str]) -> None:
        self._encoder = encoder
        self._limit = limit
        redactor = SecretRedactor(secrets)
        self.mask_text = redactor.redact_text
        self._secrets = redactor.values
        self._errors: list[BaseException] = []
        self._indexes: dict[int, int] = {}

    def write(self, error: BaseException) -> list[dict[str, Any]]:
        self._add(error)
        records: list[dict[str, Any]] = []
        while len(records) < len(self._errors):
            records.append(self._describe(self._errors[len(records)]))
        return records

    def _add(self, error: BaseException) -> int:
        if id(error) not in self._indexes:
            self._indexes[id(error)] = len(self._errors)
            self._errors.append(error)
        return self._indexes[id(error)]

    def _describe(self, error: Any) -> dict[str, Any]:
        attributes = _list_attributes(error)
        args = error.args
        record: dict[str, Any] = {
            "classes": list_class_names(type(error))[:_MAX_CLASSES],
            "class": self._encode_value(type(error)),
            "message": self._encode_value(_get_message(error)),
        }
        if is_group(type(error)):
            record["members"] = [self._add(member) for member in error.exceptions]
            args = [error.message]
            del attributes["message"], attributes["exceptions"]
        elif pickling.has_own_format(error):
            record["whole"] = self._encode_value(error)
        if _is_http_error(error):
            attributes.pop("_closer", None)  # It belongs to this process's stream.
            with suppress(Exception):
                record["body"] = self._encode_value(error.fp.read())
        record["args"] = [self._encode_part(argument) for argument in args]
        record["attributes"] = [[name, self._encode_part(value)] for name, value in attributes.items()]
        return record

    def _encode_part(self, value: Any) -> Any:
        return {"record": self._add(value)} if isinstance(value, BaseException) else self._encode_value(value)

    def _encode_value(self, value: Any) -> Any:
        try:
            return {TAG: "optional", VALUE: [self._encoder.encode(self._mask(value), self._limit)]}
        except Exception:  # noqa: BLE001 - the value's classes can raise anything
            return _LEFT_OUT

    def _mask(self, value: Any) -> Any:
        """Return a value without secrets, such as the header of an HTTP request. Raise `ValueError` if that fails."""
        if type(value) is str:
            return self.mask_text(value)
        if not self._secrets:
            return value
        import pickle

        original = pickling.dump(value)
        masked = original
        for secret in self._secrets:
            encoded = secret.encode("utf-8", "surrogatepass")
            if len(secret) < MIN_SECRET_PART_CHARS and encoded in masked:
                raise ValueError("so short a text may also be a part of a number or of the pickle's structure")
            masked = masked.replace(encoded, b"*" * len(encoded))  # A pickle records the length of each string.
        return value if masked == original else pickle.loads(masked)  # noqa: S301 - this process has written it


def _list_attributes(error: BaseException) -> dict[str, Any]:
    """Return what an exception has in its dictionary and in its slots, such as `errno`, and its cause and context."""
    attributes = {name: getattr(error, name) for name in ("__cause__", "__context__")}
    for name, slot in _list_slots(type(error)).items():
        with suppress(AttributeError):
            value = slot.__get__(error)
            # A built-in slot that is empty reads as None, but a stored None would appear in the message.
            if value is not None or slot.__objclass__.__module__ != "builtins":
                attributes[name] = value
    if isinstance(error, AttributeError):
        attributes.pop("obj", None)  # It only serves to suggest a name, and Python does not pickle it either.
    return {**attributes, **vars(error)}


def _list_slots(cls: type) -> dict[str, Any]:
    members = (item for base in reversed(cls.__mro__) for item in vars(base).items())
    return {name: one for name, one in members if isinstance(one, MemberDescriptorType) and name != "__weakref__"}


def is_group(cls: type) -> bool:
    """Return whether a class is an exception group, which Python has from version 3.11 on."""
    return any(base.__name__ == "BaseExceptionGroup" and base.__module__ == "builtins" for base in cls.__mro__)


def _is_http_error(error: BaseException) -> bool:
    """Return whether an exception is urllib's, which is also the open stream with the body of the response."""
    module = sys.modules.get("urllib.error")
    return module is not None and isinstance(error, module.HTTPError)


def _get_message(error: BaseException) -> str:
    with suppress(Exception):
        return str(error)
    return ""


def _clean(text: str) -> str:
    return text.encode("utf-8", "replace").decode().replace("\0", "")


class _RecordReader:
    """Creates exceptions from decoded records, in which a value is a list that is empty if it was left out."""

    def __init__(self, records: list[dict[str, Any]]) -> None:
        self._records = records
        self._errors: dict[int, Any] = {}
        self.missing: list[str] = []
        """The names of the first exception's attributes that were left out."""

    def read(self) -> BaseException:
        for index in range(len(self._records)):
            self._fill(index)
        error: BaseException = self._errors[0]
        return error

    def _get(self, index: int) -> Any:
        if index not in self._errors:
            self._errors[index] = self._create(self._records[index])
        return self._errors[index]

    def _create(self, record: dict[str, Any]) -> BaseException:
        for whole in record.get("whole", ()):
            if isinstance(whole, BaseException):
                return whole
        if "members" in record:
            message = "".join(record["args"][0])
            members = [self._get(index) for index in record["members"]]
            return _create_nearest(record["class"], record["classes"], (message, members))
        return _create_nearest(record["class"], record["classes"], ())

    def _fill(self, index: int) -> None:
        record = self._records[index]
        error = self._get(index)
        args = [self._resolve(part) for part in record["args"]]
        is_same_class = list_class_names(type(error))[0] == record["classes"][0]
        if "members" not in record:
            error.args = tuple(one for (one,) in args) if is_same_class and all(args) else tuple(record["message"])
        if _is_http_error(error):
            body = io.BytesIO(b"".join(record.get("body", ())))
            sys.modules["urllib.error"].HTTPError.__init__(error, "", 0, "", None, body)
        slots = _list_slots(type(error))
        for name, part in record["attributes"]:
            values = self._resolve(part)
            if not values and index == 0 and name not in vars(error):
                self.missing.append(name)
            elif values and (name in slots or name in ("__cause__", "__context__")):
                with suppress(AttributeError):  # It is read-only.
                    BaseException.__setattr__(error, name, values[0])
            elif values:
                vars(error)[name] = values[0]

    def _resolve(self, part: Any) -> list[Any]:
        return [self._get(part["record"])] if isinstance(part, dict) else list(part)


def _create_nearest(loaded: list[Any], names: Iterable[str], args: tuple[Any, ...]) -> BaseException:
    """Create an exception of the class that was loaded, or else of the nearest one that this process has imported."""
    classes = [*loaded]
    for name in names:
        with suppress(Exception):  # A worker must not choose what is imported.
            classes.append(find_object(name, may_import=False))
    for cls in classes:
        with suppress(Exception):
            if issubclass(cls, BaseException):
                return pickling.create_exception(cls, args)
    return Exception(*args)


def decode_exception(encoded: Mapping[str, Any], origin: str, decode: Callable[[Any], Any]) -> BaseException:
    """Return the exception that `encode_exception` has encoded, with its traceback as a note.

    Args:
        encoded: Its JSON form.
        origin: What has raised it, such as `the task load`.
        decode: Returns the Python value for its `value`, after fetching the stored values to which that refers.
    """
    try:
        value = decode(encoded[VALUE])
        reader = _RecordReader(value["records"])
        error = reader.read()
        traceback_text = value["traceback"]
        remark = f" (without {', '.join(reader.missing)}, which could not be passed on)" if reader.missing else ""
    except Exception:  # noqa: BLE001 - the value may be gone, and any job can forge one
        error = _create_nearest([], encoded.get("classes") or (), (encoded.get("message", ""),))
        traceback_text = encoded.get("traceback")
        remark = " (without its attributes, which could not be passed on)"
    add_note(error, f"\nIt was raised by {origin}{remark}:\n{traceback_text}".rstrip())
    return error


def add_note(error: BaseException, note: str) -> None:
    """Do what `BaseException.add_note` does from Python 3.11 on."""
    vars(error)["__notes__"] = [*vars(error).get("__notes__", ()), note]


def build_exception(end: Mapping[str, Any], command: str, decode: Callable[[Any], Any]) -> BaseException:
    """Return the exception for the `CallEnd` of a call that has failed. `command` is its script, if it has one."""
    cause = end.get("cause")
    message = str(end.get("message"))
    if isinstance(encoded := end.get("exception"), dict):
        return decode_exception(encoded, f"the task {end['name']}", decode)
    if cause == "exit" and command:
        return subprocess.CalledProcessError(end.get("exit_code") or 1, command, stderr=message.partition("\n")[2])
    if cause in ("oom", "timeout") or end["state"] == "expired":
        return CLASSES_BY_CAUSE["oom" if cause == "oom" else "timeout"](f"{end['name']}: {message}")
    if end["state"] == "invalid":
        return ValueError(f"{end['name']}: {message}")
    from warrener.core.errors import FailureCause, TaskFailedError

    known = next((one for one in FailureCause if one == cause), FailureCause.ERROR)
    return TaskFailedError(known, f"{end['name']}: {message}", exit_code=end.get("exit_code"))
