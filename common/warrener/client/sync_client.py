"""The blocking client for the gateway. For asyncio, use `AsyncClient`.

    from warrener import Client

    with Client() as client:
        run = client.submit("plots.yaml", params={"day": "2026-11-21"}, key="plots-2026-11-21")
        run.wait(timeout=600)
        print(run.outputs())

By default, the client connects to the configured gateway, or else to a server on this host.
See docs/reference/configuration.md.
Submitting again with the same owner and key returns the same run. The client retries idempotent requests automatically,
and backs off while the gateway is overloaded.

The methods are the coroutines of `AsyncClient`, running over a `BlockingGatewayConnection`. Because that connection
never suspends them, each call finishes in the calling thread without an event loop. The client therefore works in any
thread and inside a running event loop, and Ctrl-C interrupts it like any other blocking code.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import timedelta
from functools import cache, wraps
from threading import Lock
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar

from warrener.api.runs import RunCommandResponse, RunDetailView, SubmittedRun
from warrener.client.blocking import BlockingWrapper, blocking, get_result
from warrener.client.blocking_connection import BlockingGatewayConnection
from warrener.client.connection import BusyCallback
from warrener.client.endpoints.admin import AdminApi, UserApi
from warrener.client.endpoints.calls import AsyncCall, CallApi
from warrener.client.endpoints.datasets_and_events import DatasetAndEventApi
from warrener.client.endpoints.objects import ObjectApi
from warrener.client.endpoints.runs import AsyncRun
from warrener.client.endpoints.schedules import ScheduleApi
from warrener.client.gateway_address import GatewayAddress, resolve_gateway_address
from warrener.client.responses import OVERLOAD_TIMEOUT_S
from warrener.core.errors import ClientClosedError, WarrenerError

if TYPE_CHECKING:  # These modules are imported on first use, because most CLI commands do not need them.
    from warrener.client.async_client import AsyncClient
    from warrener.client.blocking_function_calls import CallFuture, FunctionCallThread
    from warrener.client.remote_function import PreparedCall, WorkerFunction


if TYPE_CHECKING:
    import typing_extensions

    R_co = typing_extensions.TypeVar("R_co", covariant=True, default=Any)
else:
    R_co = TypeVar("R_co", covariant=True)  # Python 3.11 has no defaults for type variables.


class Run(BlockingWrapper[AsyncRun], Generic[R_co]):
    """A handle for a run that the gateway has accepted.

    Attributes:
        id: The ID of the run.
        key: The run's idempotency key.
        new: Whether this submission created the run. It is false if a run with the same key already existed.
        note: A description of how the existing run differs from this submission, or a warning.
    """

    def __init__(self, run: AsyncRun) -> None:
        super().__init__(run)
        self.id = run.id
        self.key = run.key
        self.new = run.new
        self.note = run.note

    def __repr__(self) -> str:
        return f"Run({self.id!r}, key={self.key!r})"

    def _get_cells(self) -> Mapping[str, object]:
        return self._wrapped._get_cells()  # noqa: SLF001

    def _repr_html_(self) -> str:
        """Show the run's current state in a notebook, or only the handle if the state cannot be read."""
        try:
            return get_result(self._wrapped._render_status())  # noqa: SLF001
        except WarrenerError:
            return self._wrapped._repr_html_()

    status = blocking(AsyncRun.status)
    wait = blocking(AsyncRun.wait)
    if TYPE_CHECKING:

        def result(self, timeout: timedelta | float | None = None) -> R_co: ...

    else:
        result = blocking(AsyncRun.result)
    outputs = blocking(AsyncRun.outputs)
    logs = blocking(AsyncRun.logs)
    cancel = blocking(AsyncRun.cancel)
    explain = blocking(AsyncRun.explain)

    def rerun(self, *, choose: Sequence[str] = (), variables: Mapping[str, str] | None = None) -> RunCommandResponse:
        """Run the failed and cancelled tasks again in a linked run, to which this handle then refers.

        The arguments are those of `Client.rerun`.
        """
        response = get_result(self._wrapped.rerun(choose=choose, variables=variables))
        self.id = response.id
        self.key = response.key
        return response

    def watch(self) -> Iterator[RunDetailView]:
        """Yield the run's current state, and then its state after each change, until it has finished."""
        updates = self._wrapped.watch()
        with suppress(StopAsyncIteration):
            while True:
                yield get_result(anext(updates))


