"""SSRF test harness: a server in a network namespace where every address is local."""
