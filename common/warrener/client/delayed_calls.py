"""`delay` of tasks and workflows, which the SDK loads by its entry point."""

from __future__ import annotations

from collections.abc import Callable
from copy import deepcopy
from functools import partial
from typing import Any

from warrener.client.eager_calls import is_eager, make_call
from warrener.client.remote_function import prepare_call
from warrener.client.sync_client import get_shared_client
from warrener.sdk.decorators import TaskFunction, WorkflowFunction
from warrener.sdk.django_sites import to_plain_values
from warrener.sdk.introspection.signatures import bind_arguments


def prepare_delay(
    function: TaskFunction[..., Any] | WorkflowFunction[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]
) -> Callable[[], Any]:
    """Check and copy the arguments of a call, and return a function that stores the call and returns its handle."""
    if is_eager() or isinstance(function, WorkflowFunction):
        args, kwargs = to_plain_values([args, kwargs])
    if isinstance(function, TaskFunction):
        call = prepare_call(function, args, kwargs)  # An eager call must not accept what a stored one refuses.
        if not is_eager():
            return partial(get_shared_client().store_prepared_call, call)
    elif not is_eager():
        params, _ = bind_arguments(function.function, (*function.bound_arguments, *args), kwargs)
        return partial(get_shared_client().submit, function, deepcopy(params))
    return partial(make_call, function, *deepcopy((args, kwargs)))
