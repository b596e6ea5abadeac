"""Request signatures (RFC 9421, with the body digest of RFC 9530) and signing key rotation."""

from __future__ import annotations

import base64
import hashlib
import hmac
import json
import secrets
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from email.utils import parsedate_to_datetime
from pathlib import Path

from restante_agent import _json
from restante_agent._internal.files import write_private
from restante_agent._internal.http import Response, Signer, SigningKey
from restante_agent._internal.logs import log
from restante_agent.errors import UnexpectedResponse

KEYS_PATH = "/signing-keys"
WINDOW_SECONDS = 120
"""How long a signature is valid. This allows for a slow network and for some clock skew."""
ROTATION_OVERLAP_SECONDS = 6 * 3600
DEFAULT_KEY_LIFE_SECONDS = 86_400


def signature_headers(
    signer: Signer,
    method: str,
    target: str,
    *,
    authority: str,
    content: bytes,
    nonce: str | None = None,
    window_seconds: int = WINDOW_SECONDS,
) -> Mapping[str, str]:
    """Return the Content-Digest, Signature-Input and Signature headers for a request.

    `target` is the path and query exactly as they are sent. `authority` is the Host header in lower
    case, without the scheme's default port.
    """
    path, has_query, query = target.partition("?")
    components = {"@method": method, "@path": path or "/"}
    if has_query:
        components["@query"] = f"?{query}"
    components |= {"@authority": authority, "content-digest": content_digest(content)}
    parameters = (
        f"({' '.join(_quote(name) for name in components)})"
        f";created={signer.now};expires={signer.now + window_seconds}"
        f";nonce={_quote(nonce or secrets.token_urlsafe(18))};keyid={_quote(signer.key.key_id)}"
    )
    signature = signer.key.sign(signature_base(components, parameters))
    return {
        "content-digest": components["content-digest"],
        "signature-input": f"sig1={parameters}",
        "signature": f"sig1=:{base64.b64encode(signature).decode()}:",
    }


def content_digest(content: bytes) -> str:
    """Return the Content-Digest header for a body."""
    return f"sha-256=:{base64.b64encode(hashlib.sha256(content).digest()).decode()}:"


def signature_base(components: Mapping[str, str], parameters: str) -> bytes:
    """Return the bytes that a signature covers (RFC 9421 section 2.5)."""
    lines = [f'"{name}": {value}' for name, value in components.items()]
    text = "\n".join([*lines, f'"@signature-params": {parameters}'])
    return text.encode("utf-8", "surrogatepass")


def _quote(text: str) -> str:
    """Serialize a structured field string (RFC 8941 section 3.3.3)."""
    escaped = text.replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'


@dataclass(frozen=True, slots=True)
class IssuedKey:
    """An HMAC key that the server issued. `renew_at` is a Unix time on this machine's clock."""

    key_id: str
    secret: str = field(repr=False)
    renew_at: float

    def sign(self, base: bytes) -> bytes:
        return hmac.digest(self.secret.encode(), base, "sha256")


def parse_issued_key(response: Response, now: float) -> IssuedKey:
    """Return the key in a response received at `now`. Its lifetime uses only the server's clock."""
    try:
        body = _json.loads(response.content)
        expires_at = _json.parse_timestamp(body["expires_at"]).timestamp()
        key_id, secret = str(body["key_id"]), str(body["secret"])
    except (ValueError, KeyError, TypeError) as error:
        raise UnexpectedResponse("The server's response does not contain a signing key.") from error
    issued_at = _parse_date(response.headers)
    life = DEFAULT_KEY_LIFE_SECONDS if issued_at is None else expires_at - issued_at
    return IssuedKey(key_id, secret, now + max(life - ROTATION_OVERLAP_SECONDS, life / 2))


@dataclass(slots=True)
class SigningState:
    """Whether a client signs its requests, and with which key.

    Attributes:
        enabled: None means that signing starts when the server first requires it.
        own_key: The caller's key, which is never replaced.
        issued_key: The key in use when there is no `own_key`.
        clock_offset: The server's time minus this machine's time, in seconds.

    """

    enabled: bool | None = None
    own_key: SigningKey | None = None
    issued_key: IssuedKey | None = None
    clock_offset: float = 0.0

    def get_signer(self, now: float, rejected: str | None) -> Signer | None:
        """Return a signer, or None if the key is missing, due for rotation or has the ID `rejected`."""
        key, issued = self.own_key, self.issued_key
        if key is None and issued and issued.key_id != rejected and now < issued.renew_at:
            key = SigningKey(issued.key_id, issued.sign)
        return None if key is None else Signer(key, int(now + self.clock_offset), self.clock_offset)

    def adopt_key(self, key: IssuedKey | None, now: float, rejected: str | None) -> Signer | None:
        """Switch to a key from another process if it is usable, then act like `get_signer`."""
        if key is not None and key.key_id != rejected and now < key.renew_at:
            self.issued_key = key
        return self.get_signer(now, rejected)

    def recover_from(self, slug: str, headers: Mapping[str, str], signer: Signer | None) -> bool:
        """Adapt to a 401 with the problem type `slug`, and return whether to repeat the request."""
        if signer is None:
            if slug == "signature-missing" and self.enabled is None:
                self.enabled = True
            return slug == "signature-missing" and bool(self.enabled)
        if slug in ("signature-expired", "signature-not-yet-valid"):
            if (server_time := _parse_date(headers)) is None:
                return False
            # Concurrent requests report the same skew, which must not add up.
            self.clock_offset = signer.clock_offset + server_time - signer.now
            log.warning(
                "The local clock is off by %.0f s. Requests are signed with the server's time.",
                -self.clock_offset,
            )
            return True
        if slug == "signature-nonce-replayed":  # A proxy lost the response and sent it again.
            return True
        if slug != "signature-unknown-key" or self.own_key is not None:
            return False
        if self.has_key(signer.key.key_id):
            self.issued_key = None
        return True

    def has_key(self, key_id: str) -> bool:
        """Return whether the key that signed an earlier request is still in use."""
        key = self.issued_key
        return self.own_key is not None or (key is not None and key.key_id == key_id)


def _parse_date(headers: Mapping[str, str]) -> float | None:
    try:
        return parsedate_to_datetime(headers["date"]).timestamp()
    except (KeyError, TypeError, ValueError):
        return None


@dataclass(frozen=True, slots=True)
class SigningKeyFile:
    """The file in which an agent's processes share a key, which saves each of them two requests."""

    path: Path

    def read(self) -> IssuedKey | None:
        """Return the saved key, even if it has expired, or None if the file is unusable."""
        try:
            if self.path.stat().st_mode & 0o077:
                log.warning("Ignoring %s because other users can access it.", self.path)
                return None
            return IssuedKey(**json.loads(self.path.read_text()))
        except (OSError, ValueError, TypeError):
            return None

    def write(self, key: IssuedKey) -> None:
        """Replace the saved key atomically. A failure is only logged."""
        try:
            self.path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            write_private(self.path, json.dumps(asdict(key)).encode())
        except OSError as error:
            log.warning("Cannot save the signing key in %s: %s", self.path, error)
