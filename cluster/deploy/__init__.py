"""The decisions of the playbook in ops/ansible/ (docs/install/deploy.md).

    inventory ─────────┐
    the run so far ────┤
    facts of the hosts ┼──▶ planner.plan ──▶ the next steps ──▶ the hosts ──▶ new facts ──▶ ... until no step is left
    secrets directory ─┘

Nothing records how far a run has come, except a recovery's records. Each round derives its steps from what
the hosts have, and every subset of a round's steps leaves the cluster safe, so the next run finishes an interrupted
one. The modules that touch files are those that do not call themselves pure.

In this package, names in capitals such as PACKAGE, RESTORE and SURVIVOR are options of `make deploy`. inventory.py
lists them.
"""
