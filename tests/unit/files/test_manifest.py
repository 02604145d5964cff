"""Manifests behave like a real directory to which the same changes are applied."""

from __future__ import annotations

import glob
import hashlib
import json
import shutil
import tempfile
from pathlib import Path

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from warrener.files.manifest import Entry, FileView, InvalidManifestError, Manifest, overlay
from warrener.files.patterns import iter_parents

PATHS = st.lists(st.sampled_from(["a", "b", "a.txt", ".c"]), min_size=1, max_size=3).map("/".join)
PATTERNS = st.lists(st.sampled_from(["a", "b", "*", "a*", "*.txt", ".c"]), min_size=1, max_size=3).map("/".join)
DIGEST = hashlib.sha256(b"").hexdigest()


@st.composite
def manifests(draw: st.DrawFn) -> Manifest:
    """Draw what one job could leave. Padding makes some manifests large, which a view handles differently."""
    files = draw(st.dictionaries(PATHS, st.integers(0, 99), max_size=4))
    parents = {parent for path in files for parent in iter_parents(path)}
    padding = [Entry(f".padding/{n}", "directory") for n in range(draw(st.sampled_from([0, 101])))]
    return Manifest(
        [
            *(Entry(path, "removed") for path in draw(st.sets(PATHS, max_size=2))),
            *(
                Entry(path, "file", size_bytes=size, digest=DIGEST)
                for path, size in files.items()
                if path not in parents
            ),
            *padding,
        ]
    )


def apply(manifest: Manifest, directory: Path) -> None:
    def remove(path: Path) -> None:
        if path.is_dir():
            shutil.rmtree(path)
        elif path.exists():
            path.unlink()

    for entry in (entry for entry in manifest if entry.kind != "directory"):
        remove(directory / entry.path)
        # A job removes only what it has, so the parents of a removed path were directories, too.
        for parent in (directory / name for name in iter_parents(entry.path) if (directory / name).is_file()):
            parent.unlink()
        if entry.kind == "file":
            (directory / entry.path).parent.mkdir(parents=True, exist_ok=True)
            (directory / entry.path).write_bytes(bytes(entry.size_bytes))


@given(st.lists(manifests(), max_size=5), PATTERNS, st.integers(0, 5))
@example([Manifest([Entry(path, "file")]) for path in ("a/a", "a", "a/b")], "a", 1)
@example([Manifest([entry]) for entry in (Entry("a", "file"), Entry("a/b", "file"), Entry("a/b", "removed"))], "a", 1)
def test_view_selects_what_a_glob_finds_in_a_real_directory(layers: list[Manifest], pattern: str, split: int) -> None:
    with tempfile.TemporaryDirectory() as name:
        for layer in layers:
            apply(layer, root := Path(name))
        matches = [Path(name, match) for match in glob.glob(pattern, root_dir=name)]  # noqa: PTH207 - it skips dot files
        paths = [path for match in matches for path in (match, *match.rglob("*")) if path.is_file()]
        expected = {str(path.relative_to(root)): path.stat().st_size for path in paths}

    merged = [overlay(layers[:split]), overlay(layers[split:])]
    for view in (FileView(enumerate(layers)), FileView(enumerate(merged))):
        assert {entry.path: entry.size_bytes for entry in view.select(pattern) if entry.kind == "file"} == expected


@given(manifests())
def test_manifest_survives_serialization(manifest: Manifest) -> None:
    assert [*Manifest.from_bytes(manifest.to_bytes()).validate()] == [*manifest]


def test_source_path_is_neither_written_nor_read() -> None:
    entry = Entry("a", "file", digest=DIGEST, source="/etc/passwd")
    assert b"passwd" not in Manifest([entry]).to_bytes()
    assert [found.source for found in Manifest.from_bytes(json.dumps([entry]).encode())] == [""]


@pytest.mark.parametrize(
    "entries",
    [
        [Entry("../x", "directory")],
        [Entry("a/../../x", "removed")],
        [Entry("/etc/x", "directory")],
        [Entry("x", "link", target="/etc/passwd")],
        [Entry("a/x", "link", target="../../secret")],
        [Entry("a/b/up", "link", target="../../a"), Entry("x", "link", target="a/b/up/../../secret")],
        [Entry("a", "link", target="b"), Entry("a/x", "file", digest=DIGEST)],
        [Entry("x", "file", digest="../../x")],
        [Entry("x", "file", 0o4755, digest=DIGEST)],
    ],
)
def test_manifest_that_could_reach_outside_is_rejected(entries: list[Entry]) -> None:
    with pytest.raises(InvalidManifestError, match=r"x|'a'"):
        Manifest.from_bytes(Manifest(entries).to_bytes()).validate()
