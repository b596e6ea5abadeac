"""A login client registers only public keys."""

from __future__ import annotations

import pytest

from restante.auth.oauth.login_clients import serialize_keys


@pytest.mark.parametrize("secret_field", ["d", "k"])
def test_key_set_with_a_private_key_is_rejected(secret_field: str) -> None:
    public = {"kty": "OKP", "crv": "Ed25519", "x": "AA"}
    assert serialize_keys({"keys": [public]})
    with pytest.raises(ValueError, match="lists public keys"):
        serialize_keys({"keys": [public, public | {secret_field: "AA"}]})
