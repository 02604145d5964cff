"""The syntax of the patterns that stand for the paths in Python code. See `warrener.fs.python_scanner`."""

from __future__ import annotations

import re

UNKNOWN = "\0"
"""Any text."""
PACKAGE = "\1"
"""Any directory of the package, or one above it."""
PARAMETER = re.compile("\2(\\w+)\3")
VARIABLE = re.compile("\4([^\5]+)\5")
"""Has a name such as `flow:DATA`."""
STEP = re.compile("\6([^\6\7]*)\7")
"""Takes an attribute or an item from the parameter or the variable before it. Its name is a pattern."""
CALL = "\x1f"
"""Follows the name of a method in a step, and precedes each of its arguments."""
ANY_MARK = re.compile("[\0-\7]")
TOKEN = re.compile(r"""(>\s*|\b(?i:to)\s+(?=['"]))?['"]?([^\s'"`(),;=<>|\[\]]+)""")
"""A word of a command or a query, after what says that it is written to."""

# How code uses a path in a way that Python's audit events may not show.
READ = "read"
UPDATE = "update"
"""It connects to a database."""
WRITE = "write"
PASS = "pass"  # noqa: S105
"""It gives the path to a library or a program, which may do anything with it."""
COMMAND = "command"
"""As `PASS`, for a command line or a word of one. It is split as a shell would, and a word may be a directory."""
MENTION = "mention"
APPEND = "append"
"""A command adds to it with `>>`."""
WATCH = "watch"
"""It may read the path, in a call that is not cached. See `warrener.sdk.workflow_function.named_files`."""


def mark_parameter(name: str) -> str:
    """Return the mark for a parameter."""
    return f"\2{name}\3"


def mark_variable(module: str, name: str) -> str:
    """Return the mark for a global variable."""
    return f"\4{module}:{name}\5"


def mark_step(name: str) -> str:
    """Return the mark for an attribute or an item."""
    return f"\6{name}\7"


def list_sql_paths(text: str) -> list[str]:
    """Return the quoted file names in a query, as glob patterns. A placeholder such as `{day}` becomes `*`."""
    quoted = re.findall(r"""(?<![Tt][Oo] )['"]([^'"\n]{1,1000})['"]""", text)
    patterns = (re.sub(r"\$?\{[^{}]{0,100}\}\}?|%\(\w{1,100}\)s", "*", one.replace("{{", "{")) for one in quoted)
    return [one for one in patterns if re.search(r"\.[A-Za-z]\w{0,9}$", one) and "://" not in one]


def strip_database_url(word: str) -> str:
    """Return the path in the URL of a database file. Any other word stays as it is."""
    if not word.startswith("file:"):
        return re.sub(r"^(sqlite|duckdb):(///)?|\?mode=.*", "", word)
    from urllib.parse import unquote  # Few jobs need it, and all would wait for its import.

    path = re.sub(r"^//(localhost)?(?=/)", "", word.removeprefix("file:").partition("?")[0])
    return unquote(path, errors="surrogateescape")
