"""Convert the forms in which an application may write a message to a `Publication`.

Every function that takes a `Publication` also takes a dict of its fields. `publish` and `enqueue`
also take the recipients, the payload and the other fields as separate arguments.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Mapping
from typing import Any

from restante_agent import _json
from restante_agent.types.publishing import Publication

PublicationLike = Publication | Mapping[str, Any]

DEFAULT_TYPE = "message"
QUESTION_TYPE = "request"
_FIELDS = tuple(field.name for field in dataclasses.fields(Publication))


def build_publication(
    to: object, payload: object, fields: Mapping[str, Any], default_type: str = DEFAULT_TYPE
) -> Publication:
    """Return the publication that the arguments of `publish` describe, or raise TypeError."""
    if isinstance(to, Publication | Mapping):
        if payload is not None:
            raise TypeError(
                "A publication contains its own payload. Pass the other arguments by name, or put"
                " the recipient first, as in publish('reviewer', {'text': 'Hello'})."
            )
        return to_publication(to, **fields)
    if isinstance(to, list | tuple) and not all(isinstance(name, str) for name in to):
        raise TypeError("Recipients must be names or IDs. For several messages, use publish_many.")
    given = dict(fields) if to is None else {**fields, "to": to}
    if isinstance(payload, Publication):
        return to_publication(payload, **given)
    return with_default_type(to_publication({"payload": payload, **given}), default_type)


def with_default_type(publication: Publication, default: str = DEFAULT_TYPE) -> Publication:
    """Return the publication with the type `default`, unless it or its payload has a type."""
    if publication.type is None and publication.payload.get("type") is None:
        return dataclasses.replace(publication, type=default)
    return publication


def to_question(value: PublicationLike) -> Publication:
    """Return the publication that a release asks, with the default type of a question."""
    return with_default_type(to_publication(value), QUESTION_TYPE)


def to_publications(values: PublicationLike | Iterable[PublicationLike]) -> list[Publication]:
    """Return one or several publications as a list."""
    items = [values] if isinstance(values, Publication | Mapping) else values
    return [to_publication(item) for item in items]


def to_publication(value: object, /, **changes: Any) -> Publication:
    """Return a `Publication`, or a dict of its fields or of the HTTP API's, with `changes` applied.

    Raises:
        TypeError: A field is unknown, or the payload is not a JSON object.

    """
    if isinstance(value, Publication):
        if not changes:
            return value
        value = {name: getattr(value, name) for name in _FIELDS}
    if not isinstance(value, Mapping):
        raise TypeError(f"Pass a Publication or a dict of its fields, not {value!r:.80}.")
    fields = normalize_recipients({**value, **changes})
    if isinstance(fields.get("backoff"), Mapping):
        fields |= {f"backoff_{name}": seconds for name, seconds in fields.pop("backoff").items()}
    for name in ("available_at", "expires_at"):
        if isinstance(fields.get(name), str):
            fields[name] = _json.parse_timestamp(fields[name])
    if unknown := [name for name in fields if name not in _FIELDS]:
        raise TypeError(
            f"A Publication has no field {unknown[0]!r}. Put your own data in payload. The fields"
            f" are: {', '.join(_FIELDS)}."
        )
    fields["payload"] = _json.to_json_value(fields.get("payload"), "payload")
    if not isinstance(fields["payload"], dict):
        raise TypeError(
            f"The payload is {fields['payload']!r:.80}. Pass a JSON object, such as"
            " payload={'text': 'Hello'}."
        )
    return Publication(**fields)


def normalize_recipients(publication: Mapping[str, Any]) -> dict[str, Any]:
    """Return a copy in which `to` is renamed to `recipients`, and a single name is in a list."""
    fields = dict(publication)
    if "to" in fields:
        if fields.get("recipients"):
            raise TypeError("The recipients are given twice. Pass only one of to and recipients.")
        fields["recipients"] = fields.pop("to")
    if isinstance(fields.get("recipients"), str):
        fields["recipients"] = [fields["recipients"]]
    return fields
