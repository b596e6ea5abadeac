"""Render the OpenAPI document as HTML at /api/docs. The page loads only its own style sheet."""

from __future__ import annotations

from typing import Any

from flask import Blueprint, Response, current_app, render_template

from blueprints.api.auth import public, requires
from blueprints.public.openapi import SCOPES, get_document
from blueprints.public.problems import page_response

blueprint = Blueprint("docs", __name__)

FIRST_TAGS = ("OAuth", "Publishing", "Inbox", "Claims")
"""The tags that a newcomer needs first, in order. The others follow alphabetically."""


@blueprint.get("/api/docs")
@requires(public("documentation"))
def docs() -> Response:
    """Show every operation, grouped by tag."""
    spec = get_document(current_app)
    tags: dict[str, list[dict[str, Any]]] = {}
    for path, operations in spec["paths"].items():
        for method, operation in operations.items():
            entry = {"method": method.upper(), "path": path, **operation}
            tags.setdefault(operation["tags"][0], []).append(entry)
    return page_response(
        render_template(
            "docs/docs.html",
            info=spec["info"],
            tags=dict(sorted(tags.items(), key=lambda item: tag_sort_key(item[0]))),
            scopes=SCOPES,
            rows=lambda schema: build_rows(schema, spec["components"]["schemas"]),
        )
    )


def tag_sort_key(tag: str) -> tuple[int, str]:
    """Return the sort key of a tag."""
    return FIRST_TAGS.index(tag) if tag in FIRST_TAGS else len(FIRST_TAGS), tag


def build_rows(schema: dict[str, Any], schemas: dict[str, Any]) -> list[dict[str, Any]]:
    """Return one table row per field of a body. Each alternative body gets a heading row."""
    schema = _resolve_ref(schema, schemas)
    if "anyOf" in schema and "properties" not in schema:
        table = []
        for choice in schema["anyOf"]:
            table += [
                {"heading": _resolve_ref(choice, schemas).get("description", "")},
                *build_rows(choice, schemas),
            ]
        return table
    required = schema.get("required", ())
    return [
        {
            "name": name,
            "required": name in required,
            "kind": describe_type(field, schemas),
            "limits": describe_limits(field),
            "text": field.get("description") or _unwrap_nullable(field).get("description", ""),
        }
        for name, field in schema.get("properties", {}).items()
    ]


def describe_type(field: dict[str, Any], schemas: dict[str, Any]) -> str:
    """Describe a field's type."""
    field = _unwrap_nullable(field)
    if "$ref" in field:
        target = _resolve_ref(field, schemas)
        names = ", ".join(target.get("properties", {}))
        return f"object {{{names}}}" if len(names) < 60 else "object"
    if "enum" in field or "const" in field:
        return " | ".join(f'"{value}"' for value in field.get("enum", [field.get("const")]))
    if field.get("type") == "array":
        return f"array of {describe_type(field.get('items', {}), schemas)}"
    return str(field.get("format") or field.get("type", "any"))


def describe_limits(field: dict[str, Any]) -> str:
    """Describe a field's default and bounds."""
    choice = _unwrap_nullable(field)
    parts = []
    if field.get("default") is not None:
        parts.append(f"default {field['default']}")
    for label, low, high in (
        ("", "minimum", "maximum"),
        ("length ", "minLength", "maxLength"),
        ("items ", "minItems", "maxItems"),
    ):
        if low in choice or high in choice:
            parts.append(f"{label}{choice.get(low, '')}…{choice.get(high, '')}")
    return ", ".join(parts)


def _unwrap_nullable(field: dict[str, Any]) -> dict[str, Any]:
    """Return the first alternative of a schema that is not null."""
    choices = [choice for choice in field.get("anyOf", ()) if choice != {"type": "null"}]
    return choices[0] if choices else field


def _resolve_ref(schema: dict[str, Any], schemas: dict[str, Any]) -> dict[str, Any]:
    resolved: dict[str, Any] = (
        schemas[schema["$ref"].rpartition("/")[2]] if "$ref" in schema else schema
    )
    return resolved
