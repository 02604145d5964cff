"""The end of an attempt, bounded and clean, whatever the performer returned or raised."""

from __future__ import annotations

import errno
import json
import traceback
from collections.abc import Callable, Iterator
from itertools import dropwhile
from pathlib import Path
from typing import NamedTuple

from pydantic_core import from_json

from warrener.core.errors import Cause, TaskFailed
from warrener.core.field_types import LARGEST
from warrener.core.ids import AttemptRef
from warrener.core.json_utils import Json
from warrener.core.kinds import MAX_OUTPUT_BYTES
from warrener.messages.reports import Outcome, Report
from warrener.messages.usage import Progress, Used

MAX_MESSAGE = 16_000
_MAX_TRACEBACK_BYTES = 4096
_MAX_FRAMES = 200
_SHOWN = 10
FIXED_BYTES = 400
_MEASURED_BYTES = 1_200
_OURS = str(Path(__file__).parent)
_HOST_IS_OUT_OF = frozenset(
    {
        errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EIO, errno.ENOMEM, errno.EMFILE, errno.ENFILE,
        errno.ESTALE,
    }
)  # fmt: skip
"""Errors that a host has, whatever work it does."""


class Ending(NamedTuple):
    """The end of an attempt, before its report has a token."""

    outcome: Outcome
    cause: Cause | None = None
    message: str = ""
    output: Json = None
    exit_code: int | None = None
    seconds: float = 0.0
    blames_host: bool = False
    bytes: int = FIXED_BYTES
    """An upper bound of the report's size as JSON."""
    used: Used | None = None
    progress: Progress | None = None

    def report(self, ref: AttemptRef, token: str) -> Report:
        report = Report(
            run=ref.run, n=ref.n, attempt=ref.attempt, token=token, outcome=self.outcome, cause=self.cause,
            message=self.message, output=self.output, exit_code=self.exit_code, seconds=self.seconds,
            blames_host=self.blames_host,
        )  # fmt: skip
        if self.used is None and self.progress is None:
            return report
        return report.model_copy(update={"used": self.used, "progress": self.progress})


def succeeded(output: Json, seconds: float) -> Ending:
    """End with an output; end as failed if the output cannot travel."""
    if output is None or output is True or output is False:
        return Ending(Outcome.SUCCEEDED, output=output, seconds=seconds)
    try:
        raw = json.dumps(output, allow_nan=False, ensure_ascii=False, separators=(",", ":")).encode()
        if len(raw) > MAX_OUTPUT_BYTES:
            return failed(Cause.ERROR, _too_large(len(raw)), seconds)
        if twins := _twins(output):
            return failed(Cause.ERROR, f"the output has two keys that are one in JSON: {twins}", seconds)
        # Read back as the scheduler will read it, inside a message: tuples become lists, too deep a nest is refused.
        output = from_json(b"[[[[%b]]]]" % raw)[0][0][0][0]
    except (TypeError, ValueError, RecursionError) as error:
        sentence = f"the output is not JSON: {error}; return text, numbers, booleans, lists and objects of these"
        return failed(Cause.ERROR, sentence, seconds)
    return Ending(Outcome.SUCCEEDED, output=output, seconds=seconds, bytes=FIXED_BYTES + len(raw))


def _twins(output: object) -> str:
    """Name two keys of a mapping that JSON writes alike, such as 1 and "1": one value would be lost."""
    left = [output]
    while left:
        one = left.pop()
        if isinstance(one, dict):
            if not all(type(key) is str for key in one):
                written: dict[str, object] = {}
                for key in one:
                    text = key if isinstance(key, str) else json.dumps(key)
                    if text in written:
                        return f"{written[text]!r} and {key!r}"
                    written[text] = key
            left.extend(one.values())
        elif isinstance(one, (list, tuple)):
            left.extend(one)
    return ""


def failed(cause: Cause, message: str, seconds: float, exit_code: int | None = None) -> Ending:
    """End as failed, with a sentence for people, cleaned and cut."""
    text = clean(message)[:MAX_MESSAGE]
    if type(exit_code) is not int or abs(exit_code) > LARGEST:
        exit_code = None  # no system has such a one
    return Ending(Outcome.FAILED, cause, text, None, exit_code, seconds, bytes=FIXED_BYTES + 6 * len(text))


def failed_by(error: BaseException, seconds: float) -> Ending:
    """End as a performer's exception says: TaskFailed knows its cause, any other is an error with its traceback."""
    try:
        if isinstance(error, TaskFailed):
            ending = failed(error.cause, str(error) or f"failed: {error.cause}", seconds, error.exit_code)
            return ending._replace(blames_host=error.blames_host or _is_the_hosts(error))
        return failed(Cause.ERROR, told(error), seconds)._replace(blames_host=_is_the_hosts(error))
    except BaseException:  # noqa: BLE001 - an exception is somebody's own class, and what it does when asked is too
        return failed(Cause.ERROR, f"it raised {type(error).__name__}, which cannot be shown", seconds)


