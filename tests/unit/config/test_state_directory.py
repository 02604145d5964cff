"""Tests for finding and locking a state directory, and for the control socket that keeps an embedded server alive."""

from __future__ import annotations

import asyncio
import math
import os
import shutil
import socket
import subprocess
import sys
from collections.abc import AsyncIterator, Collection, Iterator
from contextlib import asynccontextmanager, closing
from pathlib import Path

import pytest

from warrener.client.fingerprint import compute_fingerprint
from warrener.client.local_server import _list_shared_states
from warrener.client.requests import HttpRequest
from warrener.config import state_directory as states
from warrener.core.concurrency import cancel_and_wait
from warrener.core.errors import InvalidSettingsError
from warrener.local.embedded import connect
from warrener.targets.host_checks import get_base_env
from warrener_services.cli.launch.control import ControlServer


@pytest.fixture
def state(tmp_path: Path) -> Path:
    """Provide a project's state directory, whose path is too long for a socket."""
    states.create_state_dir(path := tmp_path / ("long" * 40) / ".warrener")
    return path


@pytest.fixture
def claim(state: Path) -> Iterator[states.ServerClaim]:
    with states.hold_start_lock(state):
        taken = states.claim_server(state, "embedded")
    yield taken
    taken.release()
    taken.close()


def test_project_is_found_from_below_if_a_server_has_used_it_and_user_owns_it(
    state: Path, claim: states.ServerClaim, monkeypatch: pytest.MonkeyPatch
) -> None:
    (below := state.parent / "below").mkdir()
    (below / ".warrener").mkdir()  # Another tool's directory, such as the one that this repository's scripts use.
    assert states.find_project_state(below) == state
    assert "/*" in (state / ".gitignore").read_text().splitlines()
    monkeypatch.setattr(os, "geteuid", lambda: 54321)
    assert states.find_project_state(below) is None
    with pytest.raises(InvalidSettingsError, match="belongs to another user"):
        states.create_state_dir(state)
    with pytest.raises(PermissionError):
        states.connect_to_control_socket(claim.record)


@pytest.mark.parametrize("name", [".warrener", "named-in-toml"])
def test_state_directory_from_cloned_repository_is_rejected_until_it_is_made_private(tmp_path: Path, name: str) -> None:
    (state := tmp_path / name).mkdir()
    state.chmod(0o755)
    (state / "warrener.db").symlink_to(tmp_path / "victim")
    (tmp_path / "warrener.toml").write_text(f"state = '{name}'" if name != ".warrener" else "")
    with pytest.MonkeyPatch.context() as patch:
        patch.delenv("WARRENER_STATE", raising=False)
        patch.setenv("HOME", str(tmp_path))
        for _ in range(2):
            with pytest.raises(InvalidSettingsError, match="chmod 700"), connect(tmp_path, read_only=True):
                pass
    assert not (tmp_path / "victim").exists()
    state.chmod(0o700)
    states.create_state_dir(state, is_named_by_project=True)


def test_sockets_are_private_and_outside_the_state_directory(state: Path, claim: states.ServerClaim) -> None:
    assert (found := states.connect_to_server(state)) is not None
    assert found[0] == claim.record
    assert Path(claim.record.socket_dir).stat().st_mode & 0o077 == 0
    assert not any(path.is_socket() for path in state.rglob("*"))
    claim.release()
    assert states.connect_to_server(state) is None
    assert not Path(claim.record.socket_dir).exists()


def test_copy_of_project_in_use_gets_its_own_server(state: Path, claim: states.ServerClaim, tmp_path: Path) -> None:
    copy = shutil.copytree(state, tmp_path / "copy/.warrener")
    assert states.connect_to_server(copy) is None
    own = states.claim_server(copy, "embedded")
    own.release()
    own.close()
    assert states.connect_to_control_socket(claim.record)


