"""Describe an action that requires sudo mode, for the page on which the member confirms it.

Anyone with a session's cookie can save a form and send its link to the member. The page must
therefore show everything that the action will use, so a form is saved only if its action declares
all of its fields.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass

import orjson
from sqlalchemy.orm import Session
from werkzeug.datastructures import MultiDict

from blueprints.console.common.edit_form import FINGERPRINT_PREFIX
from blueprints.console.common.forms import FORM_KEY_FIELD
from blueprints.console.common.lookups import load_names
from blueprints.console.common.shown import SHOWN_FIELD, ShownValues
from restante.errors import NotFound

_TARGET_LABELS = {
    "agent_id": "Agent",
    "service_id": "Service",
    "member_id": "Member",
    "source_id": "Source",
}


@dataclass(frozen=True, slots=True)
class Value:
    """A form field that the confirmation page shows.

    Never declare a field that can hold a secret, unless `drafts` encrypts it.

    Attributes:
        name: The field's name in the form.
        label: The field's name on the page.
        choices: The text for each possible value, if the field is not free text.
        default: The text for a field that is empty or missing. Without one, the page omits it.
    """

    name: str
    label: str
    choices: Mapping[str, str] | None = None
    default: str = ""

    @classmethod
    def checkbox(cls, name: str, label: str, *, value: str = "yes") -> Value:
        """Declare a checkbox, which the page shows even if it is not checked."""
        return cls(name, label, {value: "Yes"}, default="No")

    def format(self, form: MultiDict[str, str]) -> str:
        """Return all submitted values, one on each line."""
        texts = [text.replace("\r\n", "\n") for text in form.getlist(self.name) if text.strip()]
        if self.choices is not None:
            texts = [self.choices.get(text, f"Invalid value: {text}") for text in texts]
        # In a form that edits settings, an empty field clears its setting.
        is_cleared = self.name in form and FINGERPRINT_PREFIX + self.name in form
        return "\n".join(texts) or self.default or ("None" if is_cleared else "")


REASON = Value("audit_reason", "Reason")


def name_targets(session: Session, ids: Mapping[str, str]) -> dict[str, str]:
    """Return the label and the name of the agent, service, member or source in a URL's variables."""
    wanted = {label: ids[variable] for variable, label in _TARGET_LABELS.items() if variable in ids}
    names = load_names(session, wanted.values()) if wanted else {}
    if names.keys() != set(wanted.values()):
        raise NotFound
    return {label: names[public_id] for label, public_id in wanted.items()}


@dataclass(frozen=True, slots=True)
class Description:
    """The text of a confirmation page: the action, then the labels and texts of its details."""

    label: str
    details: Mapping[str, str]

    @property
    def fingerprint(self) -> str:
        """A hash that changes if any of the text does, for example if the target is renamed."""
        return hashlib.sha256(orjson.dumps([self.label, self.details])).hexdigest()


@dataclass(frozen=True, slots=True)
class SensitiveAction:
    """An action that requires sudo mode. Pass it to `permission_required`.

    Attributes:
        label: The action in plain words, such as "Invite member".
        values: The fields that the page shows.
        hidden: The fields that it need not show, such as the page to return to.
        targets: Returns the labels and names of what the action affects, or raises NotFound. It
            receives the URL's variables and the form's fields.
        confidential: What the form can contain that must not be stored, such as "a secret". The
            form is then never saved, and the member submits it again.
        is_conditional: Only some requests need sudo mode, and the view raises `SudoRequired`.
    """

    label: str
    values: Sequence[Value] = ()
    hidden: Collection[str] = ()
    targets: Callable[[Session, Mapping[str, str]], dict[str, str]] = name_targets
    confidential: str | None = None
    is_conditional: bool = False

    def can_save(self, names: Iterable[str]) -> bool:
        """Return whether a form with these fields may be saved."""
        shown = {value.name for value in self.values}
        fingerprints = {FINGERPRINT_PREFIX + name for name in shown}
        declared = {*shown, *fingerprints, *self.hidden, FORM_KEY_FIELD, SHOWN_FIELD}
        return self.confidential is None and declared.issuperset(names)

    def describe(
        self,
        session: Session,
        variables: Mapping[str, str],
        shown: ShownValues,
        form: MultiDict[str, str] | None,
    ) -> Description:
        """Describe the targets, their `shown` values and those of `form`, if any. Raises NotFound."""
        ids = variables if form is None else {**form.to_dict(), **variables}
        details = {**self.targets(session, ids), **shown}
        if form is not None:
            details |= {value.label: text for value in self.values if (text := value.format(form))}
        return Description(self.label, details)
