"""The registry of the kinds of objects that are addressed as `KIND/NAME`, and of the verbs that each one supports.

The gateway derives its routes and their permissions from this registry, and the client and the CLI their requests. A
new kind needs an entry here, and a function for each of its verbs in the gateway's `kinds` package.

Models are named instead of imported, because the CLI reads this module for its help, which must not wait for pydantic.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from importlib import import_module
from types import GenericAlias
from typing import Any, Literal, NamedTuple

from warrener.core.errors import InvalidRequestError
from warrener.model.users import Role

Verb = Literal[
    "list", "get", "create", "apply", "update", "delete",
    "pause", "resume", "history", "replay", "discard", "rotate", "revoke", "ack", "test",
]  # fmt: skip
Scope = Literal["installation", "project", "projects", "object"]
"""Where a caller needs a role: in the `installation`, in the selected `project`, in any of the `projects` that the
request selects, or in the project of the `object`, whose name is a global ID."""

_STANDARD_METHODS = {
    "list": "GET", "get": "GET", "create": "POST", "apply": "PUT", "update": "PATCH", "delete": "DELETE",
}  # fmt: skip
"""The verbs that only the HTTP method expresses. Any other verb is the last segment of its path."""
_COLLECTION_VERBS = ("list", "create", "test")
"""The verbs that take no name."""


class Operation(NamedTuple):
    """One verb of one kind. Models are written as `MODULE:CLASS`, and a list of them as `[MODULE:CLASS]`.

    Attributes:
        role: The lowest role that may use the verb. `None` admits every user, and the handler decides what they get.
        response: The model of the response.
        request: The model of the body or, for a verb that only reads, of the query.
        is_idempotent: Whether a client may repeat a request whose outcome it does not know.
        status: The HTTP status of a successful response.
        scope: Where the caller needs the role, if that is not the kind's scope.
    """

    role: Role | None
    response: str
    request: str | None = None
    is_idempotent: bool = True
    status: int = 200
    scope: Scope | None = None


@dataclass(frozen=True, slots=True)
class ObjectKind:
    """A kind of object, such as a limit or a schedule.

    Attributes:
        name: The `KIND` in `KIND/NAME`.
        plural: The name of the REST collection, and of the kind's section in a file for `apply`. It equals `name` if
            there is only one object, which then has no name.
        scope: Where a name is unique, and where the caller needs the role.
        operations: The verbs that the kind supports.
        pause_effect: What a pause does, as a sentence for users.
        shorthand: The field that a definition sets if it is a single value instead of a mapping.
        other_sections: Further top-level keys of a file that the kind's `apply` reads.
        needs_scheduler: Whether a change can set runs to work, so that a local server must have a scheduler for it.
        has_path_names: Whether a name may contain slashes.
        name_field: The field of a listed object that has its name.
    """

    name: str
    plural: str
    scope: Scope
    operations: Mapping[Verb, Operation]
    pause_effect: str = ""
    shorthand: str | None = None
    other_sections: tuple[str, ...] = ()
    needs_scheduler: bool = False
    has_path_names: bool = False
    name_field: str = "name"

    @property
    def is_singleton(self) -> bool:
        """Whether there is only one object of this kind."""
        return self.name == self.plural

    @property
    def path_parameter(self) -> str:
        """The path parameter for an object's name. Authorization recognizes global IDs by it."""
        return self.name if self.scope == "object" else "name"

    @property
    def path_pattern(self) -> str:
        """A regular expression for the paths of all verbs, without the first slash."""
        name = ".+" if self.has_path_names else "[^/]+"
        return "|".join(dict.fromkeys("/".join(self.get_route(verb, name)[1]) for verb in self.operations))

    def takes_name(self, verb: Verb) -> bool:
        """Return whether a verb concerns one object that has a name."""
        return verb not in _COLLECTION_VERBS and not self.is_singleton

    def get_route(self, verb: Verb, name: str | None = None) -> tuple[str, list[str]]:
        """Return a verb's HTTP method and path segments. Without `name`, the path has a placeholder for it."""
        segments = [self.plural]
        if self.takes_name(verb):
            text = f"{{{self.path_parameter}}}" if name is None else name
            segments += text.split("/") if self.has_path_names else [text]
        if verb in _STANDARD_METHODS:
            return _STANDARD_METHODS[verb], segments
        return "GET" if verb == "history" else "POST", [*segments, verb]


