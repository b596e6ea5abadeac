"""Put a run's database on a small tmpfs, so that the disk can be filled.

The mount lives in a namespace created by `unshare` and disappears when the run ends.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.support.programs.unavailable import run

MIB = 1024 * 1024
SMALL_MIB = 1_024
"""A new server takes a few hundred."""
MARK = "RESTANTE_CHAOS_MOUNTS"


def begin_again_with_mounts() -> None:
    """Re-execute this program in a mount namespace, or raise Unavailable."""
    if os.environ.get(MARK):
        return
    unshare = ["unshare", "--mount", *(["--map-root-user"] if os.geteuid() else [])]
    run([*unshare, "mount", "-t", "tmpfs", "tmpfs", "/mnt"], failing="creating a mount namespace")
    sys.stdout.flush()
    # -P and -m, as it was begun
    argv = [*unshare, sys.executable, *sys.orig_argv[1:]]
    os.execvpe(argv[0], argv, {**os.environ, MARK: "1"})  # noqa: S606 - this very program


@contextmanager
def small(folder: Path, size_mib: int = SMALL_MIB) -> Iterator[None]:
    """Mount an empty file system at this folder. Its files stay there afterwards."""
    folder.mkdir(parents=True)
    options = f"size={size_mib}m,mode=700"
    run(["mount", "-t", "tmpfs", "-o", options, "tmpfs", folder], failing="mounting a small tmpfs")
    try:
        yield
    finally:
        copy = folder.with_suffix(".copy")
        run(["cp", "-a", folder, copy], failing="copying the database from the tmpfs")
        run(["umount", "--lazy", folder], failing="unmounting the tmpfs")
        copy.replace(folder)


@contextmanager
def filled(folder: Path) -> Iterator[None]:
    """Fill the disk completely, and free the space afterwards."""
    ballast = folder / "ballast"
    try:
        with ballast.open("wb", buffering=0) as file:
            block = bytes(MIB)
            for size in (MIB, 4096):
                with suppress(OSError):  # it is full
                    while file.write(block[:size]) == size:
                        pass
        yield
    finally:
        ballast.unlink(missing_ok=True)
