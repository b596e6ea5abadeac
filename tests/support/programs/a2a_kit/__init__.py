"""The two programs that the official A2A compatibility kit (TCK) needs to test Restante.

`docs/explanation/development.md` explains how to run the kit.
"""
