"""Tests for finding and locking a state directory, and for the control socket that keeps an embedded server alive."""

from __future__ import annotations

import asyncio
import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Collection, Iterator
from pathlib import Path

import pytest

from warrener.client import state_directory as states
from warrener.client.embedded import connect
from warrener.client.requests import HttpRequest
from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError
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
    assert "*" in (state / ".gitignore").read_text().splitlines()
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
    with states.hold_start_lock(state), monkeypatch.context() as patch:
        patch.setattr(socket, "gethostname", lambda: "node7")
        theirs = states.claim_server(state, "embedded")
    with pytest.raises(states.ServerOnOtherHostError, match=r"on the host node7; .* has stopped$"):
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


async def test_server_stays_for_its_clients_and_then_for_detached_runs(claim: states.ServerClaim) -> None:
    first, last = (states.connect_to_control_socket(claim.record) for _ in range(2))
    unfinished, asked = {"kept", "other"}, asyncio.Event()

    async def has_unfinished(runs: Collection[str] | None) -> bool:
        asked.set()
        return bool(unfinished if runs is None else unfinished.intersection(runs))

    serving = asyncio.create_task(ControlServer(claim).serve(has_unfinished))
    first.send(keep=["kept"])
    first.send(leave=True)
    assert await asyncio.to_thread(first.wait_for_message) == {"stays": True}
    assert not asked.is_set()
    last.send(leave=True)
    assert await asyncio.to_thread(last.wait_for_message) == {"stays": True}
    assert asked.is_set()
    unfinished.remove("kept")
    await serving


async def test_watcher_passes_on_the_port_and_does_not_keep_a_scheduler_alive(
    claim: states.ServerClaim, tmp_path: Path
) -> None:
    async def has_unfinished(runs: Collection[str] | None) -> bool:
        return False

    control, watcher = ControlServer(claim), states.connect_to_control_socket(claim.record)
    with socket.create_server(("127.0.0.1", 0)) as kept:
        address = kept.getsockname()
        watcher.send(kept, watch=True, can_replace=True)
    settings = Settings.read(state=tmp_path, ui_listen=str(address[1]))
    # This browser connects while no server is listening.
    with socket.create_connection(address), control.open_ui_socket(settings) as listener:
        assert listener is not None
        listener.accept()[0].close()
        control.announce_ready(gateway="unix:x")
        async with control.keep_running(["run"]) as can_run:
            serving = asyncio.create_task(control.serve(has_unfinished))
            messages = [await asyncio.to_thread(watcher.wait_for_message) for _ in range(3)]
            assert (can_run, serving.done(), messages[1:]) == (True, False, [{"watched": True}, {"action": True}])
        await serving
        async with control.keep_running(["run"]) as can_run:
            assert not can_run
    with watcher.take_attached() as returned:
        assert returned.getsockname() == address


@pytest.mark.parametrize(
    ("method", "path", "needs_full_server", "runs"),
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
def test_request_decides_which_server_it_needs(method: str, path: str, needs_full_server: bool, runs: object) -> None:
    request = HttpRequest(method, path)
    assert (request.needs_full_server, request.affected_runs) == (needs_full_server, runs)


def test_inherited_environment_omits_warrener_and_shell_variables() -> None:
    environ = {"R_LIBS": "/r", "WARRENER_TOKEN": "x", "warrener_token": "x", "PWD": "/"}
    assert get_base_env(environ, inherit_all=True).keys() - get_base_env(environ).keys() == {"R_LIBS"}


def test_server_can_be_started_before_any_slow_import() -> None:
    code = "import sys, warrener.client.embedded; print({'pydantic', 'asyncio', 'httpx'} & sys.modules.keys())"
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "set()\n"


def test_directory_with_a_configuration_file_is_a_project_before_its_first_run(tmp_path: Path) -> None:
    (below := tmp_path / "below").mkdir()
    assert states.find_project_state(below) is None
    (tmp_path / "warrener.toml").touch()
    assert states.find_project_state(below) == tmp_path / ".warrener"
