"""Follow the guide's recipe for Gitea, with a real Gitea and a real browser."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page, expect
from sqlalchemy import NullPool, create_engine, update

from restante.models.members import MemberSession
from tests.docs.pages import blocks
from tests.end_to_end.browser.navigation import open_tab
from tests.support.factories import enroll_tenant
from tests.support.paths import ROOT
from tests.support.ports import free_port
from tests.support.programs.gitea import OWNER, PASSWORD, Gitea, run_gitea
from tests.support.serving import LiveServer, Serve

pytestmark = [
    pytest.mark.version_matrix(reason="repeats the sign-in for each identity provider"),
    pytest.mark.timeout(400),
]


def read_recipe() -> dict[str, str]:
    page = blocks(ROOT / "docs/how-to/set-up-sign-in.md")
    (recipe,) = [block.text for block in page if block.heading == "Gitea"]
    return dict(line.split("=", 1) for line in shlex.split(recipe))


@pytest.fixture(scope="module")
def gitea(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Gitea]:
    """A Gitea with a private organization, whose team Support has the user `teammate`."""
    with run_gitea(tmp_path_factory.mktemp("provider") / "gitea") as gitea:
        gitea.call("POST", "/orgs", username="Acme", visibility="private")
        team = gitea.call(
            "POST", "/orgs/Acme/teams", name="Support", permission="read", units=["repo.code"]
        )
        gitea.call("PUT", f"/teams/{team['id']}/members/teammate")
        yield gitea


@pytest.fixture
def serve(gitea: Gitea, tmp_path: Path) -> Iterator[Serve]:
    """Return a function that starts a server with the recipe's settings and any changes."""

    def start(**changes: str) -> LiveServer:
        port = free_port()
        application = gitea.call(
            "POST",
            "/user/applications/oauth2",
            name="Restante",
            confidential_client=True,
            redirect_uris=[f"http://localhost:{port}/sign-in/oidc/return"],
        )
        settings = {
            **read_recipe(),
            "RESTANTE_PUBLIC_URL": f"http://localhost:{port}",  # Gitea is then another site.
            "RESTANTE_OIDC_ISSUER": gitea.url,
            "RESTANTE_OIDC_CLIENT_ID": application["client_id"],
            "RESTANTE_OIDC_CLIENT_SECRET": application["client_secret"],
            **changes,
        }
        served = LiveServer.in_folder(tmp_path, port=port, settings=settings)
        stack.enter_context(served)
        enroll_tenant(served.database, "main", name="demo")
        return served

    with ExitStack() as stack:
        yield start


def open_console(browser: Browser, served: LiveServer, path: str) -> Page:
    """Open a page in a browser profile that has no cookies."""
    context = browser.new_context(base_url=served.url.replace("127.0.0.1", "localhost"))
    page = open_tab(context)
    page.goto(path)
    return page


def sign_in(page: Page, user: str) -> None:
    page.get_by_role("button", name="Sign in with").click()
    page.get_by_label("Username or Email Address").fill(user)
    page.get_by_label("Password").fill(PASSWORD)
    page.get_by_role("button", name="Sign In", exact=True).click()
    page.get_by_role("button", name="Authorize Application").click()
    page.wait_for_url("http://localhost:*/**")


def end_sudo_mode(served: LiveServer) -> None:
    with create_engine(served.database_url, poolclass=NullPool).begin() as connection:
        connection.execute(update(MemberSession).values(sudo_at=None))


def submit_service(page: Page, name: str) -> None:
    page.get_by_label("Name", exact=True).fill(name)
    page.get_by_role("group", name="main", exact=True).get_by_label("publish").check()
    page.get_by_role("button", name="Create service").click()


def test_admin_finishes_sensitive_actions_in_several_tabs(browser: Browser, serve: Serve) -> None:
    served = serve()
    first = open_console(browser, served, "/services/new")
    with first.context as context:
        second = context.new_page()
        second.goto("/services/new")
        sign_in(first, OWNER)
        second.get_by_role("button", name="Sign in with").click()
        second.wait_for_url("/services/new")

        submit_service(first, "shop")
        expect(first.get_by_role("main")).to_contain_text("RESTANTE_CLIENT_SECRET")

        first.goto("/services/new")
        end_sudo_mode(served)
        submit_service(second, "billing")
        second.get_by_role("button", name="Confirm with").click()
        second.get_by_role("button", name="Create service").click()
        expect(second.get_by_role("main")).to_contain_text("RESTANTE_CLIENT_SECRET")

        submit_service(first, "warehouse")
        expect(first.get_by_role("main")).to_contain_text("RESTANTE_CLIENT_SECRET")


def test_teams_decide_the_role(browser: Browser, serve: Serve) -> None:
    served = serve()
    texts = {OWNER: "tenant admin", "teammate": "operator", "stranger": "You are not in a group"}
    for user, text in texts.items():
        page = open_console(browser, served, "/account")
        with page.context:
            sign_in(page, user)
            expect(page.locator("body")).to_contain_text(text)


def test_error_page_and_doctor_name_the_missing_setting(browser: Browser, serve: Serve) -> None:
    served = serve(RESTANTE_OIDC_TRUST_SIGN_IN="off")
    page = open_console(browser, served, "/account")
    with page.context:
        sign_in(page, OWNER)
        page.goto("/sign-in/again")
        page.get_by_role("button", name="Confirm with").click()
        page.wait_for_url("/sign-in/oidc/return?*")
        expect(page.get_by_role("main")).to_contain_text("RESTANTE_OIDC_TRUST_SIGN_IN=on")
    assert "RESTANTE_OIDC_TRUST_SIGN_IN=on" in served.command.run("doctor").stdout
