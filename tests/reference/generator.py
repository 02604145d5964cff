"""Generate workflows that combine the features of the language.

Every generated workflow is valid and deterministic: a cached task depends only on its arguments, an explicit cache key
covers those arguments except for the item, and a task reads only the files of its dependencies.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from random import Random
from typing import Any

from tests.reference.interpreter import get_needs

LIMITS = {"limit0": 1, "limit1": 2}
_FEATURES = (
    "map", "chain", "tolerate", "cache", "shared_cache", "checkpoint", "finally", "limit",
    "max_parallel", "branch", "on_failure", "retry",
)  # fmt: skip


def draw_features(rng: Random, count: int) -> set[str]:
    """Choose the features of one scenario. With few features at a time, they interact more often."""
    return set(rng.sample(_FEATURES, count))


def draw_workflow(rng: Random, features: set[str]) -> dict[str, Any]:
    """Generate a workflow named `alpha`, with the integer parameter `x`."""
    return {"workflow": "alpha", **_Generator(rng, features).draw_workflow()}


def copy_as_other_workflow(workflow: dict[str, Any]) -> dict[str, Any]:
    """Return a workflow named `beta` with the same task names and cache keys, whose programs give different results."""
    return json.loads(json.dumps(workflow).replace("alpha", "beta"))


@dataclass
class _Exports:
    """The files that a task makes available to its dependents."""

    files: list[str]
    is_map: bool = False
    is_list: bool = False


@dataclass
class _Generator:
    rng: Random
    features: set[str]
    count: int = 0

    def _maybe(self, feature: str, probability: float) -> bool:
        return feature in self.features and self.rng.random() < probability

    def _new_name(self) -> str:
        self.count += 1
        return f"t{self.count}"

    def draw_workflow(self) -> dict[str, Any]:
        tasks: dict[str, Any] = {}
        exports: dict[str, _Exports] = {}
        for _ in range(self.rng.randint(2, 6)):
            self._add_task(tasks, exports)
        workflow = {"params": {"x": 0}, "defaults": {"retries": 0}, "tasks": tasks}
        if self._maybe("finally", 0.7):
            workflow["finally"] = []
            for _ in range(self.rng.choice([1, 1, 2])):
                name = self._new_name()
                args = {"program": "compute", "label": f"alpha.{name}", "state": "{{ run.state }}"}
                tasks[name] = {"needs": workflow["finally"][:], **self._make_body(args)}
                workflow["finally"].append(name)
        if self._maybe("max_parallel", 0.6):
            workflow["max_parallel"] = self.rng.choice([1, 1, 2])
        if self._maybe("on_failure", 0.7):
            workflow["on_failure"] = self.rng.choice(["fail_fast", "fail_fast", "stop"])
        return workflow

    def _add_task(self, tasks: dict[str, Any], exports: dict[str, _Exports]) -> None:
        name = self._new_name()
        if self._maybe("branch", 0.1):
            tasks[name] = {"switch": {"on": "params.x", "cases": {"0": "a"}, "default": "b"}}
            exports[name] = _Exports([])
            return
        task: dict[str, Any] = {}
        usable = _Exports([])
        inputs = self._draw_needs(task, tasks, exports, usable)
        is_map = self._draw_map(task, exports)
        if is_map:
            inputs["item"] = "{{ item }}"
        self._draw_options(task)
        tasks[name], exports[name] = task, _Exports([], is_map)
        inputs["x"] = "{{ params.x }}"
        args = {"program": "compute", "label": f"alpha.{name}", **inputs}
        if self._maybe("shared_cache", 0.6):  # Several tasks of a scenario do the same work.
            task["cache"], args = {"ttl": "1d"}, {"program": "compute", "label": "shared", "x": args["x"]}
        elif self._maybe("cache", 0.5):
            task["cache"], args = self._draw_cache(args)
        else:
            args |= {"writes": True, "reads": usable.files}
            args |= {"source": True} if self.rng.random() < (0.2 if task["needs"] else 0.7) else {}
            exports[name].files = [f"{name}[]" if is_map else name]
        if not is_map and self._maybe("map", 0.25):
            args["program"], exports[name].is_list = "list", True
        task |= self._make_body(args)

    def _draw_needs(
        self, task: dict[str, Any], tasks: dict[str, Any], exports: dict[str, _Exports], usable: _Exports
    ) -> dict[str, str]:
        """Give a task its dependencies, add their files to `usable`, and return its inputs."""
        names = self.rng.sample([*exports], min(len(exports), self.rng.choice([0, 1, 1, 1, 2, 2])))
        task["needs"], inputs = [], {}
        # After a branch, two dependencies may exclude each other. Without a join, such a workflow is invalid.
        has_branch = any(
            "case" in need or need.get("on") == "failed" for task in tasks.values() for need in get_needs(task)
        )
        if len(names) > 1 and (has_branch or self._maybe("branch", 0.4)):
            task["join"] = self.rng.choice(["none_failed", "all_done"])
        for name in names:
            if "switch" in tasks[name]:
                task["needs"].append({"task": name, "case": self.rng.choice("ab")})
            elif "join" in task or self._maybe("branch", 0.3):
                on = (
                    "succeeded" if "join" in task else "done" if len(names) > 1 else self.rng.choice(["done", "failed"])
                )
                task["needs"].append({"task": name, "on": on})
                task |= {"handles_failure": True} if on != "succeeded" and self.rng.random() < 0.6 else {}
                inputs[name] = f"{{{{ tasks.{name}.{'state' if on == 'failed' else 'output | default(0)'} }}}}"
            else:
                each = exports[name].is_map and not _follows_items(task) and self._maybe("chain", 0.7)
                task["needs"].append({"task": name, "each": True} if each else name)
                usable.files += exports[name].files if each or not exports[name].is_map else []
                # Without the output as an input, the task depends on the other one through external state only.
                if not exports[name].files or (exports[name].is_map and not each) or self.rng.random() < 0.5:
                    inputs[name] = f"{{{{ tasks.{name}.output }}}}"
        return inputs

    def _draw_map(self, task: dict[str, Any], exports: dict[str, _Exports]) -> bool:
        if _follows_items(task):
            return True
        lists = [f"tasks.{need}.output" for need in task["needs"] if isinstance(need, str) and exports[need].is_list]
        if not lists and not self._maybe("map", 0.35) and not self._maybe("chain", 0.35):
            return False
        task["for_each"] = {"over": lists[0] if lists else self.rng.choice([[1, 2], [1, 2], [1, 2, 3], [2], []])}
        if self._maybe("tolerate", 0.7):
            task["for_each"]["tolerate"] = 1
        if self._maybe("max_parallel", 0.3):
            task["for_each"]["max_parallel"] = 1
        # Which items finish before `fail_fast` stops the others depends on timing, so this failure must fail the run.
        if not self.features & {"tolerate", "branch"} and self._maybe("on_failure", 0.5):
            task["for_each"]["on_failure"] = "fail_fast"
        if self._maybe("branch", 0.3):
            task["when"] = "item != 2"
        return True

    def _draw_options(self, task: dict[str, Any]) -> None:
        if self._maybe("limit", 0.6):
            task["limits"] = [self.rng.choice([*LIMITS])]
        if self._maybe("retry", 0.5):
            task["retries"] = {"count": 1, "delay": "1s"}
        if self._maybe("tolerate", 0.2):
            task["allow_failure"] = True
        if "when" not in task and self._maybe("branch", 0.15):
            task["when"] = "params.x != 1"

    def _draw_cache(self, args: dict[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
        """Return the `cache` field of a task, and the arguments that match it."""
        if self.rng.random() < 0.5:
            return {"key": "{{ params.x }}"}, {n: args[n] for n in ("program", "label", "x", "item") if n in args}
        return {"ttl": "1d"}, args

    def _make_body(self, args: dict[str, Any]) -> dict[str, Any]:
        args = {name: value for name, value in args.items() if value != []}
        if args.get("label") == "shared" or not self._maybe("checkpoint", 0.5):
            return {"call": {"function": "demo.program", "args": args}}
        env = {
            name: value.replace(" }}", " | tojson }}") if "{{" in str(value) else json.dumps(value)
            for name, value in args.items()
        }
        return {"argv": ["program"], "env": env, "checkpoint": {"signal": "USR1", "stop_grace_period": "1s"}}


def _follows_items(task: dict[str, Any]) -> bool:
    return any(need.get("each") for need in get_needs(task))
