"""Attacks on tokens, OAuth, signatures and tenant isolation.

A test calls the application in process, unless it uses the fixture `real_server` because it needs a
socket, several workers or the server's log.
"""
