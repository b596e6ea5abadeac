"""An HTTPS webhook receiver: `python -m bench.harness.webhook_receiver CERTIFICATE PORT_FILE`.

/hang never responds, and /drip sends one byte per second. Any other path responds with 200 and prints
the delivery's id and its arrival time in Unix nanoseconds.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
import sys
import time
from pathlib import Path

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
HANG_SECONDS = 60


async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Handle one delivery."""
    try:
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        headers = dict(line.split(": ", 1) for line in head.split("\r\n")[1:] if line)
        await reader.readexactly(int(headers["Content-Length"]))
        path = head.split(" ")[1]
        if path == "/hang":
            await asyncio.sleep(HANG_SECONDS)
        elif path == "/drip":
            for byte in OK:
                writer.write(bytes([byte]))
                await writer.drain()
                await asyncio.sleep(1)
        else:
            print(headers["webhook-id"], time.time_ns(), flush=True)
            writer.write(OK)
            await writer.drain()
    except (OSError, asyncio.IncompleteReadError):
        pass  # The relay closed the connection.
    finally:
        writer.close()


async def serve(listener: socket.socket, context: ssl.SSLContext) -> None:
    server = await asyncio.start_server(handle, sock=listener, ssl=context)
    await server.serve_forever()


def main(certificate: str, port_file: str) -> None:
    """Listen on a free port, write its number to `port_file`, and serve until killed."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate)
    with socket.create_server(("127.0.0.1", 0), backlog=512) as listener:
        Path(port_file).write_text(str(listener.getsockname()[1]))
        asyncio.run(serve(listener, context))


if __name__ == "__main__":
    main(*sys.argv[1:])
