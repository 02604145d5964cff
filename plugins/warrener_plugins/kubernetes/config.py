"""The settings of a Kubernetes target. See docs/reference/kubernetes.md."""

from __future__ import annotations

import json
from collections.abc import Mapping
from datetime import timedelta
from pathlib import Path
from typing import Any, Literal, Self

from pydantic import ConfigDict, Field, ValidationError

from warrener.core.errors import InvalidSettingsError
from warrener.formats.duration_fields import PositiveDuration
from warrener.formats.validation_messages import convert_validation_error, format_problems
from warrener.targets.provider import TargetTypeConfig


class PodConfig(TargetTypeConfig):
    """The settings of a job's Pod. A target's `config` in the targets file overrides the worker's values."""

    model_config = ConfigDict(coerce_numbers_to_str=True)

    image_pull_secrets: tuple[str, ...] = ()
    """The names of the Secrets with the credentials for private registries."""
    service_account: str = ""
    """The Pods' service account. The default is that of the namespace."""
    mount_token: bool = False
    """Whether Pods get their service account's token for the Kubernetes API."""
    run_as_user: int | None = Field(default=None, ge=0, lt=2**31)
    """The user ID of jobs. The default is the worker's own with a `volume`, and 1000 otherwise."""
    resources: dict[Literal["requests", "limits"], dict[str, str]] = Field(default={"requests": {"cpu": "1"}})
    """The requests and limits for the resources that a task does not declare."""
    gpu_resource: str = "nvidia.com/gpu"
    """The resource that `gpus` requests."""
    node_selector: dict[str, str] = Field(default={})
    """The labels that a node must have. A task can add labels, but cannot change these."""
    option_labels: dict[str, str] = Field(default={"gpu": "nvidia.com/gpu.product"})
    """For each entry that tasks may have in `target_options`, the node label that must have its value."""
    tolerations: tuple[dict[str, Any], ...] = ()
    affinity: dict[str, Any] = Field(default={})
    priority_class: str = ""
    runtime_class: str = ""
    env_from_secrets: tuple[str, ...] = ()
    """The names of Secrets in the namespace whose entries become environment variables of every job."""
    labels: dict[str, str] = Field(default={})
    """Additional labels of Jobs and Pods."""
    annotations: dict[str, str] = Field(default={})
    """Additional annotations of Pods."""


class KubernetesConfig(PodConfig):
    """A worker's `target_config`."""

    kubeconfig: str = ""
    """The path of the kubeconfig. The default is the one that kubectl would use."""
    context: str = ""
    """The context, if its name cannot be part of the target's URL."""
    runner_image: str = ""
    """The Warrener image, from which an init container copies the runner. It is required."""
    image: str = ""
    """The image for tasks without a `container`. The default is `runner_image`."""
    volume: dict[str, Any] | None = None
    """The Kubernetes volume source that the worker and the Pods share. Without one, files go through S3."""
    volume_path: Path | None = None
    """Where the worker sees the root of the volume. The default is the path of a `hostPath`, or the site directory."""
    storage_endpoint: str = Field(default="", pattern=r"^(https?://[^@\s]+)?$")
    """The URL at which Pods reach the S3 server. The default is the worker's."""
    storage_secret: str = ""
    """The name of a Secret with the Pods' S3 keys. The default is to use their workload identity."""
    share_credentials: bool = False
    """Whether Pods without a `storage_secret` get the worker's S3 keys, in the Secret of their attempt."""
    start_error_timeout: PositiveDuration = timedelta(minutes=5)
    """How long an error that may be temporary, such as an unreachable registry, may keep a Pod from starting."""

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse the setting `target_config`, and raise `InvalidSettingsError` if it is invalid."""
        try:
            return cls.model_validate(json.loads(text or "{}"))
        except ValidationError as error:
            problems = [problem for problem, _ in convert_validation_error(error, cls, ("target_config",))]
            raise InvalidSettingsError("\n".join(format_problems(problems))) from None

    def override(self, values: Mapping[str, Any]) -> Self:
        """Return these settings with those of `Job.config`. Raise `ValidationError` if the latter are invalid."""
        parsed = PodConfig.model_validate(values)
        return self.model_copy(update={name: getattr(parsed, name) for name in parsed.model_fields_set})
