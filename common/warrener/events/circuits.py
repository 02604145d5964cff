"""The opening and closing of circuits; admins hear of both."""

from __future__ import annotations

from warrener.events.journal import Journal
from warrener.scheduling.alerts import Alert, AlertKind, one_line, redacted
from warrener.scheduling.circuits import Circuit

CIRCUIT = "circuit"
"""The topic of the looks that wait for a circuit."""
_LONGEST_REASON = 200


def count_fault(journal: Journal, name: str, reason: str) -> None:
    """Count a typed fault of a target."""
    old = journal.rows.circuits.one(name) or Circuit(name, journal.now)
    _keep(journal, old, old.after_fault(redacted(one_line(reason, _LONGEST_REASON)), journal.now))


def open_circuit(journal: Journal, name: str, reason: str) -> Circuit:
    """Open a circuit until a person closes it."""
    old = journal.rows.circuits.one(name) or Circuit(name, journal.now)
    new = Circuit(name, journal.now, one_line(reason, _LONGEST_REASON), old.faults, old.opened_at or journal.now)
    return _keep(journal, old, new)


def close_circuit(journal: Journal, name: str, by: str | None = None) -> bool:
    """Forget the faults of a target that has answered, or by a person's word; return whether its circuit was open."""
    old = journal.rows.circuits.one(name)
    if old is None or (old.opened_at and not old.try_at and by is None):
        return False
    journal.rows.circuits.drop([name])
    if old.opened_at:
        says = f"{name} answers again." if by is None else f"{by} has closed the circuit of {name}."
        journal.alert(Alert(AlertKind.CIRCUIT_OPEN, name, says, over=True))
        journal.news.add((CIRCUIT, name))
    return old.opened_at is not None


def grant_probe(journal: Journal, circuit: Circuit | None, prober: int | None) -> bool:
    """Let one attempt or look try an open circuit, if it is time; return whether it is."""
    if circuit is None or not circuit.may_probe(journal.now):
        return False
    journal.rows.circuits.put(circuit.after_probe(prober, journal.now))
    return True


def _keep(journal: Journal, old: Circuit, new: Circuit) -> Circuit:
    journal.rows.circuits.put(new)
    if new.opened_at and not old.opened_at:
        says = f"{new.name} is down; its tasks wait, and spend no retry."
        journal.alert(Alert(AlertKind.CIRCUIT_OPEN, new.name, says, cause=new.reason, look="warrener circuits"))
    return new
