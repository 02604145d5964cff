"""A node that runs a sub-DAG. With scripts it is a small workflow of its own: `pre`, `dag` and `post`.

DAGMan retries a whole node, while a retry here resumes a workflow at its failed tasks. However, a task that has been
cleaned up runs again, with everything after it. So the workflow has a cleanup task without work for its first step.
Then both scripts run in each try, a failed sub-DAG resumes, and one that its POST script rejected starts from scratch.
"""

from __future__ import annotations

from collections.abc import Mapping

from warrener.values.json_text import Json
from warrener.workflows.imports.dagman.dag import Abort, Script
from warrener.workflows.imports.dagman.graph import Placed
from warrener.workflows.imports.dagman.jobs import FOLDER_ENV
from warrener.workflows.imports.stand_ins import NOTHING
from warrener.workflows.imports.verdicts import Answer, Verdicts

_RETURN_ENV: dict[str, Json] = {"DAG_RETURN": "{{ 0 if tasks.dag.state == 'succeeded' else 1 }}"}
_NO_CODE = "the node of a sub-DAG has no exit code here"


def running(workflow: str) -> dict[str, Json]:
    """Return the work of a task that runs one of `workflows`."""
    return {"workflow": workflow, "params": {"folder": "{{ params.folder }}"}}


def between_scripts(workflow: str, parts: Mapping[str, Json]) -> dict[str, Json]:
    """Return a definition that runs a workflow between the parts `before` and `after` of its node."""
    tasks: dict[str, Json] = {}
    if before := parts.get("before"):
        tasks["pre"] = {"job": {"shell": before["shell"], "env": dict(FOLDER_ENV)}}
        if "skip_exit" in before:
            tasks["pre"]["abort_on"] = {"exit": before["skip_exit"], "as": "succeeded"}
    tasks["dag"] = running(workflow)
    if before:  # DAGMan keeps the finished nodes of a failed sub-DAG although its PRE script runs again
        tasks["dag"] = {"needs": ["pre"], "retry": {"child": "always_resume"}, **running(workflow)}
    if after := parts.get("after"):
        job = {"shell": after["shell"], "env": FOLDER_ENV | _RETURN_ENV}
        # A cleanup task waits only for direct dependants, so `post` names `pre` too.
        needs = [*(["pre"] if before else []), {"task": "dag", "on": "done"}]
        tasks["post"] = {"needs": needs, "recovers": True, "job": job}
    first = next(iter(tasks))
    tasks["anew"] = {"description": f"Lets a retry begin with {first}", "cleanup": {"of": first}, "job": dict(NOTHING)}
    if not before:  # a failed sub-DAG is retried in any case, and must keep its finished nodes
        tasks["anew"]["when"] = "tasks.dag.state == 'succeeded'"
    return {"tasks": tasks}


def judge_sub_dag(placed: Placed, verdicts: Verdicts) -> None:
    """Say what is lost of the lines about a node because it runs a sub-DAG."""
    dag, node = placed.dag, placed.node
    if abort := dag.of(node, "ABORT", Abort):
        if 0 in (abort[1].exit, abort[1].returns):
            verdicts.judge(abort[0], Answer.NO, _NO_CODE)
        else:
            verdicts.judge(abort[0], Answer.PARTLY, f"{_NO_CODE}: it fails after its retries, and other nodes go on")
    if (retries := placed.retries()) and retries[1].unless:
        verdicts.judge(retries[0], Answer.PARTLY, f"{_NO_CODE}: it is tried again after every failure")
    if (priority := dag.of(node, "PRIORITY", int)) and priority[1]:
        verdicts.judge(priority[0], Answer.PARTLY, "it is not added to the priorities within the sub-DAG")
    post = dag.of(node, "POST", Script)
    if retries and post and "$RETRY" in post[1].command.split() and dag.of(node, "PRE", Script):
        verdicts.judge(post[0], Answer.PARTLY, "$RETRY does not count the tries whose PRE script failed")
