"""Serve the scripts, style sheets and icons in `static/`, compressed if the browser allows it."""

from __future__ import annotations

import gzip
import os
from functools import lru_cache
from io import BytesIO
from pathlib import Path

from flask import Response, request, send_file
from werkzeug.exceptions import NotFound
from werkzeug.http import generate_etag
from werkzeug.security import safe_join

from blueprints.api_common.auth import public, requires
from blueprints.api_common.call import accepts_gzip
from blueprints.public.caching import require_revalidation
from blueprints.public.problems import add_security_headers
from restante_server.app_root import APP_ROOT

STATIC_ROOT = APP_ROOT / "static"
COMPRESSED_SUFFIXES = (".css", ".js", ".svg")
GZIP_LEVEL = 6


@requires(public("style sheets of public pages"))
def serve_static(filename: str) -> Response:
    """Return a file under `static/`, or raise NotFound."""
    return add_security_headers(send_release_file(STATIC_ROOT, filename))


def send_release_file(folder: Path, filename: str) -> Response:
    """Return a file that is part of the release, or raise NotFound."""
    path = safe_join(str(folder), filename)
    if path is None or not os.path.isfile(path):  # noqa: PTH113 - Path.is_file raises an error for a name that is too long.
        raise NotFound
    file = Path(path)
    compress = file.suffix in COMPRESSED_SUFFIXES and accepts_gzip(request)
    content, etag = _load_file(file, file.stat().st_mtime, compress=compress)
    response = send_file(BytesIO(content), download_name=file.name, etag=etag, conditional=False)
    if compress:
        response.content_encoding = "gzip"
    response.vary.add("Accept-Encoding")
    return require_revalidation(response)


@lru_cache(maxsize=256)
def _load_file(file: Path, _modified: float, *, compress: bool) -> tuple[bytes, str]:
    """Return a file's content and its ETag. The modification time is part of the cache key."""
    content = file.read_bytes()
    if compress:
        content = gzip.compress(content, GZIP_LEVEL, mtime=0)
    return content, generate_etag(content)
