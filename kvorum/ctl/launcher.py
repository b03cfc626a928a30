"""The entry point of the installed `kvorumctl`. It runs kvorum.ctl.main with less work before and after.

Imports take most of the time of a short command. Two parts of that work are needless: the garbage collector finds
nothing to free in them, and kvorum and its libraries import modules that few commands use. At the end, the interpreter
would free all those modules object by object.
"""

import atexit
import gc
import importlib
import os
import sys
import threading
from types import ModuleType

DEFERRED = (
    "base64",
    "calendar",
    "getpass",
    "google.protobuf.internal.python_message",
    "hashlib",
    "json",
    "pathlib",
    "shlex",
)
"""The modules that are imported when one of their attributes is first used. Their import must have no other effect."""


class _Deferred(ModuleType):
    """Stands for the module of the same name, and imports it on first use.

    importlib's LazyLoader does not help here, because each `import` statement makes it load the module.
    """

    def __getattr__(self, name: str) -> object:
        _withdraw(self)
        value = getattr(importlib.import_module(self.__name__), name)
        setattr(self, name, value)
        return value


def _withdraw(module: _Deferred) -> None:
    if sys.modules.get(module.__name__) is module:
        del sys.modules[module.__name__]


def launch() -> int:
    """Run the command in sys.argv. Ends the process, or returns the exit code for the caller to do so."""
    deferred = [_Deferred(name) for name in DEFERRED if name not in sys.modules]
    sys.modules.update({module.__name__: module for module in deferred})
    gc.disable()
    from kvorum.ctl.main import main

    gc.freeze()  # otherwise the next collection would visit all that was imported
    gc.enable()
    for module in deferred:  # before any thread starts; from here on, imports are ordinary
        _withdraw(module)
    code = main()
    _exit_early(code)
    return code


def _exit_early(code: int) -> None:
    """Do the clean-up of the interpreter's exit, and end the process without freeing the modules.

    Returns if a thread must be awaited or a stream cannot be flushed, which the ordinary exit handles and reports.
    """
    if any(not thread.daemon for thread in threading.enumerate() if thread is not threading.main_thread()):
        return
    atexit._run_exitfuncs()  # this also unregisters them
    gc.collect()  # runs the finalizers of the command's garbage
    try:
        for stream in filter(None, (sys.stdout, sys.stderr)):
            stream.flush()
    except OSError, ValueError:
        return
    os._exit(code)
