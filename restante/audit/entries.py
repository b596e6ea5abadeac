"""The contents of an audit entry.

An entry has fields only for names, ids and a short reason. Text is sanitised when the entry is
created, which removes anything that looks like a secret.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from enum import StrEnum

from restante.models.members import Member


class Action(StrEnum):
    """An audited action, written as `<resource>.<verb>` in at most 40 ASCII characters.

    Never change or reuse a value. Entries are stored permanently, also those of removed actions.
    """

    TENANT_CREATE = "tenant.create"
    TENANT_UPDATE = "tenant.update"
    TENANT_SUSPEND = "tenant.suspend"
    TENANT_RESUME = "tenant.resume"
    TENANT_DELETE = "tenant.delete"
    PROJECT_CREATE = "project.create"
    PROJECT_UPDATE = "project.update"
    AGENT_CREATE = "agent.create"
    AGENT_UPDATE = "agent.update"
    AGENT_DISABLE = "agent.disable"
    AGENT_ENABLE = "agent.enable"
    AGENT_REMOVE = "agent.remove"
    AGENT_ERASE = "agent.erase"
    AGENT_EXPORT = "agent.export"
    AGENT_PAUSE = "agent.pause"
    AGENT_RESUME = "agent.resume"
    SERVICE_CREATE = "service.create"
    SERVICE_DISABLE = "service.disable"
    SERVICE_ENABLE = "service.enable"
    SERVICE_REMOVE = "service.remove"
    GRANT_ASSIGN = "grant.assign"
    CREDENTIAL_CREATE = "credential.create"
    CREDENTIAL_EXTEND = "credential.extend"
    CREDENTIAL_REVOKE = "credential.revoke"
    SIGNATURE_REFUSE = "signature.refuse"
    TOKEN_ISSUE = "token.issue"  # Recorded at login, but not at each refresh.
    TOKEN_REFUSE = "token.refuse"
    TOKEN_REVOKE = "token.revoke"
    REFRESH_REPEAT = "refresh.repeat"
    REFRESH_REUSE = "refresh.reuse"
    REQUEST_REFUSE = "request.refuse"
    DEVICE_APPROVE = "device.approve"
    DEVICE_DENY = "device.deny"
    DEVICE_REFUSE = "device.refuse"
    CLIENT_CREATE = "client.create"
    CLIENT_REMOVE = "client.remove"
    CLIENT_APPROVE = "client.approve"
    CLIENT_DENY = "client.deny"
    MEMBER_INVITE = "member.invite"
    MEMBER_BIND = "member.bind"
    MEMBER_UPDATE = "member.update"
    MEMBER_DISABLE = "member.disable"
    MEMBER_ENABLE = "member.enable"
    LINK_CREATE = "link.create"
    PASSKEY_CREATE = "passkey.create"
    PASSKEY_RENAME = "passkey.rename"
    PASSKEY_REMOVE = "passkey.remove"
    SESSION_BEGIN = "session.begin"
    SESSION_SUDO = "session.sudo"
    SESSION_END = "session.end"
    SESSION_REVOKE = "session.revoke"
    SIGNIN_REFUSE = "signin.refuse"
    KEYS_ROTATE = "keys.rotate"
    KEYS_REMOVE = "keys.remove"
    SECRETS_ROTATE = "secrets.rotate"
    SECRETS_RESET = "secrets.reset"
    CALLBACK_REGISTER = "callback.register"
    CALLBACK_UPDATE = "callback.update"
    CALLBACK_CHALLENGE = "callback.challenge"
    CALLBACK_APPROVE = "callback.approve"
    CALLBACK_REJECT = "callback.reject"
    CALLBACK_SUSPEND = "callback.suspend"
    CALLBACK_RESUME = "callback.resume"
    CALLBACK_SECRET = "callback.secret"
    CALLBACK_TEST = "callback.test"
    CALLBACK_RETRY = "callback.retry"
    CALLBACK_REMOVE = "callback.remove"
    SOURCE_CREATE = "source.create"
    SOURCE_UPDATE = "source.update"
    SOURCE_DELETE = "source.delete"
    EVENT_SEND = "event.send"
    EVENT_REDRIVE = "event.redrive"
    EVENT_DISCARD = "event.discard"
    EVENT_CANCEL = "event.cancel"
    EVENT_RELEASE = "event.release"
    EVENT_DELIVER = "event.deliver"
    EVENT_AMEND = "event.amend"
    EVENT_REPUBLISH = "event.republish"
    EVENT_ERASE = "event.erase"
    EVENT_EXPORT = "event.export"
    QUESTION_ANSWER = "question.answer"
    SCHEDULE_CREATE = "schedule.create"
    SCHEDULE_UPDATE = "schedule.update"
    SCHEDULE_PAUSE = "schedule.pause"
    SCHEDULE_RESUME = "schedule.resume"
    SCHEDULE_DELETE = "schedule.delete"
    PAYLOAD_READ = "payload.read"
    PAYLOAD_SEARCH = "payload.search"
    AUDIT_EXPORT = "audit.export"
    JOB_CANCEL = "job.cancel"
    JOB_CONTINUE = "job.continue"
    JOB_DISMISS = "job.dismiss"
    OUTBOX_DISMISS = "outbox.dismiss"
    ALERT_DISMISS = "alert.dismiss"
    DATABASE_RESTORED = "database.restored"
    DATABASE_COPIED = "database.copied"


class AuditOutcome(StrEnum):
    """The result of an audited action."""

    DONE = "done"
    REFUSED = "refused"
    FAILED = "failed"


class ActorKind(StrEnum):
    """The kind of actor that performed an action."""

    AGENT = "agent"
    SERVICE = "service"
    MEMBER = "member"
    CLIENT = "client"  # A client whose identity is not verified.
    COMMAND = "command"  # The `restante` command. The id is the user who ran it.
    SERVER = "server"  # The server itself, on a schedule or at a limit.
    APPLICATION = "application"  # An application that calls the engine in process.


MAX_REASON_CHARACTERS = 500
MAX_NAME_CHARACTERS = 190
REMOVED = "[removed]"
_SECRET = re.compile(
    r"""
      rst[a-z]*_[A-Za-z0-9_-]{8,}                                   # any Restante secret
    | whsec_[A-Za-z0-9+/=_-]+                                       # Standard Webhooks
    | eyJ[A-Za-z0-9_-]*\.[A-Za-z0-9_-]*\.?[A-Za-z0-9_.-]*           # a JWT
    | -----BEGIN[ ][A-Z ]*KEY-----.*                                # PEM
    | "(?:d|k|p|q|dp|dq|qi)"\s*:\s*"[^"]*"                          # the private half of a JWK
    | (?i:\b(?:basic|bearer)[ ]+[A-Za-z0-9+/=_.~-]{8,})             # an Authorization header
    | (?i:\b(?:client_secret|client_assertion|refresh_token|access_token|device_code|user_code
          |password|secret|token)\s*[=:]\s*\S+)                     # a form or a log line
    """,
    re.VERBOSE | re.DOTALL,
)


@dataclass(frozen=True, slots=True)
class Actor:
    """The person or program that performed an action.

    `id` is a public id, or the id that an unverified client gave. It is an email address only if
    the actor has no id.
    """

    kind: ActorKind
    id: str | None = None

    def __post_init__(self) -> None:
        object.__setattr__(self, "id", _sanitize(self.id, MAX_NAME_CHARACTERS))

    @property
    def label(self) -> str:
        """The text that names the actor in timelines: its id, or its kind if it has none."""
        return self.id or self.kind.value

    @classmethod
    def from_member(cls, member: Member) -> Actor:
        """Return a member as an actor."""
        return cls(ActorKind.MEMBER, member.public_id)


@dataclass(frozen=True, slots=True)
class AuditContext:
    """The actor, IP address and request id that an operation records in its audit entries."""

    actor: Actor
    address: str | None = None
    request_id: str | None = None

    def __post_init__(self) -> None:
        object.__setattr__(self, "address", _sanitize_ascii(self.address, 45))
        object.__setattr__(self, "request_id", _sanitize_ascii(self.request_id, 128))


@dataclass(frozen=True, slots=True)
class NewAuditEntry:
    """An action to record in the audit log.

    Attributes:
        tenant_id: The tenant, or None if the action concerns the platform or the tenant is unknown.
        audit: The actor and the request.
        action: The action.
        target: A public id, or a resource type and name such as `project:p1`.
        outcome: Whether the action succeeded, was denied or failed.
        reason: The reason that a person gave, or the value that was assigned. It is truncated to
            500 characters, and secrets are removed.
    """

    tenant_id: bytes | None
    audit: AuditContext
    action: Action
    target: str | None = None
    outcome: AuditOutcome = AuditOutcome.DONE
    reason: str | None = None

    def __post_init__(self) -> None:
        object.__setattr__(self, "target", _sanitize(self.target, MAX_NAME_CHARACTERS))
        object.__setattr__(self, "reason", _sanitize(self.reason, MAX_REASON_CHARACTERS))


def abbreviate(text: str | None) -> str:
    """Shorten a value that a stranger chose, so that it cannot displace the rest of a reason."""
    cleaned = _sanitize(text, len(text or "") + len(REMOVED)) or ""
    return cleaned if len(cleaned) <= 120 else f"{cleaned[:70]}…{cleaned[-49:]}"


def _sanitize(text: str | None, limit: int) -> str | None:
    """Remove secrets and unprintable characters, and truncate. Return None if nothing remains."""
    if text is None:
        return None
    redacted = _SECRET.sub(REMOVED, text[: 10 * limit])
    printable = "".join(c if c.isprintable() else " " for c in redacted)
    return " ".join(printable.split())[:limit].strip() or None


def _sanitize_ascii(text: str | None, limit: int) -> str | None:
    cleaned = _sanitize(text, limit)
    return None if cleaned is None else cleaned.encode("ascii", "replace").decode()


IN_PROCESS = AuditContext(Actor(ActorKind.APPLICATION))
SERVER = AuditContext(Actor(ActorKind.SERVER))
