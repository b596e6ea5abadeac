"""Request signatures (RFC 9421, with the body digest of RFC 9530)."""

from __future__ import annotations

import base64
import hashlib
import hmac
import secrets
from collections.abc import Mapping
from dataclasses import dataclass

from restante_agent._internal.http import Signer, Token
from restante_agent._internal.logs import log
from restante_agent.auth.tokens import find_claim
from restante_agent.errors import Unauthenticated

WINDOW_SECONDS = 120
"""How long a signature is valid. This allows for a slow network and for some clock skew."""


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
    signature = hmac.digest(
        signer.key.secret.encode(), signature_base(components, parameters), "sha256"
    )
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


@dataclass(slots=True)
class SigningState:
    """Whether a client signs its requests, and with which clock.

    Attributes:
        enabled: None means that the client signs if it uses the server's public URL. The server
            refuses a signature for any other address, such as that of a forwarded port.
        clock_offset: The server's time minus this machine's time, in seconds.

    """

    enabled: bool | None = None
    clock_offset: float = 0.0

    def find_signer(self, token: Token, base_url: str, now: float) -> Signer | None:
        """Return the signer for a write request at the Unix time `now`, or None to send it unsigned."""
        if token.signing_key is None or self.enabled is False:
            return None
        if self.enabled is None and find_claim(token.value, "iss") not in (None, base_url):
            return None
        return Signer(token.signing_key, int(now + self.clock_offset), self.clock_offset)

    def recover_from(self, error: Unauthenticated, signer: Signer | None) -> bool:
        """Adapt to a refused signature, and return whether to repeat the request."""
        slug = error.slug
        if signer is None:
            if slug != "signature-missing" or self.enabled is False:
                return False
            self.enabled = True  # If the address is wrong, the next response names the right one.
            return True
        if isinstance(server_time := error.member("server_time"), int):
            # Concurrent requests report the same skew, which must not add up.
            self.clock_offset = signer.clock_offset + server_time - signer.now
            log.warning(
                "The local clock is off by %.0f s. Requests are signed with the server's time.",
                -self.clock_offset,
            )
            return True
        return slug == "signature-nonce-replayed"  # A proxy lost the response and sent it again.
