"""Start an installation, submit the example workflow as a user would, and print where the results are."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from tests.support.servers.process import ManagedProcess, ServerError, install_cleanup_signal_handlers

CHECKOUT = Path(__file__).parents[2]
EXAMPLE = CHECKOUT / "examples" / "seattle-weather.yaml"
WARRENER = (sys.executable, "-m", "warrener_services.cli")


def main() -> int:
    install_cleanup_signal_handlers()
    sys.stdout.reconfigure(line_buffering=True)  # type: ignore[union-attr]
    begun = time.monotonic()
    demo_dir = CHECKOUT / ".warrener" / "demo"
    demo_dir.mkdir(parents=True, exist_ok=True)
    shutil.rmtree(demo_dir / "results", ignore_errors=True)
    start_installation = {"--fleet": _start_separate_services, "--slurm": _start_with_slurm}.get(
        "".join(sys.argv[1:]), _start_embedded
    )
    try:
        with start_installation(demo_dir) as settings:
            code = _run_example(demo_dir, settings)
    except ServerError as error:
        print(f"demo: {error}", file=sys.stderr)
        return 1
    if code == 0:
        print(f"\nThe results, after {time.monotonic() - begun:.0f} s:")
        for result in sorted((demo_dir / "results").iterdir()):
            print(f"  {result}")
    return code


def _run_example(demo_dir: Path, settings: Mapping[str, str]) -> int:
    environ = {**os.environ, **settings}
    print(f"\n$ warrener submit {EXAMPLE.relative_to(CHECKOUT)} --watch", flush=True)
    copy = shutil.copy(EXAMPLE, demo_dir)  # The results are delivered next to the workflow file.
    code = subprocess.run([*WARRENER, "submit", str(copy), "--watch"], env=environ, check=False).returncode
    print("\n$ warrener workers", flush=True)  # By now, the workers' heartbeats have arrived.
    subprocess.run([*WARRENER, "workers"], env=environ, check=False)
    return code


@contextmanager
def _start_embedded(demo_dir: Path, more: Mapping[str, str] | None = None) -> Iterator[Mapping[str, str]]:
    """Run `warrener up`, with all services in one process. `more` holds additional settings."""
    with tempfile.TemporaryDirectory(prefix="warrener-demo-") as state:
        settings = {
            "WARRENER_STATE": state,
            "WARRENER_STAGE_ROOTS": str(demo_dir),
            "WARRENER_SITE_ROOT": str(demo_dir / "site"),
            **(more or {}),
        }
        log = demo_dir / "up.log"
        log.write_bytes(b"")
        up = ManagedProcess.start("warrener up", [*WARRENER, "up"], log=log, env=settings, cwd=demo_dir)
        try:
            print("Bringing up everything in one process: `warrener up`")
            up.wait_until(lambda: b" is up, " in log.read_bytes())
            yield settings
        finally:
            up.stop()


@contextmanager
def _start_with_slurm(demo_dir: Path) -> Iterator[Mapping[str, str]]:
    """Run `warrener up` with its jobs on a private Slurm cluster, and list them with `squeue` at the end."""
    from tests.support.servers.slurm import SlurmServer

    with tempfile.TemporaryDirectory(prefix="warrener-slurm-") as directory:
        Path(directory).chmod(0o755)  # Slurm may run jobs as other users.
        slurm = SlurmServer(Path(directory))
        print("Bringing up Slurm, private to this demonstration")
        try:
            slurm.start()
            with _start_embedded(demo_dir, {**slurm.env, "WARRENER_BATCH_SYSTEM": "slurm"}) as settings:
                yield settings
                print(f"\n$ squeue --states=all\n{slurm.run('squeue', '--states=all')}")
        finally:
            slurm.stop()


@contextmanager
def _start_separate_services(demo_dir: Path) -> Iterator[Mapping[str, str]]:
    """Run each service as a separate process, on private servers."""
    from tests.support.servers.installation import SERVICES, LocalInstallation

    settings = {"WARRENER_STAGE_ROOTS": str(demo_dir), "WARRENER_SITE_ROOT": str(demo_dir / "site")}
    print("Bringing up RabbitMQ, PostgreSQL and four Serf agents, each private to this demonstration")
    with (
        tempfile.TemporaryDirectory(prefix="warrener-fleet-") as directory,
        LocalInstallation(Path(directory), with_serf=True, settings=settings) as fleet,
    ):
        print(f"Starting {', '.join(SERVICES)}")
        fleet.start()
        socket = fleet.state / "gateway.sock"
        fleet.wait_until("gateway", socket.exists)
        yield fleet.settings


if __name__ == "__main__":
    sys.exit(main())
