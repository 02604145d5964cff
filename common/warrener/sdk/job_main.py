"""The entry point of a function job, of a workflow function's process, and of a worker that a run starts."""

from __future__ import annotations

import json
import os
import sys

from warrener.sdk.job import CALL_ENV_PREFIX, FunctionCall, is_executor_call, write_answer


def main() -> None:
    """Run the call that the environment describes, and exit."""
    if "WARRENER_PRELOAD" in os.environ:
        from warrener.sdk import preload

        preload.serve(main)
        os._exit(0)
    if sys.argv[1:2] == ["worker"]:
        from warrener.sdk import worker_process

        worker_process.main()
    parts = list[str]()
    output = os.environ["WARRENER_OUTPUT"]
    process = os.getpid()
    while (name := f"{CALL_ENV_PREFIX}{len(parts)}") in os.environ:
        parts.append(os.environ.pop(name))
    request = json.loads("".join(parts))
    call = FunctionCall(request)
    try:
        if request.get("is_workflow_function"):
            from warrener.sdk.driver_process import DriverProcess

            DriverProcess(call, request).run()
        answer = call.run()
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