def told(error: BaseException) -> str:
    """Write an exception for the author of the function: its message, its cause, and the place where it was raised."""
    what = _said(error)
    if isinstance(error, SystemExit | KeyboardInterrupt):
        what = f"it tried to end the process: {what}"
    if isinstance(error, BaseExceptionGroup):
        what = "\n".join([what, *(f"  - {_said(one)}" for one in error.exceptions[:_SHOWN])])
    came_from = "".join(f"\ncaused by {_said(one)}" for one in _causes(error))
    frames = next(filter(None, map(_frames, [error, *_causes(error)])), "")  # Python's own wrappers have none
    shown = frames.encode("utf-8", "replace")[-_MAX_TRACEBACK_BYTES:].decode("utf-8", "ignore")
    text = f"{what}{came_from}"[: MAX_MESSAGE // 2]
    return f"{text}\n{shown}" if shown else text


def _said(error: BaseException) -> str:
    return "".join(line[:MAX_MESSAGE] for line in traceback.format_exception_only(error)).strip()


def _causes(error: BaseException) -> Iterator[BaseException]:
    for _ in range(_SHOWN):
        came_from = error.__cause__ or (None if error.__suppress_context__ else error.__context__)
        if came_from is None:
            return
        yield (error := came_from)


def _frames(error: BaseException) -> str:
    """Write where an exception was raised, from the function on: the frames of the worker help nobody."""
    frames = traceback.extract_tb(error.__traceback__, limit=-_MAX_FRAMES)
    theirs = dropwhile(lambda frame: frame.filename.startswith(_OURS), frames)
    bare = [(frame.filename, frame.lineno or 0, frame.name, frame.line) for frame in theirs]  # without lines of ^^^^
    return "".join(traceback.StackSummary.from_list(bare).format())


def _is_the_hosts(error: BaseException) -> bool:
    """Tell whether an error, or its cause, is the fault of the host."""
    seen: BaseException | None = error
    for _ in range(10):
        if isinstance(seen, OSError) and seen.errno in _HOST_IS_OUT_OF:
            return True
        seen = seen.__cause__ if seen is not None else None
    return False


def late(ref: AttemptRef, token: str) -> Report:
    """Report an attempt whose grant came too late to begin, for example because this process stood still."""
    message = "its worker was held up, and did not begin"
    return Report(
        run=ref.run, n=ref.n, attempt=ref.attempt, token=token, outcome=Outcome.FAILED, cause=Cause.LOST,
        message=message, begun=False,
    )  # fmt: skip


def cancelled(seconds: float, more: str = "") -> Ending:
    """End as cancelled, on request."""
    message = f"cancelled on request; {more}" if more else "stopped on request"
    return Ending(Outcome.CANCELLED, Cause.CANCELLED, message, seconds=seconds, bytes=FIXED_BYTES + len(message))


def with_exits(ending: Ending, exits: str) -> Ending:
    """Add how the parts of the attempt ended."""
    if ending.outcome is Outcome.SUCCEEDED:
        return ending._replace(message=exits, bytes=ending.bytes + 6 * len(exits))
    return remarked(ending, exits)


def measured(ending: Ending, used: Used | None, progress: Progress | None) -> Ending:
    """Add what an attempt has used, and how far it came."""
    return ending._replace(used=used, progress=progress, bytes=ending.bytes + _MEASURED_BYTES)


def remarked(ending: Ending, remark: str) -> Ending:
    """Add a remark to the end of a failed attempt."""
    if ending.outcome is not Outcome.FAILED:
        return ending
    first, line_end, rest = ending.message.partition("\n")
    message = f"{first}; {remark}{line_end}{rest}"[:MAX_MESSAGE]
    return ending._replace(message=message, bytes=FIXED_BYTES + 6 * len(message))


def redacted(ending: Ending, redact: Callable[[str], str]) -> Ending:
    """Hide secrets in the message of an ending, whichever part of the worker wrote it."""
    message = redact(ending.message)[:MAX_MESSAGE]
    return ending._replace(message=message, bytes=ending.bytes + 6 * max(0, len(message) - len(ending.message)))


def clean(text: str) -> str:
    """Replace characters that neither JSON in UTF-8 nor a database takes: NUL and halves of surrogate pairs."""
    return text.replace("\0", "\N{REPLACEMENT CHARACTER}").encode("utf-8", "replace").decode()


def _too_large(size: int) -> str:
    return (
        f"the output has {size:,} bytes as JSON; at most {MAX_OUTPUT_BYTES:,} travel: write the data to a file,"
        " return its path, and stage it"
    )
