"""Healthy work always moves: no guard delays, cancels or drops an event that can be handled."""
