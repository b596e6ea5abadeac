"""Agents that sign requests, and can send a request that differs from the signed one."""

from __future__ import annotations

from typing import Any
from urllib.parse import urlsplit

from werkzeug.test import TestResponse

from tests.support.http_client import HttpClient, bearer
from tests.support.signer import Signer
from tests.support.world import Caller


class SigningCaller:
    """A caller with a signing key, which the server knows by `key_id`."""

    def __init__(self, caller: Caller, key_id: str, key: Any) -> None:
        assert isinstance(caller.client, HttpClient)
        self.caller = caller
        self.signer = Signer(key_id, key, urlsplit(caller.client.url).netloc)

    def fields(self, method: str, path: str, body: bytes = b"", **how: Any) -> dict[str, str]:
        """Return the headers of a signed request. `how` goes to `Signer.fields`."""
        signed = self.signer.fields(method, self.caller.address(path), body, **how)
        content_type = {"Content-Type": "application/json"} if body else {}
        return {**bearer(self.caller.token), **content_type, **signed}

    def call(self, method: str, path: str, body: bytes = b"", **how: Any) -> TestResponse:
        """Sign and send a request."""
        return self.send(method, path, body, self.fields(method, path, body, **how))

    def send(self, method: str, path: str, body: bytes, fields: Any) -> TestResponse:
        """Send a request with the given headers, which may belong to another request."""
        target = self.caller.address(path)
        return self.caller.client.open(target, method=method, headers=fields, data=body)


def sign_as(caller: Caller) -> SigningCaller:
    """Return a caller that signs with the key of its token."""
    return SigningCaller(caller, *caller.signing_key)
