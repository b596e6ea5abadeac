"""Schedules, which publish an event again and again at the times that a cron expression gives.

Read `manage` for creating, listing, pausing and deleting schedules, and `occurrences` for
publishing their events. `cron` computes the times, and `template` stores the event.
"""
