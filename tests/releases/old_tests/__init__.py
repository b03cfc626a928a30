"""Runs the tests of earlier releases, unchanged, on the working tree: the part `releases` of `make soak`.

A test that changes together with the code cannot show that a program keeps working. These come from git.

    suites.py       which tests run
    selection.py    which of them are omitted, because they only test internals
    repeated.py     which of them are left to a later release, which has them unchanged
    exceptions.py   which of them need not pass, and why
    staging.py      a tree with a release's tests and today's code
    running.py      runs pytest (with plugin.py), Node's test runner or JUnit in that tree
    verdict.py      compares the outcomes with the exceptions
"""
