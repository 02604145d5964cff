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
        _build_model_schema(ProducedDatasetSpec, "string"), "The partitions that it announces when it succeeds."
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
        "description": "How fresh they are.",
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
        "description": "Tasks and how they depend on one another.",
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
        **_build_object({"of": _build_string("The name of the task.")}, required=("of",)),
        "description": description,
    }


def _build_weight(default: int, description: str, minimum: int = 0) -> Schema:
    return {"type": "integer", "minimum": minimum, "maximum": 100, "default": default, "description": description}


_PLACEMENT_ATTRIBUTE = _build_string("The attribute of workers that makes a place.", default="host")
_PREFERENCE_PROPERTIES = {
    "if": _build_string("A requirement."),
    "weight": _build_weight(10, "The seconds that it is worth.", -100),
}
_PREFERENCE: Schema = {
    "anyOf": [_build_string("A requirement."), _build_object(_PREFERENCE_PROPERTIES, required=("if",))]
}
_LIMIT: Schema = {
    "anyOf": [
        _build_string("Its name."),
        _build_object(
            {
                "name": _build_string("Its name."),
                "weight": {"type": "integer", "minimum": 1, "default": 1, "description": "How much of it is taken."},
                "keep": {
                    "enum": ["attempt", "task"],
                    "default": "attempt",
                    "description": "Until the end of what.",
                },
            },
            required=("name",),
        ),
    ]
}

_DEFAULTS_PROPERTIES: Schema = {
    "priority": {
        "type": "integer", "minimum": 0, "maximum": 9, "default": 4, "description": "Higher goes first.",
    },
    "weight": {
        "type": "integer", "minimum": 1, "maximum": 10_000, "default": 1,
        "description": "How many slots of a worker it takes.",
    },
    "timeout": _build_duration("How long one attempt may run."),
    "lease": _build_duration("How long an attempt may go without a heartbeat; minutes for work that outlives outages."),
    "grace": _build_duration("How late it may start; after that it expires."),
    "grace_from": _build_string("The beginning of its grace.", enum=["ready", "run", "logical"], default="ready"),
    "deadline_at": _build_string("The time of day at which its result is due: 06:00, or 06:00 Europe/Berlin."),
    "deadline": _build_duration("When its result is due, counted from the run's beginning."),
    "expect": _build_duration("The expected run time; without it, earlier runs tell."),
    "retry": {"$ref": "#/$defs/retry"},
    "on_lost": {
        "enum": ["retry", "hold", "fail"], "default": "retry",
        "description": "What happens when its worker is lost: placed anew, held for a person, or failed.",
    },
    "on_site_lost": {
        "enum": ["wait", "fail"], "default": "wait",
        "description": "What happens when its run's site is lost: it waits, or it fails.",
    },
    "limits": {
        "anyOf": [_LIMIT, {"type": "array", "items": _LIMIT, "maxItems": 8}],
        "description": "How many tasks with the same name here go on at a time, over all runs, is set by"
        " `warrener limits set`.",
    },
    "class": _build_string("Its class, such as urgent or batch: it fills the fields that nobody wrote."),
    "requires": {
        "type": ["string", "array"], "items": {"type": "string"},
        "description": "What has to be true of its worker, such as memory >= 64GiB.",
    },
    "prefer": {
        "anyOf": [_PREFERENCE, {"type": "array", "items": _PREFERENCE}],
        "description": "What should be true of its worker.",
    },
    "spread": _build_object(
        {
            "over": {"enum": ["run"], "default": "run", "description": "The tasks that count."},
            "by": _PLACEMENT_ATTRIBUTE,
            "max": {"type": "integer", "minimum": 1, "description": "The most at a time in one place."},
            "weight": _build_weight(10, "The seconds that each other one in a place counts for."),
        },
        description="The tasks of a run that say this keep apart.",
    ),
    "together": _build_object(
        {
            "with": {"type": ["string", "array"], "items": {"type": "string"}, "description": "Some of its needs."},
            "by": _PLACEMENT_ATTRIBUTE,
            "weight": _build_weight(20, "The seconds that another place counts for."),
            "must": {"type": "boolean", "default": False, "description": "It runs nowhere else."},
        },
        description="It runs where other tasks of its run ran.",
    ),
}  # fmt: skip

