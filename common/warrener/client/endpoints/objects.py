"""The client methods for objects that are addressed as `KIND/NAME`. `warrener.api.kinds` lists the kinds."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Any, cast

from warrener.api.kinds import Verb, load_model, parse_reference
from warrener.client import api_models as api
from warrener.client.endpoints.base import ClientApiBase
from warrener.client.requests import LARGE_TIMEOUT_S, TIMEOUT_S, HttpRequest, build_path
from warrener.core.errors import InvalidRequestError
from warrener.formats.json_utils import Json
from warrener.model.users import is_api_token


class ObjectApi(ClientApiBase):
    """The verbs that several kinds of objects have in common.

    Each method raises `InvalidRequestError` if the kind is unknown or lacks the verb, and `NotFoundError` if the object
    does not exist. `project` selects the project of schedules, triggers, sources, subscriptions and data sets.
    """

    async def get(self, /, reference: str, *, project: str | None = None, **query: Any) -> Any:
        """Return an object, such as `limit/gpu` or `policy`, or all objects of a kind, such as `limits`.

        Args:
            reference: `KIND/NAME` or `KIND`.
            project: The project, if it is not the default project.
            **query: The query parameters of the REST route, such as `open_only` for `alerts`. A list that comes in
                pages takes the name `after` which to start, or the ID `before` which to start.

        Returns:
            The kind's model, such as `LimitDetailView`, or a list of models. `targets` gives one `TargetsFileView`.
        """
        return await self.request("get", reference, project=project, **query)

    async def list_workers(self, *, tasks: bool = False) -> list[api.admin.WorkerView]:
        """List the workers that have sent a heartbeat within the last hour, optionally with their `tasks`."""
        return [*await self.get("workers", tasks=tasks)]

    async def restart_workers(self, name: str) -> list[api.admin.WorkerRestartView]:
        """Let a worker of functions, or all workers of an app, load their modules again. No call is lost.

        Raises:
            NotFoundError: If no such worker is running.
        """
        from warrener.api.admin import WorkerRestartView

        request = HttpRequest("POST", build_path("workers", name, "restart"), body={}, timeout_s=LARGE_TIMEOUT_S)
        return await self._send(list[WorkerRestartView], request)

    async def apply(
        self, file: Mapping[str, Json], *, project: str | None = None, prune: bool = False, dry_run: bool = False
    ) -> api.admin.ApplyResponse:
        """Create or replace objects, either all or none.

        Args:
            file: Definitions by section and name, such as `{"limits": {"gpu": 4}, "settings": {"log": "debug"}}`.
            project: The project of the sources and subscriptions, if it is not the default project.
            prune: Whether to delete what the file omits, as `warrener admin apply` does. Otherwise, objects that the
                file does not name are left alone.
            dry_run: Whether to only report what would change.

        Raises:
            InvalidWorkflowError: If a definition is invalid. Each problem starts with its path in `file`.
        """
        body = {"by": self._owner, "file": dict(file), "prune": prune, "dry_run": dry_run}
        return await self._post(api.admin.ApplyResponse, "/apply", body, project=project)

    async def delete(self, reference: str, *, project: str | None = None) -> api.admin.ObjectChange:
        """Delete an object, such as `limit/gpu`. Raise `ConflictError` if a source or a target is still needed."""
        return cast("api.admin.ObjectChange", await self.request("delete", reference, project=project))

    async def pause(
        self,
        reference: str,
        *,
        reason: str = "",
        project: str | None = None,
        begins_at: datetime | None = None,
        ends_at: datetime | None = None,
    ) -> Any:
        """Keep an object from starting or receiving new work. Work that has started continues.

        Args:
            reference: A run ID, `last`, or `KIND/NAME`, such as `schedule/nightly` or `host/node7`.
            reason: The reason to show to other users. Triggers and sources do not record it.
            project: The project, if it is not the default project.
            begins_at: For a group of workers or tasks, the time at which the pause begins. The default is now.
            ends_at: For such a group, the time at which the pause ends by itself.

        Returns:
            The object's model, such as `ScheduleView`, or a `SuspensionView` for a group of workers or tasks.
        """
        return await self.request(
            "pause", reference, project=project, reason=reason, begins_at=begins_at, ends_at=ends_at
        )

    async def resume(self, reference: str, *, reason: str = "", project: str | None = None) -> Any:
        """End a pause, and return the same model as `pause`. Only a run records the `reason`."""
        return await self.request("resume", reference, project=project, reason=reason)

    async def list_history(
        self, /, reference: str, *, project: str | None = None, **query: Any
    ) -> list[api.datasets_and_events.EventDeliveryView]:
        """Return the latest events of `source/NAME` or `trigger/WORKFLOW`, with their outcomes.

        `query` may contain an `outcome`, a `limit`, and the offset `before` which to start.
        """
        return [*await self.request("history", reference, project=project, **query)]

    async def replay(
        self, reference: str, *, offsets: Iterable[int] = (), project: str | None = None
    ) -> api.datasets_and_events.AffectedCountResponse:
        """Process the dead letters of a source or trigger again, or publish the message `dead-letter/ID` again.

        `offsets` selects the dead letters of a source or trigger. Without offsets, the first 10,000 are selected.
        """
        return cast(
            "api.datasets_and_events.AffectedCountResponse",
            await self.request("replay", reference, project=project, offsets=[*offsets] or None),
        )

    async def discard(
        self, reference: str, *, offsets: Iterable[int] = (), project: str | None = None
    ) -> api.datasets_and_events.AffectedCountResponse:
        """Discard the dead letters of a source or trigger, which are selected as for `replay`."""
        return cast(
            "api.datasets_and_events.AffectedCountResponse",
            await self.request("discard", reference, project=project, offsets=[*offsets]),
        )

    async def request(self, verb: Verb, reference: str, /, *, project: str | None = None, **fields: Any) -> Any:
        """Use any verb of a kind, as in `request("rotate", "pool/genomics", finish=True)`.

        Args:
            verb: A verb that the kind supports, such as `update` for a user or `ack` for an alert.
            reference: `KIND/NAME`, or `KIND` for a verb that takes no name, such as `create` for a token.
            project: The project, if it is not the default project.
            **fields: The query parameters or the body of the REST route. Those that are `None` are left out.

        Returns:
            The model of the route's response.
        """
        parsed = parse_reference(verb, reference)
        if is_api_token(parsed.name):  # Paths appear in logs.
            raise InvalidRequestError(
                "give the token's ID instead of its secret; `warrener auth tokens list` shows the IDs"
            )
        known = parsed.request_fields
        if "project" in known:
            fields["project"] = project
            project = None
        sent = {name: _to_json(value) for name, value in fields.items() if value is not None}
        if unknown := sent.keys() - known:
            raise InvalidRequestError(f"{verb} {parsed} does not take {' or '.join(sorted(unknown))}; omit it")
        if project is not None and parsed.kind.scope == "installation":
            raise InvalidRequestError(f"{verb} {parsed} concerns the whole installation; omit the project")
        if verb == "delete" or "by" in known:
            sent.setdefault("by", self._owner)
        method, segments = parsed.kind.get_route(parsed.verb, parsed.name)
        has_body = method not in ("GET", "DELETE")
        request = HttpRequest(
            method,
            build_path(*segments),
            {"project": project} | ({} if has_body else sent),
            sent if has_body else None,
            idempotent=parsed.operation.is_idempotent,
            # Before a run is resumed, workers may have to read all of its inputs.
            timeout_s=LARGE_TIMEOUT_S if (verb, parsed.kind.name) == ("resume", "run") else TIMEOUT_S,
        )
        return await self._send(load_model(parsed.operation.response), request)


def _to_json(value: Any) -> Json:
    return value.isoformat() if isinstance(value, datetime) else value
