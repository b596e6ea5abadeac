"""A child process of `listen`, with its input and output."""

from __future__ import annotations

import os
import subprocess
import sys
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from threading import Lock, Thread, Timer
from typing import IO

from restante_agent import _json
from restante_agent._internal.clock import SLICE_SECONDS, Stopwatch
from restante_agent._internal.logs import log
from restante_agent._json import parse_result
from restante_agent.job.error_text import remove_colors
from restante_agent.job.outcomes import reject_result
from restante_agent.runner.listener.environment import list_secret_values
from restante_agent.runner.listener.processes import (
    NEW_PROCESS_GROUP,
    ProcessTree,
    prevent_orphans,
    start_command,
)
from restante_agent.types.outcomes import Ack, Reject
from restante_agent.worker.delivery import WorkerDelivery

TIMEOUT_SECONDS = 30 * 60
"""The time limit of a program that has no other."""
KILL_AFTER_SECONDS = 5.0
MAX_STDOUT_BYTES = 256 * 1024 * 1024
"""Protects this process from endless output. The server decides how large a result may be."""
STDOUT_TAIL_BYTES = 64 * 1024
STDERR_TRACE_LINES = 2_000  # Java prints up to 1,024 frames after the exception.
PIPE_CLOSE_SECONDS = 1.0
"""How long to wait for a pipe that a background process of the command keeps open."""


