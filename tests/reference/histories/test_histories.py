"""A fixed sample of the generated histories. `python -m tests.reference.histories 0-119` runs more of them."""

from __future__ import annotations

from collections import Counter

import pytest

from tests.reference.files.installation import Installation, Options
from tests.reference.histories.comparison import Observation, compare
from tests.reference.histories.history import History
from tests.reference.histories.pipeline import Files, Pipeline
from tests.reference.histories.snakemake_runner import SnakemakeRunner

_SPLIT_SEED = 1
_OLD = {"split0/s0/w1.txt": "old", "part1/s0/w1.txt": "old"}
_NEW = {"split0/s0/w2.txt": "new", "part1/s0/w2.txt": "new"}
_BACKUP = {"20270105/part1/s0/w1.txt~": "old"}
_REQUIRED = ["split0/s0", "part1/s0/w2.txt"]


@pytest.mark.integration
@pytest.mark.snakemake
@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(3, id="appending-commands-in-the-project"),
        pytest.param(1, id="split-in-private-directories", marks=pytest.mark.slow),
        pytest.param(4, id="interruption-and-touch-after-a-failure", marks=pytest.mark.slow),
        pytest.param(67, id="job-in-the-project-reads-private-directories", marks=pytest.mark.slow),
        pytest.param(5, id="killed-server", marks=pytest.mark.slow),
    ],
)
def test_history_has_the_results_of_bash_and_keeps_those_of_snakemake(seed: int) -> None:
    options = Options()
    with Installation(options) as installation, SnakemakeRunner(installation.directory, options.timeout_s) as snakemake:
        history = History(seed, installation, snakemake)
        history.run()
    assert history.violations == [], "\n".join(history.log)


@pytest.mark.parametrize(
    ("after", "backups", "required", "kinds"),
    [
        pytest.param(_NEW, _BACKUP, _REQUIRED, [], id="result-of-a-vanished-file-in-the-backups"),
        pytest.param(_NEW, {}, _REQUIRED, ["lost result"], id="result-of-a-vanished-file-deleted"),
        pytest.param(_OLD | _NEW, {}, _REQUIRED, ["wrong result"], id="old-file-in-a-new-directory"),
        pytest.param(_OLD, {}, [], [], id="failed-run-changes-nothing"),
        pytest.param(_OLD | {"part1/s0/w2.txt": "ne"}, {}, [], ["unfinished result"], id="failed-run-leaves-a-part"),
    ],
)
def test_comparison_names_the_violation(after: Files, backups: Files, required: list[str], kinds: list[str]) -> None:
    snakemake = _NEW | {"part1/s0/w1.txt": "old"}
    seen = Observation(before=_OLD, after=after, backups=backups, snakemake=snakemake, bash=_NEW, required=required)
    assert [violation.kind for violation in compare(Pipeline(_SPLIT_SEED), seen, Counter())] == kinds
