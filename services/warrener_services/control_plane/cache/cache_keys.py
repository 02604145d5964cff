"""Computes the cache key of a task, and explains how two keys differ. Real runs and dry runs both use this module.

A key consists of named *parts*, such as the command or one input file, each reduced to a digest. A cache entry stores
the parts, so that a later miss can name the ones that changed. `resolve.py` explains the two halves of a key.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping, Sequence
from functools import lru_cache
from importlib.metadata import version
from typing import Any, NamedTuple

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.formats.json_utils import Json, dump_json
from warrener.formats.validation_messages import describe_value
from warrener.messages.signing import ClaimTokenKey
from warrener.messages.state_keys import list_spec_keys
from warrener.model.package_changes import PACKAGES_PART, REVISION_PART
from warrener.model.task_kinds import TaskKind
from warrener.sdk.encoding import CODE_ARGUMENT, VALUE, VARIABLES_ARGUMENT, drop_encryption
from warrener.sdk.values.secret_arguments import SECRET_WORDS, has_secrets, read_words, reveal
from warrener.workflows.planning.job_templates import INPUT_SIZE_KEY, describe_commands
from warrener.workflows.planning.unresolved_spec import TaskResults, build_context, identify_item, resolve_spec_once
from warrener.workflows.spec.task_kinds import DIRECTORY_FIELDS, is_project_environment
from warrener.workflows.templates.compiler import compile_template
from warrener.workflows.templates.filters import TemplateOutputBudget, to_text
from warrener_services.control_plane.cache.value_parts import VALUE_PREFIX, describe_changed_keys, list_value_parts
from warrener_services.control_plane.db.rows.runs import RunRow

_NO_CALLERS: list[Json] = []
"""Version 0.2 put the enclosing tasks of a sub-workflow into a key. The empty list keeps its cached results valid."""
_IGNORED_FIELDS = frozenset(
    {
        "resources",
        "notice",
        "index_hint",
        "old_outputs",
        "state_key",
        "caller_env",
        "target_options",
        "timeout",
        "checkpoint",
        "once",
        "isolate",
        "inputs",
        "produced",
        "upstream_outputs",
        "companion_outputs",
        "file_layout",
        "code",
        "fingerprint",
        *DIRECTORY_FIELDS,
    }
)
"""The fields of a spec that do not affect its result, or that are covered by the digests of the input files."""
_PART_BY_FIELD = {
    "env": "variables",
    "secrets": "variables",
    "environment": "environment",
    "modules": "environment",
    "setup": "environment",
    "target": "environment",
    "python": "environment",
    "args": "arguments",
    "kwargs": "arguments",
    "params": "script's params",
    "config": "script's config",
    "log": "declared outputs",
    "file_groups": "names of the files",
    "outputs": "declared outputs",
    "temporary": "declared outputs",
    "optional": "declared outputs",
    "workdir": "working directory",
    "input_mode": "working directory",
}
"""The part that each field of a spec belongs to. All other fields belong to the command."""
OLD_RESULT_REASON = "its result is from an older version of Warrener"
_FILE_PREFIX = "file:"
_PACKAGES_PREFIX = _FILE_PREFIX + PACKAGES_PART
_UPSTREAM_PREFIX = "needs:"
_CODE_PREFIX = "code:"
"""These parts only break the part `code` down into files and definitions, and do not count themselves."""
_TRACE_FORMAT = 2
"""Increase this if the same job now gets other inputs, so that its stored trace is not trusted."""
_MAX_KEY_LENGTH = 2_000
_MAX_NAMED_CHANGES = 3
_dump_sorted = json.JSONEncoder(sort_keys=True).encode


class WorkKey(NamedTuple):
    """The cache key of a task without its input files.

    Attributes:
        digest: Identifies the work. Tasks with the same digest and the same inputs share a result.
        task_id: Identifies the task across runs, in order to find its previous result.
        parts: A digest of each thing that the work depends on, by name.
        reads_files: Whether a worker must examine files before a result can be reused.
        has_inputs: Whether the input files are a part of the whole key. With an explicit key, they are not.
    """

    digest: str
    task_id: str
    parts: dict[str, str]
    reads_files: bool
    has_inputs: bool

    def add_inputs(self, input_digest: str) -> str:
        """Return the whole key, given the `digest` of the task's `InputDigests`."""
        return join_key(self.digest, input_digest if self.has_inputs else "")


