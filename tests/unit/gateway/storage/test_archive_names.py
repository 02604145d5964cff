"""The names in an archive of results are safe to unpack on any system."""

from __future__ import annotations

import pytest

from warrener_services.gateway.storage.archives import iter_member_paths


@pytest.mark.parametrize(
    ("paths", "expected"),
    [
        (["out/Müller (1).csv", "out/.hidden"], ["out/Müller (1).csv", "out/.hidden"]),
        (["..\\..\\a", "C:/b", "../c", "/d"], [".._.._a", "C_/b", "._/c", "_/d"]),
        (["a\x1b[2J\n", "b\N{RIGHT-TO-LEFT OVERRIDE}txt.exe", "c\udcff"], ["a_[2J_", "b_txt.exe", "c_"]),
        (["nul.txt", "null.txt", "end."], ["_nul.txt", "null.txt", "end_"]),
        (["a?.txt", "a*.txt", "A_.TXT"], ["a_.txt", "a_ (2).txt", "A_ (3).TXT"]),
        (["out", "OUT/a", "OUT/b"], ["out", "OUT (2)/a", "OUT (2)/b"]),
    ],
)
def test_member_paths_are_safe_and_distinct(paths: list[str], expected: list[str]) -> None:
    assert [*iter_member_paths(paths)] == expected
