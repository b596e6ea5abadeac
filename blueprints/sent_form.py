"""Forms as they come: a body that cannot be read to its end is the sender's fault."""

from __future__ import annotations

from flask import Request
from werkzeug.datastructures import ImmutableMultiDict
from werkzeug.exceptions import BadRequest, HTTPException, RequestEntityTooLarge

from blueprints.body_limits import SMALL_BODY_BYTES

MAX_FIELDS = 10_000


def read_form(asked: Request, limit: int = SMALL_BODY_BYTES) -> ImmutableMultiDict[str, str]:
    """Parse the form of a request, if its body has at most `limit` bytes.

    Raises:
        RequestEntityTooLarge: The body is larger, or has more than `MAX_FIELDS` fields.
        BadRequest: The body could not be read.

    """
    # Werkzeug cuts a chunked body at the limit without an error, so ask for one byte more.
    asked.max_content_length = asked.max_form_memory_size = limit + 1
    try:
        body = asked.get_data()
        if len(body) > limit or body.count(b"&") > MAX_FIELDS:
            raise RequestEntityTooLarge
        return asked.form
    except HTTPException:
        raise
    except Exception as error:  # of the server's own classes: wrong chunks, a lost connection
        raise BadRequest("The body could not be read to its end.") from error
