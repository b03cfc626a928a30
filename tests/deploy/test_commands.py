"""A printed command means the same later, and a switch uses only the data that its own run has shown."""

import json
from dataclasses import replace

import pytest

from cluster.deploy import ansible_arguments, steps
from cluster.deploy.facts import PREPARED
from cluster.deploy.keyring import PREPARATION
from tests.deploy.playbook import BUCKET, OTHER_BUCKET, Failed, advised
from tests.deploy.world import DAY, lose

pytestmark = pytest.mark.xdist_group("planner")


def refusal(playbook, options=""):
    with pytest.raises(Failed) as failed:
        playbook.deploy(options)
    return str(failed.value)


@pytest.mark.parametrize("moment", ["", "AT='10m ago'"])
@pytest.mark.parametrize("printed_by", ["the preparation", "a plain run"])
def test_the_switch_uses_the_prepared_data_after_the_archive_has_grown(playbook, moment, printed_by):
    playbook.deploy(f"RESTORE={BUCKET} {moment} PREPARE=yes")
    command = advised(playbook.summary)
    if printed_by == "a plain run":
        playbook.deploy()
        command = advised("\n".join(playbook.notes))
    playbook.grow_archive(80)
    playbook.now += DAY
    playbook.deploy(command)
    assert (playbook.recovery.source.revision, playbook.counts["Prepare"], playbook.counts["Switch"]) == (70, 3, 3)
    with playbook.unchanged():
        playbook.deploy(command)


@pytest.mark.parametrize("backup", [BUCKET, "/a.db"])
def test_the_first_command_does_not_repeat_the_printed_one(playbook, backup):
    playbook.deploy(f"RESTORE={backup} PREPARE=yes")
    playbook.deploy(advised(playbook.summary))
    with playbook.unchanged():
        playbook.deploy(f"RESTORE={backup}")


def test_an_operator_without_the_record_of_the_preparation_gets_the_same_point(playbook):
    playbook.deploy(f"RESTORE={BUCKET} PREPARE=yes")
    command = advised(playbook.summary)
    del playbook.secrets[PREPARATION]
    playbook.grow_archive(80)
    playbook.deploy(command)
    assert (playbook.recovery.source.revision, playbook.counts["Prepare"]) == (70, 6)


def test_an_unfinished_switch_is_continued_by_its_exact_point(playbook):
    playbook.deploy_until("switch h2", f"RESTORE={BUCKET} AT='10m ago'")
    begun, command = playbook.recovery.id, advised(refusal(playbook))
    assert "AT='point 1:70:9:70'" in command
    playbook.grow_archive(80)
    playbook.deploy(command)
    assert (playbook.recovery.id, playbook.recovery.done, playbook.counts["Prepare"]) == (begun, True, 3)
    assert any("begun to switch" in note and "at revision 70" in note for note in playbook.notes)


def test_the_remedy_for_lost_hosts_names_a_point(playbook):
    lose(playbook, "h1", "h2", "h3")
    command = advised(refusal(playbook))
    playbook.grow_archive(80)
    playbook.deploy(command)
    assert (playbook.recovery.done, playbook.recovery.source.revision) == (True, 70)


def test_the_remedy_for_an_archive_that_cannot_be_read_only_prepares(playbook):
    lose(playbook, "h1", "h2", "h3")
    archive = playbook.backups.pop(BUCKET)
    command = advised(refusal(playbook))
    playbook.backups[BUCKET] = archive
    playbook.deploy(command)
    assert playbook.counts["Switch"] == 0
    playbook.deploy(advised(playbook.summary))
    assert playbook.recovery.done


def test_the_same_point_of_another_archive_is_other_data(playbook):
    playbook.backups[OTHER_BUCKET] = replace(playbook.backups[OTHER_BUCKET], point=playbook.backups[BUCKET].point)
    playbook.deploy(f"RESTORE={OTHER_BUCKET} PREPARE=yes")
    taken = []
    playbook.deploy(f"RESTORE={BUCKET}", before=taken.append)
    assert [step.location for step in taken if isinstance(step, steps.Prepare)] == [BUCKET] * 3


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_run_whose_record_changes_does_not_switch(playbook, is_cancelled):
    playbook.deploy("RESTORE=/other.db PREPARE=yes")
    record = "{}" if is_cancelled else playbook.secrets[PREPARATION]

    def meanwhile(step):
        if isinstance(step, steps.Prepare):
            playbook.secrets[PREPARATION] = record

    with pytest.raises(Failed, match="another run has recorded"):
        playbook.deploy(f"RESTORE={BUCKET}", before=meanwhile)
    assert (playbook.recovery.id, playbook.counts["Switch"]) == ("", 0)


def test_a_host_with_other_prepared_data_prepares_again_before_it_switches(playbook):
    playbook.deploy_until("switch h2", f"RESTORE={BUCKET}")
    marker = playbook.facts["h3"].files[PREPARED].replace("1:70:9:70", "1:60:9:70")
    playbook.change("h3", files=playbook.facts["h3"].files | {PREPARED: marker})
    playbook.deploy(f"RESTORE={BUCKET}")
    assert (playbook.recovery.done, playbook.counts["Prepare"]) == (True, 4)


def test_arguments_are_repeated_without_secrets_and_without_the_options_of_the_run(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    parsed = {
        "inventory": ["/hosts.yml", "more.yml"],
        "check": True,
        "connection": "ssh",
        "become_ask_pass": True,
        "ssh_common_args": "-F ssh.cfg -o User=me",
        "vault_ids": ["site@vault.txt", "other@prompt"],
        "extra_vars": [
            json.dumps({"kvorum_at": "10m ago", "command_began": 1, "kvorum_settings": {"log-level": "warn"}}),
            "kvorum_prepare=yes kvorum_secrets=/site/secrets ansible_become_password=hunter2",
            json.dumps({"kvorum_backup_agent": {"AWS_SECRET_ACCESS_KEY": "hunter2"}}),
            "{ansible_password: hunter2}",
            "@site.yml",
        ],
    }
    assert list(ansible_arguments.repeated(parsed)) == [
        f"--inventory={tmp_path}/more.yml",
        "--ask-become-pass",
        f"--ssh-common-args=-F {tmp_path}/ssh.cfg -o User=me",
        f"--vault-id=site@{tmp_path}/vault.txt",
        "--vault-id=other@prompt",
        '--extra-vars={"kvorum_settings": {"log-level": "warn"}}',
        "--extra-vars=kvorum_secrets=/site/secrets",
        "--extra-vars=@FILE-WITH-ansible_become_password",
        "--extra-vars=@FILE-WITH-kvorum_backup_agent",
        "--extra-vars=@FILE-WITH-YOUR-VARIABLES",
        f"--extra-vars=@{tmp_path}/site.yml",
    ]


def test_a_vault_id_keeps_an_at_sign_in_its_path(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    parsed = {"vault_ids": ["site@/home/me@corp/vault.txt", "vault.txt"]}
    assert list(ansible_arguments.repeated(parsed)) == [
        "--vault-id=site@/home/me@corp/vault.txt",
        f"--vault-id={tmp_path}/vault.txt",
    ]
