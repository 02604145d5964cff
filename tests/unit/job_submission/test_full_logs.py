"""The whole of what a job printed, kept at its site."""

from __future__ import annotations

import os
from datetime import timedelta

import pytest

from warrener.core.ids import AttemptRef, RunId
from warrener.targets.base import Piece
from warrener_services.job_submission import logs as whole_logs
from warrener_services.job_submission.logs import WholeLogs
from warrener_services.job_submission.redaction import Redaction

MINUTE = timedelta(minutes=1)
REF = AttemptRef(RunId("0123456789abcdef"), 2, 1)


class Told:
    """A record that a test wrote."""

    def __init__(self, *pieces: Piece) -> None:
        self._pieces = list(pieces)

    def read(self, most):
        return [self._pieces.pop(0)] if self._pieces else []


def everything(logs: WholeLogs, ref=REF) -> list[tuple[str, str]]:
    found, start = [], 0
    while start is not None:
        page = logs.page(ref, start)
        assert sum(len(piece.text) for piece in page.pieces) <= 128 * 1024
        found += [(piece.stream, piece.text) for piece in page.pieces]
        start = page.next
    return found


def test_comes_back_in_pages_in_its_order_and_without_secrets(tmp_path):
    logs = WholeLogs(tmp_path / "printed", lambda: MINUTE)
    big = "ä" * 300_000
    record = Told(
        Piece("stdout", b"the cana"), Piece("stderr", b"x\xff"), Piece("stdout", b"ry\n"), Piece("stdout", b"", 1234),
        Piece("stdout", big.encode()), Piece("stderr", b"end"),
    )  # fmt: skip
    logs.keep(REF, record, Redaction(["canary"]))
    found = everything(logs)
    assert found[:4] == [
        ("stdout", "the "),
        ("stderr", "x\ufffd"),
        ("stdout", "***\n"),
        ("stdout", "\n[1,234 bytes are missing here]\n"),
    ]
    assert "".join(text for _, text in found[4:-1]) == big
    assert found[-1] == ("stderr", "end")


def test_of_another_attempt_there_is_nothing(tmp_path):
    logs = WholeLogs(tmp_path / "printed", lambda: MINUTE)
    assert logs.page(REF, 0) is None
    logs.keep(REF, Told(Piece("stdout", b"x")), Redaction([]))
    assert logs.page(AttemptRef(REF.run, 2, 2), 0) is None


@pytest.mark.parametrize("start", [1, 3, 2**40])
def test_from_a_wrong_place_there_is_nothing_or_an_end(tmp_path, start):
    logs = WholeLogs(tmp_path / "printed", lambda: MINUTE)
    logs.keep(REF, Told(Piece("stdout", b"x" * 10)), Redaction([]))
    page = logs.page(REF, start)
    assert page is None or (page.pieces, page.next) == ([], None)


def test_the_old_and_the_oldest_of_too_much_go(tmp_path, monkeypatch):
    monkeypatch.setattr(whole_logs, "ALL_BYTES", 2500)
    logs = WholeLogs(tmp_path / "printed", lambda: MINUTE)
    refs = [AttemptRef(REF.run, n, 1) for n in range(5)]
    for age_s, ref in zip((90, 30, 20, 10, 0), refs, strict=True):
        logs.keep(ref, Told(Piece("stdout", b"x" * 1000)), Redaction([]))
        path = tmp_path / "printed" / ref.file_name
        os.utime(path, (path.stat().st_mtime - age_s,) * 2)
    logs.keep(refs[4], Told(Piece("stdout", b"x" * 1000)), Redaction([]))
    assert [logs.page(ref, 0) is not None for ref in refs] == [False, False, False, True, True]


def test_a_folder_that_a_job_made_there_keeps_nothing_old(tmp_path):
    old = tmp_path / "printed" / "old"
    (tmp_path / "printed" / "folder").mkdir(parents=True)
    old.touch()
    os.utime(tmp_path / "printed" / "folder", (200, 200))
    os.utime(old, (100, 100))
    WholeLogs(tmp_path / "printed", lambda: MINUTE).keep(REF, Told(), Redaction([]))
    assert not old.exists()


@pytest.mark.usefixtures("wrong_clock")
def test_how_long_they_are_kept_can_change(tmp_path):
    kept = [2 * MINUTE]
    logs, later = WholeLogs(tmp_path / "printed", lambda: kept[0]), REF._replace(attempt=2)
    logs.keep(REF, Told(Piece("stdout", b"x")), Redaction([]))
    (path,) = (tmp_path / "printed").iterdir()
    os.utime(path, (path.stat().st_mtime - 90,) * 2)
    logs.keep(later, Told(Piece("stdout", b"x")), Redaction([]))
    assert logs.page(REF, 0) is not None
    kept[0] = MINUTE
    logs.keep(later, Told(Piece("stdout", b"x")), Redaction([]))
    assert logs.page(REF, 0) is None


def test_empty_pieces_without_end_come_to_an_end(tmp_path, monkeypatch):
    class Endless:
        def read(self, most):
            return [Piece("stdout", b"", 1)]

    monkeypatch.setattr(whole_logs, "MOST_BYTES", 1_000)
    logs = WholeLogs(tmp_path / "printed", lambda: MINUTE)
    logs.keep(REF, Endless(), Redaction([]))
    assert len(everything(logs)) == 20
