"""Derives a job's status from its Job, its Pod and their events. These functions do no I/O.

A job has ended only if none of its containers can be running: its Pod has terminated or no longer exists. A failed Job
is not enough, because its Pod may be on a node that is merely cut off. See docs/reference/kubernetes.md.
"""

from __future__ import annotations

import re
import signal
from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime
from typing import Final, Literal, NamedTuple

from warrener.targets.base import NEVER_STARTED, JobFinished, JobLost, JobStatusUnknown
from warrener_plugins.kubernetes.manifests import SECRET_ANNOTATION, Manifest
from warrener_plugins.kubernetes.protocol import (
    INCOMPATIBLE_EXIT_CODE,
    SETUP_CONTAINER,
    TASK_CONTAINER,
    PodReport,
    parse_report,
)

_KILL_REASONS: Final[dict[str, Literal["cancelled", "revoked"]]] = {"cancelled": "cancelled", "revoked": "revoked"}
_MOUNT_TRIES: Final = 5
_NORMAL_WAITS: Final = ("ContainerCreating", "PodInitializing")
_PERMANENT_ERROR: Final = re.compile(
    r"InvalidImageName|ErrImageNeverPull|not found|manifest unknown|access denied|no match for platform|runAsNonRoot"
    r"|violates PodSecurity|must specify|usage per|is invalid|denied (the )?request|no PriorityClass"
)
_OWN_DISK_USAGE: Final = re.compile("exceeds the (total )?limit|exceeded its local ephemeral storage limit")


class StartError(NamedTuple):
    """An error that keeps a Pod from starting. Kubernetes retries it forever, so the worker has to give up."""

    message: str
    remedy: str

    @property
    def is_permanent(self) -> bool:
        # A container runtime that is restarting also says "not found".
        return "CreateContainerError" not in self.message and _PERMANENT_ERROR.search(self.message) is not None


def get_condition(item: Manifest, *types: str, status: str = "True") -> Manifest:
    """Return an object's first condition with one of these types and this status, or an empty dictionary."""
    conditions = item.get("status", {}).get("conditions") or ()
    return next((found for found in conditions if found["type"] in types and found["status"] == status), {})


def get_container_state(pod: Manifest, name: str = TASK_CONTAINER) -> Manifest:
    """Return a container's state, whose only key is `waiting`, `running` or `terminated`, or an empty dictionary."""
    status = pod.get("status", {})
    containers = (*status.get("initContainerStatuses", ()), *status.get("containerStatuses", ()))
    return next((container["state"] for container in containers if container["name"] == name), {})


def has_pod_started(pod: Manifest) -> bool:
    """Return whether the task's container is running or has run."""
    return any(state.get("startedAt") for state in get_container_state(pod).values())


def has_pod_ended(pod: Manifest) -> bool:
    """Return whether the task's container has stopped for good, and the Pod's status says why."""
    if pod.get("status", {}).get("phase") in ("Succeeded", "Failed"):
        return True
    # The phase changes a second or two later, or never if a sidecar was injected. An eviction's reason comes with it.
    report = read_report(pod)
    has_sidecar = len(pod["spec"]["containers"]) > 1
    return "terminated" in get_container_state(pod) and (has_sidecar or not (report is None or report.is_terminated))


def read_report(pod: Manifest) -> PodReport | None:
    """Return the runner's report, if the task's container has ended with one."""
    state = get_container_state(pod).get("terminated")
    return parse_report(state["exitCode"], state.get("message", "")) if state else None


def detect_node_outage(pod: Manifest) -> JobStatusUnknown | None:
    """Return the status of an unfinished job if its node has stopped reporting."""
    is_unreachable = get_condition(pod, "DisruptionTarget").get("reason") == "DeletionByTaintManager"
    # The node controller clears only `Ready`, whereas a kubelet changes both conditions together.
    is_silent = get_condition(pod, "Ready", status="False") and get_condition(pod, "ContainersReady")
    if is_unreachable or (is_silent and not pod["spec"].get("readinessGates")):
        node = pod["spec"].get("nodeName")
        return JobStatusUnknown(
            f"its node {node} is not ready. The job is not repeated while it may still be running there; "
            f"if the node is gone for good, run `kubectl delete node {node}`"
        )
    return None


def explain_wait(job: Manifest, pod: Manifest, warnings: Sequence[Manifest]) -> str | StartError:
    """Return why a job has not started.

    Args:
        job: The Job.
        pod: Its Pod, or an empty dictionary.
        warnings: The warning events of the Pod, or of the Job if there is no Pod, from oldest to newest.
    """
    if not pod:
        return _explain_missing_pod(job, warnings)
    if condition := get_condition(pod, "PodScheduled", status="False"):
        return f"waiting for a node that can run its Pod ({_quote(condition)})"
    for container in (*pod["spec"]["initContainers"], *pod["spec"]["containers"]):
        waiting = get_container_state(pod, container["name"]).get("waiting", {})
        if waiting.get("reason") in (None, *_NORMAL_WAITS):
            continue
        if re.search("Image|Registry|Signature", waiting["reason"]):
            where = "the target's `runner_image`" if container["name"] == SETUP_CONTAINER else "its name"
            return StartError(
                f"the image {container['image']} cannot be pulled ({_quote(waiting)})",
                f"check {where}, and set `image_pull_secrets` for a private registry",
            )
        return StartError(f"its container cannot be created ({_quote(waiting)})", "check the target's settings")
    if get_container_state(pod, SETUP_CONTAINER).keys() - {"waiting"}:  # Volumes and the network work by now.
        return "its Pod is starting, which may include pulling the image"
    # A kubelet may look for the attempt's Secret just before the worker creates it.
    secret = job.get("metadata", {}).get("annotations", {}).get(SECRET_ANNOTATION, "")
    lasting = [one for one in warnings if secret not in one.get("message", "") or one.get("count", 1) > _MOUNT_TRIES]
    return "its Pod is starting" + (f" ({_quote(lasting[-1])})" if lasting else "")


