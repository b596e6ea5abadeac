"""Forms that create a resource or edit its settings, declared with WTForms.

A field only converts between text and a value. The engine validates the values, and the guard
checks the CSRF token.

A form also carries a fingerprint (a hash) of each value that it showed. Saving applies only the
fields that the member edited, and fails if someone else has changed one of those since.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable
from typing import Any, TypeVar, cast

import orjson
from flask import request
from wtforms import Field, Form
from wtforms.fields.core import UnboundField

from blueprints.console.common.forms import FormError, field_errors, parse_count
from restante.errors import RestanteError, ValidationFailed

T = TypeVar("T")

FINGERPRINT_PREFIX = "was-"
_CONFLICT = "Someone else changed this setting while you were editing. It is now: {}"


class EditField(Field):
    """The base of all fields. A field that is missing from the request keeps its stored value.

    Attributes:
        optional: Whether an empty control means None.
        text: The content of the control, as it is stored or as it was typed.
    """

    def __init__(self, label: str | None = None, *, optional: bool = False, **options: Any) -> None:
        super().__init__(label, **options)
        self.optional = optional

    def parse(self, text: str) -> Any:
        """Return the value for the engine, or raise ValueError with a message for the member."""
        return text

    def format(self, value: Any) -> str:
        """Return the text for a stored value."""
        return "" if value is None else str(value)

    def describe(self, value: Any) -> str:
        """Return a stored value as the message about a conflict shows it."""
        return self.format(value)

    def process_data(self, value: Any) -> None:
        self.data, self.text = value, self.format(value)

    def process_formdata(self, valuelist: list[str]) -> None:
        if valuelist:
            self.text = valuelist[0].replace("\r\n", "\n")
            self.data = None if self.optional and not self.text.strip() else self.parse(self.text)


class TextField(EditField):
    """Text without the white space around it."""

    def parse(self, text: str) -> Any:
        return text.strip()

    def process_data(self, value: Any) -> None:
        # The API can store text that `parse` would tidy. That must not count as an edit.
        self.process_formdata([self.format(value)])
        self.object_data = self.data


class LinesField(TextField):
    """A sorted list of distinct items, one on each line."""

    separator = "\n"

    def parse(self, text: str) -> Any:
        return sorted({item for line in text.splitlines() if (item := line.strip())})

    def format(self, value: Any) -> str:
        return self.separator.join(value or ())

    def describe(self, value: Any) -> str:
        return ", ".join(value or ())


class WordsField(LinesField):
    """A sorted list of distinct items, separated by commas or white space."""

    def parse(self, text: str) -> Any:
        return split_words(text)


class WholeNumberField(EditField):
    """A number that is not negative, with or without thousands separators."""

    max_digits = 19

    def parse(self, text: str) -> int:
        if (number := parse_count(text, self.max_digits)) is None:
            hint = ", or leave this empty" if self.optional else ""
            raise ValueError(f"Enter a whole number{hint}")
        return number


class CheckboxField(EditField):
    """A checkbox with the value `yes`. Browsers send nothing for a box that is not checked."""

    def format(self, value: Any) -> str:
        return "on" if value else "off"

    def process_formdata(self, valuelist: list[str]) -> None:
        self.data = "yes" in valuelist


class EditForm(Form):
    """A form whose fields are named like the arguments of an engine function.

    The stored values are the attributes of `stored`, unless a keyword argument replaces one. In a
    POST request, or when it is resumed after a sign-in, the form also reads the submitted values.

    Attributes:
        error: Why `create` or `save` failed, for `render_form`.
        fingerprints: The hidden fields that a form needs for `save`.
        error_format: The sentence for a `problem` that the engine reports, with the field's `label`.
        empty_label: How the message about a conflict describes an empty value.
        linked: Fields that grant something together. Editing one conflicts with a change to any.
    """

    error: FormError | None = None
    error_format = "{problem}"
    empty_label = "empty"
    linked: frozenset[str] = frozenset()

    def __init__(self, stored: object = None, **values: Any) -> None:
        values = {name: getattr(stored, name, None) for name in self.list_names()} | values
        is_posted = request.method == "POST"
        super().__init__(request.form if is_posted or request.form else None, data=values)
        self.fingerprints = {FINGERPRINT_PREFIX + f.name: _fingerprint(f.object_data) for f in self}
        if not is_posted:  # A resumed form still has the values that it first showed.
            self.fingerprints = {n: request.form.get(n, v) for n, v in self.fingerprints.items()}

    @classmethod
    def list_names(cls) -> list[str]:
        """Return the names of the declared fields."""
        return [name for name in dir(cls) if isinstance(getattr(cls, name), UnboundField)]

    def create(self, create: Callable[..., T]) -> T | None:
        """Call `create` with each field as a keyword argument. Return None if the form has errors."""
        return self._submit(lambda: create(**self.data))

    def save(self, change: Callable[[dict[str, Any]], object]) -> bool:
        """Call `change` with the edited values, if there are any. Return False if the form has errors.

        Read the stored values with a lock, so that they cannot change before the commit.
        """
        self._submit(lambda: self._save_edits(change))
        if self.error and self.error.status != 409:
            # The form still shows its original values, so it needs their fingerprints.
            self.fingerprints = {name: request.form.get(name, "") for name in self.fingerprints}
        return self.error is None

    def describe_error(self, error: RestanteError) -> FormError:
        """Assign an error of the engine to the fields, or raise it if it is not about them."""
        if not isinstance(error, ValidationFailed):
            raise error
        errors = field_errors(error)
        for name, problem in errors.items():
            label = str(self[name].label.text).lower() if name in self else name
            errors[name] = self.error_format.format(label=label, problem=problem)
        return FormError(errors=errors)

    def _submit(self, action: Callable[[], T]) -> T | None:
        try:
            if self.validate():
                return action()
            self.error = FormError(errors={f.name: f.errors[0] for f in self if f.errors})
        except RestanteError as error:
            self.error = self.describe_error(error)
        return None

    def _save_edits(self, change: Callable[[dict[str, Any]], object]) -> None:
        changes, stale = {}, {}
        for field in cast("Iterable[EditField]", self):
            shown = request.form.get(FINGERPRINT_PREFIX + field.name)
            stored = _fingerprint(field.object_data)
            if _fingerprint(field.data) == stored:
                continue
            if _fingerprint(field.data) != shown:
                changes[field.name] = field.data
            if stored != shown:  # A missing fingerprint also counts as a conflict.
                current = field.describe(field.object_data) or self.empty_label
                stale[field.name] = _CONFLICT.format(current)
        affected = {*changes, *(self.linked if changes.keys() & self.linked else ())}
        if conflicts := {name: text for name, text in stale.items() if name in affected}:
            self.error = FormError(errors=conflicts, status=409)
            # Show the other fields as they are now, so that saving again does not revert them.
            for name in self.data.keys() - changes.keys():
                self[name].process_data(self[name].object_data)
        elif changes:
            change(changes)


def split_words(text: str) -> list[str]:
    """Split text at commas and white space, and return the distinct items in sorted order."""
    return sorted(set(text.replace(",", " ").split()))


def _fingerprint(value: Any) -> str:
    return hashlib.sha256(orjson.dumps(value)).hexdigest()[:16]
