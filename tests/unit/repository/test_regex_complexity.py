"""Tests that every regular expression in the code runs in linear time, even on adversarial input."""

from __future__ import annotations

import ast
import importlib
import pkgutil
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

import warrener
import warrener_plugins
import warrener_services
from tests.support.complexity import is_superlinear

pytestmark = pytest.mark.expensive

PIECES = (
    "a", "Z", "0", "é", " ", "\n", "-", "_", ".", "/", ":", "=", "%", "\\", "'", '"', "+", "a-", "a.", "a_", "0.", "1e",
    "1s", "a@", "://", "://a:", "a://b:c", "password", "password=", 'password="', "password='\\", "token ", "api_",
    "key:", "bearer ", "Basic aaaaaaaa", "ghp_", "glpat-", "xoxb-", "AKIA", "eyJ", "eyJ-", "eyJaaaaaaaaaa.",
    "-----BEGIN ", "-----BEGIN PRIVATE KEY-----", "-----END ", "\x1b", "\x1b]", "\x1b[", "\x1b[0;", "\x1bP\\", "\x9b0",
    "{%",
    '"\\', "'\\", "{%- ", "{{ ", "tasks.", "tasks.a-", "\\u0000", "nvidia", "agent: joined: 1",
)  # fmt: skip
END = "\n!"
"""A suffix that most patterns fail to match, which forces them to backtrack."""
SHORT, LONG = 2_500, 10_000
SEARCHES = ("search", "match", "sub", "findall", "finditer", "split")
OF_RE = {f"re.{method}" for method in (*SEARCHES, "fullmatch")}


@dataclass(frozen=True)
class PatternUse:
    """A pattern, and the `re` method that the code calls it with."""

    place: str
    pattern: re.Pattern[Any]
    method: str

    def scan(self, text: str) -> None:
        """Apply the pattern to `text` once."""
        function: Callable[..., Any] = getattr(self.pattern, self.method)
        there, nothing = (text.encode(), b"") if isinstance(self.pattern.pattern, bytes) else (text, "")
        for _ in (
            function(there)
            if self.method == "finditer"
            else [function(nothing, there) if self.method == "sub" else function(there)]
        ):
            pass


def modules() -> Iterator[ModuleType]:
    for package in (warrener, warrener_services, warrener_plugins):
        for found in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            # The modules for Django need a project with settings.
            if not found.name.endswith("__main__") and not found.name.startswith("warrener_plugins.django."):
                yield importlib.import_module(found.name)


def uses_in(module: ModuleType) -> Iterator[PatternUse]:
    assert module.__file__
    source = Path(module.__file__).read_text(encoding="utf-8")
    may_use_patterns = "import re\n" in source or "pattern=" in source or any(patterns_in(tuple(vars(module).values())))
    nodes = list(ast.walk(ast.parse(source))) if may_use_patterns else []
    searches = [node for node in nodes if isinstance(node, ast.Attribute) and node.attr in SEARCHES]
    called = {(ast.unparse(node.value), node.attr) for node in searches}
    for name, value in vars(module).items():
        for pattern in patterns_in(value):
            own = (
                [method for method in SEARCHES if (name, method) in called]
                if isinstance(value, re.Pattern)
                else ["search"]
            )
            yield from (PatternUse(f"{module.__name__}.{name}", pattern, method) for method in own or ["fullmatch"])
    for node in nodes:
        if isinstance(node, ast.Call):
            yield from uses_by(node, module)


def patterns_in(value: object) -> Iterator[re.Pattern[str]]:
    if isinstance(value, re.Pattern):
        yield value
    elif isinstance(value, tuple):
        for item in value:
            yield from patterns_in(item)


def uses_by(call: ast.Call, module: ModuleType) -> Iterator[PatternUse]:
    """Yield the patterns that appear directly in a call, as in `re.sub("…", …)` or `Field(pattern="…")`."""
    place = f"{module.__name__}:{call.lineno}"
    function = ast.unparse(call.func) if getattr(call.func, "attr", "") in (*SEARCHES, "fullmatch") else ""
    if function in OF_RE and isinstance(call.args[0], ast.Constant):
        yield PatternUse(place, re.compile(str(call.args[0].value)), function.removeprefix("re."))
    for keyword in call.keywords:
        if keyword.arg == "pattern" and ast.unparse(keyword.value) != "pattern":  # A forwarded argument is a glob.
            value = eval(compile(ast.Expression(keyword.value), place, "eval"), vars(module))
            yield PatternUse(place, re.compile(value), "search")


@pytest.fixture(scope="module")
def uses() -> list[PatternUse]:
    """Provide all patterns. They are not parameters, because every test process would then search for them."""
    return list({(use.pattern, use.method): use for module in modules() for use in uses_in(module)}.values())


@pytest.mark.slow
def test_patterns_in_code_are_discovered(uses: list[PatternUse]) -> None:
    places = {use.place.partition(":")[0] for use in uses}

    assert {
        "warrener.formats.control_characters._ESCAPE_SEQUENCES",
        "warrener.formats.redaction._SECRET_PATTERN",
        "warrener.messages.base",
        "warrener_plugins.hpc.batch.slurm",
    } <= places
    assert len(uses) > 40


@pytest.mark.slow
def test_four_times_the_input_takes_at_most_six_times_as_long(uses: list[PatternUse]) -> None:
    assert not [(use.place, use.method, piece) for use in uses for piece in PIECES if grows(use, piece)]


def test_no_pattern_uses_possessive_or_atomic_groups(uses: list[PatternUse]) -> None:
    """Python versions before 3.11.5, such as the one in Debian 12, match these groups incorrectly."""
    assert not [use.place for use in uses if re.search(r"\)([*+?]|\{[0-9,]+\})\+|\(\?>", str(use.pattern.pattern))]


def grows(use: PatternUse, piece: str) -> bool:
    texts = {length: piece * (length // len(piece)) + END for length in (SHORT, LONG)}
    return is_superlinear(lambda length: use.scan(texts[length]), SHORT, LONG)
