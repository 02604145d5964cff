"""Explains failures that come from a job's directories: an earlier job's that is gone, or an output's that is missing.

A build writes the absolute path of its private directory into programs, scripts and its own records. That is often
harmless, as in debugging information, so nothing is searched until a later job has failed. The path is recognized by
its form, so it may be from a cached result of any run, and from any host.
"""

from __future__ import annotations

import os
import re
import shlex
import stat
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import NamedTuple

from warrener.core.errors import TaskFailedError
from warrener.files.manifest import NO_TASK, Entry
from warrener.files.run_files import RunFiles
from warrener.files.workspace import format_names
from warrener.fs.safe_io import open_regular_fd
from warrener.fs.threads import run_in_thread
from warrener.model.ids import AttemptRef

_PRIVATE_PATH_PATTERN = re.compile(r"/work/(\w{16}-\d+-\d+)/files\b/?(?:\.job/)*([^\s:'\"‘’\0]{0,200})")
"""Matches a path in the private directory of an attempt, on any host."""
_ABSENCE_PATTERN = re.compile(r"no such file|not a directory|nonexistent|not exist|can't cd", re.IGNORECASE)
_MAX_SEARCHED_FILES = 1_000
_MAX_SEARCHED_BYTES = 64 * 1024 * 1024
_MAX_HEAD_BYTES = 8 * 1024 * 1024
"""How much of one file is searched. A program has the search path for its libraries before its code."""
_MAX_DOWNLOADED_BYTES = 32 * 1024 * 1024
_ADVICE = (
    "give the earlier task `workdir: project`, or make it write relative paths, for a shared library with `$ORIGIN` "
    "(CMake: `-DCMAKE_BUILD_RPATH_USE_ORIGIN=ON`)"
)


class Hint(NamedTuple):
    """A possible reason for a failure, and the number of the task that has made the input which it names."""

    text: str = ""
    producer: int | None = None


async def explain_earlier_directory(ref: AttemptRef, error_text: str, inputs: Sequence[Entry], files: RunFiles) -> Hint:
    """Return a hint if the error output or an input of a failed job has a path in another attempt's private directory.

    Args:
        ref: The attempt that has failed.
        error_text: The end of its error output.
        inputs: Its inputs. Only the files that other tasks have made are searched.
        files: The stores that have their contents.
    """
    used = {attempt: name for attempt, name in _PRIVATE_PATH_PATTERN.findall(error_text) if attempt != ref.file_name}
    candidates = _rank_inputs(inputs, error_text)
    with suppress(OSError, TaskFailedError):  # What cannot be downloaded is not searched.
        await files.fetch(await run_in_thread(_select_downloads, candidates, files))
    entry = await run_in_thread(_find_referring_input, candidates, files, [*used])
    place = "the private directory of an earlier job, which is deleted when that job ends"
    if entry is not None:
        condition = "" if used else "if this job needs that path, "
        return Hint(f"the input {format_names([entry.path])} has a path in {place}; {condition}{_ADVICE}", entry.task)
    if not used:
        return Hint()
    name = next(iter(used.values()))
    producer = next((entry.task for entry in candidates if entry.path == name), None)
    return Hint(f"the job used {f'the absolute path of {name}' if name else 'a path'} in {place}; {_ADVICE}", producer)


def _rank_inputs(inputs: Iterable[Entry], error_text: str) -> list[Entry]:
    """Return the files to search: first those that the error names, then programs, and then the smallest."""

    def rank(entry: Entry) -> tuple[bool, bool, int]:
        return entry.path.rpartition("/")[2] not in words, not entry.mode & stat.S_IXUSR, entry.size_bytes

    words = {*re.findall(r"[\w.+-]+", error_text)}
    produced = (entry for entry in inputs if entry.kind == "file" and entry.task != NO_TASK)
    return sorted(produced, key=rank)[:_MAX_SEARCHED_FILES]


def _select_downloads(candidates: Sequence[Entry], files: RunFiles) -> list[Entry]:
    """Return the first of the files that this host lacks, as far as they fit the limit. This blocks."""
    absent = files.local.find_missing({entry.key for entry in candidates if not entry.source})
    selected = []
    left_bytes = _MAX_DOWNLOADED_BYTES
    for entry in candidates:
        if entry.key in absent and entry.size_bytes <= left_bytes:
            selected.append(entry)
            left_bytes -= entry.size_bytes
    return selected


def _find_referring_input(candidates: Sequence[Entry], files: RunFiles, attempts: Sequence[str]) -> Entry | None:
    """Return the first file with a path in the directory of one of `attempts`, or without them, of any. This blocks."""
    left_bytes = _MAX_SEARCHED_BYTES
    for entry in candidates:
        if left_bytes <= 0:
            break
        with suppress(OSError), open_regular_fd(entry.source or files.local.locate(entry.key)) as file:
            head = os.read(file, _MAX_HEAD_BYTES)
            left_bytes -= len(head)
            found = _PRIVATE_PATH_PATTERN.finditer(head.decode("latin-1"))
            if any(not attempts or path[1] in attempts for path in found):
                return entry
    return None


def explain_missing_directory(outputs: Sequence[str], error_text: str, written: Sequence[str]) -> str:
    """Return a hint if a job has used an output as a directory, but has `written` nothing there.

    Warrener does not create such a directory, because `cp -r src build` and `mv tmp build` would then silently put
    their files one level deeper.
    """
    errors = "\n".join(filter(_ABSENCE_PATTERN.search, error_text.splitlines()))
    for name in (name for name in outputs if name in errors):
        path = rf"(\./)?{re.escape(name)}"
        is_used = re.search(rf"(?<![\w./-]){path}/|(cd: |cd to |target ['‘]|\*\*\* ){path}(?![\w.-])", errors)
        if is_used and not any(file.startswith(f"{name}/") for file in written):
            advice = f"start the command with `mkdir -p {shlex.quote(name)}`"
            return f"the output directory {name}/ does not exist until the job creates it; {advice}"
    return ""
