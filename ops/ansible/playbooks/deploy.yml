---
# Makes the hosts match the inventory. docs/install/deploy.md describes the groups and the variables.
- name: Deploy kvorum
  hosts: >-
    {{ (groups.kvorum | default(groups.all, true)) + (groups.kvorum_monitoring | default([]))
       + (groups.kvorum_etcd | default([])) }}
  become: true
  gather_facts: false
  any_errors_fatal: true
  strategy: ansible.builtin.linear
  environment:
    TMPDIR: /run # so that a host with a full disk can be observed
  vars:
    ansible_pipelining: true
  tasks:
    - name: Check the inventory
      kvorum.cluster.converge:
        phase: begin
        package: "{{ built_package | default('') }}"
        began: "{{ command_began | default(0) }}"
      run_once: true # noqa: run-once[task] (the strategy is linear)

    - name: Run the first round
      ansible.builtin.import_tasks: tasks/round.yml
