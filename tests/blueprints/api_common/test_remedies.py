"""An error names only remedies that its reader has.

An agent or a service cannot open the console, run the server's commands or change its settings.
An error can link to a guide instead, or say whom to ask.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from functools import cache

import pytest
from flask import Flask

from blueprints.api_common.problems import PROBLEM_TYPES
from blueprints.public.manual_pages import load_page
from restante.errors import RestanteError
from tests.support.paths import ROOT
from tests.support.world import Caller, World, verbs

OUT_OF_REACH = re.compile(
    r"\b[Cc]onsole\b|\b[A-Z]\w+ tab\b|\b(in|under) Settings\b|`restante [a-z]"
    r"|\b[Ss]et RESTANTE_|\bserver log\b"
)
OTHER_PERSON = re.compile(r"\b[Aa]sk (an?|the)\b|\b(administrator|admin|operator|member) can\b")
LINK = re.compile(r"(?<![\w/])/(?:docs/[\w/-]+(?:\.md)?(?:#[\w-]+)?|llms\.txt|api/docs)")

OTHER_READERS = (
    # Members read these in the console or in a notification.
    "blueprints/console/",
    "restante/member_notifications/",
    "restante/members/",
    "restante/reporting/",
    # The server's administrator reads these in a command's output or in the log.
    "restante/accounts/tenants.py:get_tenant",
    "restante/auth/oauth/login_clients.py:delete_registered_client",
    "restante/crypto.py",
    "restante/egress/",
    "restante/operations/",
    "restante/storage/",
    # These describe the API, a permission or a table, and are not errors.
    "blueprints/admin/projects.py:_KEEP_PAYLOAD_DESCRIPTION",
    "blueprints/public/openapi",
    "restante/models/",
    "restante/permissions/roles.py:RULES",
)
KNOWN_EXCEPTIONS = ("restante/inbox/publishing/recipients.py:_NO_QUESTION_INBOX",)


def find_texts(node: ast.AST) -> Iterator[str]:
    """Yield the strings in a piece of code, except for docstrings and descriptions of the API."""
    match node:
        case ast.Expr(value=ast.Constant()) | ast.keyword(arg="description" | "summary"):
            pass
        case ast.Constant(value=str(text)):
            yield text
        case ast.JoinedStr(values=parts):
            yield "".join(str(p.value) if isinstance(p, ast.Constant) else "_" for p in parts)
        case _:
            for child in ast.iter_child_nodes(node):
                yield from find_texts(child)


def get_name(statement: ast.stmt) -> str:
    match statement:
        case ast.Assign(targets=[ast.Name(id=name)]) | ast.AnnAssign(target=ast.Name(id=name)):
            return name
        case _:
            return getattr(statement, "name", "")


def find_subclasses(error: type[RestanteError]) -> Iterator[type[RestanteError]]:
    for subclass in error.__subclasses__():
        yield subclass
        yield from find_subclasses(subclass)


@cache
def list_messages() -> list[tuple[str, str]]:
    """Return the place and the text of each message that an agent or a service might get."""
    messages = [
        (f"{file.relative_to(ROOT)}:{get_name(statement)}", text)
        for folder in ("blueprints", "restante")
        for file in (ROOT / folder).rglob("*.py")
        for statement in ast.parse(file.read_text()).body
        for text in find_texts(statement)
        if " " in text
    ]
    messages += [
        (f"{error.__module__.replace('.', '/')}.py:{error.__name__}", error.default_detail())
        for error in {*PROBLEM_TYPES, *find_subclasses(RestanteError)}
    ]
    return [(place, text) for place, text in messages if not place.startswith(OTHER_READERS)]


def is_out_of_reach(text: str) -> bool:
    sentences = re.split(r"(?<=\.) ", text)
    return any(OUT_OF_REACH.search(s) and not OTHER_PERSON.search(s) for s in sentences)


@pytest.mark.usefixtures("app")  # This imports the error classes.
def test_errors_name_the_console_or_the_server_only_with_a_person_to_ask() -> None:
    found = [(place, text) for place, text in list_messages() if is_out_of_reach(text)]
    assert [item for item in found if item[0] not in KNOWN_EXCEPTIONS] == []


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("The agent's Connect tab has a script. Ask an administrator.", True),
        ("Create one with `restante project create`.", True),
        ("Ask a tenant admin to run `restante project create`.", False),
        ("Run `restante-agent login`.", False),
    ],
)
def test_rule_applies_to_each_sentence(text: str, *, expected: bool) -> None:
    assert is_out_of_reach(text) == expected


def test_links_in_errors_exist(app: Flask) -> None:
    links = {link for _, text in list_messages() for link in LINK.findall(text)}
    assert "/llms.txt" in links
    for link in links:
        path, _, anchor = link.partition("#")
        assert app.test_client().get(path).status_code == 200, link
        if anchor:
            page = load_page(path.removeprefix("/docs/").removesuffix(".md"))
            assert anchor in [section.anchor for section in page.sections], link


def test_401_links_to_llms_txt(world: World) -> None:
    world.tenant("strict", "main", require_signatures=True)
    agent = world.agent("strict", "helper", verbs("main"))
    for headers in ({}, {"Signature": "malformed"}):
        response = agent.post("A/inbox/claim", headers=headers)
        assert response.status_code == 401
        assert set(LINK.findall(response.get_json()["detail"])) == {
            "/llms.txt",
            "/docs/reference/http-api.md#request-signing",
        }
    assert "/llms.txt" in world.client.get("/api/v1/events").get_json()["detail"]
    form = {"grant_type": "client_credentials"}
    refused = world.client.post("/oauth/token", data=form, auth=(agent.id, "wrong"))
    assert refused.status_code == 401
    assert "/llms.txt" in refused.get_json()["error_description"]


@pytest.mark.parametrize("path", ["/api/v1", "/openapi.json", "/docs/none.md", "/problems/none"])
def test_unknown_path_links_to_llms_txt_and_does_not_blame_an_id(alice: Caller, path: str) -> None:
    response = alice.get(path)
    assert response.status_code == 404
    assert "/llms.txt" in response.json["detail"]
    assert "ID" not in response.json["detail"]
