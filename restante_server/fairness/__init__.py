"""Share a process's requests, memory and database connections fairly between tenants.

Start reading at `scheduler`. Decision record 0020 has the reasons.
"""
