"""Gives a task the logging configuration of its caller, and shows the project's own records if there is none.

A configuration maps the name of each logger to its settings, as plain values and pickles. Libraries install their own
handlers when they are imported, so only the levels of their loggers travel. Nothing here imports `logging` unless the
user's code has done so, because that would add several milliseconds to every job.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any

from warrener.sdk.encoding import SerializationError
from warrener.sdk.introspection.user_modules import is_user_module

_ROOT = ""
_STREAMS = ("stdout", "stderr")


class _DefaultLevel(int):
    """The root logger's level as long as nobody has set one."""


def show_own_records() -> None:
    """Send the records of the project's loggers to stderr from the level INFO upwards, until logging is configured.

    A library's loggers keep their level, because their records can hold credentials, as the URLs of httpx do.
    """
    logging: Any = sys.modules.get("logging")
    if logging is None or logging.root.handlers or type(logging.root.level) is not int:
        return
    logging.lastResort = _create_fallback()
    logging.lastResort.setFormatter(logging.Formatter("%(levelname)s %(name)s: %(message)s"))
    if logging.root.level != logging.WARNING:
        return
    original = logging.Logger.getEffectiveLevel

    # Setting the level of these loggers instead would override what the function configures later.
    def get_effective_level(logger: Any) -> int:
        level: int = original(logger)
        is_unconfigured = type(level) is _DefaultLevel and all(map(_find_stream, logging.root.handlers))
        return int(logging.INFO if is_unconfigured and _is_own(logger) else level)

    logging.Logger.getEffectiveLevel = get_effective_level
    logging.root.setLevel(_DefaultLevel(logging.WARNING))


def _create_fallback() -> Any:
    """Return a handler for the task's log, which is stored, and so gets only the warnings of libraries."""
    logging = sys.modules["logging"]
    handler = logging.StreamHandler()
    handler.addFilter(lambda record: record.levelno >= logging.WARNING or _is_own(logging.getLogger(record.name)))
    return handler


def _is_own(logger: Any) -> bool:
    package = sys.modules.get(logger.name.partition(".")[0])
    if logger.parent is None or package is not None:
        return logger.parent is None or _is_users_package(package)
    modules = filter(is_user_module, [*sys.modules.values()])
    own = {value.name for module in modules for value in [*vars(module).values()] if type(value) is type(logger)}
    return any(f"{logger.name}.".startswith(f"{name}.") for name in own)


def _is_users_package(package: Any) -> bool:
    if getattr(package, "__file__", None) or is_user_module(package):
        return is_user_module(package)
    prefix = f"{package.__name__}."  # It may be a namespace package.
    return any(is_user_module(module) for name, module in [*sys.modules.items()] if name.startswith(prefix))


def describe_loggers() -> dict[str, dict[str, Any]]:
    """Return the settings of this process's loggers that are not the defaults."""
    logging: Any = sys.modules.get("logging")
    if logging is None:
        return {}
    loggers = {**logging.root.manager.loggerDict, _ROOT: logging.root}
    found = {name: _describe_logger(logger) for name, logger in loggers.items() if isinstance(logger, logging.Logger)}
    if logging.root.manager.disable:
        found[_ROOT]["disable"] = logging.root.manager.disable
    if logging.getLogRecordFactory() is not logging.LogRecord:
        found[_ROOT]["factory"] = _pickle(logging.getLogRecordFactory())
    return {name: settings for name, settings in found.items() if settings}


def describe_changes(before: Mapping[str, Mapping[str, Any]]) -> dict[str, dict[str, Any]]:
    """Return the settings of the loggers that differ from an earlier result of `describe_loggers`."""
    now = describe_loggers()
    return {name: now.get(name, {}) for name in sorted({*now, *before}) if now.get(name) != before.get(name)}


def _describe_logger(logger: Any) -> dict[str, Any]:
    default_level = sys.modules["logging"].WARNING if logger.parent is None else 0
    settings = {"level": logger.level if logger.level != default_level else None, "disabled": logger.disabled or None}
    if (logger.handlers or logger.filters or not logger.propagate) and not _is_librarys(logger):
        settings |= {
            "handlers": [*filter(None, map(_describe_handler, logger.handlers))] or None,
            "filters": _describe_filters(logger) or None,
            "propagate": None if logger.propagate else False,
        }
    return {name: value for name, value in settings.items() if value is not None}


def _is_librarys(logger: Any) -> bool:
    package = None if logger.parent is None else sys.modules.get(logger.name.partition(".")[0])
    return package is not None and not _is_users_package(package)


def _find_stream(handler: Any) -> str | None:
    """Return `stdout` or `stderr` if a handler writes there."""
    stream = getattr(handler, "stream", None)
    return next((name for name in _STREAMS if stream in (getattr(sys, name), getattr(sys, f"__{name}__"))), None)