def join_key(work_key: str, input_digest: str) -> str:
    """Return the whole key for the `digest` of a `WorkKey` and the digest of the inputs that count, if any do."""
    return _compute_digest([work_key, input_digest]) if input_digest else work_key


class PickleScope(NamedTuple):
    """The runs of a project that may load each other's pickles. See `warrener.sdk.pickling`.

    Attributes:
        owner: The owner of the runs.
        pool: The worker pool of their workflow function. It is empty if they have none.
    """

    owner: str
    pool: str

    def restrict(self, key: str) -> str:
        """Return a key for the same work that only these runs use."""
        return _compute_digest([key, self.owner, self.pool])


def render_cached_spec(unresolved_spec: Mapping[str, Any], results: TaskResults) -> dict[str, Json]:
    """Render the spec of a cached task without its `defer` token, which must not affect the key.

    Raises:
        TaskFailedError: With cause `TEMPLATE`, if a template cannot be rendered.
    """
    without_token = {**unresolved_spec, "known": {**unresolved_spec["known"], "defer_token": ""}}
    body: dict[str, Json] = json.loads(resolve_spec_once(without_token, results))
    return body


def needs_input_digests(unresolved_spec: Mapping[str, Any], body: Mapping[str, Json]) -> bool:
    """Return whether a worker must examine a cached task's files before its lookup. `body` is its rendered spec."""
    uses_files = (
        unresolved_spec["data"]["cache"]["key"] == "auto" or "function" in body or body.get("workdir") == "project"
    )
    return uses_files and unresolved_spec["kind"] == TaskKind.JOB


def compute_task_id(unresolved_spec: Mapping[str, Any], run: RunRow) -> str:
    """Return a digest that is the same for a task, or a map item, in every run of its workflow.

    The arguments are those of `compute_work_key`.
    """
    task = [_NO_CALLERS, unresolved_spec["task"], identify_item(unresolved_spec)]
    return _compute_digest([run.project, run.owner, run.workflow, task])[:32]


def compute_work_key(
    unresolved_spec: Mapping[str, Any],
    body: Mapping[str, Json],
    results: TaskResults,
    run: RunRow,
    upstream: Mapping[str, Sequence[str]],
    *,
    claims: ClaimTokenKey | None = None,
) -> WorkKey:
    """Compute the cache key of a task without its input files.

    Args:
        unresolved_spec: The task's unresolved spec.
        body: The task's spec from `render_cached_spec`.
        results: The upstream results that its templates refer to.
        run: The task's run.
        upstream: For each task in `cache.after`, the tickets of the cache entries that hold its results.
        claims: Decrypts its secret arguments, so that the key is the same as without encryption.

    Raises:
        TaskFailedError: With cause `TEMPLATE`, if an explicit key does not render to a usable value.
    """
    if claims is not None and has_secrets(body):
        unresolved_spec, body = _reveal(unresolved_spec, body, list_spec_keys(claims, run.project, body))
    cache = unresolved_spec["data"]["cache"]
    context = build_context(unresolved_spec, results)
    is_function_job = "function" in body and unresolved_spec["kind"] == TaskKind.JOB
    if cache["key"] == "auto":
        if "reads_resources" in unresolved_spec:
            first_attempt = {**context, "attempt": 1, "defer_token": ""}
            commands = describe_commands(unresolved_spec["template"], first_attempt, TemplateOutputBudget())
            program = unresolved_spec.get("target_settings", {}).get("command") or None
            body = {**body, "argv": program, **commands}
        values = _group_fields(body)
        values |= {"awaited values": context.get("awaited"), "logical time": _get_logical_time(run, cache)}
        values |= {_UPSTREAM_PREFIX + name: tickets for name, tickets in upstream.items()}
    else:
        key = _render_key(cache["key"], context, unresolved_spec)
        values = {"key": key, "declared outputs": [*map(body.get, ("outputs", "temporary", "optional"))]}
        if "environment" in body:  # No template can put the installed packages into the key.
            values["environment"] = _get_relevant_value("environment", body["environment"])
        if is_function_job:
            values |= _group_fields(body)  # The key replaces only what the function cannot see, such as the time.
    values["cache version"] = cache["version"]
    parts = {name: _compute_digest(value)[:32] for name, value in values.items() if value is not None}
    has_inputs = cache["key"] == "auto" or is_function_job
    task_id = compute_task_id(unresolved_spec, run)
    directory = None if has_inputs else body.get("directory")
    scopes: dict[str, Json] = {
        "project": [],
        "owner": [run.owner],
        "workflow": [run.owner, run.workflow, directory],
        # The paths of its outputs identify a job, whatever its name and position are.
        "task": [run.owner, run.workflow, _NO_CALLERS] if has_inputs and body.get("outputs") else [task_id, directory],
    }
    no_inputs = "" if has_inputs else False  # This keeps the results that version 0.2 has stored for functions valid.
    # The users of an application must not get each other's results, or learn what others have computed.
    scope = "owner" if run.is_application and cache["scope"] == "project" else cache["scope"]
    digest = _compute_digest([run.project, scope, scopes[scope], parts, no_inputs])
    if isinstance(details := _get_code_argument(body).get("parts"), dict):
        parts |= {_CODE_PREFIX + name: str(value) for name, value in details.items()}
    for field in ("config", "params"):
        if _PART_BY_FIELD[field] in parts:
            parts |= list_value_parts(_PART_BY_FIELD[field], body.get(field))
    return WorkKey(digest, task_id, parts, needs_input_digests(unresolved_spec, body), has_inputs)


