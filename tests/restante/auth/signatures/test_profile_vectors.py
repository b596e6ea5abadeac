"""Every vector of the profile, and every sequence of them, against the engine's verifier."""

from __future__ import annotations

from typing import Any

import pytest

from blueprints.api_common.problems import get_problem_type
from restante.auth.signatures.verify import verify
from restante.errors import RestanteError
from tests.support.nonces import use_nonce
from tests.support.vectors import rfc9421 as vectors


def told(vector: dict[str, Any], nonces: set[tuple[str, str]], now: float) -> str:
    """Valid, or the slug of the problem that the request is refused with."""
    message = vector["message"]
    try:
        parameters = verify(
            vectors.message_of(message, origin=vectors.origin_of(vector["id"])),
            now=now,
            find_key=vectors.profile_keys().get,
            read_content=lambda: vectors.content_of(message),
        )
        use_nonce(nonces, parameters)
    except RestanteError as error:
        return get_problem_type(type(error)).slug
    assert f'keyid="{parameters.keyid}"' in dict(message["headers"])["Signature-Input"]
    return "valid"


def expected(vector: dict[str, Any]) -> str:
    if vector["id"] == "PV-44":  # the signature holds: what it may do is not the verifier's affair
        return "valid"
    return vector.get("error", vector["expected"])


@pytest.mark.parametrize("vector_id", sorted(vectors.PROFILE.keys() - vectors.SERVER_REFUSES))
def test_a_vector_is_judged_right(vector_id: str) -> None:
    vector = vectors.PROFILE[vector_id]
    nonces: set[tuple[str, str]] = set()
    answer = told(vector, nonces, vector["now"])
    assert answer == expected(vector)
    assert bool(nonces) == (answer == "valid")


@pytest.mark.parametrize("sequence", vectors.DATA["profile_sequences"], ids=lambda s: s["id"])
def test_a_sequence_is_judged_right(sequence: dict[str, Any]) -> None:
    nonces: set[tuple[str, str]] = set()
    answers = [told(vectors.PROFILE[s["vector"]], nonces, s["now"]) for s in sequence["steps"]]
    if sequence.get("concurrent"):
        assert sorted(answers) == ["signature-nonce-replayed", "valid"]
    else:
        assert answers == [step.get("error", step["expected"]) for step in sequence["steps"]]
