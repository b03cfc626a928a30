"""A program for each client library. It holds any number of named clients with the library's default settings.

A driver reads commands from its standard input and prints reports, one per line, and ends when its input ends. No
command waits for another, and gRPC calls have no deadline. Each line begins with the name of a client.

    command             reports
    open HOST:PORT,...
    get ID, put ID      done ID, or failed ID ERROR
    watch               created; event VALUE for each put of the key `clock`; interrupted ERROR if the library will
                        resume the watch, and ended ERROR if it will not
    quiet               only where the library resumes watches: like `watch` for the key `quiet`, with the word `quiet`
                        before each report
    lease TTL           granted LEASE_ID, or refused ERROR. The lease is kept alive from then on
"""
