"""Copying keys between clusters: the commands migrate and make-mirror.

migrate copies keys and leases from or to etcd, and can be resumed (docs/install/from-etcd.md). make-mirror is etcdctl's
command, and is all in `mirror`.
"""