def test_server_on_other_host_is_refused_even_if_its_lock_is_not_visible(
    state: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(states, "_OTHER_HOST_TIMEOUT_S", 0)
    with states.hold_start_lock(state), monkeypatch.context() as patch:
        patch.setattr("warrener.config.state_directory.get_host_name", lambda: "node7")
        theirs = states.claim_server(state, "embedded")
    with pytest.raises(states.ServerOnOtherHostError, match=r"on the host node7; .* `warrener down`$"):
        states.connect_to_server(state)
    theirs.close()  # The lock is free, as after a crash or on a mount with `nolock`.
    with pytest.raises(states.ServerOnOtherHostError, match="try again in"):
        states.connect_to_server(state)
    os.utime(state / states.SERVER_LOCK, (0, 0))
    assert states.connect_to_server(state) is None
    ours = states.claim_server(state, "embedded")
    assert not Path(theirs.record.socket_dir).exists()
    ours.release()
    ours.close()


@asynccontextmanager
async def serve(claim: states.ServerClaim, state: Path, unfinished: set[str]) -> AsyncIterator[ControlServer]:
    """Run a server without services, which never reaches its idle timeout."""
    control = ControlServer(claim, state)

    async def has_unfinished(runs: Collection[str] | None) -> bool:
        return bool(unfinished if runs is None else unfinished.intersection(runs))

    async def has_work_left() -> bool:
        return bool(unfinished)

    async def has_only_calls() -> bool:
        return not unfinished

    async def alternate() -> None:
        while slots := await control.wait_for_work(has_work_left, math.inf, {"slots": 0}):
            await control.wait_until_done(has_unfinished, has_only_calls, {"slots": slots})
            while await control.wait_with_idle_services(has_work_left, math.inf, {"slots": 0}) == slots:
                await control.wait_until_done(has_unfinished, has_only_calls, {"slots": slots})
        for client in control._clients:
            client.socket.shutdown(socket.SHUT_RDWR)

    tasks = [asyncio.create_task(control.serve()), asyncio.create_task(alternate())]
    try:
        yield control
    finally:
        await cancel_and_wait(*tasks)


async def ask(client: states.ControlConnection, **message: object) -> object:
    client.send(**message)
    return await asyncio.to_thread(client.wait_for_message)


async def test_scheduler_runs_for_its_clients_and_then_for_detached_runs(
    claim: states.ServerClaim, state: Path
) -> None:
    reader, first, last = (states.connect_to_control_socket(claim.record) for _ in range(3))
    async with serve(claim, state, unfinished := {"kept", "other"}):
        assert await ask(reader, open=0) == {"slots": 0, "notice": ""}
        assert await ask(first, open=3) == await ask(last, open=5) == {"slots": 3, "notice": ""}
        assert await ask(first, leave=True) == await ask(last, keep=["kept"], leave=True) == {"stays": True}
        assert await ask(reader, open=0) == {"slots": 3, "notice": ""}
        unfinished.remove("kept")
        assert await ask(reader, open=0) == {"slots": 0, "notice": ""}


@pytest.mark.parametrize(
    ("other", "granted"),
    [
        ([{"open": 1}, {"leave": True}], {"unused", "idle", "detached"}),
        ([{"open": 0}], {"idle", "detached"}),
        ([{"open": 1, "keep": []}, {"leave": True}], {"detached"}),
        ([{"open": 1}], set()),
    ],
)
@pytest.mark.parametrize("condition", ["unused", "idle", "detached"])
async def test_server_makes_way_only_if_the_condition_holds(
    claim: states.ServerClaim,
    state: Path,
    other: list[dict[str, object]],
    granted: set[str],
    condition: states.StopCondition,
) -> None:
    client, requester = (states.connect_to_control_socket(claim.record) for _ in range(2))
    async with serve(claim, state, {"run"}):
        for message in other:
            await ask(client, **message)
        assert await asyncio.to_thread(states.stop_server, claim.record, requester, condition) == (condition in granted)


@pytest.mark.parametrize("condition", ["unused", "idle", "detached"])
async def test_server_that_keeps_its_services_is_idle(
    claim: states.ServerClaim, state: Path, condition: states.StopCondition
) -> None:
    client, requester = (states.connect_to_control_socket(claim.record) for _ in range(2))
    async with serve(claim, state, set()) as control:
        await ask(client, open=1)
        assert await ask(client, leave=True) == {"stays": True}
        assert not control.has_scheduler
        assert await asyncio.to_thread(states.stop_server, claim.record, requester, condition)


def test_fingerprint_covers_what_a_server_inherits(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    variables = {"WARRENER_TOKEN_FILE": str(tmp_path / "token")}
    seen = [compute_fingerprint(variables)]
    assert compute_fingerprint(variables | {"OLDPWD": "/", "SSH_TTY": "/dev/pts/7"}) == seen[0]
    seen.append(compute_fingerprint(variables | {"SSH_AUTH_SOCK": "/agent"}))
    umask = os.umask(0o123)
    seen.append(compute_fingerprint(variables))
    os.umask(umask)
    for change in (
        (tmp_path / "token").touch,
        lambda: monkeypatch.chdir(tmp_path),
        lambda: monkeypatch.setattr("site.USER_SITE", str(tmp_path)),
        lambda: os.utime(tmp_path, (1, 1)),  # A package is installed there.
    ):
        change()
        seen.append(compute_fingerprint(variables))
    assert len(set(seen)) == 7


def test_up_on_the_default_state_directory_does_not_take_over_a_project(
    claim: states.ServerClaim, state: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    states.create_state_dir(default := states.get_default_state_dir())
    with closing(states.claim_server(default, "up")) as up:
        found = _list_shared_states(state), _list_shared_states(tmp_path / "new/.warrener")
        up.release()
    assert found == ([], [default])


@pytest.mark.parametrize(
    ("method", "path", "needs_scheduler", "runs"),
    [
        ("GET", "/runs/last", False, None),
        ("POST", "/runs/results", False, None),
        ("POST", "/deployments", False, None),
        ("PUT", "/uploads/manifests/abc", False, None),
        ("POST", "/dry-runs", False, None),
        ("POST", "/runs/k7f2/rerun", True, ["k7f2"]),
        ("POST", "/runs", True, []),
        ("POST", "/deployments/nightly/trigger", True, []),
        ("POST", "/route-of-a-plug-in", True, []),
    ],
)
def test_request_decides_which_server_it_needs(method: str, path: str, needs_scheduler: bool, runs: object) -> None:
    request = HttpRequest(method, path)
    assert (request.needs_scheduler, request.affected_runs) == (needs_scheduler, runs)


def test_inherited_environment_omits_warrener_and_shell_variables() -> None:
    environ = {"R_LIBS": "/r", "WARRENER_TOKEN": "x", "warrener_token": "x", "PWD": "/"}
    assert get_base_env(environ, inherit_all=True).keys() - get_base_env(environ).keys() == {"R_LIBS"}


def test_server_can_be_started_before_any_slow_import() -> None:
    code = "import sys, warrener.local.embedded; print({'pydantic', 'asyncio', 'httpx'} & sys.modules.keys())"
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "set()\n"


def test_directory_with_a_configuration_file_is_a_project_before_its_first_run(tmp_path: Path) -> None:
    (below := tmp_path / "below").mkdir()
    assert states.find_project_state(below) is None
    (tmp_path / "warrener.toml").touch()
    assert states.find_project_state(below) == tmp_path / ".warrener"
