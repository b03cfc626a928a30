"""An operator makes mistakes, and the nodes go through their real start.

    sequences.py ──steps──▶ site.py ──▶ host.py: the shipped `main` of raft and apply, in a real directory
                            │                    on kernel.py (processes, clock), sockets.py and volumes.py (WAL, store)
                            ├─ clients.py        checks that one cluster serves, and that responses fit their requests
                            └─ recovery.py       checks that corrections and printed remedies make all members serve

`python -m tests.simulation.mistakes --help` shows how to run seeds and scripts.
"""
