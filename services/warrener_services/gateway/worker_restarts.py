"""Has the workers of functions load the present version of their modules."""

from __future__ import annotations

import asyncio

from warrener.api.admin import WorkerRestartView
from warrener.core.errors import InvalidMessageError, NotFoundError
from warrener.formats.validation_messages import format_name, suggest_name
from warrener.messages.restarts import RestartRequest, RestartResponse
from warrener.model.ids import new_token
from warrener.model.pools import get_worker_pool
from warrener.model.task_kinds import TaskKind
from warrener.model.users import Role
from warrener_services.control_plane.worker_requests import request_reply
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.permissions import current_access

_TIMEOUT_S = 240.0


async def restart_workers(gateway: GatewayContext, name: str) -> list[WorkerRestartView]:
    """Restart the worker with a name, or all workers of the app with that name, and wait for their imports.

    A maintainer can restart the workers of the pools that serve their projects.

    Raises:
        NotFoundError: If no such worker is running.
    """
    now = gateway.clock.now()
    rows, pools = await gateway.read(lambda tx: (tx.workers.list_recent(now), tx.pools.load()))
    running = [row for row in rows if row.kind == TaskKind.CALL and row.is_responsive(now)]
    caller = current_access.get().caller
    if not caller.is_admin:
        maintained = [project for project in caller.roles if caller.has_role(project, Role.MAINTAINER)]
        running = [row for row in running if any(pools.serves(get_worker_pool(row.name), one) for one in maintained)]

    async def restart(worker: str) -> WorkerRestartView:
        request = RestartRequest(worker=worker, token=new_token(gateway.rng))
        try:
            reply = await request_reply(
                gateway.broker, gateway.name, worker, request, RestartResponse, pools=pools, timeout_s=_TIMEOUT_S
            )
        except (TimeoutError, InvalidMessageError):
            error = f"it has not answered within {_TIMEOUT_S:g} s, and may still be importing; see its log"
            return WorkerRestartView(worker=worker, error=error)
        return WorkerRestartView(worker=worker, functions=reply.functions, error=reply.error)

    if not (named := [row.name for row in running if name in (row.name, *row.apps)]):
        known = [known for row in running for known in (*row.apps, row.name)]
        raise NotFoundError(
            f"no worker of functions named {format_name(name)} is running; see `warrener workers`"
            f"{suggest_name(name, known)}"
        )
    return await asyncio.gather(*map(restart, sorted(named)))
