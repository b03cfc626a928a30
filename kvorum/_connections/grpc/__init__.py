"""The transport to a client URL of kvorum or etcd. It is imported only when such a URL is dialed.

    channel ──batches──▶ GrpcSocket ──▶ Bridge ──gRPC calls──▶ Http2 ──▶ TCP or a Unix socket, with or without TLS
                         socket_thread  bridge, streams,       http2,    dialing
                                        watches, renewals,     calls, slots, statuses,
                                        snapshots, progress    header_cache

The channels of kvorum.core see a node without client sessions, which would make it safe to repeat a write. So they
retry reads and resume watches as always, send each write once, and report it as ambiguous if its response is lost.
Nothing in this package sends a write again. It only tells the channel of one that the server has certainly not seen,
which then goes out after the next Hello, the first call on a connection.

It uses h2 and Python's ssl, and not grpcio, for three reasons. grpcio cannot skip the verification of a certificate, as
etcdctl's flags require. It reconnects unnoticed, behind a balancer to another member, whereas Hello must vouch for a
whole connection. And it reports TLS failures only as text, so a wrong certificate looks like an outage.
"""
