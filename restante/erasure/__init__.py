"""Erase the content of one event, or everything that a removed agent received and produced.

Read `events` first. `copies` finds the places that hold an event's data, and `agents` is the job
that erases an agent. docs/how-to/erase-data.md lists what is erased and what stays.
"""
