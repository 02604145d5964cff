"""Libraries are imported ahead of a function only if none of the user's code comes first."""

from pathlib import Path

import pytest

from warrener_services.job_submission.kinds.preloading import list_preloaded_modules


@pytest.mark.parametrize(("source", "expected"), [
    ("'''Doc.'''\nimport duckdb, numpy\nN = 1\nimport scipy.stats", ("duckdb", "numpy", "scipy", "scipy.stats")),
    ("import os\nos.environ['OMP_NUM_THREADS'] = '1'\nimport numpy", ("os",)),
    ("import plain, numpy", ("pandas", "numpy")),
    ("import configures, numpy", ("pandas",)),
    ("import yaml", ()),
    ("def f():\n    import numpy\n    work()\n    import scipy\ndef g():\n    import pandas", ("numpy",)),
    ("def f():\n    import numpy\nwork()", ()),
])  # fmt: skip
def test_leading_imports_are_preloaded(tmp_path: Path, source: str, expected: tuple[str, ...]) -> None:
    files = {"flow": source, "plain": "import pandas, flow", "configures": "import pandas\nset_up()", "yaml": ""}
    for name, text in files.items():
        (tmp_path / f"{name}.py").write_text(text)
    assert list_preloaded_modules(tmp_path, "flow:f") == expected
