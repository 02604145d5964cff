"""The routes of a gateway over the store of a rig, whose scheduler ticks when the test says so."""

from __future__ import annotations

from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from tests.support.scheduler_harness import SHARDS, Rig
from warrener_services.gateway.context import Gateway


@pytest.fixture
def gateway(rig: Rig) -> Gateway:
    clock: Any = SimpleNamespace(now=lambda: rig.now)
    no_broker: Any = None
    return Gateway(rig.store, no_broker, clock, Random(7), "gateway", shards=SHARDS, cpu_clock=rig.terms.cpu_clock)
