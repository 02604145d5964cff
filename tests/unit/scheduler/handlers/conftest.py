"""What tests of hosts share."""

from __future__ import annotations

import pytest

from tests.support.scheduler_harness import Hand, Rig
from warrener.core.kinds import Kind


@pytest.fixture
def witness(rig: Rig) -> Hand:
    """Lend a worker of another kind, by which others are known to be silent."""
    hand = Hand("witness", Kind.STAGE, boot="b0")
    rig.hire(hand)
    return hand
