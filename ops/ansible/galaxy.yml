---
namespace: kvorum
name: cluster
version: 0.9.0
readme: README.md
authors:
  - The developers of kvorum
description: Deploys a kvorum cluster on Linux machines, and keeps it as the inventory describes it
license:
  - Apache-2.0
repository: file:///usr/share/doc/kvorum
tags:
  - database
  - linux
