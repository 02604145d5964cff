"""Tells the watchers of a process what its code is about to do, through one audit hook.

Python calls a hook for every event, even for `id()`, and cannot remove it. So there is only one, which returns at once
unless somebody has subscribed to the event. It turns an event into `Access` objects, and passes these to the listeners
in the order of their subscription. What a listener does itself is not reported.
"""

from __future__ import annotations

import os
import sys
from _thread import get_ident
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import update_wrapper
from types import FrameType
from typing import Any

from warrener.sdk.watching.path_marks import strip_database_url
from warrener.sdk.watching.write_log import APPENDED, CREATED, READ, REPLACED, SPAWNED, UPDATED

# The uses that the write log does not tell apart. It has the first two as `REPLACED`.
DELETED = "deleted"
EMPTIED = "emptied"
LISTED = "listed"
FORKED = "forked"
CONNECTED = "connected"

_IMPORT_GLOBALS = vars(sys.modules["_frozen_importlib"])
SPAWN_EVENTS = frozenset({"subprocess.Popen", "os.system", "os.posix_spawn", "os.spawn"})
FORK_EVENTS = frozenset({"os.fork", "os.forkpty"})
FILE_EVENTS = frozenset({"open", "os.rename", "sqlite3.connect"})
CHANGE_EVENTS = FILE_EVENTS | SPAWN_EVENTS | {"os.remove", "os.truncate", "os.mkdir", "shutil.rmtree"}
SEARCH_EVENTS = frozenset({"os.listdir", "os.scandir", "glob.glob/2", "pathlib.Path.glob", "pathlib.Path.rglob"})
CONNECT_EVENT = "warrener.connect"
CONNECTION_EVENTS = frozenset({"socket.connect", "socket.sendto", "socket.sendmsg", CONNECT_EVENT})
EMPTY_TABLE_EVENT = "warrener.empty_table"

_USES_WITHOUT_PATH = {
    **dict.fromkeys(SPAWN_EVENTS, SPAWNED),
    **dict.fromkeys(FORK_EVENTS, FORKED),
    **dict.fromkeys(CONNECTION_EVENTS, CONNECTED),
}
_NO_DESCRIPTOR = (-1, None)
_WRITE_FLAGS = os.O_WRONLY | os.O_RDWR
_NO_READ_FLAGS = os.O_WRONLY | os.O_TRUNC | os.O_EXCL


class Access:
    """Something that the code is about to do.

    Attributes:
        event: The name of the audit event.
        name: The path or the pattern as the code has given it. It is empty for a process or a connection.
        path: The absolute form of `name`.
        use: One of the uses of this module or of `warrener.sdk.watching.write_log`.
        reads: Whether the code can learn the present content of the file.
        writes: Whether it is known to give the file a content.
        is_certain: False if `name` may be relative to a descriptor, which the event of `os.open` leaves out.
    """

    __slots__ = ("event", "is_certain", "name", "path", "reads", "use", "writes")

    def __init__(self, event: str, name: str, use: str) -> None:
        self.event = event
        self.name = name
        self.path = name and os.path.normpath(name if name[0] == "/" else f"{os.getcwd().rstrip('/')}/{name}")
        self.use = use
        self.reads = self.writes = False
        self.is_certain = True


_listeners: dict[str, list[Callable[[Access], None]]] = {}
_import_callbacks: dict[str, Callable[[], None]] = {}
_busy_threads: set[int] = set()


def subscribe(events: frozenset[str], listener: Callable[[Access], None], *, is_first: bool = False) -> None:
    """Pass the accesses of some events to a function, after the present listeners unless it `is_first`."""
    for event in events:
        listeners = _want(event)
        listeners.insert(0 if is_first else len(listeners), listener)


def unsubscribe(listener: Callable[[Access], None]) -> None:
    """Stop passing accesses to a function."""
    for listeners in _listeners.values():
        listeners[:] = [other for other in listeners if other != listener]


def call_on_import(module: str, function: Callable[[], None]) -> None:
    """Call a function before an import statement first gets a module, or at once if that has been imported.

    The module is in `sys.modules` by then. Jobs that do not use it spend no time on it.
    """
    if module in sys.modules:
        function()
    else:
        _import_callbacks[module] = function
        _want("import")


class _AfterImport:
    """Finds and loads one top-level module as Python would, and then calls a function.

    The event of an import comes before the module exists, and to import it from there would execute it twice.
    """

    def __init__(self, module: str, function: Callable[[], None]) -> None:
        self._module = module
        self._function = function
        self._loader: Any = None

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> Any:
        if name != self._module:
            return None
        sys.meta_path.remove(self)
        spec: Any = next(filter(None, (finder.find_spec(name, path, target) for finder in sys.meta_path)), None)
        if spec and spec.loader:
            self._loader, spec.loader = spec.loader, self
        return spec

    def create_module(self, spec: Any) -> Any:
        return self._loader.create_module(spec)

    def exec_module(self, module: Any) -> None:
        module.__loader__ = module.__spec__.loader = self._loader
        self._loader.exec_module(module)
        self._function()


def is_watched() -> bool:
    """Return whether the listeners learn what this thread is doing."""
    return get_ident() not in _busy_threads


@contextmanager
def unwatched() -> Iterator[None]:
    """Hide from the listeners what this thread does in a block."""
    is_outermost = is_watched()
    _busy_threads.add(get_ident())
    try:
        yield
    finally:
        if is_outermost:
            _busy_threads.discard(get_ident())


