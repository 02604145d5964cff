"""Which readings of a clock keep a workflow function's process through a wait, and stop its replay."""

import importlib.util
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, NoReturn

import pytest

from warrener.sdk.introspection.changing_values import Reading, ReplayGuard, list_readings

HEADER = """
import logging, time, uuid
from dataclasses import dataclass, field
from datetime import date, datetime, timedelta
from warrener import now, workflow
log = logging.getLogger()
def stamp(): return datetime.now().isoformat()
def say(text): print(datetime.now(), text)
def elapsed(start): return time.monotonic() - start
def store(save, value): save(value)
class Watermark:
    def __init__(self): self.at = time.time()
class Source:
    def get_mark(self): return time.time()
    def get_name(self): return "source"
class Timer:
    def __enter__(self): self.start = time.monotonic(); return self
    def __exit__(self, *_): print(time.monotonic() - self.start)
@dataclass
class Batch:
    at: datetime = field(default_factory=lambda: datetime.now())
@workflow
def child(save): save(time.time())
def flow(save):
"""
FIRST_LINE = HEADER.count("\n") + 1


def load(directory: Path, body: str) -> tuple[Callable[..., Any], list[Reading]]:
    (directory / "flow.py").write_text(HEADER + "".join(f"    {line}\n" for line in body.splitlines()))
    spec = importlib.util.spec_from_file_location("flow", directory / "flow.py")
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(sys.modules, "flow", module := importlib.util.module_from_spec(spec))
        spec.loader.exec_module(module)
    return module.flow, list_readings(module.flow, lambda filename: filename.startswith(str(directory)))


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
    ("result = save(1) if datetime.now().hour else 2", True),
    ("if time.time() > 5: save(1)", True),
    ("store(save, value=time.time())", True),
    ("save(time.strftime('%H'))", True),
    ("child.submit(save)", True),
    ("def mark(): return time.time()\nsave(mark())", True),
    ("save(time.strftime('%H', time.gmtime(0)))", False),
    ("start = time.monotonic(); save(1); say(f'took {elapsed(start)}'); print(stamp())", False),
    ("start: float = time.time(); total = 0; total += time.time() - start; print('{:.1f}'.format(total))", False),
    ("start = time.time()\nif (took := time.time() - start) > 5: log.warning('%s', timedelta(0, took))", False),
    ("save(now())", False),
    ("save(Watermark())", True),
    ("save(save.source.get_mark())", True),
    ("save(Source().get_name())", False),
    ("save(Batch())", True),
    ("save(Batch(now()))", False),
    ("save([*map(lambda get: get(), [stamp])])", True),
    ("from time import time as read; save(read())", True),
    ("with Timer(): save(1)", False),
    ("with Timer() as timer: save(timer.start)", True),
    ("say('begun'); save(1)", False),
    ("start = time.monotonic(); save(1); took = time.monotonic() - start; log.info('%s s', round(took))", False),
    ("start = datetime.now(); save(1); print(f'{(datetime.now() - start).total_seconds():.1f} s')", False),
])  # fmt: skip
def test_only_a_value_that_goes_further_than_a_log_counts(tmp_path: Path, body: str, is_used: bool) -> None:
    assert bool(load(tmp_path, body)[1]) == is_used


class StoppedError(BaseException):
    pass


def replay(directory: Path, body: str, *, age_s: float = 0) -> tuple[int, str] | None:
    """Return the line of the body at which a replay stops, and why. The process was lost during `save("lost")`."""

    def abort(_filename: str, line: int, message: str) -> NoReturn:
        raise StoppedError(line - FIRST_LINE + 1, message)

    flow, readings = load(directory, body)
    saved: list[object] = []
    ReplayGuard(readings, lambda: "lost" not in saved, time.time() - age_s, abort).start()
    try:
        flow(saved.append)
    except StoppedError as error:
        return error.args
    finally:
        sys.setprofile(None)
        threading.setprofile(None)
    return None


@pytest.mark.parametrize("reading", ["time.time()", "datetime.now()", "uuid.uuid4()", "pandas.Timestamp.now()"])
def test_replay_stops_at_a_reading_that_the_lost_process_has_made(tmp_path: Path, reading: str) -> None:
    pytest.importorskip("pandas")
    line, message = replay(tmp_path, f"import pandas; save(1)\nmark = {reading}\nsave('lost')\nsave(mark)")
    assert line == 2
    assert f"{reading} would give it another value than before. Read the time with warrener.now()" in message


@pytest.mark.parametrize("body", [
    "save('lost')\nsave(time.time())",
    "mark = time.time() if save is None else 0\nsave('lost')\nsave(mark)",
    "start = time.time()\nsave('lost')\nprint(time.time() - start)\nreturn uuid.uuid4()",
    "day = date.today()\nsave('lost')\nsave(day)",
])  # fmt: skip
def test_replay_goes_on_if_it_uses_no_other_reading(tmp_path: Path, body: str) -> None:
    assert replay(tmp_path, body) is None


@pytest.mark.parametrize("reading", ["Watermark()", "Source().get_mark()", "Batch()"])
def test_replay_stops_at_a_reading_in_a_class(tmp_path: Path, reading: str) -> None:
    assert replay(tmp_path, f"mark = {reading}\nsave('lost')\nsave(mark)") is not None


def test_replay_on_another_day_stops_at_the_date(tmp_path: Path) -> None:
    assert replay(tmp_path, "day = date.today()\nsave('lost')\nsave(day)", age_s=2 * 86_400)[0] == 1
