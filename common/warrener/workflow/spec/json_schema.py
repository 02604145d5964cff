"""The JSON Schema of workflow files, for editors.

`WorkflowDefinition.parse` remains authoritative, because a schema cannot check that dependencies exist or that
templates are valid.

Editors display the `description` texts, so most of the schema is written by hand, and a test compares its fields with
the models. The schemas for data and event fields are derived from their models, and use the model docstrings as
descriptions.
"""

from __future__ import annotations

from typing import Any

from pydantic import BaseModel

from warrener.scheduling.retries import COUNTED_CAUSES
from warrener.workflow.spec.data import CONDITION_SPECS, CacheSpec, DeferSpec, ProducedDatasetSpec
from warrener.workflow.spec.external import ExternalJobSpec
from warrener.workflow.spec.kinds import APPLICATION_NAME_REGEX, BATCH_OPTION_PATTERNS
from warrener.workflow.spec.triggers import DatasetSpec, TriggerSpec


def _build_model_schema(model: type[BaseModel], *short_forms: str) -> dict[str, Any]:
    return {
        "type": ["object", *short_forms],
        "description": model.__doc__,
        "properties": {name: {"title": name} for name in model.model_fields},
        "required": [name for name, field in model.model_fields.items() if field.is_required()],
        "additionalProperties": False,
    }


def _build_one_or_many(item_schema: dict[str, Any], description: str) -> dict[str, Any]:
    return {"anyOf": [item_schema, {"type": "array", "items": item_schema}], "description": description}


_AWAITS = _build_one_or_many(
    {"anyOf": [*map(_build_model_schema, CONDITION_SPECS.values())]}, "Runs, data, events, files and URLs to wait for."
)
EXTERNAL_JOB_SCHEMA = _build_model_schema(ExternalJobSpec)
TASK_DATA_PROPERTIES = {
    "awaits": _AWAITS,
    "produces": _build_one_or_many(
        _build_model_schema(ProducedDatasetSpec, "string"),
        "The data set partitions that the task announces when it succeeds.",
    ),
    "cache": _build_model_schema(CacheSpec, "boolean"),
    "defer": _build_model_schema(DeferSpec, "boolean"),
}
WORKFLOW_DATA_PROPERTIES = {
    "on": _build_model_schema(TriggerSpec),
    "awaits": _AWAITS,
    "datasets": {
        "type": "object",
        "additionalProperties": _build_model_schema(DatasetSpec),
        "description": "Freshness requirements for data sets, by name.",
    },
}


Schema = dict[str, Any]

_DURATION_REGEX = r"^\s*(\d+(\.\d+)?\s*|(\d+(\.\d+)?\s*(ms|s|m|h|d)\s*)+)$"
_SIZE_REGEX = r"^\s*\d+(\.\d+)?\s*[kKmMgGtTpP]?[iI]?[bB]?\s*$"
_AMOUNT: Schema = {"type": ["integer", "string"], "examples": ["500MB", "4GiB"]}
_TEMPLATE: Schema = {"type": "string", "pattern": r"\{\{"}
_TASK_NAME_REGEX = "^[A-Za-z0-9]([A-Za-z0-9._-]{0,126}[A-Za-z0-9])?$"


def build_json_schema() -> Schema:
    """Return the JSON Schema (draft 2020-12) of a workflow file."""
    return {
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": "Warrener workflow",
        "description": "A set of tasks and the dependencies between them.",
        **_build_object(_WORKFLOW_PROPERTIES, required=("workflow", "tasks")),
        "$defs": _DEFS,
    }


def _build_object(fields: Schema, *, required: tuple[str, ...] = (), description: str | None = None) -> Schema:
    schema: Schema = {"type": "object", "properties": fields, "additionalProperties": False}
    if required:
        schema["required"] = list(required)
    return schema | ({"description": description} if description else {})


def _build_string(description: str, **extra: Any) -> Schema:
    return {"type": "string", "description": description, **extra}


def _build_duration(description: str) -> Schema:
    return {"$ref": "#/$defs/duration", "description": description}


def _build_string_array(description: str) -> Schema:
    return {"type": "array", "items": {"type": "string"}, "description": description}


