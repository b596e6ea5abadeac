"""Log records and printed text. Both are escaped, because an error can quote a sender's text."""

from __future__ import annotations

import logging
import sys

from restante_agent._json import escape_controls, escape_lines


def install_log_filter() -> None:
    """Escape control characters in the messages and tracebacks of the SDK's own logger."""
    logging.getLogger("restante_agent").addFilter(_escape_record)


def _escape_record(record: logging.LogRecord) -> bool:
    if not (message := record.getMessage()).isprintable():
        record.msg, record.args = escape_controls(message), ()
    if record.exc_info:
        trace = logging.Formatter().formatException(record.exc_info)
        if (escaped := escape_lines(trace)) != trace:
            record.exc_text = escaped
    return True


def print_text(text: str, *, stderr: bool = False) -> None:
    print(escape_controls(text), file=sys.stderr if stderr else sys.stdout, flush=True)
