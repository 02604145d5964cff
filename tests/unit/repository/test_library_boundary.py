"""Tests that the library holds only shared code. A module that one service or plug-in uses belongs there instead."""

from __future__ import annotations

import grimp  # The import graph library on which import-linter is built.

EXCEPTIONS = {
    "warrener.__main__": "It is run with `python -m warrener`.",
    "warrener.runner": "It is a program of its own, which is started on the host of a job.",
    "warrener.sdk.job_main": "It is the entry point of function jobs.",
    "warrener.sdk.task_process": "It is a part of `job_main`.",
    "warrener.sdk.watching.side_effects": "It is a part of `task_process` and of `driver_process`.",
    "warrener.sdk.watching.sqlite_statements": "It is a part of `task_process` and of `driver_process`.",
    "warrener.sdk.values.call_results": "It is a part of `worker_process` and of `app_process`.",
    "warrener.sdk.workflow_function.driver_process": "It is a part of `job_main`.",
    "warrener.sdk.workflow_function.omitted_calls": "It is a part of `driver_process`.",
    "warrener.sdk.workflow_function.function_effects": "It is a part of `driver_process`.",
    "warrener.sdk.workflow_function.unseen_effects": "It is a part of `driver_process`.",
    "warrener.sdk.workflow_function.streams": "It is a part of `driver_process` and of `workflow_host`.",
    "warrener.sdk.snakefile": "Snakemake imports its executor by name.",
    "warrener.local.executor_runs": "`warrener.Executor` imports it by name.",
    "warrener.local.executor_arguments": "It is a part of `executor_runs`.",
    "warrener.local.driven_runs": "`warrener.Executor` uses it too, through a module that it imports by name.",
    "warrener.worker.functions": "It runs the functions of users. They have no service package, so the CLI starts it.",
    "warrener.broker.rabbitmq.diagnostics": "Only the `rabbitmq` package uses the AMQP library.",
}
"""The modules and packages that stay in the library although they are not shared, each with the reason."""


def find_users(graph: grimp.ImportGraph, module: str) -> set[str]:
    """Return the services and plug-ins that import a module, directly or through other modules of the library.

    The result includes `warrener` if the module is part of the public API that this package exports.
    """
    users, seen, pending = set[str](), {module}, [module]
    while pending:
        for importer in graph.find_modules_that_directly_import(pending.pop()) - seen:
            seen.add(importer)
            if importer.startswith("warrener."):
                pending.append(importer)
            else:
                users.add(".".join(importer.split(".")[:2]))
    return users


def test_every_library_module_is_shared_or_public() -> None:
    graph = grimp.build_graph("warrener", "warrener_services", "warrener_plugins", cache_dir=None)
    launchers = ("warrener.local.python_runs", "warrener.local.direct_calls", "warrener.client.delayed_calls")
    for launcher in launchers:  # These are imported by name.
        graph.add_import(importer="warrener.sdk.decorators", imported=launcher)
    modules = [module for module in graph.find_descendants("warrener") if not graph.find_children(module)]
    users = {module: find_users(graph, module) for module in modules}
    unshared = {module for module in modules if len(users[module]) < 2 and "warrener" not in users[module]}
    excepted = {name: {module for module in unshared if f"{module}.".startswith(f"{name}.")} for name in EXCEPTIONS}
    assert {module: users[module] for module in unshared.difference(*excepted.values())} == {}
    assert [name for name, matches in excepted.items() if not matches] == [], "these exceptions are no longer needed"
