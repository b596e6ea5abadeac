"""Generate the JavaScript SDK's wire types from the OpenAPI document.

Run `python -m tests.sdk.js.wire_types` after changing a request or a response. Unlike
openapi-typescript, this needs no npm, writes only the schemas that the SDK uses, and gives the
fields of requests their camel-case names.
"""

from __future__ import annotations

import json
import re
import tempfile
import textwrap
from pathlib import Path
from typing import Any

from app import create_app
from restante_server.config import Settings
from tests.sdk.js.node_tests import PACKAGE
from tests.support.serving import SECRET_KEY

Schema = dict[str, Any]

TARGET = PACKAGE / "types/wire.d.ts"
HEADER = """\
// Generated from the OpenAPI document by `python -m tests.sdk.js.wire_types`. Do not edit.
// Requests have the SDK's camel-case names. Responses have the names of the HTTP API.
import type { AttemptFailed } from "./agent.js";
import type { Publication } from "./client.js";

/** A JSON object, whose names are never changed. */
export type JsonObject = Record<string, any>;
"""
SUBSTITUTES = {
    "AddressedPublication": "Publication",
    "Question": "Publication",
    "AttemptError": "AttemptFailed",
    "Problem": "JsonObject",
    "Resumption": "JsonObject",
}
"""The SDK's own types for fields that refer to these schemas."""
SCALARS = {"integer": "number", "object": "JsonObject"}
MIN_INHERITED_FIELDS = 4


def fetch_document(folder: Path) -> Schema:
    app = create_app(Settings(database_url=f"sqlite:///{folder}/none.db", secret_key=SECRET_KEY))
    document: Schema = app.test_client().get("/api/v1/openapi.json").get_json()
    return document


def find_references(value: object) -> set[str]:
    return set(re.findall(r'"#/components/schemas/(\w+)"', json.dumps(value)))


def add_references(names: set[str], schemas: Schema, skipped: set[str]) -> set[str]:
    """Return the names with those of all schemas that they refer to, except through `skipped`."""
    found = names | (find_references([schemas[name] for name in names]) - skipped)
    return names if found == names else add_references(found, schemas, skipped)


def to_camel_case(name: str) -> str:
    return re.sub("_([a-z])", lambda match: match[1].upper(), name)


def render_type(schema: Schema, *, is_request: bool) -> str:
    if "$ref" in schema:
        (name,) = find_references(schema)
        return SUBSTITUTES.get(name, name)
    if choices := schema.get("anyOf") or schema.get("oneOf"):
        return " | ".join(render_type(choice, is_request=is_request) for choice in choices)
    if "enum" in schema or "const" in schema:
        return " | ".join(map(json.dumps, schema.get("enum") or [schema["const"]]))
    if "items" in schema:
        item = render_type(schema["items"], is_request=is_request)
        return f"({item})[]" if "|" in item else f"{item}[]"
    if find_references(values := schema.get("additionalProperties", {})):
        return f"Record<string, {render_type(values, is_request=is_request)}>"
    if is_request and schema.get("format") == "date-time":
        return "string | Date"
    kind: str = schema.get("type", "any")
    return SCALARS.get(kind, kind)


def render_comment(schema: Schema, indent: str = "") -> str:
    lines = textwrap.wrap(schema.get("description", "").replace("*/", "*\\/"), 110)
    if len(lines) > 1:
        return f"\n{indent} * ".join([f"{indent}/**", *lines]) + f"\n{indent} */\n"
    return f"{indent}/** {lines[0]} */\n" if lines else ""


def render_fields(schema: Schema, *, is_request: bool) -> dict[str, str]:
    """Return the comment of each field by its declaration."""
    fields = {}
    properties = schema.get("properties", {})
    names = {name: to_camel_case(name) if is_request else name for name in properties}
    for name, field in properties.items():
        optional = "" if name in schema.get("required", ()) else "?"
        declaration = f"  {names[name]}{optional}: {render_type(field, is_request=is_request)};\n"
        parts = render_comment(field, "  ").split("`")
        fields[declaration] = "`".join(names.get(part, part) for part in parts)
    return fields


def render_interface(name: str, fields: dict[str, dict[str, str]]) -> str:
    """Return an interface. It extends the largest other interface whose fields it contains."""
    bases = [
        other
        for other, declarations in fields.items()
        if len(declarations) >= MIN_INHERITED_FIELDS and declarations.keys() < fields[name].keys()
    ]
    base = max(bases, key=lambda other: len(fields[other]), default="")
    own = [text + line for line, text in fields[name].items() if line not in fields.get(base, ())]
    return f"export interface {name}{base and f' extends {base}'} {{\n{''.join(own)}}}\n"


def render_types(document: Schema) -> str:
    """Return the declarations of the schemas that the other files use as `wire.NAME`."""
    schemas = document["components"]["schemas"]
    sources = "".join(path.read_text() for path in TARGET.parent.iterdir() if path != TARGET)
    used = set(re.findall(r"\bwire\.([A-Z]\w+)", sources)) - {"JsonObject"}
    bodies = [
        operation["requestBody"]
        for path in document["paths"].values()
        for operation in path.values()
        if "requestBody" in operation
    ]
    requests = add_references(find_references(bodies), schemas, set())
    fields = {
        name: render_fields(schemas[name], is_request=name in requests)
        for name in sorted(add_references(used, schemas, set(SUBSTITUTES)))
    }
    parts = [HEADER]
    for name, declarations in fields.items():
        alias = f"export type {name} = {render_type(schemas[name], is_request=False)};\n"
        code = render_interface(name, fields) if declarations else alias
        parts.append(render_comment(schemas[name]) + code)
    return "\n".join(parts)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        TARGET.write_text(render_types(fetch_document(Path(temporary))))
