"""Encode an outbound HTTP/1.1 request (RFC 9112) with h11.

The body is sent unchanged, so the bytes that were signed are the bytes on the wire.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

import h11

from restante.egress.url import Target

# h11 also allows control characters in header values. This client sends printable ASCII only.
_PRINTABLE = re.compile(r"[ -~]*")
# These headers frame the message or change its destination, so callers cannot set them.
_RESERVED_HEADERS = frozenset(
    {
        *("accept-encoding", "connection", "content-length", "cookie", "expect", "host"),
        *("keep-alive", "proxy-authorization", "te", "trailer", "transfer-encoding", "upgrade"),
    }
)


def encode_request(
    http: h11.Connection,
    method: str,
    target: Target,
    *,
    fields: Mapping[str, str],
    body: bytes | None,
) -> bytes:
    """Return the bytes of a request that closes the connection after its response.

    Raises:
        ValueError: The method or a header is invalid, or a header is reserved. The message
            omits header values, because they can be credentials.

    """
    headers = [("Host", target.authority)]
    for name, value in fields.items():
        if name.lower() in _RESERVED_HEADERS or not _PRINTABLE.fullmatch(value):
            raise ValueError(f"The header {name!r} may not be sent with this value.")
        headers.append((name, value))
    if body is not None:
        headers.append(("Content-Length", str(len(body))))
    headers += [("Accept-Encoding", "identity"), ("Connection", "close")]
    try:
        request = h11.Request(method=method, target=target.path, headers=headers)
    except (h11.LocalProtocolError, UnicodeError):
        raise ValueError(
            f"The request may not be sent: {method!r} is no method, or a header is malformed."
        ) from None
    return http.send(request) + http.send(h11.Data(body or b"")) + http.send(h11.EndOfMessage())