def load_model(name: str) -> Any:
    """Import a model that an `Operation` names."""
    module, _, attribute = name.strip("[]").partition(":")
    model = getattr(import_module(f"warrener.{module}"), attribute)
    return GenericAlias(list, model) if name.startswith("[") else model


def _build_pause_verbs(role: Role, response: str, **options: Any) -> dict[Verb, Operation]:
    operation = Operation(role, response, "api.admin:PauseRequest", **options)
    return {"pause": operation, "resume": operation}


def _build_read_verbs(role: Role, listed: str, single: str, query: str | None = None) -> dict[Verb, Operation]:
    return {"list": Operation(role, listed, query), "get": Operation(role, single)}


def _build_apply_verb(role: Role, definition: str) -> dict[Verb, Operation]:
    return {"apply": Operation(role, "api.admin:ApplyResponse", definition)}


def _build_delete_verb(role: Role | None) -> dict[Verb, Operation]:
    return {"delete": Operation(role, "api.admin:ObjectChange", is_idempotent=False)}


def _build_write_verbs(role: Role, definition: str) -> dict[Verb, Operation]:
    return _build_apply_verb(role, definition) | _build_delete_verb(role)


_EVENTS = "api.datasets_and_events"
_SUSPENSION_VERBS: dict[Verb, Operation] = {
    "pause": Operation(Role.ADMIN, "api.admin:SuspensionView", "api.admin:SuspensionRequest"),
    "resume": Operation(Role.ADMIN, "api.admin:SuspensionView", "api.admin:EndSuspensionRequest", is_idempotent=False),
}
_CONSUMER_VERBS: dict[Verb, Operation] = {
    **_build_read_verbs(
        Role.VIEWER, f"[{_EVENTS}:EventConsumerView]", f"{_EVENTS}:EventConsumerView", "api.base:NamePageQuery"
    ),
    **_build_pause_verbs(Role.MAINTAINER, f"{_EVENTS}:EventConsumerView"),
    "history": Operation(Role.VIEWER, f"[{_EVENTS}:EventDeliveryView]", f"{_EVENTS}:EventHistoryQuery"),
    "replay": Operation(Role.MAINTAINER, f"{_EVENTS}:AffectedCountResponse", f"{_EVENTS}:EventConsumerActionRequest"),
    "discard": Operation(Role.MAINTAINER, f"{_EVENTS}:AffectedCountResponse", f"{_EVENTS}:EventConsumerActionRequest"),
}

