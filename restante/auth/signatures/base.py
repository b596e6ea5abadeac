"""Parse a request's signature headers and build the text that was signed.

`read_signature` parses Signature and Signature-Input (RFC 9421, section 4). `signature_base` builds
the signature base (section 2.5) from the request as it was sent, before any framework decoded it.
"""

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

_DEFAULT_PORTS = {"https": "443", "http": "80"}
_OBSOLETE_FOLD = re.compile(r"(?:(?<![ \t])[ \t]++)?\r?\n[ \t]+")
_ABSOLUTE_TARGET = re.compile(r"https?://([^/?#]*)", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class RawRequest:
    """An HTTP request as it was sent.

    Attributes:
        target: The request target, exactly as in the request line.
        host: The Host header.
        origin: The server's scheme and authority, from RESTANTE_PUBLIC_URL. The request is assumed
            to have this scheme.
        headers: The lines of each header, by lower-case name.
    """

    method: str
    target: str
    host: str
    origin: str
    headers: Mapping[str, Sequence[str]]

    @property
    def scheme(self) -> str:
        """The scheme of the server's public URL (RFC 9421, section 2.2.4)."""
        return self.origin.partition("://")[0]

    @property
    def authority(self) -> str:
        """The authority in lower case, without the default port (RFC 9421, section 2.2.3).

        A target in absolute form takes precedence over Host (RFC 9112, section 3.2.2).
        """
        absolute = _ABSOLUTE_TARGET.match(self.target)
        return canonical_authority(self.host if absolute is None else absolute[1], self.scheme)

    @property
    def matches_origin(self) -> bool:
        """Whether the request's authority is that of the server's public URL."""
        return self.authority == self.origin.partition("://")[2]

    @property
    def path(self) -> str:
        """The undecoded path, or "/" if it is empty (RFC 9421, section 2.2.6)."""
        return self._path_and_query.partition("?")[0] or "/"

    @property
    def has_query(self) -> bool:
        """Whether the target has a query, even an empty one."""
        return "?" in self._path_and_query

    @property
    def query(self) -> str:
        """The query with its leading "?", or just "?" if there is none (RFC 9421, section 2.2.7)."""
        return "?" + self._path_and_query.partition("?")[2]

    @property
    def url(self) -> str:
        """The target URI (RFC 9421, section 2.2.2)."""
        return f"{self.scheme}://{self.authority}{self._path_and_query}"

    @property
    def _path_and_query(self) -> str:
        absolute = _ABSOLUTE_TARGET.match(self.target)
        return self.target if absolute is None else self.target[absolute.end() :]


def canonical_authority(text: str, scheme: str) -> str:
    """Return the authority in lower case, without the scheme's default port."""
    return text.strip().lower().removesuffix(f":{_DEFAULT_PORTS[scheme]}")


def join_header_lines(lines: Sequence[str]) -> str:
    """Combine the lines of a header into one value (RFC 9421, section 2.1)."""
    if len(lines) == 1 and "\n" not in lines[0]:
        return lines[0].strip()
    return ", ".join(_OBSOLETE_FOLD.sub(" ", line.strip()) for line in lines)


INPUT_HEADER = "signature-input"
SIGNATURE_HEADER = "signature"
_PARAMETER_TYPES: dict[str, type] = {
    "created": int,
    "expires": int,
    "keyid": str,
    "nonce": str,
    "alg": str,
    "tag": str,
}

Parameters = Mapping[str, Any]


@dataclass(frozen=True)
class Component:
    """A covered component: its name and its parameters."""

    name: str
    parameters: Parameters

    @property
    def identity(self) -> tuple[str, frozenset[tuple[str, Any]]]:
        """The key that detects duplicate components. It ignores the order of parameters."""
        return self.name, frozenset(self.parameters.items())

    def __str__(self) -> str:
        """Return the component as it appears in the signature base."""
        return http_sf.ser((self.name, dict(self.parameters)))


@dataclass(frozen=True, slots=True)
class ParsedSignature:
    """A request's signature, parsed but not yet verified.

    `text` is the serialised list of components and parameters, as it appears in the signature base.
    """

    components: tuple[Component, ...]
    parameters: Parameters
    text: str
    signature: bytes


def is_signed(headers: Mapping[str, Sequence[str]]) -> bool:
    """Return whether the request has a Signature or Signature-Input header."""
    return INPUT_HEADER in headers or SIGNATURE_HEADER in headers


def read_signature(headers: Mapping[str, Sequence[str]]) -> ParsedSignature:
    """Parse the only signature. Raises SignatureMissing, SignatureMalformed or SignatureAmbiguous."""
    if not is_signed(headers):
        raise SignatureMissing
    inputs = _parse_header(headers.get(INPUT_HEADER, ()), "Signature-Input")
    signatures = _parse_header(headers.get(SIGNATURE_HEADER, ()), "Signature")
    if inputs.keys() != signatures.keys():
        raise SignatureMalformed(
            "The Signature and Signature-Input headers must use the same labels."
        )
    if len(inputs) > 1:
        raise SignatureAmbiguous
    ((label, (members, parameters)),) = inputs.items()
    signature = signatures[label][0]
    if not isinstance(members, list):
        raise SignatureMalformed("The Signature-Input header must contain a list of components.")
    if type(signature) is not bytes:
        raise SignatureMalformed(
            "The Signature header must contain a byte sequence (base64 between colons)."
        )
    for name, kind in _PARAMETER_TYPES.items():
        if name in parameters and type(parameters[name]) is not kind:
            expected = "an integer" if kind is int else "a string"
            raise SignatureMalformed(f"The signature parameter `{name}` must be {expected}.")
    components = []
    for name, component_parameters in members:
        if type(name) is not str:
            raise SignatureMalformed(
                "The component names in Signature-Input must be quoted strings."
            )
        components.append(Component(name, component_parameters))
    return ParsedSignature(
        tuple(components), parameters, ser_innerlist((members, parameters)), signature
    )


def read_dictionary(text: str) -> dict[str, Any]:
    """Parse a dictionary header (RFC 8941, section 3.2). Raises ValueError, also for duplicates."""
    parsed = http_sf.parse(
        text.encode("latin-1"), tltype="dictionary", on_duplicate_key=_reject_duplicate_key
    )
    if not isinstance(parsed, dict) or not parsed:
        raise ValueError("empty")
    return parsed


def _parse_header(lines: Sequence[str], name: str) -> dict[str, Any]:
    if not lines:
        raise SignatureMalformed(
            f"The {name} header is missing. Send both Signature and Signature-Input."
        )
    try:
        return read_dictionary(join_header_lines(lines))
    except ValueError:
        raise SignatureMalformed(
            f"The {name} header is not a valid structured dictionary (RFC 8941)."
        ) from None


def _reject_duplicate_key(key: str, context: str) -> NoReturn:
    raise ValueError("twice")


_CONTROL_CHARACTERS = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")


def signature_base(signature: ParsedSignature, message: RawRequest) -> bytes:
    """Return the bytes that the signature covers.

    Raises:
        SignatureComponentInvalid: A component is repeated, is not in lower case, is not in the
            request, or has a value that cannot be signed.
    """
    lines = []
    seen = set()
    for component in signature.components:
        if component.identity in seen:
            raise SignatureComponentInvalid(
                f"The signature covers the component {component!s:.80} twice. List each component "
                "once."
            )
        seen.add(component.identity)
        lines.append(f"{component}: {component_value(component, message)}")
    lines.append(f'"@signature-params": {signature.text}')
    text = "\n".join(lines)
    if not text.isascii():
        raise SignatureComponentInvalid(
            "The signature covers a value with non-ASCII characters. Sign only ASCII values."
        )
    return text.encode()


def component_value(component: Component, message: RawRequest) -> str:
    """Return the value of one component. Raises SignatureComponentInvalid."""
    value = _resolve_common(component.name, message) if not component.parameters else None
    if value is None:
        value = _resolve_with_library(component, message)
    if _CONTROL_CHARACTERS.search(value):
        raise SignatureComponentInvalid(
            f"The value of the component {component!s:.80} contains control characters."
        )
    return value


def _resolve_common(name: str, message: RawRequest) -> str | None:
    """Return the value of a common component, or None if the library must resolve it."""
    match name:
        case "@method":
            return message.method
        case "@authority":
            return message.authority
        case "@path":
            return message.path
        case "@query":
            return message.query
    if name != name.lower() or name.startswith("@") or name not in message.headers:
        return None
    return join_header_lines(message.headers[name])


def _resolve_with_library(component: Component, message: RawRequest) -> str:
    item = Item(component.name)
    item.params.update(component.parameters)
    if component.name != component.name.lower():
        raise SignatureComponentInvalid(f"The component name {component!s:.80} must be lowercase.")
    try:
        resolver = HTTPSignatureComponentResolver(_RequestAdapter(message))  # type: ignore[no-untyped-call]  # The library has no type hints.
        return str(resolver.resolve(item))
    except (HTTPMessageSignaturesException, TypeError, ValueError, KeyError):
        # The library raises TypeError for an unknown parameter of a derived component.
        raise SignatureComponentInvalid(
            f"The signature covers the component {component!s:.80}, which is not in the request "
            "or is not supported."
        ) from None


class _RequestAdapter:
    """A request in the shape that `http_message_signatures` expects."""

    def __init__(self, message: RawRequest) -> None:
        self.method = message.method
        self.url = message.url
        self.request_target = message.target
        self.headers = _HeadersAdapter(message)


class _HeadersAdapter:
    """Header lines in the shape that `http_message_signatures` expects."""

    def __init__(self, message: RawRequest) -> None:
        self._lines = [
            (name, join_header_lines((line,)))
            for name, lines in message.headers.items()
            for line in lines
        ]

    def items(self) -> list[tuple[str, str]]:
        return self._lines
