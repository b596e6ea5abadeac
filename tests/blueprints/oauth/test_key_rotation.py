"""A key set cached for its max-age verifies every token across a rotation."""

from __future__ import annotations

import re

from restante.audit.entries import IN_PROCESS
from restante.auth.authenticator import KEY_RELOAD_SECONDS
from restante.auth.server_keys import PUBLICATION_DELAY, rotate_keys
from tests.blueprints.oauth.conftest import Server
from tests.blueprints.oauth.forged_tokens import header_of
from tests.support.factories import pass_time
from tests.support.serving import SECRET_KEY


def key_set(server: Server) -> tuple[set[str], float]:
    """Return the published key ids and their cache lifetime in seconds."""
    response = server.client.get("/oauth/jwks.json")
    age = re.search(r"max-age=(\d+)", response.headers["Cache-Control"])
    assert age
    return {key["kid"] for key in response.json["keys"]}, float(age[1])


def wait(server: Server, seconds: float) -> None:
    pass_time(server.state.database, seconds)
    server.pass_time(seconds + KEY_RELOAD_SECONDS)


def test_cached_key_set_verifies_tokens_across_a_rotation(server: Server) -> None:
    tenant = server.tenant()
    tenant.project("p1")
    bob = tenant.agent("bob", "agent:p1:read")
    old = server.token(bob)
    cached, age = key_set(server)
    assert age < PUBLICATION_DELAY.total_seconds()
    (new,) = server.database.run(lambda s: rotate_keys(s, [SECRET_KEY], audit=IN_PROCESS)).created
    wait(server, age)
    last = server.token(bob)
    assert header_of(last)["kid"] in cached
    assert server.call(old).status_code == server.call(last).status_code == 200
    # A new fetch returns both keys before the new key starts signing.
    assert key_set(server)[0] == cached | {new}
    wait(server, PUBLICATION_DELAY.total_seconds() - age)
    newer = server.token(bob)
    assert header_of(newer)["kid"] == new
    assert server.call(last).status_code == server.call(newer).status_code == 200
    # The old key stays published until its last token has expired.
    wait(server, 500)
    assert server.call(last).status_code == 200
    assert key_set(server)[0] == cached | {new}
    wait(server, 500)
    assert server.call(last).status_code == 401
    assert key_set(server)[0] == {new}
