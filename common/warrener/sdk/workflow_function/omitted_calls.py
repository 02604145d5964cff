"""Lets a linked run recognize a call although its function now omits some of the calls before it.

A call's signature covers the calls that the function has awaited, because it may depend on their side effects. But a
function that skips existing files, or lists an inbox that its calls empty, omits calls because they have succeeded.
Their side effects are still there, so the later calls must not be repeated.

Each run therefore logs its calls in its chain's write log, with a key for the call alone and the line that makes it. A
linked run gives a call the signature that an earlier run had for that key, as long as it has made no new call itself,
and the files of the omitted calls are intact.
"""

from __future__ import annotations

import binascii
import json
import os
import sys
from collections.abc import Callable
from typing import Any

from warrener.sdk.job_protocol import JobRequest
from warrener.sdk.watching.side_effects import is_user_code
from warrener.sdk.watching.write_log import CALLS_FILE, read_lines


class _EarlierRun:
    """The calls of an earlier run, in their order. Those before `checked` have been made again, or are intact."""

    def __init__(self) -> None:
        self.signatures: list[str] = []
        self.positions: dict[str, list[int]] = {}
        self.checked = 0
        self.has_omitted_calls = False


class CallLog:
    """The log of one run's calls.

    Args:
        request: The description of the job of its function.
        find_lost_file: Returns a file that the call with a signature has written, and that is no longer as it was.
    """

    def __init__(self, request: JobRequest, find_lost_file: Callable[[str], str]) -> None:
        path = os.path.join(request["journal"], CALLS_FILE)
        os.makedirs(request["journal"], mode=0o700, exist_ok=True)
        # It stays open, because opening it later would look like the function's own use of a file.
        self._descriptor = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
        self._run = request["run"]
        self._code_dir = request["code"]
        self._find_lost_file = find_lost_file
        self._decided: dict[str, str] = {}
        """The signatures that an earlier process of this run has chosen."""
        self._earlier: dict[str, _EarlierRun] = {}
        self._known: set[str] = set()
        self._used: set[str] = set()
        self._has_new_call = False
        for run, key, own, signature in read_lines(path):
            if run == self._run:
                self._decided[own] = signature
                continue
            earlier = self._earlier.setdefault(run, _EarlierRun())
            earlier.positions.setdefault(key, []).append(len(earlier.signatures))
            earlier.signatures.append(signature)
            self._known.add(signature)

    def choose_signature(self, own: str, digest: str) -> str:
        """Return the signature for a new call, given its `own` and the `digest` of its function and arguments."""
        signature = self._decided.get(own)
        if signature is None:
            key = f"{digest}-{self._describe_site()}"
            is_settled = self._has_new_call or (own in self._known and own not in self._used)
            signature = own if is_settled else self._find_earlier(key) or own
            if signature in self._used:  # Another call has taken it.
                signature = f"{own}-{len(self._used)}"
            os.write(self._descriptor, f"\n{json.dumps([self._run, key, own, signature])}".encode())
        self._has_new_call |= signature not in self._known
        self._used.add(signature)
        return signature

    def _find_earlier(self, key: str) -> str:
        for run in reversed(self._earlier.values()):
            positions = (n for n in run.positions.get(key, ()) if run.signatures[n] not in self._used)
            position = next(positions, None)
            if position is not None and self._are_omitted_calls_intact(run, position):
                return run.signatures[position]
        return ""

    def _are_omitted_calls_intact(self, run: _EarlierRun, position: int) -> bool:
        omitted = [signature for signature in run.signatures[run.checked : position] if signature not in self._used]
        if any(map(self._find_lost_file, omitted)):
            return False
        run.checked = max(run.checked, position)
        run.has_omitted_calls |= bool(omitted)
        return run.has_omitted_calls

    def _describe_site(self) -> int:
        """Return a checksum of the user's functions that are executing, and of their lines."""
        checksum = 0
        frame: Any = sys._getframe()  # noqa: SLF001
        while frame is not None:
            code = frame.f_code
            if is_user_code(code.co_filename, self._code_dir):
                line = frame.f_lineno - code.co_firstlineno
                checksum = binascii.crc32(b"%d %b" % (line, code.co_code), checksum)
            frame = frame.f_back
        return checksum
