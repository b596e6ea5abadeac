"""Bulk jobs, which redrive, discard, cancel or erase many events in small batches."""
