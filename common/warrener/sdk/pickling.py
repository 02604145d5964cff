"""Passes the values that have no other format, such as a trained model, with cloudpickle.

Unpickling runs code of the producer's choice, so a consumer must know who that is. A job therefore puts an HMAC in
front of its pickles. The scheduler derives the key from the project, the run's owner and the worker's pool, so a job
accepts exactly the pickles of jobs that have the same rights. The constants of a workflow are a part of its code, and
need no HMAC. Services never use this module.

A pickle that holds a secret, such as pydantic's `SecretStr`, is encrypted behind its HMAC, like a caller's state.

Bytecode crashes another minor version of Python. A stored pickle with a function's code is therefore followed by the
name of the Python that has written it. Digests leave that name out, because the code itself differs.
"""

from __future__ import annotations

import importlib
import io
import os
import sys
from collections.abc import Callable
from types import CodeType, FunctionType
from typing import Any

from warrener.sdk.conversion import find_object, get_module_name
from warrener.sdk.encoding import SerializationError
from warrener.sdk.job_protocol import get_python_tag
from warrener.sdk.state_encryption import MAGIC, decrypt

ALLOW_VARIABLE = "WARRENER_ALLOW_PICKLE"
DIRECTORY_REFERENCE = "."
"""Stands for the workflow's directory in a pickle."""
_MAC_BYTES = 32
_CODE_MARK = b"\x0d_restore_code"
"""Occurs in every pickle that has bytecode."""


def dump(value: Any, reduce: Callable[[Any], Any] = lambda _: NotImplemented) -> bytes:
    """Return the pickle of a value. `reduce` can override how any object in it is pickled.

    Raises:
        Exception: Whatever the value's classes raise.
    """
    buffer = io.BytesIO()
    create_pickler(buffer, reduce).dump(value)
    return buffer.getvalue()


def create_pickler(file: Any, reduce: Callable[[Any], Any], refer: Callable[[Any], Any] | None = None) -> Any:
    """Return a pickler with the `reduce` of `dump`. `refer` is its `persistent_id`."""
    from warrener.sdk.code_references import reduce_code

    script = get_module_name("__main__")

    class Pickler(importlib.import_module("cloudpickle").Pickler):  # type: ignore[misc]
        def reducer_override(self, item: Any) -> Any:
            if item is os.environ or item is os.environb:  # A copy would store the user's secrets.
                return getattr, (os, "environ" if item is os.environ else "environb")
            if isinstance(item, BaseException) and not has_own_format(item):
                return create_exception, item.__reduce__()[:2], vars(item)
            reduced = reduce(item)
            if isinstance(item, type) and item.__module__ == "__main__" != script and "<" not in item.__qualname__:
                return find_object, (f"{script}:{item.__qualname__}",)
            if reduced is NotImplemented and _is_notebook_method(item):
                reduced = reduce_code(item)
            if reduced is NotImplemented and isinstance(item, CodeType):
                return _restore_code, (self.dispatch_table[CodeType](item)[1], *_get_source(item))
            return super().reducer_override(item) if reduced is NotImplemented else reduced

    if refer is not None:
        Pickler.persistent_id = staticmethod(refer)
    return Pickler(file, protocol=5)


def add_python_tag(data: bytes) -> bytes:
    """Return the form in which a pickle is stored, which names this Python if there is bytecode in it."""
    return data + get_python_tag().encode() if _CODE_MARK in data else data


def check_python_tag(tag: str) -> None:
    """Raise `SerializationError` unless this Python can execute the bytecode of the one with some tag."""
    if tag != get_python_tag():
        raise SerializationError(
            f"a function was pickled by {tag}, but this process runs {get_python_tag()}; use an environment with the "
            "same version, start a new run, or move the function to the top level of a module"
        )


def _check_bytecode(data: bytes) -> None:
    if not data.endswith(b"."):  # A pickle itself ends with a full stop.
        check_python_tag(data[data.rfind(b"python") :][:20].decode(errors="replace"))


def is_secret(item: Any) -> bool:
    """Return whether the class of an object declares it a secret, in the way of pydantic."""
    return hasattr(type(item), "get_secret_value")


def has_own_format(error: BaseException) -> bool:
    """Return whether the class of an exception defines how it is pickled."""
    own = (base for base in type(error).__mro__ if base.__module__ != "builtins")
    return any(name in vars(base) for base in own for name in ("__reduce__", "__reduce_ex__"))