def _build_map(values: Schema, description: str) -> Schema:
    return {"type": "object", "additionalProperties": values, "description": description}


def _build_causes(description: str) -> Schema:
    cause = {"anyOf": [{"enum": list(COUNTED_CAUSES)}, {"type": "string", "pattern": r"^exit:[1-9]\d{0,2}$"}]}
    return {"type": "array", "items": cause, "examples": [["timeout", "exit:75"]], "description": description}


def _build_growth(step: Schema, description: str) -> Schema:
    steps = {"type": "array", "items": step, "minItems": 1}
    return {
        "anyOf": [{"type": "string", "pattern": r"^\s*\d{1,3}(\.\d{1,3})?\s*x$"}, steps],
        "description": description,
    }


def _build_size(description: str) -> Schema:
    return {
        "anyOf": [{"type": "string", "pattern": _SIZE_REGEX}, _TEMPLATE, {"type": "integer", "minimum": 1024**2}],
        "description": description,
        "examples": ["500MB", "8GiB"],
    }


def _build_cleanup(description: str) -> Schema:
    return {
        **_build_object({"of": _build_string("The name of the task to clean up after.")}, required=("of",)),
        "description": description,
    }


def _build_weight(default: int, description: str, minimum: int = 0) -> Schema:
    return {"type": "integer", "minimum": minimum, "maximum": 100, "default": default, "description": description}


_PLACEMENT_ATTRIBUTE = _build_string("The worker attribute that defines a location.", default="host")
_PREFERENCE_PROPERTIES = {
    "if": _build_string("A condition on the worker's attributes."),
    "weight": _build_weight(10, "The penalty in seconds for a worker that does not meet the condition.", -100),
}
_PREFERENCE: Schema = {
    "anyOf": [
        _build_string("A condition on the worker's attributes."),
        _build_object(_PREFERENCE_PROPERTIES, required=("if",)),
    ]
}
_LIMIT: Schema = {
    "anyOf": [
        _build_string("The name of the limit."),
        _build_object(
            {
                "name": _build_string("The name of the limit."),
                "units": {
                    "type": "integer",
                    "minimum": 1,
                    "default": 1,
                    "description": "How many units the task uses.",
                },
                "keep": {
                    "enum": ["attempt", "task"],
                    "default": "attempt",
                    "description": "Whether the limit is held until the attempt or the whole task ends.",
                },
            },
            required=("name",),
        ),
    ]
}

_DEFAULTS_PROPERTIES: Schema = {
    "priority": {
        "type": "integer",
        "minimum": 0,
        "maximum": 9,
        "default": 4,
        "description": "Tasks with a higher priority start first.",
    },
    "slots": {
        "type": "integer",
        "minimum": 1,
        "maximum": 10_000,
        "default": 1,
        "description": "How many worker slots the task uses.",
    },
    "timeout": _build_duration("How long one attempt may run."),
    "lease": _build_duration(
        "How long an attempt may go without a heartbeat. Use several minutes for work that should survive outages."
    ),
    "start_timeout": _build_duration("The start timeout. The task expires if it has not started by then."),
    "start_timeout_from": _build_string(
        "The time from which `start_timeout` is counted.", enum=["ready", "run", "logical"], default="ready"
    ),
    "deadline_at": _build_string("The time of day at which the result is due: 06:00, or 06:00 Europe/Berlin."),
    "deadline": _build_duration("When the result is due, counted from the start of the run."),
    "expected_duration": _build_duration("The expected run time. By default it is estimated from earlier runs."),
    "retry": {"$ref": "#/$defs/retry"},
    "on_lost": {
        "enum": ["retry", "hold", "fail"],
        "default": "retry",
        "description": "What happens if the task's worker is lost: the task is requeued, "
        "held for an operator, or failed.",
    },
    "on_site_lost": {
        "enum": ["wait", "fail"],
        "default": "wait",
        "description": "Whether the task waits or fails if its run's site becomes unavailable.",
    },
    "limits": {
        "anyOf": [_LIMIT, {"type": "array", "items": _LIMIT, "maxItems": 8}],
        "description": "Named concurrency limits that are shared by all runs. "
        "Set their values with `warrener admin limits set`.",
    },
    "class": _build_string(
        "The task class, such as urgent or batch. It provides defaults for fields that are not set."
    ),
    "requires": {
        "type": ["string", "array"],
        "items": {"type": "string"},
        "description": "Conditions that the worker must meet, such as memory >= 64GiB.",
    },
    "prefer": {
        "anyOf": [_PREFERENCE, {"type": "array", "items": _PREFERENCE}],
        "description": "Conditions that the worker should preferably meet.",
    },
    "spread": _build_object(
        {
            "over": {"enum": ["run"], "default": "run", "description": "The scope within which tasks are spread."},
            "by": _PLACEMENT_ATTRIBUTE,
            "max": {
                "type": "integer",
                "minimum": 1,
                "description": "The maximum number of concurrent tasks per location.",
            },
            "weight": _build_weight(10, "The penalty in seconds for each such task already at a location."),
        },
        description="Anti-affinity: spreads the tasks of a run that have this field across locations.",
    ),
    "together": _build_object(
        {
            "with": {
                "type": ["string", "array"],
                "items": {"type": "string"},
                "description": "The upstream tasks to run near. They must be listed in needs.",
            },
            "by": _PLACEMENT_ATTRIBUTE,
            "weight": _build_weight(20, "The penalty in seconds for any other location."),
            "required": {
                "type": "boolean",
                "default": False,
                "description": "Whether the same location is required, not just preferred.",
            },
        },
        description="Affinity: runs the task where other tasks of its run ran.",
    ),
}

