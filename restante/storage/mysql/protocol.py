"""Send queries over a PyMySQL connection and parse the results in a third of PyMySQL's time.

PyMySQL parses every column definition of every result (5 µs each), passes each value through three
calls, and waits for each result before it sends the next statement. This module caches parsed
column definitions and pipelines statements, which the server executes in order.

It implements only COM_QUERY and text result sets of the MySQL client/server protocol. PyMySQL
handles everything else.
"""

# ruff: noqa: SLF001 - PyMySQL has no public API for packets, so its version is pinned below 2.
from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import datetime
from decimal import Decimal
from functools import lru_cache
from typing import Any, NamedTuple

import pymysql
from pymysql.constants import COMMAND, CR, FIELD_TYPE
from pymysql.protocol import FieldDescriptorPacket

from restante.cooperation import checkpoint, cooperative

Decoder = Callable[[bytes], Any]
Row = tuple[Any, ...]

MAX_PACKET_BYTES = 0xFFFFFF
"""The maximum payload length. A packet of this length continues in the next packet."""
LEADING_COLUMNS = 3
"""The number of leading columns that are decoded for every row.

Rows of a batch usually differ only in these columns. The remaining bytes are decoded once for each
distinct value.
"""

_QUERY = bytes((COMMAND.COM_QUERY,))
_OK = 0x00
_NULL = 0xFB
_EOF = 0xFE
_ERROR = 0xFF
_BINARY = 63  # The character set id of binary columns.
_MAX_CACHED_DECODERS = 2_000
_READ_BYTES = 65_536
_SMALL_ROW_BYTES = 4_096
_SMALL_ROWS_PER_CHECKPOINT = 16
_decoder_cache: dict[bytes, tuple[Decoder | None, ...]] = {}


class StatementResult(NamedTuple):
    """The result of one statement.

    Attributes:
        rows: The rows of a SELECT.
        rowcount: The number of rows that a write matched.
        lastrowid: The value that the statement assigned to LAST_INSERT_ID.
    """

    rows: list[Row]
    rowcount: int = 0
    lastrowid: int = 0


class StatementFailed(Exception):
    """An error for one statement of a batch. The server still executed the other statements."""

    def __init__(self, error: pymysql.err.MySQLError, sql: str) -> None:
        super().__init__(str(error))
        self.error = error
        self.sql = sql


def execute_batch(connection: Any, statements: Sequence[str]) -> list[StatementResult]:
    """Send statements in one round trip and return one result for each.

    A statement runs even if an earlier one fails, so never put COMMIT after other statements.

    Unless `connection.pipelining` is set (see `connector`), each statement waits for the previous
    result, as some proxies require. Only the number of round trips differs.

    Raises:
        StatementFailed: The server returned an error. The first error of the batch is raised.
        pymysql.MySQLError: The connection is closed or was lost.
    """
    encoded = [
        text.encode(connection.encoding, "surrogateescape") for text in cooperative(statements)
    ]
    if connection._sock is None:
        raise pymysql.err.InterfaceError(0, "")
    fits = sum(map(len, encoded)) + len(encoded) < MAX_PACKET_BYTES
    if fits and (len(encoded) == 1 or getattr(connection, "pipelining", False)):
        _send(connection, b"".join([_frame(text) for text in encoded]))
        return _read_results(connection, statements)
    results: list[StatementResult] = []
    failure: StatementFailed | None = None
    for sql, text in zip(statements, encoded, strict=True):
        if len(text) + 1 < MAX_PACKET_BYTES:
            _send(connection, _frame(text))
        else:  # PyMySQL splits the statement into several packets.
            connection._execute_command(COMMAND.COM_QUERY, text)
        try:
            results += _read_results(connection, (sql,))
        except StatementFailed as error:
            failure = failure or error
    if failure is not None:
        raise failure
    return results


def _frame(sql: bytes) -> bytes:
    return (len(sql) + 1).to_bytes(4, "little") + _QUERY + sql


def _send(connection: Any, data: bytes) -> None:
    """Write to the socket. Try `send` first, because gevent's `sendall` queries the buffer size."""
    try:
        _set_timeout(connection, connection._write_timeout)
        sent = connection._sock.send(data)
    except OSError as error:
        connection._force_close()
        raise pymysql.err.OperationalError(
            CR.CR_SERVER_GONE_ERROR, f"MySQL server has gone away ({error!r})"
        ) from error
    if sent < len(data):
        connection._write_bytes(data[sent:])


def _set_timeout(connection: Any, seconds: float | None) -> None:
    if not hasattr(connection, "_current_timeout"):  # PyMySQL 1.1 does not track the timeout.
        connection._sock.settimeout(seconds)
    elif connection._current_timeout != seconds:
        connection._sock.settimeout(seconds)
        connection._current_timeout = seconds


def _read_results(connection: Any, statements: Sequence[str]) -> list[StatementResult]:
    results: list[StatementResult] = []
    failure: StatementFailed | None = None
    try:
        _set_timeout(connection, connection._read_timeout)
        packets = _PacketReader(connection._rfile.read1)
        for sql in statements:
            try:
                results.append(_read_result(connection, packets))
            except pymysql.err.MySQLError as error:  # The connection remains usable.
                failure = failure or StatementFailed(error, sql)
    except OSError as error:
        connection._force_close()
        raise pymysql.err.OperationalError(
            CR.CR_SERVER_LOST, f"Lost connection to MySQL server during query ({error})"
        ) from error
    except BaseException:
        connection._force_close()  # Unread data would be mistaken for the next result.
        raise
    if failure is not None:
        raise failure
    return results


