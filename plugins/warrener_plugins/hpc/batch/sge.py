"""Grid Engine support: array jobs, managed with `qsub`, `qstat`, `qacct` and `qdel`.

The states and messages are based on the manual pages and the actual output of Son of Grid Engine 8.1.9. Its history
has no directories, so a job's name ends with that of its batch. Its array indexes count from 1.
"""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import partial
from typing import ClassVar, Final
from xml.etree import ElementTree as ET

from warrener.core.doctor_findings import DoctorFinding, fault
from warrener.model.pilots import PilotConfig
from warrener.targets.base import JobStatusUnknown
from warrener.targets.host_checks import HostCommandResult
from warrener_plugins.hpc.batch.base import (
    BatchCommandRunner,
    BatchJobPhase,
    BatchJobStatus,
    BatchSubmitRejected,
    BatchSystemCommand,
    JobArray,
    JobArrayMember,
    JobStatusResult,
    SubmitResult,
    TerminationCause,
)
from warrener_plugins.hpc.batch.command_output import (
    OutputPatterns,
    describe_failure,
    get_rejection,
    parse_ranges,
    summarize_output,
)
from warrener_plugins.hpc.batch.pilot_script import PilotSize
from warrener_plugins.hpc.batch.system import CHECK_SUBJECT, MIB, BatchSystem, NodeType, fit_pilot, format_ranges

_OUTPUT: Final = OutputPatterns(
    "Grid Engine",
    accepted=r"(?:Your job-array )?(\d+)\.1-\d+:1(?: \(.*)?",
    too_large=r"jobs are allowed per|more than \d+ tasks",
    unavailable=r"Connection refused|No route to host|unable to contact qmaster",
    interrupted=r"commlib error|gdi request|unable to send message to qmaster",
)
_NO_QUEUE: Final = "no suitable queues"
_SITE_NAME_PATTERN: Final = re.compile(r"unknown resource|parallel environment")
"""Rejections of a name that each site chooses."""
_CAUSE_BY_FAILURE: Final[dict[str, TerminationCause]] = {"0": "", "24": "preempted", "25": "preempted", "100": "user"}
"""The cause for some values of `failed` in accounting(5). The others, apart from a limit, are failures of the node."""
_LIMIT_FAILURE: Final = "37"


