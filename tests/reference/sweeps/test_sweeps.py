"""A fixed sample of the generated sweeps. `python -m tests.reference.sweeps 0 99` runs more of them."""

from __future__ import annotations

import pytest

from tests.reference.files.installation import Installation, Options
from tests.reference.sweeps.sweep import Sweep


@pytest.mark.integration
def test_sweep_has_the_results_of_bash_and_repeats_no_simulation() -> None:
    with Installation(Options()) as installation:
        assert [Sweep(seed).check(installation) for seed in (0, 1)] == [[], []]