_KIND_PROPERTIES: Schema = {name: {"$ref": f"#/$defs/{name}"} for name in ("env", "stage", "job", "call", "switch")} | {
    "workflow": _build_string("The sub-workflow to run, from the top-level workflows:. Pass its parameters in params."),
    "external": EXTERNAL_JOB_SCHEMA,
}

_TASK_PROPERTIES: Schema = {
    "params": {"type": "object", "description": "The parameters for the sub-workflow."},
    "needs": {
        "type": "array",
        "items": {
            "anyOf": [
                {"type": "string"},
                _build_object(
                    {
                        "task": _build_string("The upstream task."),
                        "on": {
                            "enum": ["succeeded", "failed", "done", "skipped"],
                            "default": "succeeded",
                            "description": "The required outcome of the upstream task. "
                            "`done` means that it succeeded or failed.",
                        },
                        "with_generated": {
                            "type": "boolean",
                            "default": False,
                            "description": "Whether to also depend on the tasks that the upstream task generates.",
                        },
                        "each": {
                            "type": "boolean",
                            "default": False,
                            "description": "Whether to run once per item of the upstream task, "
                            "as soon as that item has succeeded.",
                        },
                        "case": {
                            "type": ["string", "array"],
                            "items": {"type": "string"},
                            "description": "The case, or list of cases, that the upstream switch must select.",
                        },
                    },
                    required=("task",),
                ),
            ]
        },
        "description": "The tasks that must succeed first. "
        "Tasks that are referenced in templates or in environment are added automatically.",
    },
    "join": {
        "enum": ["all_succeeded", "none_failed", "any", "all_done"],
        "default": "all_succeeded",
        "description": "Which dependencies must be met: all, at least one with none failed, any one, "
        "or all finished with any outcome.",
    },
    "when": {
        "type": ["string", "boolean"],
        "default": True,
        "description": "An expression such as params.year > 2000; if it is false, the task is skipped.",
    },
    "for_each": {
        "anyOf": [{"type": ["string", "array"]}, {"$ref": "#/$defs/for_each"}],
        "description": "Runs the task once for each item of a list, or of an expression that evaluates to a list.",
    },
    "delay": _build_duration("How long the task waits after it could otherwise start."),
    "approve": {
        "anyOf": [
            {"type": "boolean"},
            _build_object(
                {
                    "timeout": _build_duration("How long to wait for a response."),
                    "default": {
                        "enum": ["approve", "reject"],
                        "default": "reject",
                        "description": "The decision that applies after the timeout.",
                    },
                    "fields": _build_map(
                        {"$ref": "#/$defs/param"},
                        "The input fields to request. The response becomes the task's output.",
                    ),
                }
            ),
        ],
        "description": "Requires manual approval before the task starts. With fields, "
        "the task only collects the response.",
    },
    **TASK_DATA_PROPERTIES,
    "repeat": {
        **_build_object(
            {
                "max": {
                    "type": "integer",
                    "minimum": 1,
                    "maximum": 100_000,
                    "description": "The maximum number of iterations.",
                },
                "until": _build_string(
                    "An expression, such as output.error < 0.01; once it is true, the task is done."
                ),
                "delay": _build_duration("The delay between iterations."),
            },
            required=("max",),
        ),
        "description": "Runs the task in a loop. Templates can use `iteration`, "
        "and `previous_output` for the previous output.",
    },
    "generates_tasks": {
        "type": "boolean",
        "default": False,
        "description": "Whether the task's output contains tasks to add to the run: {tasks: {…}}.",
    },
    "generated_by": _build_string("The name of the task that added this one. Warrener sets this field."),
    "cleanup": _build_cleanup(
        "Makes this a cleanup task, which runs after the named task and all its direct dependents have finished."
    ),
    "abort_on": {
        **_build_object(
            {
                "exit": {"type": "integer", "minimum": 0, "maximum": 255, "description": "The exit code."},
                "as": {"enum": ["succeeded", "failed"], "default": "failed", "description": "The outcome of the run."},
            },
            required=("exit",),
        ),
        "description": "An exit code that immediately ends the whole run.",
    },
    "sets_result": {
        "type": "boolean",
        "default": False,
        "description": "Whether the task's outcome becomes the run's outcome. Allowed only for finally tasks.",
    },
    "site": _build_string("The site where the task runs, if it differs from the run's site."),
    "group": _build_string("The task's group. The top-level groups: limits how many of its tasks run concurrently."),
    "handles_failure": {
        "type": "boolean",
        "default": False,
        "description": "Whether the task handles the upstream failures that it follows, "
        "so that the run can still succeed.",
    },
    "allow_failure": {
        "type": "boolean",
        "default": False,
        "description": "Whether the run can succeed even if this task fails.",
    },
    "description": _build_string("A description of the task."),
    **_DEFAULTS_PROPERTIES,
    **_KIND_PROPERTIES,
}

