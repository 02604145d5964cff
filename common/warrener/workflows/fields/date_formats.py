"""The check for `date` formats without a `%` field, such as `date('YYYY')`, which give the same text at any time."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress

from warrener.values.json_text import Json, in_letters
from warrener.values.problems import Problem
from warrener.workflows.templates.filters import TemplateProblem
from warrener.workflows.templates.grammar import OPEN
from warrener.workflows.templates.templates import compile_expression, compile_template, texts

_MAY_BE_CONSTANT = re.compile(r"date(?<!update) ?\((?![^()%]{0,100}%)")
_EXPRESSIONS = frozenset({"when", "until", "match", "filter", "over", "for_each", "key"})
"""Fields that need no braces around an expression."""


def constant_date_formats(definition: Mapping[str, Json]) -> Iterator[Problem]:
    """Yield a problem for each template with such a format. Sub-workflows are checked separately."""
    if not _MAY_BE_CONSTANT.search(in_letters(dict(definition))):  # a third of the cost of visiting every text
        return
    advice = "write its parts with %, as date('%Y') for the year, or date('%Y-%m-%d %H:%M')"
    for path, text in texts({**definition, "workflows": None}, ()):
        if _MAY_BE_CONSTANT.search(text):
            compiled = compile_expression if path[-1] in _EXPRESSIONS and OPEN not in text else compile_template
            with suppress(TemplateProblem):  # it is told where the template is read
                forms = [form for form in compiled(text).date_formats() if "%" not in form]
                for form in forms[:1]:
                    yield Problem(path, f"date({form!r}) would give this very text for every time; {advice}")
