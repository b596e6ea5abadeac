"""Test how a declared form parses its fields, detects edits and reports errors."""

from __future__ import annotations

from typing import Any
from unittest.mock import Mock

import pytest
from flask import Flask

from blueprints.console.common import edit_form
from blueprints.console.common.forms import FormError
from restante.errors import NotFound, ValidationFailed

APP = Flask(__name__)
STORED = {"note": " Untidy\r\ntext ", "paths": ("/b", "/a"), "limit": 5, "enabled": True}


class ExampleForm(edit_form.EditForm):
    note = edit_form.TextField(optional=True)
    paths = edit_form.LinesField("Redacted paths")
    limit = edit_form.WholeNumberField(optional=True)
    enabled = edit_form.CheckboxField()

    error_format = "The {label} {problem}"


def submit(typed: dict[str, str | None], change: Mock, **changed_by_others: Any) -> ExampleForm:
    """Show the form for STORED, edit it and save it. None leaves a field out of the request."""
    with APP.test_request_context():
        shown = ExampleForm(**STORED)
    texts = {field.name: field.text for field in (shown.note, shown.paths, shown.limit)}
    fields = {**shown.fingerprints, **texts, "enabled": "yes", **typed}
    data = {name: text for name, text in fields.items() if text is not None}
    with APP.test_request_context(method="POST", data=data):
        form = ExampleForm(**STORED | changed_by_others)
        assert form.save(change) is (form.error is None)
    return form


@pytest.mark.parametrize("typed", [{}, {"note": None, "limit": None}, {"paths": "/a\r\n/b"}])
def test_unedited_form_saves_nothing(typed: dict[str, str | None]) -> None:
    change = Mock()
    assert submit(typed, change).error is None
    change.assert_not_called()


@pytest.mark.parametrize(
    ("name", "text", "value"),
    [
        ("note", " a\r\nb ", "a\nb"),
        ("note", " ", None),
        ("paths", "/d\r\n\r\n /c\r\n/d", ["/c", "/d"]),
        ("paths", "", []),
        ("limit", "1,000", 1000),
        ("limit", "0", 0),
        ("limit", "", None),
        ("enabled", None, False),
    ],
)
def test_only_the_edited_field_is_saved(name: str, text: str | None, value: object) -> None:
    change = Mock()
    submit({name: text}, change)
    change.assert_called_once_with({name: value})


@pytest.mark.parametrize("text", ["-1", "1.5", "1,5", "\N{SUPERSCRIPT TWO}", "9" * 20])
def test_invalid_number_is_reported_and_kept(text: str) -> None:
    change = Mock()
    form = submit({"limit": text, "note": "New"}, change)
    assert form.error == FormError(errors={"limit": "Enter a whole number, or leave this empty"})
    assert (form.limit.text, form.note.text) == (text, "New")
    change.assert_not_called()


def test_conflict_keeps_the_edit_and_refreshes_the_other_fields() -> None:
    change = Mock()
    form = submit({"limit": "7"}, change, limit=None, note="Theirs", enabled=False)
    message = "Someone else changed this setting while you were editing. It is now: empty"
    assert form.error == FormError(errors={"limit": message}, status=409)
    assert (form.limit.text, form.note.text, form.enabled.data) == ("7", "Theirs", False)
    change.assert_not_called()


def test_engine_error_appears_at_its_field() -> None:
    change = Mock(side_effect=ValidationFailed.at("/paths/0", "must start with a slash"))
    error = submit({"paths": "x"}, change).error
    assert error == FormError(errors={"paths": "The redacted paths must start with a slash"})


def test_other_engine_errors_are_raised() -> None:
    with pytest.raises(NotFound):
        submit({"limit": "7"}, Mock(side_effect=NotFound))


def test_create_passes_every_declared_field_and_no_other() -> None:
    with APP.test_request_context(method="POST", data={"limit": "3", "tenant": "rival"}):
        values = ExampleForm().create(dict[str, object])
    assert values == {"note": None, "paths": [], "limit": 3, "enabled": False}
