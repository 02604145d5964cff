"""Jobs that stand for others, and words for their shells."""

from __future__ import annotations

import re
import shlex

from warrener.values.json_text import Json
from warrener.values.shell import POSIX_SHEBANG

NOTHING: dict[str, Json] = {"argv": ["true"]}
"""The job of a task without work."""


def stand_in(says: str) -> dict[str, Json]:
    """Return a job that fails, and says why: it stands for one that could not be carried over."""
    return {"shell": f"{POSIX_SHEBANG}echo {shell_word(says)} >&2\nexit 1\n"}


def shell_word(text: str) -> str:
    """Write a text as one word of a shell's script."""
    return braces_apart(shlex.quote(text))


def braces_apart(script: str) -> str:
    """Keep quoted braces apart that would begin a template, or a statement of one."""
    return re.sub(r"\{(?=[{%])", "{''", script)
