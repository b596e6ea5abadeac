"""Check the reverse proxy in front of a running server, for `restante doctor --url`.

The URL comes from the server's admin, so these requests skip the SSRF checks for tenants' URLs.
"""

from __future__ import annotations

import base64
import json
import os
import re
import time
import urllib.error
import urllib.request
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from email.message import Message
from http.client import HTTPException
from typing import Any
from urllib.parse import urlsplit

from restante.hosts import is_loopback
from restante.operations.self_test import INVALID_TOKEN
from restante.storage.diagnostics import Finding

TIMEOUT_SECONDS = 10
FIRST_FRAME_SECONDS = 5
HEARTBEAT_WAIT_SECONDS = 310
"""Slightly more than the longest configurable heartbeat interval."""
PUBLIC_PATH = "/problems"
UNNORMALIZED_PATHS = ("/problems//not-found", "/x/../problems", "/x/%2e%2e/problems")
"""Paths that return 404 unless a proxy normalizes them."""
ESCAPED_PATH = "/problems%2Fnot-found"
"""A path that returns 200 unless a proxy rejects its escape or encodes it again."""
KEY_PATH = "/problems/a%2Fb%20%23%25%3B%3F%C3%A9"
"""A path with the escapes that a memory key can have."""
LARGE_BODY_BYTES = 7 * 1024 * 1024
NETWORK_ERRORS = (OSError, HTTPException)
_HEADER = re.compile(r"(?ai)(?!(?:host|(?:proxy-)?authorization):)([\w.-]+):[ \t]*([ -~]+)")
_ORIGIN = re.compile(r"https?://[^/?#@]+")


@dataclass(frozen=True, slots=True)
class _ProxyResponse:
    status: int
    headers: Message
    body: bytes

    @property
    def is_from_restante(self) -> bool:
        return "Restante-Version" in self.headers


class _NoRedirects(urllib.request.HTTPRedirectHandler):
    def redirect_request(self, *args: object, **kwargs: object) -> None:
        return None


def _open(request: urllib.request.Request, timeout: float) -> Any:
    """Open a request. It uses HTTPS_PROXY only for https to a remote host, which is tunneled."""
    request.add_header("User-Agent", "restante-doctor")  # Some gates block urllib's default.
    for line in filter(str.strip, os.environ.get("RESTANTE_HEADERS", "").split("\n")):
        if (header := _HEADER.fullmatch(line.strip())) is None:
            raise HTTPException(
                "each line of RESTANTE_HEADERS must be `Name: value`, and not Host or Authorization"
            )
        request.add_header(header[1], header[2])
    url = urlsplit(request.full_url)
    is_direct = url.scheme != "https" or is_loopback(url.hostname or "")
    proxies = urllib.request.ProxyHandler({} if is_direct else None)
    return urllib.request.build_opener(_NoRedirects, proxies).open(request, timeout=timeout)


def check_proxy(
    url: str, environ: Mapping[str, str], *, patient: bool = False
) -> Iterator[Finding]:
    """Send test requests to `url`, and yield a finding for each problem that a client would meet.

    Streams are tested only if `environ` has RESTANTE_CLIENT_ID and RESTANTE_CLIENT_SECRET. With
    `patient`, also wait for a stream's first heartbeat.
    """
    url = url.rstrip("/")
    if not _ORIGIN.fullmatch(url):  # Do not echo the URL, which may contain a password.
        message = (
            "--url must contain only a scheme, a host and an optional port, such as "
            "https://inbox.example."
        )
        yield Finding.fatal("url", message)
        return
    proxied = environ.get("RESTANTE_TRUSTED_PROXIES", "0") != "0"
    try:
        yield from _check_public_url(url)
        yield from _check_forwarding(url)
        if proxied or not is_loopback(urlsplit(url).hostname or ""):
            yield from _check_private_paths(url)
        yield from _check_stream(url, environ, patient=patient)
    except (OSError, HTTPException, ValueError) as error:
        yield Finding.fatal(
            "url",
            f"Cannot reach Restante at {url}: {error}. Check the URL, the server and its proxy.",
        )


