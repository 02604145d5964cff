"""Macros of submit descriptions: `$(name)`, `$(name:default)`.

Values that are known only when a job runs become marks, which `quoted` turns into what a shell puts there.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable

from warrener.values.problems import printable
from warrener.workflows.imports.stand_ins import braces_apart

MAX_VALUE = 64 * 1024
"""How many characters a value may have with all its macros."""
_ROUNDS = 32

RETRY, JOB, RUN, RETURN, DAG_RETURN, STATUS, FAILED = map(chr, range(1, 8))
_AT_RUN_TIME = {
    RETRY: '"$((WARRENER_ATTEMPT - 1))"',
    JOB: '"$WARRENER_RUN.$WARRENER_TASK"',
    RUN: '"$WARRENER_RUN"',
    RETURN: '"$WARRENER_MAIN_EXIT"',
    DAG_RETURN: '"$DAG_RETURN"',
    STATUS: '"$DAG_STATUS"',
    FAILED: '"$DAG_FAILED_COUNT"',
}
BUILT_IN = {
    "retry": RETRY, "cluster": JOB, "clusterid": JOB, "dagmanjobid": RUN, "dag_status": STATUS, "failed_count": FAILED,
    "process": "0", "procid": "0", "node": "0", "step": "0", "dollar": "$",
}  # fmt: skip
"""The macros that are the same for every node, before its variables are set."""
_MARK = re.compile("([\x01-\x07])")
_INNERMOST = re.compile(r"(?<!\$)\$\(([^()$]*)\)")
_STRANGE = re.compile(r"\$\$\([^()]{0,40}\)?|\$[A-Za-z]{1,40}\([^()]{0,40}\)?")

LookUp = Callable[[str], str | None]
"""Returns the value of a macro, by its name in small letters; None if there is none."""


def expand(text: str, look_up: LookUp) -> str:
    """Put in the values of macros, from the inside out; raises ValueError if that does not end.

    Macros without a value are empty, as HTCondor has them.
    """
    for _ in range(_ROUNDS):
        if "$(" not in text:
            return text
        size = len(text)

        def value(found: re.Match[str]) -> str:
            nonlocal size
            name, _, default = found[1].partition(":")
            known = look_up(name.strip().lower())
            put = default if known is None else known
            size += len(put)
            if size > MAX_VALUE:
                raise ValueError(f"it has more than {MAX_VALUE // 1024} KiB with its macros")
            return put

        text, found = _INNERMOST.subn(value, text)
        if not found:
            return text
    raise ValueError("its macros name one another in a circle")


def with_previous_value(name: str, text: str, previous: str | None) -> str:
    """Replace the references of a macro to itself, as HTCondor does when the macro is defined.

    Args:
        name: The name of the macro, in lower case.
        text: Its new value. References to other macros stay, and are expanded when the value is used.
        previous: Its value before this definition, or None if it had none.

    Raises:
        ValueError: The value becomes too long.
    """
    size = len(text)

    def value(found: re.Match[str]) -> str:
        nonlocal size
        other, _, default = found[1].partition(":")
        if other.strip().lower() != name:
            return found[0]
        size += len(previous or "")
        if size > MAX_VALUE:
            raise ValueError(f"it has more than {MAX_VALUE // 1024} KiB with its macros")
        return default if previous is None else previous

    return _INNERMOST.sub(value, text)


def strange(text: str) -> str:
    """Return the first macro that only HTCondor can fill in; empty if there is none."""
    found = _STRANGE.search(text)
    return printable(found[0]) if found else ""


def is_known(text: str) -> bool:
    """Tell whether a text has no values that are known at run time only."""
    return not _MARK.search(text)


def quoted(text: str) -> str:
    """Write a text as one word of a shell's script."""
    parts = [_AT_RUN_TIME.get(part) or shlex.quote(part) for part in _MARK.split(text) if part]
    return braces_apart("".join(parts)) or "''"