def _reveal(
    unresolved_spec: Mapping[str, Any], body: Mapping[str, Json], keys: Sequence[str]
) -> tuple[Mapping[str, Any], Mapping[str, Json]]:
    """Return both forms of a task's spec with its secret arguments."""
    from warrener.sdk.workflow_function.task_fields import restore_words

    try:
        revealed = reveal(body, keys).body
        if SECRET_WORDS in body and "reads_resources" in unresolved_spec:
            template = unresolved_spec["template"]
            script = restore_words(template["shell"], read_words(body, keys))
            unresolved_spec = {**unresolved_spec, "template": {**template, "shell": script}}
    except (
        ValueError,
        TypeError,
        LookupError,
        AttributeError,
    ):  # The worker reports that. The ciphertext is a safe key.
        return unresolved_spec, body
    return unresolved_spec, revealed


def _get_code_argument(body: Mapping[str, Json]) -> Mapping[str, Json]:
    """Return the argument of a rendered spec that describes its function's code, or nothing."""
    found: Json = body.get("kwargs" if "kwargs" in body else "args")
    for name in (CODE_ARGUMENT, VALUE):
        found = found.get(name) if isinstance(found, dict) else None
    return found if isinstance(found, dict) else {}


def match_fingerprint_form(body: Mapping[str, Json], earlier: Mapping[str, Json]) -> Mapping[str, Json]:
    """Return a rendered spec with the fingerprint that version 0.3 would give it, if an `earlier` one has such."""
    fingerprint = _get_code_argument(body).get("earlier")
    if not fingerprint or _get_code_argument(earlier):
        return body
    field = "kwargs" if "kwargs" in body else "args"
    return {**body, "fingerprint": fingerprint, field: {**body[field], CODE_ARGUMENT: None}}


def may_have_trace(unresolved_spec: Mapping[str, Any]) -> bool:
    """Return whether a cached task is a job that a worker can examine by a trace, on a host known without rendering."""
    template = unresolved_spec["template"]
    is_command = unresolved_spec["kind"] == TaskKind.JOB and "function" not in template
    has_fixed_gpus = not isinstance((template.get("resources") or {}).get("gpus"), str)
    has_automatic_key = unresolved_spec["data"]["cache"]["key"] == "auto"
    return is_command and has_fixed_gpus and has_automatic_key and template.get("workdir") != "project"


def compute_trace_id(
    unresolved_spec: Mapping[str, Any],
    results: TaskResults,
    run: RunRow,
    upstream: Mapping[str, Sequence[str]],
    layers_digest: str,
) -> str:
    """Return a digest of everything from which a job is rendered and gets its files, without rendering it.

    Two jobs with the same trace ID have the same work key, and look for the same files in the workflow's directory.
    `layers_digest` comes from `hash_layers`. The other arguments are those of `compute_work_key`.
    """
    options = unresolved_spec["data"]["cache"]
    definition = [unresolved_spec.get(name) for name in ("task", "template", "target_settings", "reads_resources")]
    context = build_context(unresolved_spec, results) | {"defer_token": ""}
    context.pop(INPUT_SIZE_KEY, None)  # It is not known yet when a job looks for its result.
    origin = [_get_version(), _TRACE_FORMAT, run.project, run.owner, run.workflow, _get_logical_time(run, options)]
    text = dump_json([definition, options, context, origin, upstream, layers_digest])
    return hashlib.sha256(text.encode()).hexdigest()[:32]


