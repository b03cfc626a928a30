"""How the apply and watch processes talk to clients: connections, their input and output, and their memory.

    socket ──▶ Intake ──▶ the process's jobs (cluster/scheduler.py) ──▶ Outbox ──▶ socket
                  └──────────────── each byte is charged to a connection ───┴──▶ Budget

A gateway is one connection here. Its clients have their own shares of time and memory.

availability.py decides whether the member serves clients at all. pages.py has what the gateway and the metrics port
share to serve HTTP.
"""