_KIND_PROPERTIES: Schema = {name: {"$ref": f"#/$defs/{name}"} for name in ("env", "stage", "job", "call", "switch")} | {
    "workflow": _build_string(
        "The workflow that it runs: one of workflows: at the top. Its parameters are beside it, in params."
    ),
    "framework": EXTERNAL_JOB_SCHEMA,
}

_TASK_PROPERTIES: Schema = {
    "params": {"type": "object", "description": "The parameters of the workflow that it runs."},
    "needs": {
        "type": "array",
        "items": {
            "anyOf": [
                {"type": "string"},
                _build_object(
                    {
                        "task": _build_string("The task that is needed."),
                        "on": {
                            "enum": ["succeeded", "failed", "done", "skipped"],
                            "default": "succeeded",
                            "description": "How it must have ended; done: it ran, whatever came of it.",
                        },
                        "with_added": {
                            "type": "boolean",
                            "default": False,
                            "description": "The tasks that it adds are needed, too.",
                        },
                        "each": {
                            "type": "boolean",
                            "default": False,
                            "description": "It runs for each item of that task, as soon as the item has succeeded.",
                        },
                        "case": {
                            "type": ["string", "array"],
                            "items": {"type": "string"},
                            "description": "The case that it must have chosen, if it is a switch; or several.",
                        },
                    },
                    required=("task",),
                ),
            ]
        },
        "description": "Tasks that must succeed first; those that its templates and its environment name are added.",
    },
    "join": {
        "enum": ["all_succeeded", "none_failed", "any", "all_done"],
        "default": "all_succeeded",
        "description": "Which ends of its needs let it run: all, at least one and no failure, the first, or any.",
    },
    "when": {
        "type": ["string", "boolean"],
        "default": True,
        "description": "An expression such as params.year > 2000; if it is false, the task is skipped.",
    },
    "for_each": {
        "anyOf": [{"type": ["string", "array"]}, {"$ref": "#/$defs/for_each"}],
        "description": "It runs once for each item of a list, or of an expression that gives one.",
    },
    "delay": _build_duration("How long it waits once it could begin."),
    "approve": {
        "anyOf": [
            {"type": "boolean"},
            _build_object(
                {
                    "timeout": _build_duration("How long it waits for an answer."),
                    "default": {
                        "enum": ["approve", "reject"],
                        "default": "reject",
                        "description": "What happens after that.",
                    },
                    "fields": _build_map(
                        {"$ref": "#/$defs/param"}, "What the person is asked; the answer is the output of the task."
                    ),
                }
            ),
        ],
        "description": "It begins once a person has approved it; or, with fields, the answer is all that it does.",
    },
    **TASK_DATA_PROPERTIES,
    "repeat": {
        **_build_object(
            {
                "max": {"type": "integer", "minimum": 1, "maximum": 100_000, "description": "How often at most."},
                "until": _build_string(
                    "An expression, such as output.error < 0.01; once it is true, the task is done."
                ),
                "delay": _build_duration("How long it waits in between."),
            },
            required=("max",),
        ),
        "description": "It runs again and again; templates know iteration and former, the output before.",
    },
    "adds": {
        "type": "boolean",
        "default": False,
        "description": "Its output has further tasks for its run: {tasks: {…}}.",
    },
    "added_by": _build_string("The name of the task that this one was added by; Warrener writes it."),
    "cleanup": _build_cleanup("It cleans up after that task, once everything that needs the task has ended."),
    "abort_on": {
        **_build_object(
            {
                "exit": {"type": "integer", "minimum": 0, "maximum": 255, "description": "The exit code."},
                "as": {"enum": ["succeeded", "failed"], "default": "failed", "description": "The outcome of the run."},
            },
            required=("exit",),
        ),
        "description": "An exit code that ends the whole run at once.",
    },
    "decides": {
        "type": "boolean",
        "default": False,
        "description": "Its end is that of the run; only for tasks of finally.",
    },
    "site": _build_string("The site where it works, if that is not the site of its run."),
    "group": _build_string("Its group: groups: at the top say how many of them go on at once."),
    "recovers": {
        "type": "boolean",
        "default": False,
        "description": "Its success makes up for the failures that it follows, so the run can succeed.",
    },
    "allow_failure": {
        "type": "boolean",
        "default": False,
        "description": "The run can succeed although this task fails.",
    },
    "description": _build_string("For people."),
    **_DEFAULTS_PROPERTIES,
    **_KIND_PROPERTIES,
}

