"""Words of the library and the services that drift when nobody looks."""

from __future__ import annotations

import re
from collections import Counter
from pathlib import Path

ROOT = Path(__file__).parents[2]
SOURCES = {path: path.read_text() for top in ("common", "services") for path in (ROOT / top).rglob("*.py")}

TWICE = {
    *("Edge", "Node", "Sort", "Translation", "Answer"),  # the imports speak the words of other systems, each by itself
    *("Function", "Health", "Keeper", "Used"),  # one thing, on both sides of a wire
    "Connection",  # each extends the class of this name in a library
    "Asked",  # the part of a message has this name in the published schema
}


def test_a_public_class_has_a_name_of_its_own() -> None:
    names = Counter(name for text in SOURCES.values() for name in re.findall(r"^class ([A-Z]\w*)", text, re.MULTILINE))
    assert {name for name, times in names.items() if times > 1} == TWICE


def test_a_docstring_names_its_subject() -> None:
    assert [path for path, text in SOURCES.items() if re.search(r'"""(What|Who|Whoever) ', text)] == []
