"""Test notifications between processes on one host."""

from __future__ import annotations

import os
import stat
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from restante.notifications.notify import InboxSignal
from restante.notifications.peers import MAX_PER_DATAGRAM, LocalPeers, pack, unpack
from tests.support.serving import scratch
from tests.support.waiting import wait_until

P = b"p" * 16
Heard = list[InboxSignal]


def make_notifications(count: int) -> list[InboxSignal]:
    return [InboxSignal(number.to_bytes(16), P, number or None) for number in range(count)]


@pytest.fixture
def folder() -> Path:
    """Return a folder whose path, unlike `tmp_path`, is always short enough for a socket."""
    return Path(tempfile.mkdtemp(dir=scratch()))


@pytest.fixture
def start_peer(folder: Path) -> Iterator[Callable[[], tuple[LocalPeers, Heard]]]:
    """Return a function that starts a peer and returns it with the list of what it receives."""
    started: list[LocalPeers] = []

    def start() -> tuple[LocalPeers, Heard]:
        heard: Heard = []
        peer = LocalPeers(folder, heard.extend)
        peer.start()
        started.append(peer)
        return peer, heard

    yield start
    for peer in started:
        peer.stop()


def test_all_peers_except_sender_receive_notification(
    start_peer: Callable[[], tuple[LocalPeers, Heard]],
) -> None:
    (first, own), (_, second), (_, third) = start_peer(), start_peer(), start_peer()
    first.broadcast([InboxSignal(b"m" * 16, P, 5), InboxSignal(b"m" * 16, P)])
    for heard in (second, third):
        wait_until(lambda heard=heard: len(heard) == 2, "the rings")
        assert set(heard) == {InboxSignal(b"m" * 16, P, 5), InboxSignal(b"m" * 16, P)}
    assert own == []


def test_large_batch_is_split_across_datagrams(
    start_peer: Callable[[], tuple[LocalPeers, Heard]],
) -> None:
    (first, _), (_, heard) = start_peer(), start_peer()
    many = make_notifications(MAX_PER_DATAGRAM * 3 + 7)
    first.broadcast(many)
    wait_until(lambda: len(heard) == len(many), "all rings")
    assert set(heard) == set(many)


def test_largest_datagram_fits_the_limit_of_macos() -> None:
    assert len(pack(make_notifications(MAX_PER_DATAGRAM))) <= 2_048


def test_dead_peers_socket_is_removed(
    start_peer: Callable[[], tuple[LocalPeers, Heard]], folder: Path
) -> None:
    (first, _), (dead, _) = start_peer(), start_peer()
    socket_file = Path(str(dead._path))
    dead._socket.close()  # a killed process unlinks nothing

    def gone() -> bool:
        # the socket lives until the thread that reads it has come back with one more datagram
        first.broadcast(make_notifications(1))
        return not socket_file.exists()

    wait_until(gone, "the stale socket to go")


def test_new_peer_is_discovered(start_peer: Callable[[], tuple[LocalPeers, Heard]]) -> None:
    first, _ = start_peer()
    assert first.peers() == []
    _, heard = start_peer()

    def rung() -> bool:
        first.broadcast(make_notifications(1))
        return bool(heard)

    wait_until(rung, "the newcomer to be rung")


def test_sockets_are_private_to_the_user(
    start_peer: Callable[[], tuple[LocalPeers, Heard]], folder: Path
) -> None:
    start_peer()
    (file,) = folder.glob("*.ring")
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert file.name.startswith(f"{os.getpid()}-")


def test_foreign_datagram_is_ignored() -> None:
    assert unpack(b"hello") == []
    assert unpack(pack(make_notifications(3))) == make_notifications(3)
