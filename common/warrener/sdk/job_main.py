"""The entry point of a function job, of a workflow function's process, and of a worker that a run starts."""

from __future__ import annotations

import json
import os
import sys

from warrener.sdk.job_protocol import CALL_ENV_PREFIX, JobRequest, is_executor_call
from warrener.sdk.task_process.job import FunctionCall, write_answer


def take_request() -> JobRequest:
    """Remove the description of the call from the environment, and return it."""
    parts = list[str]()
    while (name := f"{CALL_ENV_PREFIX}{len(parts)}") in os.environ:
        parts.append(os.environ.pop(name))
    request: JobRequest = json.loads("".join(parts))
    return request


def main(imported: FunctionCall | None = None) -> None:
    """Run the call that the environment describes, and exit. See `FunctionCall.run` for `imported`."""
    if imported is None and sys.argv[1:2] == ["worker"]:
        from warrener.sdk.task_process import worker_process

        worker_process.main()
    output = os.environ["WARRENER_OUTPUT"]
    process = os.getpid()
    request = take_request()
    call = FunctionCall(request)
    try:
        if request.get("is_workflow_function"):
            from warrener.sdk.workflow_function.driver_process import DriverProcess

            DriverProcess(call, request).run()
        answer = call.run(imported)
        details = ""
    except BaseException as error:
        if os.getpid() != process:
            raise  # This is a child that the function has forked.
        answer, details = call.describe_failure(error)
    if os.getpid() == process:
        write_answer(answer, output)
    if details:
        if not is_executor_call(request["function"]):  # The program would print it, even if it handles the exception.
            sys.stderr.write(details)
        sys.exit(1)