_STRING_OR_LIST: Schema = {"type": ["string", "array"], "items": {"type": "string"}}

_SCHEDULE_PROPERTIES: Schema = {
    "cron": {**_STRING_OR_LIST, "description": "One or more cron expressions: minute, hour, day, month and weekday."},
    "every": _build_duration("A fixed interval of elapsed time."),
    "anchor": _build_string("The time to which `every` is aligned. Defaults to `from`, or else to 1970-01-01 UTC."),
    "at": {**_STRING_OR_LIST, "description": "One or more specific times."},
    "zone": _build_string("An IANA time zone.", default="UTC"),
    "days": _build_string(
        "Whether a day must match either or both day fields of a cron expression.", enum=["either", "both"]
    ),
    "dst": _build_object(
        {
            "missing": _build_string("How to treat a local time that is skipped.", enum=["after", "skip"]),
            "repeated": _build_string("How to treat a local time that occurs twice.", enum=["first", "both"]),
        },
        description="The rules for daylight saving time changes.",
    ),
    "except": {
        **_STRING_OR_LIST,
        "description": "The days to exclude: calendar names, dates, date ranges or cron expressions.",
    },
    "shift": _build_string(
        "Whether occurrences on an excluded day are skipped or moved to another day.", enum=["skip", "next", "previous"]
    ),
    "from": _build_string("The date or time at which the schedule starts."),
    "until": _build_string("The last day of the schedule, or the time at which it ends."),
    "misfire": _build_string("Which missed occurrences still run.", enum=["latest", "skip", "all"]),
    "misfire_after": _build_duration("An occurrence that is later than this counts as missed. Default: 5m."),
    "catch_up": _build_duration("Missed occurrences that are older than this never run."),
    "overlap": {
        "description": "What happens to an occurrence while an earlier run is active, "
        "or the maximum number of concurrent runs.",
        "anyOf": [{"enum": ["queue", "skip", "replace_waiting", "cancel_running", "allow"]}, {"type": "integer"}],
    },
    "order": _build_string("Which waiting occurrence starts next.", enum=["oldest_first", "newest_first"]),
    "max_waiting": {
        "type": "integer",
        "description": "The maximum number of waiting occurrences. Further ones are created later.",
    },
    "label": _build_string("Schedules with the same label can be paused and resumed together."),
    "jitter": _build_duration("The maximum delay that is added to spread out start times."),
    "params": {
        "type": "object",
        "description": "The parameters of the scheduled runs. Templates can use logical, previous and next.",
    },
}

