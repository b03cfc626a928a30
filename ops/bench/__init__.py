"""The benchmark behind docs/internals/benchmarks.md. Run `make bench`, or `python -m ops.bench` in the repository's
root.

    __main__     the driver, with the list of sections; each section is the module of its name
    figures      what a section returns
    section      runs a section in a child process
    busy         finds out whether other processes use the machine
    runs         keeps the results of each section's latest runs in runs.jsonl
    page         renders them into the page; `plots` and `drawing` make the pictures

    systems      starts, calls and stops the members of either system, and finds their processes
    workloads    the description of a workload
    pods         generates values like those of Kubernetes
    loads        runs a load generator against a cluster and adds CPU times from /proc
    etcdload/    the load generator for gRPC: Go, etcd's official client
    nativeload   the load generator for the native protocol; `watchers` has its watchers
    programs     builds etcd/, the newest release, and etcdload/
    rounds       lets the systems take turns at a workload
    delay/       simulates a slow disk or a distant member; `relays` puts it between members
    bursts       compares the put rates of two Python clients
    pythonload   the Python client's counterpart of node/ and java/

`scale` is part of the section `throughput`. `bindings`, with node/ and java/, is part of `clients`. `holdups`, `backup`
and `security` are parts of `maintenance`, `nativenoise` of `noisy`, `python_ranges` of `python`, and `cores`,
`broadcasts` and `one_command` of `everyday`.
"""

from tests import shell_settings

shell_settings.remove()