_STRING_OR_LIST: Schema = {"type": ["string", "array"], "items": {"type": "string"}}

_SCHEDULE_PROPERTIES: Schema = {
    "cron": {**_STRING_OR_LIST, "description": "Minute, hour, day, month and weekday; one line, or several."},
    "every": _build_duration("Even steps of real time."),
    "anchor": _build_string("One of the instants of every; default: from, else the beginning of 1970 in UTC."),
    "at": {**_STRING_OR_LIST, "description": "Single moments."},
    "zone": _build_string("A zone of the tz database.", default="UTC"),
    "days": _build_string("Which day fields of a cron line a day has to match.", enum=["either", "both"]),
    "clock": _build_object(
        {
            "missing": _build_string("For a wall time that the clocks jump over.", enum=["after", "skip"]),
            "repeated": _build_string("For a wall time that comes twice.", enum=["first", "both"]),
        },
        description="The rules for a change of clocks.",
    ),
    "except": {**_STRING_OR_LIST, "description": "Days without fires: calendars, dates, ranges, or cron lines."},
    "shift": _build_string("Where the fires of such a day go.", enum=["skip", "next", "previous"]),
    "from": _build_string("Its first day or moment."),
    "until": _build_string("Its last day, or the moment at which it ends."),
    "misfire": _build_string("Which missed fires still run.", enum=["latest", "skip", "all"]),
    "late": _build_duration("A later fire is missed; 5m unless said."),
    "catch_up": _build_duration("An older missed fire never runs."),
    "overlap": {
        "description": "The fate of a fire while an earlier run goes on, or how many runs go on at once.",
        "anyOf": [{"enum": ["queue", "skip", "replace_waiting", "cancel_running", "allow"]}, {"type": "integer"}],
    },
    "order": _build_string("Which waiting fire starts next.", enum=["oldest_first", "newest_first"]),
    "max_waiting": {"type": "integer", "description": "While so many fires wait, the next ones are made later."},
    "label": _build_string("Schedules with one label are paused and resumed as one."),
    "jitter": _build_duration("The longest delay by which its fires are spread."),
    "params": {"type": "object", "description": "The parameters of its runs; templates know logical, previous, next."},
}