_WORKFLOW_PROPERTIES: Schema = {
    "workflow": _build_string("The workflow's name.", pattern="^[a-z0-9]([a-z0-9-]{0,62}[a-z0-9])?$"),
    "version": _build_string("A label for this version, in quotes.", maxLength=64),
    "description": _build_string("A description of the workflow."),
    "params": _build_map(
        {"$ref": "#/$defs/param"}, "Parameters: a default, or {type, default, required, description}."
    ),
    "values": _build_map({"type": "object"}, "Named sets of parameter defaults, such as prod."),
    "values_for": _build_string("The name of the set in `values` to use. --env sets this field."),
    "code": _build_object(
        {
            "digest": _build_string("The SHA-256 digest of the package.", pattern="^[0-9a-f]{64}$"),
            "source": _build_string("The origin of the package, for display."),
        },
        required=("digest",),
        description="The code package with the files of all jobs. --dir sets this field.",
    ),
    "notify": _build_object(
        {
            "on": {
                "type": "array",
                "items": {"enum": ["ended", "failed", "late"]},
                "description": "When to send an email.",
            },
            "to": {
                "enum": ["owner"],
                "default": "owner",
                "description": "The recipient. Administrators set each owner's address.",
            },
        },
        required=("on",),
        description="Email notifications for the owner of a run.",
    ),
    "site": _build_string("The site that holds the run directory. Defaults to the site of the first task."),
    "class": _build_string("The default class of the workflow's tasks."),
    "concurrency": _build_object(
        {
            "key": _build_string("The concurrency key. Its templates can use params and run."),
            "max": {
                "type": "integer",
                "minimum": 1,
                "maximum": 1_000,
                "default": 1,
                "description": "The maximum number of active runs.",
            },
            "when_full": {
                "enum": ["queue", "reject", "replace_waiting", "cancel_running"],
                "default": "queue",
                "description": "What happens to a new run when the maximum is reached.",
            },
        },
        required=("key",),
        description="Limits the number of active runs with the same key.",
    ),
    "schedule": _build_object(_SCHEDULE_PROPERTIES, description="When the workflow runs after it has been deployed.")
    | {"type": ["object", "string"]},
    **WORKFLOW_DATA_PROPERTIES,
    "calendars": _build_map(_STRING_OR_LIST, "Named sets of days, for use in the schedule's `except`."),
    "defaults": _build_object(_DEFAULTS_PROPERTIES, description="Default values for all tasks."),
    "finally": {
        "type": "array",
        "items": {"type": "string"},
        "description": "Tasks that start after all other tasks have finished, regardless of their outcome.",
    },
    "max_parallel": {
        "type": "integer",
        "minimum": 1,
        "description": "The maximum number of concurrent tasks in a run.",
    },
    "groups": _build_map(
        _build_object(
            {"max": {"type": "integer", "minimum": 1, "description": "The maximum number of concurrent tasks."}},
            required=("max",),
        ),
        "Task groups, each with a concurrency limit that applies per run.",
    ),
    "workflows": {
        "type": "object",
        "description": "Sub-workflows, each with params and tasks. A task runs one with workflow: NAME.",
    },
    "on_failure": {
        "enum": ["continue", "stop", "fail_fast"],
        "default": "continue",
        "description": "What happens after a task fails: other tasks continue, no new tasks start, "
        "or all tasks are cancelled.",
    },
    "tasks": {
        "type": "object",
        "minProperties": 1,
        "propertyNames": {"pattern": _TASK_NAME_REGEX},
        "additionalProperties": {"$ref": "#/$defs/task"},
        "description": "The tasks by name.",
    },
}

