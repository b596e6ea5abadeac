"""The chaos suite: clients record every call while faults are injected, then a checker runs."""
