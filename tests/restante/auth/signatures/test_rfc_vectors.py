"""Test signatures and digests against the examples in RFC 9421 and RFC 9530."""

from __future__ import annotations

import base64
from collections import defaultdict
from contextlib import suppress
from typing import Any

import pytest
from cryptography.hazmat.primitives.serialization import load_pem_public_key

from restante.auth.signatures.base import (
    Component,
    ParsedSignature,
    RawRequest,
    SignatureComponentInvalid,
    component_value,
    read_signature,
    signature_base,
)
from restante.auth.signatures.errors import DigestMalformed, DigestMismatch, DigestUnsupported
from restante.auth.signatures.jwk import Algorithm, VerifyingKey
from restante.auth.signatures.verify import DIGEST_ALGORITHMS, check_digest
from tests.support.vectors import rfc9421 as vectors

pytestmark = pytest.mark.quick

SIGNATURES = [
    v
    for v in vectors.DATA["rfc9421_signature_vectors"]
    if v["alg"] in set(Algorithm) and v["message"] == "test-request"
]


def load_key(vector: dict[str, Any]) -> VerifyingKey:
    key = vectors.DATA["keys"][vector["keyid"]]
    material = (
        load_pem_public_key(key["public_pem"].encode())
        if "public_pem" in key
        else base64.b64decode(key["secret_b64"])
    )
    return VerifyingKey.from_material(vector["keyid"], Algorithm(vector["alg"]), material)


def parse_example(vector: dict[str, Any]) -> tuple[ParsedSignature, RawRequest]:
    message = dict(vectors.DATA["messages"][vector["message"]])
    message["headers"] = [
        *message["headers"],
        ("Signature-Input", vector["signature_input"]),
        ("Signature", vector["signature"]),
    ]
    request = vectors.message_of(message, origin="https://example.com")
    return read_signature(request.headers), request


@pytest.mark.parametrize("vector", SIGNATURES, ids=lambda v: v["id"])
def test_example_signature_verifies(vector: dict[str, Any]) -> None:
    parsed, message = parse_example(vector)
    base = signature_base(parsed, message)
    assert base.decode() == vector["signature_base"]
    assert load_key(vector).verifies(parsed.signature, base)
    assert not load_key(vector).verifies(parsed.signature, base + b" ")


@pytest.mark.parametrize("case", vectors.DATA["rfc9421_canonicalization"], ids=lambda c: c["id"])
def test_components_are_serialized_as_in_the_rfc(case: dict[str, Any]) -> None:
    request = case.get("request", {"method": "GET", "target": "/", "authority": "www.example.com"})
    fields: defaultdict[str, list[str]] = defaultdict(list)
    for name, value in case.get("headers", ()):
        fields[name.lower()].append(value)
    message = RawRequest(
        request["method"],
        request["target"],
        request["authority"],
        "https://www.example.com",
        fields,
    )
    signature_input = f"sig=({' '.join(case['components'])})"
    parsed = read_signature({"signature-input": [signature_input], "signature": ["sig=:AA==:"]})
    lines = [f"{c}: {component_value(c, message)}" for c in parsed.components]
    assert lines == case["lines"]


@pytest.mark.parametrize("vector", vectors.DATA["rfc9530_digest_vectors"], ids=lambda v: v["id"])
def test_example_digest_matches_only_its_content(vector: dict[str, Any]) -> None:
    content = base64.b64decode(vector["content_b64"])
    assert vector["expected"] == "match"
    if vector["algorithm"] not in DIGEST_ALGORITHMS:  # The RFC also has insecure algorithms.
        with pytest.raises(DigestUnsupported):
            check_digest([vector["field_value"]], content)
        return
    check_digest([vector["field_value"]], content)
    with pytest.raises(DigestMismatch):
        check_digest([vector["field_value"]], content + b" ")


def test_known_errors_in_the_rfc_examples_are_handled() -> None:
    padding, mixed = vectors.DATA["rfc9530_known_bad_examples"]
    content = base64.b64decode(mixed["content_b64"])
    with pytest.raises(DigestMismatch):
        check_digest([mixed["field_value"]], content)
    with suppress(DigestMalformed):  # A parser may accept or reject wrong padding.
        check_digest([padding["field_value"]], base64.b64decode(padding["content_b64"]))


def test_response_example_verifies_against_its_printed_base() -> None:
    """Example B.2.4 signs a response. The server verifies only requests, so test the algorithm."""
    (vector,) = (v for v in vectors.DATA["rfc9421_signature_vectors"] if v not in SIGNATURES)
    signature, base = base64.b64decode(vector["signature_b64"]), vector["signature_base"].encode()
    assert load_key(vector).verifies(signature, base)
    assert not load_key(vector).verifies(signature[:-1] + b"\0", base)


def test_component_identity_ignores_parameter_order() -> None:
    one = Component("example", {"key": "a", "sf": True})
    other = Component("example", {"sf": True, "key": "a"})
    assert one.identity == other.identity
    assert str(one) != str(other)


def test_header_value_cannot_add_a_line_to_the_signature_base() -> None:
    fields = {"example": ['a\r"@method": GET']}
    message = RawRequest("POST", "/", "www.example.com", "https://www.example.com", fields)
    with pytest.raises(SignatureComponentInvalid, match="control characters"):
        component_value(Component("example", {}), message)
