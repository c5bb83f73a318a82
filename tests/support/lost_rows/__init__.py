"""A search for lost rows: generated stories of a database, its owner's mistakes, and their undo.

    site.py            one story's namespace, and its two nodes with disks and clocks
    teller.py          what all stories do
    operators.py       two played operators
    story.py           the steps of a database with one PVC, and what must hold after each
    set_story.py       the same for one with two PVCs, which has backups; every third story
    played_backups.py  the add-on `backup` around its real code for restores
    batch.py           runs stories side by side on one master, whose store is saved and restored

The master, `wherry undo` and `wherry volume` are real processes. The nodes are hollow, with the
real code for volumes and real directories. The story writes the rows that its pod would write, and
the copy from node to node is played.
"""
