"""Sign webhook bodies with GitHub's own library, @octokit/webhooks-methods."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Sequence
from pathlib import Path

from tests.support.programs.npm import installed, node

NPM = "octokit-signer-1"  # Increase the number when the lock file changes.
_PROGRAM = """
import { json } from "node:stream/consumers";
import { sign } from "@octokit/webhooks-methods";
const { secret, bodies } = await json(process.stdin);
console.log(JSON.stringify(await Promise.all(bodies.map((body) => sign(secret, body)))));
"""


def install_octokit() -> Path:
    """Install the library into the test cache and return its folder."""
    return installed(Path(__file__).parent, NPM)


def sign_with_octokit(secret: str, bodies: Sequence[bytes]) -> list[str]:
    """Return the X-Hub-Signature-256 header of each body. Raises Unavailable."""
    done = subprocess.run(
        [node(), "--input-type=module", "--eval", _PROGRAM],
        cwd=install_octokit(),
        input=json.dumps({"secret": secret, "bodies": [body.decode() for body in bodies]}),
        capture_output=True,
        text=True,
        check=False,
        timeout=120,
    )
    assert done.returncode == 0, done.stderr
    signatures: list[str] = json.loads(done.stdout)
    return signatures
