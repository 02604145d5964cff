"""Fixtures for the tests of packaging."""

from __future__ import annotations

import sys
from collections.abc import Iterator

import pytest


@pytest.fixture(scope="module", autouse=True)
def _hide_other_test_modules(request: pytest.FixtureRequest) -> Iterator[None]:
    """Hide the hundreds of other test modules, whose variables the workflow compiler would copy as the user's own."""
    with pytest.MonkeyPatch.context() as patch:
        for name in [name for name in sys.modules if ".test_" in name and name != request.module.__name__]:
            patch.delitem(sys.modules, name)
        yield
