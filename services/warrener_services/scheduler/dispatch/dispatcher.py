"""Release: which ready tasks become orders now.

    lines ─▶ turn ─▶ pause? ─▶ limits? ─▶ rate? ─▶ credit? ─▶ place ─▶ order ─▶ flow ─▶ parcels

Tasks with a reservation have the first turns, then classes that are owed reserved slots, then the floor and the order.
A task that stops at one check has touched none of the later ones, and its line is blocked on that condition. A task
that has to wait for credit is passed by nothing.
"""

from __future__ import annotations

from collections.abc import Sequence
from operator import itemgetter

from warrener.core.ids import WorkerName
from warrener.core.kinds import Kind
from warrener.core.task_queues import Lane
from warrener.core.task_states import Move
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.credit import LONG
from warrener.scheduling.ordering import QUANTUM_S
from warrener.scheduling.placement.costs import Backfill
from warrener.scheduling.placement.resources import Amounts
from warrener.scheduling.scheduling_key import Profile, profile_text
from warrener.workflow.spec.policy import policy_of
from warrener.workflow.worker_matching import names_of_task
from warrener_services.scheduler.dispatch.attempt_specs import body_of, fault_of_next
from warrener_services.scheduler.dispatch.batches import send_all
from warrener_services.scheduler.dispatch.budget import Allowance
from warrener_services.scheduler.dispatch.circuits import orders_allowed
from warrener_services.scheduler.dispatch.estimates import expected_s, promised_s
from warrener_services.scheduler.dispatch.limits import give_back, take_limits
from warrener_services.scheduler.dispatch.placer import Placer, Unplaced, order_due
from warrener_services.scheduler.dispatch.reservations import backfill_beside_reserves
from warrener_services.scheduler.dispatch.sites import astray
from warrener_services.scheduler.lifecycle.expansion import UNKNOWN_S
from warrener_services.scheduler.lifecycle.start_timeout import due_within_grace
from warrener_services.scheduler.state.priority_bands import ReadyLine
from warrener_services.scheduler.state.ready_queues import PAUSE, RESERVE, ROOM
from warrener_services.scheduler.state.run_times import SHORTEST_S, expected_end
from warrener_services.scheduler.state.validation import IMPOSSIBLE, has_possible_numbers, set_aside
from warrener_services.scheduler.state.workers.models import KnownWorker
from warrener_services.scheduler.tick.config_files import tell_apart
from warrener_services.scheduler.tick.scheduling_keys import profile_of
from warrener_services.scheduler.tick.tick import Tick

MOST_STEPS = 1_000
"""How many tasks a release looks at without ordering them; the next tick goes on at once."""
_WORK_OF_A_STEP = 5_000
PASSED_IN_A_LINE = 200
"""How far it looks into a line for a task that is short enough to backfill, or has waited enough for locality."""
_LONG_S = LONG.total_seconds()


def release(tick: Tick) -> None:
    """Order as many ready tasks of each lane as its workers can start."""
    book, lines = tick.book, tick.book.lines
    give_back(tick)
    for condition in {book.limits.eased.popleft(): None for _ in range(len(book.limits.eased))}:
        lines.wake(condition)
    if book.fleet.has_changed:
        tell_apart(book)
        book.fleet.has_changed = not lines.match_anew(tick.now)
    turns = []
    for lane, its in lines.lanes.items():
        if its.lines:
            is_crowded = book.lanes[lane].is_cut_short or lines.wake((ROOM, lane))
            fronts = lines.fronts(its)
            if fronts and (workers := book.fleet.of_lane(lane, tick.now)):
                first = min([rank[2] for rank, _ in fronts])
                # Queue times and paths are only comparable within a lane.
                turns.append(((first.level, first.deadline_at, first.ready_at), lane, workers, is_crowded))
            else:
                book.lanes[lane].reservations, book.lanes[lane].is_cut_short = {}, False
    for _, lane, workers, is_crowded in sorted(turns, key=itemgetter(0, 1)):  # lanes may want the same limit
        most = orders_allowed(tick, lane) if book.dispatch.circuits else None
        if most != 0:
            _Release(tick, lane, workers, is_crowded=is_crowded, most=most).run()


