"""Applies a target's defaults and limits to one job.

The settings are taken from the targets file when the run is planned, and are stored with the job. All functions are
pure.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import timedelta
from typing import NamedTuple

from pydantic import TypeAdapter, ValidationError

from warrener.formats.duration_fields import PositiveDuration
from warrener.formats.durations import format_duration_literal
from warrener.formats.json_utils import Json
from warrener.formats.sizes import format_binary_size
from warrener.formats.validation_messages import JsonPath, ValidationProblem, format_name
from warrener.workflows.spec.task_kinds import AfterHookSpec, CheckpointSpec

_BYTE_RESOURCES = frozenset({"memory", "disk"})
_DURATION_ADAPTER: TypeAdapter[timedelta] = TypeAdapter(PositiveDuration, config={"defer_build": True})
_EXTRA_TIMES = (
    ("after", "timeout", AfterHookSpec.model_fields["timeout"].default),
    ("checkpoint", "stop_grace_period", CheckpointSpec.model_fields["stop_grace_period"].default),
)


class TargetJobSettings(NamedTuple):
    """The defaults, resource limits and setup commands of a target (such as a cluster) that apply to one job.

    They are stored with the job as JSON.

    `defaults` and `max_resources` cover all resources except time.
    """

    target: str
    command: Sequence[str] = ()
    """The command that runs the program named in the job's `program` field."""
    init: Sequence[str] = ()
    modules: Sequence[str] = ()
    defaults: Mapping[str, float] = {}
    max_resources: Mapping[str, float] = {}
    max_time_s: float | None = None
    """The maximum total run time of all parts of a job."""
    timeout_s: float = 0.0
    """The longest timeout that any attempt of this job can have."""
    rejection: str = ""
    """The reason why the target rejects the job, if it does."""
    config: Mapping[str, Json] = {}
    """The settings for the target's plug-in."""
    capacity: Mapping[str, int] = {}
    """The resources of the user's own machine, if the job runs there. Larger requests are reduced to them."""
    allowed_options: Mapping[str, Sequence[str]] = {}
    """The values that the target allows for those of the job's `target_options` that have templates."""


def parse_target_settings(stored: Mapping[str, Json]) -> TargetJobSettings:
    """Parse the target settings stored with a job. Unknown fields, perhaps from a newer version, are ignored."""
    return TargetJobSettings(**{name: value for name, value in stored.items() if name in TargetJobSettings._fields})


def apply_target_settings(
    body: Mapping[str, Json], settings: TargetJobSettings, path: JsonPath, problems: list[ValidationProblem]
) -> dict[str, Json]:
    """Return a job spec with the target's settings applied. Requests above its limits are added to `problems`."""
    if settings.rejection:
        problems.append(ValidationProblem(path, settings.rejection))
    result = {name: value for name, value in body.items() if name not in ("program", "args")}
    if "program" in body:
        result["argv"] = [*settings.command, *body.get("args", ())]
    resources = {**settings.defaults, **body.get("resources", {})}
    problems.extend(validate_resource_limits(resources, settings, path))
    problems.extend(
        validate_option_values(body.get("target_options", {}), settings.allowed_options, settings.target, path)
    )
    if "timeout" in body:
        problems.extend(validate_timeout(body["timeout"], settings.max_time_s, settings.target, path))
        settings = settings._replace(timeout_s=max(settings.timeout_s, body["timeout"]))
    problems.extend(validate_total_time(body, settings, path))
    problems.extend(_validate_task_count(resources, settings, path))
    if "gpu" in body.get("target_options", ()) and not resources.get("gpus"):
        message = "a GPU type is set, but no GPUs are requested; add `gpus` to `resources`"
        problems.append(ValidationProblem((*path, "target_options", "gpu"), message))
    if resources:
        result = reduce_resources(result | {"resources": resources}, settings.capacity)
    setup: dict[str, Json] = {
        name: list(lines) for name, lines in (("init", settings.init), ("modules", settings.modules)) if lines
    }
    setup |= {"config": dict(settings.config)} if settings.config else {}
    return result | ({"setup": setup} if setup else {})


def reduce_resources(spec: dict[str, Json], capacity: Mapping[str, int]) -> dict[str, Json]:
    """Return a rendered job spec that fits the user's own machine, with a notice if it had to be changed."""
    resources = spec.get("resources", {})
    reduced = {name: amount for name, amount in capacity.items() if (resources.get(name) or 0) > amount}
    if not reduced:
        return spec
    changes = (
        f"{name} from {_format_amount(name, resources[name])} to {_format_amount(name, amount)}"
        for name, amount in reduced.items()
    )
    notice = f"reduced {' and '.join(changes)}, because no more is available on this machine"
    return spec | {"resources": resources | reduced, "notice": "; ".join(filter(None, [spec.get("notice"), notice]))}