def _explain_missing_pod(job: Manifest, warnings: Sequence[Manifest]) -> str | StartError:
    if job["spec"].get("suspend"):
        return "its Job is suspended, for example until a queue admits it"
    failure = next((event for event in reversed(warnings) if event.get("reason") == "FailedCreate"), None)
    if failure is None:
        return "waiting for Kubernetes to create its Pod"
    message = failure["message"].rpartition(" is forbidden: ")[2]  # Each try has another Pod name.
    if "exceeded quota" in message:
        return f"waiting for the namespace's quota ({message})"
    return StartError(
        f"Kubernetes refuses to create its Pod ({message})", "check its resources and the target's settings"
    )


def get_final_status(job: Manifest, pod: Manifest, stop: str) -> JobFinished | JobLost:
    """Return the outcome of a job that has ended.

    Args:
        job: The Job, or an empty dictionary if it has been deleted.
        pod: The last known state of its Pod, or an empty dictionary.
        stop: Why a worker has stopped the job, as in `STOP_ANNOTATION`, or an empty string.
    """
    report = read_report(pod)
    state = get_container_state(pod).get("terminated", {})
    if report is not None and not report.is_terminated:  # What has happened to the Pod since then does not matter.
        ended = report.get_status()
        is_oom = state.get("reason") == "OOMKilled"
        return replace(ended, out_of_memory=True) if is_oom and isinstance(ended, JobFinished) else ended
    killed = JobFinished(-signal.SIGKILL, _get_duration_s(state)) if report is None else report.ended
    if stop in _KILL_REASONS:
        return replace(killed, stop_reason=_KILL_REASONS[stop]) if has_pod_started(pod) else NEVER_STARTED
    if stop:
        return _reject(stop)
    killed = replace(killed, stop_reason=None, parts=())
    return _explain_interruption(job, pod, killed) or _explain_container_end(pod, killed)


def _explain_interruption(job: Manifest, pod: Manifest, killed: JobFinished) -> JobFinished | JobLost | None:  # noqa: PLR0911
    """Return the outcome of a job whose Pod the cluster or a person has stopped."""
    status = pod.get("status", {})
    failure = get_condition(job, "Failed", "FailureTarget")
    if status.get("reason") == "Evicted" and _OWN_DISK_USAGE.search(status.get("message", "")):
        return replace(killed, error=f"it used too much disk space ({_quote(status)}); request more `disk`")
    if status.get("reason") == "DeadlineExceeded":
        return replace(killed, error=f"it exceeded a time limit of the cluster ({_quote(status)})")
    if failure.get("reason") == "DeadlineExceeded":
        return JobLost(f"no worker monitored its Job for the time of WARRENER_ORPHAN_AFTER ({_quote(failure)})")
    if disruption := get_condition(pod, "DisruptionTarget"):
        what = {
            "PreemptionByScheduler": "its Pod was preempted",
            "DeletionByTaintManager": "its node was lost",
            "DeletionByPodGC": "its node was lost",
        }.get(disruption.get("reason", ""), "its Pod was evicted")
        return JobLost(f"{what} ({_quote(disruption)})")
    if failure.get("reason") == "PodFailurePolicy":
        return JobLost(f"its Pod was evicted, or its node was lost ({_quote(failure)})")
    if status.get("reason"):
        return JobLost(f"its node stopped or refused its Pod ({_quote(status)})")
    if not pod or "deletionTimestamp" in pod["metadata"] or not has_pod_ended(pod):
        return JobLost(f"its {'Pod' if job else 'Job'} was deleted from outside before its result was read")
    return None


def _explain_container_end(pod: Manifest, killed: JobFinished) -> JobFinished | JobLost:
    """Return the outcome of a job one of whose containers has ended without the runner's normal report."""
    setup = get_container_state(pod, SETUP_CONTAINER).get("terminated", {})
    state = setup if setup.get("exitCode") else get_container_state(pod).get("terminated", {})
    name = "init container" if state is setup else "container"
    reason = state.get("reason")
    if reason == "OOMKilled":
        return replace(killed, out_of_memory=True)
    if reason in ("Unknown", "ContainerStatusUnknown") or read_report(pod) is not None:
        return JobLost(f"its node or the node's container runtime was restarted ({reason}, code {state['exitCode']})")
    if reason in ("StartError", "ContainerCannotRun"):
        return _reject(f"its {name} cannot be started ({_quote(state)}); check the task's image and `runner_image`")
    if state is setup and setup["exitCode"] == INCOMPATIBLE_EXIT_CODE:
        return _reject(setup.get("message", "").strip())
    # The message may be the end of the log, whose records are shown anyway.
    message = "\n".join(line for line in state.get("message", "").splitlines() if "\t" not in line)
    details = _quote({"reason": reason, "message": message})
    return replace(killed, error=f"its {name} ended unexpectedly with code {state.get('exitCode')} ({details})")


def _quote(status: Manifest) -> str:
    return ": ".join(filter(None, (status.get("reason"), status.get("message", "").strip().rstrip("."))))


def _reject(error: str) -> JobFinished:
    return JobFinished(-signal.SIGKILL, 0.0, stop_reason="rejected", error=error)


def _get_duration_s(state: Manifest) -> float:
    start = state.get("startedAt")
    end = state.get("finishedAt")
    if not start or not end or start.startswith("1970"):
        return 0.0
    return max(0.0, (datetime.fromisoformat(end) - datetime.fromisoformat(start)).total_seconds())
