"""Test the OpenAPI document, its examples and the public reference pages."""

from __future__ import annotations

import re
from collections.abc import Iterator
from html.parser import HTMLParser
from typing import Any

import pytest
from flask import Flask
from jsonschema import Draft202012Validator
from openapi_spec_validator import validate
from orjson import dumps, loads
from referencing import Registry, Resource
from referencing.jsonschema import DRAFT202012

from blueprints.api_common.auth import find_access
from blueprints.api_common.endpoint import find_endpoint
from blueprints.api_common.parsing import read_body
from blueprints.api_common.problem_texts import PROBLEM_TEXTS
from blueprints.api_common.problems import PROBLEM_TYPES
from tests.blueprints.console.support.callbacks import CallbackSetup
from tests.blueprints.support.all_routes import PUBLIC_RULES
from tests.blueprints.support.callbacks import deliver_once

PAGES = {
    "/",
    "/api/docs",
    "/docs",
    "/docs/<path:name>",
    "/docs/search",
    "/llms.txt",
    "/oauth/authorize",
    "/problems",
    "/problems/<slug>",
    "/static/<path:filename>",
    "/api/v1/openapi.json",
    "/sign-in",
    "/sign-in/<secret>",
    "/sign-in/oidc",
    "/sign-in/oidc/return",
    "/sign-in/passkey/options",
    "/signed-out",
}

PUBLIC_PATHS = {rule.replace("<", "{").replace(">", "}") for rule in PUBLIC_RULES}


@pytest.fixture(scope="module")
def document(app: Flask) -> dict[str, Any]:
    """The document, with each shared response in place of its reference."""
    response = app.test_client().get("/api/v1/openapi.json")
    assert response.content_type == "application/json"
    created: dict[str, Any] = response.json
    for _, operation in operations(created):
        for status, item in operation["responses"].items():
            if name := item.get("$ref", "").rpartition("/")[2]:
                operation["responses"][status] = created["components"]["responses"][name]
    return created


def openapi_path(rule: str) -> str:
    """Convert a Flask rule to an OpenAPI path."""
    return re.sub(r"<(?:\w+:)?(\w+)>", r"{\1}", rule)


def operations(document: dict[str, Any]) -> Iterator[tuple[str, dict[str, Any]]]:
    """("POST /path", operation) of each."""
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            yield f"{method.upper()} {path}", operation


def validator(document: dict[str, Any], schema: dict[str, Any]) -> Draft202012Validator:
    """Return a validator that resolves references within the document."""
    registry = Registry().with_resource("urn:document", Resource(document, DRAFT202012))
    if "$ref" in schema:
        schema = {"$ref": f"urn:document{schema['$ref']}"}
    return Draft202012Validator(schema, registry=registry)


def contents(document: dict[str, Any]) -> Iterator[tuple[str, str, dict[str, Any]]]:
    """(where, media type, content) of every body and answer."""
    webhooks = [(name, item["post"]) for name, item in document["webhooks"].items()]
    for label, operation in (*operations(document), *webhooks):
        for media, content in operation.get("requestBody", {}).get("content", {}).items():
            yield f"{label} body", media, content
        for status, response in operation["responses"].items():
            for media, content in response.get("content", {}).items():
                yield f"{label} {status}", media, content


@pytest.mark.slow
def test_document_is_valid_openapi_3_1(app: Flask) -> None:
    document = app.test_client().get("/api/v1/openapi.json").json
    assert document["openapi"].startswith("3.1.")
    validate(document)


def test_document_lists_exactly_the_served_routes(app: Flask, document: dict[str, Any]) -> None:
    served = set()
    for rule in app.url_map.iter_rules():
        access = find_access(app.view_functions[rule.endpoint])
        assert access is not None
        if rule.rule in PAGES or access.session:  # pages are for people
            continue
        path = openapi_path(rule.rule)
        # OAuth routes accept other methods only to return an OAuth error.
        refusing = path.startswith("/oauth/") and "POST" in rule.methods
        methods = {"POST"} if refusing else rule.methods - {"HEAD"}
        served |= {f"{method} {path}" for method in methods}
    assert {label for label, _ in operations(document)} == served


