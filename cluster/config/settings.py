"""The settings of a node. Each has a flag, an environment variable, and a key in the configuration file.

    --heartbeat-interval 50        KVORUM_HEARTBEAT_INTERVAL=50        heartbeat-interval = 50

Names and defaults are etcd's where etcd has the setting. cluster/config/etcd_settings.py lists the settings that only
etcd has, and cluster/config/sources.py defines the precedence. Values remain strings, as on the command line, until
cluster/config/node.py validates all of them together.
"""

from __future__ import annotations

from typing import NamedTuple

GATEWAY_PORT, PEER_PORT, NATIVE_PORT, WATCH_PORT, BROADCAST_PORT, METRICS_PORT = range(2379, 2385)


class ConfigError(ValueError):
    """A setting is unknown or invalid; the message names the setting and the reason."""


class Setting(NamedTuple):
    """One setting: `--name`, KVORUM_NAME, `name = ` in the file."""

    name: str
    default: str
    metavar: str
    help: str
    boolean: bool = False  # true or false; the flag alone means true
    duration: bool = False  # in etcd's YAML file: a number of nanoseconds

    @property
    def variable(self) -> str:
        return "KVORUM_" + self.name.upper().replace("-", "_")


SETTINGS: tuple[Setting, ...] = (
    Setting(
        "name",
        "default",
        "NAME",
        "name of this member, as listed in --initial-cluster; 1 to 4096 bytes, without commas or equals signs",
    ),
    Setting(
        "data-dir",
        "",
        "DIR",
        "directory for all durable data; created with mode 0700 if missing (default: NAME.kvorum, or NAME.etcd if "
        "that has the data)",
    ),
    Setting(
        "wal-dir",
        "",
        "DIR",
        "directory for the write-ahead log (WAL); set it to use a dedicated disk (default: DATA-DIR/wal)",
    ),
    Setting(
        "listen-peer-urls",
        f"http://localhost:{PEER_PORT}",
        "URLS",
        "URLs to listen on for peer traffic (http or https); at most 16, each with an IP address or localhost",
    ),
    Setting(
        "listen-client-urls",
        f"http://localhost:{GATEWAY_PORT}",
        "URLS",
        "URLs to listen on for etcd's gRPC and JSON APIs (http, https, unix or unixs); at most 16; an empty list "
        "disables both APIs",
    ),
    Setting(
        "listen-client-http-urls",
        "",
        "URLS",
        "additional URLs to listen on for the JSON API, /health and /metrics; they do not serve gRPC",
    ),
    Setting(
        "listen-native-url",
        f"tcp://localhost:{NATIVE_PORT}",
        "URL",
        "URL to listen on for requests of kvorum clients (the native ZeroMQ protocol); unless it is set, the native "
        "ports accept only clients with the node key (a CURVE key that the node generates) if etcd's API requires "
        "client certificates or has only Unix sockets",
    ),
    Setting(
        "listen-watch-url", f"tcp://localhost:{WATCH_PORT}", "URL", "URL to listen on for watches of kvorum clients"
    ),
    Setting(
        "listen-broadcast-url",
        f"tcp://localhost:{BROADCAST_PORT}",
        "URL",
        "URL to listen on for kvorum clients that subscribe to broadcast watch events",
    ),
    Setting(
        "native-curve-secret-key",
        "",
        "FILE",
        "secret key file of the cluster, from `kvorum keygen`; enables CURVE (ZeroMQ's encryption and client "
        "authentication) on the native, watch and broadcast ports; requires --native-curve-allowed-keys; during a "
        "rotation, the key in FILE.next is accepted too",
    ),
    Setting(
        "native-curve-allowed-keys",
        "",
        "DIR",
        "directory with the public keys (*.key) of the kvorum clients that are allowed to connect; requires "
        "--native-curve-secret-key",
    ),
    Setting(
        "insecure",
        "false",
        "BOOL",
        "trust the network and all local accounts: do not warn about unencrypted ports, and let the native and "
        "metrics ports bypass the restrictions of etcd's API",
        boolean=True,
    ),
    Setting(
        "listen-metrics-urls",
        f"http://localhost:{METRICS_PORT}",
        "URLS",
        "URLs to listen on for /metrics, /health, /livez and /readyz (http, https, unix or unixs); at most 16. The "
        "default is not opened on a node whose native ports need the node key",
    ),
    Setting(
        "socket-reuse-port",
        "false",
        "BOOL",
        "set SO_REUSEPORT on the peer, etcd client and metrics ports, so that other processes can bind them too",
        boolean=True,
    ),
    Setting(
        "initial-advertise-peer-urls",
        "",
        "URLS",
        "peer URLs that this member advertises to the other members; at most 8 (default: --listen-peer-urls)",
    ),
    Setting(
        "advertise-client-urls",
        "",
        "URLS",
        "URLs that this member advertises to etcd clients (default: --listen-client-urls)",
    ),
    Setting(
        "advertise-native-url",
        "",
        "URL",
        "URL that this member advertises to kvorum clients for requests (default: --listen-native-url)",
    ),
    Setting(
        "advertise-watch-url",
        "",
        "URL",
        "URL that this member advertises to kvorum clients for watches (default: --listen-watch-url)",
    ),
    Setting(
        "advertise-broadcast-url",
        "",
        "URL",
        "URL that this member advertises to kvorum clients for broadcast events (default: --listen-broadcast-url)",
    ),
    Setting(
        "initial-cluster",
        "",
        "NAME=URL,...",
        "names and peer URLs of all members, at most 40 members; used only at the first start (default: this "
        "member alone)",
    ),
    Setting(
        "discovery-srv",
        "",
        "DOMAIN",
        "domain whose DNS SRV records list the members, as an alternative to --initial-cluster; used only at the "
        "first start",
    ),
    Setting(
        "discovery-srv-name",
        "",
        "TEXT",
        "suffix of the SRV service name for --discovery-srv: look up _etcd-server-TEXT._tcp.DOMAIN instead of "
        "_etcd-server._tcp.DOMAIN",
    ),
    Setting(
        "initial-cluster-state",
        "new",
        "STATE",
        "new to bootstrap a cluster, or existing to join one after `member add`; used only at the first start",
    ),
    Setting(
        "initial-backup",
        "",
        "SOURCE",
        "snapshot file, archive directory or s3://BUCKET/PREFIX that a member without data restores at its start, "
        "unless a member in --initial-cluster already runs a cluster",
    ),
    Setting(
        "initial-backup-point",
        "",
        "POINT",
        "point of the archive in --initial-backup to restore: a revision, HISTORY:REVISION, or a time with its date "
        "and its zone (default: its newest state)",
    ),
    Setting("initial-backup-key-file", "", "FILE", "private key (age format) that decrypts --initial-backup"),
    Setting(
        "initial-backup-bump-revision",
        "1000000000",
        "N",
        "when --initial-backup is restored, raise the revision by at least N, mark the history as compacted, and give "
        "the leases new IDs; 0 leaves the revision, the history and the lease IDs unchanged",
    ),
    Setting(
        "leader-priority",
        "0",
        "N",
        "leadership priority of this member, 0 to 100; the leader transfers leadership to an up-to-date member "
        "with a higher priority",
    ),
    Setting(
        "force-new-cluster",
        "false",
        "BOOL",
        "remove all other members at startup and continue as a single-member cluster; only for recovery from a "
        "permanent loss of quorum",
        True,
    ),
    Setting(
        "force-new-cluster-bump-revision",
        "0",
        "N",
        "when --force-new-cluster removes members, add N to the revision, mark the history as compacted, and give "
        "the leases new IDs",
    ),
    Setting(
        "auto-join",
        "false",
        "BOOL",
        "let a member without data join the running cluster and become a voter, without `member add`; it replaces an "
        "unresponsive member that has the same peer URL. A new cluster is bootstrapped only if no member in "
        "--initial-cluster has data. Set it on all members",
        True,
    ),
    Setting(
        "strict-reconfig-check", "true", "BOOL", "reject membership changes that could cause a loss of quorum", True
    ),
    Setting("max-learners", "1", "N", "maximum number of learners (non-voting members) in the cluster"),
    Setting(
        "compatible-with",
        "",
        "RELEASE",
        "an earlier release, 0.6 or later, to which the cluster must be able to go back; the data keeps that release's "
        "formats until no member has the setting. A member whose data is already newer refuses to start",
    ),
    Setting(
        "initial-cluster-token",
        "etcd-cluster",
        "TEXT",
        "token from which the cluster and member IDs are derived at bootstrap; use a different one for each cluster",
    ),
    Setting(
        "heartbeat-interval",
        "100",
        "MS",
        "interval between the leader's heartbeats, in milliseconds; at least 1, and best no less than the "
        "round-trip time between members",
    ),
    Setting(
        "election-timeout",
        "1000",
        "MS",
        "time without a heartbeat after which a follower starts an election, in milliseconds; from 5 times "
        "--heartbeat-interval to 50000",
    ),
    Setting(
        "quota-backend-bytes",
        "0",
        "BYTES",
        "data size, in bytes, at which the NOSPACE alarm is raised and writes are rejected; 0 means 2 GiB, -1 "
        "means no limit; more than 8 GiB causes a warning",
    ),
    Setting(
        "cache-bytes",
        str(16 << 20),
        "BYTES",
        "memory for the store's cache of small values, indexes and filters, in bytes; 1048576 (1 MiB) to "
        "1099511627776 (1 TiB). If unset, it is smaller on a member with little memory",
    ),
    Setting(
        "value-cache-bytes",
        str(128 << 20),
        "BYTES",
        "memory for the recently read values of 1 KB or more, in bytes; 0 to 1099511627776 (1 TiB). If unset, it is "
        "smaller on a member with little memory",
    ),
    Setting(
        "auto-compaction-mode",
        "periodic",
        "MODE",
        "how --auto-compaction-retention is interpreted: periodic (a duration) or revision (a number of revisions)",
    ),
    Setting(
        "auto-compaction-retention",
        "0",
        "N",
        "history that automatic compaction keeps: hours or a duration such as 30m in periodic mode, a number of "
        "revisions in revision mode; 0 disables automatic compaction",
    ),
    Setting(
        "auto-reclaim",
        "false",
        "BOOL",
        "compact the oldest history before the data reaches the quota, and clear the NOSPACE alarm that the quota "
        "raised once there is space again",
        boolean=True,
    ),
    Setting(
        "auto-reclaim-min-age",
        "10s",
        "DURATION",
        "history that --auto-reclaim never compacts; writes are refused if they fill the quota within this time",
        duration=True,
    ),
    Setting(
        "corrupt-check-time",
        "0s",
        "DURATION",
        "interval between corruption checks, which compare hashes of the members' data; 0s disables them",
        duration=True,
    ),
    Setting(
        "initial-corrupt-check",
        "false",
        "BOOL",
        "compare a hash of this member's data with those of the other members at startup",
        boolean=True,
    ),
    Setting(
        "snapshot-count",
        "20000",
        "N",
        "number of applied entries after which the store is flushed to disk, so that the Raft log can be "
        "truncated; 0 means the default",
    ),
    Setting(
        "snapshot-catchup-entries",
        "5000",
        "N",
        "number of Raft log entries retained for slow followers; a follower that lags further receives a snapshot",
    ),
    Setting(
        "snapshot-transfer-rate-bytes",
        "0",
        "BYTES",
        "maximum rate at which this member downloads a snapshot, in bytes per second; at least 1048576 (1 MiB), "
        "or 0 for no limit",
    ),
    Setting(
        "max-request-bytes",
        str(3 << 19),
        "BYTES",
        "maximum size of a client request, in bytes; capped at 46 MiB, and more than 10 MiB causes a warning; use "
        "the same value on all members",
    ),
    Setting("max-txn-ops", "128", "N", "maximum number of operations in a transaction"),
    Setting(
        "auth-token",
        "simple",
        "KIND",
        "type of auth tokens: simple, or jwt with options, as in "
        "jwt,sign-method=RS256,priv-key=FILE,pub-key=FILE,ttl=5m; an empty value disables password logins",
    ),
    Setting(
        "auth-token-ttl",
        "300",
        "SECONDS",
        "time after which an unused simple auth token expires, in seconds; 0 means the default",
    ),
    Setting(
        "root-password-file",
        "",
        "FILE",
        "file with a password for the user root; if authentication is off at a start, the member sets this password "
        "and enables authentication before it serves a client",
    ),
    Setting("bcrypt-cost", "10", "N", "bcrypt cost of password hashes, 4 to 31; each step doubles the hashing time"),
    Setting(
        "watch-progress-notify-interval",
        "10m",
        "DURATION",
        "interval between progress notifications to idle watchers that requested them; 0s means the default",
        duration=True,
    ),
    Setting(
        "warning-apply-duration",
        "100ms",
        "DURATION",
        "log a warning if applying a batch of committed entries takes longer than this duration",
        duration=True,
    ),
    Setting("gateway-processes", "1", "N", "number of processes that serve etcd's APIs to clients; 1 to 64"),
    Setting(
        "enable-grpc-gateway", "true", "BOOL", "serve etcd's JSON API (/v3/...) on --listen-client-urls", boolean=True
    ),
    Setting(
        "max-concurrent-streams",
        "0",
        "N",
        "maximum number of concurrent gRPC calls and streams on one client connection; 0 means no limit",
    ),
    Setting(
        "grpc-keepalive-min-time",
        "5s",
        "DURATION",
        "minimum interval between keepalive pings of a gRPC client; a client that pings more often is disconnected",
        duration=True,
    ),
    Setting(
        "grpc-keepalive-interval",
        "2h",
        "DURATION",
        "idle time after which the server pings a gRPC client; 0s disables these pings",
        duration=True,
    ),
    Setting(
        "grpc-keepalive-timeout",
        "20s",
        "DURATION",
        "time that the server waits for the response to a keepalive ping before it closes the connection; 0s "
        "disables the pings",
        duration=True,
    ),
    Setting(
        "cert-file",
        "",
        "FILE",
        "server certificate with its chain (PEM), for TLS on --listen-client-urls and --listen-metrics-urls; "
        "reloaded when the file changes",
    ),
    Setting("key-file", "", "FILE", "private key (PEM) for --cert-file"),
    Setting(
        "trusted-ca-file",
        "",
        "FILE",
        "CA certificates (PEM) for verifying clients; if set, every TLS client must present a certificate signed "
        "by one of them",
    ),
    Setting(
        "client-cert-auth",
        "false",
        "BOOL",
        "require client certificates, and use a certificate's common name as the user name when authentication is "
        "enabled",
        boolean=True,
    ),
    Setting("client-crl-file", "", "FILE", "certificate revocation list (DER or PEM) for client certificates"),
    Setting(
        "client-cert-allowed-hostname",
        "",
        "NAMES",
        "host names or IP addresses, comma-separated; a client certificate must be valid for one of them",
    ),
    Setting(
        "auto-tls", "false", "BOOL", "generate a self-signed server certificate if --cert-file is not set", boolean=True
    ),
    Setting(
        "peer-cert-file",
        "",
        "FILE",
        "certificate of this member with its chain (PEM), for TLS on incoming and outgoing peer connections",
    ),
    Setting("peer-key-file", "", "FILE", "private key (PEM) for --peer-cert-file"),
    Setting(
        "peer-client-cert-file",
        "",
        "FILE",
        "certificate (PEM) for outgoing peer connections (default: --peer-cert-file)",
    ),
    Setting("peer-client-key-file", "", "FILE", "private key (PEM) for --peer-client-cert-file"),
    Setting(
        "peer-trusted-ca-file",
        "",
        "FILE",
        "CA certificates (PEM) for verifying peers; if set, every TLS peer must present a certificate signed by "
        "one of them",
    ),
    Setting(
        "peer-client-cert-auth",
        "false",
        "BOOL",
        "require certificates on incoming peer connections; implied by --peer-trusted-ca-file, without which the "
        "system's CAs are trusted",
        boolean=True,
    ),
    Setting("peer-crl-file", "", "FILE", "certificate revocation list (DER or PEM) for peer certificates"),
    Setting(
        "peer-cert-allowed-cn",
        "",
        "NAMES",
        "common names, comma-separated; a peer certificate must have one of them; cannot be combined with "
        "--peer-cert-allowed-hostname",
    ),
    Setting(
        "peer-cert-allowed-hostname",
        "",
        "NAMES",
        "host names or IP addresses, comma-separated; a peer certificate must be valid for one of them",
    ),
    Setting(
        "peer-skip-client-san-verification",
        "false",
        "BOOL",
        "accept a peer connection even if its source address matches no subject alternative name of its "
        "certificate, as behind NAT",
        boolean=True,
    ),
    Setting(
        "peer-auto-tls",
        "false",
        "BOOL",
        "generate a self-signed peer certificate if --peer-cert-file is not set; peer traffic is then encrypted, "
        "but peers are not authenticated",
        boolean=True,
    ),
    Setting(
        "self-signed-cert-validity",
        "1",
        "YEARS",
        "validity of the certificates that --auto-tls and --peer-auto-tls generate, in years; 1 to 100",
    ),
    Setting(
        "cipher-suites",
        "",
        "NAMES",
        "allowed TLS 1.2 cipher suites, comma-separated, named as in etcd (default: the suites that HTTP/2 permits)",
    ),
    Setting(
        "tls-min-version",
        "TLS1.2",
        "VERSION",
        "minimum TLS version for client, metrics and peer connections: TLS1.2 or TLS1.3",
    ),
    Setting(
        "tls-max-version",
        "",
        "VERSION",
        "maximum TLS version for client, metrics and peer connections: TLS1.2 or TLS1.3 (default: the newest)",
    ),
    Setting(
        "cors",
        "*",
        "ORIGINS",
        "origins that are allowed to call the JSON API from a browser (CORS), comma-separated; empty or * allows all",
    ),
    Setting(
        "host-whitelist",
        "*",
        "NAMES",
        "Host header values accepted in HTTP requests without TLS, comma-separated; protects against DNS "
        "rebinding; empty or * allows all",
    ),
    Setting("log-level", "info", "LEVEL", "minimum level of log messages: debug, info, warn or error"),
    Setting(
        "log-format",
        "console",
        "FORMAT",
        "format of log messages: console (human-readable) or json (one object per line)",
    ),
    Setting(
        "log-outputs",
        "default",
        "LIST",
        "log destinations, comma-separated: stderr, stdout or file paths; default means stderr; "
        "--enable-log-rotation rotates the files",
    ),
    Setting(
        "enable-distributed-tracing",
        "false",
        "BOOL",
        "export tracing spans of gRPC calls to an OpenTelemetry collector",
        boolean=True,
    ),
    Setting(
        "distributed-tracing-address",
        "localhost:4317",
        "HOST:PORT",
        "address of the OpenTelemetry collector (OTLP over gRPC)",
    ),
    Setting("distributed-tracing-service-name", "etcd", "NAME", "service.name attribute of exported tracing spans"),
    Setting("distributed-tracing-instance-id", "", "TEXT", "service.instance.id attribute of exported tracing spans"),
    Setting(
        "distributed-tracing-sampling-rate",
        "0",
        "N",
        "number of calls traced per million calls without a trace context, 0 to 1000000; calls that the client "
        "samples are always traced",
    ),
    Setting(
        "audit-log",
        "",
        "FILE",
        "file for the audit log, which records changes and denied requests as JSON lines; ten files of 100 MiB "
        "are kept (default: no audit log)",
    ),
    Setting("audit-log-reads", "false", "BOOL", "also record reads and watches in the audit log", boolean=True),
)

BY_NAME = {setting.name: setting for setting in SETTINGS}
