---
- name: Observe the hosts
  kvorum.cluster.converge:
    phase: observe

- name: Plan
  kvorum.cluster.converge:
    phase: plan
  run_once: true # noqa: run-once[task] (the strategy is linear)
  register: round_plan

- name: Act
  kvorum.cluster.converge:
    phase: act
  when: inventory_hostname in round_plan.hosts

- name: Run the next round
  ansible.builtin.include_tasks: round.yml
  when: round_plan.goes_on
