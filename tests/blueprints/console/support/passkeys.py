"""A software authenticator that can misbehave, and the steps that the passkey script takes."""

from __future__ import annotations

import hashlib
import json
import os
import struct
from dataclasses import dataclass, field
from typing import Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from webauthn.helpers import bytes_to_base64url as encode
from webauthn.helpers import encode_cbor
from werkzeug.test import TestResponse

from restante.audit.entries import IN_PROCESS
from restante.members.passkeys import add_passkey, list_passkeys
from restante.models.members import Member, Passkey
from tests.blueprints.console.support.browser import Browser
from tests.support.world import World

ORIGIN = "http://localhost:8000"
PRESENT, VERIFIED, HAS_CREDENTIAL = 0x01, 0x04, 0x40


@dataclass
class Authenticator:
    """One passkey. `dataclasses.replace` gives a copy that answers incorrectly."""

    origin: str = ORIGIN
    rp_id: str = "localhost"
    flags: int = PRESENT | VERIFIED
    cross_origin: bool = False
    sign_count: int = 0
    user_handle: str | None = None
    credential_id: bytes = field(default_factory=lambda: os.urandom(32))
    key: Ed25519PrivateKey = field(default_factory=Ed25519PrivateKey.generate)

    def create(self, options: dict[str, Any]) -> str:
        """Answer `navigator.credentials.create()`."""
        self.user_handle = options["user"]["id"]
        cose_key = {1: 1, 3: -8, -1: 6, -2: self.key.public_key().public_bytes_raw()}
        credential = struct.pack(">16xH", len(self.credential_id)) + self.credential_id
        data = self._data(HAS_CREDENTIAL) + credential + encode_cbor(cose_key)
        return self._serialize(
            clientDataJSON=encode(self._client_data("webauthn.create", options)),
            attestationObject=encode(encode_cbor({"fmt": "none", "attStmt": {}, "authData": data})),
        )

    def get(self, options: dict[str, Any]) -> str:
        """Answer `navigator.credentials.get()`."""
        client_data, data = self._client_data("webauthn.get", options), self._data()
        return self._serialize(
            clientDataJSON=encode(client_data),
            authenticatorData=encode(data),
            signature=encode(self.key.sign(data + hashlib.sha256(client_data).digest())),
            userHandle=self.user_handle,
        )

    def _data(self, extra_flags: int = 0) -> bytes:
        rp_hash = hashlib.sha256(self.rp_id.encode()).digest()
        return rp_hash + struct.pack(">BI", self.flags | extra_flags, self.sign_count)

    def _client_data(self, kind: str, options: dict[str, Any]) -> bytes:
        fields = {"type": kind, "challenge": options["challenge"], "origin": self.origin}
        return json.dumps(fields | {"crossOrigin": self.cross_origin}).encode()

    def _serialize(self, **response: str | None) -> str:
        name = encode(self.credential_id)
        return json.dumps({"id": name, "rawId": name, "type": "public-key", "response": response})


@dataclass
class PasskeyForm:
    """The passkey form of a page."""

    browser: Browser
    action: str
    options_url: str
    fields: dict[str, str]

    @classmethod
    def open(cls, browser: Browser, path: str) -> PasskeyForm:
        """Load a page and read its form."""
        assert browser.get(path).status_code == 200
        (form,) = (item for item in browser.page.all("form") if "data-passkey" in item.attributes)
        action = form.attributes["action"]
        return cls(browser, action, form.attributes["data-options"], browser.page.form(action))

    def fetch_options(self) -> dict[str, Any]:
        """Ask the server for a challenge."""
        response = self.browser.post(self.options_url, {"csrf": self.fields["csrf"]})
        assert response.json is not None, response.status
        return dict(response.json)

    def submit(self, credential: str, **typed: str) -> TestResponse:
        """Submit the form with an authenticator's answer."""
        return self.browser.post(self.action, self.fields | {"credential": credential, **typed})


def enrol(browser: Browser, authenticator: Authenticator, **typed: str) -> TestResponse:
    """Create a passkey for the signed-in member."""
    form = PasskeyForm.open(browser, "/account/passkeys/new")
    return form.submit(authenticator.create(form.fetch_options()), **typed)


def present(browser: Browser, authenticator: Authenticator, path: str = "/sign-in") -> TestResponse:
    """Use a passkey on the sign-in page or the re-authentication page."""
    form = PasskeyForm.open(browser, path)
    return form.submit(authenticator.get(form.fetch_options()))


def make_passkey(world: World, owner: Member, name: str = "Laptop") -> str:
    """Store a passkey that cannot sign in, and return its ID."""
    passkey = Passkey(rp_id="localhost", credential_id=os.urandom(32), public_key=b"", sign_count=0)
    run = world.state.database.run
    run(lambda s: add_passkey(s, owner, passkey, name=name, audit=IN_PROCESS))
    return run(lambda s: list_passkeys(s, owner))[-1].public_id