def create_exception(cls: Any, args: tuple[Any, ...]) -> BaseException:
    """Create an exception without its own constructor, whose parameters often differ from its `args`."""
    builtin = next(base for base in cls.__mro__ if base.__module__ == "builtins")
    error: BaseException = builtin.__new__(cls, *args)
    if args:  # The built-in constructor of `UnicodeError` needs some.
        builtin.__init__(error, *args)
    return error


def _is_notebook_method(item: Any) -> bool:
    """Return whether a job has got a method from a notebook. It must not take this job's variables along."""
    if not isinstance(item, FunctionType) or item.__globals__ is not vars(sys.modules["__main__"]):
        return False
    return "WARRENER_TASK" in os.environ and "." in item.__qualname__ and "<" not in item.__qualname__


def _get_source(code: CodeType) -> tuple[str, int, list[str]]:
    """Return a file name for some code that is the same in every process, its first line number, and its lines."""
    import dis
    import linecache

    last = max((line for _, line in dis.findlinestarts(code) if line), default=0)
    name = code.co_filename
    lines = linecache.getlines(name)[code.co_firstlineno - 1 : last]
    if not (name.startswith("<") and ": " in name):  # Otherwise it has been pickled before.
        is_file = name.endswith(".py") and "ipykernel" not in name
        function = getattr(code, "co_qualname", code.co_name).partition(".")[0]
        name = f"<{name.rpartition('/')[2] if is_file else 'cell'}: {function}>"
    return name, code.co_firstlineno, lines


def _restore_code(fields: tuple[Any, ...], name: str, first: int, lines: list[str]) -> CodeType:
    """Create a code object, and let tracebacks find its source. Cloudpickle alone would drop the file name."""
    import linecache

    known = [*linecache.getlines(name)]
    known += ["\n"] * (first - 1 - len(known))
    known[first - 1 : first - 1 + len(lines)] = lines
    linecache.cache[name] = (0, None, known, name)
    return CodeType(*fields).replace(co_filename=name)


def sign(key: str, data: bytes | memoryview) -> bytes:
    """Return the HMAC that precedes a pickle."""
    import hmac

    return hmac.digest(key.encode(), data, "sha256")


def load(signed: bytes, key: str, *, is_trusted: bool) -> Any:
    """Return the value of a pickle with its HMAC, if that is valid, or if the caller or the user trusts its origin.

    Raises:
        SerializationError: If the pickle is not accepted, or cannot be loaded here.
    """
    import hmac
    import pickle

    is_trusted = is_trusted or os.environ.get(ALLOW_VARIABLE, "").lower() in ("1", "true")
    if not (
        is_trusted or (key and hmac.compare_digest(signed[:_MAC_BYTES], sign(key, memoryview(signed)[_MAC_BYTES:])))
    ):
        raise SerializationError(
            "the value is a pickle from another owner, worker pool or host, and loading it can run any code; "
            f"if you trust its source, set {ALLOW_VARIABLE}=1 in the environment of the program or task that reads it"
        )
    script = get_module_name("__main__")

    class Unpickler(pickle.Unpickler):
        def find_class(self, module: str, name: str) -> Any:
            return super().find_class("__main__" if module == script else module, name)

    file = io.BytesIO(signed)
    file.seek(_MAC_BYTES)
    if signed.startswith(MAGIC, _MAC_BYTES):
        file = io.BytesIO(decrypt(file.read()))
    _check_bytecode(file.getvalue())
    try:
        return Unpickler(file).load()
    except Exception as error:
        version = f"{sys.version_info[0]}.{sys.version_info[1]}"
        raise SerializationError(
            f"the pickled value cannot be loaded with the packages of this Python {version} "
            f"({type(error).__name__}: {error}); use the same environment as the task that returned it"
        ) from error


def load_with_references(data: bytes, directory: str = "") -> Any:
    """Return the value of a stored pickle from `warrener.sdk.variables.dump`, which is a part of the workflow's code.

    Raises:
        Exception: If the value's classes or its key are missing here.
    """

    class Unpickler(importlib.import_module("pickle").Unpickler):  # type: ignore[misc]
        def persistent_load(self, reference: tuple[str, str, list[str]]) -> str:
            name, digest, parts = reference
            if name == DIRECTORY_REFERENCE:
                return directory.join(parts)
            text = os.environ.get(name, "")  # Version 0.3 stored only the name of a variable, and a part of a digest.
            if not importlib.import_module("hashlib").sha256(os.fsencode(text)).hexdigest().startswith(digest):
                raise SerializationError(f"it needs the earlier value of the environment variable {name}")
            return text.join(parts)

    data = decrypt(data)
    _check_bytecode(data)
    return Unpickler(io.BytesIO(data)).load()
