"""Keys as files: the formats of `kvorumctl export` and `import` (docs/develop/files.md).

    keys ──▶ writing ──▶ JSON or YAML ──▶ json_tree, yaml_tree ──▶ tree ──▶ reading, dumps ──▶ keys

The plan of an import is in kvorum.ctl.files.importing. Private (docs/reference/python.md).
"""

__all__: list[str] = []
