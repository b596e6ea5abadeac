"""The text that is signed (RFC 9421, section 2.5)."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NoReturn

import http_sf
from http_message_signatures import HTTPSignatureComponentResolver
from http_message_signatures.exceptions import HTTPMessageSignaturesException
from http_sf.compat import Item
from http_sf.innerlist import ser_innerlist

from restante.auth.signatures.errors import (
    SignatureAmbiguous,
    SignatureComponentInvalid,
    SignatureMalformed,
    SignatureMissing,
)

# MERGED restante/identity/signatures/message
# A request as its signature sees it: what was sent, before any framework decoded it.

_DEFAULT_PORTS = {"https": "443", "http": "80"}
_OBSOLETE_FOLD = re.compile(r"(?:(?<![ \t])[ \t]++)?\r?\n[ \t]+")
_ABSOLUTE = re.compile(r"https?://([^/?#]*)", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class Message:
    """`target`: as it stood in the request line. `host`: the Host field.

    `fields`: the lines of each field by its name in lower case. `origin`: scheme and authority
    under which the server is known (RESTANTE_PUBLIC_URL), whose scheme the request is said to have.
    """

    method: str
    target: str
    host: str
    origin: str
    fields: Mapping[str, Sequence[str]]

    @property
    def scheme(self) -> str:
        """RFC 9421, section 2.2.4."""
        return self.origin.partition("://")[0]

    @property
    def authority(self) -> str:
        """RFC 9421, section 2.2.3: in lower case, without the scheme's default port.

        A target in absolute form names it in place of Host (RFC 9112, section 3.2.2).
        """
        named = _ABSOLUTE.match(self.target)
        return canonical_authority(self.host if named is None else named[1], self.scheme)

    @property
    def is_for_us(self) -> bool:
        """Whether the authority is the one under which the server is known."""
        return self.authority == self.origin.partition("://")[2]

    @property
    def path(self) -> str:
        """RFC 9421, section 2.2.6: undecoded, "/" where it is empty."""
        return self._local.partition("?")[0] or "/"

    @property
    def has_query(self) -> bool:
        """Whether the target has a query, be it an empty one."""
        return "?" in self._local

    @property
    def query(self) -> str:
        """RFC 9421, section 2.2.7: with its question mark, which stands alone where there is none."""
        return "?" + self._local.partition("?")[2]

    @property
    def url(self) -> str:
        """The target URI (RFC 9421, section 2.2.2)."""
        return f"{self.scheme}://{self.authority}{self._local}"

    @property
    def _local(self) -> str:
        return _ABSOLUTE.sub("", self.target, count=1)


def canonical_authority(text: str, scheme: str) -> str:
    """An authority in lower case, without the scheme's default port."""
    return text.strip().lower().removesuffix(f":{_DEFAULT_PORTS[scheme]}")


def field_value(lines: Sequence[str]) -> str:
    """Lines of a field as one value (RFC 9421, section 2.1)."""
    return ", ".join(_OBSOLETE_FOLD.sub(" ", line.strip()) for line in lines)


# MERGED restante/identity/signatures/fields
# Signature and Signature-Input, read as one pair (RFC 9421, section 4).

INPUT = "signature-input"
SIGNATURE = "signature"
_TYPES: dict[str, type] = {
    "created": int,
    "expires": int,
    "keyid": str,
    "nonce": str,
    "alg": str,
    "tag": str,
}

Parameters = Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class Component:
    """A covered component: its name and its parameters."""

    name: str
    parameters: Parameters

    @property
    def identity(self) -> tuple[str, frozenset[tuple[str, Any]]]:
        """What may stand once in a signature; the order of parameters does not tell two apart."""
        return self.name, frozenset(self.parameters.items())

    def __str__(self) -> str:
        return http_sf.ser((self.name, dict(self.parameters)))


@dataclass(frozen=True, slots=True)
class Offered:
    """The signature that a request brings, read and not yet judged.

    `text`: its components and parameters as they stand in the signature base.
    """

    components: tuple[Component, ...]
    parameters: Parameters
    text: str
    signature: bytes


def is_signed(fields: Mapping[str, Sequence[str]]) -> bool:
    """Whether the request brings any part of a signature."""
    return INPUT in fields or SIGNATURE in fields


