"""Silences a process while its workflow function repeats what an earlier process has printed."""

from __future__ import annotations

import os
import sys
from contextlib import suppress


class StreamSilencer:
    """Redirects the descriptors 1 and 2.

    Attributes:
        originals: Copies of both descriptors.
    """

    def __init__(self) -> None:
        self.originals = (os.dup(1), os.dup(2))
        self.is_silent = False

    def set_silent(self, *, is_silent: bool) -> None:
        if is_silent != self.is_silent:
            flush_streams()
            self.is_silent = is_silent
            with open(os.devnull, "wb") as null:
                for number, original in enumerate(self.originals, 1):
                    os.dup2(null.fileno() if is_silent else original, number)

    def close(self) -> None:
        self.set_silent(is_silent=False)
        for original in self.originals:
            os.close(original)


def flush_streams() -> None:
    """Flush `sys.stdout` and `sys.stderr`, whatever a program has made of them."""
    for stream in (sys.stdout, sys.stderr):
        with suppress(Exception):
            stream.flush()