class _Release:
    """The release of one lane."""

    def __init__(
        self, tick: Tick, lane: Lane, workers: Sequence[KnownWorker], *, is_crowded: bool, most: int | None
    ) -> None:
        """`most`: how many tasks its open circuit lets through."""
        self._most = most
        self._tick, self._book, self._lane, self._workers = tick, tick.book, lane, workers
        self._lines, self._load = tick.book.lines.lanes[lane], tick.book.lanes[lane]
        self._allowance = Allowance(tick, lane, workers)
        self._placer = Placer(tick, lane, workers, self._allowance, is_crowded=is_crowded)
        self._ordered: list[tuple[TaskRow, float | None]] = []
        self._passing: list[ReadyLine] = []
        self._steps = 0
        self._crowded = -1
        """The highest priority that has found no room."""
        self._backfill: Backfill | None = None
        """The terms for starting before a heavy task that waits for enough slots beside the reserves."""

    def run(self) -> None:
        try:
            for key, (ref, worker, _, _) in list(self._load.reservations.items()):
                del self._load.reservations[key]  # it is made anew if it is still needed
                row = self._book.ready.get(ref)
                if row is not None and (line := self._book.lines.get(row.line)) is not None:
                    self._try(line, row, had=worker)
            while self._steps < MOST_STEPS and self._turn():
                pass
        finally:  # also when one of them cannot be worked with: the others are not to blame
            for line in self._passing:
                if line.passed:
                    self._book.lines.block(line, (ROOM, self._lane), line.name)
            if self._backfill is not None:
                self._book.lines.wake((RESERVE, self._lane))  # the other schedulers must see it in our demand
        self._tick.doing = None
        self._load.is_cut_short = self._steps >= MOST_STEPS
        if self._load.is_cut_short:
            self._book.look_by(self._tick.now)
        self._placer.improve()
        send_all(self._tick, self._ordered, self._lane, len(self._workers))

    def _turn(self) -> bool:
        """Give the next line its turn; return whether another one may follow."""
        allowance, fronts = self._allowance, self._book.lines.fronts(self._lines)
        owed = [one for one in fronts if allowance.owed(one[1].profile.task_class)] if allowance.reserves else ()
        has_credit = allowance.ordered < allowance.credit.whole
        if not owed and not (fronts and has_credit):
            return False
        line = min(owed or fronts, key=itemgetter(0))[1]
        leading, period = line.profile.tier, self._book.scheduling.file.floor
        waiting = {one.profile.tier for _, one in fronts}
        if len(waiting) == 1 or not period or (owed and allowance.reserves[line.profile.task_class].strict):
            return self._serve(line)
        turn, before = self._lines.floor.turn(waiting, leading, period), len(self._ordered)
        if turn is None:
            goes_on = self._try(line, line.window.first)
        else:
            low = min((one for one in fronts if one[1].profile.tier == turn), key=itemgetter(0))[1]
            if owed and not allowance.spares_reserves(low.profile.need.slots, lifted=True):
                return self._try(line, line.window.first)
            goes_on = self._try(low, low.window.oldest, lifted=max(one.profile.priority for _, one in fronts))
        if len(self._ordered) > before and self._backfill is None:  # else the turn of a heavy task is not over
            self._lines.floor = self._lines.floor.after(turn, period)
        return goes_on

    def _serve(self, line: ReadyLine) -> bool:
        """Give a line its turn. The only one of a lane goes on, and the only one of a share for its quantum."""
        is_alone, left_s = len(self._lines.lines) == 1, QUANTUM_S * (self._lines.keys[line.key] == 1)
        while (goes_on := self._try(line, line.window.first)) and self._is_open(line):
            if not is_alone:
                row, seconds = self._ordered[-1]
                left_s -= row.weight * max(seconds or UNKNOWN_S, SHORTEST_S)
                if left_s <= 0:
                    break
        return goes_on

    def _is_open(self, line: ReadyLine) -> bool:
        """Tell whether every task so far was ordered, and a line has another one, with credit for it."""
        return not self._steps and self._allowance.ordered < self._allowance.credit.whole and len(line.window) > 0

    def _try(self, line: ReadyLine, row: TaskRow | None, *, had: str | None = None, lifted: int | None = None) -> bool:  # noqa: PLR0911 - one for each check
        """Order a task, or block its line; return whether the release goes on.

        `had`: its reserved worker. `lifted`: the floor has chosen it, before tasks of this priority.
        """
        tick, book, allowance = self._tick, self._book, self._allowance
        if row is None or len(self._ordered) == self._most:
            return row is None and self._run_dry(line)
        profile = self._profile(row)
        if profile is None or self._is_held_back(line, row, profile):
            self._steps += 1
            return True
        seconds = expected_s(book.history, row)  # raises here, where the row is known, if the store has nonsense
        if had is None and not allowance.reserves and allowance.ordered >= self._credit_for(row, seconds):
            return False
        if allowance.reserves and not self._spares_reserves(row, profile, had, lifted=lifted is not None):
            return self._wait_beside_reserves(line, row)
        if self._backfill is not None and not self._may_backfill(self._backfill, row, profile):
            self._wait_behind_heavy(line, row)
            return True
        worker: WorkerName | Unplaced | None = None
        if had is not None or not self._placer.is_for_anybody(row, profile, seconds):
            worker = self._placer.place(row, line, profile, seconds, had)
        if isinstance(worker, Unplaced):
            self._leave(line, row, profile, worker, had=had, is_lifted=lifted is not None)
            return True
        if lifted is not None:
            tick.lifted[row.ref] = lifted
        self._order(line, row, profile, worker, seconds)
        return True

    def _run_dry(self, line: ReadyLine) -> bool:
        """Let nothing pass a line whose next tasks are in the store: the next tick reads them."""
        if line.passed:
            self._book.lines.block(line, (ROOM, self._lane), line.name)
            return True
        line.window.widen()
        self._book.look_by(self._tick.now)
        return False

    def _profile(self, row: TaskRow) -> Profile | None:
        """Return the present profile of a task; None if it cannot be ordered, and has left its line."""
        tick, book = self._tick, self._book
        if not has_possible_numbers(row):  # the row was damaged while it waited
            set_aside(book, row.ref, IMPOSSIBLE, tick.now)
        if book.aside and book.is_aside(row.ref, tick.now):
            book.lines.stir(row.line).discard(row.ref)
            return None
        tick.doing = row.ref
        if row.templated and not tick.cpu.allows(row):
            self._pass_over(row)
            return None
        if (row.templated or row.site) and (fault_of_next(tick, row) or astray(tick, row)):
            tick.note(row)
            row.due_at = tick.now  # it fails in the next tick
            book.look_by(tick.now)
            self._pass_over(row)
            return None
        differs = (row.templated or row.tries) and row.kind == Kind.JOB
        return profile_of(book, row, body_of(tick, row, tick.terms.next_attempt(row)) if differs else None)

    def _is_held_back(self, line: ReadyLine, row: TaskRow, profile: Profile) -> bool:
        """Block a task that is paused, or lacks a limit or a token; move one that stands in another's share."""
        book, pauses = self._book, self._book.fleet.restraints.pauses
        if book.lines.shared_by and book.lines.key_of(profile) != line.key:
            return self._moves(row, profile)
        if pauses and (pause := next((one for one in names_of_task(row) if one in pauses), None)) is not None:
            if not self._moves(row, profile):
                book.lines.block(line, (PAUSE, ""), pause)
            return True
        if row.limits and (lack := book.limits.lacking(row, line.name, self._tick.now)) is not None:
            if not self._moves(row, profile):
                book.lines.block(line, *lack)
                book.limits.want(row, line.name, len(line.window), lack[0], self._tick.now)
            return True
        return False

    def _moves(self, row: TaskRow, profile: Profile) -> bool:
        """Move a task to its right line, unless it is there: it may only block those that are like it."""
        is_astray = profile_text(profile) != row.profile
        if is_astray:
            self._tick.amend(row, profile=profile_text(profile))
        return is_astray

    def _credit_for(self, row: TaskRow, seconds: float | None) -> int:
        """Return the credit for a task. One with a grace can expire in its line, but not in a queue."""
        credit = self._allowance.credit
        if row.due_at is not None and policy_of(row.policy).grace_s is not None:
            return credit.free
        return credit.long if seconds is not None and seconds >= _LONG_S else credit.whole

    def _spares_reserves(self, row: TaskRow, profile: Profile, had: str | None, *, lifted: bool) -> bool:
        """Tell whether a task leaves the reserved slots free; so does one that will find no place."""
        allowance = self._allowance
        if allowance.owed(profile.task_class) or allowance.spares_reserves(row.weight, lifted=lifted):
            return True
        return row.weight > 1 and not self._placer.has_room(row, profile, had)

    def _wait_beside_reserves(self, line: ReadyLine, row: TaskRow) -> bool:
        """Leave a task waiting that would take reserved slots; return whether the release goes on.

        Tasks behind a heavy one may still start if they do not delay it.
        """
        allowance = self._allowance
        if row.weight == 1:
            allowance.ordered = max(allowance.ordered, allowance.credit.whole)
            return False
        self._steps += 1
        if self._backfill is None:
            free = allowance.credit.free - allowance.ordered
            self._backfill = backfill_beside_reserves(self._tick, row, free)
        self._book.lines.block(line, (RESERVE, self._lane), line.name)
        return True

    def _wait_behind_heavy(self, line: ReadyLine, row: TaskRow) -> None:
        """Leave a task waiting that would delay a heavy one. A shorter task of its line may still start."""
        self._steps += 1
        if len(line.passed) < PASSED_IN_A_LINE:
            self._pass_over(row)
        else:
            self._book.lines.block(line, (RESERVE, self._lane), line.name)

    def _may_backfill(self, terms: Backfill, row: TaskRow, profile: Profile) -> bool:
        """Return whether a task can start without delaying the heavy one, and count the spare slots that it takes."""
        if self._allowance.owed(profile.task_class) or promised_s(self._book.history, row) <= terms.within_s:
            return True
        if row.weight > terms.spare.slots:
            return False
        self._backfill = Backfill(terms.within_s, Amounts(terms.spare.slots - row.weight))
        return True

    def _leave(
        self, line: ReadyLine, row: TaskRow, profile: Profile, why: Unplaced, *, had: str | None, is_lifted: bool
    ) -> None:
        """Leave a task without a place in its line, perhaps with a reservation."""
        tick, one = self._tick, why.candidate
        self._steps += 1 + (0 if line.passed else one.work * len(self._workers) // _WORK_OF_A_STEP)
        is_overdue = tick.now - (row.ready_at or tick.now) >= self._book.scheduling.file.max_pass
        if why.word == ROOM and not line.passed and (had or is_lifted or is_overdue or row.priority >= self._crowded):
            self._placer.reserve(row, one, had)
        if had is not None or self._moves(row, profile):
            return
        if why.word == ROOM:
            self._crowded = max(self._crowded, row.priority)
        if why.is_own and len(line.passed) < PASSED_IN_A_LINE:
            self._pass_over(row)
        else:
            alike = line.name if why.is_own else (profile._replace(owner="", project=""), one.site, one.belongs)
            self._book.lines.block(line, (why.word, self._lane), alike)

    def _pass_over(self, row: TaskRow) -> None:
        line = self._book.lines.get(row.line)
        assert line is not None
        self._passing.append(line)
        self._book.lines.pass_over(line, row)

    def _order(
        self, line: ReadyLine, row: TaskRow, profile: Profile, worker: WorkerName | None, seconds: float | None
    ) -> None:
        tick, book, load = self._tick, self._book, self._load
        self._allowance.take(row.weight, profile.task_class)
        if row.limits:
            take_limits(tick, row, line.name)
        if seconds is not None and seconds >= _LONG_S:
            load.endings.expect(row.ref, expected_end(tick.now, seconds), book.in_flight, load.in_flight)
        due_at, has_grace = order_due(tick, is_shared=worker is None), row.due_at is not None
        tick.move(
            row, Move.ORDER, attempt=tick.terms.next_attempt(row), worker=worker, boot=None, ordered_at=tick.now,
            started_at=None, due_at=due_at, profile=profile_text(profile),
        )  # fmt: skip
        if has_grace:
            row.due_at = due_within_grace(tick, row, due_at)
            book.look_by(row.due_at)
        if line.key:
            book.charges.start(book.lines, row, line.key, (load.typical_s or UNKNOWN_S) if seconds is None else seconds)
        if worker is None:
            self._placer.share(row)
        self._ordered.append((row, seconds))
