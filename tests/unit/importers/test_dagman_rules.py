"""Tests for rules of the DAGMan importer that hold for any input: priorities, task names and rescue files."""

from __future__ import annotations

from pathlib import Path

from hypothesis import given
from hypothesis import strategies as st

from warrener.fs.confined_reader import ConfinedFileReader
from warrener_plugins.importers.base import build_task_names
from warrener_plugins.importers.dagman.flattening import format_rescue_file
from warrener_plugins.importers.dagman.translator import import_dag, map_priorities


@given(st.sets(st.integers(-(2**31), 2**31)))
def test_priority_mapping_preserves_order(priorities: set[int]) -> None:
    found = [map_priorities(priorities)[priority] for priority in sorted(priorities)]
    assert found == sorted(found)
    assert all(0 <= level <= 9 for level in found)
    assert len(set(found)) == min(10, len(priorities))


def test_priority_zero_maps_to_default_priority() -> None:
    assert map_priorities([0]) == {0: 4}
    assert map_priorities([-5, 0, 7]) == {-5: 3, 0: 4, 7: 5}
    assert map_priorities([10, 20]) == {10: 5, 20: 6}


@given(st.sets(st.text(max_size=140)))
def test_every_node_gets_unique_valid_task_name(ids: set[str]) -> None:
    names = build_task_names(sorted(ids))
    assert len(set(names.values())) == len(ids)
    assert all(0 < len(name) <= 128 for name in names.values())


def test_generated_rescue_file_can_be_imported(tmp_path: Path) -> None:
    (tmp_path / "x.dag").write_text("JOB A a.sub\nSPLICE S s.dag\nRETRY A 5\n")
    (tmp_path / "s.dag").write_text("JOB B a.sub\n")
    (tmp_path / "x.dag.rescue001").write_text(format_rescue_file("x.dag", {"A": 3, "S+B": 0}, {"S+B"}, ["A"]))
    dag = import_dag("x.dag", ConfinedFileReader(tmp_path), rescue="x.dag.rescue001")
    assert dag.counts == {"nodes": 2, "done": 1, "edges": 0, "retries": 3}
    assert dag.definition["tasks"]["A"]["retries"] == 3
    assert dag.definition["tasks"]["S-B"]["argv"] == ["true"]
