"""Runs the conformance suites for job hosts and stores against the worker's own host and an SSH host."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from tests.contract.suites.stores import ContentStoreTestSuite, Damage
from tests.contract.suites.targets import JobHostTestSuite
from tests.support.servers.sshd import SshServer
from tests.support.ssh import make_ssh_settings
from warrener.files.base import ContentStore, JobHost
from warrener.files.local_access import LocalAccess
from warrener.files.run_files import SiteFiles
from warrener.files.workspace import open_store
from warrener.fs.site_layout import SiteLayout
from warrener.targets.base import Target
from warrener.targets.local import LocalTarget
from warrener.targets.provider import TargetProvider
from warrener.worker.startup import get_site
from warrener.worker.targets import create_provider
from warrener_services.job_submission.factory import open_remote_host
from warrener_services.job_submission.files.local_host import LocalJobHost


class TestLocalJobHost(JobHostTestSuite):
    @pytest.fixture
    def host(self, tmp_path: Path) -> Iterator[JobHost]:
        return LocalJobHost(SiteLayout("local", tmp_path / "site"), LocalAccess())

    @pytest.fixture
    def target(self, host: JobHost) -> Target:
        return LocalTarget(host.site.attempts_dir)


class _SshFixtures:
    @pytest.fixture
    async def provider(self, sshd: SshServer, tmp_path: Path) -> AsyncIterator[TargetProvider]:
        async with create_provider(make_ssh_settings(tmp_path, sshd)) as provider:
            yield provider

    @pytest.fixture
    async def target(self, provider: TargetProvider) -> Target:
        return await provider.create_target()

    @pytest.fixture
    async def host(self, provider: TargetProvider, target: Target) -> AsyncIterator[JobHost | None]:
        async with open_remote_host(provider, target, SiteFiles(get_site(provider.settings))) as host:
            yield host


class TestSshJobHost(_SshFixtures, JobHostTestSuite):
    pass


class TestSshStore(_SshFixtures, ContentStoreTestSuite):
    @pytest.fixture
    def store(self, host: JobHost) -> ContentStore:
        return host.get_store("first")

    @pytest.fixture
    def other_store(self, host: JobHost) -> ContentStore:
        return host.get_store("second")

    @pytest.fixture
    def damage(self, host: JobHost) -> Damage:
        async def damage(key: str, content: bytes) -> None:
            (path := open_store(host.site, "first").get_path(key)).chmod(0o600)
            path.write_bytes(content)

        return damage


@pytest.mark.slow
class TestRelayedStore(TestSshStore):
    @pytest.fixture
    def store(self, provider: TargetProvider, host: JobHost) -> ContentStore | None:
        return SiteFiles(get_site(provider.settings)).open_store("first", host.get_store("first").name)
