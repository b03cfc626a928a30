"""Keys as JSON or YAML files: the commands export and import (docs/develop/files.md).

    keys ──▶ writing ──▶ JSON or YAML ──▶ json_tree, yaml_tree ──▶ tree ──▶ reading, dumps ──▶ keys

`importing` plans an import, and `plan_checks` refuses a plan that suggests a mistake.
"""
