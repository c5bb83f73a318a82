"""Programs Services as nftables rules, for `--proxy-mode nftables`.

Begin with `render.py`, which computes the rules of each Service port. `base_table.py` has the
chains and maps that exist without any Service. `table.py` holds a table as a value, and computes
the script that turns the actual table into the desired one. `proxier.py` writes that script to the
kernel.
"""
