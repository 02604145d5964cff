"""The targets file and the scheduling file, as they hold for the plans of one tick."""

from __future__ import annotations

from collections.abc import Sequence

import structlog

from warrener.core.errors import InvalidWorkflow
from warrener.core.kinds import Kind
from warrener.core.validation import sentences
from warrener.db.base import Transaction
from warrener.workflow.planning.definition import Definition
from warrener.workflow.planning.plan import Plan
from warrener.workflow.scheduling_policy import classed, in_force
from warrener.workflow.targets_config import Described, fitted, holding, wrong_within
from warrener_services.scheduler.state.scheduler_state import Book

log = structlog.get_logger(__name__)


class TickFiles:
    """The files of admins."""

    def __init__(self, book: Book, tx: Transaction) -> None:
        self._book, self._tx = book, tx
        self._has_targets = False  # whether the book has the present targets file

    def fitted(self, plan: Plan, *, late: bool, is_accepted: bool) -> Plan:
        """Return a plan with its classes, and as the targets of its jobs take it; raises InvalidWorkflow.

        `late`: only its sections are wanted, and a job with templates that its target does not take fails when it
        begins. Gateways accept runs by the same targets file: it is read in the transaction that takes them up.
        """
        if not late:
            plan = self._classed(plan)
        if all(task.kind is not Kind.JOB for task in plan.tasks):
            return plan
        return fitted(plan, self._described(is_accepted=is_accepted), late=late)

    def wrong_within(self, definition: Definition) -> Sequence[str]:
        """Return what is wrong with the jobs of the workflows within another one, which are planned later."""
        return sentences(wrong_within(definition, self._described())) if definition.children else ()

    def _classed(self, plan: Plan) -> Plan:
        """Class a plan by the file of the last look; only the present one may refuse it."""
        try:
            return classed(plan, self._book.scheduling.file)
        except InvalidWorkflow:
            read_scheduling_file(self._book, self._tx)
            return classed(plan, self._book.scheduling.file)

    def _described(self, *, is_accepted: bool = False) -> Described:
        """Return the targets file that holds in this transaction."""
        if not self._has_targets:
            try:
                self._book.targets = holding(self._tx, self._book.targets)
            except ValueError as error:
                if is_accepted:
                    raise  # the run is left aside until the file can be read
                raise InvalidWorkflow([str(error)]) from error
            self._has_targets = True
        return self._book.targets.described


def read_scheduling_file(book: Book, tx: Transaction) -> None:
    """Go by the present scheduling file; if it cannot be read, by the last one."""
    try:
        book.scheduling = in_force(tx, book.scheduling)
    except ValueError as error:
        log.error("going on with an earlier scheduling file", reason=str(error))
        book.scheduling = book.scheduling._replace(version=tx.scheduling.version())
    shares = book.scheduling.file.shares
    if shares is not None:
        book.charges.weights, book.charges.half_life_s = shares.weights, shares.half_life.total_seconds()
    if (by := "" if shares is None else shares.by) != book.lines.shared_by:
        book.lines.sort_anew(by)
    tell_apart(book)


def tell_apart(book: Book) -> None:
    """Give owners and projects lines of their own while they have shares, or dedicated workers."""
    words = {book.lines.shared_by, *(word.partition("=")[0] for word in book.fleet.dedications)}
    book.told_apart = frozenset(words & {"owner", "project"})
