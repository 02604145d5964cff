"""The conformance suite for the adapters of external systems."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from uuid import uuid4

import pytest

from warrener.core.errors import TaskFailedError
from warrener.external.base import ExternalJobAdapter, ExternalJobRequest, LaunchedExternalJob, validate_output
from warrener.formats.json_utils import Json
from warrener.messages.sensors import SensorResult

AdapterFactory = Callable[[], ExternalJobAdapter]


class ExternalAdapterTestSuite:
    """Tests that an adapter keeps the contract of `ExternalJobAdapter`, against a real or simulated external system.

    Override the fixtures `create_adapter`, `short_job_args` and `long_job_args`. Each call goes to a new adapter,
    because in production any worker may be asked about any job.

    Attributes:
        timeout_s: How long a short job or a cancellation may take.
        poll_interval_s: The time between two polls.
    """

    timeout_s = 30.0
    poll_interval_s = 0.05

    @pytest.fixture
    def create_adapter(self) -> AdapterFactory:
        """Return a function that creates a new adapter for the same external system."""
        raise NotImplementedError

    @pytest.fixture
    def short_job_args(self) -> Mapping[str, Json]:
        """Return the arguments of a job that succeeds soon."""
        raise NotImplementedError

    @pytest.fixture
    def long_job_args(self) -> Mapping[str, Json]:
        """Return the arguments of a job that runs until the test cancels it."""
        raise NotImplementedError

    def test_job_succeeds_with_storable_output(
        self, create_adapter: AdapterFactory, short_job_args: Mapping[str, Json]
    ) -> None:
        job = _launch(create_adapter, short_job_args)
        result = asyncio.run(self._poll_until_ended(create_adapter, job))
        assert result.state == "succeeded"
        validate_output(result.output)
        assert asyncio.run(create_adapter().poll(job)) == result, "the result must stay available for a repeated poll"

    def test_key_identifies_job(self, create_adapter: AdapterFactory, short_job_args: Mapping[str, Json]) -> None:
        key = uuid4().hex
        first, repeated = (_launch(create_adapter, short_job_args, key) for _ in range(2))
        other = _launch(create_adapter, short_job_args)
        for job in (first, other):
            asyncio.run(self._poll_until_ended(create_adapter, job))
        assert first.id == repeated.id != other.id

    def test_cancel_ends_job(self, create_adapter: AdapterFactory, long_job_args: Mapping[str, Json]) -> None:
        job = _launch(create_adapter, long_job_args)
        before = asyncio.run(create_adapter().poll(job))
        after = asyncio.run(self._poll_until_ended(create_adapter, job, cancel=True))
        assert before.state == "running"
        assert after.state in ("failed", "absent")

    async def _poll_until_ended(
        self, create_adapter: AdapterFactory, job: LaunchedExternalJob, *, cancel: bool = False
    ) -> SensorResult:
        async with asyncio.timeout(self.timeout_s):
            while True:
                if cancel:
                    with suppress(TaskFailedError):  # A system may refuse to cancel a job that has just ended.
                        await create_adapter().cancel(job)
                if (result := await create_adapter().poll(job)).state != "running":
                    return result
                await asyncio.sleep(self.poll_interval_s)


def _launch(create_adapter: AdapterFactory, args: Mapping[str, Json], key: str = "") -> LaunchedExternalJob:
    """Launch a job, and return it as it would be read back from the database."""
    request = ExternalJobRequest(key or uuid4().hex, "default", args, token=uuid4().hex, callback="")
    job = asyncio.run(create_adapter().launch(request))
    assert job is not None, "this suite is for adapters whose jobs can be polled"
    return LaunchedExternalJob.model_validate_json(job.model_dump_json())
