"""Builds the Job and the Secret of an attempt. `protocol.py` provides the containers."""

from __future__ import annotations

import math
import os
import re
import secrets
from base64 import b64encode
from collections.abc import Mapping
from typing import Any, Final

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.model.ids import AttemptRef, RunId
from warrener.targets.base import Job
from warrener_plugins.kubernetes.config import KubernetesConfig
from warrener_plugins.kubernetes.pod_files import CREDENTIALS_PREFIX
from warrener_plugins.kubernetes.protocol import build_pod_spec, get_memory_overhead_bytes

Manifest = dict[str, Any]
"""A Kubernetes object as JSON."""

OWNER_LABEL: Final = "warrener/owner"
"""Identifies one worker of one installation. A worker never sees objects with another value."""
JOB_LABEL: Final = "warrener/job"
SECRET_ANNOTATION: Final = "warrener/secret"  # noqa: S105 - a key
STOP_ANNOTATION: Final = "warrener/stop"
"""Why a worker has stopped a Job: `cancelled`, `revoked`, or the error that kept its Pod from starting."""

_DEFAULT_USER: Final = 1000
_DISK_OVERHEAD_BYTES: Final = 128 * 1024 * 1024
"""The runner's Python and the container's log count towards the Pod's limit."""
_MIN_TTL_S: Final = 7 * 86_400
_MAX_TTL_S: Final = 2**31 - 1
_NAME_PATTERN: Final = re.compile(r"wr-\w+-(\w+)-(\d+)-(\d+)")


def get_job_name(owner: str, ref: AttemptRef) -> str:
    """Return the name of an attempt's Job. The API server refuses a second Job with the same name."""
    return f"wr-{owner}-{ref.file_name}"


def parse_job_name(name: str) -> AttemptRef | None:
    """Return the attempt of a Job, or `None` if `get_job_name` has not produced its name."""
    found = _NAME_PATTERN.fullmatch(name)
    return None if found is None else AttemptRef(RunId(found[1]), int(found[2]), int(found[3]))


def get_user_ids(config: KubernetesConfig) -> tuple[int, int]:
    """Return the user and group ID of jobs. On a shared volume, they and the worker change each other's files."""
    if config.volume is not None and config.run_as_user in (None, os.getuid()):
        return os.getuid(), os.getgid()
    user = _DEFAULT_USER if config.run_as_user is None else config.run_as_user
    return user, user


def build_job_manifest(
    owner: str, ref: AttemptRef, job: Job, config: KubernetesConfig, *, orphan_after_s: float | None, has_staging: bool
) -> Manifest:
    """Return the Job of an attempt, without the mounts of a shared volume.

    Raises:
        TaskFailedError: If the job requests something that a Pod cannot provide.
    """
    if max(job.resources.nodes or 1, job.resources.tasks or 1) > 1:
        message = "a job on Kubernetes is a single Pod; replace `nodes` and `tasks` in `resources` with `cpus`"
        raise TaskFailedError(FailureCause.REJECTED, message)
    name = get_job_name(owner, ref)
    # The Secret of a deleted Job with the same name may still be waiting for the garbage collector.
    secret_name = f"{name}-{secrets.token_hex(3)}"
    pod = build_pod_spec(
        job, secret_name=secret_name, runner_image=config.runner_image,
        default_image=config.image or config.runner_image, has_staging=has_staging,
    )  # fmt: skip
    _configure_pod(pod, job, config)
    _set_resources(pod, job, config, get_memory_overhead_bytes(has_staging=has_staging))
    labels = config.labels | {
        "app.kubernetes.io/managed-by": "warrener",
        OWNER_LABEL: owner,
        JOB_LABEL: name,
        "warrener/run": ref.run,
        "warrener/task": re.sub(r"[^A-Za-z0-9_.]+", "-", job.name)[-63:].strip("-_."),
    }
    # Without these, node autoscalers evict running jobs to consolidate nodes.
    annotations = {"cluster-autoscaler.kubernetes.io/safe-to-evict": "false", "karpenter.sh/do-not-disrupt": "true"}
    disruption = {"action": "FailJob", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]}
    spec: Manifest = {
        "backoffLimit": 0,
        "podFailurePolicy": {"rules": [disruption]},  # The Job then records an eviction, whose Pod is deleted.
        "template": {"metadata": {"labels": labels, "annotations": annotations | config.annotations}, "spec": pod},
    }
    if orphan_after_s is not None:
        spec["activeDeadlineSeconds"] = math.ceil(orphan_after_s)
        spec["ttlSecondsAfterFinished"] = min(max(math.ceil(orphan_after_s), _MIN_TTL_S), _MAX_TTL_S)
    metadata = {"name": name, "labels": labels, "annotations": {SECRET_ANNOTATION: secret_name}}
    return {"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": spec}


