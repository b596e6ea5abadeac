"""The catalog of attacks on tokens, OAuth, signatures and tenant isolation.

Each numbered case (JO-nnn) has one test. It calls the application in process, unless it uses the
fixture `real_server` because it needs a socket, several workers or the server's log.
"""
