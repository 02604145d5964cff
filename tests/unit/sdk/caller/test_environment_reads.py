"""The environment variables that count for the key of a cached task."""

from __future__ import annotations

import pytest

from warrener.sdk.caller.environment_reads import list_named_variables
from warrener.sdk.variables import ReadFinder

SETTINGS = """
class BaseSettings(pydantic.BaseModel):
    model_config = {"env_prefix": "app_"}
class Settings(BaseSettings):
    seed: int = 1
    limit: int = pydantic.Field(1, validation_alias="MIN_AMOUNT")
def task(): return Settings()
"""


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("def task(): return os.environ['MIN_AMOUNT']", ["MIN_AMOUNT"]),
        ("def get(name): return os.getenv(name)\ndef task(): return get('MIN_AMOUNT')", ["MIN_AMOUNT"]),
        ("def task(name='MIN_AMOUNT'): return os.getenv(name)", ["MIN_AMOUNT"]),
        ("def task(): return [os.getenv(f'APP_{name}') for name in ('SEED', 'TMPDIR')]", ["APP_SEED"]),
        ("def task(): os.system('echo ${APP_SEED}')", ["APP_SEED"]),
        ("def task(): return {'MIN_AMOUNT': 1}", []),
        (SETTINGS, ["APP_SEED", "MIN_AMOUNT"]),
    ],
)
def test_variables_that_the_code_names(source: str, expected: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("MIN_AMOUNT", "APP_SEED", "UNREAD", "TMPDIR"):
        monkeypatch.setenv(name, "1")
    namespace = {"__name__": "flow_of_test"}
    exec(f"import os, pydantic\n{source}", namespace)
    finder = ReadFinder(lambda _: ())
    values = [variable.value for variable in finder.iter_reads([namespace["task"]])]
    assert list_named_variables(finder.code, finder.names, values) == expected
