"""Generate the workflows of a seed: plain graphs, and graphs that use all the control-flow features."""

from __future__ import annotations

from contextlib import suppress
from random import Random
from typing import Any

from tests.simulation.executors import CONTINUE_EXIT, SHORT_PROGRAM
from warrener.core.errors import InvalidWorkflowError
from warrener.workflows.planning.definition import WorkflowDefinition

_PLACED = (
    {"task_class": "quick"},
    {"requires": "slots >= 2"}, {"prefer": "slots > 2"}, {"spread": {"by": "worker", "max": 1}},
    {"together": {"by": "host"}},
)  # fmt: skip
_APPROVALS = (True, True, {"timeout": "6s"}, {"timeout": "6s", "default": "approve"})


def generate_workflow(rng: Random, *, with_data: bool = False) -> dict[str, Any]:
    """Generate a valid random workflow. Two out of three have branches."""
    names = [f"t{n}" for n in range(rng.randint(1, 5))]
    draw = _generate_branched if rng.random() < 2 / 3 else _generate_plain
    while True:
        drawn = {"workflow": "sim", "version": "1", **draw(rng, names)}
        if rng.random() < 0.15:
            drawn["concurrency"] = {"key": "one", "max": 2}
        for task in drawn["tasks"].values() if with_data else ():
            _add_data(rng, task)
        with suppress(InvalidWorkflowError):  # For example, a join might always be skipped.
            WorkflowDefinition.parse(drawn)
            return drawn


def generate_short_jobs(rng: Random) -> dict[str, Any]:
    """Generate a map with enough short jobs that they share messages, and are released when one turns out long."""
    task: dict[str, Any] = {
        "argv": [SHORT_PROGRAM],
        "expected_duration": "10ms",
        "for_each": {
            "over": [*range(60)],
            "max_parallel": 60,
            "tolerate": rng.choice((1, 9)),
            "on_failure": rng.choice(("wait", "fail_fast")),
        },
        "retries": {"count": 1, "delay": "100ms"},
    }
    task |= rng.choice(({}, {}, {"timeout": "1s"}, {"lease": "9s"}))
    return {"workflow": "short", "version": "1", "params": {"p": 0}, "tasks": {"t0": task}}


def _add_data(rng: Random, task: dict[str, Any]) -> None:
    """Randomly make a task await data, produce data, or use the cache. A cached task receives its key as `KEY`."""
    n, key = rng.randrange(2), rng.choice("aab")
    if rng.random() < 0.35:
        certain = {"dataset": f"raw/{n + 1}"}, {"event": "bell", "key": str(n)}
        task["awaits"] = [rng.choice((*certain, {"dataset": f"made/{n}", "timeout": "40s"}))]
    if rng.random() < 0.3:
        task["produces"] = [f"made/{n}"]
    if rng.random() < 0.6 and ("call" in task or "argv" in task):
        is_map = "for_each" in task or any(isinstance(need, dict) and "each" in need for need in task.get("needs", ()))
        # Unless the key refers to the item, each item gets its own key.
        shared = f"{{{{ '{key}' if item is defined else '' }}}}" if is_map else key
        task["cache"] = {"key": shared, "scope": "project", "ttl": rng.choice(("1s", "1s", "1d"))}
        if "call" in task:
            task["call"]["args"]["KEY"] = key
        else:
            # A helper examines the files of a job in the workflow's directory, even if its key is explicit.
            task |= {"env": {"KEY": key}, "workdir": "project" if n else "private"}


def _generate_plain(rng: Random, names: list[str]) -> dict[str, Any]:
    return {"params": {"p": 0}, "tasks": {name: _generate_task(rng, names[:n]) for n, name in enumerate(names)}}


def _generate_branched(rng: Random, names: list[str]) -> dict[str, Any]:
    tasks: dict[str, Any] = {}
    for name in names:
        tasks[name] = _generate_branch_task(rng, tasks)
    top: dict[str, Any] = {"params": {"p": 0}, "on_failure": rng.choice(("continue", "continue", "stop", "fail_fast"))}
    if rng.random() < 0.2:
        top["max_parallel"] = rng.choice((1, 2, 3))
    for name in ("follow-up", "other-follow-up"):
        if rng.random() < 0.25:
            tasks[name] = {**_generate_task(rng, []), "needs": [rng.choice(names)], "join": "all_done"}
    if rng.random() < 0.4:
        tasks["end"], top["finally"] = _generate_task(rng, []), ["end"]
    return {**top, "tasks": tasks}


