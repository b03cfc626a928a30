"""Coverage-guided fuzzing of the write parsers: `python -m tests.storage.fuzz_parsers [libFuzzer's options]`.

An input is a byte that selects the method, and a payload. tests/storage/parser_trial.py has the checks.
Mutations change bytes or re-encode the message. The corpus and any failing input are kept in build/fuzz/parsers/.
"""

from __future__ import annotations

import inspect
import random
import sys
import zlib
from pathlib import Path

import atheris

from kvorum import errors
from kvorum import etcd_pb2 as pb
from storage.requests import decoder, normalizer, validation
from storage.requests.normalizer import normalize
from storage.state import methods, requests
from tests.storage import parser_trial
from tests.storage.encodings import Encoder
from tests.storage.parser_trial import IN_LOG, METHOD_OF, SESSION, act_for, record, records
from tests.support.requests_at_random import KEYS, Dice

WORK = Path(__file__).parents[2] / "build" / "fuzz" / "parsers"
METHODS = list(IN_LOG)
APPLIED_EVERY = 16
"""Members apply only this share of the valid inputs, because that takes far longer than parsing."""


def split(data: bytes) -> tuple[int, bytes]:
    return METHODS[data[0] % len(METHODS) if data else 0], data[1:]


def check(data: bytes) -> None:
    method, payload = split(data)
    if not parser_trial.compare_parsers(method, payload) or zlib.crc32(data) % APPLIED_EVERY:
        return
    members = parser_trial.with_users()
    stored = [pb.PutRequest(key=key, value=b"x") for key in KEYS[:3]]
    members.apply(records(act_for("root"), pb.LeaseGrantRequest(ID=7, TTL=60), *stored))
    as_ada = records(act_for("ada"), pb.InSession(session=SESSION)) + record(method, payload, 1) * 2
    members.apply(as_ada + records(act_for("root"), pb.InSession()) + record(method, payload))
    members.compare_rows()


def mutate(data: bytes, size_max: int, seed: int) -> bytes:
    rng, (method, payload) = random.Random(seed), split(data)
    if rng.random() < 0.7:
        return atheris.Mutate(data, size_max)
    try:
        message = IN_LOG[method].FromString(normalize(IN_LOG[method], payload))
    except errors.Malformed:
        return atheris.Mutate(data, size_max)
    return (data[:1] + Encoder(rng).encode(message))[:size_max]


def instrument(module) -> None:
    """Atheris's import hook can only select whole top-level packages."""
    own = [each for each in vars(module).values() if getattr(each, "__module__", None) == module.__name__]
    for each in own + [method for kind in own if inspect.isclass(kind) for method in vars(kind).values()]:
        if inspect.isfunction(each):
            atheris.instrument_func(each)


def main() -> None:
    for module in (decoder, methods, normalizer, requests, validation):
        instrument(module)
    corpus, dice = WORK / "corpus", Dice(1)
    corpus.mkdir(parents=True, exist_ok=True)
    seeds = [parser_trial.any_message(dice, kind) for kind in IN_LOG.values()]
    for number, message in enumerate(seeds + [parser_trial.any_write(dice) for _ in range(50)]):
        selector = bytes([METHODS.index(METHOD_OF[type(message)])])
        (corpus / f"seed-{number}").write_bytes(selector + message.SerializeToString())
    options = ["-max_len=2000", f"-artifact_prefix={WORK}/", "-print_final_stats=1", *sys.argv[1:], str(corpus)]
    atheris.Setup([sys.argv[0], *options], check, custom_mutator=mutate)
    atheris.Fuzz()


if __name__ == "__main__":
    main()
