"""Every place that matches a pattern finds what bash finds with `globstar`."""

from __future__ import annotations

import asyncio
import os
import random
import subprocess
from pathlib import Path

import pytest

from warrener.files.manifest import Entry, Manifest
from warrener.files.patterns import PathPatterns, is_match, is_searched, match_source_paths, may_overlap
from warrener.files.transfers.directory_listing import DirectoryEntry, list_matching_files
from warrener.workflows.planning.path_patterns import Overlap, compare_paths
from warrener.workflows.spec.directory import to_wildcards
from warrener.workflows.spec.globs import match_glob

DIRECTORIES = ("a", "b", "ab", ".h")
FILES = ("x.csv", "y.csv", "x.txt", ".x.csv")
PATTERNS = (
    "**/*.csv", "a/**/*.csv", "a/**/x.csv", "**/a/*.csv", "**/a/**/x.*", "*/**/x*", "**/**/y.csv", "a**/*.csv",
    "**/.h/*.csv", "a/**/.x.csv", "**/*", "**/a*",
)  # fmt: skip


def create_files(root: Path, *names: str) -> None:
    for name in names:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).touch()


def list_with_bash(root: Path, pattern: str) -> list[str]:
    script = f'for f in {pattern}; do if [ -e "$f" ]; then echo "$f"; fi; done'
    return sorted({*subprocess.check_output(["bash", "-O", "globstar", "-c", script], cwd=root, text=True).split()})


def list_as_transfer(root: Path, pattern: str) -> list[str]:
    async def list_dir(directory: str, _limit: int) -> list[DirectoryEntry]:
        entries = os.scandir(root / directory)
        return [DirectoryEntry(one.name, "directory" if one.is_dir() else "file", 0, 0) for one in entries]

    return [file.path for file in asyncio.run(list_matching_files(list_dir, pattern))]


@pytest.fixture(scope="module")
def tree(tmp_path_factory: pytest.TempPathFactory) -> Path:
    root = tmp_path_factory.mktemp("tree")
    choices = random.Random(int(os.environ.get("TEST_SEED", "1")))
    paths = ([*choices.choices(DIRECTORIES, k=choices.randrange(5)), choices.choice(FILES)] for _ in range(150))
    create_files(root, *map("/".join, paths), "a/x.csv", "a/.x.csv", ".h/x.csv", "y.csv")
    return root


@pytest.mark.parametrize("pattern", PATTERNS)
def test_disk_manifests_and_globs_agree_with_bash(tree: Path, pattern: str) -> None:
    expected = list_with_bash(tree, pattern)
    paths = [str(path.relative_to(tree)) for path in tree.rglob("*")]
    assert expected
    assert sorted(match_source_paths(tree, pattern)) == expected
    assert sorted(Manifest(Entry(path, "file") for path in paths).match(pattern)) == expected
    assert sorted(match_glob(pattern, paths)) == expected
    assert [path for path in expected if not (may_overlap(pattern, path) and compare_paths(pattern, path))] == []


@pytest.mark.parametrize("pattern", ["**/*.csv", "**/a/**/x.*", "*/**/x*", "**/*"])
def test_listing_of_a_transfer_agrees_with_bash(tree: Path, pattern: str) -> None:
    assert list_as_transfer(tree, pattern) == [
        name for name in list_with_bash(tree, pattern) if (tree / name).is_file()
    ]


def test_any_depth_at_the_end_matches_everything_below() -> None:
    assert [is_match(path, "a/**") for path in ("a", "a/x", "a/b/x", "a/.h/x")] == [False, True, True, False]


@pytest.mark.parametrize(
    ("pattern", "results_dir", "expected"),
    [
        ("**/*.csv", "results", ["out/2026/c.csv", "x.csv"]),
        ("**/*.csv", "out/*", ["results/b.csv", "x.csv"]),
        ("**/*.csv", ".", ["out/2026/c.csv", "results/b.csv", "x.csv"]),
        ("results/**/*.csv", "results", ["results/b.csv"]),
        ("*/*.csv", "results", ["results/b.csv"]),
    ],
)
def test_any_depth_skips_the_published_directory(tmp_path: Path, pattern, results_dir, expected) -> None:
    create_files(tmp_path, "x.csv", "results/b.csv", "out/2026/c.csv")
    assert match_source_paths(tmp_path, pattern, results_dir) == expected
    assert match_source_paths(tmp_path, f"{tmp_path}/{pattern}", results_dir) == [f"{tmp_path}/{x}" for x in expected]


def test_links_are_followed_but_not_in_a_circle(tmp_path: Path) -> None:
    create_files(tmp_path, "data/a.csv", "disk/b.csv")
    (tmp_path / "data/more").symlink_to("../disk")
    (tmp_path / "disk/back").symlink_to("../data")
    assert match_source_paths(tmp_path, "data/**/*.csv") == ["data/a.csv", "data/more/b.csv"]


def test_variables_are_bound_at_any_depth() -> None:
    paths = ["in/x.csv", "in/2026/may/y.csv", "in/.old/z.csv"]
    assert match_glob("in/**/{name}.csv", paths) == {"in/2026/may/y.csv": "y", "in/x.csv": "x"}
    assert match_glob("in/{year}/**/{name}.csv", paths) == {"in/2026/may/y.csv": {"year": "2026", "name": "y"}}


def test_neighbouring_templates_do_not_match_any_depth() -> None:
    assert to_wildcards("{{ a }}{{ b }}/**/{{ c }}*") == "*/**/*"


def test_output_at_any_depth_does_not_claim_every_file() -> None:
    outputs = PathPatterns(["plots/**/*.svg"])
    assert [*map(outputs.overlaps, ("plots", "plots/a/b.svg", "plots/style.json"))] == [True, True, False]
    assert [is_searched(name, "plots/**/*.svg") for name in (".", "plots/a/b", "data")] == [True, True, False]


@pytest.mark.parametrize(
    ("read", "written", "overlap"),
    [
        ("data/**/*.csv", "data/a/b/c.csv", Overlap.CONTAINS),
        ("data/**/*.csv", "data/*.csv", Overlap.CONTAINS),
        ("data/**/*.csv", "data", Overlap.INSIDE),
        ("data/**/*.csv", "data/a", Overlap.POSSIBLE),
        ("data/**/*.csv", "other/c.csv", Overlap.NONE),
        ("data/a/b/c.csv", "data/**/*.csv", Overlap.POSSIBLE),
        ("data", "data/**/*.csv", Overlap.CONTAINS),
    ],
)
def test_dependencies_follow_any_depth(read: str, written: str, overlap: Overlap) -> None:
    assert compare_paths(read, written) is overlap
