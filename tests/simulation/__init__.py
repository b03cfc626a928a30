"""Simulates whole clusters in one thread: the shipped core, process loops and keyspace in a world driven by a seed.

    run.py                  one run: builds a cluster from a seed, injects faults, heals it and checks everything
    plan.py                 what a seed decides: the mix of operations and faults, and the scaled-down limits
    world.py                the clock, the event queue, the random generator
    network.py, disk.py     the network between raft processes, and their disks
    pubsub.py               the broadcast sockets, which may drop messages
    pipes.py                processes as the operating system sees them, and the pipes between those of one node
    node.py                 the raft, apply and watch processes of a member, running the shipped turn()
    clients.py              clients that read and write         lease_clients.py         clients that hold leases
    stream_watchers.py      clients that watch by streams       broadcast_watchers.py    clients that use broadcasts
    session_clients.py      clients that resend their writes    session_checks.py        checks their results
    operators.py            raises alarms and disarms them
    admin.py                adds and removes members            growth.py                grows a cluster from one member
    faults.py               the injected faults                 pace.py                  slows down background work
    safety.py               checks after every turn             lease_model.py           checks of leases and alarms
    store_checks.py         checks all that readers see         headers.py               checks response headers
    session_model.py        which writes of a session count
    mutants.py, wrong_*.py  versions with a known bug, to prove that the checks find it
    mistakes/               an operator's mistakes, on nodes that start from their main()
    costs/                  the cost of faults, on the shipped links between members

`python -m tests.simulation --seed N` repeats a run exactly, `--trace` prints what happens, `--seeds A:B` runs many.
"""
