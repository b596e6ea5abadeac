"""Background jobs.

Start with `runtime.py`, which lists the jobs of each process with their intervals. `base.py` has the
loop, and `passes.py` has the work of the simple jobs.
"""
