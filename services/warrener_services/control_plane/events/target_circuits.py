"""Opens and closes the circuit breakers for targets, and alerts administrators about both changes."""

from __future__ import annotations

from warrener.formats.control_characters import shorten_reason
from warrener.formats.redaction import redact_secrets
from warrener.model.alerts import Alert, AlertKind
from warrener_services.control_plane.events.journal import EventJournal
from warrener_services.control_plane.rules.circuits import Circuit

CIRCUIT_TOPIC = "circuit"
"""The topic that sensor checks subscribe to while they wait for a circuit to close."""


def record_failure(journal: EventJournal, name: str, reason: str) -> None:
    """Record a failure which indicates that a target is down. This may open the target's circuit."""
    old = journal.rows.circuits.get_one(name) or Circuit(name, journal.now)
    _save_circuit(journal, old, old.record_fault(redact_secrets(shorten_reason(reason)), journal.now))


def open_circuit(journal: EventJournal, name: str, reason: str) -> Circuit:
    """Open a circuit manually. It stays open until an operator closes it."""
    old = journal.rows.circuits.get_one(name) or Circuit(name, journal.now)
    new = Circuit(name, journal.now, shorten_reason(reason), old.faults, old.opened_at or journal.now)
    return _save_circuit(journal, old, new)


def close_circuit(journal: EventJournal, name: str, actor: str | None = None) -> bool:
    """Clear a target's failures because it has responded, or because the operator `actor` requested it.

    Only an operator can close a circuit that was opened manually. Return whether an open circuit was closed.
    """
    old = journal.rows.circuits.get_one(name)
    if old is None or (old.opened_at and not old.next_try_at and actor is None):
        return False
    journal.rows.circuits.delete([name])
    if old.opened_at:
        message = f"{name} is responding again." if actor is None else f"{actor} has closed the circuit of {name}."
        journal.add_alert(Alert(AlertKind.CIRCUIT_OPEN, name, message, resolved=True))
        journal.changed_keys.add((CIRCUIT_TOPIC, name))
    return old.opened_at is not None


def grant_probe(journal: EventJournal, circuit: Circuit | None, prober: int | None) -> bool:
    """Let one attempt or sensor check test a target that is down, if a test is due. Return whether it was allowed.

    `prober` is the shard whose leader may dispatch that attempt, or None for a sensor check.
    """
    if circuit is None or not circuit.can_probe(journal.now):
        return False
    journal.rows.circuits.put(circuit.record_probe(prober, journal.now))
    return True


def _save_circuit(journal: EventJournal, old: Circuit, new: Circuit) -> Circuit:
    journal.rows.circuits.put(new)
    if new.opened_at and not old.opened_at:
        message = f"{new.name} is down. Its tasks are waiting and do not use up retries."
        journal.add_alert(
            Alert(
                AlertKind.CIRCUIT_OPEN,
                new.name,
                message,
                cause=new.reason,
                suggested_command="warrener admin get circuits",
            )
        )
    return new
