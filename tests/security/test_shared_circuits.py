"""One broken URL opens the circuit of its host; the sensors of others go on."""

from __future__ import annotations

from tests.support.events_harness import Mill
from tests.support.scheduler_harness import call


def sensing(mill: Mill, *paths: str, faults: int = 0) -> None:
    for path in paths:
        mill.begin({"a": call(awaits={"http": f"https://podaac/{path}", "every": 1})})
    for _ in range(faults):
        mill.see("down")
        mill.later()


def test_an_open_circuit_lets_a_sensor_without_faults_look() -> None:
    sensing(mill := Mill(), "broken", faults=5)
    sensing(mill, "sound")
    assert [one.at for one in mill.see("there")] == ["https://podaac/sound"]


def test_no_sensor_waits_for_a_probe_for_ever() -> None:
    sensing(mill := Mill(), "broken", "mended", faults=3)
    assert not mill.see("down")
    mill.later(minutes=5)
    assert len(mill.see("down")) == 2


def test_a_circuit_that_a_person_has_opened_holds_every_sensor() -> None:
    (mill := Mill()).client.steer_circuit("host:podaac", "open")
    sensing(mill, "sound")
    assert not mill.see("there")