def read_signature(fields: Mapping[str, Sequence[str]]) -> Offered:
    """The one signature. Raises SignatureMissing, SignatureMalformed and SignatureAmbiguous."""
    if not is_signed(fields):
        raise SignatureMissing
    inputs = _dictionary(fields.get(INPUT, ()), "Signature-Input")
    signatures = _dictionary(fields.get(SIGNATURE, ()), "Signature")
    if inputs.keys() != signatures.keys():
        raise SignatureMalformed("Signature and Signature-Input have not the same labels.")
    if len(inputs) > 1:
        raise SignatureAmbiguous
    ((label, (members, parameters)),) = inputs.items()
    signature = signatures[label][0]
    if not isinstance(members, list):
        raise SignatureMalformed("Signature-Input holds no list of components.")
    if type(signature) is not bytes:
        raise SignatureMalformed("Signature holds no byte sequence.")
    for name, kind in _TYPES.items():
        if name in parameters and type(parameters[name]) is not kind:
            wanted = "an integer" if kind is int else "a string"
            raise SignatureMalformed(f"The parameter `{name}` must be {wanted}.")
    components = []
    for name, own in members:
        if type(name) is not str:
            raise SignatureMalformed("Names of components must be strings.")
        components.append(Component(name, own))
    return Offered(tuple(components), parameters, ser_innerlist((members, parameters)), signature)


def read_dictionary(text: str) -> dict[str, Any]:
    """A dictionary field (RFC 8941, section 3.2), in which nothing stands twice. Raises ValueError."""
    found = http_sf.parse(text.encode("latin-1"), tltype="dictionary", on_duplicate_key=_twice)
    if not isinstance(found, dict) or not found:
        raise ValueError("empty")
    return found


def _dictionary(lines: Sequence[str], name: str) -> dict[str, Any]:
    if not lines:
        raise SignatureMalformed(f"{name} is missing beside the other field.")
    try:
        return read_dictionary(field_value(lines))
    except ValueError:
        raise SignatureMalformed(f"{name} cannot be read.") from None


def _twice(key: str, context: str) -> NoReturn:
    raise ValueError("twice")


# MERGED restante/identity/signatures/base

_UNFIT = frozenset(map(chr, (*range(9), *range(10, 32), 127)))


def signature_base(offered: Offered, message: Message) -> bytes:
    """What the signature is of. Raises SignatureComponentInvalid.

    Components that stand twice, are not lower case, or are not in the request have no line in it.
    """
    lines = []
    seen = set()
    for component in offered.components:
        if component.identity in seen:
            raise SignatureComponentInvalid(f"The component {component} is covered twice.")
        seen.add(component.identity)
        lines.append(f"{component}: {component_value(component, message)}")
    lines.append(f'"@signature-params": {offered.text}')
    text = "\n".join(lines)
    if not text.isascii():
        raise SignatureComponentInvalid("The signature covers text that is not ASCII.")
    return text.encode()


def component_value(component: Component, message: Message) -> str:
    """The value of one component. Raises SignatureComponentInvalid."""
    value = _plain_value(component.name, message) if not component.parameters else None
    if value is None:
        value = _special_value(component, message)
    if not _UNFIT.isdisjoint(value):
        raise SignatureComponentInvalid(
            f"The component {component} has control characters in its value."
        )
    return value


def _plain_value(name: str, message: Message) -> str | None:
    """What nearly every component is; None for those that the library knows."""
    match name:
        case "@method":
            return message.method
        case "@authority":
            return message.authority
        case "@path":
            return message.path
        case "@query":
            return message.query
    if name != name.lower() or name.startswith("@") or name not in message.fields:
        return None
    return field_value(message.fields[name])


def _special_value(component: Component, message: Message) -> str:
    item = Item(component.name)
    item.params.update(component.parameters)
    if component.name != component.name.lower():
        raise SignatureComponentInvalid(f"The component {component} is not in lower case.")
    try:
        resolver = HTTPSignatureComponentResolver(_Adapted(message))  # type: ignore[no-untyped-call] # it has no types
        return str(resolver.resolve(item))
    except (HTTPMessageSignaturesException, TypeError, ValueError, KeyError):
        # a parameter that a derived component does not know is a TypeError of the library's
        raise SignatureComponentInvalid(
            f"The component {component} is none of this request."
        ) from None


class _Adapted:
    """A message as the library takes it."""

    def __init__(self, message: Message) -> None:
        self.method = message.method
        self.url = message.url
        self.request_target = message.target
        self.headers = _Lines(message)


class _Lines:
    """The library asks for the lines of fields, and whether there is one."""

    def __init__(self, message: Message) -> None:
        self._lines = [
            (name, field_value((line,))) for name, lines in message.fields.items() for line in lines
        ]

    def items(self) -> list[tuple[str, str]]:
        return self._lines
