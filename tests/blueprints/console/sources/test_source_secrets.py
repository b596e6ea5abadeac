"""Test that a source's secret can be set and replaced, and is never saved or shown by mistake."""

from __future__ import annotations

import logging

import pytest
from sqlalchemy import select

from restante.models import metadata
from restante.models.sources import Scheme
from tests.blueprints.console.support.browser import Browser
from tests.blueprints.console.support.publishing import deliver, make_source
from tests.blueprints.support.sources import SECRET
from tests.support.world import Caller, World

pytestmark = pytest.mark.quick

PASTED = "pasted-from-the-provider"


def dump_database(world: World) -> str:
    return world.state.database.run(
        lambda s: repr([s.execute(select(t)).all() for t in metadata.sorted_tables])
    )


def test_generated_secret_works_and_is_shown_once(
    world: World, alice: Caller, admin: Browser
) -> None:
    source_id = make_source(world, alice, secret=None)
    assert deliver(world, source_id, secret="").status_code == 401
    path = f"/sources/{source_id}/secret"
    admin.get(path)
    form = admin.page.form(path)
    admin.post(path, form, follow_redirects=True)
    secret = admin.page.one("p", id="generated-secret").text
    assert secret in admin.post(path, form, follow_redirects=True).text
    assert "no longer shown" in admin.get(admin.answer.request.full_path).text
    assert secret not in admin.answer.text + admin.get(f"/sources/{source_id}").text
    assert "old secret" not in admin.page.text
    assert secret not in dump_database(world)
    assert deliver(world, source_id, secret=secret).status_code == 200


def test_old_secret_is_valid_until_it_is_revoked(
    world: World, alice: Caller, admin: Browser
) -> None:
    source_id = make_source(world, alice)
    path = f"/sources/{source_id}"

    def list_statuses() -> list[int]:
        return [deliver(world, source_id, secret=s).status_code for s in (SECRET, PASTED, "third")]

    admin.get(f"{path}/secret")
    admin.send(f"{path}/secret", secret=f" {PASTED}\n")
    assert list_statuses() == [200, 200, 401]
    admin.follow()
    admin.send(f"{path}/revoke-old-secrets")
    assert list_statuses() == [401, 200, 401]
    admin.get(f"{path}/secret")
    admin.send(f"{path}/secret", secret="third", revoke_old="yes")
    assert list_statuses() == [401, 401, 200]


@pytest.mark.parametrize("scheme", [Scheme.STRIPE, Scheme.SLACK])
def test_secret_is_not_generated_if_the_provider_issues_it(
    world: World, alice: Caller, admin: Browser, scheme: Scheme
) -> None:
    path = f"/sources/{make_source(world, alice, scheme=scheme, secret=None)}/secret"
    admin.get(path)
    assert admin.send(path).status_code == 422
    assert "Copy the signing secret from the provider" in admin.page.text


@pytest.mark.parametrize(
    ("suffix", "seconds", "location"),
    [("", 0, "/sources/"), ("\0", 0, ""), ("", 601, "/sign-in/again?next=/sources/")],
    ids=["saved", "invalid", "needs reauthentication"],
)
def test_pasted_secret_is_never_echoed_logged_or_stored_in_plain_text(
    world: World,
    alice: Caller,
    admin: Browser,
    caplog: pytest.LogCaptureFixture,
    *,
    suffix: str,
    seconds: int,
    location: str,
) -> None:
    caplog.set_level(logging.DEBUG, "restante")
    path = f"/sources/{make_source(world, alice)}/secret"
    admin.get(path)
    world.pass_time(seconds)
    response = admin.send(path, secret=PASTED + suffix)
    assert response.status_code == (303 if location else 422)
    assert response.headers.get("Location", "").startswith(location)
    seen = [response.text, str(response.headers), admin.follow().text, dump_database(world)]
    assert PASTED not in "".join([*seen, *(repr(vars(record)) for record in caplog.records)])