def test_every_operation_documents_its_scopes(app: Flask, document: dict[str, Any]) -> None:
    stated = {}
    for rule in app.url_map.iter_rules():
        access = find_access(app.view_functions[rule.endpoint])
        for method in rule.methods:
            stated[f"{method} {openapi_path(rule.rule)}"] = access
    scopes = document["components"]["securitySchemes"]["token"]["flows"]["clientCredentials"][
        "scopes"
    ]
    for label, operation in operations(document):
        if label.partition(" ")[2] in PUBLIC_PATHS:
            assert operation["security"] in ([], [{"client": []}, {}]), label
            continue
        named = [scope for way in operation["security"] for scope in way["token"]]
        assert named == stated[label].scope_names(), label
        assert set(named) <= scopes.keys()


def test_authenticated_operations_document_signatures(document: dict[str, Any]) -> None:
    assert "content-digest" in document["info"]["description"]
    for label, operation in operations(document):
        if label.partition(" ")[2] not in PUBLIC_PATHS:
            refused = operation["responses"]["401"]
            assert "Accept-Signature" in refused["headers"], label
            shown = refused["content"]["application/problem+json"]["examples"]
            assert "signature-missing" in shown, label


@pytest.mark.slow
def test_examples_match_their_schemas(document: dict[str, Any]) -> None:
    checked = 0
    for where, media, content in contents(document):
        assert content["examples"], where
        check = validator(document, content["schema"])
        for name, example in content["examples"].items():
            shared = example.get("$ref", "").rpartition("/")[2]
            value = (document["components"]["examples"][shared] if shared else example)["value"]
            faults = [fault.message for fault in check.iter_errors(value)]
            assert not faults, (where, media, name, faults)
            checked += 1
    assert checked > 100


def test_request_examples_pass_endpoint_validation(app: Flask) -> None:
    read = 0
    for view in app.view_functions.values():
        endpoint = find_endpoint(view)
        if endpoint is not None and endpoint.body is not None:
            assert endpoint.examples
            for example in endpoint.examples.values():
                assert read_body(dumps(example), endpoint.body) is not None
                read += 1
    assert read > 15


def test_every_response_documents_its_headers(document: dict[str, Any]) -> None:
    for label, operation in operations(document):
        for status, response in operation["responses"].items():
            assert {"X-Request-Id", "Restante-Version"} <= response["headers"].keys(), (
                label,
                status,
            )
            if status in ("429", "503") and "problem" in str(response.get("content")):
                assert "Retry-After" in response["headers"], (label, status)
            if status == "401":
                assert "WWW-Authenticate" in response["headers"], (label, status)


def test_operations_have_unique_ids_and_descriptions(document: dict[str, Any]) -> None:
    names = [operation["operationId"] for _, operation in operations(document)]
    assert len(names) == len(set(names))
    assert all(
        operation["summary"] and operation["description"] for _, operation in operations(document)
    )


def test_operations_use_exactly_the_described_tags(document: dict[str, Any]) -> None:
    used = {tag for _, operation in operations(document) for tag in operation["tags"]}
    assert used == {tag["name"] for tag in document["tags"] if tag["description"]}


def test_parameters_and_request_fields_have_descriptions(
    app: Flask, document: dict[str, Any]
) -> None:
    for label, operation in operations(document):
        for parameter in operation.get("parameters", ()):
            assert parameter.get("description"), (label, parameter["name"])
    for view in app.view_functions.values():
        endpoint = find_endpoint(view)
        if endpoint is not None and endpoint.body is not None:
            body = endpoint.body.model_json_schema()
            for schema in (body, *body.get("$defs", {}).values()):
                for name, field in schema.get("properties", {}).items():
                    assert field.get("description"), (schema["title"], name)