@lru_cache
def _get_version() -> str:
    """Return the version of Warrener. Another one may render a job differently, or give it other files."""
    return version("warrener")


def list_file_parts(input_parts: Mapping[str, str]) -> dict[str, str]:
    """Return the `parts` of a job's `InputDigests` as parts of its key."""
    return {_FILE_PREFIX + name: value for name, value in input_parts.items()}


def list_work_parts(parts: Mapping[str, str]) -> dict[str, str]:
    """Return the parts of a key without those of the input files."""
    return {name: value for name, value in parts.items() if not name.startswith(_FILE_PREFIX)}


def _group_fields(body: Mapping[str, Json]) -> dict[str, Json]:
    """Return the fields of a rendered spec that affect its result, grouped by the name of their part."""
    parts: dict[str, Json] = {}
    field = "kwargs" if "kwargs" in body else "args"  # A call to a worker has the latter.
    if "function" in body and isinstance(body.get(field), dict):
        arguments = drop_encryption(body[field])
        parts["values of its variables"] = _drop_unread(arguments.pop(VARIABLES_ARGUMENT, None), body)
        body = {**body, field: arguments}
        if not arguments:  # A rendered spec has no such field if there are not even hidden arguments.
            del body[field]
    if rendered := body.get("rendered_files"):  # As parts of their own, they are named when they change.
        parts |= {f"rendered {name}": body["files"][name] for name in rendered}
        body = {**body, "files": {name: text for name, text in body["files"].items() if name not in rendered}}
    has_project_environment = is_project_environment(body.get("environment") or {})
    for name, value in body.items():
        if has_project_environment and name in ("environment", "python"):
            continue  # It replaces the client's Python, and its packages count among the inputs of jobs that use them.
        if name not in _IGNORED_FIELDS:
            part = parts.setdefault(_PART_BY_FIELD.get(name, "command"), {})
            part[name] = _get_relevant_value(name, value)
    if "script" in body:  # It sees its inputs in their order, which a command has in its text.
        parts["list of inputs"] = body.get("inputs")
    if "function" in body or ("items" in body and "code" in body):  # A stage task may copy any uploaded file.
        parts["code"] = body.get("fingerprint") or body.get("code")
    texts = {name: _dump_sorted(part) for name, part in parts.items() if part is not None}
    if not body.get("directory"):
        return texts
    # The workflow's directory can be moved. Its files count by their contents.
    prefix = _dump_sorted(f"{body['directory']}/")[1:-1]
    return {name: text.replace(prefix, "\0") for name, text in texts.items()}


def _drop_unread(variables: Json, body: Mapping[str, Json]) -> Json:
    """Return the `VARIABLES_ARGUMENT` of a rendered spec without the variables that its function cannot reach."""
    unread = _get_code_argument(body).get("unread")
    if not (isinstance(unread, list) and isinstance(variables, dict) and isinstance(variables.get(VALUE), dict)):
        return variables
    digests = {name: digest for name, digest in variables[VALUE].items() if name not in unread}
    return {**variables, VALUE: digests} if digests else None


def _get_relevant_value(field: str, value: Json) -> Json:
    """Return the value of a spec's field without the details that differ between hosts."""
    if field == "environment":
        return value["digest"]
    if field in ("params", "config", "log", "wildcards"):  # A script sees the order of their keys.
        return dump_json(value)
    return value.partition(":")[2] if field == "python" else value


def _get_logical_time(run: RunRow, cache: Mapping[str, Json]) -> Json:
    time = run.logical_time and run.logical_time.timestamp()
    # Corrected data triggers another run for the same logical time, and a job need not declare that it reads the data.
    return [time, run.key] if cache.get("is_default") and run.trigger_chain else time


