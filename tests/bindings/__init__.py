"""The conformance suite: the same tests for the Python, Node and Java clients, each behind a driver (DRIVER.md).

programs        where the bindings are, and how their drivers start
routes          the protocols and servers on which the suite runs
driver          runs a driver and sends it commands
python_driver   the driver of the Python client
messages        translates between commands and etcd's messages, which the model and the checkers use
updates         plays the function of an update, which driven_updates runs in the Python drivers
workload        clients of all languages that record what they see during faults
"""
