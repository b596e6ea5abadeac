"""Test that a token request with a retry key can be repeated at any time, but not by a copy."""

from __future__ import annotations

from functools import partial
from typing import Any

import pytest

from restante.auth.oauth import refresh_tokens
from restante.member_notifications.items import list_alert_items
from restante.storage.prune import prune
from restante_server.jobs.cleanup import EXPIRY_COLUMNS
from tests.blueprints.oauth.login_helpers import Login

KEY, OTHER_KEY = "a" * 22, "b" * 22


def redeem(login: Login, **form: str) -> Any:
    """Return the new refresh token, or the error code."""
    form = {"client_id": login.bob.id, **form}
    body: Any = login.world.app.test_client().post("/oauth/token", data=form).json
    return body.get("refresh_token") or body["error"]


def refresh(login: Login, token: str, key: str) -> Any:
    return redeem(login, grant_type="refresh_token", refresh_token=token, retry_key=key)


def pass_days(login: Login, days: int) -> None:
    login.pass_time(days * 86_400)
    for column, kept in EXPIRY_COLUMNS:
        login.run(partial(prune, column=column, max_age=kept))


def test_refresh_can_be_repeated_until_its_successor_is_used(login: Login) -> None:
    first = login.log_in().refresh_token
    assert refresh(login, first, "short") == "invalid_request"
    second = refresh(login, first, KEY)
    assert (refresh(login, first, KEY), login.audited("refresh.repeat")) == (second, 0)
    pass_days(login, 89)
    assert (refresh(login, first, KEY), login.audited("refresh.repeat")) == (second, 1)
    third = refresh(login, second, OTHER_KEY)
    assert third.startswith("rstr_")
    assert refresh(login, first, KEY) == refresh(login, third, KEY) == "invalid_grant"


@pytest.mark.parametrize(("first_key", "second_key"), [(KEY, OTHER_KEY), (KEY, ""), ("", KEY)])
def test_reuse_with_another_key_revokes_the_login_at_once(
    login: Login, first_key: str, second_key: str
) -> None:
    first = login.log_in().refresh_token
    second = refresh(login, first, first_key)
    assert refresh(login, first, second_key) == refresh(login, second, KEY) == "invalid_grant"
    assert login.audited("refresh.reuse") == 1
    (item,) = login.run(lambda s: list_alert_items(s, login.member))
    assert item.is_due
    assert "log in again" in item.label


def test_extended_login_keeps_its_tokens(login: Login) -> None:
    grant = login.log_in()
    second = refresh(login, grant.refresh_token, KEY)
    for _ in range(2):
        pass_days(login, 85)
        assert login.run(lambda s: refresh_tokens.extend_family(s, grant.family_id))
    pass_days(login, 89)
    assert refresh(login, grant.refresh_token, KEY) == second
    pass_days(login, 1)
    assert not login.run(lambda s: refresh_tokens.extend_family(s, grant.family_id))
    assert refresh(login, second, KEY) == "invalid_grant"


def test_device_gets_its_login_again_only_with_the_same_key(login: Login) -> None:
    started = login.start()
    login.approve(started.user_code)

    def poll(key: str, code: str = started.device_code, **form: str) -> Any:
        grant_type = "urn:ietf:params:oauth:grant-type:device_code"
        return redeem(login, grant_type=grant_type, device_code=code, retry_key=key, **form)

    first = poll(KEY)
    assert poll(OTHER_KEY) == poll("") == poll(KEY, client_id="restante-agent") == "invalid_grant"
    assert poll(KEY) == first
    pass_days(login, 3)
    assert poll(KEY) == first
    assert refresh(login, first, KEY).startswith("rstr_")
    assert poll(KEY) == poll(KEY, code=first) == "invalid_grant"


def test_retry_key_does_not_recover_a_revoked_login(login: Login) -> None:
    started = login.start()
    login.approve(started.user_code)
    grant_type = "urn:ietf:params:oauth:grant-type:device_code"
    poll = partial(
        redeem, login, grant_type=grant_type, device_code=started.device_code, retry_key=KEY
    )
    token = poll()
    assert token.startswith("rstr_")
    login.world.client.post("/oauth/revoke", data={"token": token}, headers=login.bob.basic)
    assert poll() == "invalid_grant"
