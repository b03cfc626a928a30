"""What clients experience while one member of three is in trouble. states.py has the states, for both tests.

test_no_call_fails.py   clients with all endpoints (callers.py) lose no call
test_table.py           other people's clients (libraries.py, drivers/) fare no worse than on etcd (etcd_states.py).
                        trial.py records a state, grades.py grades the records, and table.py compares the grades
"""