def _check_public_url(url: str) -> Iterator[Finding]:
    if not send_request(f"{url}{PUBLIC_PATH}").is_from_restante:
        raise HTTPException(
            "the response has no Restante-Version header. For an access gate, set RESTANTE_HEADERS"
        )
    metadata = json.loads(send_request(f"{url}/.well-known/oauth-authorization-server").body)
    if metadata["issuer"] != url:
        yield Finding.warning(
            "public_url",
            f"The server's RESTANTE_PUBLIC_URL is {metadata['issuer']}, but --url is {url}. Tokens "
            "and signatures are bound to RESTANTE_PUBLIC_URL, so clients must use that URL.",
        )
    elif send_request(f"{url}/sign-in").status == 421:
        yield Finding.warning(
            "host",
            "The proxy changes the Host header, so the server rejects console pages and signed "
            "requests. Forward the header with its port (nginx: proxy_set_header Host "
            "$http_host). Alternatively, send it as X-Forwarded-Host and set "
            "RESTANTE_TRUSTED_PROXIES=1.",
        )


def _check_forwarding(url: str) -> Iterator[Finding]:
    headers = {"Authorization": f"Bearer {INVALID_TOKEN}"}
    large = send_request(f"{url}/api/v1/events?limit=1", headers=headers)
    if not large.is_from_restante:
        yield Finding.warning(
            "header_size",
            f"The proxy rejected a token of {len(INVALID_TOKEN)} bytes. Tokens with many scopes "
            "can be that long. Allow headers of 16 KiB (nginx: large_client_header_buffers 4 16k).",
        )
    elif "invalid_token" not in large.headers.get("WWW-Authenticate", ""):
        yield Finding.fatal(
            "authorization",
            "The Authorization header does not reach the server. Configure the proxy to forward "
            "it unchanged.",
        )
    if not send_request(f"{url}{PUBLIC_PATH}", method="PUT").is_from_restante:
        message = (
            "PUT requests do not reach the server. Configure the proxy to forward all HTTP methods."
        )
        yield Finding.warning("methods", message)
    if not _forwards_paths_unchanged(url):
        yield Finding.warning(
            "paths",
            "The proxy rewrites or rejects request paths, which breaks request signatures and some "
            "memory keys. The proxy must not merge slashes, resolve dot segments or decode paths, "
            "and must accept escapes such as %2F (nginx: use proxy_pass without a path or trailing "
            "slash; Traefik: set sanitizePath=false; Apache: set AllowEncodedSlashes NoDecode, and "
            "add nocanon to ProxyPass).",
        )
    headers = {"Content-Type": "application/json"}
    try:
        response = send_request(
            f"{url}/api/v1/events", method="POST", headers=headers, body=bytes(LARGE_BODY_BYTES)
        )
    except OSError:
        return  # Without a proxy, the server rejects the request and disconnects mid-upload.
    if response.status == 413 and not response.is_from_restante:
        yield Finding.warning(
            "body_size",
            "The proxy rejected a request body of 7 MiB. Allow bodies of 8 MiB (nginx: "
            "client_max_body_size 25m).",
        )


def _forwards_paths_unchanged(url: str) -> bool:
    return (
        all(send_request(f"{url}{path}").status == 404 for path in UNNORMALIZED_PATHS)
        and send_request(f"{url}{ESCAPED_PATH}").status == 200
        and send_request(f"{url}{KEY_PATH}").is_from_restante
    )


def _check_private_paths(url: str) -> Iterator[Finding]:
    exposed = [
        path
        for path in ("/metrics", "/health/ready")
        if (response := send_request(f"{url}{path}")).is_from_restante and response.status != 404
    ]
    if exposed:
        yield Finding.warning(
            "private_paths",
            f"Anyone who can reach this URL can read {' and '.join(exposed)} without a token. "
            "Configure the proxy to return 404 instead. See deploy/proxies for examples.",
        )


