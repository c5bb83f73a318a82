"""Static pods, which run from files of the node with or without a master.

manifest   one file to one pod
pods       the directory to the agent's workers
mirror     the pods in the API that show them
"""
