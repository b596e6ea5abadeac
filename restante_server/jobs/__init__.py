"""Background jobs.

Start with `runtime.py`, which says which jobs run in which process. `base.py` has the loop, and
`schedule.py` has the simple jobs and their intervals.
"""
