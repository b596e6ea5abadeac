"""A fuzzer that sends malformed and malicious input to every endpoint. See `make fuzz`."""
