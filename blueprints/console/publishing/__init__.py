"""Pages for sources (inbound webhooks) and schedules, which publish events."""
