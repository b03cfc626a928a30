"""Unmodified programs for etcd, on kvorum's gateway and on a real etcd: the results must be the same.

    test_etcdctl.py             every command except those for users and changes of members
    test_go_client.py           etcd's own client for Go, with its recipes (goclient/)
    test_connect_page.py        the manual's examples for Go and curl, on kvorum only
    test_node_client.py         etcd3 for Node (nodeclient/)
    test_python_clients.py      python-etcd3 and aetcd, in their own environments
    test_python_etcd3_suite.py  python-etcd3's own tests
    test_grpc_at_random.py      random valid requests over gRPC at random members, answers compared field by field
    test_grpc_proxy.py          etcd's proxy, in front of kvorum only
    test_sequences.py           thousands of random sequences of requests and watches, each from an empty keyspace

Each test runs the same program on both and compares the results. `Names` first replaces everything that must differ:
ids of members and leases, terms, addresses. Revisions are compared unchanged, because the same requests in the same
order make the same revisions. So each module has its own two clusters, with three nodes each.
"""
