"""One run of a handler: its delivery, steps, questions, failures and outcome.

A worker, a receiver and a unit test each call `HandlerRun`, and supply a `StepStore` for the I/O.
The JavaScript SDK has the same files in `lib/job/`.
"""
