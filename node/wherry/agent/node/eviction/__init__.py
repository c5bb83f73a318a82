"""Node-pressure eviction: keeps a node from running out of memory, disk, inodes and pids.

Begin with `evictor.py`, the loop that measures the node and evicts pods. It uses the other modules:

    thresholds        decides which eviction thresholds are met
    victims           ranks the pods for eviction, and rejects new pods under pressure
    garbage           removes unused images and dead containers
    kept_volume_room  erases the kept files of deleted volumes while their disk is short of space
"""
