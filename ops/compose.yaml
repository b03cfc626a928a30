# Three members on one machine, for development and tests. docs/install/container.md explains how to use this file.
#
# Nothing is encrypted and every client has full access, so the ports are published on loopback only. There is no
# restart policy, because Compose would also restart a member after the exit codes that forbid it.
name: kvorum

x-member: &member
  image: localhost/kvorum
  pull_policy: never
  environment:
    KVORUM_DATA_DIR: /var/lib/kvorum/data
    KVORUM_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
    KVORUM_LISTEN_PEER_URLS: http://0.0.0.0:2380
    KVORUM_LISTEN_NATIVE_URL: tcp://0.0.0.0:2381
    KVORUM_INITIAL_CLUSTER: kvorum1=http://kvorum1:2380,kvorum2=http://kvorum2:2380,kvorum3=http://kvorum3:2380
    KVORUM_AUTO_JOIN: "true"  # a member whose volume was deleted replaces itself
    KVORUM_AUTO_RECLAIM: "true"
  healthcheck:
    # This reports /health. Unlike `kvorumctl endpoint health`, it needs no password once authentication is enabled.
    test: [CMD, /opt/bitnami/scripts/etcd/healthcheck.sh]
    interval: 5s
    timeout: 20s
    start_period: 60s
  stop_grace_period: 30s

services:
  kvorum1:
    <<: *member
    command: >-
      kvorum node --name=kvorum1
      --advertise-client-urls=http://kvorum1:2379
      --initial-advertise-peer-urls=http://kvorum1:2380
      --advertise-native-url=tcp://kvorum1:2381
    ports: ["127.0.0.1:2379:2379", "127.0.0.1:2381:2381"]
    volumes: ["data1:/var/lib/kvorum"]

  kvorum2:
    <<: *member
    command: >-
      kvorum node --name=kvorum2
      --advertise-client-urls=http://kvorum2:2379
      --initial-advertise-peer-urls=http://kvorum2:2380
      --advertise-native-url=tcp://kvorum2:2381
    ports: ["127.0.0.1:22379:2379", "127.0.0.1:22381:2381"]
    volumes: ["data2:/var/lib/kvorum"]

  kvorum3:
    <<: *member
    command: >-
      kvorum node --name=kvorum3
      --advertise-client-urls=http://kvorum3:2379
      --initial-advertise-peer-urls=http://kvorum3:2380
      --advertise-native-url=tcp://kvorum3:2381
    ports: ["127.0.0.1:32379:2379", "127.0.0.1:32381:2381"]
    volumes: ["data3:/var/lib/kvorum"]

volumes:
  data1:
  data2:
  data3:
