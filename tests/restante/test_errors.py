"""Tests for the string form of errors."""

from __future__ import annotations

import pytest

from restante.errors import (
    MAX_ITEM_CHARACTERS,
    InboxFull,
    NotFound,
    RecipientRefused,
    ValidationFailed,
)

pytestmark = pytest.mark.quick


def test_error_message_lists_fields_and_recipients() -> None:
    assert str(ValidationFailed.at("/priority", "must be a number from -100 to 100")) == (
        "The request has one or more invalid fields: /priority: must be a number from -100 to 100"
    )
    refused = RecipientRefused(recipients=["agt_1", "agt_2"])
    assert str(refused).endswith("its scopes: agt_1; agt_2")
    assert "agt_1" not in refused.detail
    assert (
        str(InboxFull(recipients=[]))
        == "A recipient's inbox is full, so no events were published. Retry later."
    )
    assert str(NotFound("No tenant is called x.")) == "No tenant is called x."


def test_error_message_is_truncated_and_omits_other_fields() -> None:
    many = RecipientRefused(recipients=[f"agt_{n}" for n in range(9)])
    assert str(many).endswith(": agt_0; agt_1; agt_2; agt_3; agt_4; and 4 more")
    long = ValidationFailed(errors=[{"pointer": "/a", "detail": "y" * 999}], payload="hush")
    assert str(long).count("y") == MAX_ITEM_CHARACTERS - len("/a: ")
    assert "hush" not in str(long)
