"""`--proxy-mode nftables`."""
