"""A simulated laptop that sleeps, with the real server and the real `restante-agent listen`."""