class GridEngine(BatchSystem):
    """Builds Grid Engine's commands and parses their output."""

    title = _OUTPUT.title
    default_templates: ClassVar[Mapping[str, str]] = {
        "cpus": "-pe smp {cpus}",
        # `h_vmem` would limit the address space, of which many programs reserve far more than they use.
        # Grid Engine cannot verify a request for `mem_free`, unless the site has made that a consumable.
        "memory": "-l mem_total={memory_mib}M",
        "gpus": "-l gpu={gpus}",
        "disk": "",
        "time": "-l h_rt={time_s}",
        "account": "-A {value}",
        "partition": "-q {value}",
        "reservation": "-ar {value}",
    }
    needed_variables = r"SGE_.*"
    job_variables = (
        r"SGE_(?!ROOT$|CELL$|\w+_PORT$).*|JOB_(?:ID|NAME|SCRIPT)|N(?:SLOTS|HOSTS|QUEUES)|PE|PE_HOSTFILE|QUEUE"
        r"|REQNAME|REQUEST|RESTARTED|ENVIRONMENT"
    )
    cpu_variables = ("NSLOTS",)

    def merge_options(self, resource_options: Sequence[str]) -> Sequence[str]:
        """Leave out the run's queues if the job has its own, because `qsub` would allow both."""
        defaults = list(self.options)
        while "-q" in resource_options and "-q" in defaults:
            position = defaults.index("-q")
            del defaults[position : position + 2]
        return [*defaults, *resource_options]

    def build_exclude_options(self, nodes: Collection[str]) -> Sequence[str]:
        # A further request for hosts would replace the user's.
        has_hosts = any(re.search(r"\bh(?:ostname)?=", text) for text in (*self.options, *self.templates.values()))
        return ["-l", f"h=!({'|'.join(sorted(nodes))})"] if nodes and not has_hosts else []

    def build_submit_command(self, batch: JobArray) -> BatchSystemCommand[SubmitResult]:
        # Later options take precedence. An empty prefix keeps `qsub` from looking for options in the script.
        name = _format_name(batch.job_name, batch.name)
        directory = "/" if "$" in str(batch.directory) else str(batch.directory)  # It would expand `$HOME` and others.
        argv = (
            "qsub", *self.merge_options(batch.resource_options), "-terse", "-N", name,
            "-t", f"1-{batch.size}", "-wd", directory, "-o", os.devnull, "-e", os.devnull,
            "-S", "/bin/bash", "-C", "", "-b", "n", "-sync", "n",
        )  # fmt: skip
        member = self.format_member_script(
            batch, index="$((SGE_TASK_ID - 1))", job_id="$JOB_ID.$SGE_TASK_ID", node="$HOSTNAME"
        )
        # Exit code 99 would run the job again, and 100 would park it. Signals go to the runner too, which handles them.
        script = f"#!/bin/bash\ntrap : TERM USR1 USR2\n(\n{member}) || exit 1\n"
        return BatchSystemCommand(argv, _parse_submission, stdin=script, rate_class="update", env_for=batch)

    def build_status_command(self, cluster: str = "") -> BatchSystemCommand[JobStatusResult]:
        del cluster
        return BatchSystemCommand(("qstat", "-xml", "-s", "prs", "-u", self.user), _parse_status, rate_class="query")

    def build_history_command(
        self, cluster: str = "", *, batch_id: str = "", job_name: str = ""
    ) -> BatchSystemCommand[JobStatusResult]:
        del cluster
        which = ("-j", batch_id) if batch_id else ("-d", "7", "-j", _format_name(job_name, "*"))
        return BatchSystemCommand(("qacct", *which), _parse_history)

    def build_cancel_command(self, jobs: Mapping[str, Collection[int] | None]) -> BatchSystemCommand[bool]:
        which = []
        for batch_id, indexes in jobs.items():
            if indexes is None:
                which.append(batch_id)
            else:
                which += [f"{batch_id}.{tasks}" for tasks in format_ranges(index + 1 for index in indexes)]
        return BatchSystemCommand(("qdel", *which), _OUTPUT.was_received, rate_class="update")

    def format_job_id(self, batch_id: str, index: int) -> str:
        return f"{batch_id}.{index + 1}"

    def build_release_argv(self, row: BatchJobStatus) -> Sequence[str]:
        return "qrls", row.batch_id

    def build_reason_command(self, row: BatchJobStatus) -> BatchSystemCommand[str] | None:
        if row.termination_cause == "parked":
            return BatchSystemCommand(("qstat", "-j", row.batch_id), _parse_error_reason)
        # This changes nothing. It says whether the job could run if the cluster were empty.
        return BatchSystemCommand(("qalter", "-w", "v", row.batch_id), _parse_verification)

    def build_version_argv(self) -> Sequence[str]:
        return "qsub", "-help"

    def build_test_command(self, resource_options: Sequence[str]) -> BatchSystemCommand[str]:
        argv = ("qsub", *self.merge_options(resource_options), "-w", "v", "-b", "y", "true")
        return BatchSystemCommand(argv, get_rejection)

    async def check_settings(self, runner: BatchCommandRunner) -> Sequence[DoctorFinding]:
        reason = await runner.run(self.build_test_command(()))
        if not reason or _NO_QUEUE in reason or _OUTPUT.is_outage(reason):  # A task may add what a queue requires.
            return []
        remedy = "correct the batch options; `qconf -sql` lists the queues"
        return [fault(CHECK_SUBJECT, f"Grid Engine rejects every job: {reason}", remedy)]

    def build_pilot_size_command(self, config: PilotConfig) -> BatchSystemCommand[PilotSize | JobStatusUnknown]:
        queues = [value for name, value in zip(self.options, self.options[1:], strict=False) if name == "-q"]
        selection = ("-q", ",".join(queues)) if queues else ("-U", self.user)
        argv = ("qstat", "-xml", "-f", "-F", "h_rt,mem_total", "-u", self.user, *selection)
        return BatchSystemCommand(argv, partial(_parse_pilot_size, config))


def _format_name(job_name: str, batch: str) -> str:
    """Return the name of a batch's jobs, which must start with a letter."""
    return f"{'' if job_name[:1].isalpha() else 'w'}{job_name}.{batch}"


def _parse_submission(result: HostCommandResult) -> SubmitResult:
    answer = _OUTPUT.parse_submission(result)
    if isinstance(answer, BatchSubmitRejected) and _SITE_NAME_PATTERN.search(answer.reason):
        advice = "set `cpus`, `memory` or `gpus` in `target_config` to the options that your site uses"
        return BatchSubmitRejected(f"{answer.reason.removesuffix(' Exiting.')}. To fix this, {advice}")
    return answer


def _parse_xml(result: HostCommandResult) -> ET.Element | JobStatusUnknown:
    if result.code != 0:
        return JobStatusUnknown(describe_failure(result))
    try:
        return ET.fromstring(result.stdout[result.stdout.find("<job_info") :])  # noqa: S314 - the site's own program
    except ET.ParseError:
        return JobStatusUnknown(f"unexpected output: {summarize_output(result.stdout + result.stderr) or '(empty)'}")


def _parse_status(result: HostCommandResult) -> JobStatusResult:
    root = _parse_xml(result)
    if isinstance(root, JobStatusUnknown):
        return root
    return [row for job in root.iter("job_list") for row in _parse_job(job)]