def _check_stream(url: str, environ: Mapping[str, str], *, patient: bool) -> Iterator[Finding]:
    client_id, secret = environ.get("RESTANTE_CLIENT_ID"), environ.get("RESTANTE_CLIENT_SECRET")
    if not client_id or not secret:
        message = (
            "Streams were not tested. To test them, set RESTANTE_CLIENT_ID and "
            "RESTANTE_CLIENT_SECRET to an agent's credentials."
        )
        yield Finding.note("streams", message)
        return
    basic = base64.b64encode(f"{client_id}:{secret}".encode()).decode()
    response = send_request(
        f"{url}/oauth/token",
        method="POST",
        headers={"Authorization": f"Basic {basic}"},
        body=b"grant_type=client_credentials",
    )
    if response.status != 200:
        message = (
            f"Streams were not tested, because the token request returned {response.status}. "
            "Check RESTANTE_CLIENT_ID and RESTANTE_CLIENT_SECRET."
        )
        yield Finding.warning("streams", message)
        return
    headers = {
        "Authorization": f"Bearer {json.loads(response.body)['access_token']}",
        "Accept-Encoding": "gzip",
    }
    stream_url = f"{url}/api/v1/agents/{client_id}/subscribe"
    request = urllib.request.Request(stream_url, headers=headers)  # noqa: S310 - The server's admin supplied the URL.
    started_at = time.monotonic()
    try:
        with _open(request, timeout=FIRST_FRAME_SECONDS) as stream:
            if "Content-Encoding" in stream.headers:
                yield _buffering_warning("The proxy compresses event streams")
            stream.read(1)
            elapsed = time.monotonic() - started_at
            if elapsed > 1:
                yield _buffering_warning(
                    f"The first byte of an event stream took {elapsed:.1f} s to arrive"
                )
    except TimeoutError:
        yield _buffering_warning(f"An event stream sent no data within {FIRST_FRAME_SECONDS} s")
    else:
        if patient:
            yield from _check_idle_stream(stream_url, headers)


def _check_idle_stream(stream_url: str, headers: Mapping[str, str]) -> Iterator[Finding]:
    """Check that an idle stream stays open until its first heartbeat."""
    request = urllib.request.Request(stream_url, headers=dict(headers))  # noqa: S310 - The server's admin supplied the URL.
    started_at = time.monotonic()
    try:
        with _open(request, timeout=HEARTBEAT_WAIT_SECONDS) as stream:
            has_heartbeat = any(b"event: heartbeat" in line for line in stream)
    except NETWORK_ERRORS:
        has_heartbeat = False
    if not has_heartbeat:
        yield Finding.warning(
            "idle_timeout",
            f"An idle stream was closed after {time.monotonic() - started_at:.0f} s, before its "
            "first heartbeat. Raise the proxy's timeout to 90 s (nginx: proxy_read_timeout 90s; "
            "HAProxy: timeout server 90s).",
        )


def _buffering_warning(symptom: str) -> Finding:
    return Finding.warning(
        "streams",
        f"{symptom}. Turn off the proxy's buffering and compression for text/event-stream (nginx: "
        "proxy_buffering off; gzip off).",
    )


def send_request(
    url: str,
    *,
    method: str = "GET",
    headers: Mapping[str, str] | None = None,
    body: bytes | None = None,
) -> _ProxyResponse:
    """Send one request without following redirects, and return up to 1 MiB of any response."""
    request = urllib.request.Request(url, data=body, method=method, headers=dict(headers or {}))  # noqa: S310 - The server's admin supplied the URL.
    try:
        with _open(request, timeout=TIMEOUT_SECONDS) as response:
            return _ProxyResponse(response.status, response.headers, response.read(1 << 20))
    except urllib.error.HTTPError as error:
        with error:
            return _ProxyResponse(error.code, error.headers, error.read(1 << 20))
