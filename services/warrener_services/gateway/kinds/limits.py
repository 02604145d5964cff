"""Named limits on concurrency and start rates, and the scheduling policy, whose quotas are stored as limits."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from datetime import datetime
from functools import partial

from warrener.api.admin import (
    LimitDefinition,
    LimitDetailView,
    LimitView,
    ObjectChange,
    SchedulingPolicyView,
    SuspensionView,
)
from warrener.api.base import MAX_PAGE_SIZE
from warrener.core.errors import InvalidRequestError, InvalidWorkflowError, NotFoundError
from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import format_name, format_path, suggest_name
from warrener.model.alerts import AlertKind
from warrener.scheduling.limits import (
    LIMIT_FAMILY_PATTERN,
    LIMIT_NAME_PATTERN,
    MAX_LIMIT_VALUE,
    QUOTA_PREFIX,
    check_limit_uses,
    parse_rate,
)
from warrener.workflows.scheduling_policy import parse_scheduling_policy
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.alerts import AlertFilter
from warrener_services.control_plane.db.rows.limits import LimitRow
from warrener_services.control_plane.events.journal import EventJournal
from warrener_services.gateway.kinds.base import (
    KindRequest,
    PreparedSection,
    describe_change,
    handles,
    parse_definitions,
    wait_for_schedulers,
)
from warrener_services.gateway.kinds.versioned_files import get_file_view_fields, load_applied_file, save_file
from warrener_services.gateway.queries.limits import build_limit_detail, list_fair_share_views, list_limit_views
from warrener_services.gateway.queries.runs import build_views
from warrener_services.gateway.queries.visibility import filter_limits, is_visible_name, list_visible_suspensions

_MAX_NAME_LENGTH = 200
_QUOTA_MESSAGE = "this limit is a quota; change it under `policy:` with `warrener admin apply`"


@handles("list", "limit")
async def list_limits(request: KindRequest) -> list[LimitView]:
    """List every limit that has been set, or that an unfinished task uses."""
    return await request.gateway.read(lambda tx: _list_visible_limits(tx, request.gateway.clock.now()))


@handles("get", "limit")
async def get_limit(request: KindRequest) -> LimitDetailView:
    """Return a limit with the tasks that hold it, and the next tasks that are waiting for it."""

    def read(tx: Transaction) -> LimitDetailView:
        views = _list_visible_limits(tx, request.gateway.clock.now())
        return build_limit_detail(tx, _find_limit(request.name, views), views)

    return await request.gateway.read(read)


@handles("apply", "limit")
async def prepare_limits(request: KindRequest, file: Mapping[str, Json]) -> PreparedSection:
    """Create or replace a limit. A pattern such as `writer:*` defines a separate limit for each matching name.

    Lowering a limit does not stop running tasks. Raising it lets more tasks start within a second.
    """
    build_row = partial(_build_limit_row, request)
    rows = [build_row(*item) for item in parse_definitions(file, "limits", LimitDefinition, build_row).items()]

    def write(journal: EventJournal) -> list[ObjectChange]:
        old = {row.name: _describe_limit(row) for row in journal.tx.limits.list_all()}
        for row in rows:
            if _describe_limit(row) != old.get(row.name):
                journal.tx.limits.set(row)
        views = list_limit_views(journal.tx, journal.now)
        warnings = {
            view.name: [f"Ready tasks that need more than this: {view.oversized:,}. They wait until it is raised."]
            for view in views
            if view.maximum and view.oversized
        }
        changes = [
            describe_change(f"limit/{row.name}", old.get(row.name), _describe_limit(row), warnings.get(row.name, ()))
            for row in rows
        ]
        waiting = {view.name: view.waiting for view in views}
        for name, before in old.items():
            if request.prune and name not in file["limits"] and not name.startswith(QUOTA_PREFIX):
                journal.tx.limits.remove(name)
                changes.append(describe_change(f"limit/{name}", before, None, _warn_of_waiting(waiting.get(name, 0))))
        return changes

    return PreparedSection(write)


@handles("delete", "limit")
async def delete_limit(request: KindRequest) -> ObjectChange:
    """Delete a limit. Tasks that use it wait until the limit is set again."""
    if request.name.startswith(QUOTA_PREFIX):
        raise InvalidRequestError(_QUOTA_MESSAGE)
    view = _find_limit(request.name, await list_limits(request))
    await request.gateway.write(lambda tx: tx.limits.remove(request.name))
    return request.describe_deletion(*_warn_of_waiting(view.waiting))


def _warn_of_waiting(count: int) -> list[str]:
    return [f"Tasks that wait until it is created again: {count:,}."] if count else []


def _build_limit_row(request: KindRequest, name: str, limit: LimitDefinition) -> LimitRow:
    if len(name) > _MAX_NAME_LENGTH or not (LIMIT_NAME_PATTERN.fullmatch(name) or LIMIT_FAMILY_PATTERN.fullmatch(name)):
        raise ValueError(
            "this is not a valid limit name: use letters and digits, optionally separated by . _ : or -; "
            "a pattern ends with *"
        )
    if name.startswith(QUOTA_PREFIX):
        raise ValueError(_QUOTA_MESSAGE)
    if limit.rate is None and (limit.maximum is None or limit.burst is not None):
        raise ValueError("specify a maximum concurrency, a rate, or both; a burst requires a rate")
    rate = None if limit.rate is None else parse_rate(limit.rate, limit.burst)
    maximum = MAX_LIMIT_VALUE if limit.maximum is None else limit.maximum
    return LimitRow(name, maximum, request.by, limit.reason, request.gateway.clock.now(), rate)


def _describe_limit(row: LimitRow) -> dict[str, Json]:
    return {
        **({} if row.maximum == MAX_LIMIT_VALUE else {"maximum": row.maximum}),
        **({"rate": str(row.rate), "burst": row.rate.burst} if row.rate else {}),
        **({"reason": row.reason} if row.reason else {}),
    }


def _list_visible_limits(tx: Transaction, now: datetime) -> list[LimitView]:
    return filter_limits(tx, list_limit_views(tx, now))


def _find_limit(name: str, limits: Iterable[LimitView]) -> LimitView:
    views = {view.name: view for view in limits}
    if name not in views:
        raise NotFoundError(
            f"there is no limit {format_name(name)!r}; `warrener admin get limits` lists them"
            f"{suggest_name(name, views)}"
        )
    return views[name]


@handles("get", "policy")
async def get_policy(request: KindRequest) -> SchedulingPolicyView:
    """Return the current scheduling policy, the largest fair-share usages, and everything that is paused or drained."""
    now = request.gateway.clock.now()
    policy = (await request.gateway.get_admin_files()).scheduling

    def read(tx: Transaction) -> SchedulingPolicyView:
        # The queues page shows the shares and the pauses to all members.
        kind = policy.shares.by if policy.shares else ""
        shares = [share for share in list_fair_share_views(tx, policy, now) if is_visible_name(kind, share.key)]
        del shares[MAX_PAGE_SIZE:]
        paused = build_views(list_visible_suspensions(tx, now), SuspensionView.from_row)
        alerts = tx.alerts.list(AlertFilter(kinds=[AlertKind.RESERVE_BROKEN]))
        broken = sorted({row.alert.subject for row in alerts if row.resolved_at is None})
        return SchedulingPolicyView(
            **get_file_view_fields(tx.scheduling.get_latest()), shares=shares, paused=paused, broken_reserves=broken
        )

    return await request.gateway.read(read)


@handles("apply", "policy")
async def prepare_policy(request: KindRequest, file: Mapping[str, Json]) -> PreparedSection:
    """Replace the scheduling policy. The response is sent once the schedulers have had time to read it.

    Classes and rules apply only to runs that are planned afterwards. Fair shares, reserves and `low_priority_share`
    apply to all runs.
    """
    policy = parse_scheduling_policy(file["policy"], lambda path: format_path(("policy", *path)))
    quotas = policy.quota_limits

    def write(journal: EventJournal) -> list[ObjectChange]:
        tx = journal.tx
        known = tx.limits.get_maximums()
        problems = [
            f"policy.classes.{name}.limits: {message}"
            for name, task_class in policy.classes.items()
            for message in check_limit_uses([limit.to_use() for limit in task_class.limits], known)
        ]
        if problems:
            raise InvalidWorkflowError(problems)
        for name in (name for name in known if name.startswith(QUOTA_PREFIX) and name not in quotas):
            tx.limits.remove(name)
        for name in (name for name in quotas if known.get(name) != quotas[name]):
            tx.limits.set(LimitRow(name, quotas[name], request.by, "max_running in the scheduling policy", journal.now))
        old = load_applied_file(tx.scheduling)
        save_file(tx.scheduling, file["policy"], request)
        if request.prune and not file["policy"]:
            return [describe_change("policy", old, None)] if old else []
        return [describe_change("policy", old, file["policy"])]

    async def finish(changes: list[ObjectChange]) -> None:
        if changes:
            await wait_for_schedulers()

    return PreparedSection(write, finish)


@handles("delete", "policy")
async def delete_policy(request: KindRequest) -> ObjectChange:
    """Return to the default scheduling policy, which has only the built-in classes."""
    await request.gateway.write_journal((await prepare_policy(request, {"policy": {}})).write)
    request.gateway.invalidate_admin_files()
    await wait_for_schedulers()
    return request.describe_deletion()
