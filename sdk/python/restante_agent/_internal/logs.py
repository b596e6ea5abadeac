"""Log records and printed text. Both are escaped, because an error can quote a sender's text."""

from __future__ import annotations

import logging
import sys

from restante_agent._json import escape_controls, escape_lines

log = logging.getLogger("restante_agent")


def log_to_stderr(level: int) -> None:
    """Set up the log of a long-running command."""
    logging.basicConfig(stream=sys.stderr, level=level, format="%(asctime)s %(message)s")
    logging.getLogger("httpx2").setLevel(logging.WARNING)


def install_log_filter() -> None:
    """Escape control characters in the messages and tracebacks of the SDK's own logger."""
    log.addFilter(_escape_record)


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
