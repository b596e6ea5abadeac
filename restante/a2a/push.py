"""Parse A2A push notifications (Agent2Agent 1.0 and 0.3), and encode the tokens that authorise them.

A push token lets its bearer publish to one inbox on behalf of the token's owner. It is encrypted,
so it reveals nothing, and no other endpoint accepts it. It refers to a `credential` row (see
`push_credentials`), and is valid only while that row, its owner and the owner's grant are.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import orjson

from restante.auth.access_tokens import Claims
from restante.crypto import DecryptionFailed, Encryptor
from restante.permissions.principal import PrincipalKind
from restante.permissions.scopes import parse_scopes
from restante.tokens import decode_base64url, encode_base64url

TOKEN_HEADER = "X-A2A-Notification-Token"
KINDS = {
    "task": "task",
    "message": "message",
    "statusUpdate": "status-update",
    "artifactUpdate": "artifact-update",
}
"""Maps the fields of a StreamResponse (A2A 1.0) to the equivalent `kind` in A2A 0.3."""
_MAX_TASK_ID_LENGTH = 200


@dataclass(frozen=True, slots=True)
class PushNotification:
    """A push notification's event type, and the task id by which its events are ordered."""

    type: str
    task: str | None


def parse_notification(value: Mapping[str, Any]) -> PushNotification | None:
    """Parse a push notification, or return None if `value` is not one.

    A2A 1.0 posts a StreamResponse with exactly one of four fields. A2A 0.3 posts the object itself.
    """
    present = [name for name in KINDS if isinstance(value.get(name), Mapping)]
    if len(present) == 1:
        kind, body = KINDS[present[0]], value[present[0]]
    elif not present and value.get("kind") in KINDS.values():
        kind, body = value["kind"], value
    else:
        return None
    task = body.get("id") if kind == "task" else body.get("taskId") or body.get("contextId")
    if task is not None and not (isinstance(task, str) and 1 <= len(task) <= _MAX_TASK_ID_LENGTH):
        return None
    return PushNotification(f"a2a.{kind}", task)


PREFIX = "rsta_"  # The prefix lets secret scanners recognise a leaked token.
_PURPOSE, _CONTEXT = "a2a receivers", "push credential"


@dataclass(frozen=True, slots=True)
class PushToken:
    """The content of a push token. `claims` says who publishes, and with which scopes."""

    claims: Claims
    recipient_id: bytes
    project: str

    @property
    def expires_at(self) -> float:
        """Return the expiry time in Unix seconds."""
        return self.claims.expires_at


class PushTokenCodec:
    """The encoder and decoder of push tokens."""

    def __init__(self, secret_keys: Sequence[str]) -> None:
        self._encryptor = Encryptor(secret_keys, _PURPOSE)

    def encode(self, content: PushToken) -> str:
        """Return the encrypted token."""
        claims = content.claims
        data = {
            "token": claims.token_id,
            "principal": claims.principal_id.hex(),
            "kind": claims.kind,
            "credential": claims.credential_id.hex(),
            "scopes": sorted(map(str, claims.scopes)),
            "issued_at": claims.issued_at,
            "expires_at": claims.expires_at,
            "recipient": content.recipient_id.hex(),
            "project": content.project,
        }
        return PREFIX + encode_base64url(self._encryptor.encrypt(orjson.dumps(data), _CONTEXT))

    def decode(self, token: str) -> PushToken | None:
        """Return a token's content, or None if it is invalid. The caller checks the expiry."""
        if not token.startswith(PREFIX):
            return None
        try:
            ciphertext = decode_base64url(token.removeprefix(PREFIX))
            data = orjson.loads(self._encryptor.decrypt(ciphertext, _CONTEXT))
        except (ValueError, DecryptionFailed):
            return None
        return PushToken(
            claims=Claims(
                token_id=data["token"],
                kid="",
                principal_id=bytes.fromhex(data["principal"]),
                kind=PrincipalKind(data["kind"]),
                credential_id=bytes.fromhex(data["credential"]),
                scopes=parse_scopes(data["scopes"]),
                issued_at=data["issued_at"],
                expires_at=data["expires_at"],
            ),
            recipient_id=bytes.fromhex(data["recipient"]),
            project=data["project"],
        )

    def read_claims(self, token: str, now: float) -> Claims | None:
        """Return the claims of a token's owner, or None if it is invalid or has expired."""
        content = self.decode(token)
        return None if content is None or content.expires_at <= now else content.claims
