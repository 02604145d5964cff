"""Tests for the origins of a job's outputs, which must not depend on how many files or items there are."""

from __future__ import annotations

import pytest

from warrener.files.manifest import Entry, FileView, Manifest
from warrener.files.output_units import Lineage, Origin, build_notes


def find_origins(tasks: list[str]) -> list[Origin]:
    """Return the origins of a job that reads the only file of the pattern that each task has as its output."""
    layers = []
    for n, task in enumerate(tasks):
        outputs = Manifest([Entry(f"{n:02}/a", "file")])
        layers.append((n, Manifest([*build_notes(outputs, task, [f"{n:02}/*"], (), ()), *outputs])))
    view = FileView(layers)
    inputs = view.select("*/a")
    return Lineage(view).find_origins([entry.path for entry in inputs], inputs)


@pytest.mark.parametrize("count", [1, 2, 40])
def test_each_upstream_map_gives_an_origin(count: int) -> None:
    origins = find_origins([f"split{n}[x]" for n in range(count)])
    assert origins == [(f"{n:02}/*", f"{n:02}/a") for n in range(count)]


@pytest.mark.parametrize("count", [2, 40])
def test_gathered_items_give_no_origin(count: int) -> None:
    assert find_origins(["reference", *(f"split[{n}]" for n in range(count))]) == [("00/*", "00/a")]
