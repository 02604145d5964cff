"""Generate docs/reference/limits.md from the constants that the code enforces."""

from __future__ import annotations

from pkgutil import resolve_name

from generators.base import replace_section
from generators.markdown import join_blocks, render_table

FILE = "reference/limits.md"

_FLOWS = "warrener.workflows"
_ITEMS = f"{_FLOWS}.planning.map_items"
_KINDS = f"{_FLOWS}.spec.task_kinds"
_GATEWAY = "warrener_services.gateway"
_USE_FILES = "Pass large data in files."
_RETRY = "The status is 429, and the clients retry."

SECTIONS = {
    "Workflow files": [
        ("Size of a workflow", f"{_FLOWS}.spec.base:MAX_WORKFLOW_BYTES", "Use `for_each` with a table."),
        ("Size of a file with parameters or a configuration", "warrener.fs.safe_io:MAX_INPUT_BYTES", _USE_FILES),
        ("Levels of nesting", "warrener.formats.validation_messages:MAX_DEPTH", "Flatten the value."),
        ("Values in a file, with aliases expanded", f"{_FLOWS}.yaml_reader:MAX_NODES", _USE_FILES),
        ("Characters that aliases add", f"{_FLOWS}.yaml_reader:MAX_ALIAS_CHARS", "Use `defaults` or `for_each`."),
        ("Includes", f"{_FLOWS}.loader:_MAX_INCLUDES", "Use `for_each`."),
        ("Tasks, or calls of a Python workflow", f"{_FLOWS}.spec.workflow:MAX_TASKS", "Use a map, or several runs."),
        ("Characters in a parameter with a `pattern`", f"{_FLOWS}.spec.params:MAX_MATCH_LENGTH", "Omit the pattern."),
        ("Size of a `--param-file`", "warrener_services.cli.sweep:MAX_PARAM_FILE_BYTES", "Split it."),
    ],
    "Maps and tables": [
        ("Items of a map by default", "warrener.scheduling.maps:DEFAULT_MAX_ITEMS", "Raise `max_items`."),
        ("`max_items`", "warrener.scheduling.maps:MAX_MAP_ITEMS", "Use `batch`."),
        ("Matches of a glob", f"{_ITEMS}:MAX_GLOB_MATCHES", "Match their directories, or use `lines`."),
        ("Size of a table or list", f"{_ITEMS}:MAX_ITEM_FILE_BYTES", "Split it."),
        ("Size as JSON of a map's matches or tables", f"{_ITEMS}:MAX_LISTING_BYTES", "Use several tasks or runs."),
        ("Characters in all items of a map", f"{_ITEMS}:MAX_BUILT_ITEMS_CHARS", "Remove unused columns."),
        ("Columns of a table", f"{_FLOWS}.tables.reader:MAX_COLUMNS", "Remove unused columns."),
        ("Rows above a table's header", f"{_FLOWS}.tables.layout:MAX_ROWS_ABOVE_HEADER", "Remove them."),
        ("Lines of a table that start with `#`", f"{_FLOWS}.tables.layout:MAX_COMMENT_LINES", "Remove them."),
        ("Cells that short rows omit", f"{_FLOWS}.tables.reader:MAX_OMITTED_CELLS", "Remove unused columns."),
        ("Cells of a workbook", f"{_FLOWS}.tables.workbooks:MAX_WORKBOOK_CELLS", "Save it as CSV."),
        ("Unpacked size of a workbook", f"{_FLOWS}.tables.workbooks:MAX_UNPACKED_BYTES", "Save it as CSV."),
        ("Files of other items that a map reads", f"{_FLOWS}.planning.item_builder:MAX_ITEM_EDGES", "Gather in steps."),
        ("Characters in a `key`", f"{_ITEMS}:_MAX_KEY_LENGTH", "Omit `key`."),
    ],
    "Templates": [
        ("Characters in a text with templates", f"{_FLOWS}.templates.compiler:MAX_TEMPLATE_LENGTH", "Call a script."),
        ("Depth of an expression", f"{_FLOWS}.templates.compiler:MAX_EXPRESSION_DEPTH", "Compute it in a task."),
        ("Characters that one task renders", f"{_FLOWS}.templates.filters:MAX_RENDERED_CHARS", _USE_FILES),
        ("CPU time for the templates of one task", "warrener.core.cpu_limit:MAX_STEP_S", "Compute it in a task."),
    ],
    "Tasks and their files": [
        ("Size of a task with its values filled in", f"{_FLOWS}.planning.plan:MAX_SPEC_BYTES", _USE_FILES),
        ("The same for all tasks of a run", f"{_FLOWS}.planning.plan:MAX_PLAN_BYTES", _USE_FILES),
        ("Size of a task's JSON output", "warrener.model.task_kinds:MAX_OUTPUT_BYTES", _USE_FILES),
        ("Size of a job's `files` and rendered `templates`", f"{_KINDS}:MAX_FILES_BYTES", "Declare them as `inputs`."),
        ("Numbers in a `range`", "warrener.workflows.templates.filters:MAX_RANGE_LENGTH", "Use several runs."),
        ("Inputs, or outputs, of a job", f"{_FLOWS}.spec.paths:MAX_DECLARED_FILES", "Use a directory or a pattern."),
        ("Those of them with a `*`", f"{_KINDS}:_MAX_GLOB_PATTERNS", "Group the files in directories."),
        ("Characters in a path", "warrener.files.manifest:_MAX_PATH_LENGTH", "Shorten it."),
        ("Directories in a declared path", f"{_KINDS}:_MAX_PATH_DEPTH", "Declare a directory further up."),
        (
            "Fixed outputs of a workflow that are told apart from the files that scripts name",
            f"{_FLOWS}.spec.workflow:_MAX_CREATED_PATHS",
            "Declare such a file in `inputs` if its name resembles many outputs.",
        ),
        (
            "Files that a transfer or a glob in a bucket examines",
            "warrener.files.transfers.directory_listing:MAX_ENTRIES",
            "Divide them by directory or prefix.",
        ),
        ("Size of `current_run().state`", "warrener.sdk.workflow_function.call_values:MAX_STATE_BYTES", _USE_FILES),
    ],
    "Uploads and requests": [
        ("Size of an upload's list of files", "warrener.api.uploads:MAX_MANIFEST_BYTES", "Pack them in an archive."),
        (
            "Size of an undeclared data file in a Python package",
            "warrener.sdk.caller.imported_files:MAX_DATA_FILE_BYTES",
            "Declare it in `inputs`, or ignore it.",
        ),
        ("Files attached to an application", f"{_GATEWAY}.routes.applications:MAX_ATTACHMENTS", "Attach an archive."),
        ("Size of a submission", f"{_GATEWAY}.middleware.request_guard:MAX_SUBMISSION_BYTES", "Upload the data."),
        ("Size of another request", f"{_GATEWAY}.middleware.request_guard:MAX_BODY_BYTES", "Send several."),
        ("Concurrent requests to a gateway", f"{_GATEWAY}.middleware.request_limits:MAX_REQUESTS", _RETRY),
        ("Concurrent submissions to a gateway", f"{_GATEWAY}.middleware.request_limits:MAX_SUBMISSIONS", _RETRY),
        ("Open streams of a user", f"{_GATEWAY}.middleware.request_limits:MAX_STREAMS_PER_USER", "Close some."),
        ("Runs of a backfill", f"{_GATEWAY}.workflows.backfills:_MAX_LOGICAL_TIMES", "Divide the period."),
        ("Tokens of a user", "warrener.model.users:MAX_TOKENS_PER_USER", "Revoke some."),
    ],
}
"""What each limit applies to, its constant, and what to do beyond it. The constant's name gives its unit."""

_SOURCE_LIMITS = {
    "max_bytes": "Size of an event by default",
    "rate": "Events of a source per second by default",
    "backlog": "Unprocessed events of a source by default",
}


def format_value(name: str, value: float) -> str:
    """Format a limit in the unit with which its name ends."""
    if name.upper().endswith("_BYTES"):
        return f"{value / 1024**2:g} MiB" if value >= 1024**2 else f"{value / 1024:g} KiB"
    return f"{value:g} s" if name.endswith("_S") else f"{value:,}"


def render_page(current: str) -> str:
    """Return the page with its generated section updated."""
    tables = {
        title: [(subject, format_value(name, resolve_name(name)), advice) for subject, name, advice in limits]
        for title, limits in SECTIONS.items()
    }
    fields = resolve_name(f"{_FLOWS}.spec.triggers:EventSourceSpec").model_fields
    tables["Events"] = [
        (subject, format_value(name, fields[name].default), f"Raise the source's `{name}`.")
        for name, subject in _SOURCE_LIMITS.items()
    ]
    header = ("limit", "maximum", "beyond it")
    blocks = (f"## {title}\n\n{render_table(header, rows)}" for title, rows in tables.items())
    return replace_section(current, "limits", join_blocks(blocks))
