"""A login client registers only public keys."""

from __future__ import annotations

import pytest

from restante.audit.entries import IN_PROCESS
from restante.auth.oauth.login_clients import delete_registered_client, serialize_keys
from restante.errors import NotFound
from tests.support.databases.per_worker import TestDatabase


@pytest.mark.parametrize("secret_field", ["d", "k"])
def test_key_set_with_a_private_key_is_rejected(secret_field: str) -> None:
    public = {"kty": "OKP", "crv": "Ed25519", "x": "AA"}
    assert serialize_keys({"keys": [public]})
    with pytest.raises(ValueError, match="lists public keys"):
        serialize_keys({"keys": [public, public | {secret_field: "AA"}]})


def test_deleting_an_unknown_client_is_refused(database: TestDatabase) -> None:
    with pytest.raises(NotFound):
        database.run(lambda session: delete_registered_client(session, "other", audit=IN_PROCESS))
