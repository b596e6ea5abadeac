"""Serve the scripts, style sheets and icons in `static/`, compressed if the browser allows it."""

from __future__ import annotations

import gzip
import os
from functools import lru_cache
from io import BytesIO
from pathlib import Path

from flask import Response, request, send_file, send_from_directory
from werkzeug.security import safe_join

from blueprints.api_common.auth import public, requires
from blueprints.api_common.call import accepts_gzip
from blueprints.public.problems import add_security_headers
from restante_server.app_root import APP_ROOT

STATIC_ROOT = APP_ROOT / "static"
MAX_AGE_SECONDS = 300
COMPRESSED_SUFFIXES = (".css", ".js", ".svg")
GZIP_LEVEL = 6


@requires(public("style sheets of public pages"))
def serve_static(filename: str) -> Response:
    """Return a file under `static/`, or raise NotFound."""
    # An invalid range would raise an error. A server may ignore ranges (RFC 9110, section 14.2).
    request.environ.pop("HTTP_RANGE", None)
    if accepts_gzip(request) and (path := _find_compressible(filename)):
        modified = path.stat().st_mtime
        content = _compress(path, modified)
        response = send_file(
            BytesIO(content),
            download_name=path.name,
            etag=f"{modified}-{len(content)}-gzip",
            last_modified=modified,
            max_age=MAX_AGE_SECONDS,
        )
        response.content_encoding = "gzip"
    else:
        response = send_from_directory(STATIC_ROOT, filename, max_age=MAX_AGE_SECONDS)
    response.vary.add("Accept-Encoding")
    return add_security_headers(response)


def _find_compressible(filename: str) -> Path | None:
    path = safe_join(str(STATIC_ROOT), filename)
    if path is None or not path.endswith(COMPRESSED_SUFFIXES) or not os.path.isfile(path):  # noqa: PTH113 - Path.is_file raises an error for a name that is too long.
        return None
    return Path(path)


@lru_cache(maxsize=256)
def _compress(path: Path, _modified: float) -> bytes:
    """Compress a file once per process. The modification time is part of the cache key."""
    return gzip.compress(path.read_bytes(), GZIP_LEVEL, mtime=0)
