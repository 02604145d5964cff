"""The client of the commands that only read runs: `status`, `runs`, `logs` and `why`.

Importing and building the API's models would make them about a third slower. `RunReader` runs the methods of
`Client`, but returns each response as a `JsonView`, which has the fields of the model and none of its methods.
"""

from __future__ import annotations

from datetime import datetime
from typing import Any, Self

from warrener.client.blocking import BlockingWrapper, blocking
from warrener.client.blocking_connection import BlockingGatewayConnection
from warrener.client.endpoints.run_queries import RunQueryApi
from warrener.client.gateway_address import GatewayAddress
from warrener.client.responses import OVERLOAD_TIMEOUT_S
from warrener.config.target_address import read_display_names
from warrener.core.errors import GatewayUnavailableError
from warrener.formats.json_utils import Json

_TIME_FIELDS = frozenset({"at", "logical_time", "not_before", "searched_until"})
"""The fields that hold timestamps, in addition to those whose names end with `_at`."""
_DATA_FIELDS = frozenset(
    {"approval_fields", "counts", "detail", "exception", "output", "param_summary", "params", "spec"}
)
"""The fields that hold plain JSON. In any other field, an object is a nested model."""
_MAP_FIELD = "results"
"""The exception, which has a model for each task."""


class JsonView:
    """A response whose fields are attributes. A member of an enum is a plain string, so compare it with `==`."""

    def __init__(self, fields: Json) -> None:
        self._fields = fields

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        try:
            value = self._fields[name]
            if isinstance(value, str) and (name.endswith("_at") or name in _TIME_FIELDS):
                return datetime.fromisoformat(value)
        except (KeyError, TypeError, ValueError):
            raise GatewayUnavailableError(
                f"the response is not a valid gateway response: {name} is missing or invalid"
            ) from None
        if name == _MAP_FIELD and isinstance(value, dict):
            return {key: JsonView(item) for key, item in value.items()}
        return value if name in _DATA_FIELDS else _wrap(value)

    def model_dump(self, *, mode: str) -> Json:
        """Return the response as JSON, like the method of a model."""
        assert mode == "json"
        return _unwrap(self)


def _wrap(value: Json) -> Any:
    if isinstance(value, list):
        return [*map(_wrap, value)]
    return JsonView(value) if isinstance(value, dict) else value


def _unwrap(value: Any) -> Json:
    """Undo `_wrap`. A page that was merged from several responses contains views."""
    if isinstance(value, JsonView):
        return {name: _unwrap(field) for name, field in value._fields.items()}
    return [*map(_unwrap, value)] if isinstance(value, list) else value


class _JsonRunQueryApi(RunQueryApi):
    def _parse(self, model: str, body: Json) -> JsonView:
        if not isinstance(body, dict):
            super()._parse(model, body)  # This raises the usual error.
        return JsonView(body)


class RunReader(BlockingWrapper[RunQueryApi]):
    """A blocking client that only reads runs, tasks and logs."""

    def __init__(self, address: GatewayAddress) -> None:
        self._session = address.session
        self._connection = BlockingGatewayConnection(address, OVERLOAD_TIMEOUT_S, None)
        super().__init__(_JsonRunQueryApi(self._connection))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._connection.close()

    def read_display_names(self) -> dict[str, str]:
        """Return the text to show for the targets and workers of a local server. Call this after a request."""
        remote = self._connection.remote
        if remote is not None and remote.attached is not None:
            return remote.attached.display_names
        return read_display_names(self._session.state_dir) if self._session and self._session.state_dir else {}

    list_runs = blocking(RunQueryApi.list_runs)
    get_status = blocking(RunQueryApi.get_status)
    list_dependencies = blocking(RunQueryApi.list_dependencies)
    explain_run = blocking(RunQueryApi.explain_run)
    list_tasks = blocking(RunQueryApi.list_tasks)
    get_task = blocking(RunQueryApi.get_task)
    explain_task = blocking(RunQueryApi.explain_task)
    get_log_page = blocking(RunQueryApi.get_log_page)
    get_full_log_page = blocking(RunQueryApi.get_full_log_page)
