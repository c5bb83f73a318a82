"""The admission plugin PodSecurity, which holds pods to the Pod Security Standards.

Begin with `plugin.py`, which finds a namespace's level and applies the checks of that level.

    plugin      refuses, warns and annotates
    levels      which level the labels of a namespace ask for; the plugin's configuration
    checks      what the levels baseline and restricted forbid, in each version
    pod_fields  a pod as the checks read it

Source: kubernetes `pod-security-admission`, whose messages these are.
"""
