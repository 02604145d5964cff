"""Which files of earlier runs the directory of a run for some requested files shows."""

from __future__ import annotations

from warrener.messages.run_files import ListedFile
from warrener_services.gateway.storage.current_files import TaskVersions, select_current


def build(name: str, inputs: str, outputs: str) -> TaskVersions:
    """Return a task whose files are given as `PATH=DIGEST PATH=DIGEST`."""

    def parse(text: str) -> list[ListedFile]:
        return [ListedFile(0, path, 0, digest) for path, digest in (file.split("=") for file in text.split())]

    return TaskVersions(name, parse(inputs), parse(outputs))


WHOLE = [
    build("align a", "ref=1 a.fq=1", "a.bam=1"),
    build("align b", "ref=1 b.fq=1", "b.bam=1"),
    build("merge", "a.bam=1 b.bam=1", "all=1"),
    build("plot", "all=1", "plot=1"),
]


def test_unchanged_file_leaves_all_others_current() -> None:
    again = build("again", "ref=1 a.fq=1", "a.bam=1")
    assert select_current([[again], WHOLE]) == ["align a", "align b", "merge", "plot", "again"]


def test_changed_file_hides_what_was_made_from_its_old_version() -> None:
    new = build("new a", "ref=1 a.fq=2", "a.bam=2")
    later = build("later b", "ref=1 b.fq=1", "b.bam=1")
    assert select_current([[later], [new], WHOLE]) == ["align b", "new a", "later b"]


def test_changed_source_hides_the_outputs_of_its_other_readers() -> None:
    assert select_current([[build("new a", "ref=2 a.fq=1", "a.bam=2")], WHOLE]) == ["new a"]