def _parse_job(job: ET.Element) -> Iterator[BatchJobStatus]:
    number = job.findtext("JB_job_number", "")
    batch = job.findtext("JB_name", "").rpartition(".")[2]
    state = job.findtext("state", "")
    node = job.findtext("queue_name", "").partition("@")[2]
    cause: TerminationCause = "parked" if "E" in state else ""
    for task in parse_ranges(job.findtext("tasks", "")):
        member = JobArrayMember(batch, task - 1)
        yield BatchJobStatus(member, number, f"{number}.{task}", _get_phase(state), state, "", node, cause)


def _get_phase(state: str) -> BatchJobPhase:
    """Return the phase for the letters of a state. An unknown state is never treated as finished."""
    if "q" in state:
        return "held" if "h" in state and "E" not in state else "waiting"
    return "suspended" if re.search("[sST]", state) and "d" not in state else "running"


def _parse_history(result: HostCommandResult) -> JobStatusResult:
    if result.code != 0:
        return [] if "not found" in result.stderr else JobStatusUnknown(describe_failure(result))
    rows = {}
    for text in re.split(r"^=+$", result.stdout, flags=re.MULTILINE):
        record = {name: value.strip() for name, value in re.findall(r"^(\w+) +(\S.*)$", text, re.MULTILINE)}
        if record.get("taskid", "").isdecimal() and {"jobname", "jobnumber", "failed"} <= record.keys():
            row = _parse_record(record)
            rows[row.member, row.id] = row  # A job that ran again has several records.
    return list(rows.values())


def _parse_record(record: Mapping[str, str]) -> BatchJobStatus:
    """Convert an accounting record. Its `exit_status` is 0 even if the job never started, so only `failed` counts."""
    number = record["jobnumber"]
    task = int(record["taskid"])
    failure = record["failed"].split()[0]
    cause = _blame_limit(record) if failure == _LIMIT_FAILURE else _CAUSE_BY_FAILURE.get(failure, "node_failure")
    state = f"exit status {record.get('exit_status')}" if failure == "0" else summarize_output(record["failed"])
    # A record does not say who has sent SIGKILL.
    reason = "or killed on its node" if cause == "user" else ""
    member = JobArrayMember(record["jobname"].rpartition(".")[2], task - 1)
    return BatchJobStatus(member, number, f"{number}.{task}", "ended", state, reason, record.get("hostname", ""), cause)


def _blame_limit(record: Mapping[str, str]) -> TerminationCause:
    """Return which limit has ended a job, because the record has one code for all of them."""
    requests = dict(re.findall(r"\b(h_rt|h_vmem|h_rss)=(\w+)", record.get("category", "")))
    elapsed = re.match(r"\d+", record.get("ru_wallclock", ""))
    limit = requests.pop("h_rt", "")
    has_used_its_time = elapsed is not None and limit.isdecimal() and int(elapsed[0]) + 1 >= int(limit)
    return "memory" if requests and not has_used_its_time else "time"


def _parse_error_reason(result: HostCommandResult) -> str:
    found = re.search(
        r"^error reason +\d+: +(?:[\d/]+ [\d:.]+ \[[\d:]+\]: )?(?:error: )?(.*)", result.stdout, re.MULTILINE
    )
    return summarize_output(found[1]) if found else ""


def _parse_verification(result: HostCommandResult) -> str:
    lines = (result.stdout + result.stderr).splitlines()
    # A resource of an accepted job is unknown only if it is a measured value, which the verification ignores.
    if not any(_NO_QUEUE in line for line in lines) or any("unknown resource" in line for line in lines):
        return ""
    return summarize_output(next((line for line in lines if "cannot run" in line), _NO_QUEUE))


def _parse_pilot_size(config: PilotConfig, result: HostCommandResult) -> PilotSize | JobStatusUnknown:
    root = _parse_xml(result)
    if isinstance(root, JobStatusUnknown):
        return fit_pilot(config, []) if result.code and _OUTPUT.was_received(result) else root
    nodes = []
    for queue in root.iter("Queue-List"):
        values = {resource.get("name"): resource.text or "" for resource in queue.iter("resource")}
        # A node that is down reports no memory.
        if (slots := int(queue.findtext("slots_total", "0"))) and "mem_total" in values:
            nodes.append(NodeType(slots, _parse_mib(values["mem_total"]), _parse_time_s(values.get("h_rt", ""))))
    return fit_pilot(config, nodes)


def _parse_mib(text: str) -> int:
    found = re.fullmatch(r"(\d+(?:\.\d+)?)([KMGT])", text)
    return int(float(found[1]) * 1024 ** ("KMGT".index(found[2]) + 1) / MIB) if found else 0


def _parse_time_s(text: str) -> int:
    """Convert `[DAYS:]HOURS:MINUTES:SECONDS`. The result is 0 for anything else, such as `infinity`."""
    found = re.fullmatch(r"(?:(\d+):)?(\d+):(\d+):(\d+)", text)
    if found is None:
        return 0
    return sum(int(number) * unit for number, unit in zip(found.groups("0"), (86400, 3600, 60, 1), strict=True))
