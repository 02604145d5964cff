"""A private OpenTelemetry collector (rotel) on 127.0.0.1, whose log shows the spans that it has received."""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path

from tests.support.servers.process import HOST, ManagedProcess, find_free_port, is_listening

PROGRAM = Path(__file__).parents[3] / ".warrener/collector/rotel/rotel-agent"
_FIELD = re.compile(r"^ *([A-Z][\w ]*?) *: (.*)$", re.MULTILINE)
_ATTRIBUTE = re.compile(r"-> ([\w.]+): \w+\((.*)\)$", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class ReceivedSpan:
    """A span as the collector has logged it. IDs are hexadecimal, and the values of attributes are text."""

    name: str
    trace_id: str
    span_id: str
    parent_id: str
    start_ns: int
    end_ns: int
    is_error: bool
    attributes: dict[str, str]


class TraceCollector:
    """A collector that receives OTLP over HTTP at `url`."""

    def __init__(self, directory: Path) -> None:
        self._port, self.log = find_free_port(), directory / "collector.log"
        self.url = f"http://{HOST}:{self._port}"
        self._process: ManagedProcess | None = None

    def start(self) -> None:
        command = [
            PROGRAM, "start",
            "--otlp-http-endpoint", f"{HOST}:{self._port}", "--otlp-grpc-endpoint", f"{HOST}:{find_free_port()}",
            "--exporter", "blackhole", "--debug-log", "traces", "--debug-log-verbosity", "detailed",
        ]  # fmt: skip
        self._process = ManagedProcess.start("rotel", command, log=self.log)
        self._process.wait_until(lambda: is_listening(self._port))

    def stop(self) -> None:
        if self._process is not None:
            self._process.stop()

    def list_spans(self) -> list[ReceivedSpan]:
        """Return the spans in the order of their arrival. While more are arriving, this may raise `KeyError`."""
        blocks = re.split(r"^Span #\d+$", self.log.read_text(), flags=re.MULTILINE)[1:]
        return [_parse_span(block.partition("ResourceSpans #")[0]) for block in blocks]


def _parse_span(block: str) -> ReceivedSpan:
    fields = dict(_FIELD.findall(block))
    return ReceivedSpan(
        name=fields["Name"],
        trace_id=fields["Trace ID"],
        span_id=fields["ID"],
        parent_id=fields["Parent ID"],
        start_ns=int(fields["Start time"]),
        end_ns=int(fields["End time"]),
        is_error=fields["Status code"] == "STATUS_CODE_ERROR",
        attributes=dict(_ATTRIBUTE.findall(block)),
    )
