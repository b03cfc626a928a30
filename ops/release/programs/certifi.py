"""Stands in for the package certifi, which boto3 asks for CAs. A host without any gets boto3's own."""

import importlib


def where() -> str:
    bundle: str = importlib.import_module("sitecustomize").BUNDLE
    return bundle or str(importlib.import_module("botocore.httpsession").DEFAULT_CA_BUNDLE)
