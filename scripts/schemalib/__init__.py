"""Generates the tables of Kubernetes' facts; `scripts/schema` is the command.

Begin with `__main__.py`, which calls the other modules:

    definitions   the schemas, from the OpenAPI definitions of the kubernetes-validate package
    go_program    builds and runs `apitypes/`, which imports `k8s.io/api`
    go_tables     protobuf numbers, zero values and kinds, from that program's answer
    codec_check   lets that program judge Wherry's protobuf codec
    undecided     the kinds and fields that are neither in `baseline.txt` nor decided
"""
