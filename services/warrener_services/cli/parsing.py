"""The input of people: a workflow, a moment, `name=value`."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

from warrener.client.endpoints.code_packages import Luggage, luggage_of
from warrener.core.errors import InvalidWorkflow, Refused
from warrener.core.field_types import in_utc
from warrener.core.json_utils import Json
from warrener.fs.safe_io import read_text
from warrener.scheduling.retries import read_duration
from warrener.workflow.loader import read_workflow, read_yaml
from warrener.workflow.spec.params import TEXTS

if TYPE_CHECKING:
    from warrener.core.validation import Problem
    from warrener.workflow.planning.definition import Definition

MAX_FILE_BYTES = 1024 * 1024


def read_definition(
    file: str, check: Callable[[Definition], Iterable[Problem]] = lambda _: (), luggage: Luggage | None = None
) -> Definition:
    """Read a workflow from a file, or from stdin for `-`; `check` may find further problems."""
    luggage = luggage or Luggage()
    if file == "-":
        return read_workflow(stdin_text(), "stdin", check, luggage.top)
    path = luggage.path_of(file)
    if path.is_dir():
        raise InvalidWorkflow([f"{file}: is a folder; give the file of a workflow"])
    return read_workflow(path, str(Path(file)), check, luggage.top)


def read_and_send(file: str, folder: Path | None, env: str | None) -> Definition:
    """Read a workflow with the values of `env`, and let the gateway keep a folder as its code."""
    from warrener.client.sync_client import Client

    with luggage_of(folder, env) as luggage:
        definition = read_definition(file, luggage=luggage)
    if luggage.pack is not None:
        with Client() as client:
            client.send_pack(luggage.pack)
    return definition


def stdin_text() -> str:
    """Read stdin as a file is read, without a byte order mark; raises InvalidWorkflow."""
    if sys.stdin is None:
        raise InvalidWorkflow(["stdin: cannot be read: it is closed"])
    try:
        return read_text(sys.stdin.buffer)
    except OSError as error:
        raise InvalidWorkflow([f"stdin: cannot be read: {error.strerror}"]) from error
    except UnicodeDecodeError as error:
        raise InvalidWorkflow([f"stdin: is no text in UTF-8 (byte {error.start})"]) from error


def read_moment(text: str) -> datetime:
    """Read a moment in UTC; raises Refused."""
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        raise Refused(f"{text!r} is no moment; write it as in 2026-12-23T06:00Z") from None
    try:
        if moment.tzinfo is not None:
            return in_utc(moment)
        why = "its offset from UTC is missing"
    except ValueError as error:
        why = str(error)
    raise Refused(f"{text!r} is no moment: {why}; write it as in 2026-12-23T06:00Z")


def read_start(at: str | None, delay: str | None, expires: str | None) -> dict[str, datetime | None]:
    """Read when a run may begin, and when it expires: at a moment, or so long after that. Raises Refused."""
    if at is not None and delay is not None:
        raise Refused("give either --at or --in")
    now = datetime.now(UTC)
    not_before = read_moment(at) if at is not None else None if delay is None else _after(now, delay, "--in")
    if expires is None:
        return {"not_before": not_before}
    ends_at = read_moment(expires) if "-" in expires else _after(not_before or now, expires, "--expires")
    return {"not_before": not_before, "expires": ends_at}


def _after(moment: datetime, duration: str, option: str) -> datetime:
    try:
        return moment + read_duration(duration)
    except (ValueError, OverflowError) as error:
        raise Refused(f"{option}: {error}") from None


def read_params(definition: Definition, pairs: Sequence[str], file: Path | None) -> dict[str, Json]:
    """Read parameters from a file and from `name=value`, which wins; raises Refused."""
    params: dict[str, Json] = {} if file is None else _params_file(file)
    typed: set[str] = set()
    for pair in pairs:
        name, equals, text = pair.partition("=")
        if not equals or not name:
            raise Refused(f"-p {pair!r}: write a parameter as name=value")
        if name in typed:
            raise Refused(f"-p {pair!r}: {name} was given before; give each parameter once")
        typed.add(name)
        params[name] = _value(definition, name, text)
    return params


def read_pairs(option: str, pairs: Sequence[str]) -> dict[str, Json]:
    """Read `name=value` with values of YAML; raises Refused, which names the option."""
    found: dict[str, Json] = {}
    for pair in pairs:
        name, equals, text = pair.partition("=")
        if not equals or not name or name in found:
            raise Refused(f"{option} {pair!r}: write each value once, as name=value")
        found[name] = read_yaml(text, f"{option} {name}")[0]
    return found


def _params_file(file: Path) -> dict[str, Json]:
    return read_mapping(str(file), f"--params {file}", is_params=True)


def read_mapping(
    file: str, named: str | None = None, *, is_json: bool = False, is_params: bool = False
) -> dict[str, Json]:
    """Read a mapping from a file, or from stdin for `-`; raises Refused, which names it.

    `is_json`: a program wrote it, so JSON is tried first. YAML changes some characters of JSON, and refuses others.
    `is_params`: the file holds parameter values; see `read_yaml`.
    """
    named = named or file
    try:
        text = stdin_text() if file == "-" else read_text(Path(file))
    except (OSError, UnicodeDecodeError) as error:
        reason = error.strerror if isinstance(error, OSError) else "it is no text in UTF-8"
        raise Refused(f"{named}: cannot be read: {reason}") from error
    value = _json_or_yaml(text, file) if is_json else read_yaml(text, file, is_params=is_params)[0]
    if not isinstance(value, Mapping):
        raise Refused(f"{named}: expected a mapping of names to values")
    return dict(value)


def _json_or_yaml(text: str, file: str) -> Json:
    try:
        return json.loads(text)
    except (ValueError, RecursionError):
        return read_yaml(text, file)[0]


def _value(definition: Definition, name: str, text: str) -> Json:
    """Read a value by the parameter's type: text stays text, all else is YAML."""
    param = definition.params.get(name)
    if param is not None and param.type in TEXTS:
        return text
    try:
        return read_yaml(text, f"-p {name}", is_params=True)[0]
    except InvalidWorkflow as error:
        why = "; ".join(problem.partition(": ")[2] for problem in error.problems)
        raise Refused(f"-p {name}={text!r}: this is no YAML value: {why}") from error