_KINDS = (
    ObjectKind(
        "run",
        "runs",
        "object",
        _build_pause_verbs(Role.SUBMITTER, "api.runs:RunCommandResponse", is_idempotent=False, status=202),
        "It starts no new tasks.",
        needs_scheduler=True,
    ),
    ObjectKind(
        "schedule",
        "schedules",
        "project",
        _build_pause_verbs(Role.MAINTAINER, "api.schedules:ScheduleView"),
        "It starts no new runs.",
    ),
    ObjectKind(
        "schedule-label",
        "schedule-labels",
        "project",
        _build_pause_verbs(Role.MAINTAINER, "[api.schedules:ScheduleView]"),
        "The schedules with this label start no new runs.",
    ),
    ObjectKind(
        "user",
        "users",
        "installation",
        {
            "list": Operation(Role.ADMIN, "[api.users:UserView]", "api.base:NamePageQuery"),
            **_build_apply_verb(Role.ADMIN, "api.users:UserDefinition"),
            "update": Operation(Role.ADMIN, "api.users:UserView", "api.users:UpdateUserRequest"),
        },
    ),
    ObjectKind(
        "token",
        "tokens",
        "installation",
        {
            "list": Operation(None, "[api.users:TokenView]", "api.users:TokenQuery"),
            "create": Operation(
                None, "api.users:NewTokenView", "api.users:CreateTokenRequest", is_idempotent=False, status=201
            ),
            **_build_delete_verb(None),
        },
    ),
    ObjectKind(
        "email-address",
        "email-addresses",
        "installation",
        {
            "list": Operation(None, "[api.alerts:EmailAddressView]", "api.base:NamePageQuery"),
            "create": Operation(Role.ADMIN, "api.alerts:EmailAddressView", "api.alerts:SetEmailAddressRequest"),
            **_build_delete_verb(Role.ADMIN),
        },
        name_field="owner",
    ),
    ObjectKind(
        "project",
        "projects",
        "installation",
        {
            "list": Operation(None, "[api.users:ProjectView]"),
            **_build_apply_verb(Role.ADMIN, "api.users:ProjectDefinition"),
            **_SUSPENSION_VERBS,
        },
        "Its tasks do not start.",
    ),
    ObjectKind(
        "pool",
        "pools",
        "installation",
        {
            "list": Operation(Role.ADMIN, "[api.pools:WorkerPoolView]"),
            **_build_apply_verb(Role.ADMIN, "api.pools:PoolDefinition"),
            "rotate": Operation(
                Role.ADMIN,
                "api.pools:WorkerPoolChangeResponse",
                "api.pools:RotateWorkerPoolRequest",
                is_idempotent=False,
            ),
            "revoke": Operation(Role.ADMIN, "api.pools:WorkerPoolChangeResponse"),
        },
        other_sections=("server",),
    ),
    ObjectKind(
        "dataset",
        "datasets",
        "project",
        {
            "list": Operation(Role.VIEWER, f"[{_EVENTS}:DatasetView]", f"{_EVENTS}:DatasetListQuery"),
            "get": Operation(Role.VIEWER, f"{_EVENTS}:DatasetDetailView", f"{_EVENTS}:DatasetQuery"),
        },
        has_path_names=True,
        name_field="dataset",
    ),
    ObjectKind("trigger", "triggers", "project", _CONSUMER_VERBS, "Its events are queued.", needs_scheduler=True),
    ObjectKind(
        "source",
        "sources",
        "project",
        _CONSUMER_VERBS | _build_write_verbs(Role.MAINTAINER, "workflows.spec.triggers:EventSourceSpec"),
        "Its events are queued.",
        needs_scheduler=True,
    ),
    ObjectKind(
        "subscription",
        "subscriptions",
        "project",
        _build_read_verbs(Role.VIEWER, f"[{_EVENTS}:SubscriptionView]", f"{_EVENTS}:SubscriptionView")
        | _build_write_verbs(Role.MAINTAINER, f"{_EVENTS}:SubscriptionRequest"),
    ),
    ObjectKind(
        "secret",
        "secrets",
        "project",
        {
            "list": Operation(Role.VIEWER, "[api.admin:SecretView]"),
            **_build_write_verbs(Role.MAINTAINER, "api.admin:SecretDefinition"),
        },
        shorthand="value",
    ),
    ObjectKind(
        "worker",
        "workers",
        "installation",
        _build_read_verbs(Role.VIEWER, "[api.admin:WorkerView]", "api.admin:WorkerView", "api.admin:WorkerQuery")
        | _SUSPENSION_VERBS,
        "It gets no new tasks.",
    ),
    ObjectKind("member", "members", "installation", {"list": Operation(Role.VIEWER, "[api.admin:GossipMemberView]")}),
    ObjectKind("queue", "queues", "installation", {"list": Operation(Role.VIEWER, "[api.overview:QueueView]")}),
    ObjectKind(
        "scaling-group",
        "scaling-groups",
        "installation",
        {"list": Operation(Role.ADMIN, "[api.admin:ScalingGroupView]")},
    ),
    ObjectKind("host", "hosts", "installation", _SUSPENSION_VERBS, "Its present and future workers get no new tasks."),
    ObjectKind("site", "sites", "installation", _SUSPENSION_VERBS, "Its workers get no new tasks."),
    ObjectKind(
        "target",
        "targets",
        "installation",
        _build_read_verbs(Role.VIEWER, "api.admin:TargetsFileView", "api.admin:TargetDetailView")
        | _build_write_verbs(Role.ADMIN, "workflows.targets_config:TargetSpec")
        | _SUSPENSION_VERBS,
        "It gets no new jobs.",
        other_sections=("allow_any_options",),
    ),
    ObjectKind(
        "program",
        "programs",
        "installation",
        _build_read_verbs(Role.VIEWER, "[api.admin:ProgramView]", "api.admin:ProgramView")
        | _build_write_verbs(Role.ADMIN, "workflows.targets_config:ProgramSpec"),
    ),
    ObjectKind(
        "circuit",
        "circuits",
        "installation",
        _build_read_verbs(Role.ADMIN, f"[{_EVENTS}:CircuitBreakerView]", f"{_EVENTS}:CircuitBreakerView")
        | _build_pause_verbs(Role.ADMIN, f"{_EVENTS}:CircuitBreakerView", is_idempotent=False),
        "The circuit breaker is open, so its tasks wait.",
    ),
    ObjectKind(
        "limit",
        "limits",
        "installation",
        _build_read_verbs(Role.VIEWER, "[api.admin:LimitView]", "api.admin:LimitDetailView")
        | _build_write_verbs(Role.ADMIN, "api.admin:LimitDefinition")
        | _SUSPENSION_VERBS,
        "Tasks that use it do not start.",
        shorthand="maximum",
    ),
    ObjectKind(
        "policy",
        "policy",
        "installation",
        {
            "get": Operation(Role.ADMIN, "api.admin:SchedulingPolicyView"),
            **_build_write_verbs(Role.ADMIN, "workflows.scheduling_policy:SchedulingPolicy"),
        },
    ),
    ObjectKind(
        "setting",
        "settings",
        "installation",
        _build_read_verbs(Role.ADMIN, "[api.admin:ConfigValueView]", "api.admin:ConfigValueView")
        | _build_write_verbs(Role.ADMIN, "api.admin:SettingDefinition"),
        shorthand="value",
    ),
    ObjectKind("workflow", "workflows", "installation", _SUSPENSION_VERBS, "Its tasks do not start, in any project."),
    ObjectKind("class", "classes", "installation", _SUSPENSION_VERBS, "Its tasks do not start."),
    ObjectKind("kind", "task-kinds", "installation", _SUSPENSION_VERBS, "Tasks of this kind do not start."),
    ObjectKind("owner", "owners", "installation", _SUSPENSION_VERBS, "The owner's tasks do not start."),
    ObjectKind(
        "suspension", "suspensions", "installation", {"list": Operation(Role.VIEWER, "[api.admin:SuspensionView]")}
    ),
    ObjectKind(
        "alert",
        "alerts",
        "object",
        {
            "list": Operation(Role.VIEWER, "[api.alerts:AlertView]", "api.alerts:AlertQuery", scope="installation"),
            "test": Operation(Role.ADMIN, "api.alerts:AlertDetailView", is_idempotent=False, status=202),
            "get": Operation(Role.VIEWER, "api.alerts:AlertDetailView"),
            "ack": Operation(
                Role.MAINTAINER, "api.alerts:AlertView", "api.alerts:AckAlertRequest", is_idempotent=False
            ),
        },
        needs_scheduler=True,
    ),
    ObjectKind(
        "audit-event",
        "audit-events",
        "projects",
        {"list": Operation(Role.MAINTAINER, "[api.audit:AuditEventView]", "api.audit:AuditEventQuery")},
    ),
    ObjectKind(
        "dead-letter",
        "dead-letters",
        "installation",
        {
            **_build_read_verbs(
                Role.ADMIN,
                "[api.alerts:DeadLetterView]",
                "api.alerts:DeadLetterDetailView",
                "api.alerts:DeadLetterQuery",
            ),
            "replay": Operation(Role.ADMIN, f"{_EVENTS}:AffectedCountResponse", is_idempotent=False),
            **_build_delete_verb(Role.ADMIN),
        },
        needs_scheduler=True,
    ),
)
KINDS: Mapping[str, ObjectKind] = {kind.name: kind for kind in _KINDS}
"""All kinds by name. A file's sections are applied in this order, so a kind follows those that it refers to."""

