"""Tests that need real database servers: migrations, query plans and races."""
