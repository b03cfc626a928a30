"""The benchmark behind docs/performance.md. Run `make bench`, or `python -m ops.bench` in the repository's root.

    __main__     the driver, with the list of sections; each section is the module of its name
    figures      what a section returns
    section      runs a section in a child process
    busy         finds out whether other processes use the machine
    page         renders the figures and writes them to the page

    systems      starts a cluster on an empty directory, finds its processes, stops them and removes the data
    workloads    the description of a workload
    loads        runs a load generator against a cluster and adds CPU times from /proc
    etcdload/    the load generator for gRPC: Go, etcd's official client
    nativeload   the load generator for the native protocol; `watchers` has its watchers
    programs     builds etcd/, the newest release, and etcdload/
    rounds       lets the systems take turns at a workload
    members      starts members one by one, for `slow` and `large`
    delay/       simulates a slow disk or a distant member
    bursts       compares the put rates of two Python clients

`scale` is part of the section `throughput`. `bindings`, with node/ and java/, is part of `clients`. `holdups`, `backup`
and `security` are parts of `maintenance`.
"""
