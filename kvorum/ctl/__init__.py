"""kvorumctl, the command line client. Its commands, flags, output and exit codes are etcdctl's (3.7).

`launcher.py` starts `main.py`, which lists the commands and imports only the one that runs. Each feature has a folder:

    kv/          read, write, watch and search keys
    leases/      leases, locks and elections
    files/       export and import keys as JSON or YAML
    history/     the versions of keys, and undo
    cluster/     members, health, load tests and maintenance
    backup/      snapshots and the continuous backup
    migration/   copy keys from or to another cluster
    auth/        users and roles
    console/     the console in the browser

Two folders serve several features:

    base/        global flags, connections, errors, output formats and plans
    values/      how a value, or the difference of two, is shown and searched
"""
