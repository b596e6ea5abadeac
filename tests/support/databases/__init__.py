"""Start private database servers, and look at their locks, statements and query plans."""
