"""Close the listening socket without resetting the connections that wait in its queue."""

from __future__ import annotations

from contextlib import suppress

from gevent.monkey import get_original
from gevent.server import StreamServer

QUIET_SECONDS = 0.1
MAX_PAUSES = 10
_block_event_loop = get_original("time", "sleep")


class Listener(StreamServer):
    """A server that serves every connection that a client has already opened when it closes.

    The kernel resets the connections that are still in the listen queue. A proxy has then already
    sent its request, so it answers 502. It retries only a connection that is refused.
    """

    def close(self) -> None:
        """Accept connections until no more arrive, and then close the socket.

        No request is answered meanwhile, because its client could connect again at once.
        """
        if not self.closed:
            for _ in range(MAX_PAUSES):
                _block_event_loop(QUIET_SECONDS)
                if not self._accept_queued():
                    break
        super().close()

    def _accept_queued(self) -> int:
        count = 0
        with suppress(OSError):  # The process may have no more file descriptors.
            while not self.full() and (accepted := self.do_read()):
                self.do_handle(*accepted)
                count += 1
        return count
