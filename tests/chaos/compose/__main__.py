"""The command `scripts/stack`."""

from __future__ import annotations

import argparse
import os
import sys
import tempfile
import time
from pathlib import Path
from random import SystemRandom

from scripts.orchestrator.history.log import HistoryLog
from scripts.orchestrator.history.report import CampaignReport
from tests.chaos.compose.campaign import ComposePlan, run_campaign
from tests.chaos.compose.credentials import make_secrets
from tests.chaos.compose.docker import ROOT, DockerCompose, StackError
from warrener.api.login import LoginUrlView
from warrener.client.sync_client import Client
from warrener.client.ui_links import format_link
from warrener.core.errors import WarrenerError

SECRETS = ROOT / ".warrener" / "stack"
PORTS = Path(__file__).with_name("ports.yml")
_STARTUP_TIMEOUT_S = 300.0
"""Startup takes about 15 seconds on an idle machine with two cores, and minutes on a very busy one."""

_SHOW_MAIL = """
import email, email.policy, pathlib
for path in sorted(pathlib.Path("/mail/new").glob("*"), key=lambda path: path.stat().st_mtime):
    mail = email.message_from_bytes(path.read_bytes(), policy=email.policy.default)
    body = mail.get_body(("plain",))
    print(f"From: {mail['From']}\\nTo: {mail['To']}\\nDate: {mail['Date']}\\nSubject: {mail['Subject']}\\n")
    print(body.get_content() if body else "(no text)", "-" * 79, sep="\\n")
"""


