"""Rewords the syntax errors of YAML, because the parser's own messages speak of scalars and tokens."""

from __future__ import annotations

import re
from io import StringIO
from itertools import islice
from typing import Any

import yaml

from warrener.formats.validation_messages import MAX_DEPTH

_UNQUOTED_TEMPLATE_PATTERN = re.compile(r"""(?:^|[\s,\[:])\{\{(?P<inside>[^{}]{1,200})\}\}""")
_COLON_IN_VALUE_PATTERN = re.compile(r"""[ -]*(?P<key>[\w.-]{1,100}): +[^\s"'{\[].*:(?:\s|$)""")
_FORBIDDEN_CHAR_PATTERN = re.compile("[^\t\n\r\x20-\x7e\x85\xa0-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")
"""Matches the characters that YAML accepts only as escape sequences."""


def get_mark_line(mark: Any) -> int:
    """Return the 1-based line number of a position (a mark) that the YAML parser reported."""
    return 1 if mark is None else int(mark.line) + 1


def explain_unquoted_template(text: str, line: int) -> str | None:
    """Return advice to add quotes if a YAML line has an unquoted `{{ … }}` template, and otherwise None.

    This is the most common mistake. YAML reads an unquoted `{{` as the start of a mapping.
    """
    source_line = next(islice(StringIO(text), line - 1, None), "")
    found = _UNQUOTED_TEMPLATE_PATTERN.search(source_line)
    if found is None:
        return None
    quote = "'" if '"' in found["inside"] else '"'
    return f"put the template in quotes: {quote}{{{{ {found['inside'].strip()} }}}}{quote}"


def explain_colon_in_value(text: str, error: yaml.MarkedYAMLError) -> str | None:
    """Return advice if a syntax error comes from a colon in an unquoted value, and otherwise None."""
    source_line = next(islice(StringIO(text), get_mark_line(error.problem_mark) - 1, None), "")
    found = _COLON_IN_VALUE_PATTERN.match(source_line)
    if found is None or "mapping values" not in str(error.problem):
        return None
    if error.problem_mark is not None and error.problem_mark.column <= found.end("key"):
        return None  # The parser has rejected the key's own colon, because the line is indented too far.
    return (
        "YAML takes a colon before a space or at the end of a line for the end of a key; "
        f"write `{found['key']}: |` and put the text on the next line, indented, or quote the whole text"
    )


def find_control_character(text: str) -> tuple[int, str]:
    """Return the line number of the first character that YAML forbids, and an error message."""
    found = _FORBIDDEN_CHAR_PATTERN.search(text)
    if found is None:
        return 1, "invalid YAML"
    code = ord(found[0])
    return text.count("\n", 0, found.start()) + 1, f"the character U+{code:04X} is not allowed in YAML; remove it"


_YAML_ERROR_MESSAGES = (
    (r"expected ',' or '\]'", "a comma or the closing ] is missing in the list that begins on line {}"),
    (r"expected ',' or '\}'", "a comma or the closing }} is missing in the mapping that begins on line {}"),
    (r"unexpected .* quoted", "the quoted text that begins on line {} has no closing quote"),
    (
        r"expected ':'|mapping values",
        "a colon or the space after it is missing here, or text with a colon needs quotes",
    ),
    (r"escape|hexdecimal", "in double quotes, \\ starts an escape sequence; use single quotes, or write \\\\"),
    (r"an alias|an anchor", "text that begins with * or & needs quotes"),
    (r"\btag\b", "text that begins with ! needs quotes"),
    (
        r"start any token",
        "a tab or a reserved character is not allowed here; indent with spaces, and quote text with special characters",
    ),
    (r"nesting depth", f"nested more than {MAX_DEPTH} levels deep"),
    (r"sequence entries", "a list of - items must begin on a new line"),
    (r"block scalar", "after | or >, the text must begin on the next line"),
    (
        r"expected key|expected '-'|<block end>",
        "unexpected content in the block that begins on line {}; check the indentation, quotes and brackets",
    ),
)
"""Patterns for the error messages of libyaml and of the Python parser, each with a clearer replacement."""
_DEFAULT_YAML_ERROR = "expected a key or a value; quote text that contains special characters"


def format_yaml_error(error: yaml.MarkedYAMLError) -> str:
    """Return a user-friendly message for a YAML syntax error."""
    parser_message = f"{error.problem} {error.context}"
    message = next(
        (message for pattern, message in _YAML_ERROR_MESSAGES if re.search(pattern, parser_message)),
        _DEFAULT_YAML_ERROR,
    )
    return message.format(get_mark_line(error.context_mark))


def explain_pasted_text(text: str, error: yaml.MarkedYAMLError) -> str | None:
    """Return advice if a syntax error is in a line with something that copying from a document leaves behind."""
    numbers = {get_mark_line(mark) for mark in (error.problem_mark, error.context_mark) if mark}
    for line in (line for number, line in enumerate(StringIO(text), 1) if number in numbers):
        if line.startswith("```"):
            return "``` belongs to Markdown; remove the lines that start with it"
        if ":\xa0" in line or line.lstrip(" ").startswith("\xa0"):
            return "there is a no-break space (U+00A0) here; replace it with an ordinary one"
    return None