_LIST_COMMANDS = {
    "run": "warrener runs",
    "schedule": "warrener workflows list",
    "workflow": "warrener workflows list",
    "host": "warrener workers",
    "site": "warrener workers",
    "kind": "warrener workers",
    "class": "warrener admin get policy",
    "owner": "warrener admin users",
}
"""The commands that show the kinds without the verb `get`."""


def list_kinds(*verbs: Verb) -> list[ObjectKind]:
    """Return the kinds that support at least one of the verbs."""
    return [kind for kind in KINDS.values() if kind.operations.keys() & verbs]


class ObjectReference(NamedTuple):
    """A verb with its object. The name is empty for a list, and for the only object of its kind."""

    verb: Verb
    kind: ObjectKind
    name: str

    def __str__(self) -> str:
        return f"{self.kind.name}/{self.name}" if self.name else self.kind.name

    @property
    def operation(self) -> Operation:
        """The role and the models of the verb."""
        return self.kind.operations[self.verb]

    @property
    def request_fields(self) -> set[str]:
        """The names of the fields that a request may have."""
        return {*load_model(self.operation.request).model_fields} if self.operation.request else set()


def parse_reference(verb: Verb, text: str) -> ObjectReference:
    """Parse `KIND/NAME`, in which the kind may be plural.

    For `get`, a kind without a name means the list. For a verb of runs, text without a kind is a run ID or `last`.

    Raises:
        InvalidRequestError: If the kind is unknown or lacks the verb, or if the name is missing or not allowed.
    """
    from warrener.formats.validation_messages import format_name, suggest_name

    word, slash, name = text.partition("/")
    kind = next((kind for kind in KINDS.values() if word in (kind.name, kind.plural)), None)
    if kind is None and not slash and verb in KINDS["run"].operations:
        return ObjectReference(verb, KINDS["run"], text)
    valid = [item.name for item in (list_kinds("get", "list") if verb == "get" else list_kinds(verb))]
    hint = f"the kinds for {verb} are {', '.join(valid)}"
    if kind is None:
        raise InvalidRequestError(f"there is no kind {format_name(word)!r}; {hint}{suggest_name(word, valid)}")
    if kind.name not in valid:
        if verb == "get" and kind.name in _LIST_COMMANDS:
            hint = f"to see the {kind.plural}, run `{_LIST_COMMANDS[kind.name]}`"
        verbs = dict.fromkeys("get" if other == "list" else other for other in kind.operations)
        raise InvalidRequestError(f"the kind {kind.name} supports only {', '.join(verbs)}; {hint}")
    if verb == "get" and not slash and not kind.is_singleton:
        return ObjectReference("list", kind, "")
    if slash and not (verb in kind.operations and kind.takes_name(verb)):
        raise InvalidRequestError(f"the kind {kind.name} takes no name; write only {kind.plural}")
    if not name and kind.takes_name(verb):
        raise InvalidRequestError(f"specify which {kind.name}, as in {kind.name}/NAME")
    return ObjectReference(verb, kind, name)
