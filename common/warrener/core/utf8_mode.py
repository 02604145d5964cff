"""Makes Warrener's own processes use UTF-8 for arguments, variables, file names and output in an ASCII locale.

Python does so by itself unless `PYTHONUTF8=0` is set, and the choice cannot be changed once it has started.
"""

from __future__ import annotations

import os
import sys


def restart_in_utf8_mode() -> None:
    """Start this program again in UTF-8 mode if it can use only ASCII. Call this before anything has an effect.

    The mode is an option and not a variable, so that commands inherit the user's environment as it is.
    """
    if sys.getfilesystemencoding() == "ascii":
        os.execv(sys.executable, [sys.executable, "-X", "utf8", *sys.orig_argv[1:]])  # noqa: S606 - our own command


def get_utf8_variables() -> dict[str, str]:
    """Return the variables that pass on the effect of `restart_in_utf8_mode` to the process of a Python function."""
    return {"PYTHONUTF8": "1"} if sys.flags.utf8_mode and os.environ.get("PYTHONUTF8") == "0" else {}
