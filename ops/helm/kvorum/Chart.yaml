apiVersion: v2
name: kvorum
description: A replicated key-value store with etcd's API, whose members replace themselves
type: application
version: 0.9.0
appVersion: "0.9.0"
