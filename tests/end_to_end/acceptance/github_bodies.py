"""Load real webhook bodies from the npm package @octokit/webhooks-examples.

The package is downloaded into the test cache on demand and checked against its hash.
"""

from __future__ import annotations

import base64
import functools
import hashlib
import io
import json
import os
import shutil
import tarfile
import tempfile
import urllib.request
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.end_to_end.acceptance.idempotent_handler import canonical
from tests.support.programs.debian import cache
from tests.support.programs.unavailable import Unavailable, run

PACKAGE = "@octokit/webhooks-examples"
VERSION = "7.6.1"
INTEGRITY = "sha512-De6U3XB6O3DtCa7bKgCMzTHdeopqqZ6SNivMYJnK65ierKL1AnNIA0tkRYCRS7lwGT792d+Ps1WbfHlso6MynQ=="
FILE = "octokit-webhooks-examples-7.6.1.tgz"
REGISTRY = "https://registry.npmjs.org"


class BodiesUnavailable(Unavailable):
    """The package could not be downloaded."""


@dataclass(frozen=True, slots=True)
class Body:
    """An example. `name` is its X-GitHub-Event value."""

    name: str
    payload: Mapping[str, Any]

    @property
    def text(self) -> bytes:
        """Its canonical JSON: sorted members, no spaces, UTF-8."""
        return canonical(self.payload)

    @property
    def repository(self) -> str | None:
        """`owner/name`, for the bodies that are about one."""
        found = (self.payload.get("repository") or {}).get("full_name")
        return found if isinstance(found, str) else None


def bodies() -> list[Body]:
    """Return every example in the package, or raise BodiesUnavailable."""
    found = []
    with tarfile.open(fileobj=io.BytesIO(_package().read_bytes())) as archive:
        for member in archive.getmembers():
            file = archive.extractfile(member) if member.name.endswith("/index.json") else None
            if file is not None:
                found += [
                    Body(event["name"], example)
                    for event in json.load(file)
                    for example in event["examples"]
                ]
    return found


@functools.cache
def find_body(name: str, action: str) -> Body:
    """Return the first example of an event and action. Callers share it, so copy it to change it."""
    return next(b for b in bodies() if (b.name, b.payload.get("action")) == (name, action))


def _package() -> Path:
    """The package's file, fetched unless the cache has it whole."""
    kept = cache() / FILE
    if not kept.exists() or not _is_whole(kept.read_bytes()):
        with tempfile.TemporaryDirectory() as folder:
            fetched = Path(folder, FILE)
            _fetch(fetched)
            if not _is_whole(fetched.read_bytes()):
                raise BodiesUnavailable(
                    f"The download of {PACKAGE}@{VERSION} does not match the checksum {INTEGRITY}."
                )
            kept.parent.mkdir(parents=True, exist_ok=True)
            draft = kept.with_suffix(f".{os.getpid()}")
            shutil.copyfile(fetched, draft)
            draft.replace(kept)
    return kept


def _fetch(target: Path) -> None:
    """Download with npm and its configured registry, or directly if npm is missing."""
    if shutil.which("npm"):
        options = ["--pack-destination", str(target.parent), "--loglevel", "error"]
        command = ["npm", "pack", f"{PACKAGE}@{VERSION}", *options]
        try:
            run(command, failing=f"downloading {PACKAGE} with npm")
        except Unavailable as error:
            raise BodiesUnavailable(str(error)) from error
        return
    registry = os.environ.get("NPM_CONFIG_REGISTRY") or REGISTRY
    url = f"{registry.rstrip('/')}/{PACKAGE}/-/{PACKAGE.split('/')[1]}-{VERSION}.tgz"
    try:
        with urllib.request.urlopen(url, timeout=60) as answer:
            target.write_bytes(answer.read())
    except OSError as error:
        raise BodiesUnavailable(f"Cannot download {PACKAGE} from {url}: {error}") from error


def _is_whole(data: bytes) -> bool:
    return "sha512-" + base64.b64encode(hashlib.sha512(data).digest()).decode() == INTEGRITY
