"""What clients experience while one member of three is in trouble. states.py has the states, for the first two tests.

test_no_call_fails.py   clients with all endpoints (callers.py) lose no call
test_table.py           other people's clients (libraries.py, drivers/) fare no worse than on etcd (etcd_states.py).
                        trial.py records a state, grades.py grades the records, and table.py compares the grades
test_restarts.py        no restart of a member, a process or the cluster is taken for a lost leader
"""