def build_secret_manifest(created_job: Manifest, data: Mapping[str, bytes]) -> Manifest:
    """Return the Secret for an existing Job. The cluster deletes it together with that Job."""
    job = created_job["metadata"]
    owner = {"apiVersion": "batch/v1", "kind": "Job", "name": job["name"], "uid": job["uid"]}
    metadata = {"name": job["annotations"][SECRET_ANNOTATION], "labels": job["labels"], "ownerReferences": [owner]}
    encoded = {key: b64encode(value).decode() for key, value in data.items()}
    return {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "immutable": True, "data": encoded}


def _configure_pod(pod: Manifest, job: Job, config: KubernetesConfig) -> None:
    user, group = get_user_ids(config)
    pod["automountServiceAccountToken"] = config.mount_token
    pod["securityContext"] = {
        "runAsUser": user, "runAsGroup": group, "runAsNonRoot": user != 0, "seccompProfile": {"type": "RuntimeDefault"},
    }  # fmt: skip
    for container in (*pod["initContainers"], *pod["containers"]):
        container["securityContext"] = {"allowPrivilegeEscalation": False}
        if user:  # Programs that need root, such as package managers, also need its default capabilities.
            container["securityContext"]["capabilities"] = {"drop": ["ALL"]}
    pod["containers"][0]["envFrom"] = [{"secretRef": {"name": name}} for name in config.env_from_secrets]
    if config.storage_secret:
        keys = {"secretRef": {"name": config.storage_secret}, "prefix": CREDENTIALS_PREFIX}
        pod["containers"][0]["envFrom"].append(keys)
    optional = {
        "serviceAccountName": config.service_account,
        "imagePullSecrets": [{"name": name} for name in config.image_pull_secrets],
        "nodeSelector": _build_node_selector(job.options, config),
        "tolerations": [*config.tolerations],
        "affinity": config.affinity,
        "priorityClassName": config.priority_class,
        "runtimeClassName": config.runtime_class,
    }
    pod |= {name: value for name, value in optional.items() if value}


def _build_node_selector(options: Mapping[str, str], config: KubernetesConfig) -> dict[str, str]:
    selector = dict(config.node_selector)
    for option, text in options.items():
        if option in config.option_labels:
            pairs = [[label, text] for label in [config.option_labels[option]] if label]
        elif option == "constraint":
            pairs = [entry.split("=", 1) for entry in text.split(",")]
            if any(len(pair) == 1 for pair in pairs):
                message = f"the constraint {text} is invalid on Kubernetes; write node labels, as in disk=ssd,zone=a"
                raise TaskFailedError(FailureCause.REJECTED, message)
        else:
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"Kubernetes has no option {option}; remove it, or add it to the target's `option_labels` with the "
                'node label that it selects, or with "" to ignore it',
            )
        for label, value in pairs:
            if selector.setdefault(label, value) != value:
                message = f"the option {option} needs {label}={value}, but nodes must have {label}={selector[label]}"
                raise TaskFailedError(FailureCause.REJECTED, message)
    return selector


def _set_resources(pod: Manifest, job: Job, config: KubernetesConfig, overhead_bytes: int) -> None:
    wanted = job.resources
    amounts = {
        "cpu": wanted.cpus and f"{math.ceil(round(wanted.cpus * 1000, 3))}m",
        "memory": wanted.memory_bytes and wanted.memory_bytes + overhead_bytes,
        "ephemeral-storage": wanted.disk_bytes and wanted.disk_bytes + _DISK_OVERHEAD_BYTES,
        config.gpu_resource: wanted.gpus,
    }
    declared = {name: str(amount) for name, amount in amounts.items() if amount}
    resources = {
        "requests": config.resources.get("requests", {}) | declared,
        "limits": config.resources.get("limits", {}) | declared,
    }
    # A quota requires amounts for every container. Those of an init container are not added to the others.
    pod["containers"][0]["resources"] = resources
    pod["initContainers"][0]["resources"] = {
        kind: {name: amount for name, amount in values.items() if name != config.gpu_resource}
        for kind, values in resources.items()
    }
    if wanted.gpus:
        pod.setdefault("tolerations", []).append({"key": config.gpu_resource, "operator": "Exists"})
