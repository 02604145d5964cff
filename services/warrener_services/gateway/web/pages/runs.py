"""The list of runs, and the previews of cancelling or rerunning several of them.

The query parameters are those of `GET /runs`. In addition, `since` and `until` accept a duration, as in the CLI.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Literal

from fastapi import APIRouter, Request, Response

from warrener.api.runs import BulkCommandResult, BulkRerunRequest
from warrener.formats.durations import parse_duration
from warrener.model.run_states import FINAL_RUN_STATES, RunState
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.request_errors import MalformedRequestError, parse_query
from warrener_services.gateway.routes import runs
from warrener_services.gateway.routes.dependencies import GatewayDep
from warrener_services.gateway.routes.runs import ListRunsRequest
from warrener_services.gateway.web.formatting import quote_argument
from warrener_services.gateway.web.rendering import get_selected_project, render

router = APIRouter()

_UNFINISHED_STATES = [state for state in RunState if state not in FINAL_RUN_STATES]
_STATE_TABS = {
    "All": [],
    "Active": _UNFINISHED_STATES,
    "Failed": [RunState.FAILED],
    "Succeeded": [RunState.SUCCEEDED],
    "Cancelled": [RunState.CANCELLED],
}
_BULK_STATES = {"cancel": [RunState.ACCEPTED, RunState.RUNNING], "rerun": [RunState.FAILED, RunState.CANCELLED]}
"""The states of the runs that a bulk action takes from the results of a filter."""
_MAX_BULK_RUNS = 500
_LIST_FILTERS = ("state", "tag", "param", "output")
_SINGLE_FILTERS = ("workflow", "owner", "since", "until")


@dataclass(frozen=True)
class RunFilters:
    """The filters in a page's address, as they were typed. `values` has no empty lists or strings."""

    values: dict[str, list[str]]

    @classmethod
    def read(cls, request: Request) -> RunFilters:
        """Return the filters of a request."""
        values = {}
        for name in (*_LIST_FILTERS, *_SINGLE_FILTERS):
            if given := [text.strip() for text in request.query_params.getlist(name) if text.strip()]:
                values[name] = given if name in _LIST_FILTERS else given[-1:]
        return cls(values)

    def replace(self, **changes: list[str]) -> dict[str, list[str]]:
        """Return the query parameters of a link to these filters, with some of them replaced."""
        return {**self.values, **changes}

    def build_request(self, now: datetime, **fields: Any) -> ListRunsRequest:
        """Return the REST request for these filters. Raise `MalformedRequestError` if one of them is invalid."""
        given: dict[str, Any] = {
            name: texts if name in _LIST_FILTERS else texts[0] for name, texts in self.values.items()
        }
        for name in given.keys() & {"since", "until"}:
            with suppress(ValueError, OverflowError):
                given[name] = now - parse_duration(given[name])
        return parse_query(ListRunsRequest, given | fields)

    def format_command(self) -> str:
        """Return the CLI command that lists the same runs."""
        options = [word for name, texts in self.values.items() for text in texts for word in (f"--{name}", text)]
        return " ".join(map(quote_argument, ["warrener", "runs", *options]))


@router.get("/runs")
async def show_runs(request: Request, gateway: GatewayDep, before: str = "") -> Response:
    """Show a page of runs. If a filter is invalid, show the problem next to what was typed."""
    filters = RunFilters.read(request)
    page = None
    problems = tuple[str, ...]()
    try:
        query = filters.build_request(gateway.clock.now(), before=before or None, progress=True, wait_reason=True)
    except MalformedRequestError as error:
        problems = error.problems
    else:
        page = await runs.list_runs(query, gateway)
    return render(
        request,
        "runs.html",
        project=get_selected_project(),
        status_code=422 if problems else 200,
        page=page,
        problems=problems,
        filters=filters,
        is_first_page=not before,
        has_scheduler=gateway.has_scheduler,
        state_tabs=_STATE_TABS,
        bulk_states=_BULK_STATES,
    )


@router.get("/runs/cancel")
async def preview_cancel(request: Request, gateway: GatewayDep) -> Response:
    """Show which of the runs named by `run`, or else of those that match the filters, would be cancelled."""
    return await _show_preview(request, gateway, "cancel")


@router.get("/runs/rerun")
async def preview_rerun(request: Request, gateway: GatewayDep) -> Response:
    """Show which of the runs named by `run`, or else of those that match the filters, would be rerun."""
    return await _show_preview(request, gateway, "rerun")


async def _show_preview(request: Request, gateway: GatewayContext, action: Literal["cancel", "rerun"]) -> Response:
    filters = RunFilters.read(request)
    ids = request.query_params.getlist("run")
    has_more = False
    is_selection = bool(ids)
    chosen_states = filters.values.get("state", _BULK_STATES[action])
    if not is_selection and (states := [state for state in _BULK_STATES[action] if state in chosen_states]):
        query = filters.build_request(gateway.clock.now(), state=states, limit=_MAX_BULK_RUNS)
        page = await runs.list_runs(query, gateway)
        ids = [run.id for run in page.runs]
        has_more = page.next is not None
    results: list[BulkCommandResult] = []
    if ids:
        submit = runs.cancel_many if action == "cancel" else runs.rerun_many
        results = await submit(parse_query(BulkRerunRequest, {"runs": ids, "dry_run": True}), gateway)
    if action == "cancel":
        results = [_exclude_if_cancelling(result) for result in results]
    return render(
        request,
        "bulk_preview.html",
        project=get_selected_project(),
        action=action,
        affected=[result.summary for result in results if not result.problem],
        unaffected=[result for result in results if result.problem],
        filters=filters,
        is_selection=is_selection,
        has_more=has_more,
    )


def _exclude_if_cancelling(result: BulkCommandResult) -> BulkCommandResult:
    """Give the result a problem if its run is being cancelled, because cancelling it again changes nothing."""
    if result.summary is None or result.summary.state != RunState.CANCELLING:
        return result
    problem = f"run {result.run} is already being cancelled; to stop its `finally` tasks too, use `warrener cancel`"
    return result.model_copy(update={"problem": problem})
