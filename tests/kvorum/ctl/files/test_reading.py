"""Files as people write and save them."""

import tracemalloc

import pytest
import yaml

from kvorum._shared.bounded_read import read_at_most
from kvorum.ctl.files import reading, tree, yaml_tree
from kvorum.ctl.files.tree import FileError

YAML = """\
# Production
---
db:
  url: postgres://é:5432  # the primary
  tls: no
  version: 1.10
pin: 0123
since: 2026-12-31
empty:
nothing: null
motd: |
  two
  lines
"""
JSON = """\
// Production
{"db": {"url": "postgres://é:5432", "tls": "no", "version": 1.10},
 "pin": 0123, "since": "2026-12-31", "empty": "", "nothing": null, /* shown at login */
 "motd": "two\\nlines\\n",
}
"""
VALUES = {
    b"db/tls": b"no",
    b"db/url": "postgres://é:5432".encode(),
    b"db/version": b"1.10",
    b"empty": b"",
    b"motd": b"two\nlines\n",
    b"nothing": b"null",
    b"pin": b"0123",
    b"since": b"2026-12-31",
}
HEADER = '{"header":{"cluster_id":1,"member_id":2,"revision":9,"raft_term":2}'


def read(text, **options):
    return reading.read(text if isinstance(text, bytes) else text.encode(), b"", **options)


