"""Notices the statements of SQLite that destroy data, for which Python has no audit events.

Only a connection that may write to a file is watched, and `executemany` is never slowed down.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from functools import cache, partial
from typing import Any

from warrener.sdk.watching.audit_events import (
    EMPTY_TABLE_EVENT,
    call_on_import,
    parse_event,
    replace_function,
    unwatched,
)
from warrener.sdk.watching.write_log import UPDATED

_EMPTY_TABLE_PATTERN = r"(?:\s|--.*\n|/\*[^*]*\*/)*(?i:drop\s+table\b|delete\s+from\s+[^\s;]+\s*(?:;|$))"
_FACTORY_POSITION = 4
"""The position of `factory` among the arguments of `sqlite3.connect` that follow the database."""


def watch_databases(
    is_guarded: Callable[[], bool], on_delete: Callable[[str], None], *, announces_emptied_tables: bool
) -> None:
    """Watch the connections that are opened from now on. Call this once in a process.

    Args:
        is_guarded: Returns whether `on_delete` applies to a connection that is being opened.
        on_delete: Gets the real path of a database before a statement drops a table or deletes rows.
        announces_emptied_tables: Whether dropping a table, or deleting all of its rows, raises `EMPTY_TABLE_EVENT`.
    """

    def install() -> None:
        import _sqlite3

        original: Any = _sqlite3.connect

        def authorize(path: str, action: int, table: Any, *_: Any) -> int:
            if action in (_sqlite3.SQLITE_DELETE, _sqlite3.SQLITE_DROP_TABLE) and not table.startswith("sqlite_"):
                with unwatched():
                    on_delete(path)
            return _sqlite3.SQLITE_OK

        def connect(database: Any, *args: Any, **kwargs: Any) -> Any:
            paths = [one.path for one in parse_event("sqlite3.connect", (database,)) if one.use == UPDATED]
            if paths and announces_emptied_tables:
                if len(args) > _FACTORY_POSITION:
                    factory = _add_announcements(args[_FACTORY_POSITION])
                    args = (*args[:_FACTORY_POSITION], factory, *args[_FACTORY_POSITION + 1 :])
                else:
                    kwargs["factory"] = _add_announcements(kwargs.get("factory", _sqlite3.Connection))
            connection = original(database, *args, **kwargs)
            if hasattr(type(connection), "warrener_path"):
                connection.warrener_path = paths[0]
            if paths and is_guarded():
                connection.set_authorizer(partial(authorize, os.path.realpath(paths[0])))
            return connection

        replacement = replace_function(_sqlite3, "connect", connect)
        for name in filter(sys.modules.__contains__, ("sqlite3", "sqlite3.dbapi2")):
            vars(sys.modules[name])["connect"] = replacement

    call_on_import("_sqlite3", install)


@cache
def _add_announcements(base: Any) -> Any:
    """Return a subclass of a connection or a cursor that raises `EMPTY_TABLE_EVENT`.

    It reads the statements, because SQLite does not ask an authorizer about `drop table if exists` without a table.
    A trace callback would slow down `executemany`, and can deadlock a connection that threads share.
    """
    import re
    import sqlite3

    if not isinstance(base, type):
        return base
    parent: Any = base
    match_statement = re.compile(_EMPTY_TABLE_PATTERN).match
    search_script = re.compile(f"(?:^|;){_EMPTY_TABLE_PATTERN}").search

    def announce(owner: Any) -> None:
        connection: Any = owner.connection if isinstance(owner, sqlite3.Cursor) else owner
        sys.audit(EMPTY_TABLE_EVENT, connection.warrener_path)

    def execute(self: Any, sql: Any, /, *args: Any, **kwargs: Any) -> Any:
        cursor = parent.execute(self, sql, *args, **kwargs)
        if isinstance(sql, str) and match_statement(sql):
            announce(self)
        return cursor

    def executescript(self: Any, sql: Any, /) -> Any:
        if isinstance(sql, str) and search_script(sql):
            announce(self)
        return parent.executescript(self, sql)

    def cursor(self: Any, *args: Any, **kwargs: Any) -> Any:
        if parent.cursor is not sqlite3.Connection.cursor:  # The user's class chooses its cursors.
            return parent.cursor(self, *args, **kwargs)
        return parent.cursor(self, _add_announcements(args[0] if args else kwargs.get("factory", sqlite3.Cursor)))

    members = {"__module__": base.__module__, "execute": execute, "executescript": executescript}
    if issubclass(base, sqlite3.Connection):
        members.update(cursor=cursor, warrener_path="")
    return type(base.__name__, (base,), members)
