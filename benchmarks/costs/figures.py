"""Sums up the counts for one task, and compares them with the budgets."""

from __future__ import annotations

import re
from collections.abc import Mapping

BUDGETS: Mapping[str, Mapping[str, float]] = {
    "job": {"core": 1_800, "templates": 2.1},
    "call": {"core": 1_400, "templates": 0.1},
    "step": {"core": 2_550, "templates": 0.1},
    "unchanged": {"core": 245, "templates": 0.1},
}
"""The highest figures that the tests accept. They leave room for the noise of a busy machine.

Lower one when its figure falls. Raise one only to fix a wrong result, and never for a feature.
"""

_OWN = r"/warrener(_services)?/[\w/]+\.py:"
_PERIODIC = r"/warrener(_services)?/(\w+/)*(alerts|broker|cli|db|events|gateway|gossip|loop|protocol|runtime|state)/"
_EVENTS = {
    "ticks": r"scheduler/engine.py:SchedulerEngine.tick$",
    "messages": r"broker/memory.py:deliver$",
    "http_requests": r":RequestResponseCycle.run_asgi$",
    "thread_handoffs": r":ThreadPoolExecutor.submit$",
    "runner_requests": r":RunnerPool.submit$",
    "templates": r":Template.render$",
    "pydantic": r"pydantic/\w+.py:(BaseModel.(__init__|model_(validate|dump|copy)\w*)|TypeAdapter.(validate|dump)\w*)$",
    "json": r"json/\w+.py:(JSONEncoder.encode|JSONDecoder.decode)$",
}
"""Each of these figures is the number of calls of some functions."""
_PARTS = {
    "in_scheduler": r"warrener_services/scheduler/|warrener/scheduling/",
    "in_database": r"warrener_services/control_plane/|/sqlalchemy/",
    "in_gateway": r"warrener_services/gateway/|/(fastapi|starlette|uvicorn|h11|anyio)/",
    "in_worker": r"warrener_services/job_submission/|warrener/(worker|targets|runner|files|fs)/",
    "in_workflows": r"warrener/workflows/",
    "in_other_own": _OWN,
    "in_asyncio": r"/(asyncio|concurrent)/|/(threading|queue).py",
    "in_pathlib": r"/pathlib/|<frozen (posixpath|genericpath)>",
    "in_other": r"",
}
"""A call belongs to the first part that matches its file."""


def summarize(counts: Mapping[str, float]) -> dict[str, float]:
    """Return the figures for a result of `Project.measure`."""
    functions = {name: count for name, count in counts.items() if ":" in name}
    core = (count for name, count in functions.items() if re.search(_OWN, name) and not re.search(_PERIODIC, name))
    figures = {"core": sum(int(max(0, count) + 0.1) for count in core), "calls": sum(functions.values())}
    figures |= dict.fromkeys(_PARTS, 0.0)
    for name, count in functions.items():
        part = next(part for part, pattern in _PARTS.items() if re.search(pattern, name))
        figures[part] += count
    for event, pattern in _EVENTS.items():
        figures[event] = sum(count for name, count in functions.items() if re.search(pattern, name))
    return figures | {name: counts.get(name, 0.0) for name in ("commits", "sql_rows")}


def list_exceeded_budgets(case: str, figures: Mapping[str, float]) -> list[str]:
    """Return a line for each figure of a case that is above its budget."""
    budgets = BUDGETS[case].items()
    return [f"{case}: {name} is {figures[name]:g}, above {limit:g}" for name, limit in budgets if figures[name] > limit]
