"""Test infrastructure: database servers, server processes and waiting helpers."""