_WORKFLOW_PROPERTIES: Schema = {
    "workflow": _build_string("The workflow's name.", pattern="^[a-z0-9]([a-z0-9-]{0,62}[a-z0-9])?$"),
    "version": _build_string("A label of this version, in quotes.", maxLength=64),
    "description": _build_string("For people."),
    "params": _build_map(
        {"$ref": "#/$defs/param"}, "Parameters: a default, or {type, default, required, description}."
    ),
    "values": _build_map({"type": "object"}, "Other defaults of parameters, under names such as prod."),
    "values_for": _build_string("The name of the values that hold; --env writes it."),
    "code": _build_object(
        {"digest": _build_string("Its SHA-256.", pattern="^[0-9a-f]{64}$"), "source": _build_string("For people.")},
        required=("digest",),
        description="The pack with the files of all jobs; --folder writes it.",
    ),
    "notify": _build_object(
        {
            "on": {"type": "array", "items": {"enum": ["ended", "failed", "late"]}, "description": "The occasions."},
            "to": {"enum": ["owner"], "default": "owner", "description": "Admins set the address of an owner."},
        },
        required=("on",),
        description="Mails to the owner of a run.",
    ),
    "site": _build_string("The site with the folder of the run; default: that of its first task."),
    "class": _build_string("The class of its tasks, unless they name another."),
    "concurrency": _build_object(
        {
            "key": _build_string("A text with templates over params and run."),
            "max": {"type": "integer", "minimum": 1, "maximum": 1_000, "default": 1, "description": "How many."},
            "when_full": {
                "enum": ["queue", "reject", "replace_waiting", "cancel_running"],
                "default": "queue",
                "description": "What becomes of one more run.",
            },
        },
        required=("key",),
        description="How many runs with the same key go on at once.",
    ),
    "schedule": _build_object(_SCHEDULE_PROPERTIES, description="When it runs, once it is deployed.")
    | {"type": ["object", "string"]},
    **WORKFLOW_DATA_PROPERTIES,
    "calendars": _build_map(_STRING_OR_LIST, "Days by a name, for the except of the schedule."),
    "defaults": _build_object(_DEFAULTS_PROPERTIES, description="The defaults of all tasks."),
    "finally": {
        "type": "array",
        "items": {"type": "string"},
        "description": "Tasks that begin once all others have ended, whatever happened.",
    },
    "max_parallel": {"type": "integer", "minimum": 1, "description": "How many tasks of a run go on at once."},
    "groups": _build_map(
        _build_object({"max": {"type": "integer", "minimum": 1, "description": "How many."}}, required=("max",)),
        "How many tasks of a group go on at once in a run.",
    ),
    "workflows": {
        "type": "object",
        "description": "Workflows that tasks run by workflow: NAME, each with params and tasks.",
    },
    "on_failure": {
        "enum": ["continue", "stop", "fail_fast"],
        "default": "continue",
        "description": "After a failure: the others go on, nothing new begins, or everything is cancelled.",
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
        "description": "The command and its arguments; no shell reads them.",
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
            "description": "With this exit code the task has succeeded, and nothing else runs.",
        },
    },
    "A command before the main one, which does not run if this one fails.",
)  # fmt: skip
_AFTER = _build_command(
    {
        "always": {"type": "boolean", "default": False, "description": "Whether it also runs if `before` failed."},
        "decides": {
            "type": "boolean", "default": False,
            "description": "Whether its exit code is that of the attempt, whatever the main command did.",
        },
        "timeout": _build_duration("How long it may run; 5m unless said."),
    },
    "A command after the main one; WARRENER_MAIN_STATE and WARRENER_MAIN_EXIT tell it how that ended.",
)  # fmt: skip

