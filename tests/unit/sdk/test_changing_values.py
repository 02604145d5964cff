"""Which readings of a clock keep a workflow function's process through a wait."""

import importlib.util
from pathlib import Path

import pytest

from warrener.sdk.workflow_function.changing_values import iter_bodies, uses_changing_value

HEADER = """
import logging, time, uuid
from datetime import datetime
from warrener import now
log = logging.getLogger()
def stamp(): return datetime.now().isoformat()
def say(text): print(datetime.now(), text)
def flow(save):
"""


@pytest.mark.parametrize(("body", "is_used"), [
    ("save(time.time())", True),
    ("mark = time.time(); later = mark + 1; save(later)", True),
    ("return uuid.uuid4().hex", True),
    ("save(stamp())", True),
    ("import secrets; key = secrets.token_hex(); save(key)", True),
    ("save.at = time.time()", True),
    ("mark = time.time(); print(save(mark))", True),
    ("mark = time.time(); result = save(mark)", True),
    ("save(1) if datetime.now().hour else save(2)", True),
    ("global MARK; MARK = time.time()", True),
    ("save(now())", False),
    ("say('begun'); save(1)", False),
    ("start = time.monotonic(); save(1); took = time.monotonic() - start; log.info('%s s', round(took))", False),
    ("start = datetime.now(); save(1); print(f'{(datetime.now() - start).total_seconds():.1f} s')", False),
])  # fmt: skip
def test_only_a_value_that_goes_further_than_a_log_counts(tmp_path: Path, body: str, is_used: bool) -> None:
    (tmp_path / "flow.py").write_text(f"{HEADER}    {body}\n")
    spec = importlib.util.spec_from_file_location("flow", tmp_path / "flow.py")
    spec.loader.exec_module(module := importlib.util.module_from_spec(spec))
    bodies = iter_bodies(module.flow, lambda filename: filename.startswith(str(tmp_path)))
    assert any(map(uses_changing_value, bodies)) == is_used
