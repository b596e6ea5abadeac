"""The request body of a publication, and JSON arguments on the command line."""

from __future__ import annotations

import click
import pytest

from restante_agent import Publication
from restante_agent.cli.options import json_object, json_value


@pytest.mark.parametrize("text", ['{"n": NaN}', '{"n": -Infinity}', "[" * 100_000])
def test_command_line_rejects_invalid_json(text: str) -> None:
    for read in (json_object, json_value):
        with pytest.raises(click.BadParameter):
            read(text)


def test_unset_fields_are_omitted() -> None:
    assert Publication(payload={"a": 1}, project="p").as_json() == {
        "project": "p",
        "payload": {"a": 1},
    }


def test_keys_are_sent_unchanged() -> None:
    body = Publication(
        payload={}, project="p", ordering_key="o", supersedes_key="price", idempotency_key="i"
    ).as_json()
    assert body["supersedes_key"] == "price"
    assert (body["ordering_key"], body["idempotency_key"]) == ("o", "i")


def test_single_string_is_one_recipient() -> None:
    publication = Publication(recipients="mailer", project="shop", payload={})
    assert publication.as_json()["recipients"] == ["mailer"]
