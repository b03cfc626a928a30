"""An argument that names a member, and the sections of --help."""

from unittest.mock import Mock

import pytest

from kvorum import etcd_pb2 as pb
from kvorum.ctl import main
from kvorum.ctl.base.errors import Failure
from kvorum.ctl.cluster.member_names import member_id
from tests.support.ctl import ctl

NAMES = {0xA1: "node1", 0xB2: "a1", 0xC3: "db1", 0xD4: "twin", 0xE5: "twin", 0xF6: ""}
CLIENT = Mock(member_list=lambda: pb.MemberListResponse(members=[{"ID": id, "name": NAMES[id]} for id in NAMES]))


@pytest.mark.parametrize(("word", "id"), [("node1", 0xA1), ("a1", 0xA1), ("00B2", 0xB2), ("db1", 0xC3), ("ff", 0xFF)])
def test_an_id_wins_over_a_name(word, id):
    assert member_id(CLIENT, word) == id


@pytest.mark.parametrize(("word", "text"), [("twin", "2 members are named"), ("", "no member"), ("node9", "no member")])
def test_a_name_must_mean_one_member(word, text):
    with pytest.raises(Failure, match=text):
        member_id(CLIENT, word)


def test_a_replacement_does_not_count_for_its_predecessors_name():
    assert member_id(CLIENT, "twin", unless=0xE5) == 0xD4


def test_the_help_lists_each_command_once_in_a_section():
    sections = ctl("--help")[1].decode().partition("\nKeys:\n")[2]
    listed = [line.split()[0] for line in sections.splitlines() if line.startswith("  ") and line[2] != " "]
    assert listed == list(main.cli.commands)