_DEFS: Schema = {
    "duration": {
        "description": "Seconds, or a number with a unit.",
        "anyOf": [{"type": "number", "minimum": 0}, {"type": "string", "pattern": _DURATION_REGEX}],
        "examples": ["500ms", "30s", "5m", "2h", "1d", "1h30m"],
    },
    "retry": {
        "description": "How often, when and after which causes a failed task is tried again.",
        "anyOf": [
            {"type": "integer", "minimum": 0, "maximum": 100},
            _build_object(
                {
                    "count": {
                        "type": "integer",
                        "minimum": 0,
                        "maximum": 100,
                        "default": 0,
                        "description": "Further tries after the first.",
                    },
                    "delay": _build_duration("Before the first retry; 10s unless said."),
                    "backoff": {
                        "type": "number",
                        "minimum": 1,
                        "maximum": 10,
                        "default": 2,
                        "description": "The factor of the delay after each further failure.",
                    },
                    "max_delay": _build_duration("The longest delay; 1h unless said."),
                    "on": _build_causes("The causes of failure that are tried again: of the part that decided."),
                    "not_on": _build_causes("The causes that are not, even if `on` has them."),
                    "child": {
                        "enum": ["resume", "fresh", "always_resume"],
                        "description": "Whether a retry resumes the inner run of a task with workflow.",
                    },
                    "change": _build_map(
                        {"type": "object"},
                        "By cause, values of parameters for the tries after it: {timeout: {solver: fast}}.",
                    ),
                    "grow": _build_object(
                        {
                            "timeout": _build_growth({"$ref": "#/$defs/duration"}, "After the cause timeout"),
                            "memory": _build_growth(_AMOUNT, "After the cause oom"),
                            "max": {
                                "anyOf": [
                                    {"$ref": "#/$defs/duration"},
                                    _AMOUNT,
                                    _build_object({"timeout": {"$ref": "#/$defs/duration"}, "memory": _AMOUNT}),
                                ],
                                "description": "The most that a try may have; by name if both grow.",
                            },
                        },
                        description="What the next try has more of: by a factor (2x), or in steps.",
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
                    "default": {"description": "Used when none is given; without it, one must be given."},
                    "required": {"type": "boolean"},
                    "description": _build_string("For people."),
                    "choices": {"type": "array", "minItems": 1, "description": "The values that it may have."},
                    "min": {"type": "number", "description": "The smallest number."},
                    "max": {"type": "number", "description": "The largest number."},
                    "pattern": _build_string("A regular expression for the whole text, such as [a-z]+."),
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
            "lock": _build_string("A lock file (requirements with hashes); wins over requirements."),
            "python": _build_string('The version of Python, in quotes: "3.11".'),
        },
        description="An environment to build, or to find built.",
    ),
    "stage": {
        "type": "array",
        "minItems": 1,
        "description": "Files to bring in or out, in order.",
        "items": _build_object(
            {
                "from": _build_string(
                    "A URL (https:, …), or a path below the run's folder; with / at its end a folder."
                ),
                "to": _build_string("A path below the run's folder, or a URL; with / at its end a folder."),
                "sha256": _build_string("The checksum of an incoming file."),
            },
            required=("from", "to"),
        ),
    },
    "job": _build_command(
        {
            "program": {
                "type": "string",
                "pattern": APPLICATION_NAME_REGEX,
                "description": "A program of the targets file, instead of a command: `warrener targets list`.",
            },
            "args": {"type": "array", "items": _PROCESS_TEXT, "description": "The arguments of program."},
            "env": _build_map(_PROCESS_TEXT, "Environment variables; secret://name is fetched at launch."),
            "environment": _build_string("The env task whose Python it runs in."),
            "files": _build_map({"type": "string"}, "Small text files, written before it starts; never templates."),
            "resources": {"$ref": "#/$defs/resources"},
            "inputs": _build_string_array("Files and folders of the run that it needs; it works on copies."),
            "outputs": _build_string_array("Files and folders that appear once it has succeeded, such as plots/*.png."),
            "target": _build_string("The target that it runs on, such as a cluster; without it, any worker of jobs."),
            "options": _build_object(
                {
                    name: {"type": "string", "pattern": f"^{option.pattern}$"}
                    for name, option in BATCH_OPTION_PATTERNS.items()
                },
                description="What it chooses of its target's batch system; the targets file says what there is.",
            ),
            "checkpoint": _build_object(
                {
                    "signal": {
                        "enum": ["USR1", "USR2", "INT", "TERM", "HUP"],
                        "default": "USR1",
                        "description": "What asks the command to save its state.",
                    },
                    "grace": _build_duration("How long it may save once its timeout is over; 1m unless said."),
                    "every": _build_duration("How often it is asked besides."),
                    "exit": {
                        "type": "integer",
                        "minimum": 1,
                        "maximum": 255,
                        "description": "The exit code by which it asks to be continued; that is no failure.",
                    },
                },
                description="How it saves its state in $WARRENER_CHECKPOINT, where its next attempt finds it.",
            ),
            "before": _BEFORE,
            "after": _AFTER,
        },
        "A command to run in the run's folder.",
        "program",
    ),
    "resources": _build_object(
        {
            "cpus": {
                "anyOf": [{"type": "number", "minimum": 0.01, "maximum": 100_000}, _TEMPLATE],
                "description": "Cores; 0.5 is half the time of one.",
            },
            "memory": _build_size("For all of its processes together."),
            "gpus": {
                "anyOf": [{"type": "integer", "minimum": 0, "maximum": 1_000}, _TEMPLATE],
                "description": "Whole GPUs.",
            },
            "disk": _build_size("Room for the files that it writes."),
            "nodes": {
                "anyOf": [{"type": "integer", "minimum": 1, "maximum": 100_000}, _TEMPLATE],
                "description": "Hosts of a cluster; memory, GPUs and disk are those of each.",
            },
            "tasks": {
                "anyOf": [{"type": "integer", "minimum": 1, "maximum": 10_000_000}, _TEMPLATE],
                "description": "The processes of a parallel program, each with `cpus`; default one for each node.",
            },
            "time": _build_duration("The same as the task's timeout: write one of the two."),
        },
        description="The resources that one attempt may use.",
    ),
    "call": _build_object(
        {
            "function": _build_string("app.function, registered by a worker of that app."),
            "args": {"type": "object", "description": "Its keyword arguments."},
            "once": {"type": "boolean", "default": False, "description": "It must not run twice: claim it first."},
        },
        required=("function",),
        description="A function of your own worker.",
    ),
    "for_each": _build_object(
        {
            "over": {"type": ["string", "array"], "description": "The items: a list, or an expression."},
            "lines": _build_string("A file whose lines are the items: beside this one, or made by a task."),
            "json_lines": _build_string("The same with a value in JSON on each line."),
            "made_by": _build_string("The task that leaves that file in the folder of the run."),
            "matrix": {
                "type": "object",
                "additionalProperties": {"type": ["string", "array"]},
                "description": "Every combination of these values is an item.",
            },
            "include": {"type": "array", "items": {"type": "object"}, "description": "Further items of a matrix."},
            "exclude": {
                "type": "array",
                "items": {"type": "object"},
                "description": "Combinations to leave out: those with all of these values.",
            },
            "as": _build_string("The name of the item in expressions and templates; item unless said."),
            "key": _build_string("An expression of the item that names its task; its place in the list unless said."),
            "literal": {
                "type": "boolean",
                "default": False,
                "description": "Whether the listed items are data, in which templates are not rendered.",
            },
            "batch": {"type": "integer", "minimum": 1, "description": "So many items go together, as a list."},
            "max_items": {
                "type": "integer",
                "minimum": 1,
                "maximum": 1_000_000,
                "default": 1_000,
                "description": "A longer list is refused before any item begins.",
            },
            "max_parallel": {"type": "integer", "minimum": 1, "description": "How many items go on at once."},
            "tolerate": {
                "type": ["integer", "string"],
                "default": 0,
                "description": "How many items may fail, or which share of them: 3, 5%.",
            },
            "on_failure": {
                "enum": ["wait", "fail_fast"],
                "default": "wait",
                "description": "After more failures than that: wait for the others, or cancel them.",
            },
        },
        description="The items of a task, and how they go on.",
    ),
    "switch": _build_object(
        {
            "on": _build_string("An expression; its value is looked up in cases."),
            "cases": {
                "type": "object",
                "minProperties": 1,
                "additionalProperties": {"type": "string"},
                "description": "The name of a case for each value; without on, for each condition.",
            },
            "default": _build_string("The case for all others; without it, a switch that fits no case fails."),
        },
        required=("cases",),
        description="A choice of one case, without any work. Tasks follow by needs: [{task: …, case: …}].",
    ),
}