_PROCESS_TEXT: Schema = {"type": ["string", "number", "boolean"]}


_COMMAND_PROPERTIES: Schema = {
    "argv": {
        "type": ["array", "string"], "items": _PROCESS_TEXT, "minItems": 1,
        "description": "The command and its arguments. They are not interpreted by a shell.",
    },
    "shell": _build_string(
        "A script instead of argv. bash runs it with -e and pipefail, unless a first line such as #!/bin/sh chooses"
        " another shell. Pass values in env; templates are not allowed."
    ),
}  # fmt: skip


def _build_command(fields: Schema, description: str, *alternatives: str) -> Schema:
    variants = [{"required": [name]} for name in ("argv", "shell", *alternatives)]
    return {**_build_object({**_COMMAND_PROPERTIES, **fields}, description=description), "oneOf": variants}


_BEFORE = _build_command(
    {
        "skip_exit": {
            "type": "integer", "minimum": 1, "maximum": 255,
            "description": "If the command exits with this code, the task succeeds and no further command runs.",
        },
    },
    "A command that runs before the main command. If it fails, the main command does not run.",
)  # fmt: skip
_AFTER = _build_command(
    {
        "always": {"type": "boolean", "default": False, "description": "Whether it also runs if `before` failed."},
        "sets_result": {
            "type": "boolean", "default": False,
            "description": "Whether its exit code becomes the attempt's exit code, regardless of the main command.",
        },
        "timeout": _build_duration("How long the command may run. Default: 5m."),
    },
    "A command that runs after the main command, whose result is in WARRENER_MAIN_STATE and WARRENER_MAIN_EXIT.",
)  # fmt: skip

