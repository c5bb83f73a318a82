"""The archive of containers' logs, and the search in it and in the live files.

Begin with `archive.py`, which keeps the log files that the agent deletes, and go on to `search.py`,
which reads them. Why logs stay on their node: docs/adr/0121.

    archive            compresses a log file before its original is deleted
    retention          decides which archived files are deleted
    search             merges the matching lines of live and archived files in the order of time
    line_matching      finds the matching lines in one block of a file
    log_file_identity  gives a file a key that survives rotation and archiving
    pod_metadata       what a search needs to know of a pod, stored beside its logs
"""
