"""The admission plugin PodSecurity, which holds pods to the Pod Security Standards.

    checks      what the levels baseline and restricted forbid, in each version
    pod_fields  a pod as the checks read it
    levels      which level the labels of a namespace ask for; the plugin's configuration
    plugin      refuses, warns and annotates

Source: kubernetes `pod-security-admission`, whose messages these are.
"""