@pytest.mark.parametrize("text", [YAML, JSON], ids=["yaml", "json"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be", "utf-16-le", "utf-32"])
def test_a_value_is_the_text_as_typed_however_the_file_is_saved(text, encoding):
    for newline in "\n", "\r\n", "\r":
        for variant in text, text.rstrip(), f"\n{text}\n\n":
            assert list(read(variant.replace("\n", newline).encode(encoding)).values.items()) == list(VALUES.items())


@pytest.mark.parametrize(
    ("text", "values"),
    [
        ("a: &x {b: 1, c: 2}\nd:\n  <<: *x\n  c: 3\n", {"a/b": "1", "a/c": "2", "d/b": "1", "d/c": "3"}),
        ("a/:\n  b: 1\na: 2\nc: {}\n---\n", {"a": "2", "a/b": "1", "c": ""}),
        ("a:\n- url: x\n- [1, {}]\n-\nb: []", {"a/0/url": "x", "a/1/0": "1", "a/1/1": "", "a/2": "", "b": ""}),
        ('{"a/": [null, {"$base64": "MQ=="}], "tls": {}}', {"a/0": "null", "a/1": "1", "tls": ""}),
        ('[{"targets": ["x"]}]', {"0/targets/0": "x"}),
        ("[]", {}),
        ("a: &x {b: [1, 2]}\nc: {!!merge <<: [{b: [3]}, *x]}", {"a/b/0": "1", "a/b/1": "2", "c/b/0": "3"}),
        ("a: &x\nb: *x\nc: '&y'\nd: # none", {"a": "", "b": "", "c": "&y", "d": ""}),
        ("'\xa0a': 5\xa0km", {"\xa0a": "5\xa0km"}),
        ('{"kvs": [{"key": "YQ==", "mod_revision": 2, "value": "MQ==", "lease": null}]}', {"a": "1"}),
        ("{a: 1}", {"a": "1"}),
        ('"<<": !!str 1', {"<<": "1"}),
        ('{"a": "\\ud83d\\ude00", "b": true, "c": 1E3}', {"a": "😀", "b": "true", "c": "1E3"}),
        ('{"header": {"revision": 5}}', {"header/revision": "5"}),
        (
            '[{"key": "a/", "flags": 0, "value": ""}, {"key": "a/b", "flags": 0, "value": "MQ=="}]',
            {"a/": "", "a/b": "1"},
        ),
        (HEADER + ',"kvs":[{"key":"YQ==","value":"MQ=="},{"key":"Yg=="}],"count":2}', {"a": "1", "b": ""}),
        (
            '[{"key": "shop/port", "value": "ODA4MA=="}, {"key": "shop/", "value": null}]',
            {"shop/": "", "shop/port": "8080"},
        ),
        ("a: '#Xy7z9'\nb: \"\" #none\nc: ## none\nd: #x\n  e: 1 #y", {"a": "#Xy7z9", "b": "", "c": "", "d/e": "1"}),
        (
            "a: &a {x: [1]}\nb: {<<: [*a, {y: 2}], <<: [*a, {y: 2}, {y: 3}]}",
            {"a/x/0": "1", "b/x/0": "1", "b/y": "2"},
        ),
        (HEADER + "}", {}),
        ("{}", {}),
        ("// Nothing yet\n{}", {}),
        ("{é: , b: '', c: }", {"é": "", "b": "", "c": ""}),
    ],
)
def test_forms(text, values):
    assert read(text).values == {key.encode(): value.encode() for key, value in values.items()}
    assert not read(text).warnings


@pytest.mark.parametrize(
    "form",
    [
        '[{"key": "a", "flags": 0, "value": %s}]',
        "- {key: a, flags: 0, value: %s}",
        '{"a": {"$base64": %s}}',
        HEADER + ',"kvs":[{"key":"YQ==","value":%s},{"key":"Yg==","value":"MQ=="}]}',
    ],
)
def test_only_a_string_is_base64(form):
    assert read(form % "null").values[b"a"] == b""
    assert read(form % '"null"').values[b"a"] == b"\x9e\xe9e"
    for literal in "true", "8080":
        with pytest.raises(FileError, match="expected base64 in quotes"):
            read(form % literal)


@pytest.mark.parametrize(
    ("line", "key", "value", "warning"),
    [
        ("a: &me too", "a", "too", "anchor"),
        ("a: |-", "a", "", "block"),
        ("a: #不设置密码", "a", "", "comment"),
        ("a: #Redisのパスワード", "a", "", "comment"),
        ("{a: #비밀번호\n}", "a", "", "comment"),
        ("a: 1\xa0", "a", "1\xa0", "U+00A0"),
        ("a: Issue\xa0#1", "a", "Issue\xa0#1", "U+00A0"),
        ("a: b:\xa01", "a", "b:\xa01", "U+00A0"),
        ("a\u200bb: 1", "a\u200bb", "1", "U+200B"),
    ],
)
def test_a_doubtful_line_keeps_its_meaning_with_a_warning(line, key, value, warning):
    content = read(f"---\n{line}\n")
    assert content.values == {key.encode(): value.encode()}
    [given] = content.warnings
    assert given.startswith("line 2: ")
    assert warning in given


@pytest.mark.parametrize("loader", [yaml_tree._LOADER, yaml.SafeLoader])
def test_a_tab_in_a_blank_line_counts_only_within_a_block(loader, monkeypatch):
    monkeypatch.setattr(yaml_tree, "_LOADER", loader)
    text = "\t\na:\n \t\n  b: 1\n\t \n  c: |\n    x\n    \t\n  \t\n    y\n\t\nd: |2\n   x\n  \t\ne: 2\n\t"
    assert read(text).values == {b"a/b": b"1", b"a/c": b"x\n\t\n\ny\n", b"d": b" x\n\t\n", b"e": b"2"}


@pytest.mark.parametrize("text", ["---\n---\na: 1\n---\nb: 2\n---\nc: !x\n---\n", '{"a": 1}\n{"b": 2}\n{"c": 3}'])
def test_one_of_several_documents_is_chosen(text):
    assert read(text, document=1).values == {b"a": b"1"}
    assert read(text, document=2).values == {b"b": b"2"}
    with pytest.raises(FileError, match="--document N, from 1 to 3"):
        read(text)
    with pytest.raises(FileError, match="no document 4: the file has 3"):
        read(text, document=4)


@pytest.mark.parametrize("limit", [0, 70_000, reading.BYTES_MAX])
def test_reading_allocates_for_the_file_and_not_for_the_limit(tmp_path, limit):
    content = b"a: 1\n" * 20_000
    (tmp_path / "file").write_bytes(content)
    tracemalloc.start()
    try:
        with open(tmp_path / "file", "rb") as stream:
            assert read_at_most(stream, limit) == content[:limit]
        assert tracemalloc.get_traced_memory()[1] < reading.BYTES_MAX // 100
    finally:
        tracemalloc.stop()


def test_what_a_dump_loses_is_counted():
    dump = HEADER + ',"kvs":[{"key":"YQ==","value":"MQ==","lease":7}],"count":1}'
    assert read(dump) == ({}, [b"a"], 0, [], False, set())
    assert read(dump, with_leases=True) == ({b"a": b"1"}, [], 0, [], False, set())
    assert read('[{"key": "a", "flags": 42, "value": ""}]').flagged == 1


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("", "the file is empty"),
        ("\ufeff# nothing\n---\n", "the file is empty"),
        ("a: 1\nb: 2\na: 3\n", 'line 3: the key "a" is a duplicate of that in line 1'),
        ("a/b: 1\na:\n  b: 2\n", 'line 3: the key "a/b" is a duplicate of that in line 1'),
        ("a:\n  b: 1\na:\n  c: 2\n", 'line 3: the key "a" is a duplicate'),
        ('{"a": 1,\n "a": 2}', "line 2: .* duplicate"),
        ('{"a": "1",\n"b": "2",\n  "a": "3",\n"c": "4"}', "line 3: .* duplicate of that in line 1"),
        ('{"a": 1,\n "b": ', "line 2: the file ends too early"),
        ('{"a": 1\n "b": 2}', "line 2: expected ',' or '}'"),
        ('{"a": "1,\n "b": 2}', "line 1: a string lacks its closing quote"),
        ('{"a": "C:\\dir"}', "line 1: a backslash"),
        ('{"a": "\\ud800"}', "line 1: .* surrogate"),
        ('{"a": 1}\n"b": 2}', "line 2: more text"),
        ('{"a": {"$base64": "*"}}', "line 1: .* not base64"),
        ('{"": 1}', "line 1: the key is empty"),
        ('a: 1\nb: "cut', "line 2: not valid YAML"),
        ("a:\n\tb: 1\n", "line 2: .* not tabs"),
        ("a: 1\n---\nb: 2\n", "line 3: a second YAML document"),
        ("a/0: 1\na:\n  - 1\n", 'line 3: the key "a/0" is a duplicate'),
        ("a: 1\npassword: &Xy7z\n", "line 2: .* anchor.* quote"),
        ("password: &Xy?7z\n", "line 1: .* anchor"),
        ("a: !\n", "line 1: .* tag"),
        ("a: ! grep x\n", "line 1: .* tag"),
        ("a: 1\npassword: #Xy7z9\n", "line 2: # begins a comment.* quote"),
        ("db: {password: #Xy7z9\n  , user: a}\n", "line 1: # begins a comment"),
        ("password: #Xy7z9 #密码\n", "line 1: # begins a comment"),
        ("password: #Pä5€🔑\n", "line 1: # begins a comment"),
        ("password: ##Xy7z9\n", "line 1: # begins a comment"),
        ("colors:\n  - #fff\n", "line 2: # begins a comment"),
        ("a: 1\xa0# one\n", "line 1: .*no-break space"),
        ("a: {<<: {b: 1}, <<: {b: 2}}", "line 1: an earlier <<"),
        ("a:\n\xa0\xa0b: 1\n", "line 2: .*no-break space"),
        ("a:\n  b:\xa01\n", "line 2: .*no-break space"),
        ("a:\n  -\xa01\n", "line 2: .*no-break space"),
        ("a\u3000: 1\n", "line 1: .*ideographic space"),
        ("a: 1\nb:\xa02\nc: 3\n", "In line 2, .*no-break space"),
        ('[{"key": null, "flags": 0, "value": ""}]', "consul kv export"),
        ('[{"Key": "a", "Flags": 0, "Value": "MQ=="}]', "consul kv export"),
        ("{a:1}", "line 1: 'a:1' within braces has no value"),
        ("a: 1\nb: { host }\n", "line 2: 'host' within braces has no value"),
        (f"{tree.YAML_HEAD}\na: 1\n# end\n{tree.YAML_HEAD}\nb: 2", "line 5: the export lacks"),
        ("a: !vault x\n", "line 1: the tag '!vault'"),
        ("a: {{ name }}\n", "line 1: 'name' within braces .* quote that"),
        ("a: {{ name: 1 }}\n", "line 1: a key must be text"),
        ("a: &x\n  b: *x\n", "line 2: .* no finished anchor"),
        ("a: 1\nb: \x1b\n", "line 2: YAML cannot have"),
        ("A=1\nB=2\n", "line 1: the file must be a map"),
        ("- key: a\n  value: test\n", "line 1: .* For plain values, write a map"),
        ('[{"key": "tier", "operator": "Equal", "value": "prod"}]', "For plain values, write a map"),
        ('[{"key": "host", "value": "db-1"}]', "not base64"),
        (b"a: 1\nb: caf\xe9\n", "line 2: .* save the file as UTF-8"),
        ("a: 1\nb: 2".encode("utf-16")[:-1], "line 2: the file ends within a character"),
        (HEADER + ',"kvs":[{"key":"YQ==","value":"MQ=="}],"more":true,"count":2}', "--limit"),
        (HEADER + ',"count":2}', "--count-only"),
        (HEADER + ',"kvs":[{"key":"YQ=="}],"count":1}', "--keys-only"),
        pytest.param('{"a":' * 10_000, "more than 32 levels", id="deep JSON"),
        pytest.param("a: " + "[" * 100, "more than 32 levels", id="deep YAML"),
    ],
)
def test_a_mistake_is_named_with_its_line(text, problem):
    with pytest.raises(FileError, match=problem):
        read(text)


def test_aliases_cannot_multiply_the_file():
    levels = [f"l{n}: &l{n} {{{', '.join(f'k{k}: *l{n - 1}' for k in range(9))}}}" for n in range(1, 12)]
    with pytest.raises(FileError, match="the aliases repeat more than"):
        read("\n".join(["l0: &l0 x", *levels]))
    with pytest.raises(FileError, match="more than 32 levels"):
        read("\n".join(["l0: &l0 x", *(f"l{n}: &l{n} {{k: *l{n - 1}}}" for n in range(1, 40))]))


@pytest.mark.parametrize(
    ("module", "limit", "value", "problem"),
    [
        (reading, "BYTES_MAX", 20, "the file is larger"),
        (reading, "BYTES_MAX", 60, "add up to more than"),
        (tree, "NODES_MAX", 5, "more than 5 keys and values"),
        (yaml_tree, "ALIASED_NODES_MAX", 2, "the aliases repeat"),
    ],
)
def test_limits(monkeypatch, module, limit, value, problem):
    text = "a: &x 12345678901234567890\nb: *x\nc: *x\nd: *x\n"
    assert len(read(text).values) == 4
    monkeypatch.setattr(module, limit, value)
    with pytest.raises(FileError, match=problem):
        read(text)
