"""The outcome of a job: an output, or a failure with its reason.

The parts of a job: which of them decides how the attempt ended.

before fails                     cause `before`; the main command and `after` do not run (`after` with `always`)
before exits with skip_exit      succeeded; nothing else runs
the main command fails           its own cause, whatever `after` does
after fails                      cause `after`
after, with `decides`            its exit code is that of the attempt: it masks the main command's
"""

from __future__ import annotations

import json
import signal
from dataclasses import replace
from typing import Final, NamedTuple, NoReturn

from warrener.core.errors import Cause, TaskFailed
from warrener.core.json_utils import Json
from warrener.core.kinds import MAX_OUTPUT_BYTES
from warrener.core.sizes import binary_size_text
from warrener.scheduling.retries import as_in_shells
from warrener.targets.base import AS_THEY_COME, Ended, Lost, PartEnd, Recorded, Resources
from warrener.workflow.spec.kinds import JobSection
from warrener_services.job_submission.redaction import Redaction

_LOST: Final = {
    "lease": "its lease ran out: the worker had no answer from a scheduler; it was ended",
    "orphaned": "no worker has looked after it for longer than WARRENER_ORPHAN_AFTER; it was ended",
    # An earlier life of the worker stopped it, and could not forget it any more.
    "not yours": "it was ended: its lease was running out, or the attempt is another's",
}


def output_of(
    ended: Ended | Lost,
    recorded: Recorded,
    last_lines: str,
    redaction: Redaction,
    *,
    timeout_s: float | None,
    part: Cause | None = None,
    resources: Resources = AS_THEY_COME,
) -> Json:
    """Return the output of a job that succeeded; raise TaskFailed for any other.

    `part` is the cause if another part than the main command has decided.
    This waits for the place of the output.
    """
    _check_its_place(ended)
    if isinstance(ended, Lost):
        ended = Ended(-signal.SIGKILL, 0.0, error=ended.why)
    if ended.stopped == "timeout":
        _fail(Cause.TIMEOUT, _how_time_ran_out(timeout_s), ended, last_lines)
    if ended.stopped in _LOST:
        _fail(Cause.LOST, _LOST[ended.stopped], ended, last_lines)
    if ended.stopped is not None:
        _fail(Cause.CANCELLED, f"it was stopped: {ended.stopped}", ended, last_lines)
    if ended.error is not None:
        _fail(part or Cause.ERROR, ended.error, ended, last_lines)
    if ended.exit_code != 0 and ended.out_of_memory:
        _fail(Cause.OOM, _how_memory_ran_out(resources), ended, last_lines)
    if ended.exit_code != 0:
        _fail(part or Cause.EXIT, _how_it_exited(ended.exit_code), ended, last_lines)
    return redaction.json(_read_output(recorded, ended))


def _check_its_place(ended: Ended | Lost) -> None:
    """Fail a job that its place has lost, or will never run."""
    if isinstance(ended, Lost) and ended.by_its_place:
        raise TaskFailed(Cause.LOST, ended.why)
    if isinstance(ended, Ended) and ended.stopped == "refused":
        raise TaskFailed(Cause.REFUSED, ended.error or "its place will never run it")


def _fail(cause: Cause, what: str, ended: Ended, last_lines: str) -> NoReturn:
    message = f"{what}\n{last_lines}" if last_lines else what
    raise TaskFailed(cause, message, exit_code=ended.exit_code)


def _how_time_ran_out(timeout_s: float | None) -> str:
    if timeout_s is None:
        return "it ran longer than its place allows a job that names no time; ask for more by `resources: {time: …}`"
    return f"it ran longer than its timeout of {timeout_s:g} s and was ended"


def _how_memory_ran_out(asked: Resources) -> str:
    killed = "the kernel killed a process of it"
    if asked.memory_bytes is None:
        return f"the memory of its host was full, and {killed}; say in `resources` how much memory it needs"
    return f"its memory of {binary_size_text(asked.memory_bytes)} was full, and {killed}; `resources` can ask for more"


def _how_it_exited(code: int) -> str:
    if code == 128 + signal.SIGPIPE:  # the writer dies silently, so the log does not explain this failure
        return f"the command ended with exit code {code} (SIGPIPE); if `head` closes a pipe early, append `|| true`"
    if code > 0:
        return f"the command ended with exit code {code}"
    try:
        name = signal.Signals(-code).name
    except ValueError:
        name = f"signal {-code}"
    return f"the command was killed by {name}"


def _read_output(recorded: Recorded, ended: Ended) -> Json:
    try:
        raw = recorded.output(MAX_OUTPUT_BYTES + 1)
    except OSError as error:
        raise _bad_output(f"cannot be read: {error.strerror}") from error
    if raw is None:
        return {"exit_code": ended.exit_code}
    if len(raw) > MAX_OUTPUT_BYTES:
        raise _bad_output(f"is larger than {MAX_OUTPUT_BYTES} bytes: write data to a file and stage it")
    try:
        output = json.loads(raw, parse_constant=_refuse_constant)
        json.dumps(output, ensure_ascii=False).encode()  # half a surrogate pair has no UTF-8
    except json.JSONDecodeError as error:
        raise _bad_output(f"is not JSON: {error.msg}, line {error.lineno}, column {error.colno}") from error
    except (ValueError, RecursionError) as error:
        raise _bad_output(f"is not JSON that can be kept: {error}") from error
    return output


def _refuse_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not a JSON number")


def _bad_output(why: str) -> TaskFailed:
    return TaskFailed(Cause.ERROR, f"the command ended well, but its output (WARRENER_OUTPUT) {why}", exit_code=0)


class Decided(NamedTuple):
    """The end of the part that decides.

    `part` is the cause if it failed, and is not the main command. `exits` names all ends.
    """

    ended: Ended
    part: Cause | None = None
    exits: str = ""


def decide(ended: Ended, section: JobSection) -> Decided:
    """Choose the part that decides. A job that was stopped from outside has only that end."""
    ends = {one.part: one for one in ended.parts}
    if not ends or ended.stopped not in (None, "timeout"):
        return Decided(ended)
    exits = ", ".join(map(_said, ended.parts))
    before, after, last = ends.get("before"), ends.get("after"), section.after
    if "main" not in ends and before and section.before and before.exit_code == section.before.skip_exit:
        return Decided(replace(ended, exit_code=0), exits=f"{exits}: skipped")
    failed = ended.exit_code != 0 or ended.stopped is not None or ended.error is not None
    if after is None or last is None or (failed and not last.decides):
        return Decided(ended, None if "main" in ends else Cause.BEFORE, exits)
    if failed and after.exit_code == 0:
        exits = f"{', '.join(map(_said, ended.parts[:-1]))}, masked by after"
    late = f"`after` ran longer than its timeout of {last.timeout.total_seconds():g} s and was ended"
    error = late if after.trouble == "timeout" else after.trouble
    own = after.exit_code == 0 or (last.decides and error is None)
    return Decided(
        replace(ended, exit_code=after.exit_code, stopped=None, error=error), None if own else Cause.AFTER, exits
    )


def _said(one: PartEnd) -> str:
    if one.trouble is None:
        return f"{one.part} exit {as_in_shells(one.exit_code)}"
    return f"{one.part} {'timed out' if one.trouble == 'timeout' else 'could not be started'}"
