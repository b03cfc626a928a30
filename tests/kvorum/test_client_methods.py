"""The clients' methods are written out, so that editors show their signatures."""

import inspect

import pytest

import kvorum
import kvorum.aio
from kvorum.sync.pipeline import Pipeline
from ops import client_methods


@pytest.mark.parametrize("target", client_methods.TARGETS, ids=lambda target: target.path)
def test_the_generated_methods_are_current(target):
    assert (client_methods.ROOT / target.path).read_text() == client_methods.text_of(target), "run `make docs`"


@pytest.mark.parametrize("cls", [kvorum.Client, kvorum.aio.Client, Pipeline])
def test_each_method_is_defined_in_its_class(cls):
    """Jedi reads the source, and finds no signature for a method that a function has returned."""
    methods = {name: member for name, member in inspect.getmembers(cls, inspect.isfunction) if name[0] != "_"}
    assert "put" in methods
    places = {name: inspect.unwrap(method).__code__.co_qualname for name, method in methods.items()}
    assert [name for name, place in places.items() if place.partition(".")[2] != name] == []
