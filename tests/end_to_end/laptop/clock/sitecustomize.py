"""Give a Python process the simulator's wall clock and host name.

The monotonic clock does not jump, as on a real machine that was suspended.
"""

from __future__ import annotations

import os
import socket
import time
from pathlib import Path

_offset, _real_time = Path(os.environ["LAPTOP_CLOCK_FILE"]), time.time
time.time = lambda: _real_time() + float(_offset.read_text())
socket.gethostname = lambda: os.environ["LAPTOP_HOST_NAME"]