def validate_resource_limits(
    resources: Mapping[str, Json], settings: TargetJobSettings, path: JsonPath
) -> list[ValidationProblem]:
    """Return a problem for each resource request that exceeds the target's maximum."""
    found = []
    for name, requested in resources.items():
        maximum = settings.max_resources.get(name)
        if requested is not None and maximum is not None and requested > maximum:
            message = (
                f"{_format_amount(name, requested)} exceeds the maximum per job on {settings.target}: "
                f"{_format_amount(name, maximum)}"
            )
            found.append(ValidationProblem((*path, "resources", name), message))
    return found


def validate_option_values(
    options: Mapping[str, str], allowed: Mapping[str, Sequence[str]], target: str, path: JsonPath
) -> Iterator[ValidationProblem]:
    """Yield a problem for each of a job's `target_options` that is in `allowed`, but has another value."""
    for option, value in options.items():
        if option in allowed and value not in allowed[option]:
            values = ", ".join(allowed[option])
            message = f"jobs on {target} cannot use the {option} '{format_name(value)}'; allowed values: {values}"
            yield ValidationProblem((*path, "target_options", option), message, value, allowed[option])


def validate_timeout(
    timeout_s: float, max_time_s: float | None, target: str, path: JsonPath
) -> Iterator[ValidationProblem]:
    """Yield a problem if a job's timeout exceeds the time limit of its target."""
    if max_time_s and timeout_s > max_time_s:
        limit = format_duration_literal(max_time_s)
        message = f"{format_duration_literal(timeout_s)} exceeds the time limit on {target}: {limit}"
        yield ValidationProblem((*path, "timeout"), message)


def _validate_task_count(
    resources: Mapping[str, Json], settings: TargetJobSettings, path: JsonPath
) -> Iterator[ValidationProblem]:
    """Yield a problem if a job requests fewer processes (`resources.tasks`) than nodes, or more than are allowed.

    A node may run only one process, unless the target has a maximum for `tasks`.
    """
    tasks_path = (*path, "resources", "tasks")
    nodes = resources.get("nodes") or 1
    tasks = resources.get("tasks") or nodes
    if tasks < nodes:
        yield ValidationProblem(tasks_path, f"{nodes} nodes need at least {nodes} tasks, got {tasks}")
    elif tasks > nodes and "nodes" in settings.max_resources and "tasks" not in settings.max_resources:
        yield ValidationProblem(tasks_path, f"{tasks} exceeds the maximum per job on {settings.target}: 1 per node")


def get_extra_time_s(spec: Mapping[str, Json]) -> float:
    """Return how many seconds a job requests for its `after` command and its checkpoint, above their defaults.

    This time is added to the job's timeout when the job is checked against the time limit of its target. Only the part
    of `after.timeout` and `checkpoint.stop_grace_period` above the default value counts, so that a job with default
    values can have a timeout of exactly the limit. A value that still contains a template counts as 0.

    Args:
        spec: The `job` section, either as written or rendered.
    """
    total_s = 0.0
    for part, name, default in _EXTRA_TIMES:
        fields = spec.get(part)
        if isinstance(fields, Mapping) and name in fields:
            with suppress(ValidationError):
                total_s += max(0.0, (_DURATION_ADAPTER.validate_python(fields[name]) - default).total_seconds())
    return total_s


def validate_total_time(
    spec: Mapping[str, Json], settings: TargetJobSettings, path: JsonPath
) -> Iterator[ValidationProblem]:
    """Yield a problem if a job's timeout plus its `after` and checkpoint times exceeds the target's time limit."""
    extra_s = get_extra_time_s(spec)
    if settings.max_time_s is not None and settings.timeout_s <= settings.max_time_s < settings.timeout_s + extra_s:
        message = (
            f"timeout ({format_duration_literal(settings.timeout_s)}), after.timeout and checkpoint.stop_grace_period "
            f"together are {format_duration_literal(settings.timeout_s + extra_s - settings.max_time_s)} over the time "
            f"limit on {settings.target} ({format_duration_literal(settings.max_time_s)}); lower one of them"
        )
        yield ValidationProblem(path, message)


def _format_amount(name: str, value: float) -> str:
    return format_binary_size(int(value)) if name in _BYTE_RESOURCES else f"{value:g}"
