"""kvorum and etcd side by side: the same workloads, the same disk, one after the other, ratios round by round.

    __main__     the command line and the rounds
    workloads    the workloads, the same for both
    systems      starts a cluster on an empty directory, finds its processes, stops them and removes the data
    loads        runs a load generator against a cluster and adds CPU times from /proc
    etcdload/    the load generator for etcd: Go, the official client
    nativeload   the load generator for kvorum: its own client, on the native protocol
    watchers     the watchers of nativeload, in a process of their own
    report       results.md, results.json and the picture
    scale        one node with many watchers, connections and leases
    keyspace     one node with many keys
    conditions   few calls at a time, an equal load, large values, a load that lasts, a dead leader
    kubernetes   Kubernetes' API server over both
    bindings     the Node and Java clients beside etcd's; node/ and java/ have the load programs
    exactly_once the cost of exactly-once writes
    steps        the time of a lone put in each process, also beside another version
    hops         the way of a lone put through the processes and the disk, without any work
    security     the cost of users, the audit log and encryption
    programs     builds etcd/, the newest release, and etcdload/
    call_metrics the cost of the metrics of native calls
    holdups      how long others wait while a million keys are deleted
    edge         the cost of the gateway's C part alone
    profiling    where each kvorum process spends its time (py-spy)

`python -m ops.bench` from the root of the repository, in the project's virtualenv. Reports are written to
build/bench/; docs/performance.md has the published figures.
"""
