"""Test applications share their routes, and nothing that a test can change."""

from __future__ import annotations

from pathlib import Path

import pytest
from flask import Flask
from pydantic import SecretStr

from app import create_app
from restante.models.members import Member
from restante_server.config import Settings
from tests.support.serving import SECRET_KEY
from tests.support.warm import create_app_with_shared_routes


@pytest.fixture
def settings(tmp_path: Path) -> Settings:
    return Settings(
        database_url=f"sqlite:///{tmp_path}/unused.db", secret_key=SecretStr(SECRET_KEY)
    )


def list_routes(app: Flask) -> list[tuple[object, ...]]:
    rules = app.url_map.iter_rules()
    return [(rule.rule, rule.methods, app.view_functions[rule.endpoint]) for rule in rules]


def test_shared_routes_are_those_of_a_new_application(settings: Settings) -> None:
    assert list_routes(create_app_with_shared_routes(settings)) == list_routes(create_app(settings))


def test_applications_have_their_own_state_and_views(settings: Settings) -> None:
    first = create_app_with_shared_routes(settings)
    first.view_functions.clear()
    second = create_app_with_shared_routes(settings)
    assert second.extensions["restante"] is not first.extensions["restante"]
    assert "console.inboxes.show" in second.view_functions


def test_template_fails_on_a_missing_model_attribute(settings: Settings) -> None:
    template = create_app_with_shared_routes(settings).jinja_env.from_string("{{ member.age }}")
    with pytest.raises(AssertionError, match=r"Member\.age, which is missing"):
        template.render(member=Member())


def test_adding_to_the_shared_routes_fails(settings: Settings) -> None:
    with pytest.raises(AssertionError, match="/extra would be added"):
        create_app_with_shared_routes(settings).add_url_rule("/extra", "extra")
