"""A gateway context that shares its store with a `SchedulerHarness`, so that tests control the scheduler's ticks."""

from __future__ import annotations

from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from tests.support.scheduler_harness import SHARDS, SchedulerHarness
from warrener_services.gateway.context import GatewayContext


@pytest.fixture
def gateway(harness: SchedulerHarness) -> GatewayContext:
    clock: Any = SimpleNamespace(now=lambda: harness.now)
    no_broker: Any = None
    return GatewayContext(
        harness.store,
        no_broker,
        clock,
        Random(7),
        "gateway",
        shards=SHARDS,
        cpu_clock=harness.config.cpu_clock,
        demands=harness.demands,
    )
