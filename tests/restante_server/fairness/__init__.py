"""Tests of the sharing of a process between tenants."""
