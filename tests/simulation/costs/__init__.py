"""Runs the shipped links between members over simulated TCP, and judges what a fault costs.

    scenarios.py   what a seed decides: the settings, the links, the load and one fault
    judges.py      time, work, overload and rest
    load.py        the callers
    sockets.py     stands in for the peer sockets of native/poller.py, with their heartbeats
    tcp.py         byte streams over wires with a rate, a delay and a bounded queue

The nodes are those of tests/simulation/mistakes/, which start from their `main()`. Its clients check safety here too.
"""
