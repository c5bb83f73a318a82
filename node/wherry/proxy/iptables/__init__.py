"""Programs Services as iptables rules, for `--proxy-mode iptables`."""