def main() -> int:
    options = _parse_options()
    try:
        code: int = options.do(options)
    except StackError as error:
        print(f"stack: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    return code


def _keys(_: argparse.Namespace) -> int:
    made = make_secrets(SECRETS)
    new = f"created: {', '.join(made)}" if made else "none were missing"
    print(f"The secrets of the stack are in {SECRETS}; {new}")
    return 0


def _up(options: argparse.Namespace) -> int:
    begun = time.monotonic()
    engine = DockerCompose.detect(*([PORTS] if options.ports else []))
    make_secrets(SECRETS)
    _build_image(engine)
    built_s = time.monotonic() - begun
    if engine.compose("up", "-d", "--no-build", "--remove-orphans"):
        raise StackError(f"{engine.compose_name} could not start the stack; see its output above")
    engine.wait_until_healthy(_STARTUP_TIMEOUT_S, _ProgressPrinter().report)
    print(_format_banner(built_s, time.monotonic() - begun - built_s, ports=options.ports))
    return 0


def _ui(_: argparse.Namespace) -> int:
    print(_create_login_url().url)
    return 0


def _get_gateway_url() -> str:
    return f"http://127.0.0.1:{os.environ.get('STACK_PORT', '8080')}"


def _create_login_url() -> LoginUrlView:
    try:
        with Client(_get_gateway_url(), token=(SECRETS / "token").read_text().strip()) as client:
            return client.create_login_url()
    except (OSError, WarrenerError) as error:
        raise StackError(f"cannot create a login link; `scripts/stack up` starts the stack ({error})") from None


def _describe_ui() -> list[str]:
    try:
        link, *hints = format_link(_create_login_url(), sys.stdout)
    except StackError as error:
        return [f"Web UI: {error}"]
    return [f"Web UI: {link}", *hints]


def _down(options: argparse.Namespace) -> int:
    return DockerCompose.detect().compose("down", "--remove-orphans", *(["--volumes"] if options.volumes else []))


def _ps(_: argparse.Namespace) -> int:
    containers = DockerCompose.detect().list_containers()
    for name, container in sorted(containers.items()):
        print(f"{name:<18} {container.state:<10} {container.health}")
    if not containers:
        print("The stack is down; `scripts/stack up` starts it.")
    return 0 if containers and all(container.is_healthy for container in containers.values()) else 1


def _logs(options: argparse.Namespace) -> int:
    return DockerCompose.detect().compose(
        "logs", "--tail", "200", *(["-f"] if options.follow else []), *options.services
    )


def _mail(_: argparse.Namespace) -> int:
    engine = DockerCompose.detect()
    mail = engine.list_containers().get("mail")
    if mail is None:
        raise StackError("the stack is down; `scripts/stack up` starts it")
    print(engine.docker("exec", mail.id, "python", "-c", _SHOW_MAIL), end="")
    return 0


def _test(options: argparse.Namespace) -> int:
    engine = DockerCompose.detect()
    runs = options.runs or (40 if options.short else 500)
    plan = ComposePlan(
        runs=runs, rate=2.0 if options.short else 1.5, max_faults=6 if options.short else 60,
        timeout_s=150.0 if options.short else 1200.0, short=options.short,
        seed=options.seed if options.seed is not None else SystemRandom().randrange(10**6),
    )  # fmt: skip
    history = HistoryLog(Path(tempfile.mkdtemp(prefix="warrener-stack-")) / "history.jsonl")
    try:
        code = _run_test(engine, plan, history, build=options.build).print_report(history.path)
    finally:
        if options.down:
            engine.compose("down", "--remove-orphans", "--volumes")
    print(f"FAILED; repeat with --seed {plan.seed}" if code else "every run is accounted for")
    return code


def _run_test(engine: DockerCompose, plan: ComposePlan, history: HistoryLog, *, build: bool) -> CampaignReport:
    make_secrets(SECRETS)
    if build:
        _build_image(engine)
    if engine.compose("up", "-d", "--no-build"):
        raise StackError(f"{engine.compose_name} could not start the stack; see its output above")
    engine.wait_until_healthy(_STARTUP_TIMEOUT_S, _ProgressPrinter().report)
    print(f"{plan.runs} runs on {engine.compose_name}, --seed {plan.seed}", file=sys.stderr)
    return run_campaign(engine, plan, history)


def _build_image(engine: DockerCompose) -> None:
    if engine.compose("build", "mail"):  # All Warrener services use the same image as `mail`.
        raise StackError("the image could not be built; see the output above. Can this machine reach a registry?")


def _format_banner(built_s: float, started_s: float, *, ports: bool) -> str:
    example = _relative_to_cwd(ROOT / "examples/gateway-experiment")
    lines = [
        f"The stack is up: built in {built_s:.0f} s, healthy after another {started_s:.0f} s.",
        "",
        *_describe_ui(),
        "",
        f"  export PATH={ROOT}/.venv/bin:$PATH",
        f"  export WARRENER_GATEWAY={_get_gateway_url()}",
        f"  export WARRENER_TOKEN=$(cat {SECRETS}/token)",
        f"  warrener run {example}/experiment.yaml --dir {example} -p destination=file:/data/results",
        "  warrener workers",
        "",
        "  scripts/stack ui | ps | logs [SERVICE] | mail | test",
        "  scripts/stack down               stops it; accepted runs continue at the next start",
        "  scripts/stack down --volumes     also deletes all of its data",
    ]
    if ports:
        lines[1:1] = [
            "",
            f"RabbitMQ: AMQP on 127.0.0.1:5672, management on http://127.0.0.1:15672; see {SECRETS}/broker-admin",
            f"PostgreSQL: 127.0.0.1:5432; see {SECRETS}/store",
        ]
    return "\n".join(lines)


def _relative_to_cwd(path: Path) -> Path:
    return path.relative_to(Path.cwd()) if path.is_relative_to(Path.cwd()) else path


class _ProgressPrinter:
    """Prints progress messages, and suppresses consecutive duplicates."""

    def __init__(self) -> None:
        self._last_message = ""

    def report(self, message: str) -> None:
        if message != self._last_message:
            print(message, file=sys.stderr)
        self._last_message = message


def _parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="stack", description="Run all of Warrener's services and their servers in containers."
    )
    commands = parser.add_subparsers(required=True, metavar="COMMAND")

    up = commands.add_parser("up", help="create the secrets, build and start the stack, and wait until it is healthy")
    up.add_argument("--ports", action="store_true", help="also publish RabbitMQ and PostgreSQL on 127.0.0.1")
    up.set_defaults(do=_up)

    down = commands.add_parser("down", help="stop and remove the containers")
    down.add_argument("--volumes", action="store_true", help="also delete their data")
    down.set_defaults(do=_down)

    commands.add_parser("ui", help="print a link that logs a browser in to the web UI").set_defaults(do=_ui)
    commands.add_parser("ps", help="show the state of each container").set_defaults(do=_ps)

    logs = commands.add_parser("logs", help="show the logs of the services")
    logs.add_argument("services", nargs="*", metavar="SERVICE")
    logs.add_argument("-f", "--follow", action="store_true")
    logs.set_defaults(do=_logs)

    commands.add_parser("mail", help="show the emails that the stack has sent").set_defaults(do=_mail)
    commands.add_parser("keys", help="create the secrets that `docker compose up` needs").set_defaults(do=_keys)

    test = commands.add_parser(
        "test",
        help="submit runs while containers are killed, paused and disconnected, and account for every run",
        epilog="Exits with 1 unless both the client and the database saw every run finish once, as expected.",
    )
    test.add_argument("--runs", type=int, help="the number of runs (default 500, or 40 with --short)")
    test.add_argument("--seed", type=int, help="the same seed gives the same load and the same faults")
    test.add_argument("--short", action="store_true", help="run for a minute or two instead of ten")
    test.add_argument("--no-build", dest="build", action="store_false", help="use the existing image")
    test.add_argument("--down", action="store_true", help="remove the stack and its data afterwards")
    test.set_defaults(do=_test)
    return parser.parse_args()


if __name__ == "__main__":
    sys.exit(main())
