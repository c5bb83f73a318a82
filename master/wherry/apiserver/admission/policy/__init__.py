"""The admission plugins ValidatingAdmissionPolicy and MutatingAdmissionPolicy.

Begin with `dispatch.py`, on which both plugins build.

    dispatch     which policies run for a request: once for each binding and parameter
    params       finds a binding's parameters, and checks that its author may read them
    validating   denies, warns and audits
    mutating     applies configurations and JSON patches

Source: kubernetes `apiserver/pkg/admission/plugin/policy`, whose messages these are.
"""