class ChildProcess:
    """A command in its own process group. Threads serve its pipes, so it never blocks on them.

    A command that the listener has signaled has no result, whatever its output and exit code. Its
    error output never shows `secrets`, or the secrets in its environment.

    Attributes:
        running_time: How long the command has run, which is what a timeout limits.

    """

    def __init__(
        self,
        argv: Sequence[str],
        environ: Mapping[str, str],
        *,
        stdin: bytes | Iterable[bytes],
        cwd: Path | None = None,
        secrets: Sequence[str] = (),
    ) -> None:
        self._secrets = sorted([*secrets, *list_secret_values(environ)], key=len, reverse=True)
        with ExitStack() as stack:
            self._process = process = start_command(
                argv,
                cwd=cwd,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                # On Windows, Python would use a legacy code page for the pipes.
                env={"PYTHONIOENCODING": "utf-8", **environ},
                preexec_fn=stack.enter_context(prevent_orphans()),
                **NEW_PROCESS_GROUP,  # Ctrl-C reaches only the listener, which then drains.
            )
            self._orphan_guard = stack.pop_all()
        self._tree = ProcessTree(process)
        self._stdout = bytearray()
        self._stderr: deque[bytes] = deque(maxlen=STDERR_TRACE_LINES)
        self._kill_timer: Timer | None = None
        self._signal_lock, self.running_time = Lock(), Stopwatch()
        self._stdout_reader = _start_thread(self._read_stdout, process.stdout)
        self._stderr_reader = _start_thread(self._read_stderr, process.stderr)
        _start_thread(
            _write_and_close, process.stdin, [stdin] if isinstance(stdin, bytes) else stdin
        )

    @property
    def output_text(self) -> str:
        return self._stdout.decode(errors="replace")

    @property
    def error_text(self) -> str:
        """The last lines of stderr, or else of stdout."""
        output = b"".join(self._stderr).rstrip() or self._stdout[-STDOUT_TAIL_BYTES:]
        return self._decode_error(output).rstrip()

    @property
    def has_exited(self) -> bool:
        return self._process.poll() is not None

    @property
    def was_terminated(self) -> bool:
        return self._kill_timer is not None

    def follow_lease(self, delivery: WorkerDelivery) -> None:
        """Pause the command while the lease has run out, and terminate it if the delivery stops."""
        delivery.on_pause(self._set_paused)
        delivery.on_stop(lambda _: self.terminate())

    def wait(self, timeout_seconds: float, is_waiting: Callable[[], object] = bool) -> int | None:
        """Return the exit code, or None if the command was terminated, as it is after the timeout.

        Time does not count while `is_waiting()` is true.
        """
        try:
            left, read_at = timeout_seconds, self.running_time.read()
            while not self.has_exited and left > 0:
                with suppress(subprocess.TimeoutExpired):
                    self._process.wait(min(left, SLICE_SECONDS))
                earlier, read_at = read_at, self.running_time.read()
                left -= 0 if is_waiting() else read_at - earlier
            self.terminate()
            code = self._process.wait()
        finally:
            self._orphan_guard.close()
        with self._signal_lock:
            timer = self._kill_timer
        # The children of a terminated command have the pipes open while they clean up.
        self._stdout_reader.join(KILL_AFTER_SECONDS if timer else PIPE_CLOSE_SECONDS)
        self._stderr_reader.join(PIPE_CLOSE_SECONDS)
        if timer is None:
            return code
        timer.cancel()
        self._tree.send_signal("SIGKILL")
        return None

    def terminate(self) -> None:
        """Send SIGTERM to the command and its descendants, and SIGKILL after `KILL_AFTER_SECONDS`."""
        send = self._tree.send_signal
        with self._signal_lock:
            if not (self.has_exited or self.was_terminated):
                self._kill_timer = Timer(KILL_AFTER_SECONDS, send, ["SIGKILL"])
                self._kill_timer.daemon = True
                self._kill_timer.start()
                send("SIGTERM")
                send("SIGCONT")
                self.running_time.is_paused = False

    def _set_paused(self, is_paused: bool) -> None:  # noqa: FBT001 - a callback
        with self._signal_lock:
            if not (self.has_exited or self.was_terminated):
                if is_paused:
                    log.info(
                        "Pausing the command until its lease is resumed pid=%d", self._process.pid
                    )
                self.running_time.is_paused = is_paused
                self._tree.send_signal("SIGSTOP" if is_paused else "SIGCONT")

    def read_result(self, event_id: str) -> Ack | Reject:
        """Return an Ack with stdout as its result, or a Reject if stdout cannot be a result."""
        if self._stdout_reader.is_alive():
            log.warning(
                "A background process still has stdout open. Its later output is not part of"
                " the result. event_id=%s",
                event_id,
            )
        if len(self._stdout) > MAX_STDOUT_BYTES:
            cause = f"The command wrote more than {MAX_STDOUT_BYTES} bytes to stdout."
            return reject_result(event_id, "result_too_large", cause)
        try:
            text = bytes(self._stdout).decode("utf-8-sig")
            return Ack(parse_result(text))
        except UnicodeDecodeError as error:
            return reject_result(
                event_id, "result_invalid", f"The command's stdout is not valid UTF-8: {error}"
            )
        except ValueError:
            newline = "\r\n" if text.endswith("\r\n") else "\n"
            return Ack(text.removesuffix(newline) if text.strip() else None)

    def _decode_error(self, output: bytes | bytearray) -> str:
        text = remove_colors(output.decode(errors="replace"))
        for secret in self._secrets:
            text = text.replace(secret, "[hidden]")
        return text

    def _read_stdout(self, pipe: IO[bytes]) -> None:
        while chunk := os.read(pipe.fileno(), 65_536):
            if len(self._stdout) <= MAX_STDOUT_BYTES:
                self._stdout += chunk

    def _read_stderr(self, pipe: IO[bytes]) -> None:
        while line := pipe.readline(8192):
            self._stderr.append(line)
            # The command may repeat a sender's text.
            sys.stderr.write(_json.escape_lines(self._decode_error(line)))
            sys.stderr.flush()


def _start_thread(target: Callable[..., None], *arguments: object) -> Thread:
    thread = Thread(target=target, args=arguments, daemon=True)
    thread.start()
    return thread


def _write_and_close(pipe: IO[bytes], chunks: Iterable[bytes]) -> None:
    with suppress(OSError), pipe:  # The command need not read its input.
        for chunk in chunks:
            pipe.write(chunk)
            pipe.flush()
