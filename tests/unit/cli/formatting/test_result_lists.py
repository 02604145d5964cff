"""The summary of a run names the main results among many."""

from __future__ import annotations

import pytest

from warrener_services.cli.formatting.result_lists import select_main_results


@pytest.mark.parametrize("root", ["/home/logs/project/", "s3://bucket/", ""])
@pytest.mark.parametrize(
    ("paths", "expected"),
    [
        ("a.log b.csv c.html", "a.log b.csv c.html"),
        ("a.log logs/a.txt logs/x/b.txt results/report.html", "results/report.html"),
        ("a.csv b.csv c.csv plots/all.pdf report.html", "report.html plots/all.pdf a.csv"),
        ("a.log b.log c.log d.log", "a.log b.log c.log"),
    ],
    ids=["few", "logs", "samples", "only-logs"],
)
def test_main_results_are_selected(root: str, paths: str, expected: str) -> None:
    selected = select_main_results([root + path for path in paths.split()], 3)
    assert selected == [root + path for path in expected.split()]