def _describe_filters(owner: Any) -> tuple[bytes | None, ...]:
    return tuple(map(_pickle, owner.filters))


def _describe_handler(handler: Any) -> tuple[Any, ...] | None:
    """Return where a handler writes, its level, its formatter and its filters, or None if it discards everything."""
    logging = sys.modules["logging"]
    if isinstance(handler, logging.NullHandler) or type(handler).__module__.startswith("_pytest"):
        return None
    stream = getattr(handler, "stream", None)
    target: Any
    if isinstance(getattr(handler, "target", None), logging.Handler):  # It only delays the records of another one.
        inner = _describe_handler(handler.target)
        return inner and (*inner[:2], handler.level, inner[3], _describe_filters(handler) + inner[4])
    if isinstance(handler, logging.FileHandler):
        kind = "file"
        target = (handler.baseFilename, handler.encoding)
        _append_from_now_on(stream)
    elif isinstance(handler, logging.StreamHandler):
        kind = "stream"
        target = _find_stream(handler)
        path = getattr(stream, "name", None)
        if target is None and isinstance(path, str) and os.path.isfile(path):
            kind = "file"
            target = (os.path.abspath(path), getattr(stream, "encoding", None))
            _append_from_now_on(stream)
    else:
        kind = "object"
        attributes = {name: value for name, value in vars(handler).items() if name != "lock"}
        # A handler for a socket connects again when it has none.
        target = _pickle((type(handler), attributes | dict.fromkeys(attributes.keys() & {"sock"})))
    return kind, target, handler.level, _pickle(handler.formatter), _describe_filters(handler)


def _append_from_now_on(stream: Any) -> None:
    """Keep a file that was opened with the mode `w` from overwriting the lines of other processes."""
    import fcntl

    with suppress(AttributeError, OSError, ValueError):
        fcntl.fcntl(stream, fcntl.F_SETFL, fcntl.fcntl(stream, fcntl.F_GETFL) | os.O_APPEND)


def _pickle(value: Any) -> bytes | None:
    from warrener.sdk.variables import dump

    with suppress(Exception):  # The value's classes can raise anything.
        return dump(value)
    return None


def apply_changes(loggers: Mapping[str, Mapping[str, Any]]) -> None:
    """Give some loggers of this process the settings from `describe_changes`.

    Raises:
        SerializationError: If a filter is missing here. It may be what keeps a password out of the log.
    """
    import logging

    for name, settings in loggers.items():
        logger = logging.getLogger(name)
        logger.setLevel(settings.get("level", logging.WARNING if name == _ROOT else logging.NOTSET))
        logger.disabled = settings.get("disabled", False)
        if not _is_librarys(logger):
            own = {_describe_handler(handler): handler for handler in logger.handlers}  # The import has made these.
            logger.handlers[:] = [own.get(one) or _create_handler(logger, one) for one in settings.get("handlers", ())]
            if (filters := settings.get("filters", ())) != _describe_filters(logger):
                logger.filters[:] = _load_filters(logger, filters)
            logger.propagate = settings.get("propagate", True)
        if "disable" in settings:
            logging.disable(settings["disable"])
        if logging.getLogRecordFactory() is logging.LogRecord and (factory := _load(settings.get("factory"))):
            logging.setLogRecordFactory(factory)


def _create_handler(logger: Any, description: tuple[Any, ...]) -> Any:
    """Return a handler. If this process cannot reach its destination, it writes to the task's log."""
    import logging

    kind, target, level, formatter, filters = description
    handler = _create_fallback()
    if kind == "stream" and target:
        handler = logging.StreamHandler(getattr(sys, target))
    elif kind == "file":
        with suppress(OSError):
            handler = logging.FileHandler(target[0], encoding=target[1])
    elif kind == "object" and (loaded := _load(target)):
        handler = object.__new__(loaded[0])
        vars(handler).update(loaded[1], filters=[])
        handler.createLock()
    handler.setLevel(level)
    handler.formatter = _load(formatter)
    handler.filters += _load_filters(logger, filters)
    return handler


def _load_filters(logger: Any, pickles: Iterable[bytes | None]) -> list[Any]:
    filters = [*map(_load, pickles)]
    if any(one is None for one in filters):
        raise SerializationError(
            f"a filter of the logger {logger.name} cannot be sent from the caller's process; configure that logger at "
            "the top level of the task's module, or use a filter that can be pickled"
        )
    return filters


def _load(data: bytes | None) -> Any:
    from warrener.sdk.pickling import load_with_references

    with suppress(Exception):  # The task's environment may lack the library of a formatter.
        return data and load_with_references(data)
    return None
