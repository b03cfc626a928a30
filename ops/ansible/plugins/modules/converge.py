"""The host's side of the task kvorum.cluster.converge: reports the facts, or executes steps."""

from __future__ import annotations

import fcntl
import json
import os
import signal
import sys

from ansible.module_utils.basic import AnsibleModule

DOCUMENTATION = """
module: converge
short_description: One phase of a round of the playbook kvorum.cluster.deploy
description:
  - Private to that playbook. C(kvorum deploy) on the controller decides what is done.
author: The developers of kvorum
options:
  phase:
    description: The phase of the round.
    type: str
    choices: [begin, observe, plan, act]
  package:
    description: The archive, unless the inventory names one.
    type: str
  began:
    description: When the operator gave the command, in Unix seconds.
    type: float
  request:
    description: What the controller asks of the host, as JSON. The action plugin sets it.
    type: str
"""

EXAMPLES = """
- name: Deploy kvorum
  ansible.builtin.import_playbook: kvorum.cluster.deploy
"""


def main() -> None:
    # no_log keeps the request out of the host's journal.
    module = AnsibleModule({"request": {"type": "str", "required": True, "no_log": True}}, supports_check_mode=True)
    if sys.version_info < (3, 9):  # noqa: UP036 (this is the host's Python)
        module.fail_json(msg="the playbook needs Python 3.9 or newer; ansible_python_interpreter selects it")
    from ansible_collections.kvorum.cluster.plugins.module_utils import etcd, facts, recovery, steps, system

    request = json.loads(module.params.pop("request"))
    # A step outlasts its ssh connection, and the next run waits here until it has ended.
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    os.umask(0o022)
    try:
        os.makedirs(system.RUN, 0o700, exist_ok=True)
        fcntl.flock(os.open(system.RUN, os.O_RDONLY), fcntl.LOCK_EX)
        if "copy" in request:  # for the user who has logged in, and owns the directory
            os.close(os.open(request["copy"], os.O_CREAT, 0o600))
            recovery.pack(request.get("backup") or etcd.database(request["etcd_unit"]), request["copy"])
            os.chown(request["copy"], os.stat(os.path.dirname(request["copy"])).st_uid, -1)
        answer = {"output": steps.execute(request)} if "steps" in request else {"facts": facts.observe(request)}
    except (system.Failure, OSError) as failure:
        module.fail_json(msg=str(failure))
    module.exit_json(answer=json.dumps(answer))


if __name__ == "__main__":
    main()
