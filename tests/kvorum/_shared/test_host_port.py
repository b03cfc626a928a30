"""Splitting and joining the host and the port of an address."""

import pytest

from kvorum._shared import host_port


@pytest.mark.parametrize(
    ("address", "host", "port"),
    [
        ("node:2379", "node", "2379"),
        ("https://Node.Example:2379", "Node.Example", "2379"),
        ("tcp://*:0", "*", "0"),
        ("tcp://[::1]:2379", "::1", "2379"),
        ("tcp://[fe80::1%25Eth0]:2379", "fe80::1%25Eth0", "2379"),
        ("http://node", "node", ""),
        ("[::1]", "::1", ""),
        (":2379", "", "2379"),
        ("node:port", "node", "port"),
        ("", "", ""),
    ],
)
def test_split_keeps_the_spelling(address, host, port):
    assert host_port.split(address) == (host, port)


@pytest.mark.parametrize("host", ["other@localhost", "localhost/other", "localhost#other", "localhost?other"])
def test_split_drops_no_part_of_the_host(host):
    assert host_port.split(f"tcp://{host}:2379").host == host


@pytest.mark.parametrize("address", ["node:2379", "10.0.0.1:2379", "[::1]:2379", "[fe80::1%eth0]:2379"])
def test_join_reverses_split(address):
    assert host_port.join(*host_port.split(address)) == address
