"""Check that the server and both SDKs advise the same command for creating a callback's secret."""

from __future__ import annotations

import subprocess

import pytest

from restante.callbacks.secrets import check_secret
from restante.errors import ValidationFailed
from restante_agent.callbacks.verifier import CREATE_SECRET
from tests.support.paths import ROOT


def test_command_creates_a_standard_webhooks_secret() -> None:
    script = f"{CREATE_SECRET}; printenv RESTANTE_CALLBACK_SECRET"
    secret = subprocess.check_output(["bash", "-c", script], text=True).strip()
    assert check_secret(secret).startswith("whsec_")
    assert CREATE_SECRET in (ROOT / "sdk/js/lib/verifier.js").read_text()


@pytest.mark.parametrize("secret", ["short", "whsec_" + "!" * 40, "whsec_" + "A" * 28])
def test_error_for_an_invalid_secret_shows_the_command(secret: str) -> None:
    with pytest.raises(ValidationFailed) as refused:
        check_secret(secret)
    assert CREATE_SECRET in refused.value.members["errors"][0]["detail"]
