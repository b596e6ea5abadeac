"""`python -m workers`: the maintenance, on the settings of the environment."""

from __future__ import annotations

import sys

if not sys.flags.safe_path:
    del sys.path[0]  # `python -m` put the current directory there, and it may hold a config.py

from config import load_settings
from workers.maintain import run_maintenance

run_maintenance(load_settings(), once=False)
