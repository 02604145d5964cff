"""Tests for the errors that a future raises when it is used in place of its value."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from warrener.sdk.futures import Future


@pytest.mark.parametrize("use", [lambda f: f + 1, lambda f: 2 * f, lambda f: sum([f]), lambda f: f > 0, round, float])
def test_future_in_arithmetic_points_to_its_result(use: Callable[[Any], Any]) -> None:
    with pytest.raises(TypeError, match=r"a future is not a number; use its \.result\(\)"):
        use(Future())