_DEFS: Schema = {
    "duration": {
        "description": "Seconds, or a number with a unit.",
        "anyOf": [{"type": "number", "minimum": 0}, {"type": "string", "pattern": _DURATION_REGEX}],
        "examples": ["500ms", "30s", "5m", "2h", "1d", "1h30m"],
    },
    "retry": {
        "description": "How often, when and for which causes a failed task is retried.",
        "anyOf": [
            {"type": "integer", "minimum": 0, "maximum": 100},
            _build_object(
                {
                    "count": {
                        "type": "integer",
                        "minimum": 0,
                        "maximum": 100,
                        "default": 0,
                        "description": "The number of retries after the first attempt.",
                    },
                    "delay": _build_duration("The delay before the first retry. Default: 10s."),
                    "backoff": {
                        "type": "number",
                        "minimum": 1,
                        "maximum": 10,
                        "default": 2,
                        "description": "The factor by which the delay grows after each further failure.",
                    },
                    "max_delay": _build_duration("The maximum delay. Default: 1h."),
                    "on": _build_causes(
                        "The failure causes to retry. The cause comes from the step that determined the result."
                    ),
                    "not_on": _build_causes("The failure causes that are never retried, even if `on` includes them."),
                    "child": {
                        "enum": ["resume", "fresh", "always_resume"],
                        "description": "Whether a retry of a sub-workflow task resumes its child run.",
                    },
                    "change": _build_map(
                        {"type": "object"},
                        "Parameter values for later attempts, by failure cause: {timeout: {solver: fast}}.",
                    ),
                    "grow": _build_object(
                        {
                            "timeout": _build_growth(
                                {"$ref": "#/$defs/duration"}, "How the timeout grows after a timeout."
                            ),
                            "memory": _build_growth(_AMOUNT, "How the memory grows after an out-of-memory failure."),
                            "max": {
                                "anyOf": [
                                    {"$ref": "#/$defs/duration"},
                                    _AMOUNT,
                                    _build_object({"timeout": {"$ref": "#/$defs/duration"}, "memory": _AMOUNT}),
                                ],
                                "description": "The upper bound for the growth. Use a mapping if both resources grow.",
                            },
                        },
                        description="Increases resources for the next attempt, by a factor (2x) or in listed steps.",
                    ),
                }
            ),
        ],
    },
    "param": {
        "anyOf": [
            {"type": ["string", "number", "boolean", "array", "null"], "description": "The default."},
            _build_object(
                {
                    "type": {
                        "enum": ["string", "integer", "number", "boolean", "list", "object", "file", "url", "secret"],
                        "description": "file: a path on the workers; url: https://…; secret: secret://NAME.",
                    },
                    "default": {"description": "The default value. Without one, the parameter is required."},
                    "required": {"type": "boolean"},
                    "description": _build_string("A description of the parameter."),
                    "choices": {"type": "array", "minItems": 1, "description": "The allowed values."},
                    "min": {"type": "number", "description": "The minimum value."},
                    "max": {"type": "number", "description": "The maximum value."},
                    "pattern": _build_string("A regular expression that the whole value must match, such as [a-z]+."),
                }
            ),
        ]
    },
    "task": {
        **_build_object(_TASK_PROPERTIES),
        "oneOf": [
            *({"required": [name]} for name in _KIND_PROPERTIES),
            {"required": ["approve"], "properties": {"approve": {"type": "object", "required": ["fields"]}}},
        ],
    },
    "env": _build_object(
        {
            "manager": {"const": "venv", "default": "venv"},
            "requirements": {
                "type": "array",
                "items": {"type": "string"},
                "description": "Packages, such as numpy==2.1.3.",
            },
            "lock": _build_string("A lock file (requirements with hashes). It overrides requirements."),
            "python": _build_string('The version of Python, in quotes: "3.11".'),
        },
        description="An environment to build, or to reuse if it already exists.",
    ),
    "stage": {
        "type": "array",
        "minItems": 1,
        "description": "The files to stage in or out, in order.",
        "items": _build_object(
            {
                "from": _build_string(
                    "A URL (https:, …), or a path in the run directory. A trailing / means a directory."
                ),
                "to": _build_string("A path in the run directory, or a URL. A trailing / means a directory."),
                "sha256": _build_string("The checksum of an incoming file."),
            },
            required=("from", "to"),
        ),
    },
    "job": _build_command(
        {
            "application": {
                "type": "string",
                "pattern": APPLICATION_NAME_REGEX,
                "description": "An application from the targets file, instead of a command. "
                "See `warrener admin targets list`.",
            },
            "args": {"type": "array", "items": _PROCESS_TEXT, "description": "The arguments for `application`."},
            "env": _build_map(_PROCESS_TEXT, "Environment variables; secret://name is fetched at launch."),
            "environment": _build_string("The env task whose Python environment the job uses."),
            "files": _build_map(
                {"type": "string"},
                "Small text files that are written before the job starts. Templates are not rendered.",
            ),
            "resources": {"$ref": "#/$defs/resources"},
            "inputs": _build_string_array(
                "The files and directories of the run that the job needs. It works on copies."
            ),
            "outputs": _build_string_array(
                "The files and directories that the job produces, such as plots/*.png. They appear when it succeeds."
            ),
            "target": _build_string(
                "The target to run on, such as a cluster. Without it, the job runs on any job worker."
            ),
            "options": _build_object(
                {
                    name: {"type": "string", "pattern": f"^{option.pattern}$"}
                    for name, option in BATCH_OPTION_PATTERNS.items()
                },
                description="Options for the target's batch system. The targets file lists the allowed values.",
            ),
            "checkpoint": _build_object(
                {
                    "signal": {
                        "enum": ["USR1", "USR2", "INT", "TERM", "HUP"],
                        "default": "USR1",
                        "description": "The signal that requests the command to save its state.",
                    },
                    "stop_grace_period": _build_duration(
                        "How long the job may take to save its state after its timeout. Default: 1m."
                    ),
                    "every": _build_duration("The interval for periodic checkpoints."),
                    "exit": {
                        "type": "integer",
                        "minimum": 1,
                        "maximum": 255,
                        "description": "The exit code that requests another attempt. It does not count as a failure.",
                    },
                },
                description="How the job saves its state in $WARRENER_CHECKPOINT, so that its next attempt can resume.",
            ),
            "before": _BEFORE,
            "after": _AFTER,
        },
        "A command to run in the run directory.",
        "application",
    ),
    "resources": _build_object(
        {
            "cpus": {
                "anyOf": [{"type": "number", "minimum": 0.01, "maximum": 100_000}, _TEMPLATE],
                "description": "The number of CPU cores. 0.5 means half the time of one core.",
            },
            "memory": _build_size("The total memory for all of the job's processes."),
            "gpus": {
                "anyOf": [{"type": "integer", "minimum": 0, "maximum": 1_000}, _TEMPLATE],
                "description": "The number of GPUs.",
            },
            "disk": _build_size("The disk space for the files that the job writes."),
            "nodes": {
                "anyOf": [{"type": "integer", "minimum": 1, "maximum": 100_000}, _TEMPLATE],
                "description": "The number of cluster nodes. Memory, GPUs and disk apply per node.",
            },
            "tasks": {
                "anyOf": [{"type": "integer", "minimum": 1, "maximum": 10_000_000}, _TEMPLATE],
                "description": "The number of parallel processes, each with `cpus` cores. Default: one per node.",
            },
            "time": _build_duration("The same as the task's timeout. Set only one of the two."),
        },
        description="The resources that one attempt may use.",
    ),
    "call": _build_object(
        {
            "function": _build_string("The function as app.function. A worker of that app must register it."),
            "args": {"type": "object", "description": "The function's keyword arguments."},
            "once": {
                "type": "boolean",
                "default": False,
                "description": "Whether a worker must claim each attempt first, so that no attempt runs twice.",
            },
        },
        required=("function",),
        description="A call of a Python function in your own worker.",
    ),
    "for_each": _build_object(
        {
            "over": {"type": ["string", "array"], "description": "The items: a list, or an expression."},
            "lines": _build_string(
                "A file with one item per line. It is next to the workflow file, or created by a task."
            ),
            "json_lines": _build_string("Like lines, but each line is a JSON value."),
            "made_by": _build_string("The task that writes the item file to the run directory."),
            "matrix": {
                "type": "object",
                "additionalProperties": {"type": ["string", "array"]},
                "description": "Every combination of these values is an item.",
            },
            "include": {"type": "array", "items": {"type": "object"}, "description": "Additional items for a matrix."},
            "exclude": {
                "type": "array",
                "items": {"type": "object"},
                "description": "Excludes the combinations that match all values of an entry.",
            },
            "as": _build_string("The name of the item variable in expressions and templates. Default: item."),
            "key": _build_string("An expression that derives the name of each item's task. Default: the item's index."),
            "literal": {
                "type": "boolean",
                "default": False,
                "description": "Whether the listed items are data, in which templates are not rendered.",
            },
            "batch": {"type": "integer", "minimum": 1, "description": "Groups the items into lists of this size."},
            "max_items": {
                "type": "integer",
                "minimum": 1,
                "maximum": 1_000_000,
                "default": 1_000,
                "description": "A longer list is rejected before any item starts.",
            },
            "max_parallel": {"type": "integer", "minimum": 1, "description": "The maximum number of concurrent items."},
            "tolerate": {
                "type": ["integer", "string"],
                "default": 0,
                "description": "The number or percentage of items that may fail, such as 3 or 5%.",
            },
            "on_failure": {
                "enum": ["wait", "fail_fast"],
                "default": "wait",
                "description": "Whether to wait for the other items or cancel them once `tolerate` is exceeded.",
            },
        },
        description="The items that a task runs for, and how they are processed.",
    ),
    "switch": _build_object(
        {
            "on": _build_string("An expression; its value is looked up in cases."),
            "cases": {
                "type": "object",
                "minProperties": 1,
                "additionalProperties": {"type": "string"},
                "description": "Maps each value to a case name. Without `on`, the keys are conditions.",
            },
            "default": _build_string("The case to select if no other case matches. Without it, the switch then fails."),
        },
        required=("cases",),
        description="Selects one case and does no other work. Tasks depend on a case with needs: [{task: …, case: …}].",
    ),
}
