"""Measure the CPU time of each greenlet, and for how long it keeps the event loop waiting."""

from __future__ import annotations

from time import perf_counter, thread_time
from typing import Any, NamedTuple

import greenlet

STALL_SECONDS = 0.003
"""The CPU time without a switch to another greenlet, beyond which the rest counts as a stall."""


class CpuUsage(NamedTuple):
    """The CPU seconds that a greenlet has used, and the part of them that stalled the event loop."""

    seconds: float
    stall_seconds: float


class CpuMeter:
    """The CPU usage of the caller. Until `trace_greenlets` is called, callers are threads."""

    def __init__(self) -> None:
        self._is_tracing = False
        self._cpu_at_switch = self._switched_at = 0.0

    def trace_greenlets(self) -> None:
        """Start to measure the greenlets of this thread."""
        self._is_tracing = True
        self._cpu_at_switch, self._switched_at = thread_time(), perf_counter()
        greenlet.settrace(self._on_switch)

    def read(self) -> CpuUsage:
        """Return the total usage of the calling greenlet or thread."""
        if not self._is_tracing:
            return CpuUsage(thread_time(), 0.0)
        return CpuUsage(*self._add_stretch(greenlet.getcurrent(), thread_time()))

    def has_run_for(self, seconds: float) -> bool:
        """Return whether the calling greenlet has used this much CPU time since it last waited."""
        # The wall clock is cheaper to read, and never shows less.
        return (
            perf_counter() - self._switched_at >= seconds
            and thread_time() - self._cpu_at_switch >= seconds
        )

    def _on_switch(self, _event: str, greenlets: Any) -> None:
        origin, now = greenlets[0], thread_time()
        origin.restante_cpu = self._add_stretch(origin, now)
        self._cpu_at_switch, self._switched_at = now, perf_counter()

    def _add_stretch(self, running: Any, now: float) -> tuple[float, float]:
        seconds, stall_seconds = getattr(running, "restante_cpu", (0.0, 0.0))
        stretch = now - self._cpu_at_switch
        if stretch > STALL_SECONDS:
            stall_seconds += stretch - STALL_SECONDS
        return seconds + stretch, stall_seconds
