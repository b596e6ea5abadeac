"""The soak test: run every feature at a steady pace, and check that nothing keeps growing.

To cover a new feature, add a function to `event_traffic.py` or `account_traffic.py`. A new table
fails the run until the traffic fills it, or `tables.py` says why it does not.
"""