def _generate_branch_task(rng: Random, earlier: dict[str, Any]) -> dict[str, Any]:
    """Generate a task with random control flow: conditions on its dependencies, a join rule, and `when`."""
    needs = [_generate_edge(rng, name, earlier[name]) for name in earlier if rng.random() < 0.5]
    states = [f"(tasks.{need['task']}.state == 'succeeded')" for need in needs]
    task = _generate_work(rng)
    if rng.random() < 0.15:
        task = {"switch": {"cases": {rng.choice([*states, "run.id < 'h'"]): "one"}, "default": "two"}}
    if needs:
        task |= {"needs": needs, "join": rng.choice(["all_succeeded", "none_failed", "any", "all_done"])}
        task["handles_failure"] = rng.random() < 0.5 and any(need.get("on") in ("failed", "done") for need in needs)
    if "for_each" in task and needs and rng.random() < 0.5:  # The name of the simulated file is its number of lines.
        lines = len(task["for_each"].pop("over"))
        task["for_each"] |= {"json_lines": str(lines)}
    if rng.random() < 0.2:
        task["when"] = rng.choice([*states, "run.id > 'h'"])
    if rng.random() < 0.1:
        task["delay"] = rng.choice(("100ms", "7s"))
    return task | ({"allow_failure": True} if rng.random() < 0.1 else {})


def _generate_work(rng: Random) -> dict[str, Any]:
    """Generate the work that a task does, and whether it is mapped."""
    task = _generate_task(rng, [])
    if rng.random() < 0.12:
        task["approve"] = rng.choice(_APPROVALS)
    if rng.random() < 0.3:
        task["for_each"] = {
            "over": [*range(rng.choice((0, 1, 3, 7)))],
            "tolerate": rng.choice((0, 1, "50%")), "max_parallel": rng.choice((1, 2, 9)),
            "on_failure": rng.choice(("wait", "fail_fast")), **rng.choice(({}, {}, {"batch": 2}, {"batch": 3})),
        }  # fmt: skip
        if "call" in task:
            task["call"]["args"]["item"] = "{{ item }}"
    return task


def _generate_edge(rng: Random, name: str, task: dict[str, Any]) -> dict[str, Any]:
    if "switch" in task and rng.random() < 0.8:
        return {"task": name, "case": rng.choice(("one", "two"))}
    if rng.random() < 0.2:
        return {"task": name, "each": True}  # This is valid only for a map. Otherwise the workflow is generated again.
    return {"task": name, "on": rng.choice(("succeeded", "succeeded", "failed", "done", "skipped"))}


def _generate_task(rng: Random, earlier: list[str]) -> dict[str, Any]:
    needs = [name for name in earlier if rng.random() < 0.3]
    task: dict[str, Any] = {"needs": needs} if needs else {}
    match rng.choice(("job", "job", "call", "call", "once", "stage")):
        case "job":
            task["argv"] = ["true", *(f"{{{{ tasks.{name}.output.v }}}}" for name in needs)]
            if rng.random() < 0.2:
                task["checkpoint"] = {"signal": "USR1", "exit": CONTINUE_EXIT}
            if rng.random() < 0.5:  # Such jobs are claimed together, and released when the estimate proves wrong.
                task["expected_duration"] = "10ms"
        case "stage":
            task["stage"] = [{"from": "file:/tmp/x", "to": "x"}]
        case kind:
            args = {name: f"{{{{ tasks.{name}.output.v }}}}" for name in needs} | {"p": "{{ params.p }}"}
            task["call"] = {"function": "app.f", "args": args} | ({"once": True} if kind == "once" else {})
    return task | _generate_policy(rng)


def _generate_policy(rng: Random) -> dict[str, Any]:
    task: dict[str, Any] = {}
    if rng.random() < 0.5:
        task["retries"] = {"count": rng.randint(1, 3), "delay": rng.choice(("100ms", "3s"))}
    if rng.random() < 0.4:
        task["timeout"] = rng.choice(("1s", "6s", "20s"))
        if "retries" in task and rng.random() < 0.5:
            task["retries"]["grow"] = {"timeout": "2x", "max": "30s"}
    if rng.random() < 0.2:
        task["lease"] = rng.choice(("9s", "40s"))
    if rng.random() < 0.2:
        task["slots"] = 2
    if rng.random() < 0.3:
        task["priority"] = rng.randint(0, 9)
    if rng.random() < 0.2:
        task["on_lost"] = rng.choice(("hold", "fail"))
    if rng.random() < 0.1:
        task["start_timeout"] = "5s"
    if rng.random() < 0.2:
        task["limits"] = rng.choice(("tape", "seat:a", ["tape", {"name": "seat:b", "units": 2}]))
    elif rng.random() < 0.1:
        task["limits"] = rng.choice(("api", {"name": "seat:c", "keep": "task"}, "seat:d"))
    if rng.random() < 0.25:
        task |= rng.choice(_PLACED)
    return task
