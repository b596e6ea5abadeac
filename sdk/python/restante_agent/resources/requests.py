"""Build the paths, queries and bodies of requests."""

from __future__ import annotations

import secrets
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any
from urllib.parse import quote

from restante_agent._internal.http import Request
from restante_agent.errors import ConfigurationError


def generate_key() -> str:
    """Return 128 random bits as hex, for an idempotency key or a claim ID."""
    return secrets.token_hex(16)


def get_publish_scope(project: str | None) -> str | None:
    return f"agent:{project}:publish" if project else None


def build_get(path: str, **parameters: object) -> Request:
    return Request(method="GET", path=path, query=build_query(**parameters))


def build_post(path: str, **fields: object) -> Request:
    return Request(method="POST", path=path, body=build_body(**fields))


def build_create(path: str, body: Mapping[str, Any], idempotency_key: str | None) -> Request:
    headers = {"idempotency-key": idempotency_key or generate_key()}
    return Request(method="POST", path=path, body=body, headers=headers)


def build_outcome_poll(path: str, wait_seconds: int | None, project: str | None) -> Request:
    request = build_get(path, wait_seconds=wait_seconds)
    return replace(request, scope=get_publish_scope(project), hold_seconds=wait_seconds or 0.0)


def list_names(names: Sequence[str]) -> list[str]:
    return [names] if isinstance(names, str) else list(names)


def build_body(**fields: object) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value is not None}


def build_query(**parameters: object) -> tuple[tuple[str, str], ...]:
    def to_text(value: object) -> str:
        if isinstance(value, Iterable) and not isinstance(value, str):
            return ",".join(map(str, value))
        return str(value)

    return tuple((name, to_text(value)) for name, value in build_body(**parameters).items())


def quote_segment(value: object, name: str) -> str:
    """Return `value` as one path segment. Empty and dot segments would name another resource."""
    if not value or value in (".", ".."):
        raise ConfigurationError(f"{name} must not be {value!r}.")
    if not isinstance(value, str):
        remedy = f" Pass its {name} attribute." if hasattr(value, name) else ""
        raise ConfigurationError(f"{name} must be a string, not {type(value).__name__}.{remedy}")
    return quote(value, safe="")
