"""Generate random workflows that use all the control-flow features."""

from __future__ import annotations

from random import Random
from typing import Any

from tests.support.scheduler_harness import call
from warrener.messages.dispatches import Dispatch
from warrener.workflows.planning.map_items import ListingCursor, ListingPage, ListingSpec

ITEMS: list[list[int]] = [[1, 2, 3], [], [1]]


def generate_workflow(rng: Random) -> dict[str, Any]:
    """Generate a random workflow. It may be invalid, for example if it has a join that would always be skipped."""
    top: dict[str, Any] = {"workflow": "w", "params": {"p": 0}}
    if rng.random() < 0.2:
        top["max_parallel"] = rng.randrange(1, 4)
    if rng.random() < 0.25:
        top["on_failure"] = rng.choice(["stop", "fail_fast"])
    tasks: dict[str, Any] = {}
    for n in range(rng.randrange(3, 8)):
        name, task = _generate_task(rng, n, tasks)
        tasks[name] = task
    if rng.random() < 0.4:
        tasks |= {"last": call(), "very-last": call(needs=["last"])}
        top["finally"] = ["last", "very-last"]
    return {**top, "tasks": tasks}


def make_item_page(dispatch: Dispatch) -> dict[str, Any]:
    """Return the page of items that a dispatch requests.

    The simulated file named N contains the numbers below N, and a page holds two of them.
    """
    request = ListingSpec.model_validate(dispatch.body)
    lines, end = int(request.source.files[0]), request.item_count + 2
    following = ListingCursor(after=str(end), version="1") if end < lines else None
    return ListingPage(
        items=[[0, f"{n}\n"] for n in range(lines)][request.item_count : end], next=following
    ).model_dump()


def _generate_task(rng: Random, n: int, earlier: dict[str, Any]) -> tuple[str, dict[str, Any]]:
    needed = rng.sample([*earlier], min(len(earlier), rng.choice([0, 1, 1, 2, 3])))
    needs = [_generate_dependency(rng, name) for name in needed]
    kind = rng.random()
    if kind < 0.12:
        cases = {"on": str(rng.randrange(3)), "cases": {"0": "a", "1": "b"}, "default": "b"}
        return f"s{n}", {"switch": cases, "needs": needs}
    task: dict[str, Any] = call(args=_sample_fields(rng, 0.5, p="{{ params.p }}"))
    maps = [name for name, item in earlier.items() if "for_each" in item or _is_chained(item)]
    if maps and rng.random() < 0.35:
        followed = rng.choice(maps)
        needs = [need for need in needs if need != followed and (isinstance(need, str) or need["task"] != followed)]
        needs.append({"task": followed, "each": True})
    elif rng.random() < 0.3:
        bounds = _sample_fields(rng, 0.3, max_parallel=1, tolerate=1, on_failure="fail_fast")
        task["for_each"] = _generate_item_source(rng, needed) | bounds
        task |= _sample_fields(rng, 0.2, when="item != 2")
    else:
        task |= _sample_fields(rng, 0.1, approve={"timeout": "4s", "default": "approve"})
    task |= _sample_fields(rng, 0.2, retries={"count": 1, "delay": "1s"}, allow_failure=True, delay="3s")
    if any(isinstance(need, dict) and need.get("on") in ("failed", "done") for need in needs):
        task |= _sample_fields(rng, 0.5, handles_failure=True)
    if len(needs) > 1:
        task |= _sample_fields(rng, 0.6, join=rng.choice(["none_failed", "any", "all_done"]))
    return f"t{n}", {**task, "needs": needs}


def _generate_item_source(rng: Random, needed: list[str]) -> dict[str, Any]:
    """Choose the source of a map's items: a literal list, or a file that one of its dependencies wrote."""
    items = rng.choice(ITEMS)
    if needed and rng.random() < 0.4:
        return {"json_lines": str(len(items))}
    return {"over": items}


def _generate_dependency(rng: Random, name: str) -> str | dict[str, Any]:
    if name.startswith("s"):
        return {"task": name, "case": rng.choice(["a", "b"])}
    on = rng.choices([None, "failed", "done", "skipped"], [60, 15, 20, 5])[0]
    return name if on is None else {"task": name, "on": on}


def _is_chained(task: dict[str, Any]) -> bool:
    return any(isinstance(need, dict) and need.get("each") for need in task.get("needs", ()))


def _sample_fields(rng: Random, probability: float, **fields: Any) -> dict[str, Any]:
    """Return a random subset of the fields, including each with the given probability."""
    return {name: value for name, value in fields.items() if rng.random() < probability}
