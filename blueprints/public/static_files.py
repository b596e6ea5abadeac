"""Serve the scripts, style sheets and icons in `static/`, compressed if the browser allows it."""

from __future__ import annotations

import gzip
import posixpath
from collections.abc import Mapping
from functools import lru_cache
from io import BytesIO

from flask import Response, request, send_file
from werkzeug.exceptions import NotFound
from werkzeug.http import generate_etag

from blueprints.api_common.auth import public, requires
from blueprints.api_common.call import accepts_gzip
from blueprints.public.caching import require_revalidation
from blueprints.public.problems import add_security_headers
from restante_server.release import STATIC_FILES

COMPRESSED_SUFFIXES = (".css", ".js", ".svg")
GZIP_LEVEL = 6


@requires(public("style sheets of public pages"))
def serve_static(filename: str) -> Response:
    """Return a file under `static/`, or raise NotFound."""
    return add_security_headers(send_release_file(STATIC_FILES, filename))


def send_release_file(files: Mapping[str, bytes], filename: str) -> Response:
    """Return one of the release's files, or raise NotFound."""
    if filename not in files:
        raise NotFound
    compress = filename.endswith(COMPRESSED_SUFFIXES) and accepts_gzip(request)
    content, etag = _encode(files[filename], compress=compress)
    name = posixpath.basename(filename)
    response = send_file(BytesIO(content), download_name=name, etag=etag, conditional=False)
    if compress:
        response.content_encoding = "gzip"
    response.vary.add("Accept-Encoding")
    return require_revalidation(response)


@lru_cache(maxsize=256)
def _encode(content: bytes, *, compress: bool) -> tuple[bytes, str]:
    """Return the body of a file's response, and its ETag."""
    if compress:
        content = gzip.compress(content, GZIP_LEVEL, mtime=0)
    return content, generate_etag(content)
