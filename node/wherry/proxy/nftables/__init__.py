"""Programs Services as nftables rules, for `--proxy-mode nftables`."""
