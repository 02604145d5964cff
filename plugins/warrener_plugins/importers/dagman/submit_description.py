"""Parses HTCondor submit descriptions.

This covers commands, macros (`$(name)` and `$(name:default)`), conditionals (`if`, `elif`, `else` and `endif`), and
both the old and the new syntax for arguments and environments.

A macro whose value is known only at run time expands to a placeholder character. `quote_with_placeholders` later
replaces each placeholder with a shell expansion.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from warrener.core.validation_messages import format_name
from warrener.fs.confined_reader import SourceLocation
from warrener_plugins.importers.base import ImportBudget, ImportReport, LineImportStatus, escape_template_braces
from warrener_plugins.importers.dagman.models import join_continued_lines, split_first_token

MAX_VALUE_LENGTH = 64 * 1024
"""The maximum number of characters in a value after macro expansion."""
_MAX_EXPANSION_ROUNDS = 32

(
    RETRY_PLACEHOLDER,
    JOB_PLACEHOLDER,
    RUN_PLACEHOLDER,
    RETURN_PLACEHOLDER,
    DAG_RETURN_PLACEHOLDER,
    STATUS_PLACEHOLDER,
    FAILED_PLACEHOLDER,
    DAG_RETRY_PLACEHOLDER,
) = map(chr, range(1, 9))
_PLACEHOLDER_EXPANSIONS = {
    RETRY_PLACEHOLDER: '"$((WARRENER_ATTEMPT - 1))"',
    JOB_PLACEHOLDER: '"$WARRENER_RUN.$WARRENER_TASK"',
    RUN_PLACEHOLDER: '"$WARRENER_RUN"',
    RETURN_PLACEHOLDER: '"$WARRENER_MAIN_EXIT"',
    DAG_RETURN_PLACEHOLDER: '"$DAG_RETURN"',
    DAG_RETRY_PLACEHOLDER: '"$DAG_RETRY"',
    STATUS_PLACEHOLDER: '"$DAG_STATUS"',
    FAILED_PLACEHOLDER: '"$DAG_FAILED_COUNT"',
}
BUILT_IN_MACROS = {
    "retry": RETRY_PLACEHOLDER,
    "cluster": JOB_PLACEHOLDER,
    "clusterid": JOB_PLACEHOLDER,
    "dagmanjobid": RUN_PLACEHOLDER,
    "dag_status": STATUS_PLACEHOLDER,
    "failed_count": FAILED_PLACEHOLDER,
    "process": "0",
    "procid": "0",
    "node": "0",
    "step": "0",
    "dollar": "$",
}
"""The predefined macros, which are the same for every node until its variables override them."""
_PLACEHOLDER_PATTERN = re.compile("([\x01-\x08])")
_INNERMOST_MACRO_PATTERN = re.compile(r"(?<!\$)\$\(([^()$]*)\)")
_UNSUPPORTED_MACRO_PATTERN = re.compile(r"\$\$\([^()]{0,40}\)?|\$[A-Za-z]{1,40}\([^()]{0,40}\)?")

MacroLookup = Callable[[str], str | None]
"""A function that takes a lower-case macro name, and returns the value or None if the macro is undefined."""


def expand_macros(text: str, lookup: MacroLookup, budget: ImportBudget) -> str:
    """Expand the macros in `text`, innermost first. As in HTCondor, an undefined macro expands to an empty string.

    Raises:
        ValueError: If the macros are circular or the result is too long.
    """
    for _ in range(_MAX_EXPANSION_ROUNDS):
        budget.charge(len(text), steps=text.count("$"))
        if "$(" not in text:
            return text
        size = len(text)

        def value(found: re.Match[str]) -> str:
            nonlocal size
            name, _, default = found[1].partition(":")
            known = lookup(name.strip().lower())
            replacement = default if known is None else known
            size += len(replacement)
            if size > MAX_VALUE_LENGTH:
                raise ValueError(f"the value exceeds {MAX_VALUE_LENGTH // 1024} KiB after macro expansion")
            return replacement

        text, found = _INNERMOST_MACRO_PATTERN.subn(value, text)
        if not found:
            return text
    raise ValueError("the macros reference each other in a cycle")


def expand_self_references(name: str, text: str, previous: str | None, budget: ImportBudget) -> str:
    """Replace a macro's references to itself, as HTCondor does when the macro is defined.

    Args:
        name: The name of the macro, in lower case.
        text: The new value. References to other macros are kept, and are expanded when the value is used.
        previous: The value before this definition, or None if the macro was undefined.
        budget: The budget of the import.

    Raises:
        ValueError: If the value becomes too long.
    """
    size = len(text)

    def value(found: re.Match[str]) -> str:
        nonlocal size
        other, _, default = found[1].partition(":")
        if other.strip().lower() != name:
            return found[0]
        size += len(previous or "")
        if size > MAX_VALUE_LENGTH:
            raise ValueError(f"the value exceeds {MAX_VALUE_LENGTH // 1024} KiB after macro expansion")
        return default if previous is None else previous

    budget.charge(len(text) + len(previous or "") * text.count("$"), steps=text.count("$"))
    return _INNERMOST_MACRO_PATTERN.sub(value, text)


def find_unsupported_macro(text: str) -> str:
    """Return the first macro that only HTCondor can expand, or an empty string if there is none."""
    found = _UNSUPPORTED_MACRO_PATTERN.search(text)
    return format_name(found[0]) if found else ""


def is_constant(text: str) -> bool:
    """Return whether a value from a submit description is fully known at import time, with no run-time macros."""
    return not _PLACEHOLDER_PATTERN.search(text)


def quote_with_placeholders(text: str) -> str:
    """Quote a string as a single shell argument, in which run-time macros such as `$(RETRY)` become shell variables."""
    parts = [
        _PLACEHOLDER_EXPANSIONS.get(part) or shlex.quote(part) for part in _PLACEHOLDER_PATTERN.split(text) if part
    ]
    return escape_template_braces("".join(parts)) or "''"


CONDITIONAL_KEYWORDS = ("if", "elif", "else", "endif")
_BOOLEANS = {"true": True, "yes": True, "false": False, "no": False}


class IfElseBlockTracker:
    """Tracks nested conditionals to determine which lines of a submit description are active."""

    def __init__(self) -> None:
        self.is_active = True
        """Whether the following lines are active."""
        self._stack: list[tuple[bool, bool]] = []
        """For each open `if`: whether its enclosing block is active, and whether one of its branches was taken."""

    def handle_keyword(self, keyword: str, condition: str, lookup: MacroLookup, budget: ImportBudget) -> None:
        """Process an `if`, `elif`, `else` or `endif` line, and update whether the following lines are active.

        Raises:
            ValueError: If there is no matching `if`, or if the condition cannot be evaluated. A branch with such a
                condition is inactive.
        """
        if keyword == "if":
            self._stack.append((self.is_active, False))
        elif not self._stack:
            raise ValueError(f"there is no if before this {keyword}")
        outer, taken = self._stack.pop()
        if keyword == "endif":
            self.is_active = outer
            return
        self._stack.append((outer, taken))
        self.is_active = False
        if outer and not taken and (keyword == "else" or _evaluate_condition(condition, lookup, budget)):
            self.is_active = True
            self._stack[-1] = (outer, True)


def _evaluate_condition(condition: str, lookup: MacroLookup, budget: ImportBudget) -> bool:
    """Evaluate `defined NAME`, a number or a boolean, optionally negated with `!`. Otherwise raise `ValueError`."""
    bare = condition.lstrip("! \t")
    is_negated = condition[: len(condition) - len(bare)].count("!") % 2 == 1
    keyword, _, name = bare.partition(" ")
    if keyword.lower() == "defined":
        return (lookup(name.strip().lower()) is not None) != is_negated
    value = expand_macros(bare, lookup, budget).strip().lower()
    try:
        return _BOOLEANS.get(value, False) != is_negated if value in _BOOLEANS else (float(value) != 0) != is_negated
    except ValueError:
        raise ValueError("only HTCondor can evaluate this condition, so the branch is ignored") from None


_NO_EFFECT_REASON = "it does not affect the job's result"
_IGNORED_COMMANDS = {
    "log": "`warrener status` shows the states",
    "notification": "failures are reported through alerts",
    "notify_user": "failures are reported through alerts",
    "should_transfer_files": "the job runs in the DAG's directory, so no file transfer is needed",
    "when_to_transfer_output": "the job runs in the DAG's directory, so no file transfer is needed",
    "transfer_output_files": "the job runs in the DAG's directory, so no file transfer is needed",
    "transfer_executable": "the job runs in the DAG's directory, so no file transfer is needed",
    "batch_name": _NO_EFFECT_REASON,
    "job_batch_name": _NO_EFFECT_REASON,
    "description": _NO_EFFECT_REASON,
    "copy_to_spool": _NO_EFFECT_REASON,
    "stream_output": _NO_EFFECT_REASON,
    "stream_error": _NO_EFFECT_REASON,
    "priority": "only PRIORITY in the DAG file is used",
    "accounting_group": _NO_EFFECT_REASON,
    "accounting_group_user": _NO_EFFECT_REASON,
    "nice_user": _NO_EFFECT_REASON,
    "leave_in_queue": _NO_EFFECT_REASON,
}
_NO_HOLD_REASON = "jobs are never put on hold; a failed job is retried according to RETRY"
_UNSUPPORTED_COMMANDS = {
    "transfer_input_files": (
        LineImportStatus.PARTIAL,
        "the files are not copied; the job runs in the DAG's directory",
    ),
    "getenv": (
        LineImportStatus.PARTIAL,
        "a job inherits only PATH, HOME, LANG and TMPDIR; set other variables in environment",
    ),
    "requirements": (LineImportStatus.UNSUPPORTED, "the job runs on any worker"),
    "rank": (LineImportStatus.UNSUPPORTED, "workers are not ranked"),
    "concurrency_limits": (LineImportStatus.UNSUPPORTED, "the limit is not enforced"),
    "max_retries": (LineImportStatus.UNSUPPORTED, "use RETRY in the DAG file instead"),
    "container_image": (LineImportStatus.UNSUPPORTED, "the job runs without a container"),
    "docker_image": (LineImportStatus.UNSUPPORTED, "the job runs without a container"),
    "hold": (LineImportStatus.UNSUPPORTED, _NO_HOLD_REASON),
    "on_exit_hold": (LineImportStatus.UNSUPPORTED, _NO_HOLD_REASON),
    "periodic_hold": (LineImportStatus.UNSUPPORTED, _NO_HOLD_REASON),
    "periodic_release": (LineImportStatus.IGNORED, _NO_HOLD_REASON),
    "on_exit_remove": (LineImportStatus.UNSUPPORTED, "only the exit code determines whether the job succeeded"),
    "periodic_remove": (LineImportStatus.UNSUPPORTED, "set timeout on the task instead"),
    "success_exit_code": (LineImportStatus.UNSUPPORTED, "only exit code 0 counts as success"),
}
"""Commands that cannot be fully translated, each with its status and an explanation."""


@dataclass(slots=True)
class CondorSubmitDescription:
    """The submit commands of one job. `values` maps each lower-case name to its source line and value."""

    values: dict[str, tuple[SourceLocation, str]] = field(default_factory=dict)
    has_conditionals: bool = False
    """Whether the description contains `if`, in which case it may differ from node to node."""

    def get_macro(self, name: str, fallback: MacroLookup, budget: ImportBudget) -> str | None:
        """Return the value of a macro after the lines parsed so far. `fallback` supplies the initial values."""
        entry = self.values.get(name)
        return expand_self_references(name, entry[1], fallback(name), budget) if entry else fallback(name)


def parse_submit_description(
    lines: Iterable[tuple[SourceLocation, str]], lookup: MacroLookup, report: ImportReport
) -> CondorSubmitDescription:
    """Parse a submit description, and record in `report` each line that cannot be fully translated.

    Commands after the first `queue` belong to other jobs and are not translated. `lookup` supplies the macros that are
    defined before the first line.
    """
    description, conditionals = CondorSubmitDescription(), IfElseBlockTracker()
    queued = False

    for line, text in join_continued_lines(iter(lines)):
        report.add_line(line, text)
        keyword, rest = split_first_token(text)
        keyword = keyword.lower()
        if keyword in CONDITIONAL_KEYWORDS and not rest.startswith("="):
            description.has_conditionals = True
            try:
                conditionals.handle_keyword(
                    keyword, rest, lambda name: description.get_macro(name, lookup, report.budget), report.budget
                )
            except ValueError as error:
                report.set_status(line, LineImportStatus.UNSUPPORTED, str(error))
        elif not conditionals.is_active:
            continue
        elif keyword in ("include", "use") and not rest.startswith("="):
            report.set_status(
                line, LineImportStatus.UNSUPPORTED, f"'{keyword}' is not supported in submit descriptions"
            )
        elif keyword == "queue":
            _handle_queue(line, rest, report, is_repeated=queued)
            queued = True
        elif queued:
            report.set_status(
                line, LineImportStatus.UNSUPPORTED, "commands after the first queue statement are not imported"
            )
        else:
            _parse_assignment(description, line, text, report)
    return description


def _handle_queue(line: SourceLocation, count: str, report: ImportReport, *, is_repeated: bool) -> None:
    if is_repeated:
        report.set_status(line, LineImportStatus.UNSUPPORTED, "only the first queue statement is imported")
    elif count not in ("", "1"):
        report.set_status(
            line,
            LineImportStatus.UNSUPPORTED,
            f"'queue {format_name(count)}' runs only one job; declare a node for each of the other jobs",
        )


def _parse_assignment(
    description: CondorSubmitDescription, line: SourceLocation, text: str, report: ImportReport
) -> None:
    name, equals, value = text.partition("=")
    name = name.strip().lower()
    if not equals or not name:
        report.add_problem(line, f"expected name = value, got '{format_name(text)}'")
    elif name.startswith(("+", "my.")):
        report.set_status(line, LineImportStatus.IGNORED, "it is an HTCondor job attribute")
    else:
        if name in _IGNORED_COMMANDS:
            report.set_status(line, LineImportStatus.IGNORED, _IGNORED_COMMANDS[name])
        elif name in _UNSUPPORTED_COMMANDS and value.strip().lower() not in ("", "false", "0"):
            report.set_status(line, *_UNSUPPORTED_COMMANDS[name])
        try:  # The first definition keeps its self-references, because their value depends on the node.
            if name in description.values:
                value = expand_self_references(name, value, description.values[name][1], report.budget)
        except ValueError as error:
            report.add_problem(line, f"{format_name(name)}: {error}")
        else:
            description.values[name] = (line, value.strip())


_ARGUMENT_TOKEN_PATTERN = re.compile(r"'(?:[^']|'')*'|\s+|[^\s']+|'")


def parse_arguments(text: str) -> list[str]:
    """Split the `arguments` value of a job. Raise `ValueError` if a quote is not closed.

    A value in double quotes uses the new syntax, in which single quotes enclose an argument that contains spaces.
    """
    inner = _strip_double_quotes(text)
    return [token.replace('\\"', '"') for token in text.split()] if inner is None else _split_new_syntax(inner)


def parse_environment(text: str) -> dict[str, str]:
    """Parse `"A=1 B='two words'"` or `A=1;B=2`. Raise `ValueError` on a syntax error."""
    inner = _strip_double_quotes(text)
    found = {}
    for pair in text.split(";") if inner is None else _split_new_syntax(inner):
        name, equals, value = pair.strip().partition("=")
        if equals and re.fullmatch(r"[A-Za-z_][A-Za-z0-9_]{0,254}", name, re.ASCII):
            found[name] = value
        elif pair.strip():
            raise ValueError("expected NAME=VALUE for each variable")
    return found


def _strip_double_quotes(text: str) -> str | None:
    """Return the text inside a value's enclosing double quotes, with `""` unescaped, or None if it is not quoted."""
    if len(text) < 2 or not (text.startswith('"') and text.endswith('"')):  # noqa: PLR2004 - two quotes
        return None
    return text[1:-1].replace('""', '"')


def _split_new_syntax(text: str) -> list[str]:
    tokens: list[list[str]] = []
    is_open = False
    for fragment in _ARGUMENT_TOKEN_PATTERN.findall(text):
        if fragment.isspace():
            is_open = False
            continue
        if fragment == "'":
            raise ValueError("a single quote is not closed")
        if not is_open:
            tokens.append([])
        tokens[-1].append(fragment[1:-1].replace("''", "'") if fragment.startswith("'") else fragment)
        is_open = True
    return ["".join(parts) for parts in tokens]