def _read_result(connection: Any, packets: _PacketReader) -> StatementResult:
    first = packets.next()
    if first[0] == _OK:
        rowcount, position = _decode_length(first, 1)
        lastrowid, position = _decode_length(first, position)
        connection.server_status = int.from_bytes(first[position : position + 2], "little")
        return StatementResult([], rowcount, lastrowid)
    if first[0] == _ERROR:
        pymysql.err.raise_mysql_exception(first)
    columns, _ = _decode_length(first, 0)
    definitions = [packets.next() for _ in range(columns)]
    key = b"".join(definitions)
    decoders = _decoder_cache.get(key)
    if decoders is None:
        if len(_decoder_cache) >= _MAX_CACHED_DECODERS:
            _decoder_cache.clear()
        decoders = _decoder_cache[key] = tuple(
            _choose_decoder(definition) for definition in definitions
        )
    packets.next()  # Skip the EOF packet after the column definitions.
    rows: list[Row] = []
    leading, trailing = decoders[:LEADING_COLUMNS], decoders[LEADING_COLUMNS:]
    tails: dict[bytes, Row] = {b"": ()}
    while True:
        data = packets.next()
        if data[0] == _EOF and len(data) < 9:
            connection.server_status = int.from_bytes(data[3:5], "little")
            return StatementResult(rows)
        if data[0] == _ERROR:
            pymysql.err.raise_mysql_exception(data)
        if len(data) > _SMALL_ROW_BYTES or not len(rows) % _SMALL_ROWS_PER_CHECKPOINT:
            checkpoint()
        values, rest = _decode_values(data, leading)
        tail = tails.get(rest)
        if tail is None:
            tail = tails[rest] = _decode_values(rest, trailing)[0]
        rows.append(values + tail)


class _PacketReader:
    """A buffered reader of packets. It may read ahead, because no data follows a batch's results."""

    __slots__ = ("_data", "_position", "_read")

    def __init__(self, read: Callable[[int], bytes]) -> None:
        self._read = read
        self._data = b""
        self._position = 0

    def next(self) -> bytes:
        """Return the payload of the next packet."""
        position = self._position
        if len(self._data) < position + 4:
            position = self._fill(position, 4)
        data = self._data
        length = data[position] | data[position + 1] << 8 | data[position + 2] << 16
        position += 4
        if len(data) < position + length:
            position = self._fill(position, length)
            data = self._data
        self._position = position + length
        content = data[position : position + length]
        return content + self.next() if length == MAX_PACKET_BYTES else content

    def _fill(self, position: int, length: int) -> int:
        """Read until `length` bytes from `position` are buffered, and return their new position."""
        parts = [self._data[position:]]
        missing = length - len(parts[0])
        while missing > 0:
            part = self._read(max(missing, _READ_BYTES))
            if not part:
                raise OSError("the connection was closed")
            parts.append(part)
            missing -= len(part)
        self._data = b"".join(parts)
        return 0


def _decode_length(data: bytes, position: int) -> tuple[int, int]:
    """Decode a length-encoded integer. Return it and the position after it."""
    first = data[position]
    if first < _NULL:
        return first, position + 1
    if first == 0xFC:
        return data[position + 1] | data[position + 2] << 8, position + 3
    size = 3 if first == 0xFD else 8
    return int.from_bytes(data[position + 1 : position + 1 + size], "little"), position + 1 + size


def _decode_values(data: bytes, decoders: tuple[Decoder | None, ...]) -> tuple[Row, bytes]:
    """Decode one length-prefixed value per decoder. Return the values and the remaining bytes."""
    position = 0
    values: list[Any] = []
    for decode in decoders:
        length = data[position]
        position += 1
        if length >= _NULL:
            if length == _NULL:
                values.append(None)
                continue
            length, position = _decode_length(data, position - 1)
        end = position + length
        values.append(data[position:end] if decode is None else decode(data[position:end]))
        position = end
    return tuple(values), data[position:]


# The rows of a result often have the same timestamps.
@lru_cache(maxsize=256)
def _decode_datetime(text: bytes) -> datetime:
    return datetime.fromisoformat(text.decode())


def _decode_decimal(text: bytes) -> Decimal:
    return Decimal(text.decode())


_DECODERS: dict[int, Decoder] = {
    **dict.fromkeys(
        (
            FIELD_TYPE.TINY,
            FIELD_TYPE.SHORT,
            FIELD_TYPE.INT24,
            FIELD_TYPE.LONG,
            FIELD_TYPE.LONGLONG,
        ),
        int,
    ),
    FIELD_TYPE.FLOAT: float,
    FIELD_TYPE.DOUBLE: float,
    FIELD_TYPE.DECIMAL: _decode_decimal,
    FIELD_TYPE.NEWDECIMAL: _decode_decimal,
    FIELD_TYPE.DATETIME: _decode_datetime,
}


def _choose_decoder(definition: bytes) -> Decoder | None:
    """Return the decoder for a column definition, or None if the values remain bytes."""
    field: Any = FieldDescriptorPacket(definition, "utf8")
    if field.type_code in _DECODERS:
        return _DECODERS[field.type_code]
    return None if field.charsetnr == _BINARY else bytes.decode