def test_schema_names_are_unique_class_names(document: dict[str, Any]) -> None:
    """Pydantic puts the module path in the key of a schema whose title is not unique."""
    for key, schema in document["components"]["schemas"].items():
        assert re.fullmatch(r"[A-Z][A-Za-z0-9]+", key), key
        assert schema["title"] == key


def test_response_schemas_allow_additional_fields(document: dict[str, Any]) -> None:
    """Generated clients must accept fields that a later server adds."""
    schemas = document["components"]["schemas"]
    for where, _, content in contents(document):
        if not where.endswith(" body") and "$ref" in content["schema"]:
            assert "additionalProperties" not in schemas[
                content["schema"]["$ref"].rpartition("/")[2]
            ] or (
                schemas[content["schema"]["$ref"].rpartition("/")[2]]["additionalProperties"]
                is True
            ), where


def test_free_form_objects_allow_any_field(document: dict[str, Any]) -> None:
    schemas = document["components"]["schemas"]
    assert schemas["AddressedPublication"]["properties"]["payload"]["additionalProperties"] is True
    progress, _ = schemas["RenewRequest"]["properties"]["progress"]["anyOf"]
    assert progress["additionalProperties"] is True
    assert schemas["Problem"]["additionalProperties"] is True
    assert schemas["EmptyRequest"]["additionalProperties"] is False


def walk(node: Any) -> Iterator[dict[str, Any]]:
    if isinstance(node, dict):
        yield node
    if isinstance(node, dict | list):
        for child in node.values() if isinstance(node, dict) else node:
            yield from walk(child)


def test_no_field_is_a_union(document: dict[str, Any]) -> None:
    """OpenAPI Generator writes invalid Java for a union that contains a list or a map."""
    for field in walk([node.get("properties") for node in walk(document)]):
        choices = [*field.get("anyOf", ()), *field.get("oneOf", ())]
        assert sum(choice != {"type": "null"} for choice in choices) <= 1, field


def test_no_boolean_is_a_constant(document: dict[str, Any]) -> None:
    """OpenAPI Generator's default Java library turns it into an enum that does not compile."""
    for schema in walk(document):
        assert schema.get("type") != "boolean" or not schema.keys() & {"const", "enum"}, schema


def test_numbers_are_declared_with_64_bits(document: dict[str, Any]) -> None:
    """Generated Java and Go clients otherwise use 32 bits, which a cursor or a fence can exceed."""
    for schema in walk([document["paths"], document["components"]["schemas"]]):
        if schema.get("type") in ("integer", "number"):
            assert schema.get("format") in ("int64", "double"), schema


def test_optional_lists_may_be_empty_or_null(document: dict[str, Any]) -> None:
    """A generated Java client sends an empty list for an unset field that cannot be null."""
    for schema in document["components"]["schemas"].values():
        for name, field in schema.get("properties", {}).items():
            assert name in schema.get("required", ()) or not field.get("minItems"), name


def test_request_bodies_are_declared_as_required(document: dict[str, Any]) -> None:
    """Generated Go and Java clients send `null` for an optional body."""
    for label, operation in operations(document):
        assert "requestBody" not in operation or operation["requestBody"]["required"], label


def test_body_defaults_appear_only_in_descriptions(document: dict[str, Any]) -> None:
    """Generators treat a field with the `default` keyword as required, or always send it."""
    schemas = document["components"]["schemas"]
    for name, schema in schemas.items():
        assert not any("default" in field for field in schema.get("properties", {}).values()), name
    assert "Defaults to `10`." in schemas["ClaimRequest"]["properties"]["limit"]["description"]
    assert "Defaults to" not in str(schemas["UpdateProjectRequest"])


