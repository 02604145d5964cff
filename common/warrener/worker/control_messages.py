"""Handles control messages: heartbeat, log, file and restart requests, sensor checks and name conflicts."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING

import structlog

from warrener.broker.base import BrokerDelivery
from warrener.core.errors import (
    FailureCause,
    ForgedMessageError,
    InvalidMessageError,
    InvalidSettingsError,
    TaskFailedError,
    describe_error,
)
from warrener.messages.dispatches import DuplicateWorkerNotice
from warrener.messages.files import RUN_FILE_REQUEST_KIND
from warrener.messages.heartbeats import HeartbeatRequest
from warrener.messages.reports import FullLogPage, FullLogRequest
from warrener.messages.restarts import RestartRequest, RestartResponse
from warrener.messages.sensors import (
    SENSOR_CHECK_TIMEOUT_S,
    SensorCheck,
    SensorCheckRequest,
    SensorCheckResponse,
    SensorResult,
)
from warrener.messages.signing import SIGNATURE_HEADER
from warrener.runtime.messaging import decode_deliveries
from warrener.worker.executor import LogRetainingExecutor, RestartableExecutor, SensorExecutor, TaskExecutor
from warrener.worker.instance_context import WorkerInstanceContext
from warrener.worker.protocol.heartbeats import HeartbeatSender

if TYPE_CHECKING:
    from warrener.messages.run_files import RunFileRequest

MAX_CONCURRENT_LOG_REQUESTS = 4
"""The maximum number of requests for full logs that are handled concurrently."""
_MAX_CONCURRENT_FILE_REQUESTS = 64
_MAX_CONCURRENT_SENSOR_CHECKS = 64
_MAX_ERROR_LENGTH = 1_000

log = structlog.get_logger("warrener.worker")


class ControlMessageHandler:
    """Handles the control messages in a worker's inbox.

    `on_heartbeat_request` is called for each general heartbeat request, which suggests that a scheduler has just
    started.
    """

    def __init__(
        self,
        instance: WorkerInstanceContext,
        executor: TaskExecutor,
        heartbeats: HeartbeatSender,
        on_heartbeat_request: Callable[[], None],
    ) -> None:
        self._instance = instance
        self._executor = executor
        self._heartbeats = heartbeats
        self._heartbeat_request_callback = on_heartbeat_request
        self._active_log_requests = 0
        self._active_file_requests = 0
        self._active_sensor_checks = 0
        self._handled_tokens = deque[str](maxlen=1_000)
        self.duplicate_name_error = ""
        """The error with which this worker must exit because another worker has the same name, or an empty string."""

    def handle(self, delivery: BrokerDelivery) -> None:
        """Handle a control message."""
        if delivery.kind == FullLogRequest.KIND:
            self._schedule_log_reply(delivery)
        elif delivery.kind == RUN_FILE_REQUEST_KIND:
            self._schedule_file_reply(delivery)
        elif delivery.kind == SensorCheckRequest.KIND:
            self._schedule_sensor_checks(delivery)
        elif delivery.kind == RestartRequest.KIND:
            for restart in decode_deliveries([delivery], RestartRequest):
                if restart.worker == self._instance.identity.name:
                    self._instance.spawn(self._restart(restart))
        elif delivery.kind == DuplicateWorkerNotice.KIND:
            self._on_duplicate_name(delivery)
        elif delivery.kind == HeartbeatRequest.KIND:
            for request in decode_deliveries([delivery], HeartbeatRequest):
                self._on_heartbeat_request(request)

    def _on_heartbeat_request(self, request: HeartbeatRequest) -> None:
        if not request.describe:
            self._heartbeats.trigger()
            self._heartbeat_request_callback()
        elif self._instance.identity.name in request.describe:
            self._heartbeats.trigger_with_attributes()

    async def _restart(self, request: RestartRequest) -> None:
        response = RestartResponse(error="it serves no module of its own; only the workers of --app can restart")
        try:
            if isinstance(self._executor, RestartableExecutor):
                response = RestartResponse(functions=len(await self._executor.restart()))
        except InvalidSettingsError as error:
            response = RestartResponse(error=str(error)[:_MAX_ERROR_LENGTH])
        try:
            await self._instance.publisher.send_control(f"reply.{request.token}", response)
        except Exception:
            log.exception("cannot report the result of a restart")

    def _on_duplicate_name(self, delivery: BrokerDelivery) -> None:
        """Shut down if a scheduler reports a second worker with this name, because their replies would get mixed up."""
        for notice in decode_deliveries(self._filter_signed(delivery), DuplicateWorkerNotice):
            if notice.instance_id == self._instance.identity.instance_id:
                self.duplicate_name_error = (
                    f"WARRENER_WORKER: another worker named {self._instance.identity.name} "
                    f"is already running on {notice.host}, so this one is exiting. "
                    "Give each worker its own name and state directory"
                )
                self._instance.stopping.set()

    def _filter_signed(self, delivery: BrokerDelivery) -> list[BrokerDelivery]:
        try:
            self._instance.verifier.verify(delivery.body, str(delivery.headers.get(SIGNATURE_HEADER, "")))
        except ForgedMessageError as error:
            log.debug("ignored a message without a valid scheduler signature", kind=delivery.kind, reason=str(error))
            return []
        return [delivery]

    def _schedule_sensor_checks(self, delivery: BrokerDelivery) -> None:
        for request in decode_deliveries(self._filter_signed(delivery), SensorCheckRequest):
            is_new = (
                request.instance_id == self._instance.identity.instance_id and request.token not in self._handled_tokens
            )
            if (
                is_new
                and self._active_sensor_checks < _MAX_CONCURRENT_SENSOR_CHECKS
                and isinstance(self._executor, SensorExecutor)
            ):
                self._active_sensor_checks += 1
                self._handled_tokens.append(request.token)
                self._instance.spawn(self._run_sensor_checks(self._executor, request))

    async def _run_sensor_checks(self, executor: SensorExecutor, request: SensorCheckRequest) -> None:
        try:
            response = SensorCheckResponse(
                results=await asyncio.gather(*(run_sensor_check(executor, check) for check in request.checks))
            )
            await self._instance.publisher.send_control(f"reply.{request.token}", response)
        except Exception:
            log.exception("cannot send sensor results, the scheduler will repeat the checks")
        finally:
            self._active_sensor_checks -= 1

    def _schedule_file_reply(self, delivery: BrokerDelivery) -> None:
        from warrener.messages.run_files import RunFileRequest

        for request in decode_deliveries([delivery], RunFileRequest):
            is_accepted = (
                request.to == self._instance.identity.name
                and self._active_file_requests < _MAX_CONCURRENT_FILE_REQUESTS
            )
            if is_accepted and isinstance(self._executor, LogRetainingExecutor):
                self._active_file_requests += 1
                self._instance.spawn(self._send_file_response(self._executor, request))

    async def _send_file_response(self, executor: LogRetainingExecutor, request: RunFileRequest) -> None:
        try:
            page = await executor.answer_file_request(request)
            await self._instance.publisher.send_control(f"reply.{request.token}", page)
        except Exception:
            log.exception("cannot answer a request about files, the gateway will ask another worker")
        finally:
            self._active_file_requests -= 1

    def _schedule_log_reply(self, delivery: BrokerDelivery) -> None:
        # Excess requests are dropped. The gateway retries if it gets no response.
        if self._active_log_requests < MAX_CONCURRENT_LOG_REQUESTS:
            self._active_log_requests += 1
            self._instance.spawn(self._send_log_page(delivery))

    async def _send_log_page(self, delivery: BrokerDelivery) -> None:
        """Send a gateway the requested page of a full log. The log may have to be copied first."""
        try:
            for request in decode_deliveries([delivery], FullLogRequest):
                if request.worker == self._instance.identity.name and isinstance(self._executor, LogRetainingExecutor):
                    page = await self._executor.read_full_log(request.ref, request.start)
                    await self._instance.publisher.send_control(
                        f"reply.{request.token}", page or FullLogPage(available=False)
                    )
        except InvalidMessageError as error:
            log.debug("invalid log request or response", reason=str(error))
        except Exception as error:
            log.exception("executor failed to read a full log", error=str(error))
        finally:
            self._active_log_requests -= 1


async def run_sensor_check(executor: SensorExecutor, check: SensorCheck) -> SensorResult:
    """Run a sensor check with a timeout, and convert any error into a result."""
    try:
        async with asyncio.timeout(SENSOR_CHECK_TIMEOUT_S):
            return await executor.check_sensor(check)
    except TimeoutError:
        return SensorResult(state="down", message=f"no response within {SENSOR_CHECK_TIMEOUT_S:g} s")
    except TaskFailedError as error:
        return SensorResult(state="rejected" if error.cause is FailureCause.REJECTED else "down", message=str(error))
    except Exception as error:  # noqa: BLE001 - adapters are third-party code
        return SensorResult(state="down", message=describe_error(error))