def _render_key(text: str, context: Mapping[str, Json], unresolved_spec: Mapping[str, Any]) -> Json:
    budget = TemplateOutputBudget()
    try:
        template = compile_template(text)
        value = template.render(context, budget)
        key = "" if value is None else to_text(value, budget)
    except ValueError as problem:
        raise TaskFailedError(FailureCause.TEMPLATE, f"cache.key: {problem}") from problem
    if value is None or len(key) > _MAX_KEY_LENGTH or not key.isprintable():
        message = f"expected a line of at most {_MAX_KEY_LENGTH:,} characters, got {describe_value(value)}"
        raise TaskFailedError(FailureCause.TEMPLATE, f"cache.key: {message}")
    if not key:
        raise TaskFailedError(FailureCause.TEMPLATE, "cache.key: the key is empty, so unrelated tasks would share it")
    # In any scope, the items of a map share a result only if the key refers to the item and so says which are equal.
    names_item = not template.references.names.isdisjoint(unresolved_spec.get("item", ()))
    return [key, {} if names_item else identify_item(unresolved_spec)]


def _compute_digest(value: Json) -> str:
    return hashlib.sha256(_dump_sorted(value).encode()).hexdigest()


def describe_key_change(before: Mapping[str, str], after: Mapping[str, str]) -> str:
    """Name the first few parts in which two cache keys differ, as in `data/B.fastq changed, the command changed`."""
    changed = sorted(
        (name for name in before.keys() | after.keys() if before.get(name) != after.get(name)),
        key=lambda name: (not name.startswith(_FILE_PREFIX), name),
    )
    if _FILE_PREFIX + REVISION_PART in changed:
        changed.remove(_FILE_PREFIX + REVISION_PART)
        if not any(name in before and name in after for name in changed):  # No edit explains the new part.
            return OLD_RESULT_REASON
    details = _select_code_changes(changed, before, after)
    changed = [name for name in changed if not name.startswith((_CODE_PREFIX, VALUE_PREFIX))]
    changed = [one for name in changed for one in (details if name == "code" and details else [name])]
    software = (f"{_FILE_PREFIX}the program ", _PACKAGES_PREFIX)
    if "command" in changed:  # That explains why it names other programs.
        common = before.keys() & after.keys()
        changed = [name for name in changed if name in common or not name.startswith(software)]
    if packages := [name for name in changed if name.startswith(_PACKAGES_PREFIX)]:
        # The name of the new part describes the change, which also explains why the programs differ.
        current = [name for name in packages if name in after] or [_PACKAGES_PREFIX]
        changed = [*current, *(name for name in changed if not name.startswith(software))]
    named = [_describe_part(name, before, after) for name in changed[:_MAX_NAMED_CHANGES]]
    more = len(changed) - len(named)
    return ", ".join(named) + (f", and {more:,} more" if more else "")


def _select_code_changes(changed: Sequence[str], before: Mapping[str, str], after: Mapping[str, str]) -> list[str]:
    """Return the definitions that have been edited, and the other edited files, or else the files that differ."""
    names = [name for name in changed if name.startswith(_CODE_PREFIX)]
    edited = [name for name in names if name in before and name in after]
    files_of_definitions = {name.rpartition(":")[0] for name in edited}
    has_details = all(any(name.startswith(_CODE_PREFIX) for name in parts) for parts in (before, after))
    definitions = [name for name in edited if name.count(":") > 1]
    files = [name for name in edited if name.count(":") == 1 and name not in files_of_definitions]
    return [*definitions, *files] or [name for name in names if name.count(":") == 1 and has_details]


def _describe_part(name: str, before: Mapping[str, str], after: Mapping[str, str]) -> str:
    if name.startswith(_CODE_PREFIX):
        file, _, definition = name.removeprefix(_CODE_PREFIX).partition(":")
        return f"{definition} in {file} changed" if definition else f"{file} changed"
    if name.startswith(_PACKAGES_PREFIX):
        return name.removeprefix(_PACKAGES_PREFIX) or "its environment changed"
    if name.startswith(_FILE_PREFIX):
        change = "was added" if name not in before else "changed" if name in after else "was removed"
        return f"{name.removeprefix(_FILE_PREFIX)} {change}"
    if name.startswith(_UPSTREAM_PREFIX):
        change = "ran again" if name in before and name in after else "was added to or removed from its needs"
        return f"{name.removeprefix(_UPSTREAM_PREFIX)} {change}"
    if name == "logical time" and "code" in after:
        return "the logical time changed (to ignore it, give `cache` a `key`)"
    keys = describe_changed_keys(name, before, after)
    return f"the {name} changed" + (f" ({keys})" if keys else "")