def replace_function(module: Any, name: str, replacement: Callable[..., Any]) -> Any:
    """Replace a built-in function that raises no suitable event, and return what has taken its place.

    Like the original, that is pickled by its name, and does not become a method in the body of a class.
    """
    members = {
        "__call__": staticmethod(replacement),
        "__get__": lambda self, *_: self,
        "__reduce__": lambda _: name,
    }
    wrapper = update_wrapper(type(name, (), members)(), getattr(module, name))
    wrapper.__module__ = module.__name__
    setattr(module, name, wrapper)
    return wrapper


def _want(event: str) -> list[Callable[[Access], None]]:
    """Let the hook pass an event on, and return its listeners."""
    if not _listeners:
        sys.addaudithook(_hook)
    return _listeners.setdefault(event, [])


def _hook(event: str, args: tuple[Any, ...]) -> None:
    if event in _listeners:
        _dispatch(event, args)


def _dispatch(event: str, args: tuple[Any, ...]) -> None:
    if event == "import":
        package = args[0].partition(".")[0]
        if package in _import_callbacks and package not in sys.modules:
            sys.meta_path.insert(0, _AfterImport(package, _import_callbacks.pop(package)))
        elif package in _import_callbacks:  # Its own import has raised no event.
            _import_callbacks.pop(package)()
        return
    thread = get_ident()
    if thread in _busy_threads:
        return
    _busy_threads.add(thread)
    try:
        for access in parse_event(event, args):
            for listener in _listeners[event]:
                listener(access)
    finally:
        _busy_threads.discard(thread)


def parse_event(event: str, args: tuple[Any, ...]) -> Sequence[Access]:
    """Return what an audit event announces."""
    if event in _USES_WITHOUT_PATH:
        return [Access(event, "", _USES_WITHOUT_PATH[event])]
    try:
        name = args[0] if type(args[0]) is str else os.fsdecode("." if args[0] is None else args[0])
        if event == "open":
            return _parse_open(name, args[1], args[2])
        if event in SEARCH_EVENTS:
            return _parse_search(event, name or ".", args)
        return _parse_change(event, name, args) if name else ()
    except (TypeError, ValueError, OSError):  # It is a descriptor, or the current directory has been deleted.
        return ()


def _parse_open(name: str, mode: str | None, flags: int) -> Sequence[Access]:
    # `rmtree` opens directories relative to descriptors, and has announced the whole tree before.
    if not name or (mode is None and "rmtree" in _find_caller().f_code.co_name):
        return ()
    if not flags & _WRITE_FLAGS:
        use = READ
    elif flags & os.O_TRUNC:
        if os.path.isdir(name):  # `tempfile` opens the directory, with an opener that announces the real file.
            return ()
        use = REPLACED
    elif flags & os.O_APPEND:
        use = APPENDED
    else:
        is_creation = flags & os.O_EXCL or (flags & os.O_CREAT and flags & os.O_WRONLY)  # `touch` does the latter.
        use = CREATED if is_creation else UPDATED
    access = Access("open", name, use)
    access.reads = not flags & _NO_READ_FLAGS
    access.writes = use != READ
    access.is_certain = mode is not None or name[0] == "/"
    return (access,)


def _parse_change(event: str, name: str, args: tuple[Any, ...]) -> Sequence[Access]:
    if event == "sqlite3.connect":
        file, options = (strip_database_url(name), name.partition("?")[2]) if name.startswith("file:") else (name, "")
        database = Access(event, file, READ if "mode=ro" in options else UPDATED)
        database.reads = True
        return () if file in (":memory:", "") or "mode=memory" in options else [database]
    if event in (EMPTY_TABLE_EVENT, "os.truncate"):
        return [Access(event, name, EMPTIED if event == EMPTY_TABLE_EVENT else REPLACED)]
    if len(args) > 1 and args[-1] not in _NO_DESCRIPTOR:  # The path is relative to an unknown directory.
        return ()
    if event == "os.rename":
        destination = Access(event, os.fsdecode(args[1]), REPLACED)
        destination.writes = True
        return [Access(event, name, DELETED), destination]
    return [Access(event, name, CREATED if event == "os.mkdir" else DELETED)]


def _parse_search(event: str, name: str, args: tuple[Any, ...]) -> Sequence[Access]:
    """Return the pattern that a listing or a search stands for."""
    if event == "glob.glob/2":
        pattern = os.path.join(args[2] or "", name if args[1] else name.replace("**", "*"))
    elif event.startswith("pathlib"):
        pattern = os.path.join(name, "**" if event.endswith("rglob") else "", str(args[1]))
    elif _is_internal_listing(_find_caller()):
        return ()
    else:
        pattern = os.path.join(name, "*")
    return [Access(event, pattern, LISTED)]


def _find_caller() -> FrameType:
    """Return the frame that has called the function whose event is being parsed."""
    frame = sys._getframe()  # noqa: SLF001
    while frame.f_globals is globals() and frame.f_back is not None:
        frame = frame.f_back
    return frame


def _is_internal_listing(caller: FrameType) -> bool:
    """Return whether a directory is listed for an import, or for a glob, which has an event of its own."""
    package = str(caller.f_globals.get("__name__")).partition(".")[0]
    is_internal = "importlib" in package or package in ("glob", "pathlib", "pkgutil")
    return is_internal and caller.f_code.co_name not in ("iterdir", "walk")


def is_in_import() -> bool:
    """Return whether this thread is importing a module."""
    frame: Any = sys._getframe()  # noqa: SLF001
    while frame is not None and frame.f_globals is not _IMPORT_GLOBALS:  # Reading `f_code` raises an audit event.
        frame = frame.f_back
    return frame is not None
