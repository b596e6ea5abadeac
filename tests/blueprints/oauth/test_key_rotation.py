"""A key set cached for its max-age verifies every token across a rotation."""

from __future__ import annotations

import re

import pytest

from restante.audit.entries import IN_PROCESS
from restante.auth.authenticator import KEY_RELOAD_SECONDS
from restante.auth.server_keys import PUBLICATION_DELAY, rotate_keys
from tests.blueprints.oauth.forged_tokens import header_of
from tests.blueprints.support.tokens import read_inbox
from tests.support.clock import FakeClock
from tests.support.factories import pass_time
from tests.support.serving import SECRET_KEY
from tests.support.world import Caller, World

pytestmark = pytest.mark.usefixtures("database")


def key_set(world: World) -> tuple[set[str], float]:
    """Return the published key ids and their cache lifetime in seconds."""
    response = world.client.get("/oauth/jwks.json")
    age = re.search(r"max-age=(\d+)", response.headers["Cache-Control"])
    assert age
    return {key["kid"] for key in response.json["keys"]}, float(age[1])


def test_cached_key_set_verifies_tokens_across_a_rotation(
    world: World, key_clock: FakeClock, bob: Caller
) -> None:
    def wait(seconds: float) -> None:
        pass_time(world.state.database, seconds)
        key_clock.now += seconds + KEY_RELOAD_SECONDS

    old = bob.signed_in().token
    cached, age = key_set(world)
    assert age < PUBLICATION_DELAY.total_seconds()
    (new,) = world.state.database.run(
        lambda s: rotate_keys(s, [SECRET_KEY], audit=IN_PROCESS)
    ).created
    wait(age)
    last = bob.signed_in().token
    assert header_of(last)["kid"] in cached
    assert read_inbox(world, old).status_code == read_inbox(world, last).status_code == 200
    # A new fetch returns both keys before the new key starts signing.
    assert key_set(world)[0] == cached | {new}
    wait(PUBLICATION_DELAY.total_seconds() - age)
    newer = bob.signed_in().token
    assert header_of(newer)["kid"] == new
    assert read_inbox(world, last).status_code == read_inbox(world, newer).status_code == 200
    # The old key stays published until its last token has expired.
    wait(500)
    assert read_inbox(world, last).status_code == 200
    assert key_set(world)[0] == cached | {new}
    wait(500)
    assert read_inbox(world, last).status_code == 401
    assert key_set(world)[0] == {new}
