version: v2
clean: true
inputs:
  - proto_file: ../../kvorum/etcd.proto
plugins:
  - local: protoc-gen-ts_proto
    out: src/generated
    opt:
      - env=node
      - forceLong=bigint
      - outputJsonMethods=false
      - useExactTypes=false
      - comments=false
