"""Compare the server with a reference model under random sequences of operations.

- `operations` chooses the next operation, and `messages` has the types of its arguments.
- `reference` applies it to the model, which imports nothing from the server.
- `driver` applies it to a real database, through methods with the same names.
- `machine` compares the two responses, and `checks` compares everything that is stored.
- `search` runs many sequences and shrinks one that fails. `run` is the command `make model`.

To cover a new feature, add a method to the model and to the driver, and a function to `operations`.
"""