class Call(BlockingWrapper[AsyncCall], Generic[R_co]):
    """A handle for a stored call. It holds no connection, and the call continues without it.

    Attributes:
        id: The ID of the call, which is also that of its run. After a rerun, the methods describe that.
        new: Whether this submission has stored the call. It is false if its key had been used before.
    """

    def __init__(self, call: AsyncCall) -> None:
        super().__init__(call)
        self.id = call.id
        self.new = call.new

    def __repr__(self) -> str:
        return f"Call({self.id!r})"

    state = blocking(AsyncCall.state)
    status = blocking(AsyncCall.status)
    progress = blocking(AsyncCall.progress)
    wait_reason = blocking(AsyncCall.wait_reason)
    if TYPE_CHECKING:

        def result(self, timeout: timedelta | float | None = None) -> R_co: ...

    else:
        result = blocking(AsyncCall.result)
    exception = blocking(AsyncCall.exception)
    logs = blocking(AsyncCall.logs)
    cancel = blocking(AsyncCall.cancel)


class _CombinedClientApi(CallApi[Run, Call], AdminApi, DatasetAndEventApi, ScheduleApi, UserApi, ObjectApi):
    """The coroutines that `Client` wraps."""

    def _create_handle(self, run: SubmittedRun, *, is_python: bool = False) -> Run:
        return Run(AsyncRun(self, self._connection, run, is_python=is_python))

    @wraps(CallApi.get_call)
    async def get_call(self, call: str) -> Call:
        eager_calls = sys.modules.get("warrener.client.eager_calls")  # Only a program that makes calls imports it.
        found: Call | None = eager_calls and eager_calls.find_eager_call(call)  # type: ignore[assignment]
        return found or await super().get_call(call)

    def _create_call(self, call: AsyncCall) -> Call:
        return Call(call)