@pytest.mark.parametrize(("mode", "name"), [("deliver", "delivery"), ("notify", "notification")])
def test_requests_to_a_callback_match_their_webhooks(
    document: dict[str, Any], webhook: CallbackSetup, mode: str, name: str
) -> None:
    callback_id = webhook.approve_new(mode=mode)
    webhook.respond_with(200)
    webhook.publish()
    deliver_once(webhook.outside)
    webhook.does(callback_id, "test")
    requests = webhook.outside.receiver.requests
    for kind, request in zip(("challenge", name, "test"), requests, strict=True):
        operation = document["webhooks"][kind]["post"]
        head, _, body = request.decode().partition("\r\n\r\n")
        schema = operation["requestBody"]["content"]["application/json"]["schema"]
        validator(document, schema).validate(loads(body))
        fields = document["components"]["schemas"][schema["$ref"].rpartition("/")[2]]["properties"]
        assert loads(body).keys() <= fields.keys()
        sent = {line.partition(":")[0] for line in head.splitlines()[1:]}
        sent -= {
            "Host",
            "Connection",
            "User-Agent",
            "Accept-Encoding",
            "Content-Type",
            "Content-Length",
        }
        assert sent == {item["name"] for item in operation["parameters"] if item["required"]}


class Links(HTMLParser):
    """The assets, links, ids and tags of a page."""

    def __init__(self) -> None:
        super().__init__()
        self.loads: list[str] = []
        self.leads: list[str] = []
        self.ids: set[str] = set()
        self.tags: set[str] = set()

    def handle_starttag(self, tag: str, attributes: list[tuple[str, str | None]]) -> None:
        values = {name: value or "" for name, value in attributes}
        self.tags.add(tag)
        self.ids |= {values["id"]} if "id" in values else set()
        if tag == "a":
            self.leads.append(values.get("href", ""))
        else:
            self.loads += [
                values[name] for name in ("src", "href", "data", "srcset") if name in values
            ]
        assert "style" not in values
        assert not any(name.startswith("on") for name in values)


STYLE_SHEETS = [f"/static/css/{name}.css" for name in ("base", "standalone", "manual")]
"""The style sheets that all public pages load."""


def links(app: Flask, path: str) -> Links:
    response = app.test_client().get(path)
    assert response.status_code == 200, path
    assert response.mimetype == "text/html"
    assert "default-src 'none'" in response.headers["Content-Security-Policy"]
    found = Links()
    found.feed(response.text)
    return found


def test_front_page_has_description_and_links(app: Flask) -> None:
    page = links(app, "/")
    assert page.loads == ["/static/img/favicon.svg", *STYLE_SHEETS]
    assert not page.tags & {"script", "img", "iframe", "object", "style"}
    assert {"/api/docs", "/problems", "/api/v1/openapi.json"} <= set(page.leads)
    text = app.test_client().get("/").text
    assert "durable inbox for AI agents" in text
    assert "/docs/how-to/write-an-agent" in page.leads


def test_every_problem_has_a_page_that_says_what_to_do(app: Flask) -> None:
    index = links(app, "/problems")
    assert {kind.slug for kind in PROBLEM_TYPES.values()} == PROBLEM_TEXTS.keys()
    for kind in PROBLEM_TYPES.values():
        assert kind.type in index.leads
        page = links(app, kind.type)
        assert page.loads == ["/static/img/favicon.svg", *STYLE_SHEETS]
        text = app.test_client().get(kind.type).text
        assert kind.title.split("'")[0] in text
        assert "What happened" in text
        assert "What to do" in text


@pytest.mark.slow
def test_public_pages_have_no_broken_links(app: Flask) -> None:
    for path in ("/", "/api/docs", "/problems", "/problems/stale-claim"):
        for lead in links(app, path).leads:
            if not lead.startswith("#") and lead != "/overview":  # requires a session
                assert lead.startswith("/"), lead
                assert app.test_client().get(lead).status_code == 200, lead


def test_unknown_problem_page_returns_404(app: Flask) -> None:
    response = app.test_client().get("/problems/no-such-thing")
    assert (response.status_code, response.json["type"]) == (404, "/problems/not-found")


def test_document_is_served_without_indentation(app: Flask) -> None:
    assert b"\n" not in app.test_client().get("/api/v1/openapi.json").data
