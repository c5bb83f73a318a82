"""From the table to running HAProxy processes: its files, their archive, and the script of the pods."""