class Client(BlockingWrapper[_CombinedClientApi]):
    """A blocking client for the gateway. It is safe to use from several threads, and in forked processes."""

    def __init__(
        self,
        gateway: str | GatewayAddress | None = None,
        *,
        token: str | None = None,
        project: str | None = None,
        profile: str | None = None,
        overload_timeout_s: float = OVERLOAD_TIMEOUT_S,
        on_busy: BusyCallback | None = None,
    ) -> None:
        """Create a client. It connects to the gateway on first use.

        Args:
            gateway: The gateway's address, as `unix:/path` or an HTTP or HTTPS URL. The default is the configured
                gateway, or else a running `warrener up`, or else the embedded server of the project in or above the
                current directory. That server is started on demand, and keeps running until the runs that this client
                submits have finished.
            token: An API token, or the gateway's own token. The default is the setting `token`, or else the token
                that `warrener auth login` has stored.
            project: The project of the requests that name none. The default is the setting `project`.
            profile: The profile of `warrener.toml` to use. The default is `WARRENER_PROFILE`.
            overload_timeout_s: How many seconds to keep retrying a request while the gateway is overloaded. After that,
                the method raises `OverloadedError`.
            on_busy: Called before each such retry, with the error and the seconds that the client will wait.
        """
        address = resolve_gateway_address(gateway, token, profile).select_project(project)

        def create_async_client() -> AsyncClient:
            from warrener.client.async_client import AsyncClient

            return AsyncClient(address, overload_timeout_s=overload_timeout_s, on_busy=on_busy)

        self._connection = BlockingGatewayConnection(address, overload_timeout_s, on_busy)
        super().__init__(_CombinedClientApi(self._connection))
        self._create_async_client = create_async_client
        self._thread: FunctionCallThread | None = None
        self._is_closed = False
        self._start_lock = Lock()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def is_embedded(self) -> bool:
        """Whether the client's requests have gone to an embedded server, which runs only while it is needed."""
        return self._connection.is_embedded

    @property
    def has_api_token(self) -> bool:
        """Whether the client authenticates as a user, and not as the built-in administrator."""
        return self._connection.has_api_token

    def close(self) -> None:
        """Close the client's connections, once its function calls are stored. Their runs continue.

        Raises:
            WarrenerError: That of a call of an `AsyncClient` that could not be stored, and that nobody has awaited.
        """
        with self._start_lock:
            thread, self._thread, self._is_closed = self._thread, None, True
        if thread is not None:
            thread.close()
        self._connection.close()

    # Users and projects
    get_identity = blocking(_CombinedClientApi.get_identity)
    set_default_project = blocking(_CombinedClientApi.set_default_project)
    leave_project = blocking(_CombinedClientApi.leave_project)
    list_project_members = blocking(_CombinedClientApi.list_project_members)
    set_project_member = blocking(_CombinedClientApi.set_project_member)
    remove_project_member = blocking(_CombinedClientApi.remove_project_member)

    # Runs and tasks
    submit = blocking(_CombinedClientApi.submit)
    submit_many = blocking(_CombinedClientApi.submit_many)
    dry_run = blocking(_CombinedClientApi.dry_run)
    get_run = blocking(_CombinedClientApi.get_run)
    list_runs = blocking(_CombinedClientApi.list_runs)
    has_finished = blocking(_CombinedClientApi.has_finished)
    get_status = blocking(_CombinedClientApi.get_status)
    get_deleted_run = blocking(_CombinedClientApi.get_deleted_run)
    get_outputs = blocking(_CombinedClientApi.get_outputs)
    get_output = blocking(_CombinedClientApi.get_output)
    list_files = blocking(_CombinedClientApi.list_files)
    get_task_inputs = blocking(_CombinedClientApi.get_task_inputs)
    get_file_origin = blocking(_CombinedClientApi.get_file_origin)
    get_run_directory = blocking(_CombinedClientApi.get_run_directory)
    locate_file = blocking(_CombinedClientApi.locate_file)
    download_file = blocking(_CombinedClientApi.download_file)
    cancel = blocking(_CombinedClientApi.cancel)
    cancel_many = blocking(_CombinedClientApi.cancel_many)
    rerun = blocking(_CombinedClientApi.rerun)
    rerun_many = blocking(_CombinedClientApi.rerun_many)
    change = blocking(_CombinedClientApi.change)
    skip = blocking(_CombinedClientApi.skip)
    approve = blocking(_CombinedClientApi.approve)
    drive = blocking(_CombinedClientApi.drive)
    check_inputs = blocking(_CombinedClientApi.check_inputs)
    throttle = blocking(_CombinedClientApi.throttle)
    delete_run = blocking(_CombinedClientApi.delete_run)
    get_usage = blocking(_CombinedClientApi.get_usage)
    clean = blocking(_CombinedClientApi.clean)
    list_dependencies = blocking(_CombinedClientApi.list_dependencies)
    explain_run = blocking(_CombinedClientApi.explain_run)
    list_tasks = blocking(_CombinedClientApi.list_tasks)
    list_all_tasks = blocking(_CombinedClientApi.list_all_tasks)
    get_stats = blocking(_CombinedClientApi.get_stats)
    get_params = blocking(_CombinedClientApi.get_params)
    get_graph = blocking(_CombinedClientApi.get_graph)
    get_timeline = blocking(_CombinedClientApi.get_timeline)
    get_resources = blocking(_CombinedClientApi.get_resources)
    get_task = blocking(_CombinedClientApi.get_task)
    get_task_dependencies = blocking(_CombinedClientApi.get_task_dependencies)
    explain_task = blocking(_CombinedClientApi.explain_task)
    get_logs = blocking(_CombinedClientApi.get_logs)
    get_log_page = blocking(_CombinedClientApi.get_log_page)
    get_full_log_page = blocking(_CombinedClientApi.get_full_log_page)

    # Objects that are addressed as KIND/NAME
    get = blocking(_CombinedClientApi.get)
    list_workers = blocking(_CombinedClientApi.list_workers)
    restart_workers = blocking(_CombinedClientApi.restart_workers)
    request = blocking(_CombinedClientApi.request)
    apply = blocking(_CombinedClientApi.apply)
    delete = blocking(_CombinedClientApi.delete)
    pause = blocking(_CombinedClientApi.pause)
    resume = blocking(_CombinedClientApi.resume)
    list_history = blocking(_CombinedClientApi.list_history)
    replay = blocking(_CombinedClientApi.replay)
    discard = blocking(_CombinedClientApi.discard)

    # Administration
    get_health = blocking(_CombinedClientApi.get_health)
    get_login_options = blocking(AdminApi.get_login_options)
    create_login_token = blocking(AdminApi.create_login_token)
    create_login_url = blocking(AdminApi.create_login_url)
    get_overview = blocking(_CombinedClientApi.get_overview)
    list_host_failures = blocking(_CombinedClientApi.list_host_failures)
    list_dead_letter_reasons = blocking(_CombinedClientApi.list_dead_letter_reasons)

    # Datasets and events
    announce = blocking(_CombinedClientApi.announce)
    announce_many = blocking(_CombinedClientApi.announce_many)
    get_provenance = blocking(_CombinedClientApi.get_provenance)
    signal = blocking(_CombinedClientApi.signal)
    ingest = blocking(_CombinedClientApi.ingest)
    complete = blocking(_CombinedClientApi.complete)
    list_cache_entries = blocking(_CombinedClientApi.list_cache_entries)
    invalidate_cache = blocking(_CombinedClientApi.invalidate_cache)
    poll_events = blocking(_CombinedClientApi.poll_events)

    # Deployed workflows, schedules and backfills
    list_workflows = blocking(_CombinedClientApi.list_workflows)
    get_workflow = blocking(_CombinedClientApi.get_workflow)
    start_run = blocking(_CombinedClientApi.start_run)
    deploy = blocking(_CombinedClientApi.deploy)
    get_workflow_state = blocking(_CombinedClientApi.get_workflow_state)
    clear_workflow_state = blocking(_CombinedClientApi.clear_workflow_state)
    undeploy = blocking(_CombinedClientApi.undeploy)
    list_schedules = blocking(_CombinedClientApi.list_schedules)
    get_schedule = blocking(_CombinedClientApi.get_schedule)
    trigger = blocking(_CombinedClientApi.trigger)
    list_occurrences = blocking(_CombinedClientApi.list_occurrences)
    create_backfill = blocking(_CombinedClientApi.create_backfill)

    # Uploads
    prepare = blocking(_CombinedClientApi.prepare)
    upload_workflow = blocking(_CombinedClientApi.upload_workflow)
    _synchronize = blocking(_CombinedClientApi._synchronize)  # noqa: SLF001
    seal_state_key = blocking(_CombinedClientApi.seal_state_key)
    upload = blocking(_CombinedClientApi.upload)
    find_missing_uploads = blocking(_CombinedClientApi.find_missing_uploads)
    get_upload = blocking(_CombinedClientApi.get_upload)

    # Function calls
    submit_call = blocking(_CombinedClientApi.submit_call)
    store_prepared_call = blocking(_CombinedClientApi.store_prepared_call)
    get_call = blocking(_CombinedClientApi.get_call)

    def call(self, function: WorkerFunction, /, *args: Any, **kwargs: Any) -> CallFuture:
        """Call a function on a user's own worker, for example `client.call("images.thumbnail", path="a.png")`.

        The call is stored when this method returns. Otherwise it raises an error of `submit_call`.

        Args:
            function: A task that has the option `worker`, or its name as `app.function`.
            *args: Its positional arguments.
            **kwargs: Its keyword arguments, and the options `once` and `task` of `submit_call`, unless the task has a
                parameter of that name. The values of a call by name must be JSON.

        Returns:
            A `concurrent.futures.Future` for the function's return value, whose `id` is for `get_call`. If the function
            fails, the future raises `TaskFailedError` with the cause and the message. Cancelling the future cancels the
            call, but a timeout of a blocking `result()` does not.
        """
        from warrener.client.remote_function import prepare_call, split_options

        kwargs, options = split_options(function, kwargs, "once", "task")
        return self._get_call_thread().call(prepare_call(function, args, kwargs, **options))

    def map(self, function: WorkerFunction, /, *args: Iterable[Any], **kwargs: Any) -> Iterator[Any]:
        """Call a function once for each set of argument values, and yield the results in order.

        An example is `client.map("images.thumbnail", path=paths, size=itertools.repeat(64))`. The calls are sent in
        bulk, as the results are iterated.

        Args:
            function: A task that has the option `worker`, or its name as `app.function`.
            *args: One iterable of values per positional argument. The calls stop when the shortest iterable ends.
            **kwargs: The same for keyword arguments. The options are those of `call`, and `in_flight`, the maximum
                number of calls whose results have not been yielded yet, which is 1,000 by default.

        Raises:
            TaskFailedError: During iteration, for the first call that failed. The remaining calls are cancelled.
        """
        from warrener.client.remote_function import prepare_map

        return self._get_call_thread().map(*prepare_map(function, args, kwargs))

    def _store_call(self, call: PreparedCall) -> str:
        return get_result(self._wrapped._store_call(call)).id  # noqa: SLF001

    def _get_call_thread(self) -> FunctionCallThread:
        from warrener.client.blocking_function_calls import FunctionCallThread

        with self._start_lock:
            if self._is_closed:
                raise ClientClosedError
            if self._thread is None:
                self._thread = FunctionCallThread(self._create_async_client, self._store_call)
            return self._thread


@cache
def get_shared_client() -> Client:
    """Return the client with the default settings that `delay` uses in this process."""
    return Client()
